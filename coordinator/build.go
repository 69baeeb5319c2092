package coordinator

import (
	"context"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/health"
	healthv1 "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/reflection"

	"github.com/musterhq/muster/coordinator/api"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/checks/alert"
	"github.com/musterhq/muster/coordinator/dispatch"
	"github.com/musterhq/muster/coordinator/events"
	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/monitor"
	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/restarts"
	"github.com/musterhq/muster/coordinator/results/probes"
	"github.com/musterhq/muster/coordinator/results/usage"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/event"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/localaddr"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/version"
)

func (r *run) buildLeases() (err error) {
	cfg := lease.Config{Grantor: r.id, TTL: r.cfg.LeaseTTL, Now: r.now}
	// With an external etcd, another coordinator may take over. Each lease renewal must therefore check that this coordinator is
	// still active. An embedded etcd is protected by the lock on the data directory.
	if r.claim != nil {
		cfg.Certain = r.claim.Valid
	}
	r.leases, err = lease.New(cfg, r.store, r.cache, r.log)
	return err
}

func (r *run) buildGossip() error {
	sockets, err := membership.Bind(r.cfg.GossipListen)
	if err != nil {
		return fmt.Errorf("gossip: %w", err)
	}
	r.gossip, err = membership.New(membership.Config{
		Name: r.cfg.Name, Cluster: r.authority.ClusterID(), Key: r.authority.GossipKey(), Sockets: sockets, Advertise: r.host,
		Meta:  membership.Meta{Role: membership.Coordinator, API: r.addresses.Listen, HTTP: r.addresses.HTTP},
		Seeds: func() []string { return gossipSeeds(r.cache.View()) },
	}, membership.Deps{Log: r.log})
	if err != nil {
		return err
	}
	r.addresses.Gossip = r.gossip.Address()
	r.pinPorts()
	return localaddr.Announce(localaddr.Ports(r.cfg.GossipListen), r.onExit)
}

func (r *run) buildTelemetry() (err error) {
	if r.meters, err = telemetry.NewMetrics("coordinator", r.cfg.Name, version.Version, r.log); err != nil {
		return err
	}
	tracing, err := telemetry.NewTraces("coordinator", r.cfg.Name, version.Version, r.meters, r.log)
	if err != nil {
		return err
	}
	r.onExit(func() { telemetry.Shutdown(r.log, r.meters, tracing) })
	r.traces = &traces{tracing.Tracer("coordinator")}
	r.metrics, err = newMetrics(r.meters)
	return err
}

// buildHTTPS builds the server for metrics and health checks.
func (r *run) buildHTTPS() (err error) {
	r.health.Check("store", r.db.Writable)
	cfg := telemetry.HTTPSConfig{
		Listener: r.httpListener, TLS: r.serverTLS(), Open: r.cfg.OpenMetrics,
		Bearer: func(ctx context.Context, token string) error { _, err := r.authority.Bearer(ctx, token); return err },
	}
	cfg.TLS.VerifyConnection = r.authority.VerifyConnection
	r.https, err = telemetry.NewHTTPS(cfg,
		telemetry.HTTPSDeps{Metrics: r.meters, Health: &r.health, Checks: r.checks, Agents: monitor.Agents(r.cache), Log: r.log})
	return err
}

// buildTables builds the in-memory state that the leader, the sessions and the API share.
func (r *run) buildTables() error {
	r.recorder, r.events = event.New("coordinator", ""), events.New(r.store, r.log)
	r.probes, r.usage, r.endpoints = probes.New(), usage.New(), endpoints.New(r.cache)
	r.sessions = dispatch.NewSessions()
	return nil
}

// buildChecks builds the table of checks, and the sender of their alerts.
func (r *run) buildChecks() error {
	deps := checks.Deps{
		Store: r.store, Cache: r.cache, Changed: r.endpoints.ChecksChanged, Log: r.log,
		Register: func(ctx context.Context, node string, info *spec.NodeInfo) error {
			return r.dispatch.Register(ctx, node, info)
		},
		Caller: func(ctx context.Context) (identity.Principal, error) {
			_, err := r.authority.Caller(ctx)
			return trust.Principal(ctx), err
		},
	}
	if r.claim == nil { // with an external etcd, another coordinator may have run while this one did not
		deps.AliveFile = filepath.Join(r.dir.Path(), datadir.AliveFile)
	}
	r.checks = checks.New(deps)
	r.endpoints.Serving = r.checks.Serving
	r.alerter = alert.New(r.cfg.Alerts, alert.Deps{Do: r.checks.Do, Store: r.store, Cache: r.cache, Log: r.log})
	return nil
}

