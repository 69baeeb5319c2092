// Package failover decides when a node is lost and when its pods may move. It does no I/O: the
// leader calls Tracker.Decide with the time and the Signals of each node, and carries out the
// returned Plan.
//
// The leases and the polls give each node one of four verdicts (verdict.go). A node returns to
// Ready as soon as it renews its lease on time again.
//
//	Ready --session closed, or renewals late--> Unreachable --agent is down, pods still run--> AgentDown
//	                                                 |                                             |
//	                     no agent or pod is running, |                                             | --agent-grace
//	                     witnesses get no response,  v                                             | has passed
//	                     or the lease has expired   Lost <-----------------------------------------+
//
// A node that would be Ready is Partitioned instead if the other nodes can't reach it. Package
// connectivity decides that.
//
// The leader polls an unreachable node in two ways. It contacts the node's guard. It
// also asks other nodes, the witnesses, to try the same (signals.go).
//
// To a coordinator, a fault in its own network looks like the loss of many nodes. Failover is
// therefore frozen, and no pod moves, while the coordinator may be at fault. freeze.go has the
// conditions. After an outage of the coordinator's network, and after a leader change, agents get
// extra time to reconnect (reconnect.go).
//
// If the coordinator is overloaded, healthy nodes seem silent too. It then ignores silence and
// expired leases, and trusts only the answers of guards and witnesses (doubt.go).
//
// move.go records how long each phase of a failover took.
//
// Verdicts are tuned for speed and may be wrong. They never affect safety: internal/fence
// guarantees that a single-instance ("fenced") pod does not run twice.
//
// # Confirming a mass loss
//
// After a mass loss, pods move only if other nodes confirm it. The leader asks at most 15 witnesses
// per lost node, preferably from other zones, and half of them must confirm. The witnesses are
// drawn at random, which spreads the load. While failover is frozen, a new group is chosen every 10
// s. By calculation, 334 lost nodes are then confirmed within about 11 s. This was not measured.
//
// An earlier rule required half of all live nodes. A lost zone of 334 nodes then needed 111,000
// responses, and failover stayed frozen for four minutes. The responses of different groups are not
// added up. Otherwise, a few nodes on the coordinator's side of a partition would be enough in the
// end.
//
// # Flapping nodes
//
// A node that is lost three times in 10 minutes gets new pods only if no other node fits. This
// lasts 2 minutes, and doubles up to 30 minutes. The node is not excluded altogether: in a small,
// unstable cluster, every node would soon be excluded, and the pods would run nowhere.
//
// # An isolated coordinator
//
// While the coordinator reaches fewer than half of the other machines, the silence of a node proves
// nothing. Only the node's own machine, or witnesses on other machines, can then show that it is
// lost. A longer timeout would not be enough: after an outage of 30 s, three healthy nodes still
// lost their pods. Gossip alone is wrong whenever UDP is blocked. With only two machines, either
// one could be the disconnected one, so failover is not automatic. Machines are told apart by their
// addresses, because containers share a boot ID even if a network separates them.
package failover

