package verdict

import (
	"fmt"
	"hash/fnv"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// replaceAfter is how long a node may be unready before its targets are assigned to other nodes.
	replaceAfter = 5 * time.Second
	zoneLabel    = "topology.kubernetes.io/zone"
)

// pool is the set of nodes that may probe a check, including lost nodes. Checks with the same requirements share a pool.
type pool struct {
	nodes []*nodeState
	// moved has those nodes of the pool whose rank or eligibility has changed since the last Reassign (see nodeState.moved).
	moved []*nodeState
	// lost has an entry for each zone with an unavailable node. The value is the latest time at which such a node stopped being Ready.
	lost map[string]time.Time
	// lacksUpgrade means that the cluster has an agent that is too old for the check.
	lacksUpgrade bool
	// lacksTrust is true if an outpost (an untrusted agent that only probes checks) is excluded only because the check has a credential.
	lacksTrust bool
}

func allowsOutposts(check *check.Check) bool {
	return check.Spec.From.SecretsOnOutposts || !check.Spec.Probe.CarriesCredential()
}

// poolKey returns a key that contains everything that newPool reads from a check. Checks with the same key share a pool.
func poolKey(check *check.Check) string {
	return fmt.Sprintf("%s %d %t %q", check.Handler(), check.NeededVersion(), allowsOutposts(check), check.Spec.From.NodeSelector)
}

func (t *Table) newPool(check *check.Check) *pool {
	eligible := &pool{lost: map[string]time.Time{}}
	selector := spec.Selector{Labels: check.Spec.From.NodeSelector}
	needs := requirementsOf(check)
	for _, node := range t.nodes {
		eligible.lacksUpgrade = eligible.lacksUpgrade || node.Version < needs.version
		able := node.Version >= needs.version && slices.Contains(node.Handlers, needs.handler)
		if !able || !selector.Matches(node.Labels) {
			continue
		}
		if node.Outpost && !needs.outpostsAllowed {
			eligible.lacksTrust = true
			continue
		}
		eligible.nodes = append(eligible.nodes, node)
		if !node.available {
			since := node.unready
			if !node.UnreadySince.IsZero() {
				since = spec.Earlier(since, node.UnreadySince)
			}
			eligible.lost[node.zone] = spec.Later(eligible.lost[node.zone], since)
		}
		if node.moved {
			eligible.moved = append(eligible.moved, node)
		}
	}
	return eligible
}

// size returns the number of votes that each target of the check should have.
func (c *checkState) size() int {
	if c.Spec.From.EachNode {
		return 1
	}
	return min(int(c.Spec.From.Nodes), len(c.pool.nodes))
}

// move makes the next Reassign rank a node again for all targets.
func (t *Table) move(node *nodeState) {
	node.moved = true
	t.moved = true
	node.expireChecks()
}

// Reassign gives each target its nodes. Call it after a series of changes to nodes and checks, and before any other method.
//
// The result depends only on the current nodes and checks, so it is not stored. If a target has lost a node, Reassign ranks all nodes for
// it. For other targets it only compares the current nodes with those that have joined, which is much faster.
func (t *Table) Reassign(now time.Time) {
	for _, node := range t.nodes {
		mayReturn := !node.Lost && now.Sub(node.unready) < replaceAfter
		if available := node.Ready || mayReturn; available != node.available {
			node.available = available
			t.move(node)
		}
		if node.isAway() {
			node.away = now
		}
	}
	checks := t.unsettled
	if t.moved {
		checks = t.checks
	}
	if t.moved || len(t.pools) > len(t.checks) {
		clear(t.pools)
	}
	for _, check := range checks {
		if check.Spec.From.EachNode {
			t.reassignPairs(check, now)
			continue
		}
		if t.pools[check.poolKey] == nil {
			t.pools[check.poolKey] = t.newPool(check.Check)
		}
		check.pool = t.pools[check.poolKey]
		for _, target := range check.targets {
			t.reassign(target, now)
		}
	}
	if t.moved {
		for _, node := range t.nodes {
			node.moved = false
		}
		for _, pool := range t.pools {
			pool.moved = nil
		}
	}
	// Evaluate new and edited checks now. The API's response to the write must already show a pause, or a lack of nodes.
	for _, check := range t.unsettled {
		for _, target := range check.targets {
			t.evaluate(target, now)
		}
	}
	t.moved = false
	clear(t.unsettled)
}

