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
	// Late is how old a renewal may be.
	Late = 1600 * time.Millisecond
	// NotReadyAfter is how long a node is unreachable before its pods show it.
	NotReadyAfter = 3 * time.Second
	// MaxLateness is how late the loop of this coordinator may be before it doubts itself.
	MaxLateness = 250 * time.Millisecond
	// TestEvery is how often a node that is in doubt is tested.
	TestEvery = 500 * time.Millisecond
	// returnSlack is how long a coordinator that has just begun to lead gives the agents to come back, while their guards
	// say that they run: they retry within 5 s. A large fleet takes longer: each that comes gives the others as long again, up to
	// returnMost, and as all shake hands at once the first comes the later, the more there are: returnEach for each that is away.
	returnSlack, returnEach, returnMost = 5 * time.Second, 5 * time.Millisecond, 2 * time.Minute
	// mostPatience bounds what patience there is with those who are heard late meanwhile.
	mostPatience = 10 * time.Second
	// mostAsked bounds how many members are asked to confirm a loss at a time. AnswerStands is for how long one that hears nothing need
	// not be asked again; what was said half as long again ago counts no more.
	mostAsked    = 15
	AnswerStands = 10 * time.Second
	// window is what the brake counts over.
	window = time.Minute
	// A node lost flapCount times within flapWindow is the last choice for new pods for flapFirst, doubling to flapMost.
	flapCount  = 3
	flapWindow = 10 * time.Minute
	flapFirst  = 2 * time.Minute
	flapMost   = 30 * time.Minute
)

// Guard is what came of asking a node's guard.
type Guard uint8

