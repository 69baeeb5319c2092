// Package failover decides whether a node is lost, and whether its pods may leave it. It is pure: signs and the time go
// in, verdicts, questions to ask and permissions come out; what it remembers is in a Tracker that its caller keeps.
//
//	            in time                     agent grace over
//	┌────────── Ready ◀───────────┐        ┌───────────────┐
//	│ late, or    ▲               │        │               ▼
//	│ session     │ heard again   │   AgentDown ────▶    Lost
//	▼ down        │               │        ▲               ▲
//	Unreachable ──┴───────────────┘        │               │
//	│ the guard names a supervisor, the agent is dead or stopped
//	└──────────────────────────────────────┘               │
//	└── refused twice, silent to all who were asked, nothing left, or not heard for longer than its lease ─┘
//
// The loss of its own network looks to a coordinator like the loss of all nodes. While it hears fewer than half of the other machines it is
// isolated: a node is then Lost only if its own machine or other machines say so. When the first node is heard again, the rules for a
// leader that has just begun apply: nodes have time to come back, and silence from before proves nothing.
//
// A verdict is about speed and may be wrong. Nothing here is what a single-instance pod's safety rests on: that is
// internal/fence.
package failover

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// The times of the rules.
const (
	// MaxRenewalAge is how old a renewal may be.
	MaxRenewalAge = 1600 * time.Millisecond
	// NotReadyAfter is how long a node is unreachable before its pods show it.
	NotReadyAfter = 3 * time.Second
	// MaxLoopLag is how late the loop of this coordinator may be before it doubts itself.
	MaxLoopLag = 250 * time.Millisecond
	// CheckInterval is how often a node that is in doubt is tested.
	CheckInterval = 500 * time.Millisecond
	// reconnectWait is how long a coordinator that has just begun to lead gives the agents to come back, while their guards
	// say that they run: they retry within 5 s. A large fleet takes longer: each that comes gives the others as long again, up to
	// maxReconnectWait, and as all shake hands at once the first comes the later, the more there are: reconnectWaitPerNode for each that is away.
	reconnectWait, reconnectWaitPerNode, maxReconnectWait = 5 * time.Second, 5 * time.Millisecond, 2 * time.Minute
	// maxGrace bounds what patience there is with those who are heard late meanwhile.
	maxGrace = 10 * time.Second
	// maxWitnesses bounds how many members are asked to confirm a loss at a time. AnswerTTL is for how long one that hears nothing need
	// not be asked again; what was said half as long again ago counts no more.
	maxWitnesses = 15
	AnswerTTL    = 10 * time.Second
	// breakerWindow is what the brake counts over.
	breakerWindow = time.Minute
	// A node lost flapCount times within flapWindow is the last choice for new pods for minFlapPenalty, doubling to maxFlapPenalty.
	flapCount      = 3
	flapWindow     = 10 * time.Minute
	minFlapPenalty = 2 * time.Minute
	maxFlapPenalty = 30 * time.Minute
)

// GuardResult is what came of asking a node's guard.
type GuardResult uint8

// The answers of a guard.
const (
	// GuardUnknown means that it was not asked yet.
	GuardUnknown GuardResult = iota
	// GuardSilent means that nothing came in time, or nothing of sense.
	GuardSilent
	// GuardRefused means that the machine's kernel refused twice: nothing of muster is left there.
	GuardRefused
	// GuardAgentRuns means that the agent's process runs.
	GuardAgentRuns
	// GuardAgentDown means that the agent is dead or stopped and at least one supervisor lives.
	GuardAgentDown
	// GuardNothingLeft means that the agent is dead and no supervisor lives.
	GuardNothingLeft
)

// answered tells whether the machine itself has spoken.
func (g GuardResult) answered() bool { return g >= GuardAgentRuns }

// Witness is what another member says of a node that it was asked about.
type Witness struct {
	Member, Domain string
	// Guard is what it heard of the guard; AgentAnswered whether one of its pings was answered.
	Guard         GuardResult
	AgentAnswered bool
	// At is when it said so.
	At time.Duration
}

