package coordinator

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/agentapi"
	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/facts"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/api"
	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/events"
	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/podresults/usage"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/restarts"
	"github.com/musterhq/muster/coordinator/router"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/troubles"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/event"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/manifest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
)

// term contains the components that live for one term, which is one period in which this
// coordinator is the leader. Each term builds its components from the store. So no in-memory state
// of these components survives from an earlier term.
type term struct {
	*run
	elected *election.Term
	// store and tokens both refuse writes after this coordinator has lost the leadership.
	store  store.Store
	tokens *trust.Authority

	settings Settings
	// urlProblems caches Settings.urlProblems, which would delay a takeover.
	urlProblems func() []problems.Problem
	// lastLeader is when the cluster last had a leader before this election, or zero.
	lastLeader time.Time
	clock      *clock.Clock
	// lastRun is like lastLeader, but in steady time. It is also known after a restart of all
	// coordinators.
	lastRun    time.Time
	followers  *peers.Followers
	generation int64
	restore    *restore.Recovery
	leases     *lease.Leases
	podNetwork *netmode.Controller

	recorder  *event.Recorder
	events    *events.Writer
	probes    *probes.Table
	usage     *usage.Table
	endpoints *endpoints.Table
	sessions  *agentapi.Sessions
	checks    *checks.Checks
	troubles  *troubles.Table
	alerter   *alert.Alerter
	facts     *facts.Collector
	api       *api.API
	pages     trust.PageCertificates
	restarts  *restarts.Table
	leader    *leader.Leader
	dispatch  *agentapi.Dispatch
	services  router.Services
}

// lead runs the leader's components for one term (one period of leadership), until ctx ends or a
// component fails. If the cluster's settings change, lead ends the term. The next term then starts
// with the new settings.
func (r *run) lead(ctx context.Context, elected *election.Term) (err error) {
	t := &term{run: r, elected: elected, store: elected.Store(), lastLeader: r.peers.LastLeader(ctx), services: router.Services{}}
	var awaitChange func(context.Context) error
	if t.settings, awaitChange, err = r.clusterSettings(); err != nil {
		return err
	}
	t.urlProblems = sync.OnceValue(t.settings.urlProblems)
	if err := t.buildLeases(); err != nil {
		return err
	}
	t.sessions = agentapi.NewSessions()
	if err := t.buildPodNetwork(); err != nil {
		return err
	}
	if r.cfg.Heap != nil && r.cache.View().Len(store.NodeLeases) > 0 {
		r.cfg.Heap.BeginTakeover()
	}
	// A network partition may have caused this election. Contact the gossip members that were out
	// of reach.
	t.gossip.Rejoin()
	t.buildClock()
	if err := checks.StoreGap(ctx, t.store, t.cache.View(), t.lastRun, t.clock.Read().Steady()); err != nil {
		t.log.Warn("cannot store the time without a leader: keeping it in memory", "err", err)
	}
	t.buildFollowers()
	g, ctx := errgroup.WithContext(ctx)
	spawn(ctx, g, t.followers.Run)
	t.buildTables()
	t.buildChecks()
	g.Go(func() error {
		cause := awaitChange(ctx)
		t.checks.Save(ctx)
		if cause != nil {
			r.announceTermEnd(ctx)
		}
		elected.End(cause)
		return nil
	})
	t.buildLeader()
	t.tokens.ReleaseNamesWith(t.leader.ReleaseName)
	t.buildSessions()
	t.buildAlerter()
	t.api = t.buildAPI()
	indexed := make(chan struct{})
	g.Go(func() error {
		r.router.Serve(ctx, t.services, elected.Confirm, indexed)
		return nil
	})
	spawn(ctx, g, t.leases.Run, t.events.Run, t.forwardEvents, t.endpoints.Run, t.restarts.Run, t.dispatch.Run, t.checks.Run, t.alerter.Run)

	// Wait until the stored objects are indexed. Until then, agents can renew their existing
	// leases, but can't open new sessions. The two calls of Wait fail only if this coordinator has
	// lost the leadership, which the code below handles.
	var indexing sync.WaitGroup
	indexing.Go(func() { r.fleet.Read(func(*fleet.Index) {}) })
	indexing.Go(t.alerter.Load)
	_ = t.endpoints.Wait(ctx)
	_ = t.dispatch.Wait(ctx)
	indexing.Wait()

	if len(r.peers.Addresses()) > 1 {
		t.recorder.Record(spec.ObjectRef{Kind: "Coordinator", Name: r.cfg.Name}, spec.EventNormal, "LeaderElection", r.cfg.Name+" became leader")
	}
	spawn(ctx, g, t.leader.Run, t.leader.MeasureLag, t.facts.Run, t.api.LogMissingReceiver, t.api.BeginDrains)
	spawn(ctx, g, t.podNetwork.Run, t.podNetwork.FollowCoordinators, t.troubles.Run)
	g.Go(func() error {
		t.tokens.SweepNodes(ctx, t.log)
		return nil
	})
	r.term.Store(t)
	wake.Notify(r.firstTerm)
	close(indexed)
	<-ctx.Done()
	r.term.Store(nil)
	return g.Wait()
}

