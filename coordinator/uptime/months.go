package uptime

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// meanMonth is the mean length of a month.
const meanMonth = 30*spec.Day + 10*time.Hour + 30*time.Minute

// Month is one target in one calendar month.
type Month struct {
	// From and To limit the time in which the target had its current URL. They are equal if the
	// month has no such time.
	From, To time.Time
	// Down is a part of Measured. Paused and Unknown are the rest of the time, and Unknown includes
	// the gaps.
	Measured, Down, Paused, Unknown time.Duration
	// DependencyDown is the part of Unknown that has the reason Dependency.
	DependencyDown time.Duration
	// OutageCount includes the outages that were dropped. Outages has the others, cut at From and
	// To.
	OutageCount int32
	Outages     []check.Outage
}

// Month returns a month up to the time end, which must not be before the last transition. The time
// of the current state follows from that state and the gaps. So the end of a month needs no write,
// and no leader has to run at that moment.
func (p *Past) Month(cal Calendar, month check.Month, end time.Time) Month {
	sum := p.countState(cal, p.transitions, month, end)
	for _, counted := range p.months {
		if counted.Month == month {
			sum.Outages = max(0, sum.Outages+counted.Outages)
			sum.Down = max(0, sum.Down+counted.Down)
			sum.Paused = max(0, sum.Paused+counted.Paused)
			sum.Unknown = max(0, sum.Unknown+counted.Unknown)
			sum.DependencyDown = max(0, sum.DependencyDown+counted.DependencyDown)
		}
	}
	from := spec.Earlier(spec.Later(p.monthsSince, month.Start()), month.End())
	to := spec.Later(spec.Earlier(end, month.End()), from)
	result := Month{
		From: from, To: to, Measured: max(to.Sub(from)-sum.Paused-sum.Unknown, sum.Down),
		Down: sum.Down, Paused: sum.Paused, Unknown: sum.Unknown, DependencyDown: sum.DependencyDown, OutageCount: sum.Outages,
	}
	if sum.Down > 0 {
		result.Outages = p.outagesBetween(cal, from, to, end, sum.Down)
	}
	return result
}

// FirstMonth returns the first month that may have time of the target. A step of the clock can
// leave counters in the month before the target's start; see alignMonths.
func (p *Past) FirstMonth() check.Month { return check.MonthOf(p.monthsSince) - 1 }

// countMonths adds the time from the last of the given transitions until end to the months. With
// sign -1, it subtracts that time.
// Without a transition, the state is Unknown.
func (p *Past) countMonths(cal Calendar, transitions []check.Transition, end time.Time, sign int32) {
	months := slices.Clone(p.months)
	last := check.MonthOf(end)
	for month := max(last-check.KeptMonths, check.MonthOf(p.stateStart(transitions))); month <= last; month++ {
		months = addMonth(months, p.countState(cal, transitions, month, end), sign)
	}
	p.months = months[max(0, len(months)-check.KeptMonths-1):]
}

// stateStart returns when the last of the transitions began to count for the months.
func (p *Past) stateStart(transitions []check.Transition) time.Time {
	if len(transitions) == 0 {
		return p.monthsSince
	}
	return spec.Later(p.monthsSince, transitions[len(transitions)-1].Time)
}

// countState returns the counters of one month for the time from the last of the transitions until
// end.
func (p *Past) countState(cal Calendar, transitions []check.Transition, month check.Month, end time.Time) check.MonthSummary {
	counters := check.MonthSummary{Month: month}
	from, to := spec.Later(p.stateStart(transitions), month.Start()), spec.Earlier(end, month.End())
	if !from.Before(to) {
		return counters
	}
	state := check.Transition{Verdict: check.Unknown}
	if len(transitions) > 0 {
		state = transitions[len(transitions)-1]
	}
	counters.Down, counters.Unknown = measure(cal.Gaps, state, from, to)
	if state.Paused {
		counters.Unknown = timeInGaps(cal.Gaps, from, to)
		counters.Paused = to.Sub(from) - counters.Unknown
	} else if state.Reason == check.ReasonDependency {
		counters.DependencyDown = to.Sub(from) - timeInGaps(cal.Gaps, from, to)
	}
	if counters.Down > 0 && !cal.continuesOutageSince(transitions, spec.Later(month.Start(), p.monthsSince)) {
		counters.Outages = 1
	}
	return counters
}