// Reusable tells whether the witness need not be asked again yet: it hears nothing, and has just said so.
func (w *Witness) Reusable(now time.Duration) bool { return w.Silent() && now-w.At < AnswerTTL }

// Expired tells whether the witness has not been asked for long: others have their say.
func (w *Witness) Expired(now time.Duration) bool { return now-w.At >= AnswerTTL*3/2 }

// Silent reports whether the witness has heard nothing at all.
func (w *Witness) Silent() bool { return !w.AgentAnswered && !w.Guard.answered() }

// Signals are what is known of one node now.
type Signals struct {
	Node, Domain string
	// Local is whether the node is on this coordinator's own machine. A network fault can't explain its silence.
	Local bool
	// Connected is whether its session is open. Heard is when the last sign of life came; zero when none did in this run.
	Connected bool
	LastSeen  time.Duration
	// RestartGrace is how long the agent has still announced to be away.
	RestartGrace time.Duration
	// Member is the gossip's word: alive, dead, left; empty when it knows nothing.
	Member string
	// Guard is what our own test has brought; GuardUnknown before the first one since the node was last Ready.
	Guard GuardResult
	// Witnesses are the answers since the node was last Ready, the newest of each member.
	Witnesses []Witness
	// Responded is how many members have answered of those who were asked; -1 while not all have had their time. Who does not
	// answer says nothing.
	Responded int
	// HasPods is whether any pod is bound to it that has not finished. It may be left out of a node that is OnTime.
	HasPods bool
	// LeaseExpired is whether its lease is over by itself: its last acknowledgement, T and M have passed.
	LeaseExpired bool
	// Stored is the verdict that is stored, StoredCause why it is so, StoredNotReady whether the node's pods are shown as not ready, and StoredFrozen
	// whether failover was frozen for its loss.
	Stored                       spec.Verdict
	StoredCause                  string
	StoredNotReady, StoredFrozen bool
}

// OnTime tells whether the node is Ready whatever else is known of it.
func (s *Signals) OnTime(now time.Duration) bool {
	return s.Connected && s.LastSeen > 0 && now-s.LastSeen <= MaxRenewalAge
}

// Input is one look at the fleet.
type Input struct {
	Now time.Duration
	// Wall is the time to show.
	Wall time.Time
	// LoopLag is how late this look comes.
	LoopLag time.Duration
	// AgentGrace is how long pods of a node whose agent is down may stay, LeaseTTL how long a lease lasts.
	AgentGrace, LeaseTTL time.Duration
	Nodes                []Signals
	// FreePods is how many more pods the Ready nodes could take.
	FreePods int

	// connected is how many of Nodes have a session.
	connected int
	// machines counts the nodes on other machines, without those lost earlier. heard counts those of them that are in time, or whose machine
	// explains why they are not.
	machines, reachable int
	// isolatedAt is the Tracker's.
	isolatedAt time.Duration
	// lastReconnect is when a node was heard for the first time under this leader last, zero for never.
	lastReconnect time.Duration
}

// Plan is what follows.
type Plan struct {
	// Status has what to store of each node of which it is something else.
	Status map[string]spec.NodeStatus
	// Check has the nodes to test, with how many witnesses to ask.
	Check map[string]int
	// Evacuate has the nodes that pods may leave, with the cause.
	Evacuate map[string]string
	// Flapping has the nodes that are the last choice for new pods for a while.
	Flapping map[string]bool
	// Frozen says why nothing may leave; empty when the brake is off.
	Frozen string
	// Reconnected is whether an isolated coordinator hears a node again.
	Reconnected bool
	// MovesPerSecond bounds the moves a second after a mass loss; 0 means no bound.
	MovesPerSecond int
	// Recheck is when to look again at the latest.
	Recheck time.Duration
}

// Tracker remembers what Decide has to know from one look to the next. The zero Tracker has seen nothing.
type Tracker struct {
	nodes   map[string]*node
	started bool
	// isolatedAt is when this coordinator last was isolated, or began. Silence from before proves nothing.
	isolatedAt time.Duration
	isolated   bool
	// lastReconnect is when a node was heard for the first time last.
	lastReconnect time.Duration
	frozen        string
	// frozenFor are the nodes whose loss froze failover, out of the number that was Ready.
	frozenFor     map[string]bool
	readyAtFreeze int
	resumedUntil  time.Duration // the brake stays off until then, and what was lost by then does not count after it
}

