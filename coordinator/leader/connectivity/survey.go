package connectivity

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxGroups limits how many separate groups of connected nodes a Survey searches for.
	maxGroups = 4
	// questionsPerWitness limits how many other nodes one node tests at the same time.
	questionsPerWitness = 16
	// manyWitnesses is how many members of a group test each node that the group has not reached
	// yet.
	// fewWitnesses replaces manyWitnesses if there are many unreached nodes.
	// fewTargets is the highest number of unreached nodes for which manyWitnesses applies.
	manyWitnesses, fewWitnesses, fewTargets = 15, 3, 16
)

// Question asks the node Witness to test all paths to the node Target.
type Question struct{ Witness, Target string }

// answer is what a witness's report shows about the target's pods.
type answer uint8

const (
	// noAnswer means that the test gave no usable result. That says nothing about either of the two
	// nodes.
	noAnswer answer = iota
	reached
	// hostReached means that the target's own address has answered, and that the witness can't
	// judge the pod network.
	hostReached
	// podsMissed means that the pod network has failed, although the target's own address has
	// answered.
	podsMissed
	// missed means that no path has answered.
	missed
)

func (a answer) failed() bool { return a == podsMissed || a == missed }

func answerOf(report *spec.NodePathReport, witness, target *Facts) answer {
	podsTested := report.PodNetwork != spec.PathUntested
	switch {
	case !target.PodNetwork && report.Reached(): // its pods use its own address
		return reached
	case witness.PodNetwork && report.PodNetwork == spec.PathAnswered:
		return reached
	case report.Reached() && witness.TestsPods && podsTested:
		return podsMissed
	case report.Reached():
		return hostReached
	case podsTested && report.Guard != spec.PathUntested:
		return missed
	}
	return noAnswer
}

// Survey finds out which nodes of a mesh reach each other's pods. It starts with one node, called
// the seed, and asks it to test the others. Each node that is reached joins the seed's group, and
// may test further nodes. If the group is not a majority, the survey continues with another seed.
//
// A Survey has its own copy of the nodes' state, so Run may be called in any goroutine.
type Survey struct {
	// Mode is the mode of the pod network. The leader fills it in.
	Mode spec.PodNetworkMode
	// FullSize is true if one of the nodes drops large packets. All tests must then send such
	// packets too, although that takes longer.
	FullSize bool

	mesh    *mesh
	started time.Duration
	// nodes contains the nodes to test. Run tries them as seeds (starting points of a group) in
	// this order.
	nodes []*surveyed
	// total is the number of participants in the mesh, of which nodes is a sample.
	total int

	groups    []*group
	questions int
}

// surveyed is a node in a Survey.
type surveyed struct {
	// node must be used only by the Tracker.
	node  *Node
	name  string
	facts Facts
	// aside is the result of Tracker.standsAside.
	aside, mayTest, missed bool
	// reachedBy is the name of the node that last reached this node in an earlier survey.
	reachedBy string
}

// group is a set of connected nodes. A Survey finds it by starting at one node, the seed, and
// adding each node that a member reaches.
type group struct {
	// nodes is a copy of Survey.nodes, and total is a copy of Survey.total.
	nodes []*surveyed
	total int
	ask   func([]Question) []spec.NodePathReport
	// questions counts the questions that were passed to ask.
	questions int
	// witnesses contains the members that run tests. The first is the seed, the node at which the
	// group started.
	witnesses []*surveyed
	// reachedBy maps each reached node to the first member that reached it.
	reachedBy map[*surveyed]*surveyed
	missedBy  map[*surveyed][]*surveyed
	answers   map[pair]answer
	// hostAnswers has the nodes that a member has reached, but not over the pod network.
	hostAnswers map[*surveyed]bool
}

type pair struct{ witness, target *surveyed }

