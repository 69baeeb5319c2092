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
	// PartitionAfter is how long witnesses must fail to reach a node before it is Partitioned.
	PartitionAfter = 10 * time.Second
	// MoveAfter is how long a node must be Partitioned before its pods move.
	MoveAfter = 30 * time.Second
	// maxEvidenceGap is the longest allowed time between two surveys that confirm a cut. After a longer gap, the wait of
	// PartitionAfter starts again.
	maxEvidenceGap = 5 * time.Second
	// samplePerOutsider is how many random nodes a survey needs for each node outside the largest group. If a third of the mesh
	// is outside that group, only one sample in 400,000 contains none of those nodes. If a sample contains some, the next sample
	// is larger, up to the whole mesh.
	samplePerOutsider = 32
	// minSample is the number of random nodes in a survey if no node is known to be outside the largest group. The sample must be
	// large enough that most of its nodes are on the larger side of a cut.
	minSample = 16
	// The pause after a survey is pausePerQuestion for each question that it has asked, but at least minSurveyPause and at most
	// maxSurveyPause. There is no pause while a node waits for its verdict.
	minSurveyPause, maxSurveyPause, pausePerQuestion = time.Second, 30 * time.Second, 5 * time.Millisecond
	// surveySpeedup is the factor by which that pause is shortened if gossip reports a change.
	surveySpeedup = 6
)

// partitionState says how far a node is on the way to the verdict Partitioned. Surveys advance it:
//
//	connected ──▶ outside ──▶ cutOff ──▶ partitioned
//
// These are the main ways back:
//   - As soon as a witness of the largest group reaches the node, it is connected again.
//   - If the node stops renewing its lease, it is connected again, unless it is already partitioned (see interrupt).
//   - If the other nodes are no longer a majority, cutOff and partitioned fall back to outside (see withdraw).
//
// The code compares the states by their order.
type partitionState uint8

const (
	// connected means that no survey has found the node outside the largest group.
	connected partitionState = iota
	// outside means that the largest group has not reached the node. That is not enough for a verdict, because the group may be
	// too small, or its witnesses may be at fault.
	outside
	// cutOff means that the largest group is a majority, and that two of its witnesses have confirmed the cut.
	cutOff
	// partitioned means that the node has been cut off for PartitionAfter.
	partitioned
)

// partition is the state of one node in the surveys.
type partition struct {
	state partitionState
	// gossip describes the last failed gossip probe from or to the node. It is "" if there was none since a witness reached it.
	gossip string
	// reachedBy is the name of the last witness that has reached the node in a survey.
	reachedBy string
	// firstConfirmed and lastConfirmed are the times of the first and the latest survey that have confirmed the current cut.
	// firstConfirmed is 0 if no survey has.
	firstConfirmed, lastConfirmed time.Duration

	// These fields are set only in the state partitioned. since is when that state began, and evidence describes the cut for
	// users. mayMove is true if a survey has confirmed the cut at least MoveAfter later.
	since    time.Duration
	evidence string
	mayMove  bool
}

// load takes over the verdict Partitioned from an earlier leader, including the time that the node has already waited. That time
// depends on the earlier leader's clock, which may be wrong. Pods therefore move only after a new survey has confirmed the cut.
func (p *partition) load(stored *spec.NodeStatus, now time.Duration, wall time.Time) {
	if stored.Partition == "" {
		return
	}
	age := min(max(0, wall.Sub(stored.PartitionTime)), MoveAfter)
	*p = partition{state: partitioned, since: now - age, evidence: stored.Partition}
}

// interrupt handles a node that has stopped renewing its lease. The node may be down, so failed tests no longer say anything
// about the network. The confirmation of a cut must start again. A node that is already Partitioned keeps that verdict.
func (p *partition) interrupt() {
	p.firstConfirmed = 0
	p.mayMove = false
	if p.state != partitioned {
		p.state = connected
	}
}

// CutOff reports whether a majority of the nodes fails to reach this one. It is then the last choice as a witness.
func (n *Node) CutOff() bool { return n.partition.state >= cutOff }

// Partition returns the evidence for the verdict Partitioned, or "" if the node does not have it.
func (n *Node) Partition() string { return n.partition.evidence }

