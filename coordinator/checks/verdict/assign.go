package verdict

import (
	"cmp"
	"fmt"
	"hash/fnv"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// replaceAfter is how long a node may be unready before its targets move.
	replaceAfter = 5 * time.Second
	zoneLabel    = "topology.kubernetes.io/zone"
)

// pool is the set of nodes that may probe a check, including lost nodes. Checks with the same requirements share a pool.
type pool struct {
	nodes []*node
	// moved has those of the nodes that have moved since the last Reassign.
	moved []*node
	// lost has, for each zone with an unavailable node, when the last of them stopped being Ready.
	lost map[string]time.Time
}

func allowsOutposts(c *spec.Check) bool {
	return c.Spec.From.SecretsOnOutposts || len(c.Spec.Probe.Secrets()) == 0
}

// poolKey has everything that newPool reads from a check.
func poolKey(c *spec.Check) string {
	return fmt.Sprintf("%s %t %q", c.Handler(), allowsOutposts(c), c.Spec.From.NodeSelector)
}

func (t *Table) newPool(c *spec.Check) *pool {
	eligible := &pool{lost: map[string]time.Time{}}
	selector := spec.Selector{Labels: c.Spec.From.NodeSelector}
	handler := c.Handler()
	outpostsAllowed := allowsOutposts(c)
	for _, n := range t.nodes {
		trusted := outpostsAllowed || !n.Outpost
		if !trusted || !slices.Contains(n.Handlers, handler) || !selector.Matches(n.Labels) {
			continue
		}
		eligible.nodes = append(eligible.nodes, n)
		if !n.available {
			since := earlier(n.unready, cmp.Or(n.UnreadySince, n.unready))
			eligible.lost[n.zone] = later(eligible.lost[n.zone], since)
		}
		if n.moved {
			eligible.moved = append(eligible.moved, n)
		}
	}
	return eligible
}

// size returns the number of votes that each target of the check should have.
func (c *check) size() int { return min(int(c.Spec.From.Nodes), len(c.pool.nodes)) }

// move makes the next Reassign rank a node again for all targets.
func (t *Table) move(n *node) { n.moved, t.moved = true, true }

// Reassign gives each target its nodes. Call it after a series of changes to nodes and checks, and before any other method.
//
// The result depends only on the current nodes and checks, so it is not stored. Only the targets of a node that leaves are computed
// from all nodes. For other targets it is enough to compare the current nodes with those that have joined.
func (t *Table) Reassign(now time.Time) {
	for _, n := range t.nodes {
		mayReturn := !n.Lost && now.Sub(n.unready) < replaceAfter
		if available := n.Ready || mayReturn; available != n.available {
			n.available = available
			t.move(n)
		}
	}
	checks := t.unsettled
	if t.moved {
		checks = t.checks
	}
	if t.moved || len(t.pools) > len(t.checks) {
		clear(t.pools)
	}
	for _, c := range checks {
		if t.pools[c.poolKey] == nil {
			t.pools[c.poolKey] = t.newPool(c.Check)
		}
		c.pool = t.pools[c.poolKey]
		for _, g := range c.targets {
			t.reassign(g, now)
		}
	}
	if t.moved {
		for _, n := range t.nodes {
			n.moved = false
		}
		for _, pool := range t.pools {
			pool.moved = nil
		}
	}
	for _, c := range t.unsettled { // a pause, or a lack of nodes, must show in the response to a write
		for _, g := range c.targets {
			t.evaluate(g, now)
		}
	}
	t.moved = false
	clear(t.unsettled)
}

func (t *Table) reassign(g *target, now time.Time) {
	pool := g.check.pool
	size := g.check.size()
	candidates := pool.nodes
	intact := !g.unsettled && len(g.votes) >= size && !g.has(func(v *vote) bool { return v.node.moved })
	if intact {
		if len(pool.moved) == 0 {
			return
		}
		candidates = slices.Clip(pool.moved)
		for _, v := range g.votes {
			candidates = append(candidates, v.node)
		}
	}
	chosen := choose(g.hash, candidates, size, g.unsound)
	if len(candidates) < len(pool.nodes) && slices.ContainsFunc(chosen, g.unsound) { // the additional node may be any node
		chosen = choose(g.hash, pool.nodes, size, g.unsound)
	}
	g.unsettled = false
	t.setNodes(g, chosen, now)
}

// unsound reports whether a node's attempts at the target prove nothing.
func (g *target) unsound(n *node) bool {
	v := g.voteOf(n.Name)
	errored := v != nil && v.errored()
	return errored || n.suspect()
}

