// Package failover decides when a node is lost and when its pods may move. It does no I/O: the leader calls Tracker.Decide with
// the time and the Signals of each node, and carries out the returned Plan.
//
// Each node has one of four verdicts (verdict.go). A node returns to Ready from any of them as soon as its renewals are on time.
//
//	Ready ──session closed, or renewals late──▶ Unreachable ──agent is down, pods still run──▶ AgentDown
//	                                                 │                                             │
//	                     nothing of muster is left,  │                                             │ agent grace
//	                     witnesses confirm silence,  ▼                                             │ expired
//	                     or the lease has expired   Lost ◀─────────────────────────────────────────┘
//
// The leader checks an unreachable node in two ways. It contacts the node's guard, a small process that outlives the agent. It
// also asks other nodes, the witnesses, to try the same (signals.go).
//
// To a coordinator, a fault in its own network looks like the loss of many nodes. A circuit breaker therefore freezes failover
// after an unconfirmed mass loss, and while the coordinator reaches fewer than half of the other machines (freeze.go). After such
// an outage and after a leader change, agents get extra time to reconnect (reconnect.go). move.go records how long each phase of
// a failover took.
//
// Verdicts are tuned for speed and may be wrong. They never affect safety: internal/fence guarantees that a fenced pod does not
// run twice.
package failover

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// Timeouts and limits of the failover rules. See docs/failover.md.
const (
	// MaxRenewalAge is the time without a lease renewal after which a node is Unreachable. Agents renew at least once per second.
	MaxRenewalAge = 1600 * time.Millisecond
	// NotReadyAfter is how long a node must be Unreachable before its pods are shown as not ready.
	NotReadyAfter = 3 * time.Second
	// MaxLoopLag is the delay of the leader loop above which the delay is no longer counted against the nodes.
	MaxLoopLag = 250 * time.Millisecond
	// CheckInterval is how often the leader checks a node that is not Ready.
	CheckInterval = 500 * time.Millisecond
	// A new leader waits reconnectWait for agents to reconnect, unless their guards report a problem. Agents retry within 5 s.
	// Handshakes compete for CPU time, so each disconnected node adds reconnectWaitPerNode. Every reconnect restarts the wait, up
	// to maxReconnectWait in total.
	reconnectWait, reconnectWaitPerNode, maxReconnectWait = 5 * time.Second, 5 * time.Millisecond, 2 * time.Minute
	// maxGrace limits how late renewals may be while nodes reconnect after a leader change.
	maxGrace = 10 * time.Second
	// maxWitnesses limits how many members are asked at a time to confirm a loss. While failover is frozen, a witness that could
	// not reach the node is not asked again for AnswerTTL. Every answer expires after 1.5 × AnswerTTL.
	maxWitnesses = 15
	AnswerTTL    = 10 * time.Second
	// breakerWindow is the period over which the circuit breaker counts lost nodes.
	breakerWindow = time.Minute
	// A node that is lost flapCount times within flapWindow becomes the last choice for placement. The penalty lasts
	// minFlapPenalty, and doubles with each further loss up to maxFlapPenalty.
	flapCount      = 3
	flapWindow     = 10 * time.Minute
	minFlapPenalty = 2 * time.Minute
	maxFlapPenalty = 30 * time.Minute
)

// GuardResult is the result of contacting a node's guard process.
type GuardResult uint8

// The results of contacting a guard. The order matters to answered.
const (
	// GuardUnknown means that the guard has not been contacted yet.
	GuardUnknown GuardResult = iota
	// GuardSilent means that no valid response arrived in time.
	GuardSilent
	// GuardRefused means that the connection was refused twice. The machine is up, but muster no longer runs on it.
	GuardRefused
	// GuardAgentRuns means that the agent process is running.
	GuardAgentRuns
	// GuardAgentDown means that the agent is dead or stopped, but at least one pod supervisor is running.
	GuardAgentDown
	// GuardNothingLeft means that neither the agent nor any pod supervisor is running.
	GuardNothingLeft
)

// answered reports whether the guard sent a valid response.
func (g GuardResult) answered() bool { return g >= GuardAgentRuns }