// The answers of a guard.
const (
	// GuardUnknown means that it was not asked yet.
	GuardUnknown Guard = iota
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
func (g Guard) answered() bool { return g >= GuardAgentRuns }

// Witness is what another member says of a node that it was asked about.
type Witness struct {
	Member, Domain string
	// Guard is what it heard of the guard; AgentAnswered whether one of its pings was answered.
	Guard         Guard
	AgentAnswered bool
	// At is when it said so.
	At time.Duration
}

// Stands tells whether the witness need not be asked again yet: it hears nothing, and has just said so.
func (w *Witness) Stands(now time.Duration) bool { return w.Silent() && now-w.At < AnswerStands }

// Outdated tells whether the witness has not been asked for long: others have their say.
func (w *Witness) Outdated(now time.Duration) bool { return now-w.At >= AnswerStands*3/2 }

// Silent reports whether the witness has heard nothing at all.
func (w *Witness) Silent() bool { return !w.AgentAnswered && !w.Guard.answered() }

// Signs are what is known of one node now.
type Signs struct {
	Node, Domain string
	// Local is whether the node is on this coordinator's own machine. A network fault can't explain its silence.
	Local bool
	// Up is whether its session is open. Heard is when the last sign of life came; zero when none did in this run.
	Up    bool
	Heard time.Duration
	// Comeback is how long the agent has still announced to be away.
	Comeback time.Duration
	// Member is the gossip's word: alive, dead, left; empty when it knows nothing.
	Member string
	// Guard is what our own test has brought; GuardUnknown before the first one since the node was last Ready.
	Guard Guard
	// Witnesses are the answers since the node was last Ready, the newest of each member.
	Witnesses []Witness
	// Asked is how many members have answered of those who were asked; -1 while not all have had their time. Who does not
	// answer says nothing.
	Asked int
	// Holds is whether any pod is bound to it that has not finished. It may be left out of a node that is InTime.
	Holds bool
	// LeaseOver is whether its lease is over by itself: its last acknowledgement, T and M have passed.
	LeaseOver bool
	// Stored is the verdict that is stored, StoredCause why it is so, StoredNotReady whether the node's pods are shown as not ready, and StoredFrozen
	// whether failover was frozen for its loss.
	Stored                       spec.Verdict
	StoredCause                  string
	StoredNotReady, StoredFrozen bool
}

// InTime tells whether the node is Ready whatever else is known of it.
func (s *Signs) InTime(now time.Duration) bool { return s.Up && s.Heard > 0 && now-s.Heard <= Late }

// Input is one look at the fleet.
type Input struct {
	Now time.Duration
	// Wall is the time to show.
	Wall time.Time
	// Lateness is how late this look comes.
	Lateness time.Duration
	// AgentGrace is how long pods of a node whose agent is down may stay, LeaseTTL how long a lease lasts.
	AgentGrace, LeaseTTL time.Duration
	Nodes                []Signs
	// FreePods is how many more pods the Ready nodes could take.
	FreePods int

	// up is how many of Nodes have a session.
	up int
	// machines counts the nodes on other machines, without those lost earlier. heard counts those of them that are in time, or whose machine
	// explains why they are not.
	machines, heard int
	// isolatedAt is the Tracker's.
	isolatedAt time.Duration
	// returned is when a node was heard for the first time under this leader last, zero for never.
	returned time.Duration
}

// Plan is what follows.
type Plan struct {
	// Status has what to store of each node of which it is something else.
	Status map[string]spec.NodeStatus
	// Test has the nodes to test, with how many witnesses to ask.
	Test map[string]int
	// Leave has the nodes that pods may leave, with the cause.
	Leave map[string]string
	// Flapping has the nodes that are the last choice for new pods for a while.
	Flapping map[string]bool
	// Frozen says why nothing may leave; empty when the brake is off.
	Frozen string
	// Reconnected is whether an isolated coordinator hears a node again.
	Reconnected bool
	// PerSecond bounds the moves a second after a mass loss; 0 means no bound.
	PerSecond int
	// Recheck is when to look again at the latest.
	Recheck time.Duration
}

// Tracker remembers what Decide has to know from one look to the next. The zero Tracker has seen nothing.
type Tracker struct {
	nodes map[string]*node
	begun bool
	// isolatedAt is when this coordinator last was isolated, or began. Silence from before proves nothing.
	isolatedAt time.Duration
	isolated   bool
	// returned is when a node was heard for the first time last.
	returned time.Duration
	frozen   string
	// held are the nodes whose loss froze failover, out of the number that was Ready.
	held    map[string]bool
	of      int
	resumed time.Duration // the brake stays off until then, and what was lost by then does not count after it
}

type node struct {
	verdict spec.Verdict
	since   time.Duration
	// wall is since, as shown.
	wall     time.Time
	heard    time.Duration // with what self-doubt has added
	cause    string
	notReady bool
	member   string
	// inherited is set while the verdict is that of the leader before: nothing leaves for that.
	inherited bool
	// graced is set on a node that is lost because its agent was down for too long.
	graced bool
	// ran is when others last found its agent running though it was not heard here.
	ran   time.Duration
	first time.Duration // when this tracker began to wait for it
	// returned is whether it was heard since.
	returned bool
	// unreachable is when it stopped being Ready.
	unreachable time.Duration
	lost        []time.Duration // times of losses with pods, within flapWindow
	counted     bool            // this absence is in lost
	flapUntil   time.Duration
	flapFor     time.Duration
	wasReady    time.Duration // when it was Ready last; negative for never
	confirmed   bool          // its loss was confirmed, and nobody has heard it since
}

// Timing is when a node that is not Ready was last heard, first suspected and judged, for the record of its failovers.
func (t *Tracker) Timing(name string) (heard, suspected, judged time.Duration, ok bool) {
	n := t.nodes[name]
	if n == nil || n.verdict == spec.VerdictReady {
		return 0, 0, 0, false
	}
	return n.heard, n.unreachable, n.since, true
}

// Resume lets a frozen failover go on: the brake stays off for a minute, and what is lost now does not count later. False
// when it is not frozen.
func (t *Tracker) Resume(now time.Duration) bool {
	if t.frozen == "" {
		return false
	}
	t.frozen, t.held, t.resumed, t.isolated, t.isolatedAt = "", nil, now+window, false, 0
	return true
}

// Decide looks at the fleet.
func (t *Tracker) Decide(in Input) Plan {
	p := Plan{
		Status: map[string]spec.NodeStatus{}, Test: map[string]int{}, Leave: map[string]string{}, Flapping: map[string]bool{},
		Recheck: in.Now + time.Second,
	}
	if !t.begun {
		t.begun, t.isolatedAt, t.nodes = true, in.Now, map[string]*node{}
	}
	p.Reconnected = t.hear(&in)
	lost := map[string]string{}
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := t.nodes[s.Node]
		verdict, cause := n.judge(s, &in)
		changed := n.set(verdict, cause, s, &in)
		n.notReady = n.notReadyNow(in.Now)
		// A write before may not have come to be.
		if changed || s.Stored != verdict || s.StoredNotReady != n.notReady || outdated(verdict, s.StoredCause, cause) {
			p.Status[s.Node] = n.status()
		}
		if verdict != spec.VerdictReady || !n.returned {
			p.Test[s.Node] = 3
			p.Recheck = min(p.Recheck, in.Now+TestEvery)
		} else {
			p.Recheck = min(p.Recheck, max(n.heard+Late, in.Now+time.Millisecond))
		}
		if why := n.leave(s, &in); why != "" {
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
	t.brake(&p, &in, lost)
	for i := range in.Nodes {
		s := &in.Nodes[i]
		held := t.held[s.Node]
		if _, writes := p.Status[s.Node]; writes || held != s.StoredFrozen {
			status := t.nodes[s.Node].status()
			status.Frozen = held
			p.Status[s.Node] = status
		}
	}
	return p
}

// hear takes the signs in and finds out whether this coordinator is isolated. It reports whether an isolated one hears a node again.
func (t *Tracker) hear(in *Input) (reconnected bool) {
	wasIsolated, quiet := t.isolated, in.Now-t.returned >= returnSlack
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := t.see(s, in)
		if s.Up {
			in.up++
		}
		inTime := s.InTime(in.Now)
		reconnected = reconnected || wasIsolated && inTime && n.verdict == spec.VerdictUnreachable
		switch {
		case s.Local:
		case inTime, s.Guard == GuardRefused, s.Guard == GuardAgentDown, s.Guard == GuardNothingLeft:
			in.machines++
			in.heard++
		case n.wasReady >= 0 && (n.verdict != spec.VerdictLost || t.lately(s.Node, n, in.Now)):
			in.machines++
		}
	}
	t.isolated = in.Now >= t.resumed && 2*in.heard < in.machines
	if t.isolated || in.Lateness > Late { // one that was suspended heard nobody either
		t.isolatedAt = in.Now
	}
	if reconnected && quiet {
		t.returned = in.Now
		for i := range in.Nodes {
			if s := &in.Nodes[i]; !s.InTime(in.Now) {
				t.nodes[s.Node].await(in)
			}
		}
	}
	in.returned, in.isolatedAt = t.returned, t.isolatedAt
	return reconnected
}

// lately reports whether the brake counts the node if it is lost: the loss is recent, or failover is frozen for it.
func (t *Tracker) lately(name string, n *node, now time.Duration) bool {
	return t.held[name] || n.since >= now-window && n.since > t.resumed
}

// await gives a node the time to come back that it has after a coordinator's start. Until then it is Ready if it was before.
func (n *node) await(in *Input) {
	n.first, n.heard, n.returned, n.inherited = in.Now, in.Now, false, true
	if n.verdict == spec.VerdictUnreachable {
		n.verdict, n.cause, n.notReady, n.since, n.wall = spec.VerdictReady, "", false, in.Now, in.Wall
	}
}

// see folds the signs in and doubts this coordinator first: nobody is late because we slept.
func (t *Tracker) see(s *Signs, in *Input) *node {
	n := t.nodes[s.Node]
	if n == nil {
		// Nobody is late because we have just begun to look.
		n = &node{
			verdict: s.Stored, cause: s.StoredCause, notReady: s.StoredNotReady, since: in.Now, wall: in.Wall, unreachable: in.Now, wasReady: -1,
			first: in.Now, heard: in.Now, inherited: true,
		}
		if s.Stored != "" && (s.Stored != spec.VerdictLost || s.StoredFrozen) {
			n.wasReady = in.Now // as the leader before said, or so lately that it had not decided, or when it froze failover
		}
		if s.StoredFrozen {
			if t.held == nil {
				t.held = map[string]bool{}
			}
			t.held[s.Node] = true
		}
		t.nodes[s.Node] = n
	}
	if s.Heard >= n.first && !n.returned {
		n.returned, t.returned = true, in.Now
	}
	n.heard = max(n.heard, s.Heard)
	if in.Lateness > MaxLateness {
		n.heard = min(in.Now, n.heard+in.Lateness)
	}
	n.member = s.Member
	return n
}

// patience is how much later than else a renewal may be, and a guard's answer be missing, while others come back: we are busy with them,
// and may not have heard what was said in time. There is none with a node that is dead to the gossip.
func (n *node) patience(s *Signs, in *Input) time.Duration {
	most := min(mostPatience, time.Duration(len(in.Nodes))*returnEach)
	if s.Member == "dead" || !n.othersCome(in, most) {
		return 0
	}
	return most
}

// othersCome tells whether a new leader still sees nodes come back: the last one came, or it began, no longer ago than pause.
func (n *node) othersCome(in *Input, pause time.Duration) bool {
	return in.Now-n.first < returnMost && in.Now-max(n.first, in.returned) < pause
}

// judge applies the table of verdicts.
func (n *node) judge(s *Signs, in *Input) (spec.Verdict, string) {
	ago := in.Now - n.heard
	awaited := n.othersCome(in, returnSlack+time.Duration(len(in.Nodes)-in.up)*returnEach)
	patience := n.patience(s, in)
	mayRun := s.Guard == GuardUnknown || s.Guard == GuardAgentRuns || s.Guard == GuardSilent && patience > 0 // as far as its guard says
	coming := ago <= Late || !n.returned && awaited && mayRun
	switch {
	case s.Up && ago <= Late+patience:
		n.inherited = false
		if s.Member == "dead" {
			return spec.VerdictReady, "the gossip calls it dead: is UDP blocked?"
		}
		return spec.VerdictReady, ""
	case n.inherited && n.verdict == spec.VerdictReady && coming:
		return spec.VerdictReady, n.cause // as it was
	case n.inherited && n.verdict != "" && n.verdict != spec.VerdictReady && s.Guard == GuardUnknown:
		return n.verdict, n.cause // nobody has been asked yet
	}
	verdict, cause, known := n.absent(s, in)
	n.inherited = n.inherited && !known
	n.graced = verdict == spec.VerdictAgentDown && in.Now-max(n.heard, n.ran, in.isolatedAt) >= in.AgentGrace && s.Comeback == 0
	if n.graced {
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

// absent applies it to a node that is not heard. known is false for a verdict that stands for want of news.
func (n *node) absent(s *Signs, in *Input) (v spec.Verdict, cause string, known bool) {
	why := "session down"
	if s.Up {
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
	case !cutOff && s.Guard == GuardSilent && (len(domains) >= 2 || s.Asked > 0 && silent >= s.Asked):
		return spec.VerdictLost, fmt.Sprintf("%s, silent to us and to %d witnesses", why, silent), true
	case s.LeaseOver && s.Guard != GuardUnknown && in.Now-in.isolatedAt >= in.LeaseTTL+returnSlack:
		return spec.VerdictLost, why + ", not heard for longer than its lease", true
	case cutOff:
		n.ran = in.Now
		return spec.VerdictUnreachable, why + ", cut off from us", true
	}
	switch { // no news is no reason to think better of it
	case n.graced:
		return spec.VerdictAgentDown, why + ", the guard said that the agent is down", true
	case n.verdict == spec.VerdictLost || n.verdict == spec.VerdictAgentDown:
		return n.verdict, n.cause, false
	}
	return spec.VerdictUnreachable, why, true
}

// outdated tells whether a cause that is stored is to be replaced though the verdict stands: most changes of it are not worth a write.
func outdated(v spec.Verdict, stored, now string) bool {
	return v == spec.VerdictReady && stored != now || strings.Contains(stored, "cut off") != strings.Contains(now, "cut off")
}

// set takes a verdict and reports whether it has changed.
func (n *node) set(v spec.Verdict, cause string, s *Signs, in *Input) bool {
	if v == spec.VerdictReady {
		n.wasReady = in.Now
		if n.counted && len(n.lost) >= flapCount {
			n.flapUntil = in.Now + n.flapFor
		}
		n.counted = false
	}
	n.confirmed = n.confirmed && v == spec.VerdictLost
	if v == n.verdict {
		n.cause = cause
		return false
	}
	if n.verdict == spec.VerdictReady || n.verdict == "" {
		n.unreachable = in.Now
	}
	if v == spec.VerdictLost && s.Holds && !n.counted {
		n.counted = true
		n.lost = append(slices.DeleteFunc(n.lost, func(at time.Duration) bool { return in.Now-at > flapWindow }), in.Now)
		if len(n.lost) < flapCount {
			n.flapFor = 0
		} else {
			n.flapFor = min(max(flapFirst, 2*n.flapFor), flapMost)
			n.flapUntil = in.Now + n.flapFor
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
		return n.notReady || now-n.unreachable >= NotReadyAfter
	}
	return false
}

func (n *node) status() spec.NodeStatus {
	return spec.NodeStatus{Verdict: n.verdict, Since: n.wall, Cause: n.cause, PodsNotReady: n.notReady, Member: n.member}
}

// leave says why pods may leave the node, empty when they may not.
func (n *node) leave(s *Signs, in *Input) string {
	switch {
	case !s.Holds || n.inherited || n.verdict != spec.VerdictLost:
		return ""
	case n.graced:
		return string(spec.VerdictAgentDown)
	}
	return string(spec.VerdictLost)
}

// brake guards against our own error, not against large outages. Once it holds it does so until enough of the nodes
// answer, until the loss is confirmed, or until somebody resumes: not until the window has passed, nor with the leader.
func (t *Tracker) brake(p *Plan, in *Input, lost map[string]string) {
	ready, up := 0, 0
	recent := map[string]bool{}    // also those without pods, which may have moved already
	holds, waiting := false, false // whether pods are on lost nodes, and on those that an isolated coordinator can't judge
	for i := range in.Nodes {
		s := &in.Nodes[i]
		n := t.nodes[s.Node]
		if n.verdict == spec.VerdictReady {
			up++
		}
		waiting = waiting || s.Holds && !s.Local && n.verdict == spec.VerdictUnreachable && n.notReady
		gone := n.verdict == spec.VerdictLost && !n.inherited || n.inherited && t.held[s.Node]
		switch {
		case gone && n.wasReady >= 0 && t.lately(s.Node, n, in.Now):
			recent[s.Node] = true
			holds = holds || s.Holds
			ready++
		case n.wasReady >= 0 && n.wasReady >= in.Now-window:
			ready++
		}
	}
	if t.held != nil {
		ready = max(ready, t.of)
	}
	mass := holds && len(recent) > 2 && 3*len(recent) > ready
	confirmed := true
	if mass {
		for i := range in.Nodes {
			switch s := &in.Nodes[i]; {
			case !recent[s.Node]:
			case t.confirmed(s, in):
				p.Test[s.Node] = min(p.Test[s.Node], 1) // the others need the answers
			default:
				confirmed = false
				p.Test[s.Node] = max(p.Test[s.Node], min(up, mostAsked))
			}
		}
	}
	t.frozen = ""
	switch {
	case in.Now < t.resumed:
	case mass && 2*up < ready:
		t.frozen = fmt.Sprintf("%d of %d nodes lost, and this coordinator reaches only %d: the fault may be ours", len(recent), ready, up)
	case mass && !confirmed:
		t.frozen = fmt.Sprintf("%d of %d nodes lost, and fewer than half of the others confirm it", len(recent), ready)
	case t.isolated && (waiting || in.heard == 0 && len(lost) > 0):
		t.frozen = fmt.Sprintf("this coordinator hears %d of %d other machines: the fault may be ours", in.heard, in.machines)
	}
	if t.frozen != "" {
		t.held, t.of = recent, ready
		p.Frozen = t.frozen
		p.Recheck = min(p.Recheck, in.Now+TestEvery)
		return
	}
	t.held = nil
	if mass || len(lost) > 2 && 3*len(lost) > up+len(lost) { // also when it was frozen for long, or was another leader's
		p.PerSecond = max(1, in.FreePods/5)
	}
	p.Leave = lost
}

// confirmed tells whether a loss is corroborated, or was before and nobody has heard the node since: each time a few others are asked.
func (t *Tracker) confirmed(s *Signs, in *Input) bool {
	n, now := t.nodes[s.Node], t.corroborated(s, in)
	n.confirmed = (n.confirmed || now) && !slices.ContainsFunc(s.Witnesses, func(w Witness) bool { return !w.Silent() })
	return n.confirmed || now
}

// corroborated tells whether at least half of the live members of other domains (of all, where there is one domain), or of as
// many as are asked and have answered, confirm that a node is silent, or whether its own machine has said so.
func (t *Tracker) corroborated(s *Signs, in *Input) bool {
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
	confirm, said := 0, 0
	for i := range s.Witnesses {
		if w := &s.Witnesses[i]; others == 0 || w.Domain != s.Domain {
			said++
			if w.Silent() {
				confirm++
			}
		}
	}
	if others > 0 {
		all = others
	}
	return all > 0 && 2*confirm >= max(min(all, mostAsked), said)
}
