package connectivity

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// PartitionAfter is how long other nodes must fail to reach a node's pods before it gets the
	// verdict Partitioned.
	PartitionAfter = 10 * time.Second
	// RecoverAfter is how long a node's pods must be reached without a failure. Its verdict then
	// ends, and its failures are forgotten.
	RecoverAfter = 15 * time.Second
	// ownTestTime is how long a node's own test has failed, at least, when the node reports that.
	// It counts towards PartitionAfter.
	ownTestTime = 4 * time.Second
	// MoveAfter is how long a node must be Partitioned before its pods move.
	MoveAfter = 30 * time.Second
	// maxEvidenceGap is the longest allowed time between two surveys (see Survey) that both find a
	// node unreachable. A longer gap does not count towards PartitionAfter.
	maxEvidenceGap = 5 * time.Second
	// samplePerOutsider sets the size of the random sample of nodes that a Survey tests. The sample
	// has this many nodes for each outsider, which is a node that the largest group can't reach. If
	// a third of the nodes are outsiders, only one sample in 400,000 contains none of them. If a
	// sample contains some, the next sample is larger, up to the whole mesh.
	samplePerOutsider = 32
	// minSample is the number of random nodes that a Survey tests if no node is known to be
	// unreachable. If the network has split, most nodes of the sample must be on the larger side.
	// The sample must be large enough for that.
	minSample = 16
	// pausePerQuestion sets the pause after a Survey. The pause grows by this time for each test
	// that the survey has run.
	// minSurveyPause is the lower limit of the pause, and maxSurveyPause is the upper limit.
	// There is no pause while a node seems unreachable but is not Partitioned yet.
	minSurveyPause, maxSurveyPause, pausePerQuestion = time.Second, 30 * time.Second, 5 * time.Millisecond
	// surveySpeedup is the factor by which the pause between two surveys is shortened if gossip
	// reports a change.
	surveySpeedup = 6
)

// partitionState says how far a node is on the way to the verdict Partitioned. Surveys advance it:
//
//	connected ──▶ outside ──▶ cutOff ──▶ partitioned
//
// These are the main ways back:
//   - If the largest group reaches the node for RecoverAfter, it is connected again (see recover).
//   - If the node stops renewing its lease, it is connected again, unless it is already partitioned
//     (see interrupt).
//   - If the other nodes are no longer a majority, cutOff and partitioned fall back to outside (see
//     withdraw).
//
// The code compares the states by their order.
type partitionState uint8

const (
	// connected means that no survey has found the node outside the largest group.
	connected partitionState = iota
	// outside means that the largest group has not reached the node. That is not enough for a
	// verdict, because the group may be too small, or its witnesses may be at fault.
	outside
	// cutOff means that the largest group is a majority, and that two of its nodes have confirmed
	// that they can't reach the node.
	// The node's own test can take their place.
	cutOff
	// partitioned means that the node has been cut off for PartitionAfter.
	partitioned
)

// partition is the state of one node in the surveys.
type partition struct {
	state partitionState
	// gossip describes the last failed gossip probe from or to the node. It is "" if no probe has
	// failed since a survey last reached the node.
	gossip string
	// reachedBy is the name of the node that last reached this node in a Survey.
	reachedBy string
	// badFor is the sum of the periods in which surveys have confirmed the fault.
	// lastConfirmed is when a Survey last did so. It is 0 outside such a period.
	badFor, lastConfirmed time.Duration
	// goodSince is when the node was first reached after its last failure, or 0.
	goodSince time.Duration
	// hostCut is true if the node's own address is unreachable too. hostMissed is when a Survey
	// last confirmed that.
	hostCut    bool
	hostMissed time.Duration

	// The following fields are set only in the state partitioned.
	// since is when that state began.
	// evidence tells users which nodes can't reach this node.
	// mayMove is true if a Survey has found the node still unreachable at least MoveAfter later.
	// Its pods may then move.
	since    time.Duration
	evidence string
	mayMove  bool
}