// Witness is the report of another gossip member that tried to reach a node on the leader's behalf.
type Witness struct {
	Member, Domain string
	// Guard is the member's result for the node's guard. AgentAnswered is true if the node's agent answered a gossip ping.
	Guard         GuardResult
	AgentAnswered bool
	// At is when the report arrived.
	At time.Duration
}

// Reusable reports whether the witness confirmed the node's silence so recently that it need not be asked again.
func (w *Witness) Reusable(now time.Duration) bool { return w.Silent() && now-w.At < AnswerTTL }

// Expired reports whether the report is too old to count.
func (w *Witness) Expired(now time.Duration) bool { return now-w.At >= AnswerTTL*3/2 }

// Silent reports whether the witness reached neither the agent nor the guard.
func (w *Witness) Silent() bool { return !w.AgentAnswered && !w.Guard.answered() }

// Signals is everything that the leader currently knows about the health of one node.
type Signals struct {
	Node, Domain string
	// Local is true if the node runs on the coordinator's machine, so a network fault cannot explain its silence.
	Local bool
	// Connected is true while the node has a session. LastSeen is the time of its last renewal, or zero if there was none in this run.
	Connected bool
	LastSeen  time.Duration
	// RestartGrace is the rest of the downtime that the agent announced before a planned restart.
	RestartGrace time.Duration
	// Member is the node's gossip state: "alive", "dead", "left", or empty if unknown.
	Member string
	// Guard is the result of the leader's own check. It is reset to GuardUnknown when the node is Ready.
	Guard GuardResult
	// Witnesses contains the latest report of each member since the node was last Ready.
	Witnesses []Witness
	// Responded is the number of witnesses that responded in the last completed check, or -1 if no check has completed.
	Responded int
	// HasPods is true if an unfinished pod is bound to the node. The caller may leave it unset if the node is OnTime.
	HasPods bool
	// LeaseExpired is true if the lease TTL and the safety margin have passed since the last acknowledged renewal.
	LeaseExpired bool
	// The Stored fields mirror the node's status in the store. They show whether a write is needed, and let a new leader continue
	// from the state of the previous one.
	Stored                       spec.Verdict
	StoredCause                  string
	StoredNotReady, StoredFrozen bool
}

// OnTime reports whether the node is connected and has renewed its lease recently. Such a node is always Ready.
func (s *Signals) OnTime(now time.Duration) bool {
	return s.Connected && s.LastSeen > 0 && now-s.LastSeen <= MaxRenewalAge
}

// Input is the state of the fleet at one moment. Points in time are readings of a monotonic clock.
type Input struct {
	Now time.Duration
	// Wall is the wall-clock time at Now. It is used only for display.
	Wall time.Time
	// LoopLag is how much later than planned the leader loop runs this pass.
	LoopLag time.Duration
	// AgentGrace is how long pods stay on a node whose agent is down. LeaseTTL is the duration of node leases.
	AgentGrace, LeaseTTL time.Duration
	Nodes                []Signals
	// FreePods is the number of additional pods that the Ready nodes can run.
	FreePods int

	// connected counts the nodes that have a session. observeFleet sets this field and the following ones.
	connected int
	// machines counts the nodes on other machines, except those lost long ago. reachable counts those among them that are on
	// time, or whose machine responded that the agent is not running.
	machines, reachable int
	// isolatedAt and lastReconnect are copied from the Tracker.
	isolatedAt    time.Duration
	lastReconnect time.Duration
}

// Plan lists the actions that the leader should take. All maps are keyed by node name.
type Plan struct {
	// Status contains the node statuses to write.
	Status map[string]spec.NodeStatus
	// Check contains the nodes to check, with the number of witnesses to ask.
	Check map[string]int
	// Evacuate contains the nodes whose pods may move, with the cause. Fenced pods must also wait for the fence.
	Evacuate map[string]string
	// Flapping contains the nodes that were lost repeatedly and are now the last choice for placement.
	Flapping map[string]bool
	// Frozen explains why the circuit breaker has frozen failover. It is empty if failover is not frozen.
	Frozen string
	// Reconnected is true if the coordinator was isolated and has just reached a node again.
	Reconnected bool
	// MovesPerSecond limits the rate of moves after a mass loss. Zero means no limit.
	MovesPerSecond int
	// Recheck is the latest time at which to call Decide again.
	Recheck time.Duration
}