// buildLeader builds the restart limiter and the leader loop.
func (r *run) buildLeader() error {
	wakeup, isLocal := leader.NewWakeup(), localAddresses()
	r.restarts = restarts.New(restarts.Config{
		Cache: r.cache, Events: r.recorder, Wake: r.sessions.Wake, Changed: wakeup.Notify, Now: r.now, Log: r.log,
	})
	cfg := leader.Config{AgentGrace: r.cfg.AgentGrace, LeaseTTL: r.cfg.LeaseTTL, PodCIDR: r.cfg.PodCIDR, Now: r.now}
	r.leader = leader.New(cfg, leader.Deps{
		Store: r.store, Cache: r.cache, Fleet: r.fleet, Leases: r.leases, Restored: r.restore, Suffix: podNameSuffix,
		CheckGuard: askGuard, AskWitnesses: askWitnesses(r.gossip, isLocal), Members: memberStates(r.gossip), Rejoin: r.gossip.Rejoin,
		IsLocal: isLocal, Wakeup: wakeup, RestartsDeferred: r.restarts.DeferralReason, StandbyChanged: r.sessions.Wake,
		Events: r.recorder, Metrics: r.metrics, Traces: r.traces, Log: r.log,
	})
	return nil
}

// buildSessions builds the gRPC service that agents connect to.
func (r *run) buildSessions() error {
	r.dispatch = dispatch.New(dispatch.Config{
		Owner: r.id, ClusterID: r.authority.ClusterID(), Generation: r.generation, Version: version.Version,
		PodCIDR: r.cfg.PodCIDR, ServiceCIDR: r.serviceCIDR, AllowProbeHosts: r.cfg.AllowProbeHosts,
		GossipKey: r.authority.GossipKey(), GossipSeeds: func() []string { return []string{r.gossip.Address()} },
	}, dispatch.Deps{
		Store: r.store, Cache: r.cache, Sessions: r.sessions, Leases: r.leases, Authority: r.authority, Restored: r.restore,
		Probes: r.probes, Usage: r.usage, Endpoints: r.endpoints, Events: r.events, Restarts: r.restarts,
		Delivered: r.leader.Delivered, StandbyImages: r.leader.StandbyImages, Log: r.log,
	})
	return nil
}

// buildAPI builds the gRPC services for users, and the server to which both users and agents connect.
func (r *run) buildAPI() error {
	r.api = api.New(api.Config{
		Version: version.Version, ClusterID: r.authority.ClusterID(), LeaseTTL: r.cfg.LeaseTTL, ServiceCIDR: r.serviceCIDR,
		Addresses:  map[string]string{"listen": r.addresses.Listen, "http": r.addresses.HTTP, "gossip": r.addresses.Gossip},
		Validation: spec.Options{AllowProbeHosts: r.cfg.AllowProbeHosts},
	}, api.Deps{
		Store: r.store, Cache: r.cache, Fleet: r.fleet, Probes: r.probes, Usage: r.usage, Endpoints: r.endpoints, Checks: r.checks,
		Sessions: r.dispatch, Leader: r.leader, ResumeRestarts: r.restarts.Resume, Tokens: tokenAdapter{r.authority},
		Members: r.gossip.Members, MemberState: r.gossip.State,
		Warnings: r.warnings, Snapshot: r.writeSnapshot, Now: time.Now, Log: r.log,
	})
	r.server = newServer(r.serverTLS(), r.cfg.LeaseTTL, r.log, func(s *grpc.Server) {
		r.api.Register(s)
		agentv1.RegisterAgentServiceServer(s, r.dispatch)
		agentv1.RegisterVoterServiceServer(s, r.checks)
		healthv1.RegisterHealthServer(s, health.NewServer())
		reflection.Register(s)
	})
	return nil
}

// warnings returns the problems that "muster status" shows in addition to those in the store.
func (r *run) warnings() []string {
	warnings := r.alerter.Failures()
	if notice := r.restoreNotice(); notice != "" {
		warnings = append(warnings, notice)
	}
	return warnings
}

// podNameSuffix returns a random suffix for the name of a Deployment's pod. As in Kubernetes, the suffix has no vowels, so that
// it cannot form words.
func podNameSuffix() string {
	const letters = "bcdfghjklmnpqrstvwxz2456789"
	b := make([]byte, 5)
	for i := range b {
		b[i] = letters[rand.IntN(len(letters))]
	}
	return string(b)
}

// gossipSeeds returns the gossip addresses of up to 16 agents. A restarted coordinator rejoins the gossip through them.
func gossipSeeds(v *store.View) []string {
	var out []string
	for rec := range v.All(store.NodeInfo) {
		if a := rec.Value.(*spec.NodeInfo).GossipAddress; a != "" && len(out) < 16 {
			out = append(out, a)
		}
	}
	return out
}
