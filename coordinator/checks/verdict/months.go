package verdict

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/report"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// A record counts its months up to its last transition, and is stored with that transition. The time since then follows from the current
// state and the gaps. So the end of a month needs no write, and no leader has to run at that moment.

// meanMonth is the mean length of a month.
const meanMonth = 30*spec.Day + 10*time.Hour + 30*time.Minute

// removal is a target that no longer exists, and whose totals the caller has not taken yet.
type removal struct {
	record check.TargetRecord
	end    time.Time
	// targets is the number of targets that the check had before.
	targets int
}

// countMonths adds the time from the last of the given transitions until end to a record's months. With sign -1, it subtracts that time.
// Without a transition, the state is Unknown. countMonths replaces the record's slice, because readers share it.
func (t *Table) countMonths(record *check.TargetRecord, transitions []check.Transition, end time.Time, sign int32) {
	months := slices.Clone(record.Months)
	last := check.MonthOf(end)
	for month := max(last-check.KeptMonths, check.MonthOf(stateStart(record, transitions))); month <= last; month++ {
		months = addMonth(months, t.countState(record, transitions, month, end), sign)
	}
	record.Months = months[max(0, len(months)-check.KeptMonths-1):]
}

// stateStart returns when the last of the transitions began to count for a record's months.
func stateStart(record *check.TargetRecord, transitions []check.Transition) time.Time {
	if len(transitions) == 0 {
		return record.MonthsSince
	}
	return spec.Later(record.MonthsSince, transitions[len(transitions)-1].Time)
}

// countState returns the counters of one month for the time from the last of the transitions until end.
func (t *Table) countState(record *check.TargetRecord, transitions []check.Transition, month check.Month,
	end time.Time) check.MonthSummary {
	counters := check.MonthSummary{Month: month}
	from, to := spec.Later(stateStart(record, transitions), month.Start()), spec.Earlier(end, month.End())
	if !from.Before(to) {
		return counters
	}
	state := check.Transition{Verdict: check.Unknown}
	if len(transitions) > 0 {
		state = transitions[len(transitions)-1]
	}
	counters.Down, counters.Unknown = measure(t.gaps, state, from, to)
	if state.Paused {
		counters.Unknown = timeInGaps(t.gaps, from, to)
		counters.Paused = to.Sub(from) - counters.Unknown
	}
	if counters.Down > 0 && !t.continuesOutageSince(transitions, spec.Later(month.Start(), record.MonthsSince)) {
		counters.Outages = 1
	}
	return counters
}

// continuesOutageSince reports whether the last transition continues an outage that has already had downtime after the given time.
func (t *Table) continuesOutageSince(transitions []check.Transition, since time.Time) bool {
	first := len(transitions) - 1
	for first > 0 && !transitions[first].URLChanged && !up(transitions[first-1].Verdict) {
		first--
	}
	return t.downtime(transitions[first:], since, transitions[len(transitions)-1].Time) > 0
}

// downtime returns how long the transitions show the verdict Down in an interval.
func (t *Table) downtime(transitions []check.Transition, from, to time.Time) (total time.Duration) {
	for _, state := range slices.Backward(transitions) {
		if start := spec.Later(state.Time, from); start.Before(to) {
			down, _ := measure(t.gaps, state, start, to)
			total += down
		}
		to = spec.Earlier(to, state.Time)
	}
	return total
}

// addMonth adds counters to a sorted list, or subtracts them with sign -1. It modifies the list.
func addMonth(months []check.MonthSummary, added check.MonthSummary, sign int32) []check.MonthSummary {
	empty := check.MonthSummary{Month: added.Month}
	if added == empty {
		return months
	}
	i, found := slices.BinarySearchFunc(months, added, func(a, b check.MonthSummary) int { return int(a.Month - b.Month) })
	if !found {
		months = slices.Insert(months, i, empty)
	}
	months[i].Outages += sign * added.Outages
	months[i].Down += time.Duration(sign) * added.Down
	months[i].Paused += time.Duration(sign) * added.Paused
	months[i].Unknown += time.Duration(sign) * added.Unknown
	if months[i] == empty {
		return slices.Delete(months, i, i+1)
	}
	return months
}

// countKnownMonths adds the time up to the last transition to a record's months, as far back as no transition was dropped. With sign -1,
// it subtracts that time. To change the past, subtract it, change the transitions, and add it again.
func (t *Table) countKnownMonths(record *check.TargetRecord, sign int32) {
	known := knownTransitions(record)
	for i := 1; i < len(known); i++ {
		t.countMonths(record, known[:i], known[i].Time, sign)
	}
}