// load takes over the verdict Partitioned from an earlier leader, including the time that the node
// has already waited.
// That time depends on the earlier leader's clock, which may be wrong. Pods therefore move only
// after a new survey has confirmed that the node is still unreachable.
func (p *partition) load(stored *spec.NodeStatus, now time.Duration, wall time.Time) {
	if stored.Partition == "" {
		return
	}
	age := min(max(0, wall.Sub(stored.PartitionTime)), MoveAfter)
	hostCut := stored.Paths == nil || !stored.Paths.HostReached
	*p = partition{state: partitioned, since: now - age, evidence: stored.Partition, hostCut: hostCut, hostMissed: now}
}

// interrupt handles a node that has stopped renewing its lease. The node may be down, so failed
// tests no longer say anything about the network. Earlier confirmations that the node is
// unreachable are discarded. A Partitioned node keeps that verdict until it is Lost.
// Surveys do not count a Lost node, so its old verdict could be one too many when it returns.
func (p *partition) interrupt(isLost bool) {
	p.lastConfirmed = 0
	p.mayMove = false
	if p.state != partitioned || isLost {
		*p = partition{gossip: p.gossip, reachedBy: p.reachedBy}
	}
}

// blamed reports whether the node is Partitioned, or will be if its fault lasts.
func (n *Node) blamed() bool { return n.partition.state >= cutOff }

// CutOff reports whether a majority of the nodes fails to reach this node on any path. Such a node
// is the last choice for polls.
func (n *Node) CutOff() bool { return n.blamed() && n.partition.hostCut }

// Partition returns the evidence for the verdict Partitioned, or "" if the node does not have it.
func (n *Node) Partition() string { return n.partition.evidence }

// MustEvacuate reports whether the node's pods must move. That is the case if the node has been
// Partitioned for MoveAfter, and other nodes have then confirmed that they still can't reach it.
func (n *Node) MustEvacuate() bool { return n.partition.mayMove }

// Suspect records that the node suspect has not answered the gossip probes of the node reporter.
// Either of the two may be cut off, so the next survey includes both. Unknown names are ignored.
func (t *Tracker) Suspect(reporter, suspect string) {
	from, to := t.nodes[reporter], t.nodes[suspect]
	if from == nil || to == nil || from.CutOff() || !to.facts.Renewing {
		return
	}
	to.partition.gossip = "gossip probes to it fail, for example from " + reporter
	if to.CutOff() {
		return
	}
	if from.partition.gossip == "" {
		from.partition.gossip = "its own gossip probes fail, for example to " + suspect
	}
	t.suspect(from)
	t.suspect(to)
	t.hastenSurvey()
}

// hastenSurvey shortens the pause after the last survey, because gossip has reported a change.
// Without it, the change could go unnoticed for a long time: while many nodes stay unreachable,
// each survey runs many tests, and is followed by a long pause.
func (t *Tracker) hastenSurvey() { t.nextSurvey = min(t.nextSurvey, t.earliestSurvey) }

// suspect marks a node as possibly unreachable, so that the next Survey of its mesh tests it.
func (t *Tracker) suspect(n *Node) {
	if n.participates() {
		n.surveyedIn.suspects.add(n)
		t.troubled.add(n.surveyedIn)
	}
}

// NextSurvey returns a survey that is due, or nil. The caller must run it, and then pass it to
// FinishSurvey.
func (t *Tracker) NextSurvey(now time.Duration) *Survey {
	if t.surveying || now < t.nextSurvey || t.troubled.len() == 0 {
		return nil
	}
	m := t.troubled.items[t.random.IntN(t.troubled.len())]
	t.troubled.remove(m)
	t.surveying = true
	s := &Survey{mesh: m, started: now, total: m.participants.len()}
	for _, n := range t.sample(m) {
		aside := t.standsAside(n)
		s.nodes = append(s.nodes, &surveyed{
			node: n, name: n.Name, facts: n.facts, aside: aside, mayTest: n.facts.servesTests() && !aside && !n.facts.ForwardingFails,
			missed: n.partition.state != connected, reachedBy: n.partition.reachedBy,
		})
		s.FullSize = s.FullSize || n.tests.dropsLargePackets
	}
	m.suspects = set[*Node]{}
	return s
}

