// Package leader runs the control loop of the leading coordinator. Each pass reads one view of the store and the health signals
// of the nodes, gets decisions from pure packages, and writes the results. Package failover decides whether pods may leave a
// node, internal/fence when that is safe, placement where pods go, and workload which pods a Deployment needs.
//
// Every write is conditional on the leadership and on the records that the decision used. A conflict is harmless, because the
// competing write triggers another pass.
//
// term.go contains the loop and the steps of a pass. nodes.go checks nodes and seals their leases, pods.go decides which pods
// need a node, and bind.go writes the bindings. commands.go and dryrun.go serve API requests.
package leader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net/netip"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/restored"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// Errors returned by Move.
var (
	// ErrRisk means that the request could start a second instance of the pod, and the user has not accepted that risk.
	ErrRisk = errors.New("its node is lost and the old instance may still run")
	// ErrNotBound means that the pod cannot move because it has no node.
	ErrNotBound = errors.New("is not bound to a node")
	// ErrRunsOnce means that a move would stop the pod without starting it again.
	ErrRunsOnce = errors.New("has started and has restartPolicy Never, so it can't run on another node: delete it to stop it")
	// ErrFinished means that the pod has completed, so a move would run it a second time.
	ErrFinished = errors.New("has finished: there is nothing to move")
)

const (
	// minPause is the minimum delay between a store change and the next pass, which batches bursts of changes. The pause is also
	// at least as long as the previous pass, so the loop uses at most half of a CPU.
	minPause = 20 * time.Millisecond
	// resyncInterval is how often the leader reconciles everything even if nothing has changed.
	resyncInterval = 10 * time.Second
	// maxConcurrentWrites limits the leader's transactions in flight.
	maxConcurrentWrites = 64
	// checksPerSecond and checkBurst limit the rate of node checks. A new leader must check the whole fleet while the fleet reconnects.
	checksPerSecond, checkBurst = 1000, 500
	// avoidFor is how long a moved or evicted pod is kept away from its previous node.
	avoidFor = 30 * time.Second
	// maxFailoverRecords is the number of failover records kept in the store.
	maxFailoverRecords = 1000
)

// Leases reports the lease activity of nodes. *lease.Leases implements it.
type Leases interface {
	Activity(node string) lease.Activity
}

// GuardChecker asks the guard at address whether the node's agent and pods are running. The guard has 400 ms to respond.
type GuardChecker func(ctx context.Context, address string) failover.GuardResult

// WitnessChecker asks live gossip members whether they can reach a node, preferring members in other zones. It passes each report
// to the callback as it arrives, and returns the number of members that responded.
type WitnessChecker func(ctx context.Context, q WitnessRequest, heard func(failover.Witness)) (answered int)

// WitnessRequest describes one check of a node through witnesses.
type WitnessRequest struct {
	Node *fleet.Node
	// Max is the number of witnesses to ask. Each Round selects different witnesses, because some may never respond.
	Max, Round int
	// Answered contains the members whose last report is still valid. They count as responding, and are not asked again.
	Answered map[string]bool
}

// Events records events. *event.Recorder implements it.
type Events interface {
	Record(ref spec.ObjectRef, kind, reason, message string)
}

// Config configures a Leader.
type Config struct {
	// AgentGrace is how long pods stay on a node whose agent is down. LeaseTTL is the duration of node leases.
	AgentGrace, LeaseTTL time.Duration
	// PodCIDR is the pool from which nodes get their pod CIDRs. See package podnet.
	PodCIDR netip.Prefix
	// Now reads a monotonic clock. It must be the clock that Leases uses.
	Now func() time.Duration
}

