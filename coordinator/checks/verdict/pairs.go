package verdict

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
)

// A check with from.eachNode has one target for each URL and selected node. Such a target is called
// a pair, and only its own node votes on it. A pair exists as long as its node exists and is
// selected, even if the node is lost or can't probe it.
//
// Such a check may select no node, or the limit of targets may leave nodes out. Each URL then also
// has a target without a node, which is called a placeholder. It is Unknown and names the cause, so
// users see the problem and get an alert. groups.go has the exception.

// noNode is the node of each target that is not a pair.
const noNode = ""

func (t *targetState) isPair() bool { return t.node != noNode }

// compareTargets defines the order of checkState.targets. It keeps the pairs of a node together.
func compareTargets(target *targetState, id TargetID) int {
	return cmp.Or(cmp.Compare(target.node, id.Node), cmp.Compare(target.url, id.URL))
}

// targetsOn returns the targets that have the given node in their ID. The result must not be
// modified.
func (c *checkState) targetsOn(node string) []*targetState {
	first, _ := slices.BinarySearchFunc(c.targets, TargetID{Node: node}, compareTargets)
	if first == len(c.targets) || c.targets[first].node != node {
		return nil
	}
	return c.targets[first : first+len(c.Spec.Targets)]
}

// targetsFor returns the targets that concern a node. With eachNode, these are the node's pairs.
// For other checks, and for noNode, these are all targets.
func (c *checkState) targetsFor(node string) []*targetState {
	if c.Spec.From.EachNode && node != noNode {
		return c.targetsOn(node)
	}
	return c.targets
}

// registerEachNode updates the state that depends on whether a check has eachNode.
func (t *Table) registerEachNode(c *checkState) {
	if !c.Spec.From.EachNode {
		c.leftOut = 0
		delete(t.unfinishedPairs, c)
		delete(t.eachNodeChecks, c.Key())
	} else if t.eachNodeChecks[c.Key()] == nil {
		c.pool = nil
		c.sweeps = map[check.Vote]*sweep{}
		t.eachNodeChecks[c.Key()] = c
	}
}

// nodesToKeep returns the sorted nodes for which SetCheck gives a check its targets. With eachNode,
// these are only the nodes that already have a target or a stored record. Reassign adds the others.
// So after a takeover, no new pair takes the room of a stored one.
func (t *Table) nodesToKeep(c *checkState, update *check.Check, stored func(TargetID) *check.TargetRecord) []string {
	if !update.Spec.From.EachNode {
		return []string{noNode}
	}
	isNew := func(node string) bool {
		isStored := func(url string) bool {
			record := stored(TargetID{update.Key(), url, node})
			return record != nil && record.CheckUID == update.UID
		}
		return len(c.targetsOn(node)) == 0 && !slices.ContainsFunc(update.Spec.Targets, isStored)
	}
	return slices.DeleteFunc(slices.Insert(t.fleet.Selected(update), 0, noNode), isNew)
}

// admitNodes returns the sorted nodes for which a check with eachNode must have targets, with
// noNode if it needs placeholders. leftOut is the number of selected nodes for which the cluster
// has no room. A node that has its pairs keeps them.
func (t *Table) admitNodes(c *checkState) (nodes []string, leftOut int) {
	selected := t.fleet.Selected(c.Check)
	room := (t.maxTargets - t.Len() + len(c.targets)) / len(c.Spec.Targets)
	for _, node := range selected {
		if len(c.targetsOn(node)) > 0 {
			room--
		}
	}
	for _, node := range selected {
		switch {
		case len(c.targetsOn(node)) > 0:
			nodes = append(nodes, node)
		case room > 0:
			nodes = append(nodes, node)
			room--
		default:
			leftOut++
		}
	}
	if len(nodes) == 0 || leftOut > 0 {
		nodes = slices.Insert(nodes, 0, noNode)
	}
	return nodes, leftOut
}

// reassignPairs adds and removes the targets of a check with eachNode, and gives each pair to its
// node.
func (t *Table) reassignPairs(c *checkState, now time.Time) {
	nodes, leftOut := t.admitNodes(c)
	c.leftOut = leftOut
	if leftOut > 0 {
		t.unfinishedPairs[c] = true
	}
	for _, target := range c.targets {
		if _, stays := slices.BinarySearch(nodes, target.node); !stays {
			t.remove(target, len(c.targets), now)
		}
	}
	var targets []*targetState
	for _, id := range targetIDs(c.Check, nodes) {
		target := t.target(id)
		if target == nil {
			target = t.newTarget(c, id, nil, now)
			t.renewHandle(target)
			t.recount(target)
			t.publish(target)
		}
		targets = append(targets, target)
	}
	c.setTargets(targets)

	needs := voters.RequirementsOf(c.Check)
	for _, target := range c.targets {
		var own []*voters.Candidate
		if node := t.nodes[target.node]; node != nil && needs.Obstacle(node.Candidate) == "" {
			own = []*voters.Candidate{node.Candidate}
		}
		t.setNodes(target, own, now)
	}
}

// tickPairs continues the sweeps, and looks for room for the nodes that are left out.
func (t *Table) tickPairs() {
	for c := range t.unfinishedPairs {
		// The placeholders are included in Len, and take as much room as the pairs of one more
		// node.
		if c.leftOut > 0 && t.Len() <= t.maxTargets {
			t.unsettled[c.Key()] = c
		}
		if sweeping := t.continueSweeps(c); !sweeping && c.leftOut == 0 {
			delete(t.unfinishedPairs, c)
		}
	}
}

// Obstacle returns why a node can't probe a valid check. It returns "" if the node can, or does not
// exist.
func (t *Table) Obstacle(c *check.Check, name string) string {
	if node := t.nodes[name]; node != nil {
		return voters.RequirementsOf(c).Obstacle(node.Candidate)
	}
	return ""
}

// whyNoVoter returns why no node probes a target.
func (t *Table) whyNoVoter(target *targetState) string {
	if target.isPair() {
		return t.Obstacle(target.check.Check, target.node)
	}
	if leftOut := target.check.leftOut; leftOut > 0 {
		return fmt.Sprintf("%d selected nodes are left out, because a cluster has at most %d targets", leftOut, t.maxTargets)
	}
	return voters.WhyNone(target.check.Check, target.check.pool)
}

// LenWith returns the number of targets that the cluster would have after the creation or the
// update of a check. It also reports whether the check would need more targets than it needs now.
func (t *Table) LenWith(update *check.Check) (total int, grows bool) {
	needed := func(c *check.Check) int {
		if c.Spec.From.EachNode {
			return len(c.Spec.Targets) * max(1, len(t.fleet.Selected(c)))
		}
		return len(c.Spec.Targets)
	}
	old := t.checks[update.Key()]
	if old == nil {
		return t.Len() + needed(update), true
	}
	return t.Len() - len(old.targets) + needed(update), needed(update) > needed(old.Check)
}