// sample returns the nodes that a Survey of the mesh tests: the possibly unreachable nodes, and
// some random ones. The nodes that are most likely in the largest group come first.
func (t *Tracker) sample(m *mesh) []*Node {
	var sample set[*Node]
	outsiders := 0
	for _, n := range m.suspects.items {
		sample.add(n)
		if known := t.nodes[n.partition.reachedBy]; m.participants.has(known) {
			sample.add(known)
		}
		if n.partition.state != connected {
			outsiders++
		}
	}
	for n := range m.participants.draw(t.random, max(minSample, samplePerOutsider*outsiders)) {
		sample.add(n)
	}
	doubt := func(n *Node) int {
		switch {
		case n.partition.state != connected:
			return 3
		case !n.facts.TestsPods:
			return 2
		case m.suspects.has(n):
			return 1
		}
		return 0
	}
	nodes := slices.Collect(sample.draw(t.random, sample.len()))
	slices.SortStableFunc(nodes, func(a, b *Node) int { return cmp.Compare(doubt(a), doubt(b)) })
	return nodes
}

// conclusion is what a survey has shown about a whole mesh.
type conclusion uint8

const (
	// inconclusive means that the sample was too small, or that answers are missing.
	inconclusive conclusion = iota
	// majority means that one group of connected nodes is the largest, and at most a third of the
	// nodes are outside that group.
	majority
	// noMajority means that the nodes have split into groups, and no group is a majority. No node
	// may then become Partitioned.
	noMajority
)

// conclude returns the largest group, and what the survey has shown. The group is empty if no
// witness has answered.
func (s *Survey) conclude() (*group, conclusion) {
	if len(s.groups) == 0 {
		return &group{}, inconclusive
	}
	largest := slices.MaxFunc(s.groups, func(a, b *group) int { return s.count(a.has).remote - s.count(b.has).remote })
	outsiders := s.count(largest.excludes)
	// Shortly after a leader change, only a few nodes have reconnected and can run tests. They may
	// all be in a small group. The nodes that they can't reach could then be the majority, so the
	// survey must not conclude that no majority exists.
	ungrouped := s.count(func(n *surveyed) bool { return s.groupOf(n) == nil && !n.facts.ForwardingFails })
	mayMissMajority := len(s.groups) < maxGroups && 3*ungrouped.all >= 2*len(s.nodes)
	switch {
	case len(s.nodes) < min(s.total, samplePerOutsider*outsiders.all):
		return largest, inconclusive
	case largest.isMajority():
		return largest, majority
	case outsiders.all > 0 && !largest.mayBeMajority() && !mayMissMajority:
		return largest, noMajority
	}
	return largest, inconclusive
}

// FinishSurvey records the result of a survey that has just ended.
func (t *Tracker) FinishSurvey(s *Survey, now time.Duration) {
	t.surveying = false
	largest, result := s.conclude()
	// The mesh may have shrunk to one node, or to nodes that stand aside. No survey can then reach
	// any node, so a recorded network split would never end. Reset the nodes' states in that case.
	hasNoPeers := s.total < 2 || s.total == s.count(func(n *surveyed) bool { return n.aside }).all
	before := make([]partitionState, len(s.nodes))
	for i, one := range s.nodes {
		before[i] = one.node.partition.state
		s.judgeNode(one, largest, result, now)
		if hasNoPeers {
			one.node.partition = partition{}
		}
	}
	s.limitBlame(result)
	waiting, recovering := false, false
	for i, one := range s.nodes {
		n := one.node
		p := &n.partition
		if p.state != before[i] {
			n.tests.hasten(now)
		}
		n.tests.update(func(record *spec.NodePaths) { record.HostReached = p.state == partitioned && !p.hostCut })
		t.list(n)
		isFirstMiss := before[i] == connected && p.state == outside
		waiting = waiting || isFirstMiss || p.state == cutOff
		recovering = recovering || p.goodSince != 0
	}
	t.recordSplit(s, largest, result, now)
	pause := min(max(minSurveyPause, time.Duration(s.questions)*pausePerQuestion), maxSurveyPause)
	switch {
	case t.splits.has(s.mesh) && !s.mesh.split.confirmed():
		pause = min(pause, PartitionAfter/2)
	case waiting && len(s.groups) > 0 && result != noMajority:
		pause = 0
	case recovering:
		pause = min(pause, RecoverAfter/3)
	}
	t.nextSurvey = now + pause
	t.earliestSurvey = now + max(minSurveyPause, pause/surveySpeedup)
}

