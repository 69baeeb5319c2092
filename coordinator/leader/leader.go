// Package leader is the loop that runs while this coordinator leads: it looks at one view of the store and at the signs
// of the nodes, asks the pure parts what follows, and writes that, each write on the condition that this coordinator
// still leads and that what was decided on is still so. failover says whether a pod may leave its node, the fence when
// that is safe, placement where it goes, workload what should exist.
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
)

// The errors of what people ask of the leader.
var (
	// ErrRisk means that what was asked for may lead to a second instance, and that nobody has accepted that.
	ErrRisk = errors.New("its node is lost and the old instance may still run")
	// ErrNotBound means that a pod that is bound nowhere can't be moved.
	ErrNotBound = errors.New("is bound to no node")
	// ErrRunsOnce means that a move would only end the pod.
	ErrRunsOnce = errors.New("has started and has restartPolicy Never, so it can't run on another node: delete it to stop it")
	// ErrFinished means that nothing of a pod runs any more: moving it would run it anew.
	ErrFinished = errors.New("has finished: there is nothing to move")
)

const (
	// minPause is the least time between two passes that nobody waits for: changes come in bursts. Any pause is as long as the pass before
	// it was, so that a burst leaves half a processor to others.
	minPause = 20 * time.Millisecond
	// resyncInterval is how often everything is looked at, though nothing has changed.
	resyncInterval = 10 * time.Second
	// maxConcurrentWrites bounds the transactions of the leader that are under way.
	maxConcurrentWrites = 64
	// checksPerSecond bounds how many nodes are tested in a second, checkBurst how many of them at a moment: one that has just
	// begun to lead has all of its fleet to ask about, while all of it comes back.
	checksPerSecond, checkBurst = 1000, 500
	// avoidFor is how long a pod that was moved by hand keeps off the node it left.
	avoidFor = 30 * time.Second
	// maxFailoverRecords bounds the records of failovers.
	maxFailoverRecords = 1000
)

// Leases is what the leader needs of coordinator/lease.
type Leases interface {
	Activity(node string) lease.Activity
}

// GuardChecker asks a node's guard whether machine and agent live; it is given 400 ms.
type GuardChecker func(ctx context.Context, address string) failover.GuardResult

// WitnessChecker asks live members, of other failure domains first, what they hear of a node, and reports each answer to heard as it comes.
// It returns how many have answered. A member on this machine is asked only about nodes on this machine: it uses the same network.
type WitnessChecker func(ctx context.Context, q WitnessRequest, heard func(failover.Witness)) (answered int)

// WitnessRequest is what members are asked.
type WitnessRequest struct {
	Node *fleet.Node
	// Max are asked, and others in another Turn: some may never answer.
	Max, Round int
	// Answered have answered already, and count as if they did now.
	Answered map[string]bool
}

// Events takes the coordinator's events; internal/event's Recorder does.
type Events interface {
	Record(ref spec.ObjectRef, kind, reason, message string)
}

// Config is what the leader goes by.
type Config struct {
	// AgentGrace is how long pods of a node whose agent is down may stay, LeaseTTL how long a lease lasts.
	AgentGrace, LeaseTTL time.Duration
	// PodCIDR is what the networks of nodes are cut from; see coordinator/podnet.
	PodCIDR netip.Prefix
	// Now reads a clock that only goes forward; it is the leases' clock.
	Now func() time.Duration
}

// Deps are the parts that the leader works with.
type Deps struct {
	Store store.Store
	Cache *store.Cache
	// Fleet is for questions between the passes.
	Fleet        *fleet.SharedIndex
	Leases       Leases
	CheckGuard   GuardChecker
	AskWitnesses WitnessChecker
	// Members returns the gossip's word on each member.
	Members func() map[string]string
	// Rejoin has the gossip look for its members again, after an outage of this machine's network.
	Rejoin func()
	// IsLocal reports whether HOST:PORT is on this machine.
	IsLocal func(address string) bool
	Events  Events
	// Wakeup lets other components trigger a pass. It may be nil.
	Wakeup Wakeup
	// RestartsDeferred says why restarts of a Deployment are held, by its uid, empty when they are not; or that this is not known yet. It
	// may be nil.
	RestartsDeferred func(uid string) (why string, known bool)
	// StandbyChanged is called with the nodes for which StandbyImages has a new result. It may be nil, and must not block.
	StandbyChanged func(nodes []string)
	// Restored may be nil: then no store comes from a snapshot.
	Restored *restored.Window
	Suffix   func() string
	Log      *slog.Logger
	Metrics  Metrics
	Traces   Traces
}

// Metrics is told of every failover whose phases are known.
type Metrics interface {
	Failover(f *spec.Failover)
}

