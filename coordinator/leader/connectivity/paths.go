package connectivity

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// minRoundInterval is the usual time between two rounds of a healthy node. A round tests all
	// network paths to the node.
	// roundIntervalPerNode times the number of nodes is the interval in a large cluster, so that
	// the leader's work stays constant. That is 5 minutes with 5,000 nodes.
	minRoundInterval, roundIntervalPerNode = 30 * time.Second, 60 * time.Millisecond
	// blockedSpeedup is how much more often a node with a blocked path is tested, because a person
	// may be waiting for the result.
	blockedSpeedup = 3
	// retryInterval is the pause before a node's paths are tested again. It applies if a path could
	// not be tested, or has failed too few times to count as blocked.
	retryInterval = time.Second
	// failuresToBlock is how many tests in a row a path must fail before it counts as blocked. One
	// failure is not enough: with 20% packet loss, a working path fails one test in fifty.
	failuresToBlock = 3
	// startupRounds limits the quick retries for a path that could not be tested. They apply only
	// to the first rounds of a session, because an agent starts its gossip and its pod network
	// after it has connected.
	startupRounds = 5
	// startupTime limits the same retries by the age of the session. In a large fleet, a node waits
	// much longer for its first round. Its agent has started by then, so a retry would find nothing
	// new, and would delay the first rounds of other nodes.
	startupTime = 15 * time.Second
	// maxTimeAlone applies if no other node is available to test the paths to a node. It is how
	// long the earlier results from other nodes are kept in that case. After a leader change, the
	// other nodes may simply not have reconnected yet.
	maxTimeAlone = 15 * time.Second
	// roundWitnesses is the usual number of witnesses in a Round. A witness is another node that
	// tests the paths to the node.
	roundWitnesses = 3
	// maxFailingWitnesses limits how many of the witnesses that failed to reach a node are asked
	// again in the node's next Round.
	maxFailingWitnesses = 2
)

// Round is one test of all paths of a healthy node. The leader fills in the results, and passes it
// to Tracker.FinishRound. A result stays empty if there was no answer.
type Round struct {
	Node string
	// Paths has the paths that the witnesses test. The leader tests them too, except for the pod
	// network.
	Paths     []spec.NodePath
	Witnesses []string
	// TestCoordinator is true if the node must also test the leader's TCP gossip port. Nodes use
	// that port to join the gossip.
	TestCoordinator bool

	FromCoordinator, ToCoordinator spec.NodePathReport
	// FromWitnesses contains the report of each witness, in the same order as Witnesses.
	FromWitnesses []spec.NodePathReport
	Ports         Ports

	// Result is set by Tracker.FinishRound.
	Result Result

	node    *Node
	session int64
	series  []*series
	// wasUnavailable is Facts.Unavailable at the start of the round.
	wasUnavailable bool
}

// Result is what is known about a node's paths after a Round.
type Result struct {
	Session int64
	// Settled is false if a path must be tested again soon.
	Settled bool
	// PodsTested is true if a witness has tested the pod network.
	PodsTested bool
	// Message describes the blocked paths. It is empty if there are none.
	Message string
}

// series contains the recent results of one machine's tests of the paths to or from one node.
type series struct {
	// witness is the other node that runs the tests. It is nil if the leader or the tested node
	// itself runs them.
	witness *Node
	paths   map[spec.NodePath]streak
}

// streak describes the latest results on one path.
type streak struct {
	// outcome is the result of the last test of the path. If it is PathUntested, the counts below
	// were not changed.
	outcome spec.NodePathOutcome
	// failures counts the failed tests since the last success.
	// repeats counts how many of the latest failures in a row had the outcome lastFailure.
	failures, repeats int
	lastFailure       spec.NodePathOutcome
}

func (s streak) failed() bool {
	return s.outcome != spec.PathUntested && s.outcome != spec.PathAnswered
}

func (s *series) add(report *spec.NodePathReport) {
	if s.paths == nil {
		s.paths = map[spec.NodePath]streak{}
	}
	for _, path := range spec.AllNodePaths {
		st := s.paths[path]
		st.outcome = report.Outcome(path)
		switch {
		case st.outcome == spec.PathAnswered:
			st = streak{outcome: spec.PathAnswered}
		case st.failed() && st.outcome == st.lastFailure:
			st.failures++
			st.repeats++
		case st.failed():
			st.failures++
			st.repeats = 1
			st.lastFailure = st.outcome
		}
		s.paths[path] = st
	}
}

