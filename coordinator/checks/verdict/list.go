package verdict

import (
	"iter"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
)

// SortKey returns the target's key in lists, which are sorted by namespace, check, node and URL.
func (id TargetID) SortKey() string {
	return ordered.Key(id.Check.Namespace, id.Check.Name, id.Node, id.URL)
}

// IDs returns the targets in a range of sort keys. Later changes of the Table don't affect the
// result.
func (t *Table) IDs(r ordered.Range) iter.Seq2[string, TargetID] { return t.order.Scan(r) }

// Outline has what filters read of a target. It costs much less than the target's whole state.
type Outline struct {
	Check   *check.Check
	Verdict check.Verdict
	// Nodes has the nodes that probe the target, and the node in its ID.
	Nodes []string
}

// Outline returns the outline of a target, and reports whether the target exists.
func (t *Table) Outline(id TargetID) (Outline, bool) {
	target := t.target(id)
	if target == nil {
		return Outline{}, false
	}
	outline := Outline{Check: target.check.Check, Verdict: target.current().Verdict}
	if id.Node != noNode {
		outline.Nodes = []string{id.Node}
		return outline, true
	}
	outline.Nodes = make([]string, len(target.votes))
	for i, vote := range target.votes {
		outline.Nodes[i] = vote.node.Name
	}
	return outline, true
}

// Past returns a copy of a target's past. It is empty if the target does not exist. Later changes
// of the Table don't affect it.
func (t *Table) Past(id TargetID) uptime.Past {
	if target := t.target(id); target != nil {
		return target.past
	}
	return uptime.Past{}
}

// Calendar returns the calendar for reading a Past.
func (t *Table) Calendar() uptime.Calendar { return t.calendar }
