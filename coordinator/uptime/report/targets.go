package report

import (
	"cmp"
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// TargetID identifies a target, like the type of the same name in package verdict.
type TargetID struct {
	Check     spec.ObjectName
	URL, Node string
}

// Target is a snapshot of one target.
type Target struct {
	ID       TargetID
	Past     uptime.Past
	Calendar uptime.Calendar
	// End is when the target was removed, or the current time. Targets is the number of targets
	// that its check had until then.
	End     time.Time
	Targets int
}

// Totals returns the target's totals in a month. They have no span if the target has no time in
// that month.
func (t *Target) Totals(month check.Month) Totals {
	sum := t.Past.Month(t.Calendar, month, t.End)
	if sum.From.Equal(sum.To) && sum.Down == 0 {
		return Totals{Month: month}
	}
	totals := Totals{
		Month: month, Spans: []Span{{From: sum.From.UTC(), To: sum.To.UTC()}}, Targets: t.Targets, OutageCount: sum.OutageCount,
		Measured: sum.Measured.Seconds(), Down: sum.Down.Seconds(), Paused: sum.Paused.Seconds(), Unknown: sum.Unknown.Seconds(),
		DependencyDown: sum.DependencyDown.Seconds(),
	}
	for _, part := range sum.Outages {
		totals.Outages = append(totals.Outages, outageOf(t.ID, part))
	}
	return totals
}

// Sum returns the totals of targets that still exist. An outage that lasts has no End.
func Sum(targets []Target, month check.Month) Totals {
	sum := Totals{Month: month}
	for _, target := range targets {
		totals := target.Totals(month)
		last := len(totals.Outages) - 1
		if last >= 0 && uptime.IsOutage(target.Past.Current()) && totals.Outages[last].End.Equal(target.End) {
			totals.Outages[last].End = time.Time{}
		}
		sum.addUnlimited(totals)
		// Each cut sorts the outages, so many targets share one.
		if len(sum.Outages) > 2*maxOutages {
			sum.keepLongest(maxOutages)
		}
	}
	sum.keepLongest(maxOutages)
	return sum
}

func outageOf(id TargetID, part check.Outage) Outage {
	return Outage{
		Target: cmp.Or(part.PreviousTarget, excerpt.Truncate(id.URL, uptime.MaxOutageText)), Node: id.Node,
		Start: part.StartTime.UTC(), End: part.EndTime.UTC(), Duration: part.Duration, Reason: part.Reason, Count: part.Count,
	}
}

// held is what has left the past of one ID in memory, while the stored record of that ID may still
// have it. Rows include it at once. But Encode leaves it out until Settle, or the next leader would
// count it twice.
type held struct {
	// removed may have several items, because a URL can be added and removed again before a write.
	removed []Target
	// dropped has one item for each part of an outage, without times.
	dropped []Totals
}

func (a *Archive) heldFor(id TargetID) *held {
	if a.held[id.Check] == nil {
		a.held[id.Check] = map[TargetID]*held{}
	}
	if a.held[id.Check][id] == nil {
		a.held[id.Check][id] = &held{}
	}
	return a.held[id.Check][id]
}

// HoldRemoved keeps a target that no longer exists until Settle.
func (a *Archive) HoldRemoved(target Target) {
	h := a.heldFor(target.ID)
	h.removed = append(h.removed, target)
}

// ReplaceRemoved is like HoldRemoved, but forgets the targets that are held for the same ID.
func (a *Archive) ReplaceRemoved(target Target) { a.heldFor(target.ID).removed = []Target{target} }

// HoldDropped keeps the result of uptime.Past.Append until Settle. So later outages don't empty the
// list of a month.
func (a *Archive) HoldDropped(id TargetID, parts []check.Outage) {
	for _, part := range parts {
		h := a.heldFor(id)
		h.dropped = append(h.dropped, Totals{Month: check.MonthOf(part.StartTime), Outages: []Outage{outageOf(id, part)}})
	}
}

// SetClock moves the removed targets with the wall clock, which is now ahead of the steady time by
// offset. A new leader would read the same times from their stored records.
func (a *Archive) SetClock(offset time.Duration) {
	for _, targets := range a.held {
		for _, h := range targets {
			for i := range h.removed {
				target := &h.removed[i]
				step := offset - target.Calendar.Offset
				target.Calendar = target.Calendar.WithOffset(offset)
				target.Past.Shift(target.Calendar, step)
				target.End = target.End.Add(step)
			}
		}
	}
}

// Settle moves what is held for an ID into the entry of its check, and reports whether that entry
// has changed. The caller must store the entry in the same transaction that deletes or replaces the
// record of the ID.
func (a *Archive) Settle(id TargetID) bool {
	h := a.held[id.Check][id]
	if h == nil {
		return false
	}
	delete(a.held[id.Check], id)
	if len(a.held[id.Check]) == 0 {
		delete(a.held, id.Check)
	}
	months := h.dropped
	for _, target := range h.removed {
		last := check.MonthOf(target.End)
		for month := max(last-check.KeptMonths, target.Past.FirstMonth()); month <= last; month++ {
			if totals := target.Totals(month); totals.Spans != nil {
				months = append(months, totals)
			}
		}
	}
	if len(months) == 0 {
		return false
	}
	a.Add(id.Check, months)
	// A removal only moves outages within the store, and must not change the list of a past month.
	if len(h.dropped) > 0 {
		a.entries[id.Check].shareOutages()
	}
	return true
}
