package leader

import (
	"context"
	"errors"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/spec"
)

// labelZone is the node label that names its failure domain.
const labelZone = "topology.kubernetes.io/zone"

// termState is the state of one leadership term. Only the leader loop uses it.
type termState struct {
	*Leader
	ctx          context.Context
	sealers      map[string]*fence.Sealer
	moves        map[int64]*failover.Move // moves in progress, by the new epoch
	leaving      map[spec.ObjectName]*failover.Move
	recentMoves  []time.Duration // times of the rate-limited moves in the last second
	checking     checkGroup
	plan         failover.Plan
	signals      []failover.Signals        // buffer that each pass reuses
	podCIDRs     map[string]cidrAllocation // allocations not yet in the view, by node
	cidrShortage string                    // the last logged message about exhausted pod CIDRs
	nextCheck    int                       // index of the node that the next pass checks first
	index        fleet.Index
	nodeCache    nodeCache
	// reconciled is the last view that was fully processed, or nil if work remains. due is when a timeout requires the next reconcile.
	reconciled  *store.View
	due         time.Duration
	deployments map[string]deploymentMemo // by Deployment UID
	// restoring is true while leases from before a restore may still be valid. Only pods of class fast are bound or moved then.
	restoring bool
	// failed is true if a write of the current pass has failed.
	failed bool
	// taintedSince records, by epoch, when a pod was first seen on a node with a NoExecute taint that will evict it.
	taintedSince map[int64]time.Duration
}

func (l *Leader) newTerm(ctx context.Context) *termState {
	return &termState{
		Leader: l, ctx: ctx, sealers: map[string]*fence.Sealer{}, moves: map[int64]*failover.Move{}, leaving: map[spec.ObjectName]*failover.Move{},
		podCIDRs: map[string]cidrAllocation{}, deployments: map[string]deploymentMemo{}, checking: checkGroup{rate: rate.NewLimiter(checksPerSecond, checkBurst)},
	}
}

// checkGroup tracks the running node checks of a term and limits their rate.
type checkGroup struct {
	sync.WaitGroup
	rate *rate.Limiter
}

// nodeCheck collects the check results for a node since it was last Ready. Leader.mu guards it.
type nodeCheck struct {
	running   bool
	last      time.Duration
	guard     failover.GuardResult
	witnesses map[string]failover.Witness
	// responded is described at failover.Signals.Responded.
	responded int
}

func statusKey(node string) store.Key { return store.Key{Family: store.NodeStatus, Name: node} }

// pass runs one iteration of the loop and returns the deadline for the next. It always updates the verdicts, but reconciles only
// if something has changed or is due. woke is when the loop woke up, and lag is how much later than planned that was.
func (t *termState) pass(woke, lag time.Duration, notified bool) time.Duration {
	v := t.deps.Cache.View()
	// Read the clock after the view, because the fence counts its wait from the moment at which a seal is seen.
	now := t.cfg.Now()
	lag += now - woke
	t.index.Update(v)
	in := t.collectSignals(now, lag)
	t.mu.Lock()
	t.plan = t.tracker.Decide(in)
	wasFrozen := t.frozen
	t.frozen = t.plan.Frozen
	t.mu.Unlock()
	if t.plan.Reconnected {
		t.deps.Rejoin()
	}
	if t.plan.Frozen != wasFrozen {
		t.frozenChanged()
	}
	idle := len(t.plan.Status)+len(t.plan.Check)+len(t.plan.Evacuate)+len(t.moves) == 0
	if idle && !notified && v == t.reconciled && now < t.due {
		return min(t.plan.Recheck, t.due)
	}
	// Wait until the view includes the leader's own writes. Otherwise it would create pods twice and overcommit nodes.
	if v.Revision() < t.lastWrite.Load() {
		t.reconciled = nil
		return now + minPause
	}
	t.failed = false
	t.reconcile(now, v)
	if t.reconciled = nil; idle && !t.failed {
		t.reconciled = v
	}
	return min(t.plan.Recheck, t.due)
}

// reconcile carries out the failover plan, and brings pods and Deployments toward their desired state.
func (t *termState) reconcile(now time.Duration, v *store.View) {
	nodes, perNode := t.index.Nodes, t.index.ByNode
	t.writeVerdicts(v, nodes)
	t.checkNodes(now, nodes)
	t.allocatePodCIDRs(v, nodes)
	t.due, t.restoring = now+resyncInterval, false
	if t.deps.Restored != nil {
		if left, pending := t.deps.Restored.Pending(v); pending {
			wait := false
			if t.due, wait = t.afterRestore(now, left, v, t.index.Pods); wait {
				return
			}
			t.restoring = true
		}
	}
	t.evictStuck(nodes, perNode)
	t.due = min(t.due, t.sealLeases(now, nodes, perNode), t.reconcileDeployments(now, v), t.evictTainted(now, nodes, perNode), t.reconcilePods(now, v))
	t.trackMoves(now)
}