// Traces is told of every move that has ended, at now by the leader's clock: outcome is Ready, or why it was given up.
type Traces interface {
	Moved(m *failover.Move, now time.Duration, outcome string)
}

// The ways in which a move ends.
const (
	OutcomeReady = "ready"
	// OutcomeSuperseded is that of a pod that was bound anew, or deleted, before it was ready.
	OutcomeSuperseded = "superseded"
	// OutcomeLeadershipLost is that of a move that the leader did not see the end of: it leads no more.
	OutcomeLeadershipLost = "unled"
)

// Leader leads, term after term. Its methods may be called from any goroutine, also while it does not lead.
type Leader struct {
	cfg    Config
	deps   Deps
	wake   Wakeup
	dryRun dryRunner
	// lastWrite is the newest revision of what this leader has written.
	lastWrite atomic.Int64

	mu           sync.Mutex
	term         election.Term
	leading      bool
	tracker      *failover.Tracker
	frozen       string
	delivered    map[int64]time.Duration // by epoch
	riskAccepted map[int64]bool          // epochs whose second instance somebody has accepted
	avoid        map[spec.ObjectName]avoided
	checks       map[string]*nodeCheck
	standby      map[string][]spec.StandbyImage // by node
}

type avoided struct {
	node  string
	until time.Duration
}

// New builds a leader that does not lead yet.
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
func (w Wakeup) Notify() {
	select {
	case w <- struct{}{}:
	default:
	}
}

// Frozen says why failover is frozen; empty when it is not.
func (l *Leader) Frozen() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.frozen
}

// Resume lets a frozen failover go on; false when it was not frozen.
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

// Delivered says that an agent was sent a binding for the first time.
func (l *Leader) Delivered(_ string, epoch int64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.leading && len(l.delivered) < 100_000 {
		l.delivered[epoch] = l.cfg.Now()
	}
}

// leadershipCond returns the condition of this term's writes.
func (l *Leader) leadershipCond() (store.Cond, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.leading {
		return store.Cond{}, election.ErrNotLeader
	}
	return l.term.Cond(), nil
}

// commit writes t while this term lasts.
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

// writeResult is what a write has come to.
type writeResult struct {
	revision int64
	err      error
}

// commitAll writes transactions that do not depend on each other, many at a time: the store syncs them to disk together.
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
	_ = g.Wait() // each has its own error
	return all
}

// Move moves a pod to another node, after its holder has stopped it. A pod whose node is lost moves by itself as soon as that is safe. If
// that takes a person's word (see fleet.Pod.Stays and fleet.Index.Waits), acceptRisk gives it.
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
			return nil // it moves by itself as soon as that is safe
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

// waitReason says why a pod waits for the end of an earlier instance; empty if it does not.
func (l *Leader) waitReason(p *spec.Pod) (why string) {
	if p.FailoverClass() != spec.Fenced {
		return ""
	}
	l.deps.Fleet.Read(func(f *fleet.Index) { why = f.WaitReason(p) })
	return why
}

// dropOldBindings forgets earlier instances of a pod, because a person has accepted that they may still run.
func (l *Leader) dropOldBindings(ctx context.Context, name spec.ObjectName, which func(*fleet.Index) []fleet.OldBinding) error {
	var gone []store.Write
	l.deps.Fleet.Read(func(f *fleet.Index) {
		for _, o := range which(f) {
			l.deps.Log.Warn("earlier instance given up: a second copy may run", "pod", name.String(), "node", o.Node, "epoch", o.Epoch)
			gone = append(gone, store.Write{Key: o.Key})
		}
	})
	for part := range slices.Chunk(gone, store.MaxOps) {
		if _, err := l.commit(ctx, store.Txn{Then: part}); err != nil {
			return fmt.Errorf("give up earlier instances of pod %s: %w", name, err)
		}
	}
	return nil
}

// Forget frees the name of a deleted pod though its processes may still run on a lost node. If the node is not lost, its holder ends the
// pod.
func (l *Leader) Forget(ctx context.Context, name spec.ObjectName) error {
	if err := l.deps.Cache.Wait(ctx, l.lastWrite.Load()); err != nil { // the loop may have taken the pod away already
		return err
	}
	v := l.deps.Cache.View()
	if p, ok := fleet.LookupPod(v, name); ok {
		if n, _ := fleet.LookupNode(v, p.Node()); n.Verdict() != spec.VerdictLost {
			return nil
		}
		l.deps.Log.Warn("pod given up without its fence: a second copy may run", "pod", name.String(), "node", p.Node(), "epoch", p.Epoch)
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

// Run leads until ctx, which ends with the term.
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
		case <-l.wake: // somebody waits, or a guard has answered: at once, if that was a short pass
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
