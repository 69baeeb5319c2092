// Package leader runs the control loop of the leading coordinator. Each pass of the loop reads one
// view of the store and the health signals of the nodes. It gets decisions from packages that do no
// I/O, and writes the results.
//
// Package failover decides whether pods may leave a node, and package internal/fence decides when
// that is safe. Package connectivity decides which paths between nodes work. Package placement
// chooses the nodes for pods, within the limits from package claims.
// Package workload decides which pods each workload needs.
//
// A write succeeds only if this coordinator is still the leader, and if the records that the
// decision used are unchanged. A conflict is harmless, because the competing write triggers another
// pass.
//
// loop.go contains the loop and the steps of a pass. nodes.go collects the signals of nodes and
// seals the leases of lost nodes (refuses further renewals). polls.go polls silent nodes, and
// paths.go tests healthy ones. pods.go decides which pods need a node, and bind.go writes the
// bindings. commands.go, dryrun.go and waits.go serve API requests. lag.go measures the
// coordinator's own delay. ephemeral.go deletes the ephemeral nodes that are gone, and leftovers.go
// the last records of deleted nodes.
//
// # Old bindings
//
// Only a pod that was bound with the failover class "fenced" is killed when its node's lease
// expires. A "fast" pod on a lost node can run indefinitely. If a user edited or recreated that pod
// as "fenced", it could run twice. So if an old instance may still run, the leader keeps its
// binding as bindings/NS/NAME@EPOCH. While that record exists, no pod of that name is bound as
// "fenced". The record is removed when the agent with the same data directory reports that the pod
// is gone, or when a user accepts the risk.
//
// Three alternatives were rejected:
//   - Restarting a pod when its class changes. No other annotation restarts a pod, and most nodes
//     are never lost.
//   - Giving a running pod a deadline. That needs a new command in the supervisors, which outlive
//     upgrades.
//   - A new key family for the records. An older coordinator would refuse the store.
//
// # Evictions
//
// An eviction is one transaction. It includes a rewrite of the state of each affected disruption
// budget (see [Leader.Evict]). Two concurrent evictions therefore conflict, and the loser counts
// the healthy pods again. The coordinator does not run a whole drain, because that would need state
// that survives a restart. The client cordons the node and evicts its pods, as kubectl does.
//
// # Reading the leader's own writes
//
// The loop reads from a cache that lags behind the store. So it remembers the revision of its last
// write, and makes no decisions about pods until the cache has reached it. Conditional writes alone
// would not prevent creating a pod twice under different names: with a lag of 300 ms, 24 replicas
// became 28.
package leader

import (
	"cmp"
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/leader/departure"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// minPause is the minimum delay between a change in the store and the next iteration of the
	// leader loop. The delay lets one iteration handle many changes. If an iteration takes longer
	// than minPause, the following delay is equally long. This limits the loop to half of a CPU.
	minPause = 20 * time.Millisecond
	// restFactor limits the CPU time for scanning the nodes. After a pass, the loop pauses
	// restFactor times as long as the scan took, so the scans use at most a tenth of a CPU.
	// restFactorInDoubt replaces restFactor while the coordinator may be overloaded (see
	// failover.Plan.Doubt), for example after a leader change, when all agents rewrite their
	// leases. The scans then use at most a fortieth of a CPU.
	restFactor, restFactorInDoubt = 9, 39
	// maxRest limits the pause that results from restFactor. If the process stalls during a scan,
	// the scan seems to take very long. Without the limit, the pause would then be very long too.
	maxRest = 500 * time.Millisecond
	// resyncInterval is how often the leader reconciles everything even if nothing has changed.
	resyncInterval = 10 * time.Second
	// maxConcurrentWrites limits the leader's transactions in flight.
	maxConcurrentWrites = 64
	// pollsPerSecond limits the rate at which silent nodes are polled. Without a limit, a new
	// leader would poll all nodes at once, while it is already busy with reconnecting agents.
	pollsPerSecond = 1000
	// pollBurst is the number of node polls that may start at once.
	pollBurst = 500
	// pollCostInDoubt slows the polls down while the coordinator may be overloaded (see
	// failover.Plan.Doubt). One poll of a silent node then counts as this many polls toward
	// pollsPerSecond. That leaves 20 polls per second.
	pollCostInDoubt = 50
	// avoidFor is how long a moved or evicted pod is kept away from its previous node.
	avoidFor = 30 * time.Second
	// maxFailoverRecords is the number of failover records kept in the store.
	maxFailoverRecords = 1000
)

// Leases reports the lease activity of nodes. *lease.Leases implements it.
type Leases interface {
	Activity(node string) lease.Activity
}

// WitnessFunc asks the node named witness to test the network paths to another machine, and returns
// its report. After an error, the report is empty.
type WitnessFunc func(ctx context.Context, witness string, test *spec.NodePathTest) (spec.NodePathReport, error)

// Events records events. *event.Recorder implements it.
type Events interface {
	Record(ref spec.ObjectRef, kind, reason, message string)
}