func (s *series) answers() (n int) {
	for _, st := range s.paths {
		if st.outcome == spec.PathAnswered {
			n++
		}
	}
	return n
}

// pathTests is the state of the regular tests (see Round) of the network paths to one node.
type pathTests struct {
	// record is nil before the first result. It is replaced, never modified.
	record *spec.NodePaths
	due    time.Duration
	// busy is true from the moment at which a round is queued until its end.
	busy bool
	// rounds counts the finished rounds of the current session.
	rounds int
	// sessionBegan is when the leader first saw the current session.
	sessionBegan time.Duration
	// aloneSince is the time since which no other node has been available to test this node. It is
	// 0 if one took part in the last round.
	aloneSince time.Duration

	fromCoordinator, toCoordinator series
	// witnesses has the results of the witnesses that the next round asks again.
	witnesses []*series
	// unreached contains the paths on which all other nodes in the last round failed to reach this
	// node.
	unreached []spec.NodePath
	// dropsLargePackets is true if the pod network passed only small packets in the last round, for
	// each witness that reached it.
	dropsLargePackets bool
	// guardRefused is true if the leader's last connection to the node's guard process was refused.
	guardRefused bool
	// leaderIsCutOff is true if the other nodes could not reach the leader's own machine in the
	// last round. The record then omits the paths from and to the leader, because their failure is
	// not this node's fault.
	leaderIsCutOff bool
	// leaderDropsLargePackets is the same for the paths that pass only small packets.
	leaderDropsLargePackets bool
}

// Paths returns what the tests of the node's paths have found, or nil. It returns the same pointer
// for as long as the content is unchanged.
func (n *Node) Paths() *spec.NodePaths { return n.tests.record }

func (p *pathTests) load(stored *spec.NodePaths) {
	p.record = stored
	for _, path := range spec.AllNodePaths {
		if p.isBlocked(path, spec.FromNodes) {
			p.unreached = append(p.unreached, path)
		}
	}
}

// restart discards the recent results, because the node has a new session. The agent may use other
// ports now, and tests that failed while it was away must not count.
func (p *pathTests) restart(now time.Duration) {
	p.rounds = 0
	p.sessionBegan = now
	p.fromCoordinator = series{}
	p.toCoordinator = series{}
	p.witnesses = nil
	p.hasten(now)
}

func (p *pathTests) hasten(now time.Duration) { p.due = min(p.due, now) }

func (p *pathTests) blocked() []spec.BlockedNodePath {
	if p.record == nil {
		return nil
	}
	return p.record.Blocked
}

// find returns the recorded entry for a path in one of the directions, or nil.
func (p *pathTests) find(path spec.NodePath, directions ...spec.NodePathDirection) *spec.BlockedNodePath {
	for i, blocked := range p.blocked() {
		if blocked.Path == path && slices.Contains(directions, blocked.Direction) {
			return &p.record.Blocked[i]
		}
	}
	return nil
}

// isBlocked reports whether a path is so blocked that not even small packets get an answer. A path
// that drops only large packets does not count, because polls send only small ones.
func (p *pathTests) isBlocked(path spec.NodePath, direction spec.NodePathDirection) bool {
	blocked := p.find(path, direction)
	return blocked != nil && !blocked.Outcome.Reached()
}

// update applies a change to a copy of the record, and stores the copy if it differs. If the record
// would be empty, it is set to nil. That is the case for the only node of a cluster, for example.
func (p *pathTests) update(change func(*spec.NodePaths)) {
	next := &spec.NodePaths{}
	if p.record != nil {
		*next = *p.record
	}
	change(next)
	if next.Mesh == "" && len(next.Blocked) == 0 && !next.HostReached {
		next = nil
	}
	if !next.Equal(p.record) {
		p.record = next
	}
}