// buildLeases builds the component that grants node leases. It also checks whether the store was
// restored from a snapshot. If so, fenced pods (pods that must never run twice) may have to wait
// until the node leases from before the restore have expired.
func (t *term) buildLeases() (err error) {
	if t.generation, err = restore.Generation(t.cache.View()); err != nil {
		return err
	}
	if t.restore, err = restore.New(t.cache.View(), t.settings.LeaseTTL, t.now); err != nil {
		return err
	}
	if notice := t.restoreNotice(); notice != "" {
		t.log.Warn("the store was restored from a snapshot", "generation", t.generation, "waits", notice)
	}
	cfg := lease.Config{
		Grantor: t.elected.ID, Wait: t.elected.Wait, Certain: t.elected.Certain, TTL: t.settings.LeaseTTL, Now: t.now,
		Revisions: fence.Revisions{Generation: t.generation, RecoveryTermStart: t.restore.TermStart(), Claim: t.elected.Revision},
	}
	t.leases, err = lease.New(cfg, t.store, t.cache, t.log)
	return err
}

// restoreNotice returns a message that says how much longer fenced pods (pods that must never run
// twice) must wait after a restore from a snapshot. It returns "" if they do not have to wait.
func (t *term) restoreNotice() string {
	left, pending := t.restore.Pending(t.cache.View())
	if !pending {
		return ""
	}
	return fmt.Sprintf("restored from a snapshot: fenced pods that are not already running start in %v, "+
		"when all leases from before the restore have expired", left.Round(time.Second))
}

// buildFollowers builds the parts that admit and watch other coordinators.
func (t *term) buildFollowers() {
	t.tokens = t.authority.With(t.store, t.isCoordinator)
	t.followers = t.peers.Followers(t.elected, peers.TermDeps{
		SteadyTime: func() time.Time { return t.clock.Read().Steady() },
		Revoke:     func(ctx context.Context, name string) error { return t.tokens.RevokePage(ctx, trust.PageUser(name)) },
		Admit:      t.admit, Reach: peers.ReachJoining, HandingOver: t.announceTermEnd, Nodes: func() (int, bool) {
			queued := time.Now()
			// If this coordinator is busy, lease renewals wait in the queue for reads from agents
			// (t.gate). Wait in the same queue, so that those renewals pass first. Then add the
			// waiting time to the allowed age of a renewal, so that the nodes do not count as late.
			t.gate.Wait()
			return t.leases.Renewing(failover.MaxRenewalAge + time.Since(queued))
		},
	})
}

// announceTermEnd tells the next leader that this one ends its term on purpose. It does nothing
// unless this coordinator leads.
func (r *run) announceTermEnd(ctx context.Context) {
	if t := r.term.Load(); t != nil {
		t.facts.EndInOrder(ctx)
	}
}

// handOverForShutdown hands the leadership to another coordinator, if the cluster can keep serving
// without this one. It reports whether that has succeeded.
func (t *term) handOverForShutdown() bool {
	return t.followers.List().GetFailuresTolerated() > 0 && t.followers.HandOver(t.work, "it is stopping")
}

// buildTables builds the in-memory state that the leader, the sessions and the API share.
func (t *term) buildTables() {
	t.recorder = event.New("coordinator", "")
	t.events = events.New(t.store, t.log)
	t.probes = probes.New()
	t.usage = usage.New()
	t.endpoints = endpoints.New(t.cache)
	t.troubles = troubles.New(troubles.Deps{Store: t.store, Cache: t.cache, Clock: t.clock, Log: t.log})
}

// forwardEvents passes the coordinator's own events to the event writer.
func (t *term) forwardEvents(ctx context.Context) error {
	for {
		batch, err := t.recorder.Next(ctx, 100)
		if err != nil {
			return nil //nolint:nilerr // Next fails only if ctx is canceled
		}
		t.events.Write(batch...)
	}
}

