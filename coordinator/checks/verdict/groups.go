package verdict

import (
	"fmt"
	"slices"

	"github.com/musterhq/muster/coordinator/checks/voters"
)

// A check with eachNode that selects no node usually has a wrong selector, and needs an alert. But
// a group of ephemeral nodes may scale to zero. Only the check's past tells the two cases apart.

// maxGroups limits Table.Groups to about 200 kB.
const maxGroups = 10_000

// groupID identifies the check together with its selector, because an edit may break the selector.
func (c *checkState) groupID() uint64 {
	return voters.Hash(fmt.Sprintf("%s %q", c.UID, c.Spec.From.NodeSelector))
}

// UpdateGroups updates t.Groups after Reassign, and reports whether it has changed.
func (t *Table) UpdateGroups() (changed bool) {
	lacksEphemeralNode := func(target *targetState) bool {
		node := t.nodes[target.node]
		return node == nil || !node.Ephemeral
	}
	var groups []uint64
	for _, c := range t.eachNodeChecks {
		if t.scaledToZero(c) || !slices.ContainsFunc(c.targets, lacksEphemeralNode) {
			groups = append(groups, c.groupID())
		}
	}
	slices.Sort(groups)
	groups = groups[:min(len(groups), maxGroups)]
	changed = !slices.Equal(groups, t.Groups)
	t.Groups = groups
	if changed {
		for _, c := range t.eachNodeChecks {
			t.wake(c.targetsOn(noNode)...)
		}
	}
	return changed
}

// scaledToZero reports whether a check with eachNode selects no node, and its last ones were
// ephemeral.
func (t *Table) scaledToZero(c *checkState) bool {
	selectsNone := c.Spec.From.EachNode && c.leftOut == 0 && len(c.targetsOn(noNode)) > 0
	if !selectsNone {
		return false
	}
	_, found := slices.BinarySearch(t.Groups, c.groupID())
	return found
}

// ScaledIn reports whether a target of a check with eachNode has nothing to observe: its ephemeral
// node has shut down, or the check's whole group is gone.
func (t *Table) ScaledIn(id TargetID) bool {
	if node := t.nodes[id.Node]; node != nil {
		return node.Retiring
	}
	c := t.checks[id.Check]
	return c != nil && t.scaledToZero(c)
}
