package coordinator

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/agentapi"
	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/peers"
	"github.com/musterhq/muster/coordinator/renewals"
	"github.com/musterhq/muster/coordinator/router"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/dnscache"
	"github.com/musterhq/muster/internal/sys/localaddr"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// extendTimeout limits how long a graceful shutdown tries to extend the node leases. See
	// run.awaitShutdown.
	extendTimeout = 3 * time.Second
	// reconnectTime is how long most agents of a large cluster need to reconnect after the
	// coordinator has started.
	reconnectTime = time.Minute
)

// run contains the components that live as long as the coordinator, whether it leads or not.
// Start-up consists of steps, and each step uses only the fields that earlier steps have set.
type run struct {
	cfg   *Config
	log   *slog.Logger
	dir   *datadir.Dir
	start time.Time

	// group runs the goroutines of the components.
	group *errgroup.Group
	// work is the context in which the coordinator's components run. A shutdown request does not
	// cancel it immediately, because the coordinator must first hand its leadership to another
	// coordinator, or extend the nodes' leases.
	work context.Context
	// starting is the context of the start-up steps. It ends when a shutdown is requested, or when
	// the context "work" ends.
	starting context.Context
	// stop cancels r.work.
	stop context.CancelFunc
	// restart requests a graceful shutdown. If the cause is errNewKeys, Coordinator.Run then starts
	// all components again.
	restart  context.CancelCauseFunc
	cleanups []func()

	known knownCluster
	// names is a DNS cache for the host names of all coordinators. With it, they stay reachable
	// while DNS is down.
	names *dnscache.Cache
	// hasOthers is true while the field known lists several coordinators.
	hasOthers atomic.Bool
	// directory is the ID of the data directory. id is the ID of this coordinator in the stored
	// list of coordinators.
	directory, id string

	apiListener  *net.TCPListener
	httpListener net.Listener
	pingListener net.Listener // nil without Config.PingListen
	// refusedPings limits the rate of log lines about pings that the leader has refused.
	refusedPings telemetry.LineLimiter
	onLoopback   bool
	host         string     // the advertised host
	detectedIP   netip.Addr // the advertised IP if it was detected; zero if it was configured
	addresses    datadir.Addresses

	secretKey *trust.SecretKey
	authority *trust.Authority
	// credentials has the key and certificate with which this run started. It is not updated when
	// the certificate is renewed. The field certificate always has the current certificate.
	credentials *identity.Credentials
	certificate identity.Holder
	users       *trust.Users
	// renewalError is the result of the last call of renewCredentials.
	renewalError atomic.Pointer[error]
	// lastGossipKey is the previous gossip key if this coordinator has just restarted for a CA
	// rotation, and otherwise nil. Other gossip members may still use that key for a short time.
	lastGossipKey []byte

	db *etcd.Store
	// several is true if the cluster had other coordinators when this one started. This coordinator
	// must then accept their connections before it can use the store, because the store needs a
	// quorum.
	several bool
	cache   *store.Cache
	fleet   *fleet.SharedIndex
	peers   *peers.Peers
	router  *router.Router
	gate    *agentapi.Gate
	gossip  *membership.Membership
	// renewals passes the lease renewals of agents on to the leader.
	renewals *renewals.Forwarder

	// hasPeers is true once the field peers is set. The sender of the alert NoLeader starts
	// earlier, and must check this first.
	hasPeers atomic.Bool
	// isJoining is true if this start has added the coordinator to the cluster.
	isJoining bool
	// alertConfig contains the receivers of the alert NoLeader.
	alertConfig atomic.Pointer[alert.Config]

	// snapshots is nil while periodic snapshots are off.
	snapshots atomic.Pointer[snapshot.Scheduler]

	local   localProblems
	meters  *telemetry.Metrics
	traces  *traces
	metrics *failoverMetrics
	health  telemetry.Health
	https   *telemetry.HTTPS

	// lastAlive is when this coordinator last saw a leader before the current start. It comes from
	// datadir.AliveFile.
	lastAlive time.Time
	alive     *aliveFile
	// leaderMemory carries the steady time from one leader to the next.
	leaderMemory *clock.Memory
	// plannedStart is Config.PlannedStart in steady time. The first term sets it.
	plannedStart time.Time
	// term has the leader's components. It is nil unless this coordinator is the leader and is
	// ready to serve. firstTerm is notified when term is set.
	term      atomic.Pointer[term]
	firstTerm chan struct{}
}

