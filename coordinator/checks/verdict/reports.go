package verdict

import (
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/coordinator/uptime/report"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Pasts returns a check's current targets for report.Sum. Later changes of the Table don't affect
// them. Table.Archive has its removed targets.
func (t *Table) Pasts(name spec.ObjectName, now time.Time) []report.Target {
	targets := t.targetsOf(name)
	pasts := make([]report.Target, len(targets))
	for i, target := range targets {
		pasts[i] = t.snapshot(target.id(), target.past, len(targets), now)
	}
	return pasts
}

func (t *Table) snapshot(id TargetID, past uptime.Past, targets int, end time.Time) report.Target {
	return report.Target{ID: report.TargetID(id), Past: past, Calendar: t.calendar, End: end, Targets: targets}
}

// AdoptRecord is for a new leader, after it has added all checks. If a stored record belongs to no
// target, the previous leader has stopped before it deleted that record. AdoptRecord then treats it
// as that of a target that was removed at the time end. The parameter targets is the number of
// stored records of the same check.
func (t *Table) AdoptRecord(id TargetID, stored *check.TargetRecord, targets int, end time.Time) {
	if target := t.target(id); target != nil && target.check.UID == stored.CheckUID {
		return
	}
	past := uptime.Load(t.calendar, stored)
	// SetCheck may have repeated the edit that removed the target, but at a later time.
	t.Archive.ReplaceRemoved(t.snapshot(id, past, targets, spec.Later(end, past.Current().Time)))
	t.changes.Targets[id] = true
}