// Tracker keeps the state between calls of Decide during one leadership term. The zero value is ready to use. It is not safe for
// concurrent use.
type Tracker struct {
	nodes   map[string]*node
	started bool
	// isolatedAt is when the coordinator was last isolated, or when it became leader. A node's silence before then proves nothing.
	isolatedAt time.Duration
	isolated   bool
	// lastReconnect is when an awaited node most recently reconnected.
	lastReconnect time.Duration
	frozen        string
	// frozenFor contains the nodes whose loss froze failover. readyAtFreeze is the number of Ready nodes before that loss.
	frozenFor     map[string]bool
	readyAtFreeze int
	resumedUntil  time.Duration // the circuit breaker is off until then, and ignores losses from before
}

type node struct {
	verdict spec.Verdict
	since   time.Duration
	// wall is the wall-clock time at which the verdict last changed.
	wall     time.Time
	lastSeen time.Duration // moved forward by the leader's own lag
	cause    string
	notReady bool
	member   string
	// inherited is true while the verdict is carried over from the previous leader or from before an outage. It never moves pods.
	inherited bool
	// graceExpired is true if the node is Lost because its agent was down for longer than the agent grace.
	graceExpired bool
	// lastSeenRunning is when a check last found the agent running although its renewals were missing.
	lastSeenRunning time.Duration
	waitStart       time.Duration // when the tracker began to wait for the node to reconnect
	// reconnected is true if the node has renewed its lease since waitStart.
	reconnected bool
	// unreachableSince is when the node stopped being Ready.
	unreachableSince time.Duration
	losses           []time.Duration // when the node was lost while it had pods, within flapWindow
	counted          bool            // the current outage is already in losses
	flapUntil        time.Duration
	flapPenalty      time.Duration
	lastReady        time.Duration // negative if the node was never Ready
	confirmed        bool          // the loss was confirmed, and no witness has reached the node since
}

// Timing returns when a node was last seen, when it stopped being Ready, and when it got its current verdict. ok is false if the
// node is Ready or unknown.
func (t *Tracker) Timing(name string) (lastSeen, suspected, judged time.Duration, ok bool) {
	n := t.nodes[name]
	if n == nil || n.verdict == spec.VerdictReady {
		return 0, 0, 0, false
	}
	return n.lastSeen, n.unreachableSince, n.since, true
}

// Resume unfreezes failover at a user's request and turns the circuit breaker off for breakerWindow. Nodes that are lost by then
// cannot trip it again. Resume reports whether failover was frozen.
func (t *Tracker) Resume(now time.Duration) bool {
	if t.frozen == "" {
		return false
	}
	t.frozen, t.frozenFor, t.resumedUntil, t.isolated, t.isolatedAt = "", nil, now+breakerWindow, false, 0
	return true
}