// Config configures a Leader.
type Config struct {
	// AgentGrace is how long pods stay on a node whose agent is down.
	AgentGrace time.Duration
	// LeaseTTL is the duration of node leases.
	LeaseTTL time.Duration
	// PodCIDR is the pool from which nodes get their pod CIDRs. See package podnet.
	PodCIDR netip.Prefix
	// DeletionSpeedup divides the waits before nodes and their leases are deleted, for tests.
	// Values below 2 have no effect.
	DeletionSpeedup int
	// LastLeader is when the previous leader was last heard from, on the clock that Config.Now
	// reads. It is 0 if that is unknown.
	LastLeader time.Duration
	// Now reads a monotonic clock. It must be the clock that Leases uses.
	Now func() time.Duration
}

// Deps contains the dependencies of a Leader.
type Deps struct {
	// Store must refuse writes once this coordinator is no longer the leader.
	Store store.Store
	Cache *store.Cache
	// Fleet is the index of pods and nodes that is used for API requests. The leader loop has a
	// separate index.
	Fleet  *fleet.SharedIndex
	Leases Leases
	// TestPaths tests the network paths from the coordinator's own machine to a node.
	TestPaths func(ctx context.Context, test *spec.NodePathTest) spec.NodePathReport
	// AskInSession asks a node to run a network test, and sends the request over the node's
	// session.
	// AskByGossip sends the request by gossip. It needs no session, but works only for tests of the
	// mode TestPoll.
	AskInSession, AskByGossip WitnessFunc
	// GossipName and GossipAddress identify this coordinator in the gossip.
	GossipName, GossipAddress string
	// Member returns the gossip state of a node, or "" if it is unknown.
	Member func(node string) string
	// GossipRoundTrip returns the round trip to a node that the gossip has measured, and reports
	// whether there is one. It may be nil.
	GossipRoundTrip func(node string) (time.Duration, bool)
	// Certain reports whether this coordinator is sure that it still leads, and so may acknowledge
	// lease renewals. MeasureLag counts the time in which Certain returns false as lag.
	Certain func() bool
	// QueueBehindAgents blocks for as long as an agent's message currently waits to be read.
	// MeasureLag uses it to measure that delay.
	QueueBehindAgents func()
	// Rejoin contacts the known gossip members again. It is called after an outage of the
	// coordinator's network.
	Rejoin func()
	// IsLocal reports whether HOST:PORT is on this machine.
	IsLocal func(address string) bool
	// Coordinators returns the addresses of the other coordinators that answer. It may be nil.
	Coordinators func() []string
	Events       Events
	// Wakeup lets other components wake the leader loop. It may be nil.
	Wakeup Wakeup
	// RestartsDeferred explains why a Deployment's liveness restarts are deferred, or returns "" if
	// they are not. Its second result is false until the agents have reported on their pods.
	// RestartsDeferred may be nil.
	RestartsDeferred func(uid string) (why string, known bool)
	// StandbyChanged is called with the nodes for which StandbyImages has a new result. It may be
	// nil, and must not block.
	StandbyChanged func(nodes []string)
	// DeparturesChanged is called when Departures has new records. It may be nil, and must not
	// block.
	DeparturesChanged func()
	// FenceStorage revokes a lost node's access to the shared directory. It must be idempotent. It
	// is nil if no command for that is configured.
	FenceStorage func(ctx context.Context, node, address string) error
	// Restored tracks the waiting period after a restore from a snapshot, in which pods that must
	// never run twice get no node. It may be nil.
	Restored *restore.Recovery
	// Suffix returns a random suffix for the name of a new pod.
	Suffix  func() string
	Log     *slog.Logger
	Metrics Metrics
	Traces  Traces
}

// Metrics records the phase durations of each completed failover.
type Metrics interface {
	Failover(f *spec.Failover)
}

// Traces records a trace when the move of a pod ends. The argument now is a reading of the leader's
// clock, and outcome is one of the Outcome constants.
type Traces interface {
	Moved(m *failover.Move, now time.Duration, outcome string)
}

// The outcomes of a move.
const (
	OutcomeReady = "ready"
	// OutcomeSuperseded means that the pod was moved again or deleted before it became ready.
	OutcomeSuperseded = "superseded"
	// OutcomeLeadershipLost means that this coordinator stopped leading before the pod became
	// ready.
	OutcomeLeadershipLost = "unled"
)