import (
	"maps"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// Timeouts and limits of the failover rules. See docs/reference/failover.md.
const (
	// MaxRenewalAge is the time without a lease renewal after which a node is polled. A near node
	// is then Unreachable, and a distant one after spec.RenewalDelay more. Agents renew at least
	// once per second.
	MaxRenewalAge = 1600 * time.Millisecond
	// NotReadyAfter is how long a node must be Unreachable before its pods are shown as not ready.
	NotReadyAfter = 3 * time.Second
	// PollInterval is how often the leader polls a node that is not Ready.
	PollInterval = 500 * time.Millisecond
	// reconnectWait is how long a new leader waits for an agent to reconnect. Agents retry within 5
	// s. The wait starts again whenever another node reconnects. It ends early if the node's guard
	// does not respond, or reports a failure.
	reconnectWait = 5 * time.Second
	// reconnectWaitPerNode is added to reconnectWait for each disconnected node, because TLS
	// handshakes compete for CPU time.
	reconnectWaitPerNode = 5 * time.Millisecond
	// maxReconnectWait limits the total time for which a leader waits for an agent to reconnect.
	maxReconnectWait = 2 * time.Minute
	// maxReconnectGrace limits how long the leader waits for the next missing node to return. See
	// Input.grace.
	maxReconnectGrace = 10 * time.Second
	// manyMissing is the number of late or disconnected nodes above which the leader suspects a
	// common cause on its own side.
	manyMissing = 100
	// reconnectGap is the time without any reconnecting node after which the leader assumes that a
	// wave of reconnections is over. See Tracker.manyReconnecting.
	reconnectGap = 2 * time.Second
	// overloadAge is the time without a renewal after which a node counts as late. If more than
	// manyMissing nodes are late, the coordinator is probably too busy to read their renewals. The
	// value is below MaxRenewalAge, so that the leader notices the overload before it declares the
	// first of these nodes Unreachable.
	overloadAge = 1250 * time.Millisecond
	// maxWitnesses is the maximum number of other nodes (witnesses) that the leader asks to test a
	// silent node in one poll.
	maxWitnesses = 15
	// AskAgainAfter applies to a witness, a node that tests a silent node for the leader. If the
	// witness could not reach the node, the leader waits this long before it asks again. The wait
	// applies only while failover is frozen (paused). Any answer of a witness expires after 1.5 ×
	// AskAgainAfter.
	AskAgainAfter = 10 * time.Second
	// lossWindow is the period over which lost nodes are counted to decide whether to freeze
	// failover.
	lossWindow = time.Minute
	// flapCount is how many times a node must be lost within flapWindow to count as flapping. A
	// flapping node is the last choice for new pods.
	flapCount = 3
	// flapWindow is the period over which a node's losses are counted.
	flapWindow = 10 * time.Minute
	// minFlapPenalty is how long a node counts as flapping after it is Ready again. Each further
	// loss doubles this time.
	minFlapPenalty = 2 * time.Minute
	// maxFlapPenalty limits how long a node counts as flapping after it is Ready again.
	maxFlapPenalty = 30 * time.Minute
)

// Input is the state of all nodes at one moment. In this package, a point in time is a
// time.Duration on a monotonic clock.
type Input struct {
	Now time.Duration
	// Wall is the wall-clock time at Now. It is used only for display.
	Wall time.Time
	// Lag is for how long the coordinator could not answer agents promptly since the previous call
	// of Decide.
	Lag time.Duration
	// AgentGrace is how long pods stay on a node whose agent is down.
	AgentGrace time.Duration
	// LeaseTTL is the duration of node leases.
	LeaseTTL time.Duration
	Nodes    []Signals
	// SpareCapacity returns the number of additional pods that the Ready nodes can run.
	SpareCapacity func() int
	// Coordinators is the number of coordinators on other machines that answer.
	Coordinators int

	// connected counts the nodes that have a session. This field and the following ones are set by
	// Tracker.observeFleet.
	connected int
	// machines is the number of nodes that are not on the coordinator's machine. Nodes that were
	// lost long ago do not count.
	machines int
	// reachable counts the nodes that the coordinator can reach, except those on its own machine. A
	// node counts if it renews its lease on time, or if its machine responds but the agent is down.
	reachable int
	// isolatedAt is when the coordinator was last cut off from most nodes. It is a copy of
	// Tracker.isolatedAt.
	// impairedAt is when the coordinator was last cut off or starved of CPU time. In both cases,
	// healthy nodes cannot renew their leases.
	isolatedAt, impairedAt time.Duration
	// lastReconnect is when a node last reconnected after a leader change or a network outage. It
	// is a copy of Tracker.lastReconnect.
	lastReconnect time.Duration
	// starved is true if the coordinator lacks CPU time (see doubt.observeLag).
	// doubt is true while nodes may be silent only because the coordinator is busy (see
	// doubt.update).
	starved, doubt bool
}

// Plan lists the actions that the leader should take. All maps are keyed by node name.
type Plan struct {
	// Status contains the node statuses to write.
	Status map[string]spec.NodeStatus
	// Poll contains the nodes that the leader should poll. The value is how many other nodes
	// (witnesses) it should ask to test the node.
	Poll map[string]int
	// Evacuate contains the nodes whose pods may move. The value is the reason. Pods that must
	// never run twice still wait until their old instance is certainly dead.
	Evacuate map[string]string
	// Lost contains the nodes that this leader has found Lost, with or without pods, also while
	// failover is frozen.
	Lost map[string]bool
	// Flapping contains the nodes that were lost repeatedly and are now the last choice for
	// placement.
	Flapping map[string]bool
	// Frozen is the reason why failover is frozen, or "" if it is not.
	Frozen string
	// Reconnected is true if the coordinator was cut off from most nodes and has just reached one
	// of them again.
	Reconnected bool
	// Doubt is true while nodes may be silent only because they wait for a busy coordinator. The
	// leader should then reduce its own work, so that more CPU time is left for the agents.
	Doubt bool
	// Overloaded is true if Doubt is true because of an overload. It is false if the only cause is
	// a leader change.
	Overloaded bool
	// MovesPerSecond limits the rate at which pods move after many nodes were lost. Zero means no
	// limit.
	MovesPerSecond int
	// Recheck is the deadline for the next call of Decide. It uses the same monotonic clock as
	// Input.Now.
	Recheck time.Duration
}

// Tracker decides the verdicts of nodes, and keeps state between calls of Decide. Each new leader
// starts with the zero value. A Tracker is not safe for concurrent use.
type Tracker struct {
	nodes map[string]*node
	// startedAt is the time of the first call of Decide.
	startedAt time.Duration
	// isolatedAt is when the coordinator was last cut off from most nodes, on the monotonic clock.
	// If a node was silent before this time, the coordinator may be at fault. The first call of
	// Decide also sets isolatedAt.
	isolatedAt time.Duration
	// starvedAt is when the coordinator was last starved of CPU time. See doubt.observeLag.
	starvedAt time.Duration
	// isolated is true if the coordinator reaches fewer than half of the other machines (see
	// isIsolated). After a user has resumed failover, it stays false until the time resumedUntil.
	isolated bool
	// lastReconnect is the last monotonic time at which a node reconnected after a leader change or
	// a network outage.
	lastReconnect time.Duration
	doubt         doubt
	freezeReason  string
	// lostAtFreeze contains the lost nodes that caused failover to freeze.
	lostAtFreeze map[string]bool
	// readyAtFreeze is set when failover freezes because many nodes are lost. It is the number of
	// Ready nodes before these losses.
	readyAtFreeze int
	// resumedUntil is set when a user resumes failover. Until this monotonic time, failover cannot
	// freeze again. Nodes that are lost before this time never count toward a freeze.
	resumedUntil time.Duration
}

// Timing returns when the node was last seen, when it stopped being Ready, and when it got its
// current verdict. The times are on the clock of Input.Now. lastSeen is zero if this leader has
// never seen the node. ok is false if the node is Ready or unknown.
func (t *Tracker) Timing(name string) (lastSeen, suspected, judged time.Duration, ok bool) {
	n := t.nodes[name]
	if n == nil || n.verdict == spec.VerdictReady {
		return 0, 0, 0, false
	}
	return n.renewed, n.unreachableSince, n.since, true
}

// Decide updates the verdict of each node, decides whether to freeze failover, and returns the
// resulting plan.
func (t *Tracker) Decide(in Input) Plan {
	p := Plan{
		Status: map[string]spec.NodeStatus{}, Poll: map[string]int{}, Evacuate: map[string]string{}, Flapping: map[string]bool{},
		Lost: map[string]bool{}, Recheck: in.Now + time.Second,
	}
	if t.nodes == nil {
		t.startedAt = in.Now
		t.isolatedAt = in.Now
		t.doubt = doubt{at: in.Now, began: in.Now, until: in.Now + in.grace()}
		t.nodes = map[string]*node{}
	}
	p.Reconnected = t.observeFleet(&in)
	p.Doubt, p.Overloaded = in.doubt, t.doubt.overloaded
	lost := map[string]string{}
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := s.state
		verdict, cause := n.judge(s, &in)
		changed := n.setVerdict(verdict, cause, s, &in)
		n.notReady = n.notReadyNow(in.Now)
		if status := n.status(); changed || needsWrite(&status, s) {
			p.Status[s.Node] = status
		}
		// A distant node is still Ready while its renewal is overdue. Its poll is slow too, so both
		// waits run at the same time.
		overdue := !s.Connected || in.Now-n.lastSeen > MaxRenewalAge
		if verdict != spec.VerdictReady || !n.reconnected || overdue {
			if verdict != spec.VerdictReady || s.Member == "dead" || !t.manyReconnecting(&in) {
				p.Poll[s.Node] = 3
			}
			p.Recheck = min(p.Recheck, in.Now+PollInterval)
		} else {
			p.Recheck = min(p.Recheck, max(n.lastSeen+MaxRenewalAge, in.Now+time.Millisecond))
		}
		if n.present(s, &in) {
			p.Recheck = min(p.Recheck, max(n.lastSeen+s.maxRenewalAge(), in.Now+time.Millisecond))
		}
		if n.certainlyLost(&in) {
			p.Lost[s.Node] = true
		}
		if why := n.evacuationCause(s, &in); why != "" {
			lost[s.Node] = why
		}
		if in.Now < n.flapUntil {
			p.Flapping[s.Node] = true
			p.Recheck = min(p.Recheck, n.flapUntil)
		}
	}
	if len(t.nodes) > len(in.Nodes) { // some nodes were deleted
		present := map[string]bool{}
		for i := range in.Nodes {
			present[in.Nodes[i].Node] = true
		}
		maps.DeleteFunc(t.nodes, func(name string, _ *node) bool { return !present[name] })
	}
	t.decideFreeze(&p, &in, lost)
	for i := range in.Nodes {
		s := &in.Nodes[i]
		frozen := t.lostAtFreeze[s.Node]
		if _, writes := p.Status[s.Node]; writes || frozen != s.StoredFrozen {
			status := s.state.status()
			status.Frozen = frozen
			p.Status[s.Node] = status
		}
	}
	return p
}