// Await keeps the targets of nodes that are about to reconnect from being assigned to other nodes. Call it before each Tick. After a change
// of the leader, nodes reconnect in batches. Without Await, the first batch would get the targets of the whole fleet.
func (t *Table) Await(returning func(node string) bool, now time.Time) {
	for name, node := range t.nodes {
		node.returning = !node.Ready && !node.Outpost && node.available && returning(name)
		if node.returning {
			node.unready = now
		}
	}
}

func (t *Table) reassign(target *targetState, now time.Time) {
	pool := target.check.pool
	size := target.check.size()
	candidates := pool.nodes
	intact := !target.unsettled && len(target.votes) >= size && !target.has(func(vote *voteState) bool { return vote.node.moved })
	if intact {
		if len(pool.moved) == 0 {
			return
		}
		candidates = slices.Clip(pool.moved)
		for _, vote := range target.votes {
			candidates = append(candidates, vote.node)
		}
	}
	chosen := choose(target.hash, candidates, size, target.unsound)
	// A chosen node is unsound (its results say nothing about the target), so the target needs an additional node. The best one may not be
	// among the candidates, so rank all nodes of the pool.
	if len(candidates) < len(pool.nodes) && slices.ContainsFunc(chosen, target.unsound) {
		chosen = choose(target.hash, pool.nodes, size, target.unsound)
	}
	target.unsettled = false
	t.setNodes(target, chosen, now)
}

// choose returns the nodes that probe a target, by rendezvous hashing. It takes the best node of each zone first, and then the best of the
// rest. Unavailable nodes only fill places that would otherwise stay empty.
//
// The parameter size is the wanted number of nodes. A node is unsound if its results say nothing about the target. Such a node is kept, so
// that its recovery is noticed, and one more node is chosen as its substitute. The result has at most 2*size nodes.
func choose(targetHash uint64, candidates []*nodeState, size int, unsound func(*nodeState) bool) (chosen []*nodeState) {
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
		case best.Outpost:
			// An outpost (an agent outside of the cluster) can't probe the target. The target may be in a private network, where other outposts
			// would fail too. So prefer a node of the cluster as the substitute.
			avoidOutposts = true
		}
	}
	return chosen
}

// A node's rank for a target is a number of 64 bits. Its highest bits are these preferences, with the most important one first. The other
// bits are a hash of the node and the target.
const (
	rankAvailable = 1 << (63 - iota)
	rankNoOutpost
	rankNewZone
	preferenceBits = iota
)

// nextBest returns the candidate with the highest rank that is not chosen yet, or nil.
func nextBest(targetHash uint64, candidates, chosen []*nodeState, avoidOutposts bool) (best *nodeState) {
	var bestRank uint64
	for _, node := range candidates {
		rank := mix(targetHash^node.hash) >> preferenceBits
		if node.available {
			rank |= rankAvailable
		}
		if avoidOutposts && !node.Outpost {
			rank |= rankNoOutpost
		}
		// Fast path: skip the two searches below for a node that can't win even with a new zone.
		canWin := rank|rankNewZone >= bestRank
		if !canWin || slices.Contains(chosen, node) {
			continue
		}
		if !slices.ContainsFunc(chosen, func(other *nodeState) bool { return other.zone == node.zone }) {
			rank |= rankNewZone
		}
		if rank >= bestRank {
			best, bestRank = node, rank
		}
	}
	return best
}

func hash(text string) uint64 {
	h := fnv.New64a()
	h.Write([]byte(text))
	return mix(h.Sum64())
}