// Deps contains the dependencies of a Leader.
type Deps struct {
	Store store.Store
	Cache *store.Cache
	// Fleet serves requests from outside the loop. The loop has a separate index.
	Fleet        *fleet.SharedIndex
	Leases       Leases
	CheckGuard   GuardChecker
	AskWitnesses WitnessChecker
	// Members returns the gossip state of each member by name.
	Members func() map[string]string
	// Rejoin makes the gossip contact its members again after an outage of the coordinator's network.
	Rejoin func()
	// IsLocal reports whether HOST:PORT is on this machine.
	IsLocal func(address string) bool
	Events  Events
	// Wakeup lets other components trigger a pass. It may be nil.
	Wakeup Wakeup
	// RestartsDeferred returns why the liveness restarts of the Deployment with this UID are deferred, or "" if they are not.
	// known is false until the agents have reported. The function may be nil.
	RestartsDeferred func(uid string) (why string, known bool)
	// StandbyChanged is called with the nodes for which StandbyImages has a new result. It may be nil, and must not block.
	StandbyChanged func(nodes []string)
	// Restored delays fenced pods after a restore from a snapshot. It may be nil.
	Restored *restored.Window
	Suffix   func() string
	Log      *slog.Logger
	Metrics  Metrics
	Traces   Traces
}

// Metrics records the phase durations of each completed failover.
type Metrics interface {
	Failover(f *spec.Failover)
}

// Traces records each move when it ends. now is on the leader's clock, and outcome is one of the Outcome constants.
type Traces interface {
	Moved(m *failover.Move, now time.Duration, outcome string)
}

// The outcomes of a move.
const (
	OutcomeReady = "ready"
	// OutcomeSuperseded means that the pod was moved again or deleted before it became ready.
	OutcomeSuperseded = "superseded"
	// OutcomeLeadershipLost means that the term ended before the pod became ready.
	OutcomeLeadershipLost = "unled"
)

// Leader runs the control loop and outlives individual terms. Its methods are safe for concurrent use, also between terms.
type Leader struct {
	cfg    Config
	deps   Deps
	wake   Wakeup
	dryRun dryRunner
	// lastWrite is the revision of this leader's latest write.
	lastWrite atomic.Int64

	mu           sync.Mutex
	term         election.Term
	leading      bool
	tracker      *failover.Tracker
	frozen       string
	delivered    map[int64]time.Duration // when each binding was sent to its agent, by epoch
	riskAccepted map[int64]bool          // epochs for which a user has accepted a second instance
	avoid        map[spec.ObjectName]avoided
	checks       map[string]*nodeCheck
	standby      map[string][]spec.StandbyImage // by node
}

type avoided struct {
	node  string
	until time.Duration
}

// New returns a Leader. Pass its Run method to an elector.
func New(cfg Config, deps Deps) *Leader {
	return &Leader{
		cfg: cfg, deps: deps, wake: cmp.Or(deps.Wakeup, NewWakeup()), tracker: &failover.Tracker{},
		delivered: map[int64]time.Duration{}, riskAccepted: map[int64]bool{}, avoid: map[spec.ObjectName]avoided{},
		checks: map[string]*nodeCheck{}, dryRun: dryRunner{fleet: deps.Fleet, now: cfg.Now},
	}
}

// Wakeup triggers a pass of the leader loop after a change that is not visible in the store.
type Wakeup chan struct{}

// NewWakeup returns a Wakeup for Deps.
func NewWakeup() Wakeup { return make(Wakeup, 1) }

// Notify requests a pass. It never blocks.
func (w Wakeup) Notify() { wake.Notify(w) }

// Frozen returns why failover is frozen, or "" if it is not.
func (l *Leader) Frozen() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.frozen
}

// Resume unfreezes failover and reports whether it was frozen.
func (l *Leader) Resume() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.tracker.Resume(l.cfg.Now()) {
		return false
	}
	l.frozen = ""
	l.wake.Notify()
	return true
}

// Delivered records when a binding was sent to its agent, which ends the deliver phase of a move.
func (l *Leader) Delivered(_ string, epoch int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.leading && len(l.delivered) < 100_000 {
		l.delivered[epoch] = l.cfg.Now()
	}
}