// Decide updates the verdict of each node, applies the circuit breaker and returns the resulting plan.
func (t *Tracker) Decide(in Input) Plan {
	p := Plan{
		Status: map[string]spec.NodeStatus{}, Check: map[string]int{}, Evacuate: map[string]string{}, Flapping: map[string]bool{},
		Recheck: in.Now + time.Second,
	}
	if !t.started {
		t.started, t.isolatedAt, t.nodes = true, in.Now, map[string]*node{}
	}
	p.Reconnected = t.observeFleet(&in)
	lost := map[string]string{}
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := t.nodes[s.Node]
		verdict, cause := n.judge(s, &in)
		changed := n.setVerdict(verdict, cause, s, &in)
		n.notReady = n.notReadyNow(in.Now)
		// Also compare with the stored status, because an earlier write may have failed.
		if changed || s.Stored != verdict || s.StoredNotReady != n.notReady || causeNeedsWrite(verdict, s.StoredCause, cause) {
			p.Status[s.Node] = n.status()
		}
		if verdict != spec.VerdictReady || !n.reconnected {
			p.Check[s.Node] = 3
			p.Recheck = min(p.Recheck, in.Now+CheckInterval)
		} else {
			p.Recheck = min(p.Recheck, max(n.lastSeen+MaxRenewalAge, in.Now+time.Millisecond))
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
	t.applyBreaker(&p, &in, lost)
	for i := range in.Nodes {
		s := &in.Nodes[i]
		frozen := t.frozenFor[s.Node]
		if _, writes := p.Status[s.Node]; writes || frozen != s.StoredFrozen {
			status := t.nodes[s.Node].status()
			status.Frozen = frozen
			p.Status[s.Node] = status
		}
	}
	return p
}

// observeFleet records the signals of all nodes and determines whether the coordinator is isolated, which means that it reaches
// fewer than half of the other machines. It reports whether an isolated coordinator has reached a node again.
func (t *Tracker) observeFleet(in *Input) (reconnected bool) {
	wasIsolated, quiet := t.isolated, in.Now-t.lastReconnect >= reconnectWait
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := t.observeNode(s, in)
		if s.Connected {
			in.connected++
		}
		inTime := s.OnTime(in.Now)
		reconnected = reconnected || wasIsolated && inTime && n.verdict == spec.VerdictUnreachable
		switch {
		case s.Local:
		case inTime, s.Guard == GuardRefused, s.Guard == GuardAgentDown, s.Guard == GuardNothingLeft:
			in.machines++
			in.reachable++
		case n.lastReady >= 0 && (n.verdict != spec.VerdictLost || t.countsAsRecent(s.Node, n, in.Now)):
			in.machines++
		}
	}
	t.isolated = in.Now >= t.resumedUntil && 2*in.reachable < in.machines
	if t.isolated || in.LoopLag > MaxRenewalAge { // a suspended coordinator could not receive renewals either
		t.isolatedAt = in.Now
	}
	if reconnected && quiet {
		t.lastReconnect = in.Now
		for i := range in.Nodes {
			if s := &in.Nodes[i]; !s.OnTime(in.Now) {
				t.nodes[s.Node].awaitReconnect(in)
			}
		}
	}
	in.lastReconnect, in.isolatedAt = t.lastReconnect, t.isolatedAt
	return reconnected
}

// countsAsRecent reports whether the circuit breaker counts the loss of a node: the loss is recent, or failover is frozen because of it.
func (t *Tracker) countsAsRecent(name string, n *node, now time.Duration) bool {
	return t.frozenFor[name] || n.since >= now-breakerWindow && n.since > t.resumedUntil
}

// awaitReconnect gives a node the same time to reconnect as after a leader change. An Unreachable node counts as Ready until then.
func (n *node) awaitReconnect(in *Input) {
	n.waitStart, n.lastSeen, n.reconnected, n.inherited = in.Now, in.Now, false, true
	if n.verdict == spec.VerdictUnreachable {
		n.verdict, n.cause, n.notReady, n.since, n.wall = spec.VerdictReady, "", false, in.Now, in.Wall
	}
}

// observeNode records the signals of one node. If the leader loop was delayed, that time does not count against the node.
func (t *Tracker) observeNode(s *Signals, in *Input) *node {
	n := t.nodes[s.Node]
	if n == nil {
		// A new leader starts from the stored verdict, and counts the node's silence from now.
		n = &node{
			verdict: s.Stored, cause: s.StoredCause, notReady: s.StoredNotReady, since: in.Now, wall: in.Wall, unreachableSince: in.Now, lastReady: -1,
			waitStart: in.Now, lastSeen: in.Now, inherited: true,
		}
		if s.Stored != "" && (s.Stored != spec.VerdictLost || s.StoredFrozen) {
			n.lastReady = in.Now // it was Ready recently, so the circuit breaker must count it
		}
		if s.StoredFrozen {
			if t.frozenFor == nil {
				t.frozenFor = map[string]bool{}
			}
			t.frozenFor[s.Node] = true
		}
		t.nodes[s.Node] = n
	}
	if s.LastSeen >= n.waitStart && !n.reconnected {
		n.reconnected, t.lastReconnect = true, in.Now
	}
	n.lastSeen = max(n.lastSeen, s.LastSeen)
	if in.LoopLag > MaxLoopLag {
		n.lastSeen = min(in.Now, n.lastSeen+in.LoopLag)
	}
	n.member = s.Member
	return n
}

// reconnectGrace returns how much later than usual a renewal may be while other nodes reconnect. The coordinator is busy then,
// and may be slow to read renewals and guard responses. A node that gossip reports as dead gets no grace.
func (n *node) reconnectGrace(s *Signals, in *Input) time.Duration {
	grace := min(maxGrace, time.Duration(len(in.Nodes))*reconnectWaitPerNode)
	if s.Member == "dead" || !n.othersReconnecting(in, grace) {
		return 0
	}
	return grace
}