// limitBlame withdraws verdicts unless the blamed nodes are a small minority. It begins with the
// nodes that are reached again.
func (s *Survey) limitBlame(result conclusion) {
	if s.hasTooManyVerdicts() {
		for _, one := range s.nodes {
			if one.node.partition.goodSince != 0 {
				one.node.partition = partition{}
			}
		}
	}
	if result != noMajority && !s.hasTooManyVerdicts() {
		return
	}
	for _, one := range s.nodes {
		if one.node.blamed() {
			one.node.partition.withdraw()
		}
	}
}

// hasTooManyVerdicts reports whether the nodes that are cut off are no longer a small minority.
// This happens if other nodes are lost or deleted. It uses the nodes' states and not the survey's
// answers, because there may be no node left that can run a test.
func (s *Survey) hasTooManyVerdicts() bool {
	verdicts := s.count(func(n *surveyed) bool { return n.node.blamed() })
	others := s.count(func(n *surveyed) bool { return !n.node.blamed() })
	isWholeMesh := len(s.nodes) == s.total
	outnumbered := isWholeMesh && others.remote <= verdicts.remote
	return 3*verdicts.all > s.total || outnumbered
}

// withdraw takes a node back from the state cutOff or partitioned to the state outside, although
// the node is still unreachable. It is called when the other nodes are no longer a majority.
func (p *partition) withdraw() {
	*p = partition{state: outside, gossip: p.gossip}
}

// judgeNode updates the partitionState of one node at the end of the survey.
func (s *Survey) judgeNode(one *surveyed, largest *group, result conclusion, now time.Duration) {
	n := one.node
	p := &n.partition
	renewedThroughout := n.facts.Renewing && n.renewingSince <= s.started
	switch {
	case n.facts.ForwardingFails, largest.excludes(one):
		if renewedThroughout {
			s.judgeFailure(one, largest, result, now)
		}
	case largest.reachedBy[one] != nil:
		p.recover(largest.reachedBy[one].name, now)
	case largest.hostAnswers[one]: // no witness can judge its pod network
		p.recover("", now)
	case p.state == outside && result != inconclusive && largest.has(one):
		// The node is the only one of the largest group that can run tests, so no other node could
		// have reached it.
		*p = partition{}
	}
}

// recover records that a witness has reached the node. A link may open for just a moment, so
// earlier failures count until RecoverAfter has passed without another one.
func (p *partition) recover(witness string, now time.Duration) {
	if p.goodSince == 0 {
		p.goodSince = now
	}
	hasFailed := p.state == partitioned || p.badFor > 0
	if !hasFailed || now-p.goodSince >= RecoverAfter {
		*p = partition{}
	}
	if p.state == cutOff {
		p.state = outside
	}
	p.reachedBy = witness
	p.lastConfirmed = 0
	p.mayMove = false
}

// judgeFailure handles a node that the largest group has missed, or whose own test fails. Either
// can lead to the verdict, but only witnesses can make pods move.
func (s *Survey) judgeFailure(one *surveyed, largest *group, result conclusion, now time.Duration) {
	n := one.node
	p := &n.partition
	p.state = max(p.state, outside)
	p.goodSince = 0
	witnessed := largest.confirmsCut(one)
	confirmed := witnessed || n.facts.ForwardingFails
	if !confirmed || result == noMajority {
		return
	}
	if p.lastConfirmed != 0 && s.started-p.lastConfirmed <= maxEvidenceGap {
		p.badFor += now - p.lastConfirmed
	}
	if one.facts.ForwardingFails {
		p.badFor = max(p.badFor, ownTestTime+now-s.started)
	}
	p.lastConfirmed = now
	p.judgeHost(witnessed && largest.excludesHost(one), now)
	switch {
	case result != majority && !n.facts.ForwardingFails:
	case p.state == partitioned:
		p.mayMove = witnessed && result == majority && s.started-p.since >= MoveAfter
		// The node's own test may fail after the witnesses. It names the cause more exactly.
		if n.facts.ForwardingFails {
			p.evidence = s.describeCut(n, nil)
		}
	case p.badFor >= PartitionAfter:
		p.state = partitioned
		p.since = now
		p.evidence = s.describeCut(n, largest.missedBy[one])
	default:
		p.state = cutOff
	}
}