// buildChecks builds the table of checks.
func (t *term) buildChecks() {
	deps := checks.Deps{
		Store: t.store, Cache: t.cache, Changed: t.endpoints.ChecksChanged, History: t.settings.CheckHistory, Log: t.log,
		Clock: t.clock, LastRun: t.lastRun, ConfirmTerm: t.elected.Confirm,
		Returning: func(node string) bool {
			activity := t.leases.Activity(node)
			return activity.Resumed && activity.Connected && !activity.Expired
		},
		Register: func(ctx context.Context, node string, info *spec.NodeInfo) error {
			return t.dispatch.Register(ctx, node, info)
		},
		Caller: func(ctx context.Context) (identity.Principal, error) {
			_, err := t.authority.Caller(ctx)
			return trust.Principal(ctx), err
		},
	}
	t.checks = checks.New(deps)
	t.endpoints.Serving = t.checks.Serving
}

// buildAlerter builds the rules for alerts, and their delivery.
func (t *term) buildAlerter() {
	checkRules := rules.NewChecks()
	checkRule := func(e *rules.Evaluation) {
		t.checks.Do(func(table *verdict.Table, _ time.Time) { checkRules.Evaluate(e, table) })
	}
	t.facts = facts.New(facts.Deps{
		Off: !t.settings.Alerts.ClusterAlerts, PlannedStart: t.plannedStart, Clock: t.clock, Store: t.store, Cache: t.cache, Log: t.log,
		Self:    rules.Coordinator{Name: t.cfg.Name, Host: t.host, IPs: t.names.Known(t.host)},
		Control: t.controlFacts, ReportGaps: t.checks.ReportGaps,
		Why: func(ctx context.Context, pod spec.ObjectName) string { return t.api.Why(ctx, pod) },
	})
	t.alerter = alert.New(t.settings.Alerts, alert.Deps{
		Rules: []func(*rules.Evaluation){t.facts.Rule, checkRule},
		Delivered: func(alerts map[rules.Key]*rules.Alert) {
			t.facts.Delivered(alerts)
			t.checks.Do(func(table *verdict.Table, now time.Time) { rules.MarkNotified(table, alerts, now) })
		},
		Flush: t.checks.Flush, Store: t.store, Cache: t.cache, Clock: t.clock, Generation: t.generation, Relay: t.relay, Log: t.log,
		List: receiverStore{t.run},
	})
}

func (t *term) controlFacts(ctx context.Context) rules.Control {
	control := t.followers.Facts()
	for i, coordinator := range control.Coordinators {
		control.Coordinators[i].IPs = t.names.Known(coordinator.Host)
	}
	control.Frozen = t.leader.Frozen()
	control.SplitGroups, control.SplitNodes = t.leader.Split()
	control.Problems = t.problems(ctx)
	return control
}

// buildLeader builds the restart limiter and the leader loop.
func (t *term) buildLeader() {
	wakeup := leader.NewWakeup()
	isLocal := localAddresses(append(t.names.Known(t.host), t.host)...)
	t.restarts = restarts.New(restarts.Config{
		Cache: t.cache, Events: t.recorder, Wake: t.sessions.Wake, Changed: wakeup.Notify, Now: t.now, Log: t.log,
	})
	cfg := leader.Config{AgentGrace: t.settings.AgentGrace, LeaseTTL: t.settings.LeaseTTL, PodCIDR: t.settings.PodCIDR, Now: t.now}
	cfg.DeletionSpeedup = t.cfg.DeletionSpeedup
	if !t.lastLeader.IsZero() {
		cfg.LastLeader = t.now() - time.Since(t.lastLeader)
	}
	t.leader = leader.New(cfg, leader.Deps{
		Store: t.store, Cache: t.cache, Fleet: t.fleet, Leases: t.leases, Restored: t.restore, Suffix: manifest.NameSuffix,
		FenceStorage: storageFence(t.cfg.StorageFenceCommand),
		TestPaths:    t.gossip.TestPaths, AskInSession: t.askInSession, AskByGossip: t.gossip.AskToPoll, Rejoin: t.gossip.Rejoin,
		GossipName: t.cfg.Name, GossipAddress: t.gossip.Address(),
		Member: func(node string) string { return string(t.gossip.State(node)) }, Certain: t.elected.Certain, QueueBehindAgents: t.gate.Wait,
		IsLocal: isLocal, Wakeup: wakeup, RestartsDeferred: t.restarts.DeferralReason, StandbyChanged: t.sessions.Wake,
		DeparturesChanged: t.sessions.WakeAll, GossipRoundTrip: t.gossip.RoundTrip,
		Coordinators: t.followers.Reachable, Events: t.recorder, Metrics: t.metrics, Traces: t.traces, Log: t.log,
	})
}