func (t *termState) frozenChanged() {
	ref := spec.ObjectRef{Kind: "Node", Name: "cluster"}
	if t.plan.Frozen == "" {
		t.deps.Log.Info("failover resumed")
		t.deps.Events.Record(ref, spec.EventNormal, "FailoverResumed", "Failover resumed")
		return
	}
	t.deps.Log.Error("failover is frozen", "reason", t.plan.Frozen)
	t.deps.Events.Record(ref, spec.EventWarning, "FailoverFrozen", "Failover is frozen: "+t.plan.Frozen)
}

// collectSignals builds the input for package failover. It also passes each node's stored lease to the node's sealer.
func (t *termState) collectSignals(now, lag time.Duration) failover.Input {
	nodes, perNode := t.index.Nodes, t.index.ByNode
	in := failover.Input{Now: now, Wall: time.Now(), LoopLag: lag, AgentGrace: t.cfg.AgentGrace, LeaseTTL: t.cfg.LeaseTTL, Nodes: t.signals[:0]}
	members := t.deps.Members()
	for _, n := range nodes {
		activity := t.deps.Leases.Activity(n.Name)
		s := failover.Signals{
			Responded: -1, Node: n.Name, Domain: n.Label(labelZone), Connected: activity.Connected, RestartGrace: activity.RestartGrace, Member: members[n.Name],
			Local: n.Info != nil && t.deps.IsLocal(n.Info.GuardAddress), Stored: n.Verdict(),
		}
		if st := n.Status; st != nil {
			s.StoredCause, s.StoredNotReady, s.StoredFrozen = st.Cause, st.PodsNotReady, st.Frozen
		}
		if activity.Seen {
			s.LastSeen = t.cfg.Now() - activity.Ago // Ago is relative to the call of Activity, which is later than now
		}
		if !s.OnTime(now) { // skip healthy nodes: scanning all their pods would dominate the pass
			s.HasPods = slices.ContainsFunc(perNode[n.Name], func(p *fleet.Pod) bool { return !finished(p) })
		}
		s.LeaseExpired = activity.Expired
		t.mu.Lock()
		if check := t.checks[n.Name]; check != nil {
			s.Guard, s.Responded = check.guard, check.responded
			for member, w := range check.witnesses {
				if w.Expired(now) {
					delete(check.witnesses, member)
					continue
				}
				s.Witnesses = append(s.Witnesses, w)
			}
		}
		t.mu.Unlock()
		if n.Verdict() == spec.VerdictReady && n.Info != nil {
			in.FreePods += max(0, int(n.Info.MaxPods)-len(perNode[n.Name]))
		}
		in.Nodes = append(in.Nodes, s)
		sealer := t.sealers[n.Name]
		if sealer == nil {
			sealer = &fence.Sealer{}
			t.sealers[n.Name] = sealer
		}
		if n.Lease != nil {
			sealer.Observe(now, lease.Record(n.Lease), n.LeaseRevision)
		} else {
			sealer.Missing()
		}
	}
	t.signals = in.Nodes
	return in
}

// finished reports whether a pod has succeeded or failed under its current binding, so none of its processes will run again.
func finished(p *fleet.Pod) bool {
	h := p.Current()
	return h != nil && h.Status.Phase.Final()
}

// writeVerdicts stores the changed node statuses, and records an event for each changed verdict.
func (t *termState) writeVerdicts(v *store.View, nodes []*fleet.Node) {
	var changed []*fleet.Node
	var txns []store.Txn
	for _, n := range nodes {
		st, ok := t.plan.Status[n.Name]
		if !ok {
			continue
		}
		_, revision, _ := store.Get[*spec.NodeStatus](v, statusKey(n.Name))
		changed, txns = append(changed, n), append(txns, store.Swap(statusKey(n.Name), revision, &st))
	}
	for i, w := range t.commitAll(txns) {
		n := changed[i]
		st := t.plan.Status[n.Name]
		t.writeFailed(w.err, "store the verdict of node "+n.Name)
		if n.Verdict() == st.Verdict {
			continue
		}
		t.deps.Log.Info("verdict", "node", n.Name, "verdict", st.Verdict, "was", n.Verdict(), "cause", st.Cause)
		ref := spec.ObjectRef{Kind: "Node", Name: n.Name}
		if st.Verdict == spec.VerdictReady {
			t.deps.Events.Record(ref, spec.EventNormal, "NodeReady", "Node is ready")
		} else {
			t.deps.Events.Record(ref, spec.EventWarning, "NodeNotReady", "Node is "+string(st.Verdict)+": "+st.Cause)
		}
	}
}

