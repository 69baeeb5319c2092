package checks

import (
	"iter"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
)

// IDs returns the current targets in a range of verdict.TargetID.SortKey.
func (c *Checks) IDs(r ordered.Range) (ids iter.Seq2[string, verdict.TargetID]) {
	c.Do(func(table *verdict.Table, _ time.Time) { ids = table.IDs(r) })
	return ids
}

// Read is ordered.Read with the table of Checks.Do. Votes wait only for one batch of calls of read,
// and never for the caller's loop.
func Read[In, Out any](
	c *Checks, items iter.Seq2[string, In], read func(*verdict.Table, In, time.Time) (Out, bool),
) iter.Seq2[string, Out] {
	var batchTime time.Time
	withLock := func(readBatch func()) {
		c.Do(func(_ *verdict.Table, now time.Time) {
			batchTime = now
			readBatch()
		})
	}
	return ordered.Read(items, withLock, func(item In) (Out, bool) { return read(c.table, item, batchTime) })
}