// leadershipCond returns the condition that every write of the current term includes.
func (l *Leader) leadershipCond() (store.Cond, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.leading {
		return store.Cond{}, election.ErrNotLeader
	}
	return l.term.Cond(), nil
}

// commit writes t on the condition that this coordinator is still the leader.
func (l *Leader) commit(ctx context.Context, t store.Txn) (int64, error) {
	cond, err := l.leadershipCond()
	if err != nil {
		return 0, err
	}
	t.If = append([]store.Cond{cond}, t.If...)
	rev, err := l.deps.Store.Commit(ctx, t)
	for was := l.lastWrite.Load(); err == nil && rev > was && !l.lastWrite.CompareAndSwap(was, rev); was = l.lastWrite.Load() {
	}
	return rev, err
}

type writeResult struct {
	revision int64
	err      error
}

// commitAll writes independent transactions concurrently, so that the store can sync them to disk together. Results are in input order.
func (t *termState) commitAll(txns []store.Txn) []writeResult {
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

// Move asks the agent to stop a pod, which is then bound to another node. A pod on a lost node normally moves automatically. If
// it cannot move safely (see fleet.Pod.StayReason and fleet.Index.WaitReason), Move returns ErrRisk unless acceptRisk is set.
func (l *Leader) Move(ctx context.Context, name spec.ObjectName, acceptRisk bool) error {
	v := l.deps.Cache.View()
	p, ok := fleet.LookupPod(v, name)
	switch {
	case !ok:
		return fmt.Errorf("pod %s: %w", name, store.ErrNotFound)
	case p.Binding == nil && l.waitReason(p.Pod) == "":
		return fmt.Errorf("pod %s %w", name, ErrNotBound)
	case p.Binding == nil && !acceptRisk:
		return fmt.Errorf("pod %s: %w", name, ErrRisk)
	case p.Binding == nil:
		return l.dropOldBindings(ctx, name, func(f *fleet.Index) []fleet.OldBinding { return f.BlockingBindings(p.Pod) })
	case finished(&p):
		return fmt.Errorf("pod %s %w", name, ErrFinished)
	case p.RunsOnce() && fleet.Orphaned(v, &p):
		if !acceptRisk {
			return fmt.Errorf("pod %s: %w", name, ErrRisk)
		}
		_, err := l.commit(ctx, failTxn(&p, reasonNodeLost, "The data directory of node "+p.Node()+" was replaced"))
		return err
	}
	n, _ := fleet.LookupNode(v, p.Node())
	if n.Verdict() == spec.VerdictLost {
		stays := p.StayReason() != ""
		if !stays && l.waitReason(p.Pod) == "" {
			return nil // failover moves the pod as soon as that is safe
		}
		if !acceptRisk {
			return fmt.Errorf("pod %s: %w", name, ErrRisk)
		}
		if stays {
			l.mu.Lock()
			l.riskAccepted[p.Epoch] = true
			l.mu.Unlock()
			l.wake.Notify()
		}
		return l.dropOldBindings(ctx, name, func(f *fleet.Index) []fleet.OldBinding { return f.BlockingBindings(p.Pod) })
	}
	if p.RunsOnce() && p.Started() {
		return fmt.Errorf("pod %s %w", name, ErrRunsOnce)
	}
	l.mu.Lock()
	l.avoid[name] = avoided{node: p.Node(), until: l.cfg.Now() + avoidFor}
	l.mu.Unlock()
	if p.Stop != nil {
		return nil
	}
	_, err := l.commit(ctx, stopTxn(&p, stopMove))
	return err
}

// waitReason returns why a fenced pod must wait for an earlier instance to stop, or "" if it need not wait.
func (l *Leader) waitReason(p *spec.Pod) (why string) {
	if p.FailoverClass() != spec.Fenced {
		return ""
	}
	l.deps.Fleet.Read(func(f *fleet.Index) { why = f.WaitReason(p) })
	return why
}

// dropOldBindings deletes old bindings of a pod, after a user has accepted that their processes may still be running.
func (l *Leader) dropOldBindings(ctx context.Context, name spec.ObjectName, which func(*fleet.Index) []fleet.OldBinding) error {
	var gone []store.Write
	l.deps.Fleet.Read(func(f *fleet.Index) {
		for _, o := range which(f) {
			l.deps.Log.Warn("no longer waiting for an earlier instance: a second copy may run", "pod", name.String(), "node", o.Node, "epoch", o.Epoch)
			gone = append(gone, store.Write{Key: o.Key})
		}
	})
	for part := range slices.Chunk(gone, store.MaxOps) {
		if _, err := l.commit(ctx, store.Txn{Then: part}); err != nil {
			return fmt.Errorf("delete the old bindings of pod %s: %w", name, err)
		}
	}
	return nil
}

// Forget frees the name of a deleted pod although its processes may still be running on a lost node. If the node is not lost,
// Forget does nothing and the agent stops the pod as usual.
func (l *Leader) Forget(ctx context.Context, name spec.ObjectName) error {
	if err := l.deps.Cache.Wait(ctx, l.lastWrite.Load()); err != nil { // the loop may have removed the pod already
		return err
	}
	v := l.deps.Cache.View()
	if p, ok := fleet.LookupPod(v, name); ok {
		if n, _ := fleet.LookupNode(v, p.Node()); n.Verdict() != spec.VerdictLost {
			return nil
		}
		l.deps.Log.Warn("pod removed without waiting for its fence: a second copy may run", "pod", name.String(), "node", p.Node(), "epoch", p.Epoch)
		rev, err := l.commit(ctx, removeTxn(&p))
		if err != nil {
			return fmt.Errorf("forget pod %s: %w", name, err)
		}
		if err := l.deps.Cache.Wait(ctx, rev); err != nil {
			return err
		}
	}
	return l.dropOldBindings(ctx, name, func(f *fleet.Index) []fleet.OldBinding { return f.OldBindings[name] })
}

// Run runs the control loop for one term. The elector cancels ctx when the term ends.
func (l *Leader) Run(ctx context.Context, term election.Term) error {
	l.mu.Lock()
	l.term, l.leading, l.tracker = term, true, &failover.Tracker{}
	clear(l.delivered)
	clear(l.checks)
	l.mu.Unlock()
	defer func() {
		l.mu.Lock()
		l.leading, l.frozen = false, ""
		l.mu.Unlock()
	}()
	if err := l.deps.Cache.Wait(ctx, term.Revision); err != nil {
		return nil // the term has ended
	}
	var standby sync.WaitGroup
	defer standby.Wait()
	standby.Go(func() { l.runStandby(ctx) })
	t := l.newTerm(ctx)
	defer t.checking.Wait()
	defer func() {
		for _, m := range t.moves {
			l.deps.Traces.Moved(m, l.cfg.Now(), OutcomeLeadershipLost)
		}
	}()
	due, notified := l.cfg.Now(), true
	for {
		changed := l.deps.Cache.Changed()
		now := l.cfg.Now()
		recheck := t.pass(now, max(0, now-due), notified)
		took := l.cfg.Now() - now
		pause := max(minPause, took)
		due, notified = min(recheck, now+time.Second), false
		wait := time.NewTimer(max(pause, due-l.cfg.Now()))
		select {
		case <-ctx.Done():
		case <-wait.C:
		case <-changed:
			due = l.cfg.Now() + pause
		case <-l.wake: // a user request or a check result: skip minPause, but still use at most half of a CPU
			due, notified = max(l.cfg.Now(), now+2*took), true
		}
		wait.Stop()
		if ctx.Err() != nil {
			return nil
		}
		if d := due - l.cfg.Now(); d > 0 && d <= pause {
			time.Sleep(d)
		}
	}
}