func (t *Tracker) queueRound(n *Node, now time.Duration) {
	if n.facts.Session != 0 && !n.tests.busy && now >= n.tests.due {
		n.tests.busy = true
		t.dueRounds = append(t.dueRounds, n)
	}
}

// NextRound returns the round that has been due for the longest time, or nil. The caller must pass
// it to FinishRound.
func (t *Tracker) NextRound(now time.Duration) *Round {
	for len(t.dueRounds) > 0 {
		n := t.dueRounds[0]
		t.dueRounds = t.dueRounds[1:]
		if n.facts.Session != 0 {
			return t.newRound(n, now)
		}
		n.tests.busy = false
	}
	return nil
}

func (t *Tracker) newRound(n *Node, now time.Duration) *Round {
	n.tests.due = now + t.roundInterval()
	r := &Round{
		Node: n.Name, Paths: []spec.NodePath{spec.PathGuard, spec.PathGossipUDP, spec.PathGossipTCP},
		TestCoordinator: n.facts.HasGossipPort && !n.facts.Local, node: n, session: n.facts.Session, wasUnavailable: n.facts.Unavailable,
	}
	if n.facts.PodsTestable {
		r.Paths = append(r.Paths, spec.PathPodNetwork)
	}
	add := func(s *series) {
		if s.witness != n && t.testers.has(s.witness) && !slices.Contains(r.Witnesses, s.witness.Name) {
			r.Witnesses = append(r.Witnesses, s.witness.Name)
			r.series = append(r.series, s)
		}
	}
	for _, s := range n.tests.witnesses {
		add(s)
	}
	// In the first round of a session, ask the nodes again that failed to reach this node earlier.
	// Take their names from the stored record, because the results in memory do not survive a new
	// session or a leader change.
	if n.tests.rounds == 0 {
		for _, blocked := range n.tests.blocked() {
			for _, name := range blocked.Witnesses {
				add(&series{witness: t.nodes[name]})
			}
		}
	}
	// Two nodes that no other has reached may be a site of their own. They must find each other,
	// even if both are blamed by now.
	if t.loners.has(n) && n.partition.state != connected {
		for other := range t.loners.draw(t.random, 2) {
			if other != n && other.facts.servesTests() && !other.facts.Local && !slices.Contains(r.Witnesses, other.Name) {
				r.Witnesses = append(r.Witnesses, other.Name)
				r.series = append(r.series, &series{witness: other})
			}
		}
	}
	want := max(roundWitnesses, len(r.Witnesses)+1)
	for witness := range t.testers.draw(t.random, want+1) {
		if len(r.Witnesses) < want {
			add(&series{witness: witness})
		}
	}
	r.FromWitnesses = make([]spec.NodePathReport, len(r.Witnesses))
	return r
}

func (t *Tracker) roundInterval() time.Duration {
	return max(minRoundInterval, time.Duration(len(t.nodes))*roundIntervalPerNode)
}