// alignMonths moves a record's counters to the months of the current wall clock, if they were counted with another clock. The record's
// times must already be those of the current clock. The time between known transitions is counted again. For the time before them,
// only the nearest month is known.
func (t *Table) alignMonths(record *check.TargetRecord) {
	step := t.offset - record.MonthsOffset
	if step == 0 {
		return
	}
	before := shiftedRecord(record, -step)
	clockBefore := Table{gaps: moveGaps(t.gaps, check.MoveBy(-step))}
	clockBefore.countKnownMonths(before, -1)
	record.Months = slices.Clone(before.Months)
	for i := range record.Months {
		record.Months[i].Month += check.Month(step.Round(meanMonth) / meanMonth)
	}
	record.MonthsOffset = t.offset
	t.countKnownMonths(record, 1)
}

// loadRecord converts a stored record to wall time. It does not modify its argument.
func (t *Table) loadRecord(stored *check.TargetRecord) *check.TargetRecord {
	record := new(*shiftedRecord(stored, t.offset))
	t.alignMonths(record)
	return record
}

// totalsOf returns the totals of one target in a month, up to the time end. They have no span if the target has no time in that month.
func (t *Table) totalsOf(record *check.TargetRecord, targets int, month check.Month, end time.Time) report.Totals {
	sum := t.countState(record, record.Transitions, month, end)
	for _, counted := range record.Months {
		if counted.Month == month {
			sum.Outages += counted.Outages
			sum.Down = max(0, sum.Down+counted.Down)
			sum.Paused = max(0, sum.Paused+counted.Paused)
			sum.Unknown = max(0, sum.Unknown+counted.Unknown)
		}
	}
	from := spec.Earlier(spec.Later(record.MonthsSince, month.Start()), month.End())
	to := spec.Later(spec.Earlier(end, month.End()), from)
	if from.Equal(to) && sum.Down == 0 {
		return report.Totals{Month: month}
	}
	totals := report.Totals{
		Month: month, Spans: []report.Span{{From: from.UTC(), To: to.UTC()}}, Targets: targets, OutageCount: max(0, sum.Outages),
		Measured: max(to.Sub(from)-sum.Paused-sum.Unknown, sum.Down).Seconds(),
		Down:     sum.Down.Seconds(), Paused: sum.Paused.Seconds(), Unknown: sum.Unknown.Seconds(),
	}
	if sum.Down > 0 {
		totals.Outages = t.outagesBetween(*record, from, to, end, sum.Down)
	}
	return totals
}

// outagesBetween returns the parts of a record's outages that lie between from and to. down is the target's downtime in that interval.
func (t *Table) outagesBetween(record check.TargetRecord, from, to, now time.Time, down time.Duration) (outages []report.Outage) {
	addOutage(&record, record.Transitions, now, t.gaps)
	estimated := -1
	unlisted := down
	for _, whole := range record.Outages {
		part, exact := t.cutOutage(&record, whole, from, to)
		if !exact {
			part.Duration = min(part.Duration, down)
			estimated = len(outages)
		}
		outages = append(outages, part)
		unlisted -= part.Duration
	}
	// If no outage was dropped, the estimated one has all the downtime that the others leave.
	if estimated >= 0 && !record.OutagesSince.After(from) {
		outages[estimated].Duration += unlisted
	}
	return slices.DeleteFunc(outages, func(part report.Outage) bool { return part.Duration <= 0 })
}

// cutOutage returns the part of a record's outage that lies between from and to. Its duration is 0 if there is none. An outage may have
// breaks. If it is cut, and its transitions were dropped, then the duration of the part is an estimate.
func (t *Table) cutOutage(record *check.TargetRecord, whole check.Outage, from, to time.Time) (part report.Outage, exact bool) {
	part = report.Outage{
		Target: cmp.Or(whole.PreviousTarget, excerpt.Truncate(record.Target, maxOutageText)), Node: record.Node,
		Start: spec.Later(whole.StartTime, from).UTC(), End: spec.Earlier(whole.EndTime, to).UTC(),
		Reason: whole.Reason, Count: whole.Count,
	}
	length, wholeLength := part.End.Sub(part.Start), whole.EndTime.Sub(whole.StartTime)
	switch {
	case length <= 0:
	case length == wholeLength:
		part.Duration = whole.Duration
	case whole.Duration == wholeLength:
		part.Duration = length
	case !part.Start.Before(record.TransitionsSince):
		part.Duration = t.downtime(record.Transitions, part.Start, part.End)
	default:
		part.Duration = time.Duration(float64(whole.Duration) * length.Seconds() / wholeLength.Seconds())
		return part, false
	}
	return part, true
}

