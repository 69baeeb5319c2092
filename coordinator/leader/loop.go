package leader

import (
	"context"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
)

// loop is the goroutine of Leader.Run with its own state. API calls cannot reach that state, so it
// needs no lock. The state that the loop shares with API calls is in Leader.
type loop struct {
	*Leader
	ctx          context.Context
	sealers      map[string]*fence.Sealer
	moves        map[int64]*failover.Move // moves in progress, keyed by the epoch of the new binding
	leaving      map[spec.ObjectName]*failover.Move
	pacer        failover.Pacer
	polling      pollGroup
	polls        map[string]*nodePoll // by node
	network      *networkTests
	plan         failover.Plan
	signals      []failover.Signals        // in the order of index.Nodes
	podCIDRs     map[string]cidrAllocation // allocations not yet in the store cache, by node
	cidrShortage string                    // the last logged message about exhausted pod CIDRs
	nextPoll     int                       // index of the node at which pollNodes continues
	index        fleet.Index
	nodeCache    nodeCache
	departures   departures
	// described contains, for each entry of signals, the node records from which the entry was
	// built. An entry is built again if these records change.
	// describedUntil is the time at which all entries are built again, even without a change.
	described      []fleet.Node
	describedUntil time.Duration
	// evacuating is the number of nodes whose pods may move because the other nodes can't reach
	// them (verdict Partitioned).
	evacuating int
	// totalLag is the reading of the lagMeter in the last pass.
	totalLag time.Duration
	// rest is the minimum pause after the last pass. See restFactor.
	rest time.Duration
	// nextLateEvent is the monotonic time from which the event CoordinatorLate may be recorded
	// again.
	nextLateEvent time.Duration
	// reconciled lets the leader loop skip reconcile while the store is unchanged. It is the view
	// of the store that the last call of reconcile used. It is nil if work remains, for example
	// after a failed write.
	reconciled *store.View
	// due is the monotonic time at which reconcile must run again, even if the store is unchanged.
	due           time.Duration
	workloads     map[string]workloadMemo  // by UID
	storageFences map[string]*storageFence // the latest one of each node
	// claimsChecked is the fleet.Index.NodesRevision that warnAboutEarlierData has last seen.
	claimsChecked int64
	// restoring is true after a restore from a snapshot, while leases granted before the restore
	// may still be valid. During that time, the leader binds and moves only pods of the failover
	// class "fast".
	restoring bool
	// failed is true if a write has failed in the current call of reconcile.
	failed bool
	// failure becomes Leader.writeError at the end of the current call of reconcile.
	failure error
	// taintedSince tracks the pods that a NoExecute taint will evict. It maps each pod's epoch to
	// the time at which the pod was first seen on the tainted node.
	taintedSince map[int64]time.Duration
	// goneSince has the time at which each ephemeral node was lost or has shut down.
	goneSince map[string]time.Duration
	// leftoverLeases has the time at which each lease without a node may be deleted.
	leftoverLeases map[store.Cond]time.Duration
	// nextSweep is the time from which sweepLeftovers works again.
	nextSweep time.Duration
}

func (l *Leader) newLoop(ctx context.Context) *loop {
	return &loop{
		Leader: l, ctx: ctx, sealers: map[string]*fence.Sealer{}, moves: map[int64]*failover.Move{},
		leaving: map[spec.ObjectName]*failover.Move{}, polls: map[string]*nodePoll{},
		podCIDRs: map[string]cidrAllocation{}, workloads: map[string]workloadMemo{}, storageFences: map[string]*storageFence{},
		polling: pollGroup{rate: rate.NewLimiter(pollsPerSecond, pollBurst)}, network: newNetworkTests(&l.deps, l.cfg.Now, &l.pathResults),
		departures: departures{view: &store.View{}, records: map[store.Key]storedDeparture{}},
	}
}

// Run runs the control loop while this coordinator is the leader. The caller cancels ctx when the
// leadership ends.
func (l *Leader) Run(ctx context.Context) error {
	var standby sync.WaitGroup
	defer standby.Wait()
	standby.Go(func() { l.runStandby(ctx) })
	t := l.newLoop(ctx)
	defer t.polling.Wait()
	defer t.network.running.Wait()
	defer func() {
		for _, m := range t.moves {
			l.deps.Traces.Moved(m, l.cfg.Now(), OutcomeLeadershipLost)
		}
	}()
	notified := true
	for {
		changed := l.deps.Cache.Changed()
		now := l.cfg.Now()
		recheck := t.pass(notified)
		took := l.cfg.Now() - now
		rest := max(took, t.rest)
		pause := max(minPause, rest)
		due := min(recheck, now+time.Second)
		if t.hasNothingToWatch() {
			due = t.due
		}
		notified = false
		select {
		case <-ctx.Done():
		case <-time.After(max(pause, due-l.cfg.Now())):
		case <-changed:
			due = l.cfg.Now() + pause
		// A user request or the result of a node poll has arrived, so do not wait for minPause.
		case <-l.wake:
			due = max(l.cfg.Now(), now+took+rest)
			notified = true
		}
		if ctx.Err() != nil {
			return nil
		}
		if d := due - l.cfg.Now(); d > 0 && d <= pause {
			time.Sleep(d)
		}
	}
}