// FinishRound records the results of a round.
func (t *Tracker) FinishRound(r *Round, now time.Duration) {
	n := r.node
	p := &n.tests
	p.busy = false
	if n.removed {
		return
	}
	for i, s := range r.series {
		if r.FromWitnesses[i].Reached() {
			t.link(s.witness, n, r.FromWitnesses[i].PodNetwork.Reached())
		}
	}
	// Count failures only if the node has kept its session throughout the round. If the machine has
	// just died, all its paths fail. If they were recorded as blocked, the leader would no longer
	// take the node's silence as a sign of its loss (see Evidence.SilenceIsVoid). That would delay
	// the failover.
	if n.facts.Session != r.session {
		return
	}
	p.rounds++
	if len(r.series) > 0 {
		p.aloneSince = 0
	} else if p.aloneSince == 0 {
		p.aloneSince = now
	}
	p.guardRefused = r.FromCoordinator.Guard == spec.PathRefused
	leaderHasOtherNode := !n.facts.Local && t.liveLocal.len() > 0
	p.leaderIsCutOff = leaderHasOtherNode && t.liveLocal.items[0].CutOff()
	p.leaderDropsLargePackets = leaderHasOtherNode && t.liveLocal.items[0].tests.dropsLargePackets
	p.fromCoordinator.add(&r.FromCoordinator)
	p.toCoordinator.add(&r.ToCoordinator)
	for i, s := range r.series {
		s.add(&r.FromWitnesses[i])
		t.followUp(n, s, &r.FromWitnesses[i], now)
	}
	j := judgeRound(r, now)
	p.unreached = j.unreached
	p.dropsLargePackets = slices.Contains(j.unreached, spec.PathPodNetwork) &&
		slices.ContainsFunc(r.FromWitnesses, func(w spec.NodePathReport) bool { return w.PodNetwork == spec.PathSmallOnly })
	p.witnesses = j.witnessesToKeep()
	message := describeBlocked(j.blocked, r.Ports)
	p.update(func(record *spec.NodePaths) {
		record.Blocked = j.blocked
		record.Message = message
	})
	mayBeStarting := p.rounds < startupRounds && now-p.sessionBegan < startupTime
	r.Result = Result{Session: r.session, Settled: true, Message: message}
	// Until the node's own test passes, a refused connection counts as an answer. But a witness
	// that does not know the new node yet refuses the connection itself. So only the next round
	// proves that the pod network works.
	r.Result.PodsTested = !r.wasUnavailable &&
		slices.ContainsFunc(r.FromWitnesses, func(w spec.NodePathReport) bool { return w.PodNetwork != spec.PathUntested })
	switch {
	case j.unconfirmed, j.untested && mayBeStarting:
		r.Result.Settled = false
		p.due = min(p.due, now+retryInterval)
	case len(j.blocked) > 0:
		p.due = min(p.due, now+t.roundInterval()/blockedSpeedup)
	}
}

// followUp schedules further tests after another node, the witness, has tested n. If the witness
// has missed the pods of n, n is included in the next Survey. The paths to the witness itself may
// also be tested again.
func (t *Tracker) followUp(n *Node, s *series, report *spec.NodePathReport, now time.Duration) {
	if answerOf(report, &s.witness.facts, &n.facts).failed() {
		t.suspect(n)
	}
	// If a path has failed for the first time, the fault may be at the node that ran the test (the
	// witness).
	// Test the paths to the witness soon, to find out.
	newFailure := slices.ContainsFunc(spec.AllNodePaths, func(path spec.NodePath) bool {
		st := s.paths[path]
		known := slices.Contains(s.witness.tests.unreached, path) || n.tests.find(path, spec.FromNodes, spec.FromSomeNodes) != nil
		return st.failed() && st.failures == 1 && !known
	})
	// When the first node of a cluster joined, no other node could test it. If this witness is such
	// a node, test it again, because a second node exists now.
	neverTested := !s.witness.wasReached && len(s.witness.tests.unreached) == 0 && n.tests.rounds == 1
	if newFailure || neverTested {
		s.witness.tests.hasten(now)
	}
}

// judgement contains the conclusions from one Round, such as the paths that count as blocked.
type judgement struct {
	round     *Round
	blocked   []spec.BlockedNodePath
	unreached []spec.NodePath
	// failing contains the results of the nodes whose tests have failed. It omits a node if the
	// fault is in that node's own network.
	failing []*series
	// unconfirmed is true if a path has failed, but too few times to count as blocked.
	// untested is true if the result for a path is missing.
	unconfirmed, untested bool
}

func judgeRound(r *Round, now time.Duration) *judgement {
	j := &judgement{round: r}
	p := &r.node.tests
	// If no other node has been available to test this node for maxTimeAlone, assume that no other
	// nodes exist.
	// The paths from other nodes then don't matter.
	isAlone := p.aloneSince != 0 && now-p.aloneSince > maxTimeAlone
	for _, path := range r.Paths {
		if path != spec.PathPodNetwork && !p.leaderIsCutOff {
			j.judgeTester(path, spec.FromCoordinator, p.fromCoordinator.paths[path])
		}
		if !isAlone {
			j.judgeWitnesses(path)
		}
	}
	if r.TestCoordinator && !p.leaderIsCutOff {
		j.judgeTester(spec.PathGossipTCP, spec.ToCoordinator, p.toCoordinator.paths[spec.PathGossipTCP])
	}
	return j
}