// Leader runs the control loop for one period of leadership (a term). Its methods are safe for
// concurrent use.
type Leader struct {
	cfg        Config
	deps       Deps
	wake       Wakeup
	dryRun     dryRunner
	colocation colocationCache
	lag        lagMeter
	// pathResults has the results of PathResult.
	pathResults pathResults
	// lastWrite is the revision of this leader's latest write.
	lastWrite atomic.Int64
	// unsettled means that a write has had an unknown outcome, so lastWrite may be too low.
	unsettled atomic.Bool
	// departureLog is the result of Departures.
	departureLog atomic.Pointer[departure.Log]
	// mayStartEmpty has the UIDs of the unbound pods that a user has allowed to start with empty
	// claims. See acceptEmptyClaims.
	mayStartEmpty sync.Map

	mu           sync.Mutex
	tracker      *failover.Tracker
	frozen       string
	overloaded   bool                    // a copy of failover.Plan.Overloaded
	delivered    map[int64]time.Duration // when each binding was sent to its agent, by epoch
	riskAccepted map[int64]bool          // by epoch: true if a user has accepted that the pod may run twice
	avoid        map[spec.ObjectName]avoided
	standby      map[string][]spec.StandbyImage // by node
	// suspects maps a node to the node that has failed to answer its gossip probes. See Suspect.
	suspects map[string]string
	// splitGroups describes the groups into which a network fault has divided the nodes, or is "".
	// See Split.
	splitGroups string
	splitNodes  []string
	// writeError is the error of a write that has failed in the last call of reconcile, or nil.
	// Conflicts don't count.
	writeError   error
	nameRequests map[*nameRequest]bool
	// undeleted is the result of Problems.
	undeleted []problems.Problem
}

type avoided struct {
	uid, node string
	// until is when the pod may return to the node, on the monotonic clock. It is 0 while the pod
	// is still stopping.
	until time.Duration
}

// New returns a Leader. The cache must have all writes of earlier leaders.
func New(cfg Config, deps Deps) *Leader {
	return &Leader{
		cfg: cfg, deps: deps, wake: cmp.Or(deps.Wakeup, NewWakeup()), tracker: &failover.Tracker{},
		delivered: map[int64]time.Duration{}, riskAccepted: map[int64]bool{}, avoid: map[spec.ObjectName]avoided{},
		suspects: map[string]string{}, nameRequests: map[*nameRequest]bool{},
		dryRun: dryRunner{fleet: deps.Fleet, now: cfg.Now}, lag: lagMeter{now: cfg.Now, resumed: make(chan struct{}, 1)},
	}
}

// Wakeup wakes the leader loop after a change that is not visible in the store.
type Wakeup chan struct{}

// NewWakeup returns a Wakeup that is ready to use.
func NewWakeup() Wakeup { return make(Wakeup, 1) }

// Notify wakes the leader loop. It never blocks.
func (w Wakeup) Notify() { wake.Notify(w) }

// Frozen returns why failover is frozen, or "" if it is not.
func (l *Leader) Frozen() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.frozen
}

// Delivered records the time at which a binding was sent to its agent. This ends the "deliver"
// phase of a move.
func (l *Leader) Delivered(_ string, epoch int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.delivered) < 100_000 {
		l.delivered[epoch] = l.cfg.Now()
	}
}

// commit writes t, and records its revision in l.lastWrite.
func (l *Leader) commit(ctx context.Context, t store.Txn) (int64, error) {
	rev, err := l.deps.Store.Commit(ctx, t)
	if errors.Is(err, store.ErrUnknown) {
		l.unsettled.Store(true)
	}
	if err != nil {
		return rev, err
	}
	// Writes run concurrently and may finish in any order, so keep the highest revision.
	for {
		was := l.lastWrite.Load()
		if rev <= was || l.lastWrite.CompareAndSwap(was, rev) {
			return rev, nil
		}
	}
}

// settle waits until the cache shows which of the writes with an unknown outcome were applied. It
// learns a later revision from a write that changes nothing. A read would not do, because only a
// write makes the store refuse abandoned ones.
func (l *Leader) settle(ctx context.Context) error {
	const timeout = 10 * time.Second
	if !l.unsettled.Swap(false) {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	rev, err := l.deps.Store.Commit(ctx, store.Txn{Then: []store.Write{{Key: store.Key{Family: store.Config, Name: "absent"}}}})
	if err == nil {
		err = l.deps.Cache.Wait(ctx, rev)
	}
	if err != nil {
		l.unsettled.Store(true)
	}
	return err
}

type writeResult struct {
	revision int64
	err      error
}

// commitAll writes independent transactions concurrently, so that the store can sync them to disk
// together. The results are in the same order as the transactions.
func (t *loop) commitAll(txns []store.Txn) []writeResult {
	all := make([]writeResult, len(txns))
	var g errgroup.Group
	g.SetLimit(maxConcurrentWrites)
	for i := range txns {
		g.Go(func() error {
			all[i].revision, all[i].err = t.commit(t.ctx, txns[i])
			return nil
		})
	}
	_ = g.Wait() // the errors are in the results
	return all
}

// writeFailed reports whether err is non-nil. If so, it records that the leader must reconcile
// again. It logs the error, except for conflicts, which are expected.
func (t *loop) writeFailed(err error, what string) bool {
	if err == nil {
		return false
	}
	t.failed = true
	if !errors.Is(err, store.ErrConflict) && t.ctx.Err() == nil {
		t.deps.Log.Warn("store write failed", "what", what, "err", err)
		t.failure = err
	}
	return true
}
