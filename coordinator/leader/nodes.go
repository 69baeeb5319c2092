package leader

import (
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/leader/connectivity"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
)

// labelZone is the label that contains a node's failure domain.
const labelZone = "topology.kubernetes.io/zone"

func statusKey(node string) store.Key { return store.Key{Family: store.NodeStatus, Name: node} }

// clusterRef is the object of the events that concern all nodes.
var clusterRef = spec.ObjectRef{Kind: "Node", Name: "cluster"}

// lateEventInterval is the minimum time between two CoordinatorLate events. The leader is
// overloaded when it records one, and each event adds to its load.
const lateEventInterval = 10 * time.Minute

// scanNodes updates t.plan, and starts the polls that the plan asks for. It also starts the network
// tests of healthy nodes that are due.
func (t *loop) scanNodes(now, lag time.Duration) {
	began := t.cfg.Now()
	was := t.plan
	in := t.collectSignals(now, lag)
	t.mu.Lock()
	t.plan = t.tracker.Decide(in)
	wasFrozen := t.frozen
	t.frozen = t.plan.Frozen
	t.overloaded = t.plan.Overloaded
	t.mu.Unlock()
	t.pollNodes(now, t.index.Nodes)
	// Skip the network tests while the coordinator may be overloaded, because reconnecting agents
	// need the CPU time more.
	if !t.plan.Doubt {
		t.network.start(t.ctx, now, t.index.View)
	}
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
	// Rebuild all signals from time to time, even if no record has changed. Signals.Local depends
	// on this machine's addresses, which may change.
	if len(t.signals) != len(nodes) || now >= t.describedUntil {
		t.signals = slices.Grow(t.signals[:0], len(nodes))[:len(nodes)]
		t.network.nodes = slices.Grow(t.network.nodes[:0], len(nodes))[:len(nodes)]
		t.described = make([]fleet.Node, len(nodes))
		t.describedUntil = now + resyncInterval
		t.network.tracker.Retain(func(name string) bool {
			_, found := slices.BinarySearchFunc(nodes, name, func(n *fleet.Node, name string) int { return strings.Compare(n.Name, name) })
			return found
		})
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
			t.network.nodes[i] = t.network.tracker.Node(n.Name, n.Status, now, in.Wall)
		}
		activity := t.deps.Leases.Activity(n.Name)
		s.Connected, s.Resumed = activity.Connected, activity.Resumed
		s.LeaseExpired, s.RestartGrace = activity.Expired, activity.RestartGrace
		// AgentExited lets the pods stay on the node for a while, because the agent is expected to
		// return. A shutdown of the machine ends the session in the same way as an exit of the
		// agent. But the machine will not return within Config.AgentGrace, so do not set
		// AgentExited for a shutdown.
		shuttingDown := n.Info != nil && n.Info.ShuttingDown
		s.AgentExited = activity.Exited && !shuttingDown
		s.Member = t.deps.Member(n.Name)
		s.RoundTrip, _ = t.deps.measuredRoundTrip(n.Name, &activity)
		if activity.Seen {
			s.LastSeen = t.cfg.Now() - activity.Ago // read the clock again, because activity.Ago is relative to the current time
		}
		// The remaining signals matter only for a late node. A node that renews on time is Ready in
		// any case.
		if !s.OnTime(now) {
			s.HasPods = slices.ContainsFunc(perNode[n.Name], func(p *fleet.Pod) bool { return !finished(p) })
			t.readPoll(now, s)
		}
		t.network.tracker.Observe(t.network.nodes[i], now, s.LastSeen, factsOf(now, n, s))
	}
	// Pass the results of the network tests to the tracker only after the loop above. The tracker
	// discards failed tests of nodes that have stopped renewing their leases, so it must first have
	// the current facts about all nodes.
	t.updateConnectivity()
	evacuating := 0
	for i, state := range t.network.nodes {
		addConnectivity(&t.signals[i], state)
		if state.MustEvacuate() {
			evacuating++
		}
	}
	if evacuating != t.evacuating {
		t.evacuating = evacuating
		t.reconciled = nil
	}
	return in
}