type node struct {
	verdict spec.Verdict
	since   time.Duration
	// wall is since, as shown.
	wall     time.Time
	lastSeen time.Duration // with what self-doubt has added
	cause    string
	notReady bool
	member   string
	// inherited is set while the verdict is that of the leader before: nothing leaves for that.
	inherited bool
	// graceExpired is set on a node that is lost because its agent was down for too long.
	graceExpired bool
	// lastSeenRunning is when others last found its agent running though it was not heard here.
	lastSeenRunning time.Duration
	waitStart       time.Duration // when this tracker began to wait for it
	// reconnected is whether it was heard since.
	reconnected bool
	// unreachableSince is when it stopped being Ready.
	unreachableSince time.Duration
	losses           []time.Duration // times of losses with pods, within flapWindow
	counted          bool            // this absence is in lost
	flapUntil        time.Duration
	flapPenalty      time.Duration
	lastReady        time.Duration // when it was Ready last; negative for never
	confirmed        bool          // its loss was confirmed, and nobody has heard it since
}

// Timing is when a node that is not Ready was last heard, first suspected and judged, for the record of its failovers.
func (t *Tracker) Timing(name string) (lastSeen, suspected, judged time.Duration, ok bool) {
	n := t.nodes[name]
	if n == nil || n.verdict == spec.VerdictReady {
		return 0, 0, 0, false
	}
	return n.lastSeen, n.unreachableSince, n.since, true
}

// Resume lets a frozen failover go on: the brake stays off for a minute, and what is lost now does not count later. False
// when it is not frozen.
func (t *Tracker) Resume(now time.Duration) bool {
	if t.frozen == "" {
		return false
	}
	t.frozen, t.frozenFor, t.resumedUntil, t.isolated, t.isolatedAt = "", nil, now+breakerWindow, false, 0
	return true
}