// hasNothingToWatch reports whether the loop may sleep until t.due, or until the store changes.
// Otherwise it runs at least once a second, because the signals of nodes and the results of network
// tests don't wake it.
func (t *loop) hasNothingToWatch() bool {
	groups, _ := t.Split()
	return len(t.index.Nodes) == 0 && t.reconciled != nil && groups == ""
}

// pass runs one iteration of the leader loop and returns the deadline for the next iteration. It
// always updates the verdicts of the nodes. It calls reconcile only if something has changed or a
// deadline has passed.
func (t *loop) pass(notified bool) time.Duration {
	settled := t.settle(t.ctx) == nil
	v := t.deps.Cache.View()
	// Read the clock after the cache. v may show that a node's lease was just sealed (closed to
	// further renewals). The wait for that lease to expire then starts at this time. With a time
	// from before the seal, the wait would end too early, and a single-instance pod could run
	// twice.
	now, totalLag := t.lag.read()
	t.index.Update(v)
	t.lag.setPaused(len(t.index.Nodes) == 0)
	t.scanNodes(now, totalLag-t.totalLag)
	t.totalLag = totalLag
	idle := len(t.plan.Status)+len(t.plan.Evacuate)+len(t.moves) == 0
	// Changes of leases are ignored here. They matter only while a node is evacuated, and the loop
	// is not idle then.
	unchanged := t.reconciled != nil && v.SameExcept(t.reconciled, store.NodeLeases)
	if idle && !notified && unchanged && now < t.due {
		return min(t.plan.Recheck, t.due)
	}
	// Wait until the cache includes the leader's own writes. Otherwise the leader would create pods
	// twice and overcommit nodes.
	if !settled || v.Revision() < t.lastWrite.Load() {
		t.reconciled = nil
		return now + minPause
	}
	t.failed = false
	t.failure = nil
	t.reconcile(now, v)
	t.mu.Lock()
	t.writeError = t.failure
	t.mu.Unlock()
	t.reconciled = nil
	if idle && !t.failed {
		t.reconciled = v
	}
	return min(t.plan.Recheck, t.due)
}

// reconcile carries out the failover plan, and brings pods and workloads toward their desired
// state.
func (t *loop) reconcile(now time.Duration, v *store.View) {
	nodes, perNode := t.index.Nodes, t.index.ByNode
	t.writeVerdicts(v, nodes)
	t.allocatePodCIDRs(v, nodes)
	t.due = now + resyncInterval
	t.restoring = false
	if t.deps.Restored != nil {
		if left, pending := t.deps.Restored.Pending(v); pending {
			wait := false
			t.due, wait = t.afterRestore(now, left, v, t.index.Pods)
			if wait {
				return
			}
			t.restoring = true
		}
	}
	t.due = min(t.due, t.reconcileDepartures(now, v))
	t.due = min(t.due, t.deleteEphemeralNodes(now))
	t.evictStuck(nodes, perNode)
	t.evictShutDown(nodes, perNode)
	t.due = min(t.due, t.sealLeases(now, nodes, perNode))
	t.due = min(t.due, t.reconcileWorkloads(now, v))
	// Call evictPartitioned after reconcileWorkloads, which decides which pods must stay on their
	// nodes during a rollout.
	t.evictPartitioned(nodes, perNode)
	t.due = min(t.due, t.evictTainted(now, nodes, perNode))
	t.due = min(t.due, t.reconcilePods(now, v))
	t.releaseClaims(v)
	t.warnAboutEarlierData(v)
	t.trackMoves(now)
	t.sweepLeftovers(now, v)
}

// afterRestore runs while the cluster recovers from a snapshot. If an agent has not reported a
// restored pod, afterRestore writes the pod's binding again, which gives it a new epoch (see
// restore.Recovery.Rewrites). It ends the recovery when the remaining waiting time reaches 0.
//
// The first result is when to call afterRestore again. If the second result is true, the caller
// must skip the rest of this reconciliation.
func (t *loop) afterRestore(now, left time.Duration, v *store.View, pods []*fleet.Pod) (recheck time.Duration, wait bool) {
	txns := t.deps.Restored.Rewrites(v, pods)
	for _, w := range t.commitAll(txns) {
		if t.writeFailed(w.err, "write a binding again after a restore") {
			return now, true // retry in the next reconciliation
		}
	}
	if len(txns) > 0 {
		return now, true // reconcile again once the store's cache shows the rewritten bindings
	}
	if left > 0 {
		if txn, ok := t.deps.Restored.MarkReplaced(v, pods); ok {
			_, err := t.commit(t.ctx, txn)
			t.writeFailed(err, "allow agents to stop pods that are not in the snapshot")
		}
		return now + min(left, resyncInterval), false
	}
	end, err := t.deps.Restored.End(v)
	if err == nil {
		_, err = t.commit(t.ctx, end)
	}
	if !t.writeFailed(err, "end the wait after a restore") {
		t.deps.Log.Info("the wait after the restore is over: fenced pods are placed and moved again")
	}
	return now, true
}
