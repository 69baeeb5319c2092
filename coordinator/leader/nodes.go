package leader

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/leader/failover"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/spec"
)

// labelZone is the label that contains a node's failure domain.
const labelZone = "topology.kubernetes.io/zone"

// pollGroup tracks the running polls of silent nodes, and limits their rate.
type pollGroup struct {
	sync.WaitGroup
	rate *rate.Limiter
}

// nodePoll collects the results of all polls of a node since the node was last Ready. It is protected by Leader.mu.
type nodePoll struct {
	running   bool
	last      time.Duration
	guard     failover.GuardResult
	witnesses map[string]failover.Witness
	// responded is the number of witnesses that responded in the last completed poll. It is -1 until the first poll completes.
	responded int
}

func statusKey(node string) store.Key { return store.Key{Family: store.NodeStatus, Name: node} }

// clusterRef is the object of the events that concern all nodes.
var clusterRef = spec.ObjectRef{Kind: "Node", Name: "cluster"}

// lateEventInterval is the minimum time between two events CoordinatorLate. Each of them is more work for an overloaded leader.
const lateEventInterval = 10 * time.Minute

// scanNodes updates t.plan and starts the polls that it asks for.
func (t *loop) scanNodes(now, lag time.Duration) {
	began := t.cfg.Now()
	was := t.plan
	in := t.collectSignals(now, lag)
	t.mu.Lock()
	t.plan = t.tracker.Decide(in)
	wasFrozen := t.frozen
	t.frozen = t.plan.Frozen
	t.mu.Unlock()
	t.pollNodes(now, t.index.Nodes)
	factor := time.Duration(restFactor)
	if t.plan.Doubt {
		factor = restFactorInDoubt
	}
	t.rest = min(factor*(t.cfg.Now()-began), maxRest)
	if t.plan.Reconnected {
		t.deps.Rejoin()
	}
	if t.plan.Frozen != wasFrozen {
		t.frozenChanged()
	}
	switch {
	case t.plan.Overloaded && !was.Overloaded:
		const message = "The coordinator or many nodes are late: a node is Lost only if its guard or other nodes confirm it"
		t.deps.Log.Warn("the coordinator may be overloaded: silent nodes get extra time", "lag", lag)
		if now >= t.nextLateEvent {
			t.nextLateEvent = now + lateEventInterval
			t.deps.Events.Record(clusterRef, spec.EventWarning, "CoordinatorLate", message)
		}
	case was.Overloaded && !t.plan.Overloaded:
		t.deps.Log.Info("silent nodes no longer get extra time")
	}
}

func (t *loop) frozenChanged() {
	if t.plan.Frozen == "" {
		t.deps.Log.Info("failover resumed")
		t.deps.Events.Record(clusterRef, spec.EventNormal, "FailoverResumed", "Failover resumed")
		return
	}
	t.deps.Log.Error("failover is frozen", "reason", t.plan.Frozen)
	t.deps.Events.Record(clusterRef, spec.EventWarning, "FailoverFrozen", "Failover is frozen: "+t.plan.Frozen)
}

// collectSignals gathers the observations from which package failover decides the nodes' verdicts.
func (t *loop) collectSignals(now, lag time.Duration) failover.Input {
	nodes, perNode := t.index.Nodes, t.index.ByNode
	if len(t.signals) != len(nodes) || now >= t.describedUntil { // this machine's addresses may change too
		t.signals = slices.Grow(t.signals[:0], len(nodes))[:len(nodes)]
		t.described = make([]fleet.Node, len(nodes))
		t.describedUntil = now + resyncInterval
	}
	in := failover.Input{
		Now: now, Wall: time.Now(), Lag: lag, AgentGrace: t.cfg.AgentGrace, LeaseTTL: t.cfg.LeaseTTL,
		Nodes: t.signals, SpareCapacity: t.spareCapacity,
	}
	if t.deps.Coordinators != nil {
		in.Coordinators = len(slices.DeleteFunc(t.deps.Coordinators(), t.deps.IsLocal))
	}
	for i, n := range nodes {
		s := &t.signals[i]
		if t.described[i] != *n {
			t.described[i] = *n
			*s = t.describe(now, n)
		}
		activity := t.deps.Leases.Activity(n.Name)
		s.Connected, s.Resumed = activity.Connected, activity.Resumed
		s.LeaseExpired, s.RestartGrace = activity.Expired, activity.RestartGrace
		s.Member = t.deps.Member(n.Name)
		if activity.Seen {
			s.LastSeen = t.cfg.Now() - activity.Ago // read the clock again, because activity.Ago is relative to the current time
		}
		if !s.OnTime(now) { // a node that is on time is Ready in any case
			s.HasPods = slices.ContainsFunc(perNode[n.Name], func(p *fleet.Pod) bool { return !finished(p) })
			t.readPoll(now, s)
		}
	}
	return in
}