// Run explores groups until one of them is a majority, or until it has tried maxGroups seeds. The
// callback must ask all the given questions concurrently, and return the reports in the same order.
// A missing report is empty.
func (s *Survey) Run(ask func([]Question) []spec.NodePathReport) {
	seeds := 0
	for _, seed := range s.nodes {
		if !seed.mayTest || s.groupOf(seed) != nil {
			continue
		}
		g := s.explore(seed, ask)
		// The seed (the starting node) may be behind a firewall that lets it reach all other nodes,
		// although they can't reach it. The seed must count as unreachable in that case, so explore
		// again from one of them.
		if better := g.betterSeed(); better != nil {
			g = s.explore(better, ask)
		}
		// Keep the group only if it has test results. Without any, the seed has not answered the
		// leader.
		if len(g.reachedBy)+len(g.missedBy)+len(g.hostAnswers) > 0 {
			s.groups = append(s.groups, g)
		}
		seeds++
		if seeds == maxGroups || g.isMajority() {
			return
		}
	}
}

// groupOf returns the first group that has the node, or nil.
func (s *Survey) groupOf(n *surveyed) *group {
	for _, g := range s.groups {
		if g.has(n) {
			return g
		}
	}
	return nil
}

func (s *Survey) explore(seed *surveyed, ask func([]Question) []spec.NodePathReport) *group {
	g := &group{
		nodes: s.nodes, total: s.total, ask: ask, witnesses: []*surveyed{seed},
		reachedBy: map[*surveyed]*surveyed{}, missedBy: map[*surveyed][]*surveyed{}, answers: map[pair]answer{},
		hostAnswers: map[*surveyed]bool{},
	}
	g.askOnceAboutEach()
	for {
		before := len(g.witnesses)
		g.put(g.questionsAboutTheRest())
		if len(g.witnesses) == before {
			break
		}
	}
	s.questions += g.questions
	return g
}

// askOnceAboutEach has each node that is expected to answer tested once, by one member of the
// group. A node that is reached joins the group, and runs a share of the remaining tests.
func (g *group) askOnceAboutEach() {
	var pending []*surveyed
	for _, n := range g.nodes {
		if n.facts.Renewing && !n.missed && n != g.witnesses[0] {
			pending = append(pending, n)
		}
	}
	for len(pending) > 0 {
		count := min(len(pending), questionsPerWitness*len(g.witnesses))
		pairs := make([]pair, count)
		for i := range pairs {
			pairs[i] = pair{g.witnesses[i%len(g.witnesses)], pending[i]}
		}
		pending = pending[count:]
		before := len(g.reachedBy)
		g.put(pairs)
		if len(g.reachedBy) == before {
			// No node was reached, so the group's first node is probably isolated. Stop here,
			// because each further test would take the full timeout.
			return
		}
	}
}

// questionsAboutTheRest returns the questions about the nodes that the group has not reached yet.
// Several members of the group test each such node. The first two of them also test each other, so
// that confirmsCut can rule out a fault on their side.
func (g *group) questionsAboutTheRest() []pair {
	var targets []*surveyed
	for _, n := range g.nodes {
		if n.facts.Renewing && g.reachedBy[n] == nil {
			targets = append(targets, n)
		}
	}
	each := manyWitnesses
	if len(targets) > fewTargets {
		each = fewWitnesses
	}
	each = min(each, len(g.witnesses))
	byName := map[string]*surveyed{}
	for _, w := range g.witnesses {
		byName[w.name] = w
	}
	var pairs []pair
	add := func(witness, target *surveyed) {
		p := pair{witness, target}
		if _, asked := g.answers[p]; !asked && witness != target {
			g.answers[p] = noAnswer
			pairs = append(pairs, p)
		}
	}
	witness := func(i int) *surveyed { return g.witnesses[i%len(g.witnesses)] }
	for i, target := range targets {
		if len(pairs) >= questionsPerWitness*len(g.witnesses) {
			break
		}
		first := i * each
		for k := range each {
			add(witness(first+k), target)
		}
		add(witness(first), witness(first+1))
		add(witness(first+1), witness(first))
		// Also ask the witness that reached the target last time. If only a few nodes reach the
		// target, a random choice would find them only sometimes, and the verdict would flap.
		if known := byName[target.reachedBy]; known != nil {
			add(known, target)
		}
	}
	return pairs
}