// askInSession asks a node (the witness) to test whether it can reach another node. The request
// goes through the witness's connection to the leader. If the witness cannot run the test, the
// report is empty. askInSession implements leader.WitnessFunc.
func (t *term) askInSession(ctx context.Context, witness string, test *spec.NodePathTest) (spec.NodePathReport, error) {
	report := &spec.NodePathReport{}
	ask := &agentv1.Ask{Question: &agentv1.Ask_PathTest{PathTest: wire.PathTestToProto(test)}}
	err := t.dispatch.Ask(ctx, witness, ask, func(answer *agentv1.AnswerRequest) (err error) {
		if answer.GetPathReport() != nil {
			report, err = wire.PathReportFromProto(answer.GetPathReport())
		}
		return err
	})
	if err != nil {
		return spec.NodePathReport{}, err
	}
	return *report, nil
}

// buildSessions builds the gRPC service that agents connect to.
func (t *term) buildSessions() {
	t.dispatch = agentapi.New(agentapi.Config{
		Owner: t.elected.ID, ClusterID: t.authority.ClusterID(), Generation: t.generation, Version: version.Version,
		PodCIDR: t.settings.PodCIDR, ServiceCIDR: t.settings.ServiceCIDR, AllowProbeHosts: t.settings.AllowProbeHosts,
		GossipKey: t.authority.GossipKey(), NextGossipKey: t.authority.NextGossipKey(), GossipSeeds: t.coordinatorSeeds,
		Coordinators: t.peers.Addresses, RevokedUsers: t.users.Revocations, InviteToGossip: t.gossip.Invite,
		Address: t.addresses.Listen, ForwardRenewalsFrom: cmp.Or(t.cfg.ForwardRenewalsFrom, locator.LargeFleet),
	}, agentapi.Deps{
		Store: t.store, Cache: t.cache, Sessions: t.sessions, Leases: t.leases, Authority: t.tokens, Restored: t.restore,
		Probes: t.probes, Usage: t.usage, Endpoints: t.endpoints, Events: t.events, Restarts: t.restarts, PodNetwork: t.podNetwork.State,
		Delivered: t.leader.Delivered, Suspected: t.leader.Suspect, StandbyImages: t.leader.StandbyImages, Departures: t.leader.Departures,
		NetworkReport: t.networkReport, Log: t.log,
	})
}

// buildAPI builds the gRPC services for users, and collects all services of the leader in
// t.services.
func (t *term) buildAPI() *api.API {
	addresses := map[string]string{"listen": t.addresses.Listen, "http": t.addresses.HTTP, "gossip": t.addresses.Gossip}
	if t.addresses.Ping != "" {
		addresses["ping"] = t.addresses.Ping
	}
	users := api.New(api.Config{
		Version: version.Version, ClusterID: t.authority.ClusterID(), LeaseTTL: t.settings.LeaseTTL, ServiceCIDR: t.settings.ServiceCIDR,
		Addresses: addresses, Validation: spec.Options{AllowProbeHosts: t.settings.AllowProbeHosts},
	}, api.Deps{
		Store: t.store, Cache: t.cache, Fleet: t.fleet, Probes: t.probes, Usage: t.usage, Endpoints: t.endpoints, Checks: t.checks,
		Sessions: t.dispatch, Leader: t.leader, ResumeRestarts: t.restarts.Resume, Tokens: tokenAdapter{t.tokens, t.cache, t.users},
		Members: t.gossip.Members, MemberState: t.gossip.State, Coordinators: t.followers.List, Alerter: t.alerter,
		PodNetwork: t.podNetwork.Status, Troubles: t.troubles, Capabilities: t.coordinatorCapabilities,
		AgentsReturning: t.leases.Returning, Problems: t.problems, Snapshot: t.writeSnapshot, SnapshotStatus: t.snapshotStatus,
		Now: time.Now, Log: t.log,
	})
	users.Register(t.services)
	agentv1.RegisterAgentServiceServer(t.services, t.dispatch)
	agentv1.RegisterLeaseServiceServer(t.services, t.dispatch)
	agentv1.RegisterVoterServiceServer(t.services, t.checks)
	musterv1.RegisterCoordinatorServiceServer(t.services, t.followers)
	musterv1.RegisterCredentialServiceServer(t.services, credentialService{
		id: t.id, cache: t.cache, users: t.users, tokens: t.tokens, peers: t.peers, followers: t.followers, pages: &t.pages,
	})
	peerv1.RegisterPeerServiceServer(t.services, t.followers)
	return users
}
