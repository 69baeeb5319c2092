package verdict

import (
	"github.com/musterhq/muster/internal/model/spec"
	"time"
)

// Changes lists what has changed in a Table, so that the caller can inform agents and watchers, and
// store the records.
type Changes struct {
	// Assignments has, for each node, the checks whose Table.Assignment has changed. The inner map
	// goes from the UID to the name.
	Assignments map[string]map[string]spec.ObjectName
	// Triggers has, for each node, the handles of the targets that it should probe now.
	Triggers map[string][]uint64
	// Targets has the targets that were added or removed, or whose verdict, reason or votes
	// changed. The value is true if the result of Table.Record has changed too.
	Targets map[TargetID]bool
}

func newChanges() Changes {
	return Changes{map[string]map[string]spec.ObjectName{}, map[string][]uint64{}, map[TargetID]bool{}}
}

// Take returns the changes since its last call.
func (t *Table) Take() Changes {
	taken := t.changes
	if len(taken.Assignments)+len(taken.Triggers)+len(taken.Targets) == 0 {
		return Changes{}
	}
	t.changes = newChanges()
	return taken
}

// TakeTouched returns the targets whose Facts or Failures may have changed since its last call. The
// value is true if the target was also in Changes.Targets. Facts.Undecided and Facts.NodeAway also
// grow with time alone.
func (t *Table) TakeTouched() map[TargetID]bool {
	taken := t.touched
	t.touched = map[TargetID]bool{}
	return taken
}

// publish adds a target to the Changes, and wakes it.
func (t *Table) publish(target *targetState) {
	t.wake(target)
	t.touched[target.id()] = true
	target.check.attempts = nil
	target.check.recoveries = nil
	if !t.changes.Targets[target.id()] {
		t.changes.Targets[target.id()] = false
	}
}

// publishRecord is like publish, for a target whose record has changed too.
func (t *Table) publishRecord(target *targetState) {
	t.publish(target)
	target.hasRecord = true
	t.changes.Targets[target.id()] = true
}

// publishStart gives a record to a target that stays Unknown, so that the next leader knows when it
// was added. A target with nodes first waits for Grace, because its first verdict saves that write.
func (t *Table) publishStart(target *targetState, now time.Time) {
	awaitsVerdict := len(target.votes) > 0 && now.Sub(target.past.CreateTime()) < Grace
	if !target.hasRecord && !awaitsVerdict {
		t.publishRecord(target)
	}
}

// trigger asks the selected nodes of a target to probe it now. If there are any, it wakes the
// target.
func (t *Table) trigger(target *targetState, selected func(*voteState) bool) {
	for _, vote := range target.votes {
		if vote.node.Ready && selected(vote) {
			t.changes.Triggers[vote.node.Name] = append(t.changes.Triggers[vote.node.Name], target.handle)
			t.wake(target)
		}
	}
}