// put asks the questions, and adds the reached nodes to the group.
func (g *group) put(pairs []pair) {
	questions := make([]Question, len(pairs))
	for i, p := range pairs {
		questions[i] = Question{Witness: p.witness.name, Target: p.target.name}
	}
	g.questions += len(questions)
	for i, report := range g.ask(questions) {
		p := pairs[i]
		got := answerOf(&report, &p.witness.facts, &p.target.facts)
		g.answers[p] = got
		if got == hostReached || got == podsMissed {
			g.hostAnswers[p.target] = true
		}
		switch {
		case got.failed():
			g.missedBy[p.target] = append(g.missedBy[p.target], p.witness)
		case got == reached && g.reachedBy[p.target] == nil:
			g.reachedBy[p.target] = p.witness
			if p.target.mayTest && p.target != g.witnesses[0] {
				g.witnesses = append(g.witnesses, p.target)
			}
		}
	}
}

// betterSeed checks whether most members of the group fail to reach its seed, the node at which the
// group started. If so, it returns one of these members as a new starting node. Otherwise it
// returns nil.
func (g *group) betterSeed() *surveyed {
	seed := g.witnesses[0]
	successes := 0
	for _, w := range g.witnesses {
		if g.answers[pair{w, seed}] == reached {
			successes++
		}
	}
	// Compare the members that missed the seed with those that reached it. The +1 counts the seed
	// itself among the latter.
	if missedBy := g.missedBy[seed]; len(missedBy) > successes+1 {
		return missedBy[0]
	}
	return nil
}

// excludes reports whether members of the group have tested the node, and none has reached it.
func (g *group) excludes(n *surveyed) bool { return g.reachedBy[n] == nil && len(g.missedBy[n]) > 0 }

// excludesHost is like excludes, but the node's own address has not answered either.
func (g *group) excludesHost(n *surveyed) bool { return g.excludes(n) && !g.hostAnswers[n] }

// has reports whether the node is in the group. The seed (the group's first node) is in the group,
// unless other members have tested it and all have failed.
func (g *group) has(n *surveyed) bool {
	if n == g.witnesses[0] {
		return !g.excludes(n)
	}
	return g.reachedBy[n] != nil
}

// confirmsCut reports whether the group has failed to reach the node, and the fault is not with the
// members that ran the tests. To rule that out, two of the members that failed must have reached
// each other.
func (g *group) confirmsCut(n *surveyed) bool {
	reachEachOther := func(a, b *surveyed) bool { return g.answers[pair{a, b}] == reached && g.answers[pair{b, a}] == reached }
	return g.excludes(n) && slices.ContainsFunc(g.missedBy[n], func(a *surveyed) bool {
		return slices.ContainsFunc(g.missedBy[n], func(b *surveyed) bool { return reachEachOther(a, b) })
	})
}

// size is a number of nodes. The field all counts every node. The field remote omits the nodes that
// stand aside. Every group can reach these nodes, so they must not decide which group is the
// largest.
type size struct{ all, remote int }

func (s *Survey) count(matches func(*surveyed) bool) size { return countNodes(s.nodes, matches) }

func countNodes(nodes []*surveyed, matches func(*surveyed) bool) (c size) {
	for _, n := range nodes {
		if !matches(n) {
			continue
		}
		c.all++
		if !n.aside {
			c.remote++
		}
	}
	return c
}

// outnumbers reports whether the nodes that match are more than the rest, and the rest is at most a
// third of the mesh.
func (g *group) outnumbers(matches func(*surveyed) bool) bool {
	rest := countNodes(g.nodes, func(n *surveyed) bool { return !matches(n) })
	return 3*rest.all <= g.total && countNodes(g.nodes, matches).remote > rest.remote
}

// isMajority reports whether the group outnumbers the rest, even if all nodes without an answer
// belong to the rest.
func (g *group) isMajority() bool { return g.outnumbers(g.has) }

// mayBeMajority reports whether the group outnumbers the rest if all nodes without an answer belong
// to the group.
func (g *group) mayBeMajority() bool {
	return g.outnumbers(func(n *surveyed) bool { return !g.excludes(n) })
}