func factsOf(now time.Duration, n *fleet.Node, s *failover.Signals) connectivity.Facts {
	facts := connectivity.Facts{
		Zone: s.Domain, Local: s.Local, Renewing: s.OnTime(now), Member: s.Member,
		HasGossipPort: n.Info != nil && n.Info.GossipAddress != "", PodNetwork: hasPodNetwork(n), PodsTestable: !n.InNetwork(),
	}
	if facts.PodNetwork {
		facts.TestsPods = n.Info.Capability >= spec.CapabilityTunnel
		facts.Unavailable = n.Info.NetworkUnavailable != ""
		facts.ForwardingFails = n.Info.ForwardingFails
		facts.PodsTestable = !n.Info.ForwardingFails
	}
	facts.Lost = s.Stored == spec.VerdictLost && !facts.Renewing
	if facts.Renewing && !s.Resumed && n.Lease != nil {
		facts.Session = n.Lease.Session
	}
	return facts
}

// addConnectivity adds what the tests of the network have found about a node to its signals.
func addConnectivity(s *failover.Signals, state *connectivity.Node) {
	s.Paths = state.Paths()
	s.Partition = state.Partition()
	s.CutOffFromNodes = state.CutOff()
	evidence := state.Evidence()
	s.SilenceIsVoid = evidence.SilenceIsVoid
	// If the leader did not reach the guard of the healthy node either, the address may always have
	// led to another machine.
	s.OtherBoot = s.OtherBoot && !evidence.RefusalIsVoid
	if evidence.RefusalIsVoid && s.Guard == failover.GuardRefused {
		s.Guard = failover.GuardSilent
	}
}

func (t *loop) spareCapacity() (pods int) {
	for _, n := range t.index.Nodes {
		if n.Verdict() == spec.VerdictReady && n.Info != nil {
			pods += max(0, int(n.Info.MaxPods)-len(t.index.ByNode[n.Name]))
		}
	}
	return pods
}

// describe returns the signals that follow from a node's records. It also passes the stored lease
// to the node's fence.Sealer.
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
	s.Retiring = n.Retiring()
	if st := n.Status; st != nil {
		s.Stored = st.Verdict
		s.StoredCause = st.Cause
		s.StoredReason = st.UnreachableReason
		s.StoredNotReady = st.PodsNotReady
		s.StoredFrozen = st.Frozen
		s.StoredSince = st.Since
		s.StoredPaths = st.Paths
		s.StoredPartition = st.Partition
		s.StoredPartitionTime = st.PartitionTime
	}
	return s
}

// finished reports whether a pod has succeeded or failed under its current binding. The processes
// of such a pod never run again.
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
		old, revision, _ := store.Get[*spec.NodeStatus](v, statusKey(n.Name))
		st.Troubles = st.TroublesAfter(old)
		changed = append(changed, n)
		// With &st, each node would cost an allocation, also if its status is unchanged.
		txns = append(txns, store.Swap(statusKey(n.Name), revision, new(st)))
	}
	for i, w := range t.commitAll(txns) {
		n := changed[i]
		st := t.plan.Status[n.Name]
		if t.writeFailed(w.err, "store the verdict of node "+n.Name) {
			continue
		}
		t.reportPaths(n, st.Paths)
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

// reportPaths records an event if network paths to the node are blocked for a new reason, or if all
// paths work again.
func (t *loop) reportPaths(n *fleet.Node, paths *spec.NodePaths) {
	before := ""
	if n.Status != nil {
		before = n.Status.Paths.Cause()
	}
	ref := spec.ObjectRef{Kind: "Node", Name: n.Name}
	switch cause := paths.Cause(); cause {
	case before:
	case "":
		t.deps.Log.Info("all paths to the node work", "node", n.Name)
		t.deps.Events.Record(ref, spec.EventNormal, "NetworkUnblocked", "All paths to the node work")
	default:
		t.deps.Log.Warn("a path to the node is blocked", "node", n.Name, "cause", paths.Message)
		t.deps.Events.Record(ref, spec.EventWarning, "NetworkBlocked", paths.Message)
	}
}

// sealLeases starts to seal (refuse further renewals of) the lease of each lost node with pods that
// must never run twice. These pods can move once the sealed lease has expired. sealLeases returns
// the time at which to call it again, at the latest when the next sealed lease expires.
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