// continuesOutageSince reports whether the last transition continues an outage that has already had
// downtime after the given time.
func (cal Calendar) continuesOutageSince(transitions []check.Transition, since time.Time) bool {
	first := len(transitions) - 1
	for first > 0 && !transitions[first].URLChanged && !IsUp(transitions[first-1].Verdict) {
		first--
	}
	return cal.downtime(transitions[first:], since, transitions[len(transitions)-1].Time) > 0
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
	months[i].DependencyDown += time.Duration(sign) * added.DependencyDown
	if months[i] == empty {
		return slices.Delete(months, i, i+1)
	}
	return months
}

// countKnownMonths adds the time up to the last transition to the months, as far back as no
// transition was dropped. With sign -1, it subtracts that time.
func (p *Past) countKnownMonths(cal Calendar, sign int32) {
	known := p.knownTransitions()
	for i := 1; i < len(known); i++ {
		p.countMonths(cal, known[:i], known[i].Time, sign)
	}
}

// alignMonths moves the counters to the months of the current wall clock, if they were counted with
// another clock. The Past's times must already be those of the current clock. The time between
// known transitions is counted again. For the time before them, only the nearest month is known.
func (p *Past) alignMonths(cal Calendar) {
	step := cal.Offset - p.monthsOffset
	if step == 0 {
		return
	}
	before := *p
	before.move(check.MoveBy(-step))
	before.countKnownMonths(cal.WithOffset(p.monthsOffset), -1)
	p.months = slices.Clone(before.months)
	for i := range p.months {
		p.months[i].Month += check.Month(step.Round(meanMonth) / meanMonth)
	}
	p.monthsOffset = cal.Offset
	p.countKnownMonths(cal, 1)
}

// outagesBetween returns the parts of the outages that lie between from and to. down is the
// target's downtime in that interval.
func (p *Past) outagesBetween(cal Calendar, from, to, now time.Time, down time.Duration) (outages []check.Outage) {
	shown := *p
	shown.addOutage(cal, now)
	estimated := -1
	unlisted := down
	for _, whole := range shown.outages {
		part, exact := p.cutOutage(cal, whole, from, to)
		if !exact {
			part.Duration = min(part.Duration, down)
			estimated = len(outages)
		}
		outages = append(outages, part)
		unlisted -= part.Duration
	}
	// If no outage was dropped, the estimated one has all the downtime that the others leave.
	if estimated >= 0 && !p.outagesSince.After(from) {
		outages[estimated].Duration += unlisted
	}
	return slices.DeleteFunc(outages, func(part check.Outage) bool { return part.Duration <= 0 })
}

// cutOutage returns the part of an outage that lies between from and to. Its duration is 0 if there
// is none. An outage may have breaks. If it is cut, and its transitions were dropped, then the
// duration of the part is an estimate.
func (p *Past) cutOutage(cal Calendar, whole check.Outage, from, to time.Time) (part check.Outage, exact bool) {
	part = whole
	part.StartTime = spec.Later(whole.StartTime, from)
	part.EndTime = spec.Earlier(whole.EndTime, to)
	length, wholeLength := part.EndTime.Sub(part.StartTime), whole.EndTime.Sub(whole.StartTime)
	switch {
	case length <= 0:
		part.Duration = 0
	case length == wholeLength:
		part.Duration = whole.Duration
	case whole.Duration == wholeLength:
		part.Duration = length
	case !part.StartTime.Before(p.transitionsSince):
		part.Duration = cal.downtime(p.transitions, part.StartTime, part.EndTime)
		// The outage may have a break at the border, such as a pause. The part then ends at that
		// break, as it did before the outage went on.
		part.EndTime = p.lastDownBefore(part.EndTime)
	default:
		part.Duration = time.Duration(float64(whole.Duration) * length.Seconds() / wholeLength.Seconds())
		return part, false
	}
	return part, true
}

// lastDownBefore returns the latest time up to end at which the target was Down and not paused.
func (p *Past) lastDownBefore(end time.Time) time.Time {
	for _, state := range slices.Backward(p.transitions) {
		if IsOutage(state) && state.Time.Before(end) {
			break
		}
		end = spec.Earlier(end, state.Time)
	}
	return end
}

// cutByMonth returns one part of an outage for each month in which the current URL has downtime
// from it.
func (p *Past) cutByMonth(cal Calendar, whole check.Outage) (parts []check.Outage) {
	for month := check.MonthOf(whole.StartTime); month <= check.MonthOf(whole.EndTime); month++ {
		if part, _ := p.cutOutage(cal, whole, spec.Later(p.monthsSince, month.Start()), month.End()); part.Duration > 0 {
			parts = append(parts, part)
		}
	}
	return parts
}
