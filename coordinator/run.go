package coordinator

import (
	"context"
	"errors"
	"log/slog"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/api"
	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/checks/alert"
	"github.com/musterhq/muster/coordinator/dispatch"
	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/election/activelock"
	"github.com/musterhq/muster/coordinator/events"
	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/restarts"
	"github.com/musterhq/muster/coordinator/results/probes"
	"github.com/musterhq/muster/coordinator/results/usage"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/event"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wire"
)

const (
	// extendTimeout limits how long a graceful shutdown tries to extend the node leases. See run.awaitShutdown.
	extendTimeout = 3 * time.Second
	// releaseTimeout limits how long a graceful shutdown tries to release the active coordinator's lock in an external etcd.
	releaseTimeout = time.Second
	// reconnectTime is how long most agents of a large cluster need to reconnect after the coordinator has started.
	reconnectTime = time.Minute
)

// errInterrupted means that start-up ended early, because of a shutdown request or because a running component failed.
var errInterrupted = errors.New("start-up was interrupted")

// run contains the components of a coordinator, from start-up to shutdown. Start-up consists of steps, and each step uses only
// the fields that earlier steps have set.
type run struct {
	cfg   *Config
	log   *slog.Logger
	dir   *datadir.Dir
	id    string // unique for each start of the coordinator; used in leases and elections
	start time.Time

	// group runs the goroutines of the components.
	group *errgroup.Group
	// work is the context in which the coordinator's components run. A shutdown request does not cancel it immediately, because
	// the coordinator must first extend the nodes' leases.
	work context.Context
	// starting is the context of the start-up steps. It ends when a shutdown is requested, or when the context "work" ends.
	starting context.Context
	// stop cancels r.work.
	stop     context.CancelFunc
	cleanups []func()

	secretKey *trust.SecretKey
	codec     wire.Codec
	db        *etcd.Store
	claim     *activelock.Claim // the exclusive right to use an external etcd; nil with the embedded etcd
	store     store.Store       // accesses db, but writes fail after another coordinator has taken over an external etcd
	cache     *store.Cache
	fleet     *fleet.SharedIndex

	apiListener, httpListener net.Listener
	host                      string     // the advertised host
	detectedIP                netip.Addr // the advertised IP if it was detected; zero if it was configured
	addresses                 datadir.Addresses
	authority                 *trust.Authority
	certificate               identity.Holder

	serviceCIDR netip.Prefix
	generation  int64
	restore     *restore.Recovery
	leases      *lease.Leases
	gossip      *membership.Membership

	meters  *telemetry.Metrics
	traces  *traces
	metrics *metrics
	health  telemetry.Health
	https   *telemetry.HTTPS

	recorder  *event.Recorder
	events    *events.Writer
	probes    *probes.Table
	usage     *usage.Table
	endpoints *endpoints.Table
	sessions  *dispatch.Sessions
	checks    *checks.Checks
	alerter   *alert.Alerter

	restarts *restarts.Table
	leader   *leader.Leader
	dispatch *dispatch.Dispatch
	api      *api.API
	server   *server
}

// run builds and starts all components, serves until ctx is canceled or a component fails, and shuts down.
func (c *Coordinator) run(ctx context.Context, dir *datadir.Dir) error {
	r := newRun(ctx, &c.cfg, dir)
	defer r.cleanUp()
	for _, step := range []func() error{
		r.prepareStore,
		r.listen,
		r.openStore,
		r.chooseAddresses,
		r.issueCertificate,
		r.startCache,
		r.checkStoredState,
		r.loadRestoreState,
		r.buildLeases,
		r.buildGossip,
		r.buildTelemetry,
		r.buildTables,
		r.buildChecks,
		r.buildHTTPS,
		r.buildLeader,
		r.buildSessions,
		r.buildAPI,
		r.registerMetrics,
		r.startWorkers,
		r.startSnapshots,
		r.startServing,
		r.announce,
	} {
		if err := step(); errors.Is(err, errInterrupted) {
			return r.stopAndWait()
		} else if err != nil {
			return err
		}
	}
	return r.awaitShutdown(ctx)
}