// judgeHost records whether the witnesses have missed the node's own address too.
func (p *partition) judgeHost(isMissed bool, now time.Duration) {
	if !isMissed {
		p.hostCut = p.hostCut && now-p.hostMissed < RecoverAfter
		return
	}
	// The pods with hostNetwork have served until now, so their wait for MoveAfter only begins.
	// mayMove does not show that the wait is over, because a takeover or a late renewal clears it.
	waitIsOver := p.state == partitioned && now-p.since >= MoveAfter
	if !p.hostCut && waitIsOver {
		p.since = now
		p.mayMove = false
	}
	p.hostCut = true
	p.hostMissed = now
}

func (s *Survey) describeCut(n *Node, witnesses []*surveyed) string {
	names := listNames(namesOf(witnesses))
	gossip := n.partition.gossip
	switch {
	case n.facts.ForwardingFails:
		return "its own test shows that it does not forward the packets of pods: allow them in the forward chain of its firewall"
	case !n.partition.hostCut && n.tests.dropsLargePackets:
		return fmt.Sprintf("its pod network drops large packets of the witnesses %s: lower the MTU of its network card", names)
	case !n.partition.hostCut:
		return fmt.Sprintf("its pod network does not answer the witnesses %s: allow %s", names, podNetworkRule(s.Mode))
	case n.facts.Member == "dead":
		gossip = "gossip reports it as dead"
	case gossip == "":
		gossip = "a test of its paths has failed"
	}
	return fmt.Sprintf("it reaches the coordinator, but does not answer the witnesses %s; %s", names, gossip)
}

func namesOf(nodes []*surveyed) []string {
	names := make([]string, len(nodes))
	for i, n := range nodes {
		names[i] = n.name
	}
	return names
}

// split describes a mesh that has fallen into groups without a majority.
type split struct {
	// since is the end time of the first survey that found the split.
	// last is the end time of the latest survey that found it.
	since, last time.Duration
	groups      string
	nodes       []string
}

func (s *split) confirmed() bool { return s.last-s.since >= PartitionAfter }

func (t *Tracker) recordSplit(s *Survey, largest *group, result conclusion, now time.Duration) {
	m := s.mesh
	hasOutsiders := slices.ContainsFunc(s.nodes, func(n *surveyed) bool { return n.node.partition.state != connected })
	// If only the pod network fails, or if nothing has ever worked, the condition NetworkBlocked
	// says more: it names the ports.
	isSplit := result == noMajority && slices.ContainsFunc(s.nodes, func(n *surveyed) bool {
		return largest.excludesHost(n) && n.node.wasReached
	})
	switch {
	case isSplit && m.members.len() > 0:
		if !t.splits.has(m) {
			m.split.since = now
		}
		m.split.last = now
		m.split.groups = describeGroups(s, largest)
		m.split.nodes = namesOf(s.nodes)
		t.splits.add(m)
	case result != inconclusive || !hasOutsiders:
		t.splits.remove(m)
	}
	if t.splits.has(m) {
		t.troubled.add(m)
	}
}

func describeGroups(s *Survey, largest *group) string {
	byGroup := map[*group][]string{}
	for _, n := range s.nodes {
		switch {
		// Leave out a node on the leader's machine, because every group may reach it.
		case n.aside && largest.has(n):
		case largest.has(n):
			byGroup[largest] = append(byGroup[largest], n.name)
		case largest.excludes(n):
			g := s.groupOf(n) // nil for the nodes whose groups were not explored
			byGroup[g] = append(byGroup[g], n.name)
		}
	}
	var groups []string
	for _, names := range byGroup {
		groups = append(groups, "("+listNames(names)+")")
	}
	slices.Sort(groups)
	return "The nodes have fallen into groups that can't reach each other: " + strings.Join(groups, ", ")
}

// Split describes the groups if a mesh has had no majority for PartitionAfter, and returns their
// nodes. Otherwise it returns "".
func (t *Tracker) Split() (groups string, nodes []string) {
	var texts []string
	for _, m := range t.splits.items {
		if m.split.confirmed() {
			texts = append(texts, m.split.groups)
			nodes = append(nodes, m.split.nodes...)
		}
	}
	slices.Sort(texts)
	return strings.Join(texts, ". "), nodes
}
