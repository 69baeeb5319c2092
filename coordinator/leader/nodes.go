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

// labelZone is the failure domain of a node.
const labelZone = "topology.kubernetes.io/zone"

// termState is one term's memory. It belongs to the loop.
type termState struct {
	*Leader
	ctx          context.Context
	sealers      map[string]*fence.Sealer
	moves        map[int64]*failover.Move // by the new epoch
	leaving      map[spec.ObjectName]*failover.Move
	recentMoves  []time.Duration // when pods were moved in the last second
	checking     checkGroup
	plan         failover.Plan
	signals      []failover.Signals        // the last look's, for their room
	podCIDRs     map[string]cidrAllocation // what nodes were given in this term, by name
	cidrShortage string                    // what was said of those that get none
	nextCheck    int                       // which node the next look tests first
	index        fleet.Index
	nodeCache    nodeCache
	// reconciled is the view that all was done for at last, nil where something is still to be done for it; due is when time alone
	// asks for more.
	reconciled  *store.View
	due         time.Duration
	deployments map[string]deploymentMemo // by the Deployment's uid
	// restoring is set while leases of before a restore may live: only fast pods are bound and moved.
	restoring bool
	// failed is whether a write of this pass has not come to be.
	failed bool
	// taintedSince is since when pods, by their epochs, are seen beside a NoExecute taint that they tolerate for a while at most.
	taintedSince map[int64]time.Duration
}

func (l *Leader) newTerm(ctx context.Context) *termState {
	return &termState{
		Leader: l, ctx: ctx, sealers: map[string]*fence.Sealer{}, moves: map[int64]*failover.Move{}, leaving: map[spec.ObjectName]*failover.Move{},
		podCIDRs: map[string]cidrAllocation{}, deployments: map[string]deploymentMemo{}, checking: checkGroup{rate: rate.NewLimiter(checksPerSecond, checkBurst)},
	}
}

// checkGroup are the tests of nodes that are under way in a term.
type checkGroup struct {
	sync.WaitGroup
	rate *rate.Limiter
}

// nodeCheck is what was asked about a node since it was last Ready. Under Leader.mu.
type nodeCheck struct {
	running   bool
	last      time.Duration
	guard     failover.GuardResult
	witnesses map[string]failover.Witness
	// responded is as in failover.Signs.
	responded int
}

func statusKey(node string) store.Key { return store.Key{Family: store.NodeStatus, Name: node} }

// pass looks once and does what follows: always for the nodes' signs, and for the rest when anything is another than the last
// time, or somebody has poked. woke is when the loop began this pass, late how much later than planned that was. It returns when to
// look again at the latest.
func (t *termState) pass(woke, lag time.Duration, notified bool) time.Duration {
	v := t.deps.Cache.View()
	// Waits count from when this view is seen, so the clock is read after it. What passed since the loop woke is lateness.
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
	// What was decided last may not be seen yet: pods made anew would be too many, and places taken not be known.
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

// reconcile does what follows from a view and the plan.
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
		t.deps.Log.Info("failover goes on")
		t.deps.Events.Record(ref, spec.EventNormal, "FailoverResumed", "Failover goes on")
		return
	}
	t.deps.Log.Error("failover is frozen", "reason", t.plan.Frozen)
	t.deps.Events.Record(ref, spec.EventWarning, "FailoverFrozen", "Failover is frozen: "+t.plan.Frozen)
}

// collectSignals gathers the signs.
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
			s.LastSeen = t.cfg.Now() - activity.Ago // Ago counts back from when Sign was asked, which is later than now
		}
		if !s.OnTime(now) { // looking at the pods of all nodes takes longer than all the rest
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

// finished tells whether a pod has finished where it is bound: no process of it is left, and none will be.
func finished(p *fleet.Pod) bool {
	h := p.Current()
	return h != nil && h.Status.Phase.Final()
}

// writeVerdicts stores what has changed, one write a node.
func (t *termState) writeVerdicts(v *store.View, nodes []*fleet.Node) {
	var changed []*fleet.Node
	var txns []store.Txn
	for _, n := range nodes {
		st, ok := t.plan.Status[n.Name]
		if !ok {
			continue
		}
		_, revision, _ := store.Get[*spec.NodeStatus](v, statusKey(n.Name))
		changed, txns = append(changed, n), append(txns, store.Txn{
			If:   []store.Cond{{Key: statusKey(n.Name), Revision: revision}},
			Then: []store.Write{{Key: statusKey(n.Name), Value: &st}},
		})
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

// writeFailed logs what a write came to: a lost race is no error, for the write that won wakes the loop.
func (t *termState) writeFailed(err error, what string) bool {
	if err == nil {
		return false
	}
	t.failed = true
	if !errors.Is(err, store.ErrConflict) && t.ctx.Err() == nil {
		t.deps.Log.Warn("not written", "what", what, "err", err)
	}
	return true
}

// checkNodes tests the nodes that are in doubt, and forgets what was asked about the others. While there are more than may be
// tested, each look goes on where the one before has left off, and the next is as soon as more may be.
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

// startCheck asks a node's guard and its witnesses, unless that is under way or was done just now, or too many others were
// asked about. It tells whether it does.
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
	if frozen { // many are asked about many: first who has not said yet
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
				// All chosen witnesses have answered. Earlier ones are not asked again, so their signs of life would only delay the verdict.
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

// sealLeases asks for the end of the leases whose nodes fenced pods may leave, as far as the verdict goes.
func (t *termState) sealLeases(now time.Duration, nodes []*fleet.Node, perNode map[string][]*fleet.Pod) time.Duration {
	recheck := now + resyncInterval
	var names []string
	var txns []store.Txn
	for _, n := range nodes {
		sealer := t.sealers[n.Name]
		if left, ok := sealer.Remaining(now); ok {
			recheck = min(recheck, now+left)
		}
		if t.restoring || t.plan.Evacuate[n.Name] == "" || !t.hasFenced(perNode[n.Name]) {
			continue
		}
		rec, revision, ok := sealer.Seal(now)
		if !ok {
			continue
		}
		key := store.Key{Family: store.NodeLeases, Name: n.Name}
		names = append(names, n.Name)
		txns = append(txns, store.Txn{
			If:   []store.Cond{{Key: key, Revision: revision}},
			Then: []store.Write{{Key: key, Value: lease.Spec(rec)}},
		})
	}
	for i, w := range t.commitAll(txns) {
		if !t.writeFailed(w.err, "seal the lease of node "+names[i]) {
			rec := txns[i].Then[0].Value.(*spec.NodeLease)
			t.deps.Log.Info("sealing lease", "node", names[i], "session", rec.Session, "barred", rec.Quarantined)
		}
	}
	return recheck
}

func (t *termState) hasFenced(pods []*fleet.Pod) bool {
	for _, p := range pods {
		if p.Binding.Class == spec.Fenced && !finished(p) {
			return true
		}
	}
	return false
}