// startAndServe builds and starts all components, serves until ctx is canceled or a component
// fails, and shuts down.
//
// A lone coordinator accepts connections last, because thousands of agents would slow down its
// start. If there are several coordinators, each accepts connections as early as it can. The other
// coordinators need the connections to form a quorum. Until there is a quorum, clients must get an
// error that says so.
func (r *run) startAndServe(ctx context.Context) error {
	defer r.cleanUp()
	r.spawn(r.gate.Run)
	err := runSteps(r.loadCluster, r.loadAliveFile, r.listen, r.chooseAddresses, r.listenForPings, r.loadCredentials, r.joinAndOpenStore,
		r.buildPeers, r.timeDisk, r.servePings)
	if err == nil && r.several {
		err = runSteps(r.serve, r.loadAuthority, r.buildGossip, r.buildTelemetry, r.startWorkers, r.announce, r.register, r.campaign)
	} else if err == nil {
		err = runSteps(r.loadAuthority, r.buildGossip, r.buildTelemetry, r.startWorkers, r.register, r.campaign, r.serve, r.announce)
	}
	switch {
	case err == nil:
		return r.awaitShutdown(ctx)
	case r.starting.Err() != nil: // a shutdown was requested, or a component has failed
		return r.stopAndWait()
	}
	return errors.Join(err, r.stopAndWait())
}

func runSteps(steps ...func() error) error {
	for _, step := range steps {
		if err := step(); err != nil {
			return err
		}
	}
	return nil
}

func newRun(ctx context.Context, cfg *Config, dir *datadir.Dir) *run {
	r := &run{cfg: cfg, log: cfg.Log, dir: dir, start: time.Now(), gate: agentapi.NewGate(), firstTerm: make(chan struct{}, 1)}
	r.work, r.stop = context.WithCancel(context.WithoutCancel(ctx))
	r.group, r.work = errgroup.WithContext(r.work)
	starting, cancel := context.WithCancel(ctx)
	context.AfterFunc(r.work, cancel)
	r.starting = starting
	r.local.spawn = r.spawn
	return r
}

// now returns the time on the coordinator's monotonic clock. The result is always positive, because
// the components use 0 to mean "never".
func (r *run) now() time.Duration { return time.Since(r.start) + time.Second }

// spawn runs each function in a goroutine. The first error stops all components.
func (r *run) spawn(components ...func(context.Context) error) { spawn(r.work, r.group, components...) }

func spawn(ctx context.Context, g *errgroup.Group, components ...func(context.Context) error) {
	for _, run := range components {
		g.Go(func() error { return run(ctx) })
	}
}

// onExit registers a cleanup. Cleanups run in reverse order, like deferred calls.
func (r *run) onExit(cleanup func()) { r.cleanups = append(r.cleanups, cleanup) }

func (r *run) cleanUp() {
	r.stop()
	for _, cleanup := range slices.Backward(r.cleanups) {
		cleanup()
	}
}

func (r *run) stopAndWait() error {
	r.stop()
	return r.group.Wait()
}

// buildPeers builds the parts that find the leader and send calls there.
func (r *run) buildPeers() error {
	r.cache = store.NewCache(r.db, r.log)
	r.id = r.directory
	r.fleet = fleet.NewSharedIndex(r.cache)
	r.users = trust.NewUsers(r.cache.View)
	r.several = r.known.several()
	deps := peers.Deps{Cache: r.cache, Memory: r.leaderMemory, Relay: r.serveRelay, Problems: r.local.list, Log: r.log}
	if raft := r.db.Member(); raft != nil {
		deps.Raft = raft
		r.id = peers.RaftID(raft.ID())
		r.several = r.several || !raft.Alone()
	} else {
		r.local.add(r.etcdProblems)
	}
	r.peers = peers.New(peers.Config{
		ID: r.id, Name: r.cfg.Name, Address: r.addresses.Listen, Known: r.known.Coordinators, Certificate: &r.certificate,
		TLS: func() *tls.Config { return identity.ClientTLS(&r.certificate, r.credentials.Roots()...) },
	}, deps)
	r.hasPeers.Store(true)
	r.users.HasLeader = func() bool {
		leader, _ := r.peers.Leader() // an error only says why there is none
		return leader != nil
	}
	own := router.Services{}
	r.peers.RegisterServices(own)
	r.renewals = renewals.New(r.peers, r.users.CheckRevoked)
	agentv1.RegisterFollowerServiceServer(own, r.renewals)
	r.spawn(r.renewals.Run)
	r.router = router.New(r.peers, own)
	return nil
}