// keepOutage keeps an outage that a target's record has dropped until TakeRemoved. So later outages don't empty the list of a month.
func (t *Table) keepOutage(target *targetState, dropped check.Outage) {
	id := target.id()
	for month := check.MonthOf(dropped.StartTime); month <= check.MonthOf(dropped.EndTime); month++ {
		part, _ := t.cutOutage(&target.record, dropped, spec.Later(target.record.MonthsSince, month.Start()), month.End())
		if part.Duration > 0 {
			t.droppedOutages[id] = append(t.droppedOutages[id], report.Totals{Month: month, Outages: []report.Outage{part}})
		}
	}
}

// Totals returns the totals of a check's targets in a month. They include what TakeRemoved has not returned yet.
func (t *Table) Totals(name spec.ObjectName, month check.Month, now time.Time) report.Totals {
	sum := report.Totals{Month: month}
	addDropped := func(id TargetID) {
		for _, dropped := range t.droppedOutages[id] {
			if dropped.Month == month {
				sum.Add(dropped)
			}
		}
	}
	targets := t.targetsOf(name)
	for _, target := range targets {
		totals := t.totalsOf(&target.record, len(targets), month, now)
		last := len(totals.Outages) - 1
		if last >= 0 && isOutage(target.current()) && totals.Outages[last].End.Equal(now) {
			totals.Outages[last].End = time.Time{}
		}
		sum.Add(totals)
		addDropped(target.id())
	}
	for id, removals := range t.removed[name] {
		if t.target(id) == nil {
			addDropped(id)
		}
		for _, gone := range removals {
			sum.Add(t.totalsOf(&gone.record, gone.targets, month, gone.end))
		}
	}
	return sum
}

// Reported returns the checks for which Totals may have a result, in any order. A name may appear twice.
func (t *Table) Reported() []spec.ObjectName {
	return slices.AppendSeq(slices.Collect(maps.Keys(t.checks)), maps.Keys(t.removed))
}

// keepRemoved keeps the record of a target that no longer exists until TakeRemoved.
func (t *Table) keepRemoved(id TargetID, gone removal) {
	if t.removed[id.Check] == nil {
		t.removed[id.Check] = map[TargetID][]removal{}
	}
	t.removed[id.Check][id] = append(t.removed[id.Check][id], gone)
	t.changes.Targets[id] = true
}

// AdoptRecord is for a new leader, after it has added all checks. If a stored record belongs to no target, the previous leader has stopped
// before it deleted that record. AdoptRecord then treats it as that of a target that was removed at the time end. The parameter targets
// is the number of stored records of the same check.
func (t *Table) AdoptRecord(id TargetID, stored *check.TargetRecord, targets int, end time.Time) {
	if target := t.target(id); target != nil && target.record.CheckUID == stored.CheckUID {
		return
	}
	// SetCheck may have repeated the edit that removed the target, but at a later time.
	delete(t.removed[id.Check], id)
	record := t.loadRecord(stored)
	t.keepRemoved(id, removal{*record, spec.Later(end, stateStart(record, record.Transitions)), targets})
}

// TakeRemoved returns what the record of an ID no longer has, and forgets it: the monthly totals of removed targets, and the outages that
// were dropped. The caller must store the result in the same transaction that deletes or replaces that record.
func (t *Table) TakeRemoved(id TargetID) []report.Totals {
	months := t.droppedOutages[id]
	delete(t.droppedOutages, id)
	for _, gone := range t.removed[id.Check][id] {
		last := check.MonthOf(gone.end)
		for month := max(last-check.KeptMonths, check.MonthOf(gone.record.MonthsSince)-1); month <= last; month++ {
			if totals := t.totalsOf(&gone.record, gone.targets, month, gone.end); totals.Spans != nil {
				months = append(months, totals)
			}
		}
	}
	delete(t.removed[id.Check], id)
	if len(t.removed[id.Check]) == 0 {
		delete(t.removed, id.Check)
	}
	return months
}