func newRun(ctx context.Context, cfg *Config, dir *datadir.Dir) *run {
	r := &run{cfg: cfg, log: cfg.Log, dir: dir, id: fleet.NewUID(), start: time.Now()}
	r.work, r.stop = context.WithCancel(context.WithoutCancel(ctx))
	r.group, r.work = errgroup.WithContext(r.work)
	starting, cancel := context.WithCancel(ctx)
	context.AfterFunc(r.work, cancel)
	r.starting = starting
	return r
}

// now returns the time on the coordinator's monotonic clock. The result is always positive, because the components use 0 to mean "never".
func (r *run) now() time.Duration { return time.Since(r.start) + time.Second }

// spawn runs each function in a goroutine. The first error stops all components.
func (r *run) spawn(components ...func(context.Context) error) {
	for _, run := range components {
		r.group.Go(func() error { return run(r.work) })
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

// startWorkers starts the background components and waits until they have indexed the stored objects. Otherwise, indexing would
// compete for CPU time with thousands of reconnecting agents, and their lease renewals would be late.
func (r *run) startWorkers() error {
	if r.detectedIP.IsValid() {
		r.spawn(func(ctx context.Context) error { return watchAddress(ctx, r.detectedIP) })
	}
	r.spawn(r.gossip.Run, r.leases.Run, r.events.Run, r.forwardEvents, r.endpoints.Run)
	r.spawn(r.restarts.Run, r.dispatch.Run, r.checks.Run, r.alerter.Run)

	var indexing sync.WaitGroup
	indexing.Go(func() { r.fleet.Read(func(*fleet.Index) {}) })
	// These calls fail only if start-up is interrupted. awaitShutdown handles that case.
	_ = r.endpoints.Wait(r.starting)
	_ = r.dispatch.Wait(r.starting)
	indexing.Wait()
	return nil
}

// forwardEvents passes the coordinator's own events to the event writer.
func (r *run) forwardEvents(ctx context.Context) error {
	for {
		batch, err := r.recorder.Next(ctx, 100)
		if err != nil {
			return nil //nolint:nilerr // Next fails only if ctx is canceled
		}
		r.events.Write(batch...)
	}
}

// startServing starts the leader election and accepts connections.
func (r *run) startServing() error {
	elector := election.New(election.Config{Owner: r.id, Exclusive: true}, r.store, r.log)
	r.spawn(func(ctx context.Context) error { return elector.Run(ctx, r.leader.Run) }, r.https.Run)
	if r.claim == nil {
		r.spawn(func(ctx context.Context) error { return watchDisk(ctx, r.dir.Free, r.log) })
	}
	r.spawn(func(ctx context.Context) error {
		return rotateCertificate(ctx, r.authority, r.cfg.Name, r.host, &r.certificate)
	})
	r.spawn(func(ctx context.Context) error { return r.server.serve(ctx, r.apiListener) })
	return nil
}

// announce reports to clients, systemd and the log that the coordinator is ready.
func (r *run) announce() error {
	if err := r.writeClientFiles(); err != nil {
		return errors.Join(err, r.stopAndWait())
	}
	r.spawn(r.dir.KeepReserve)
	r.spawn(func(ctx context.Context) error { return telemetry.NotifySystemd(ctx, &r.health, r.log) })
	if r.cfg.Heap != nil {
		delay := reconnectTime
		if r.cache.View().Len(store.NodeLeases) == 0 {
			delay = 0 // no agents will reconnect
		}
		timer := time.AfterFunc(delay, r.cfg.Heap.EndStartup)
		r.onExit(func() { timer.Stop() })
	}
	a := r.addresses
	r.log.Info("coordinator is serving", "listen", a.Listen, "http", a.HTTP, "gossip", a.Gossip, "cluster", r.authority.ClusterID())
	return nil
}

// awaitShutdown blocks until ctx is canceled or a component fails, and then stops all components. A graceful shutdown first
// extends the node leases, so that fenced pods keep running while the coordinator restarts.
func (r *run) awaitShutdown(ctx context.Context) error {
	select {
	case <-r.work.Done():
	case <-ctx.Done():
		extending, cancel := context.WithTimeout(r.work, extendTimeout)
		r.log.Info("coordinator is stopping", "extended_leases", r.leases.ExtendForShutdown(extending))
		cancel()
	}
	err := r.stopAndWait()
	if err == nil && r.claim != nil {
		releasing, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()
		r.claim.Release(releasing)
	}
	return err
}