func (r *run) buildGossip() error {
	// Refresh the cached DNS entry of the advertised host first, because the gossip resolves that
	// name only once.
	r.names.Refresh(r.starting, r.host)
	sockets, err := membership.Bind(r.cfg.GossipListen)
	if err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	r.gossip, err = membership.New(membership.Config{
		Name: r.cfg.Name, Cluster: r.authority.ClusterID(), Key: r.authority.GossipKey(), Sockets: sockets, Advertise: r.host,
		Meta:  membership.Meta{Role: membership.Coordinator, API: r.addresses.Listen, HTTP: r.addresses.HTTP},
		Seeds: func() []string { return append(r.coordinatorSeeds(), agentSeeds(r.cache.View())...) },
	}, membership.Deps{Log: r.log})
	if err != nil {
		return err
	}
	// After a CA rotation, other gossip members may still use the previous gossip key. So install
	// that key first, and the current keys with a second call. The second call of SetKeys keeps the
	// previous key for a while, so that messages of those members can still be decrypted.
	key := r.authority.GossipKey()
	if err := errors.Join(r.gossip.SetKeys(key, r.lastGossipKey), r.gossip.SetKeys(key, r.authority.NextGossipKey())); err != nil {
		return errors.Join(err, r.gossip.Close())
	}
	r.spawn(r.gossip.Run)
	r.addresses.Gossip = r.gossip.Address()
	r.pinPorts()
	return localaddr.Announce(localaddr.Ports(r.cfg.GossipListen), r.onExit)
}

// coordinatorSeeds returns the gossip addresses of all coordinators.
func (r *run) coordinatorSeeds() (seeds []string) {
	for _, m := range r.peers.Members() {
		if m.Gossip != "" {
			seeds = append(seeds, m.Gossip)
		}
	}
	return seeds
}

// agentSeeds returns the gossip addresses of up to 16 agents. A restarted coordinator rejoins the
// gossip through them.
func agentSeeds(v *store.View) []string {
	var out []string
	for rec := range v.All(store.NodeInfo) {
		if a := rec.Value.(*spec.NodeInfo).GossipAddress; a != "" && len(out) < 16 {
			out = append(out, a)
		}
	}
	return out
}

func (r *run) startWorkers() error {
	if r.detectedIP.IsValid() && r.known.Joined {
		r.spawn(r.watchJoinedAddress)
	} else if r.detectedIP.IsValid() {
		r.spawn(func(ctx context.Context) error { return watchAddress(ctx, r.detectedIP) })
	}
	if raft := r.db.Member(); raft != nil {
		r.spawn(raft.Maintain, func(ctx context.Context) error { return watchDisk(ctx, r.dir.Free, r.log) })
		r.local.add(r.diskProblems)
	}
	r.local.add(r.certificateProblems)
	r.spawn(r.cache.Run, r.peers.Run, r.keepAliveFile, r.followRotation, func(ctx context.Context) error {
		return rotateCertificate(ctx, &r.certificate, r.log, r.renewCredentials)
	})
	return nil
}

// register waits for a quorum, and stores this coordinator's addresses and its changes of the
// settings.
func (r *run) register() error {
	if !wake.Wait(r.starting, r.cache.Ready()) {
		return r.starting.Err()
	}
	// The cache is ready, so the gossip can now get its seeds from the store.
	r.gossip.Rejoin()
	if r.several {
		r.db.ReclaimIfFull(r.starting)
	}
	// A step of a CA rotation counts as applied once this coordinator has registered. The page must
	// have its new certificate by then, or it would block the next step.
	r.startPageViewer()
	self := peers.Member{
		ID: r.id, Directory: r.directory, Name: r.cfg.Name, Address: r.addresses.Listen, Gossip: r.addresses.Gossip, Version: version.Version,
		RotationStep: r.authority.Step(),
	}
	for _, step := range []func(context.Context) error{
		func(ctx context.Context) error { return saveKey(ctx, r.db, r.secretKey, r.othersListed()) },
		r.storeSettings,
		func(ctx context.Context) error { return r.peers.Register(ctx, r.db, self) },
	} {
		err := step(r.starting)
		for errors.Is(err, store.ErrConflict) || errors.Is(err, store.ErrUnknown) {
			if !wake.Sleep(r.starting, joinRetry) {
				break
			}
			err = step(r.starting)
		}
		// A full store must not prevent the start, because users need a running coordinator to
		// delete objects.
		if errors.Is(err, store.ErrFull) {
			r.log.Warn("the coordinator's new settings or addresses take effect at a later start", "err", err)
		} else if err != nil {
			return err
		}
	}
	logUnreadable(r.cache.View(), r.log)
	// A node can have the same name as this coordinator if the node joined before the coordinator
	// got the name.
	if _, taken := fleet.LookupNode(r.cache.View(), r.cfg.Name); taken {
		r.log.Warn("a node has the name of this coordinator, and gossip will confuse them: choose another --name", "name", r.cfg.Name)
	}
	r.spawn(r.copySettings, r.repairReceivers)
	return r.startSnapshots()
}