func (t *loop) spareCapacity() (pods int) {
	for _, n := range t.index.Nodes {
		if n.Verdict() == spec.VerdictReady && n.Info != nil {
			pods += max(0, int(n.Info.MaxPods)-len(t.index.ByNode[n.Name]))
		}
	}
	return pods
}

// describe returns the signals that follow from a node's records. It also passes the stored lease to the node's fence.Sealer.
func (t *loop) describe(now time.Duration, n *fleet.Node) failover.Signals {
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
	s := failover.Signals{Node: n.Name, Domain: n.Label(labelZone), Local: n.Info != nil && t.deps.IsLocal(n.Info.GuardAddress)}
	if st := n.Status; st != nil {
		s.Stored = st.Verdict
		s.StoredCause = st.Cause
		s.StoredReason = st.UnreachableReason
		s.StoredNotReady = st.PodsNotReady
		s.StoredFrozen = st.Frozen
	}
	return s
}

// readPoll copies the results of the node's polls to s.
func (t *loop) readPoll(now time.Duration, s *failover.Signals) {
	t.mu.Lock()
	defer t.mu.Unlock()
	poll := cmp.Or(t.polls[s.Node], &nodePoll{responded: -1})
	maps.DeleteFunc(poll.witnesses, func(_ string, w failover.Witness) bool { return w.Expired(now) })
	s.Guard, s.Responded = poll.guard, poll.responded
	s.Witnesses = slices.AppendSeq(s.Witnesses[:0], maps.Values(poll.witnesses))
}

// finished reports whether a pod has succeeded or failed under its current binding. The processes of such a pod never run again.
func finished(p *fleet.Pod) bool {
	h := p.Current()
	return h != nil && h.Status.Phase.Final()
}