// Decide looks at the fleet.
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
		// A write before may not have come to be.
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
	if len(t.nodes) > len(in.Nodes) { // all that are looked at are in it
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

// observeFleet takes the signs in and finds out whether this coordinator is isolated. It reports whether an isolated one hears a node again.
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
	if t.isolated || in.LoopLag > MaxRenewalAge { // one that was suspended heard nobody either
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

// countsAsRecent reports whether the brake counts the node if it is lost: the loss is recent, or failover is frozen for it.
func (t *Tracker) countsAsRecent(name string, n *node, now time.Duration) bool {
	return t.frozenFor[name] || n.since >= now-breakerWindow && n.since > t.resumedUntil
}

// awaitReconnect gives a node the time to come back that it has after a coordinator's start. Until then it is Ready if it was before.
func (n *node) awaitReconnect(in *Input) {
	n.waitStart, n.lastSeen, n.reconnected, n.inherited = in.Now, in.Now, false, true
	if n.verdict == spec.VerdictUnreachable {
		n.verdict, n.cause, n.notReady, n.since, n.wall = spec.VerdictReady, "", false, in.Now, in.Wall
	}
}

// observeNode folds the signs in and doubts this coordinator first: nobody is late because we slept.
func (t *Tracker) observeNode(s *Signals, in *Input) *node {
	n := t.nodes[s.Node]
	if n == nil {
		// Nobody is late because we have just begun to look.
		n = &node{
			verdict: s.Stored, cause: s.StoredCause, notReady: s.StoredNotReady, since: in.Now, wall: in.Wall, unreachableSince: in.Now, lastReady: -1,
			waitStart: in.Now, lastSeen: in.Now, inherited: true,
		}
		if s.Stored != "" && (s.Stored != spec.VerdictLost || s.StoredFrozen) {
			n.lastReady = in.Now // as the leader before said, or so lately that it had not decided, or when it froze failover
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

// reconnectGrace is how much later than else a renewal may be, and a guard's answer be missing, while others come back: we are busy with them,
// and may not have heard what was said in time. There is none with a node that is dead to the gossip.
func (n *node) reconnectGrace(s *Signals, in *Input) time.Duration {
	grace := min(maxGrace, time.Duration(len(in.Nodes))*reconnectWaitPerNode)
	if s.Member == "dead" || !n.othersReconnecting(in, grace) {
		return 0
	}
	return grace
}

// othersReconnecting tells whether a new leader still sees nodes come back: the last one came, or it began, no longer ago than pause.
func (n *node) othersReconnecting(in *Input, pause time.Duration) bool {
	return in.Now-n.waitStart < maxReconnectWait && in.Now-max(n.waitStart, in.lastReconnect) < pause
}

// judge applies the table of verdicts.
func (n *node) judge(s *Signals, in *Input) (spec.Verdict, string) {
	ago := in.Now - n.lastSeen
	awaited := n.othersReconnecting(in, reconnectWait+time.Duration(len(in.Nodes)-in.connected)*reconnectWaitPerNode)
	grace := n.reconnectGrace(s, in)
	mayRun := s.Guard == GuardUnknown || s.Guard == GuardAgentRuns || s.Guard == GuardSilent && grace > 0 // as far as its guard says
	expected := ago <= MaxRenewalAge || !n.reconnected && awaited && mayRun
	switch {
	case s.Connected && ago <= MaxRenewalAge+grace:
		n.inherited = false
		if s.Member == "dead" {
			return spec.VerdictReady, "the gossip calls it dead: is UDP blocked?"
		}
		return spec.VerdictReady, ""
	case n.inherited && n.verdict == spec.VerdictReady && expected:
		return spec.VerdictReady, n.cause // as it was
	case n.inherited && n.verdict != "" && n.verdict != spec.VerdictReady && s.Guard == GuardUnknown:
		return n.verdict, n.cause // nobody has been asked yet
	}
	verdict, cause, known := n.judgeAbsent(s, in)
	n.inherited = n.inherited && !known
	n.graceExpired = verdict == spec.VerdictAgentDown && in.Now-max(n.lastSeen, n.lastSeenRunning, in.isolatedAt) >= in.AgentGrace && s.RestartGrace == 0
	if n.graceExpired {
		return spec.VerdictLost, cause + " for longer than its grace"
	}
	return verdict, cause
}

const causeLate = "renewals late"

// Silent reports whether a node became unreachable without closing its session, as a machine does that loses power or its network.
// An agent that restarts closes its session.
func Silent(s *spec.NodeStatus) bool {
	return s.Verdict == spec.VerdictUnreachable && s.Cause == causeLate
}

// judgeAbsent applies it to a node that is not heard. known is false for a verdict that stands for want of news.
func (n *node) judgeAbsent(s *Signals, in *Input) (v spec.Verdict, cause string, known bool) {
	why := "session down"
	if s.Connected {
		why = causeLate
	}
	silent, domains := 0, map[string]bool{}
	for i := range s.Witnesses {
		w := &s.Witnesses[i]
		switch {
		case w.Guard == GuardAgentDown:
			return spec.VerdictAgentDown, why + ", the guard says that the agent is down", true
		case w.Guard == GuardNothingLeft:
			return spec.VerdictLost, why + ", the guard says that nothing is left", true
		case w.Silent():
			silent++
			domains[w.Domain] = true
		}
	}
	cutOff := s.Guard == GuardAgentRuns || slices.ContainsFunc(s.Witnesses, func(w Witness) bool { return !w.Silent() })
	switch {
	case s.Guard == GuardAgentDown:
		return spec.VerdictAgentDown, why + ", the guard says that the agent is down", true
	case s.Guard == GuardNothingLeft:
		return spec.VerdictLost, why + ", the guard says that nothing is left", true
	case s.Guard == GuardRefused:
		return spec.VerdictLost, why + ", its machine answers but nothing of muster does", true
	case !cutOff && s.Guard == GuardSilent && (len(domains) >= 2 || s.Responded > 0 && silent >= s.Responded):
		return spec.VerdictLost, fmt.Sprintf("%s, silent to us and to %d witnesses", why, silent), true
	case s.LeaseExpired && s.Guard != GuardUnknown && in.Now-in.isolatedAt >= in.LeaseTTL+reconnectWait:
		return spec.VerdictLost, why + ", not heard for longer than its lease", true
	case cutOff:
		n.lastSeenRunning = in.Now
		return spec.VerdictUnreachable, why + ", cut off from us", true
	}
	switch { // no news is no reason to think better of it
	case n.graceExpired:
		return spec.VerdictAgentDown, why + ", the guard said that the agent is down", true
	case n.verdict == spec.VerdictLost || n.verdict == spec.VerdictAgentDown:
		return n.verdict, n.cause, false
	}
	return spec.VerdictUnreachable, why, true
}

// causeNeedsWrite tells whether a cause that is stored is to be replaced though the verdict stands: most changes of it are not worth a write.
func causeNeedsWrite(v spec.Verdict, stored, now string) bool {
	return v == spec.VerdictReady && stored != now || strings.Contains(stored, "cut off") != strings.Contains(now, "cut off")
}

// setVerdict takes a verdict and reports whether it has changed.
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

// evacuationCause says why pods may leave the node, empty when they may not.
func (n *node) evacuationCause(s *Signals, in *Input) string {
	switch {
	case !s.HasPods || n.inherited || n.verdict != spec.VerdictLost:
		return ""
	case n.graceExpired:
		return string(spec.VerdictAgentDown)
	}
	return string(spec.VerdictLost)
}

// applyBreaker guards against our own error, not against large outages. Once it holds it does so until enough of the nodes
// answer, until the loss is confirmed, or until somebody resumes: not until the window has passed, nor with the leader.
func (t *Tracker) applyBreaker(p *Plan, in *Input, lost map[string]string) {
	ready, up := 0, 0
	recent := map[string]bool{}      // also those without pods, which may have moved already
	hasPods, waiting := false, false // whether pods are on lost nodes, and on those that an isolated coordinator can't judge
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
				p.Check[s.Node] = min(p.Check[s.Node], 1) // the others need the answers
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
		t.frozen = fmt.Sprintf("%d of %d nodes lost, and this coordinator reaches only %d: the fault may be ours", len(recent), ready, up)
	case massLoss && !confirmed:
		t.frozen = fmt.Sprintf("%d of %d nodes lost, and fewer than half of the others confirm it", len(recent), ready)
	case t.isolated && (waiting || in.reachable == 0 && len(lost) > 0):
		t.frozen = fmt.Sprintf("this coordinator hears %d of %d other machines: the fault may be ours", in.reachable, in.machines)
	}
	if t.frozen != "" {
		t.frozenFor, t.readyAtFreeze = recent, ready
		p.Frozen = t.frozen
		p.Recheck = min(p.Recheck, in.Now+CheckInterval)
		return
	}
	t.frozenFor = nil
	if massLoss || len(lost) > 2 && 3*len(lost) > up+len(lost) { // also when it was frozen for long, or was another leader's
		p.MovesPerSecond = max(1, in.FreePods/5)
	}
	p.Evacuate = lost
}

// confirmed tells whether a loss is corroborated, or was before and nobody has heard the node since: each time a few others are asked.
func (t *Tracker) confirmed(s *Signals, in *Input) bool {
	n, now := t.nodes[s.Node], t.corroborated(s, in)
	n.confirmed = (n.confirmed || now) && !slices.ContainsFunc(s.Witnesses, func(w Witness) bool { return !w.Silent() })
	return n.confirmed || now
}

// corroborated tells whether at least half of the live members of other domains (of all, where there is one domain), or of as
// many as are asked and have answered, confirm that a node is silent, or whether its own machine has said so.
func (t *Tracker) corroborated(s *Signals, in *Input) bool {
	if s.Guard == GuardRefused || s.Guard.answered() {
		return true
	}
	others, all := 0, 0
	for i := range in.Nodes {
		o := &in.Nodes[i]
		if t.nodes[o.Node].verdict != spec.VerdictReady || o.Local && !s.Local { // it uses the same network as we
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