func (r *run) isCoordinator(name string) bool {
	return slices.ContainsFunc(r.peers.Members(), func(m peers.Member) bool { return m.Name == name })
}

// othersListed reports whether the stored list of coordinators has another coordinator.
//
// There is one exception. With an external etcd, the only coordinator may lose its data directory,
// and start again with a new one. The list then still has the coordinator's old entry. That entry
// counts as another coordinator only while it holds the leadership.
func (r *run) othersListed() bool {
	all := r.peers.Members()
	replaces := r.cfg.Etcd != nil && len(all) == 1 && r.cache.View().Lookup(election.Key) == nil
	return !replaces && slices.ContainsFunc(all, func(m peers.Member) bool { return m.ID != r.id })
}

// campaign starts the election. If this coordinator is the only one, campaign waits until the
// coordinator has become the leader and is ready to serve.
func (r *run) campaign() error {
	home, err := directoryIdentity(r.dir.Path(), proc.BootID())
	if err != nil {
		return err
	}
	cfg := election.Config{Name: r.cfg.Name, Home: home, Now: proc.Boottime, StoreFull: r.peers.NoteFullStore}
	if r.cfg.Etcd == nil {
		cfg.Raft = r.peers
		cfg.Yield = r.peers.Yield
	}
	r.spawn(func(ctx context.Context) error { return election.New(cfg, r.db, r.cache, r.log).Run(ctx, r.lead) })
	if r.cfg.Etcd == nil && !r.several && !wake.Wait(r.starting, r.firstTerm) {
		return r.starting.Err()
	}
	return nil
}

// announce reports to clients, systemd and the log that the coordinator is serving.
func (r *run) announce() error {
	state, changed := r.peers.State()
	series := r.users.All()[trust.AdminName].Series
	usersChanged := make(chan struct{}, 1)
	if err := errors.Join(r.writeClientConfig(state.GetCoordinators()), r.dir.WriteAddresses(r.addresses)); err != nil {
		return err
	}
	r.spawn(r.https.Run, r.dir.KeepReserve, func(ctx context.Context) error { return telemetry.NotifySystemd(ctx, &r.health, r.log) })
	r.spawn(func(ctx context.Context) error { return r.users.Run(ctx, r.cache, usersChanged) })
	r.spawn(func(ctx context.Context) error { // keep the files current
		written := state.GetCoordinators()
		for {
			err := r.saveCluster(state.GetCoordinators())
			if now := r.users.All()[trust.AdminName].Series; now != series || !slices.Equal(written, state.GetCoordinators()) {
				series = now
				written = state.GetCoordinators()
				err = errors.Join(err, r.writeClientConfig(state.GetCoordinators()))
			}
			if err != nil {
				r.log.Warn("cannot save the addresses of the coordinators, or client.yaml", "err", err)
			}
			select {
			case <-ctx.Done():
				return nil
			case <-changed:
			case <-usersChanged:
			}
			state, changed = r.peers.State()
		}
	})
	if r.cfg.Heap != nil {
		delay := reconnectTime
		if !r.several && r.cache.View().Len(store.NodeLeases) == 0 {
			delay = 0 // no agents will reconnect
		}
		timer := time.AfterFunc(delay, r.cfg.Heap.EndStartup)
		r.onExit(func() { timer.Stop() })
	}
	a := r.addresses
	r.log.Info("coordinator is serving", "listen", a.Listen, "http", a.HTTP, "gossip", a.Gossip, "cluster", r.authority.ClusterID())
	return nil
}

// awaitShutdown blocks until ctx is canceled or a component fails, and then stops all components.
// In a graceful shutdown, a leader first hands its leadership to another coordinator. If that is
// impossible, the leader extends the node leases. Otherwise the leases could expire during its
// restart, and the nodes would kill their fenced pods (pods that must never run twice).
func (r *run) awaitShutdown(ctx context.Context) error {
	select {
	case <-r.work.Done():
	case <-ctx.Done():
		extended := 0
		t := r.term.Load()
		if t != nil {
			t.checks.Save(r.work)
		}
		if t != nil && !t.handOverForShutdown() {
			r.announceTermEnd(r.work)
			extending, cancel := context.WithTimeout(r.work, extendTimeout)
			extended = t.leases.ExtendForShutdown(extending)
			cancel()
		}
		r.log.Info("coordinator is stopping", "extended_leases", extended)
	}
	return r.stopAndWait()
}