// judgeTester decides whether a path between the leader and the node is blocked. Only one machine
// tests such a path.
func (j *judgement) judgeTester(path spec.NodePath, direction spec.NodePathDirection, st streak) {
	previous := j.round.node.tests.find(path, direction)
	switch {
	case st.outcome == spec.PathUntested:
		j.untested = true
		j.keep(previous)
	case st.outcome == spec.PathSmallOnly && j.round.node.tests.leaderDropsLargePackets:
	case st.failed():
		j.judgeFailure(spec.BlockedNodePath{Path: path, Direction: direction}, previous, st)
	}
}

func (j *judgement) judgeWitnesses(path spec.NodePath) {
	all := j.round.series
	works := slices.ContainsFunc(all, func(s *series) bool { return s.paths[path].outcome == spec.PathAnswered })
	var failing []*series
	for _, s := range all {
		// The witness is the node that ran the test. If a firewall isolates the witness, all its
		// tests fail. That is a problem of the witness, so do not count it against the tested node.
		witnessIsBlocked := works && slices.Contains(s.witness.tests.unreached, path)
		// Use the count of failures and not the last outcome, so that a round without an answer
		// does not end a series of failures.
		if s.paths[path].failures > 0 && !witnessIsBlocked {
			failing = append(failing, s)
		}
	}
	previous := j.round.node.tests.find(path, spec.FromNodes, spec.FromSomeNodes)
	if len(failing) == 0 {
		if !works {
			j.untested = true
			j.keep(previous)
		}
		return
	}
	j.failing = append(j.failing, failing...)
	longest := slices.MaxFunc(failing, func(a, b *series) int { return a.paths[path].failures - b.paths[path].failures })
	if !works {
		j.unreached = append(j.unreached, path)
		j.judgeFailure(spec.BlockedNodePath{Path: path, Direction: spec.FromNodes}, previous, longest.paths[path])
		return
	}
	entry := spec.BlockedNodePath{Path: path, Direction: spec.FromSomeNodes}
	for _, s := range failing {
		recorded := previous != nil && slices.Contains(previous.Witnesses, s.witness.Name)
		confirmed := recorded || s.paths[path].failures >= failuresToBlock
		if confirmed && len(entry.Witnesses) < maxFailingWitnesses {
			entry.Witnesses = append(entry.Witnesses, s.witness.Name)
		}
	}
	slices.Sort(entry.Witnesses)
	j.judgeFailure(entry, previous, longest.paths[path])
}

// judgeFailure records a path as blocked once it has failed failuresToBlock times in a row. Until
// then, it keeps the path's previous entry, if there is one.
func (j *judgement) judgeFailure(entry spec.BlockedNodePath, previous *spec.BlockedNodePath, st streak) {
	if st.failures < failuresToBlock {
		j.unconfirmed = j.unconfirmed || st.failed()
		j.keep(previous)
		return
	}
	// Firewalls limit the rate at which they send refusals, so a blocked path alternates between
	// refused and silent. Each change of the recorded outcome would cause a write and a new alert.
	// Keep the recorded outcome until a new one has repeated.
	entry.Outcome = st.lastFailure
	if previous != nil && st.repeats < failuresToBlock {
		entry.Outcome = previous.Outcome
	}
	j.blocked = append(j.blocked, entry)
}

func (j *judgement) keep(previous *spec.BlockedNodePath) {
	if previous != nil {
		j.blocked = append(j.blocked, *previous)
	}
}

// witnessesToKeep returns the witnesses (the nodes that ran the tests) that the next round must ask
// again. If some have failed, it returns up to maxFailingWitnesses of them, and the most successful
// other witness. If all witnesses were chosen at random each time, the stored record would change
// from round to round.
func (j *judgement) witnessesToKeep() []*series {
	var keep, others []*series
	for _, s := range j.round.series {
		if slices.Contains(j.failing, s) && len(keep) < maxFailingWitnesses {
			keep = append(keep, s)
		} else if s.answers() > 0 {
			others = append(others, s)
		}
	}
	if len(keep) > 0 && len(others) > 0 {
		keep = append(keep, slices.MaxFunc(others, func(a, b *series) int { return a.answers() - b.answers() }))
	}
	return keep
}