// mix is the finalizer of splitmix64, which spreads the bits of a hash. With FNV alone, nodes with similar
// names get very unequal numbers of targets.
func mix(x uint64) uint64 {
	x = (x ^ x>>30) * 0xbf58476d1ce4e5b9
	x = (x ^ x>>27) * 0x94d049bb133111eb
	return x ^ x>>31
}

// setNodes replaces the nodes of a target. The nodes that stay keep their votes.
func (t *Table) setNodes(target *targetState, nodes []*nodeState, now time.Time) {
	leaves := func(vote *voteState) bool { return !slices.Contains(nodes, vote.node) }
	if len(nodes) == len(target.votes) && !target.has(leaves) {
		return
	}
	t.setActive(target, true)
	countTarget := func(node *nodeState, delta int) {
		node.checks[target.check] += delta
		if node.checks[target.check] == 0 {
			delete(node.checks, target.check)
		}
		if t.changes.Assignments[node.Name] == nil {
			t.changes.Assignments[node.Name] = map[string]spec.ObjectName{}
		}
		t.changes.Assignments[node.Name][target.check.UID] = target.check.Key()
		t.publish(target)
	}
	for _, vote := range target.votes {
		if leaves(vote) {
			countTarget(vote.node, -1)
		}
	}
	target.votes = slices.DeleteFunc(target.votes, leaves)
	for _, node := range nodes {
		if target.voteOf(node.Name) == nil {
			vote := &voteState{node: node, ofPair: target.isPair(), assigned: now, reported: check.VoteMissing, effective: check.VoteMissing}
			target.restorePath(vote)
			target.votes = append(target.votes, vote)
			countTarget(node, 1)
		}
	}
}

// AssignedTarget is a target that a node probes.
type AssignedTarget struct {
	Handle uint64
	URL    string
	// Urgent is true if the node should probe the target soon. Too few other nodes pass so far, so the target could still turn out to be Down.
	Urgent bool
}

// AssignedChecks returns the names of the checks that a node probes, by UID.
func (t *Table) AssignedChecks(name string) map[string]spec.ObjectName {
	names := map[string]spec.ObjectName{}
	if node := t.nodes[name]; node != nil {
		for check := range node.checks {
			names[check.UID] = check.Key()
		}
	}
	return names
}

// Assignment returns a check and those of its targets that a node probes. The check is nil if it does not exist.
func (t *Table) Assignment(node string, name spec.ObjectName) (_ *check.Check, targets []AssignedTarget) {
	check := t.checks[name]
	if check == nil {
		return nil, nil
	}
	for _, target := range check.targetsFor(node) {
		if target.voteOf(node) != nil {
			othersPassing := target.count(func(vote *voteState) bool { return vote.passes() && vote.node.Name != node })
			mayBeDown := target.size()-othersPassing >= target.quorum()
			targets = append(targets, AssignedTarget{Handle: target.handle, URL: target.url, Urgent: mayBeDown})
		}
	}
	return check.Check, targets
}

// TrialNodes returns the nodes that probe each target of a valid check, by URL. For a check that is not stored, it
// returns the nodes that would be chosen. If the parameter all is true, it returns every node that may probe the check.
// With eachNode, it returns all selected nodes, also those with an Obstacle. whyNone is the explanation for an empty result.
func (t *Table) TrialNodes(check *check.Check, all bool) (nodes map[string][]string, whyNone string) {
	nodes = map[string][]string{}
	trial := &checkState{Check: check, pool: t.newPool(check)}
	if check.Spec.From.EachNode {
		selected := t.selectedNodes(check)
		for _, url := range check.Spec.Targets {
			nodes[url] = selected
		}
		return nodes, trial.whyNoNodes()
	}
	for _, url := range check.Spec.Targets {
		chosen := trial.pool.nodes
		if !all {
			id := TargetID{Check: check.Key(), URL: url}
			target := t.target(id)
			if target == nil {
				target = t.newTarget(trial, id, nil, time.Time{})
			}
			chosen = choose(target.hash, chosen, trial.size(), target.unsound)
		}
		for _, node := range chosen {
			nodes[url] = append(nodes[url], node.Name)
		}
	}
	return nodes, trial.whyNoNodes()
}