// MustEvacuate reports whether the node has been Partitioned for MoveAfter, and witnesses have confirmed the cut since then.
func (n *Node) MustEvacuate() bool { return n.partition.mayMove }

// Suspect records that the node suspect has not answered the gossip probes of the node reporter. Either of the two may be cut
// off, so the next survey includes both. Unknown names are ignored.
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

// hastenSurvey shortens the pause after the last survey, because gossip has reported a change. Without it, the change could go
// unnoticed for a long time: the surveys of a large, lasting cut have long pauses.
func (t *Tracker) hastenSurvey() { t.nextSurvey = min(t.nextSurvey, t.earliestSurvey) }

// suspect includes a node in the next survey of its mesh.
func (t *Tracker) suspect(n *Node) {
	if n.participates() {
		n.mesh.suspects.add(n)
		t.troubled.add(n.mesh)
	}
}

// NextSurvey returns a survey that is due, or nil. The caller must run it, and then pass it to FinishSurvey.
func (t *Tracker) NextSurvey(now time.Duration) *Survey {
	if t.surveying || now < t.nextSurvey || t.troubled.len() == 0 {
		return nil
	}
	m := t.troubled.items[t.random.IntN(t.troubled.len())]
	t.troubled.remove(m)
	t.surveying = true
	s := &Survey{mesh: m, started: now, total: m.participants.len()}
	for _, n := range t.sample(m) {
		s.nodes = append(s.nodes, &surveyed{
			node: n, name: n.Name, local: n.facts.Local, renewing: n.facts.Renewing,
			mayTest: n.facts.servesTests() && !n.facts.Local, missed: n.partition.state != connected, reachedBy: n.partition.reachedBy,
		})
	}
	m.suspects = set[*Node]{}
	return s
}

// sample returns the suspects of a mesh and some random nodes. Those that are most likely in the largest group come first.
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
	// majority means that one group is the largest, and the other nodes are at most a third.
	majority
	// noMajority means that the mesh has fallen into groups, and no verdict may follow.
	noMajority
)

// conclude returns the largest group, and what the survey has shown. The group is nil if no witness has answered.
func (s *Survey) conclude() (*group, conclusion) {
	if len(s.groups) == 0 {
		return nil, inconclusive
	}
	largest := slices.MaxFunc(s.groups, func(a, b *group) int { return s.count(a.has).remote - s.count(b.has).remote })
	outsiders := s.count(largest.excludes)
	// Shortly after a leader change, the only connected witnesses may all be in a small group. The nodes that none of them
	// reaches could then be the majority, so the survey must not conclude that there is none.
	ungrouped := s.count(func(n *surveyed) bool { return s.groupOf(n) == nil })
	mayMissMajority := len(s.groups) < maxGroups && 3*ungrouped.all >= 2*len(s.nodes)
	switch {
	case len(s.nodes) < min(s.total, samplePerOutsider*outsiders.all):
		return largest, inconclusive
	case largest.isMajority():
		return largest, majority
	case outsiders.all > 0 && !largest.outnumbers(outsiders) && !mayMissMajority:
		return largest, noMajority
	}
	return largest, inconclusive
}

// FinishSurvey records the result of a survey that has ended at now. If verdictsAllowed is false, no node becomes Partitioned. A
// cut is then reported as a split without a majority.
func (t *Tracker) FinishSurvey(s *Survey, now time.Duration, verdictsAllowed bool) {
	t.surveying = false
	largest, result := s.conclude()
	if result == majority && !verdictsAllowed && s.count(largest.excludes).all > 0 {
		result = noMajority
	}
	mayKeepVerdicts := result != noMajority && !s.hasTooManyVerdicts()
	// The mesh may have shrunk to one node, or to nodes on the leader's machine, which cannot be witnesses. No survey can then
	// reach any node, so a split would never end. Reset the nodes' states in that case.
	hasNoPeers := s.total < 2 || s.total == s.count(func(n *surveyed) bool { return n.local }).all
	waiting := false
	for _, one := range s.nodes {
		n := one.node
		before := n.partition.state
		if n.partition.state >= cutOff && !mayKeepVerdicts {
			n.partition.withdraw()
		}
		if largest != nil {
			judgeNode(one, largest, result, s.started, now)
		}
		if hasNoPeers {
			n.partition = partition{}
		}
		if n.partition.state != before {
			n.tests.hasten(now)
			t.list(n)
		}
		isFirstMiss := before == connected && n.partition.state == outside
		waiting = waiting || isFirstMiss || n.partition.state == cutOff
	}
	t.recordSplit(s, largest, result, now)
	pause := min(max(minSurveyPause, time.Duration(s.questions)*pausePerQuestion), maxSurveyPause)
	switch {
	case t.splits.has(s.mesh) && !s.mesh.split.confirmed():
		pause = min(pause, PartitionAfter/2)
	case waiting && largest != nil && result != noMajority:
		pause = 0
	}
	t.nextSurvey = now + pause
	t.earliestSurvey = now + max(minSurveyPause, pause/surveySpeedup)
}