// choose returns the nodes of a target by rendezvous hashing: first the best node of each zone, then the best of the rest. Each
// unsound node is kept, so that its recovery is seen, and another node is added for it, up to twice the size. Unavailable nodes only
// fill places that would stay empty.
func choose(targetHash uint64, candidates []*node, size int, unsound func(*node) bool) (chosen []*node) {
	sound := 0
	avoidOutposts := false
	for sound < size && len(chosen) < 2*size {
		best := nextBest(targetHash, candidates, chosen, avoidOutposts)
		if best == nil {
			break
		}
		if !best.available && len(chosen) >= size {
			break
		}
		chosen = append(chosen, best)
		switch {
		case !unsound(best):
			sound++
		case best.Outpost: // the target may be private, and then the other outposts fail in the same way
			avoidOutposts = true
		}
	}
	return chosen
}

// A node's rank for a target has these preferences in its highest bits, the most important one first. The other bits are a hash of both.
const (
	rankAvailable = 1 << (63 - iota)
	rankNoOutpost
	rankNewZone
	preferenceBits = iota
)

// nextBest returns the candidate with the highest rank that is not chosen yet, or nil.
func nextBest(targetHash uint64, candidates, chosen []*node, avoidOutposts bool) (best *node) {
	var bestRank uint64
	for _, n := range candidates {
		rank := mix(targetHash^n.hash) >> preferenceBits
		if n.available {
			rank |= rankAvailable
		}
		if avoidOutposts && !n.Outpost {
			rank |= rankNoOutpost
		}
		canWin := rank|rankNewZone >= bestRank // this saves the two searches below
		if !canWin || slices.Contains(chosen, n) {
			continue
		}
		if !slices.ContainsFunc(chosen, func(other *node) bool { return other.zone == n.zone }) {
			rank |= rankNewZone
		}
		if rank >= bestRank {
			best, bestRank = n, rank
		}
	}
	return best
}

func hash(text string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(text))
	return mix(h.Sum64())
}

// mix is the finalizer of splitmix64. FNV alone gives similar names very unequal shares.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// setNodes replaces the nodes of a target. The nodes that stay keep their votes.
func (t *Table) setNodes(g *target, nodes []*node, now time.Time) {
	countTarget := func(n *node, delta int) {
		n.checks[g.check] += delta
		if n.checks[g.check] == 0 {
			delete(n.checks, g.check)
		}
		if t.changes.Assignments[n.Name] == nil {
			t.changes.Assignments[n.Name] = map[string]spec.ObjectName{}
		}
		t.changes.Assignments[n.Name][g.check.UID] = g.check.Key()
		t.publish(g)
	}
	g.votes = slices.DeleteFunc(g.votes, func(v *vote) bool {
		leaves := !slices.Contains(nodes, v.node)
		if leaves {
			countTarget(v.node, -1)
		}
		return leaves
	})
	for _, n := range nodes {
		if g.voteOf(n.Name) == nil {
			g.votes = append(g.votes, &vote{node: n, assigned: now, vote: spec.VoteMissing, counts: spec.VoteMissing})
			countTarget(n, 1)
		}
	}
}

// AssignedTarget is a target that a node probes.
type AssignedTarget struct {
	Handle uint64
	URL    string
	// Urgent means that the other votes don't suffice for a verdict, or that they disagree.
	Urgent bool
}

// AssignedChecks returns the names of the checks that a node probes, by UID.
func (t *Table) AssignedChecks(name string) map[string]spec.ObjectName {
	names := map[string]spec.ObjectName{}
	if n := t.nodes[name]; n != nil {
		for c := range n.checks {
			names[c.UID] = c.Key()
		}
	}
	return names
}

// Assignment returns a check and those of its targets that a node probes. The check is nil if it does not exist.
func (t *Table) Assignment(node string, name spec.ObjectName) (_ *spec.Check, targets []AssignedTarget) {
	c := t.checks[name]
	if c == nil {
		return nil, nil
	}
	for _, g := range c.targets {
		if g.voteOf(node) != nil {
			othersPassing := g.count(func(v *vote) bool { return v.passes() && v.node.Name != node })
			mayBeDown := g.size()-othersPassing >= g.quorum()
			targets = append(targets, AssignedTarget{Handle: g.handle, URL: g.url, Urgent: mayBeDown})
		}
	}
	return c.Check, targets
}

// TrialNodes returns the nodes that would probe each target of a valid check.
func (t *Table) TrialNodes(c *spec.Check) map[string][]string {
	nodes := map[string][]string{}
	trial := &check{Check: c, pool: t.newPool(c)}
	for _, url := range c.Spec.Targets {
		g := newTarget(trial, url, nil, time.Time{})
		for _, n := range choose(g.hash, trial.pool.nodes, trial.size(), g.unsound) {
			nodes[url] = append(nodes[url], n.Name)
		}
	}
	return nodes
}
