package checks

import (
	"iter"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/uptime/report"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// pruneInterval is the time between two calls of report.Archive.Prune, which visits all checks.
const pruneInterval = time.Minute

// lackingKey is the key of report.Archive.Lacking, as JSON. Most clusters have no such record.
var lackingKey = store.Key{Family: store.Config, Name: "checkreports"}

// archiveKey returns the key of a check's entry in the archive. The entries share their family with
// the frames, which have no namespace.
// An older coordinator ignores them there, while it would stop at a family that it does not know.
func archiveKey(name spec.ObjectName) store.Key {
	return store.CheckSeries.Key(name)
}

// loadArchive reads the stored archive.
func (c *Checks) loadArchive() {
	view := c.deps.Cache.View()
	for stored := range view.All(store.CheckSeries) {
		if stored.Key.Namespace == "" {
			continue
		}
		if err := c.table.Archive.Load(stored.Key.ObjectName(), stored.Value.(*spec.Blob).Data); err != nil {
			c.deps.Log.Warn("cannot read the past of a check: its reports lack removed targets", "check", stored.Key.ObjectName(), "err", err)
		}
	}
	if err := view.Lookup(lackingKey).DecodeJSON(&c.table.Archive.Lacking); err != nil {
		c.deps.Log.Warn("cannot read which reports lack deleted checks", "err", err)
	}
}

// describeLocked brings a check's entry in the archive up to date with the table.
func (c *Checks) describeLocked(name spec.ObjectName, now time.Time) {
	var changed bool
	if chk := c.table.Check(name); chk != nil {
		changed = c.table.Archive.Describe(chk, check.MonthOf(now))
	} else {
		changed = c.table.Archive.NoteDeletion(name, now.Add(-c.clock.Offset))
	}
	if changed {
		c.backlog.MarkLocked(recordID{key: archiveKey(name)})
	}
	c.updateReportedLocked(name)
}

// updateReportedLocked adds a check to Checks.reported, or removes it.
func (c *Checks) updateReportedLocked(name spec.ObjectName) {
	key := ordered.Key(name.Namespace, name.Name)
	if c.table.Check(name) != nil || c.table.Archive.Has(name) {
		c.reported.Set(key, name)
	} else {
		c.reported.Delete(key)
	}
}

// archiveRemovedLocked implements backlog.Owner.Companion. The record of a target is about to be
// deleted or replaced. The totals of a removed target, and the outages that the record has dropped,
// move to the archive in the same commit. So a new leader finds them in exactly one place.
func (c *Checks) archiveRemovedLocked(record recordID) (entry recordID, moved bool) {
	id := record.target
	moved = c.table.Archive.Settle(report.TargetID(id))
	deleted := c.table.Check(id.Check) == nil
	if deleted {
		c.updateReportedLocked(id.Check)
	}
	if !moved {
		return entry, false
	}
	if deleted {
		c.table.Archive.NoteDeletion(id.Check, c.lastRun)
	}
	return recordID{key: archiveKey(id.Check)}, true
}

// finishRemovalsLocked continues the work of a leader that has stopped after a user removed targets
// or deleted checks. The table must have all checks, and no record may have been written yet.
func (c *Checks) finishRemovalsLocked(view *store.View, now time.Time) {
	end := now
	if !c.deps.LastRun.IsZero() {
		end = spec.Earlier(c.wallLocked(c.deps.LastRun.Round(0)), now)
	}
	targets := map[string]int{}
	for record := range store.AllOf[*check.TargetRecord](view, store.CheckStates) {
		targets[record.CheckUID]++
	}
	for stored := range view.All(store.CheckStates) {
		record := stored.Value.(*check.TargetRecord)
		id := verdict.TargetID{Check: CheckOf(stored.Key), URL: record.Target, Node: record.Node}
		c.table.AdoptRecord(id, record, targets[record.CheckUID], end)
	}
	for _, name := range append(c.table.CheckNames(), c.table.Archive.Names()...) {
		c.describeLocked(name, now)
	}
}

// pruneArchiveLocked limits the entries of deleted checks, once in each pruneInterval.
func (c *Checks) pruneArchiveLocked() {
	if c.lastRun.Sub(c.pruned) < pruneInterval {
		return
	}
	c.pruned = c.lastRun
	lacking := slices.Clone(c.table.Archive.Lacking)
	for _, name := range c.table.Archive.Prune(c.lastRun) {
		c.updateReportedLocked(name)
		c.backlog.MarkLocked(recordID{key: archiveKey(name)})
	}
	if !slices.Equal(lacking, c.table.Archive.Lacking) {
		c.deps.Log.Warn("too many checks were deleted: reports lack some of them")
		c.backlog.MarkLocked(recordID{key: lackingKey})
	}
}

// ReportedChecks returns the checks that may have a report, also deleted ones. Their keys consist
// of the namespace and the name. lacking has the months from which deleted checks were dropped.
func (c *Checks) ReportedChecks(r ordered.Range) (names iter.Seq2[string, spec.ObjectName], lacking []check.Month) {
	c.Do(func(table *verdict.Table, _ time.Time) {
		names = c.reported.Scan(r)
		lacking = slices.Clone(table.Archive.Lacking)
	})
	return names, lacking
}

// Report returns a check's totals in a month. It reports false if the check has no time in that
// month, or if its last labels of that month don't match.
func (c *Checks) Report(name spec.ObjectName, month check.Month, matches func(labels map[string]string) bool) (row report.Row, found bool) {
	var running check.Month
	var pasts []report.Target
	c.Do(func(table *verdict.Table, now time.Time) {
		running = check.MonthOf(now)
		labels := table.Archive.Labels(name, month, running)
		chk := table.Check(name)
		if chk != nil && month == running {
			labels = chk.Labels
		}
		if !matches(labels) {
			return
		}
		row = table.Archive.Row(name, month, running)
		row.Deleted = chk == nil
		pasts = table.Pasts(name, now)
	})
	// A check can have 100,000 targets, so votes must not wait for their sum.
	row.Add(report.Sum(pasts, month))
	if month < running && row.Spans != nil {
		row.Deleted = row.Spans[len(row.Spans)-1].To.Before(month.End())
	}
	return row, row.Spans != nil
}