// hasTooManyVerdicts reports whether the nodes that are cut off are no longer a small minority. This happens if other nodes are
// lost or deleted. It uses the nodes' states and not the survey's answers, because no witness may be left to answer.
func (s *Survey) hasTooManyVerdicts() bool {
	verdicts := s.count(func(n *surveyed) bool { return n.node.CutOff() })
	others := s.count(func(n *surveyed) bool { return !n.node.CutOff() })
	isWholeMesh := len(s.nodes) == s.total
	outnumbered := isWholeMesh && others.remote <= verdicts.remote
	return 3*verdicts.all > s.total || outnumbered
}

// withdraw takes a verdict back although no witness has reached the node.
func (p *partition) withdraw() {
	*p = partition{state: outside, gossip: p.gossip}
}

// judgeNode advances the state of one node after a survey that ran from started until now.
func judgeNode(one *surveyed, largest *group, result conclusion, started, now time.Duration) {
	n := one.node
	p := &n.partition
	if witness := largest.reachedBy[one]; witness != nil {
		*p = partition{reachedBy: witness.name}
		return
	}
	if p.state == outside && largest.has(one) && result != inconclusive {
		// The node is in the largest group, but no witness has reached it. It is that group's only witness, so no other node
		// could have tested it.
		p.state = connected
	}
	renewedThroughout := n.facts.Renewing && n.renewingSince <= started
	if !largest.excludes(one) || !renewedThroughout {
		return
	}
	p.state = max(p.state, outside)
	if !largest.confirmsCut(one) || result == noMajority {
		return
	}
	if p.firstConfirmed == 0 || started-p.lastConfirmed > maxEvidenceGap {
		p.firstConfirmed = now
	}
	p.lastConfirmed = now
	switch {
	case result != majority:
	case p.state == partitioned:
		p.mayMove = started-p.since >= MoveAfter
	case now-p.firstConfirmed >= PartitionAfter:
		p.state = partitioned
		p.since = now
		p.evidence = describeCut(n, largest.missedBy[one])
	default:
		p.state = cutOff
	}
}

func describeCut(n *Node, witnesses []*surveyed) string {
	gossip := n.partition.gossip
	switch {
	case n.facts.Member == "dead":
		gossip = "gossip reports it as dead"
	case gossip == "":
		gossip = "a test of its paths has failed"
	}
	return fmt.Sprintf("the witnesses %s get no answer from it, although it renews its lease; %s", listNames(namesOf(witnesses)), gossip)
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
	// since and last are the ends of the first and the last survey that found it.
	since, last time.Duration
	groups      string
	nodes       []string
}

func (s *split) confirmed() bool { return s.last-s.since >= PartitionAfter }

func (t *Tracker) recordSplit(s *Survey, largest *group, result conclusion, now time.Duration) {
	m := s.mesh
	hasOutsiders := slices.ContainsFunc(s.nodes, func(n *surveyed) bool { return n.node.partition.state != connected })
	switch {
	case result == noMajority && m.members.len() > 0:
		if !t.splits.has(m) {
			m.split.since = now
		}
		m.split.last = now
		m.split.groups = describeGroups(s, largest)
		m.split.nodes = namesOf(s.nodes)
		t.splits.add(m)
	case result == majority || !hasOutsiders:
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
		case n.local && largest.has(n): // it may be in every group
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

// Split describes the groups if a mesh has had no majority for PartitionAfter, and returns their nodes. Otherwise it returns "".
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