// writeVerdicts stores the changed node statuses, and records an event for each changed verdict.
func (t *loop) writeVerdicts(v *store.View, nodes []*fleet.Node) {
	var changed []*fleet.Node
	var txns []store.Txn
	for _, n := range nodes {
		st, ok := t.plan.Status[n.Name]
		if !ok {
			continue
		}
		_, revision, _ := store.Get[*spec.NodeStatus](v, statusKey(n.Name))
		changed = append(changed, n)
		txns = append(txns, store.Swap(statusKey(n.Name), revision, &st))
	}
	for i, w := range t.commitAll(txns) {
		n := changed[i]
		st := t.plan.Status[n.Name]
		if t.writeFailed(w.err, "store the verdict of node "+n.Name) || n.Verdict() == st.Verdict {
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

// pollNodes starts contacting the guard and the witnesses of each node in t.plan.Poll. For all other nodes, it discards the
// results of earlier polls. Polls are rate-limited, so some nodes may have to wait for the next call.
func (t *loop) pollNodes(now time.Duration, nodes []*fleet.Node) {
	t.mu.Lock()
	maps.DeleteFunc(t.polls, func(node string, poll *nodePoll) bool { return t.plan.Poll[node] == 0 && !poll.running })
	t.mu.Unlock()
	cost := 1
	if t.plan.Doubt {
		cost = pollCostInDoubt
	}
	clock := time.Time{}.Add(now)
	first := t.nextPoll
	renewing := sync.OnceValue(func() map[string]bool { return t.renewingWithoutGossip(now) })
	for i := range nodes {
		at := (first + i) % len(nodes)
		s := &t.signals[at]
		witnesses := t.plan.Poll[s.Node]
		if witnesses == 0 {
			continue
		}
		evacuated := s.Stored == spec.VerdictLost && !s.HasPods && !s.StoredFrozen
		switch {
		case evacuated && t.plan.Doubt: // leave the few polls to the other nodes
		case t.polling.rate.TokensAt(clock) < float64(cost):
			t.plan.Recheck = min(t.plan.Recheck, now+time.Duration(cost)*minPause)
			return
		case t.startPoll(now, nodes[at], witnesses, renewing):
			t.polling.rate.AllowN(clock, cost)
			t.nextPoll = at + 1
		}
	}
}

// renewingWithoutGossip returns the nodes for WitnessRequest.Renewing.
func (t *loop) renewingWithoutGossip(now time.Duration) map[string]bool {
	names := map[string]bool{}
	for i := range t.signals {
		if s := &t.signals[i]; s.Member != "alive" && s.OnTime(now) {
			names[s.Node] = true
		}
	}
	return names
}

// startPoll contacts a node's guard and its witnesses in the background. It does nothing and returns false if the node is
// already being polled or was polled too recently.
func (t *loop) startPoll(now time.Duration, n *fleet.Node, witnesses int, renewing func() map[string]bool) bool {
	t.mu.Lock()
	poll := t.polls[n.Name]
	if poll == nil {
		poll = &nodePoll{witnesses: map[string]failover.Witness{}, responded: -1, last: now - failover.PollInterval}
		t.polls[n.Name] = poll
	}
	if poll.running || now-poll.last < failover.PollInterval || n.Info == nil {
		t.mu.Unlock()
		return false
	}
	poll.running, poll.last = true, now
	node := *n
	q := WitnessRequest{Node: &node, Max: witnesses, Answered: map[string]bool{}, Renewing: renewing()}
	frozen := t.plan.Frozen != ""
	// While failover is frozen, many nodes are polled, each by many witnesses. To reduce the load, do not ask a witness again
	// while its last report is still valid.
	if frozen {
		q.Round = int(now / failover.AskAgainAfter)
		for member, w := range poll.witnesses {
			q.Answered[member] = w.Reusable(now)
		}
	}
	wake := t.wake
	if n.Verdict() == spec.VerdictLost && poll.responded >= 0 && !frozen {
		wake = nil // further results about a lost node can wait for the next regular pass
	}
	t.mu.Unlock()
	t.polling.Go(func() {
		ctx, cancel := context.WithTimeout(t.ctx, 2*time.Second)
		defer cancel()
		asking := sync.WaitGroup{}
		asking.Go(func() {
			g := t.deps.AskGuard(ctx, node.Info.GuardAddress)
			t.mu.Lock()
			poll.guard = g
			t.mu.Unlock()
			wake.Notify()
		})
		asking.Go(func() {
			responded := t.deps.AskWitnesses(ctx, q, func(w failover.Witness) {
				t.mu.Lock()
				w.At = t.cfg.Now()
				poll.witnesses[w.Member] = w
				t.mu.Unlock()
				wake.Notify()
			})
			t.mu.Lock()
			poll.responded = responded
			if responded >= witnesses && !frozen {
				// All witnesses of this poll have responded. Drop the reports from earlier polls that say that the node is alive.
				// These outdated reports would delay the verdict Lost.
				maps.DeleteFunc(poll.witnesses, func(_ string, w failover.Witness) bool { return w.At < now && !w.Silent() })
			}
			t.mu.Unlock()
		})
		asking.Wait()
		t.mu.Lock()
		poll.running = false
		t.mu.Unlock()
		wake.Notify()
	})
	return true
}

// sealLeases starts to seal the lease of each lost node that has fenced pods. It returns when to call sealLeases again, at the
// latest when the next sealed lease expires.
func (t *loop) sealLeases(now time.Duration, nodes []*fleet.Node, perNode map[string][]*fleet.Pod) time.Duration {
	recheck := now + resyncInterval
	var names []string
	var txns []store.Txn
	for _, n := range nodes {
		if t.plan.Evacuate[n.Name] == "" {
			continue
		}
		sealer := t.sealers[n.Name]
		if left, ok := sealer.Remaining(now); ok {
			recheck = min(recheck, now+left)
		}
		if t.restoring || !slices.ContainsFunc(perNode[n.Name], needsFence) {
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
			t.deps.Log.Info("sealing lease", "node", names[i], "session", rec.Session, "quarantined", rec.Quarantined)
		}
	}
	return recheck
}

func needsFence(p *fleet.Pod) bool { return p.Binding.Class == spec.Fenced && !finished(p) }