// othersReconnecting reports whether the fleet is still reconnecting: the wait began, or a node reconnected, less than pause ago.
func (n *node) othersReconnecting(in *Input, pause time.Duration) bool {
	return in.Now-n.waitStart < maxReconnectWait && in.Now-max(n.waitStart, in.lastReconnect) < pause
}

// judge returns the node's verdict and its cause. It handles nodes that are on time or still expected to reconnect, and leaves
// the others to judgeAbsent.
func (n *node) judge(s *Signals, in *Input) (spec.Verdict, string) {
	ago := in.Now - n.lastSeen
	awaited := n.othersReconnecting(in, reconnectWait+time.Duration(len(in.Nodes)-in.connected)*reconnectWaitPerNode)
	grace := n.reconnectGrace(s, in)
	mayRun := s.Guard == GuardUnknown || s.Guard == GuardAgentRuns || s.Guard == GuardSilent && grace > 0 // the agent may still be running
	expected := ago <= MaxRenewalAge || !n.reconnected && awaited && mayRun
	switch {
	case s.Connected && ago <= MaxRenewalAge+grace:
		n.inherited = false
		if s.Member == "dead" {
			return spec.VerdictReady, "gossip reports it as dead: is UDP blocked?"
		}
		return spec.VerdictReady, ""
	case n.inherited && n.verdict == spec.VerdictReady && expected:
		return spec.VerdictReady, n.cause // the node still has time to reconnect
	case n.inherited && n.verdict != "" && n.verdict != spec.VerdictReady && s.Guard == GuardUnknown:
		return n.verdict, n.cause // keep the inherited verdict until the first check
	}
	verdict, cause, known := n.judgeAbsent(s, in)
	n.inherited = n.inherited && !known
	n.graceExpired = verdict == spec.VerdictAgentDown && in.Now-max(n.lastSeen, n.lastSeenRunning, in.isolatedAt) >= in.AgentGrace && s.RestartGrace == 0
	if n.graceExpired {
		return spec.VerdictLost, cause + " for longer than the agent grace"
	}
	return verdict, cause
}

// The causes of the verdict Unreachable. They are stored and compared as values, so their text must not change.
const (
	causeDown = "session down"
	causeLate = "renewals late"
	// A node is cut off if its agent is known to be running, but its renewals do not reach the coordinator.
	causeDownCutOff = "session down, cut off from us"
	causeLateCutOff = "renewals late, cut off from us"
)

func isCutOff(cause string) bool { return cause == causeDownCutOff || cause == causeLateCutOff }

// Silent reports whether a node became unreachable without closing its session, which suggests a power or network failure. A
// restarting agent closes its session.
func Silent(s *spec.NodeStatus) bool {
	return s.Verdict == spec.VerdictUnreachable && s.Cause == causeLate
}

// judgeAbsent returns the verdict for a node whose renewals are missing, based on its guard, its witnesses and its lease. known
// is false if there is no new information and the previous verdict is kept.
func (n *node) judgeAbsent(s *Signals, in *Input) (v spec.Verdict, cause string, known bool) {
	why, whyCutOff := causeDown, causeDownCutOff
	if s.Connected {
		why, whyCutOff = causeLate, causeLateCutOff
	}
	silent, domains := 0, map[string]bool{}
	for i := range s.Witnesses {
		w := &s.Witnesses[i]
		switch {
		case w.Guard == GuardAgentDown:
			return spec.VerdictAgentDown, why + ", the guard reports that the agent is down", true
		case w.Guard == GuardNothingLeft:
			return spec.VerdictLost, why + ", the guard reports that no agent or pod is running", true
		case w.Silent():
			silent++
			domains[w.Domain] = true
		}
	}
	cutOff := s.Guard == GuardAgentRuns || slices.ContainsFunc(s.Witnesses, func(w Witness) bool { return !w.Silent() })
	switch {
	case s.Guard == GuardAgentDown:
		return spec.VerdictAgentDown, why + ", the guard reports that the agent is down", true
	case s.Guard == GuardNothingLeft:
		return spec.VerdictLost, why + ", the guard reports that no agent or pod is running", true
	case s.Guard == GuardRefused:
		return spec.VerdictLost, why + ", the machine is up but muster is not running on it", true
	case !cutOff && s.Guard == GuardSilent && (len(domains) >= 2 || s.Responded > 0 && silent >= s.Responded):
		return spec.VerdictLost, fmt.Sprintf("%s, no response to the coordinator or to %d witnesses", why, silent), true
	case s.LeaseExpired && s.Guard != GuardUnknown && in.Now-in.isolatedAt >= in.LeaseTTL+reconnectWait:
		return spec.VerdictLost, why + ", its lease has expired", true
	case cutOff:
		n.lastSeenRunning = in.Now
		return spec.VerdictUnreachable, whyCutOff, true
	}
	switch { // without new information, a verdict never improves
	case n.graceExpired:
		return spec.VerdictAgentDown, why + ", the guard last reported that the agent is down", true
	case n.verdict == spec.VerdictLost || n.verdict == spec.VerdictAgentDown:
		return n.verdict, n.cause, false
	}
	return spec.VerdictUnreachable, why, true
}