// writeFailed reports whether err is non-nil, and if so marks the pass for a retry. Conflicts are expected and are not logged.
func (t *termState) writeFailed(err error, what string) bool {
	if err == nil {
		return false
	}
	t.failed = true
	if !errors.Is(err, store.ErrConflict) && t.ctx.Err() == nil {
		t.deps.Log.Warn("store write failed", "what", what, "err", err)
	}
	return true
}

// checkNodes starts the checks in the plan and discards the results for all other nodes. If it hits the rate limit, the next pass
// follows soon and continues with the remaining nodes.
func (t *termState) checkNodes(now time.Duration, nodes []*fleet.Node) {
	first := t.nextCheck
	for i := range nodes {
		at := (first + i) % len(nodes)
		n := nodes[at]
		if witnesses := t.plan.Check[n.Name]; witnesses > 0 {
			if t.startCheck(now, n, witnesses) {
				t.nextCheck = at + 1
			}
			continue
		}
		t.mu.Lock()
		if check := t.checks[n.Name]; check != nil && !check.running {
			delete(t.checks, n.Name)
		}
		t.mu.Unlock()
	}
	if t.checking.rate.TokensAt(time.Time{}.Add(now)) < 1 {
		t.plan.Recheck = min(t.plan.Recheck, now+minPause)
	}
}

// startCheck contacts a node's guard and its witnesses in the background. It returns false instead if a check is running, the
// last check is too recent, or the rate limit is reached.
func (t *termState) startCheck(now time.Duration, n *fleet.Node, witnesses int) bool {
	t.mu.Lock()
	check := t.checks[n.Name]
	if check == nil {
		check = &nodeCheck{witnesses: map[string]failover.Witness{}, responded: -1, last: now - failover.CheckInterval}
		t.checks[n.Name] = check
	}
	if check.running || now-check.last < failover.CheckInterval || n.Info == nil || !t.checking.rate.AllowN(time.Time{}.Add(now), 1) {
		t.mu.Unlock()
		return false
	}
	check.running, check.last = true, now
	node := *n
	q := WitnessRequest{Node: &node, Max: witnesses, Answered: map[string]bool{}}
	frozen := t.plan.Frozen != ""
	if frozen { // many nodes need many witnesses now, so skip the witnesses with a valid report
		q.Round = int(now / failover.AnswerTTL)
		for member, w := range check.witnesses {
			q.Answered[member] = w.Reusable(now)
		}
	}
	t.mu.Unlock()
	t.checking.Go(func() {
		ctx, cancel := context.WithTimeout(t.ctx, 2*time.Second)
		defer cancel()
		asking := sync.WaitGroup{}
		asking.Go(func() {
			g := t.deps.CheckGuard(ctx, node.Info.GuardAddress)
			t.mu.Lock()
			check.guard = g
			t.mu.Unlock()
			t.wake.Notify()
		})
		asking.Go(func() {
			asked := t.deps.AskWitnesses(ctx, q, func(w failover.Witness) {
				t.mu.Lock()
				w.At = t.cfg.Now()
				check.witnesses[w.Member] = w
				t.mu.Unlock()
				t.wake.Notify()
			})
			t.mu.Lock()
			check.responded = asked
			if asked >= witnesses && !frozen {
				// All chosen witnesses have responded. Drop older reports that the node is alive, which would only delay the verdict.
				maps.DeleteFunc(check.witnesses, func(_ string, w failover.Witness) bool { return w.At < now && !w.Silent() })
			}
			t.mu.Unlock()
		})
		asking.Wait()
		t.mu.Lock()
		check.running = false
		t.mu.Unlock()
		t.wake.Notify()
	})
	return true
}

// sealLeases starts to seal the lease of each lost node that has fenced pods. It returns when the next fence wait ends.
func (t *termState) sealLeases(now time.Duration, nodes []*fleet.Node, perNode map[string][]*fleet.Pod) time.Duration {
	recheck := now + resyncInterval
	var names []string
	var txns []store.Txn
	for _, n := range nodes {
		sealer := t.sealers[n.Name]
		if left, ok := sealer.Remaining(now); ok {
			recheck = min(recheck, now+left)
		}
		if t.restoring || t.plan.Evacuate[n.Name] == "" || !slices.ContainsFunc(perNode[n.Name], needsFence) {
			continue
		}
		rec, revision, ok := sealer.Seal(now)
		if !ok {
			continue
		}
		key := store.Key{Family: store.NodeLeases, Name: n.Name}
		names = append(names, n.Name)
		txns = append(txns, store.Swap(key, revision, lease.Spec(rec)))
	}
	for i, w := range t.commitAll(txns) {
		if !t.writeFailed(w.err, "seal the lease of node "+names[i]) {
			rec := txns[i].Then[0].Value.(*spec.NodeLease)
			t.deps.Log.Info("sealing lease", "node", names[i], "session", rec.Session, "barred", rec.Quarantined)
		}
	}
	return recheck
}

func needsFence(p *fleet.Pod) bool { return p.Binding.Class == spec.Fenced && !finished(p) }
