package verdict

import (
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/coordinator/uptime/report"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Totals returns the totals of a check's current targets in a month. Table.Archive has those of its
// removed targets.
func (t *Table) Totals(name spec.ObjectName, month check.Month, now time.Time) report.Totals {
	sum := report.Totals{Month: month}
	targets := t.targetsOf(name)
	for _, target := range targets {
		snapshot := t.snapshot(target.id(), target.past, len(targets), now)
		totals := snapshot.Totals(month)
		last := len(totals.Outages) - 1
		if last >= 0 && uptime.IsOutage(target.current()) && totals.Outages[last].End.Equal(now) {
			totals.Outages[last].End = time.Time{}
		}
		sum.Add(totals)
	}
	return sum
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