// causeNeedsWrite reports whether a changed cause must be stored although the verdict is unchanged. Most such changes are not
// worth a write. The exceptions are the warning on a Ready node, and whether the node is alive but cut off from the coordinator.
func causeNeedsWrite(v spec.Verdict, stored, now string) bool {
	return v == spec.VerdictReady && stored != now || isCutOff(stored) != isCutOff(now)
}

// setVerdict records a verdict, updates the flapping penalty and reports whether the verdict changed.
func (n *node) setVerdict(v spec.Verdict, cause string, s *Signals, in *Input) bool {
	if v == spec.VerdictReady {
		n.lastReady = in.Now
		if n.counted && len(n.losses) >= flapCount {
			n.flapUntil = in.Now + n.flapPenalty
		}
		n.counted = false
	}
	n.confirmed = n.confirmed && v == spec.VerdictLost
	if v == n.verdict {
		n.cause = cause
		return false
	}
	if n.verdict == spec.VerdictReady || n.verdict == "" {
		n.unreachableSince = in.Now
	}
	if v == spec.VerdictLost && s.HasPods && !n.counted {
		n.counted = true
		n.losses = append(slices.DeleteFunc(n.losses, func(at time.Duration) bool { return in.Now-at > flapWindow }), in.Now)
		if len(n.losses) < flapCount {
			n.flapPenalty = 0
		} else {
			n.flapPenalty = min(max(minFlapPenalty, 2*n.flapPenalty), maxFlapPenalty)
			n.flapUntil = in.Now + n.flapPenalty
		}
	}
	n.verdict, n.cause, n.since, n.wall = v, cause, in.Now, in.Wall
	return true
}

func (n *node) notReadyNow(now time.Duration) bool {
	switch n.verdict {
	case spec.VerdictLost:
		return true
	case spec.VerdictUnreachable:
		return n.notReady || now-n.unreachableSince >= NotReadyAfter
	}
	return false
}

func (n *node) status() spec.NodeStatus {
	return spec.NodeStatus{Verdict: n.verdict, Since: n.wall, Cause: n.cause, PodsNotReady: n.notReady, Member: n.member}
}

// evacuationCause returns why pods may move off the node, or "" if they must stay.
func (n *node) evacuationCause(s *Signals, in *Input) string {
	switch {
	case !s.HasPods || n.inherited || n.verdict != spec.VerdictLost:
		return ""
	case n.graceExpired:
		return string(spec.VerdictAgentDown)
	}
	return string(spec.VerdictLost)
}

// applyBreaker is the circuit breaker: it either freezes failover, or copies the lost nodes to p.Evacuate. It protects against
// faults on the coordinator's side. A real outage of many nodes still fails over, at a limited rate.
//
// A mass loss is the loss of more than two nodes, and of more than a third of the Ready nodes, within breakerWindow. Failover freezes:
//
//   - after a mass loss that leaves fewer than half of the nodes Ready,
//   - after a mass loss that witnesses have not confirmed, and
//   - while the coordinator is isolated and pods are on nodes that it cannot reach.
//
// Failover stays frozen until enough nodes return, the loss is confirmed, or a user resumes it. Neither time nor a leader change ends it.
func (t *Tracker) applyBreaker(p *Plan, in *Input, lost map[string]string) {
	ready, up := 0, 0
	recent := map[string]bool{}      // recently lost nodes, including those whose pods have already moved
	hasPods, waiting := false, false // whether there are pods on lost nodes, and on unreachable nodes
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := t.nodes[s.Node]
		if n.verdict == spec.VerdictReady {
			up++
		}
		waiting = waiting || s.HasPods && !s.Local && n.verdict == spec.VerdictUnreachable && n.notReady
		gone := n.verdict == spec.VerdictLost && !n.inherited || n.inherited && t.frozenFor[s.Node]
		switch {
		case gone && n.lastReady >= 0 && t.countsAsRecent(s.Node, n, in.Now):
			recent[s.Node] = true
			hasPods = hasPods || s.HasPods
			ready++
		case n.lastReady >= 0 && n.lastReady >= in.Now-breakerWindow:
			ready++
		}
	}
	if t.frozenFor != nil {
		ready = max(ready, t.readyAtFreeze)
	}
	massLoss := hasPods && len(recent) > 2 && 3*len(recent) > ready
	confirmed := true
	if massLoss {
		for i := range in.Nodes {
			switch s := &in.Nodes[i]; {
			case !recent[s.Node]:
			case t.confirmed(s, in):
				p.Check[s.Node] = min(p.Check[s.Node], 1) // keep witnesses free for the unconfirmed losses
			default:
				confirmed = false
				p.Check[s.Node] = max(p.Check[s.Node], min(up, maxWitnesses))
			}
		}
	}
	t.frozen = ""
	switch {
	case in.Now < t.resumedUntil:
	case massLoss && 2*up < ready:
		t.frozen = fmt.Sprintf("%d of %d nodes lost, and this coordinator reaches only %d: its own network may have failed", len(recent), ready, up)
	case massLoss && !confirmed:
		t.frozen = fmt.Sprintf("%d of %d nodes lost, and fewer than half of the others confirm it", len(recent), ready)
	case t.isolated && (waiting || in.reachable == 0 && len(lost) > 0):
		t.frozen = fmt.Sprintf("this coordinator reaches %d of %d other machines: its own network may have failed", in.reachable, in.machines)
	}
	if t.frozen != "" {
		t.frozenFor, t.readyAtFreeze = recent, ready
		p.Frozen = t.frozen
		p.Recheck = min(p.Recheck, in.Now+CheckInterval)
		return
	}
	t.frozenFor = nil
	if massLoss || len(lost) > 2 && 3*len(lost) > up+len(lost) { // also limit the rate if the loss is older than breakerWindow
		p.MovesPerSecond = max(1, in.FreePods/5)
	}
	p.Evacuate = lost
}

// confirmed reports whether a loss is corroborated now, or was earlier and no witness has reached the node since. The result is
// remembered because the set of witnesses changes over time.
func (t *Tracker) confirmed(s *Signals, in *Input) bool {
	n, now := t.nodes[s.Node], t.corroborated(s, in)
	n.confirmed = (n.confirmed || now) && !slices.ContainsFunc(s.Witnesses, func(w Witness) bool { return !w.Silent() })
	return n.confirmed || now
}

// corroborated reports whether the node's own machine or a quorum of witnesses confirms its loss. The quorum is half of the Ready
// nodes in other zones, or half of all Ready nodes if there is no other zone. In a large fleet, it is half of maxWitnesses or
// half of the reports received, whichever is more.
func (t *Tracker) corroborated(s *Signals, in *Input) bool {
	if s.Guard == GuardRefused || s.Guard.answered() {
		return true
	}
	others, all := 0, 0
	for i := range in.Nodes {
		o := &in.Nodes[i]
		if t.nodes[o.Node].verdict != spec.VerdictReady || o.Local && !s.Local { // local nodes share the coordinator's network faults
			continue
		}
		all++
		if o.Domain != s.Domain {
			others++
		}
	}
	confirm, responded := 0, 0
	for i := range s.Witnesses {
		if w := &s.Witnesses[i]; others == 0 || w.Domain != s.Domain {
			responded++
			if w.Silent() {
				confirm++
			}
		}
	}
	if others > 0 {
		all = others
	}
	return all > 0 && 2*confirm >= max(min(all, maxWitnesses), responded)
}
