package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// KeptDays is the number of days for which a target's daily counters (see DaySummary) are kept.
const KeptDays = 90

// TargetRecord is the stored state of one target of a check. It is not written for each attempt,
// but only after one of these events: the target has a Transition, one of its Waits advances, an
// alert is delivered, the target gets a new Slot, or the job of a push check reports.
type TargetRecord struct {
	CheckUID, Target string
	// Node is empty unless the check has From.EachNode.
	Node string
	// CreateTime is when the target was added. Earlier time is not measured.
	CreateTime time.Time
	// Transitions has the last 50 changes of the target's state at most, oldest first. The last
	// entry is the current state.
	Transitions []Transition
	// Days has the daily counters for the time before the last transition, for at most KeptDays. A
	// day is left out if both counters are zero.
	Days []DaySummary
	// Months has the monthly counters for the time from MonthsSince to the last transition, oldest
	// first. A month is left out if all its counters are zero.
	Months      []MonthSummary
	MonthsSince time.Time
	// MonthsOffset is the wall time minus the steady time, for the clock whose months these are.
	MonthsOffset time.Duration
	// Earlier sums up the time right before the oldest entry of Transitions, oldest first. It is
	// set only while the target changes so often that Transitions does not cover the time that the
	// alert rules look at.
	Earlier []WatchedTime
	// Waits is how long the verdict has waited for evidence. The next leader continues these waits.
	Waits VerdictWaits
	// Outages has the last 50 periods in which the target was Down, oldest first. It has only the
	// periods that had ended at the time of the last transition.
	Outages []Outage
	// OutagesSince is the time from which Outages is complete. It is zero if no outage was dropped.
	// TransitionsSince is the time from which Transitions is complete. It is zero if no transition
	// was dropped.
	OutagesSince, TransitionsSince time.Time
	// Slot is the target's position in the latency history, counted from 1. That history is stored
	// as frames, and each frame has one slot per target. Slot is 0 if the target has no slot.
	Slot int32
	// SlotTime is when the target got its slot. Older data in that slot belongs to another target.
	SlotTime time.Time
	// LastPing is set only for a push check, in which a job reports to muster. It has the state of
	// that job.
	LastPing *PingRecord
	// Ready says whether a Service may send traffic to the target. If it is nil, as in the records
	// of version 0.1.0, the last verdict other than Unknown decides.
	Ready *bool
}

// WatchedTime sums up consecutive states of a target. The API's message of the same name explains
// the fields.
type WatchedTime struct {
	Total, Bad, Down time.Duration
}

// VerdictWaits is the progress of the waits that keep a verdict unchanged. The API's message of the
// same name explains the fields.
type VerdictWaits struct {
	Evidence, Undecided, Outvoted, FirstVote time.Duration
}

// DaySummary has the counters of a target for one UTC day.
type DaySummary struct {
	// Day counts from 1970-01-01.
	Day               int32
	Down, NotMeasured time.Duration
}

// Outage is a time in which a target was Down, and not paused. The API's message of the same name
// explains the fields.
type Outage struct {
	// EndTime is zero while the target is Down.
	StartTime, EndTime time.Time
	Duration           time.Duration
	Reason             Reason
	Message            string
	Count              int32
	PreviousTarget     string
}

// Point sums up the attempts at a target in one interval. The API's message of the same name
// explains the fields.
type Point struct {
	Time        time.Time
	Step        time.Duration
	Attempts    int32
	FailedRatio float64
	Mean, Max   time.Duration
}

// Measurement is what is known about a target in the time since Start.
type Measurement struct {
	Start time.Time
	// Down is a part of Measured.
	Measured, Down time.Duration
}

// Uptime returns the share of the measured time in which the target was not Down, or nil if nothing
// was measured.
func (m Measurement) Uptime() *float64 {
	if m.Measured <= 0 {
		return nil
	}
	// The two durations are sums over different points in time, so they can differ by an instant
	// for a target that was always Down.
	wasAlwaysDown := m.Down > 0 && m.Measured-m.Down < time.Millisecond
	if wasAlwaysDown {
		return new(0.0)
	}
	return new(1 - m.Down.Seconds()/m.Measured.Seconds())
}

// Measure covers the interval that starts at the parameter from and ends at the parameter now. It
// starts later if the target is younger, and covers at most the last KeptDays days. The record must
// be up to date until the end of the interval, as a record from GetCheckHistory is.
//
// The daily counters are exact, but the interval can start in the middle of a day. Measure computes
// the rest of that day from the transitions. If some of these transitions were dropped, it takes
// the downtime from the outages. Any time that is still unknown counts as evenly spread over the
// day.
func (r *TargetRecord) Measure(from, now time.Time) Measurement {
	from = spec.Later(from, r.CreateTime, now.Truncate(spec.Day).Add(-(KeptDays-1)*spec.Day))
	// prorate spreads a total evenly over the time between start and end. It returns the part that
	// lies in the interval of Measure.
	prorate := func(total time.Duration, start, end time.Time) time.Duration {
		return time.Duration(float64(total) * (float64(spec.Overlap(start, end, from, now)) / float64(max(1, end.Sub(start)))))
	}
	measured := now.Sub(from)
	// If the transitions of the first day are incomplete, the downtime of that day must be
	// estimated. The variable estimate holds the result, and the variable most is its upper limit.
	var down, estimate, most time.Duration
	for _, day := range r.Days {
		start := time.Unix(int64(day.Day)*int64(spec.Day/time.Second), 0)
		end := spec.Earlier(start.Add(spec.Day), now)
		start = spec.Later(start, r.CreateTime)
		switch {
		case !end.After(from):
			continue
		case start.Before(from) && from.Before(r.TransitionsSince):
			estimate = prorate(day.Down, start, end)
			most = min(day.Down, end.Sub(from))
			day = DaySummary{NotMeasured: prorate(day.NotMeasured, start, end)}
		case start.Before(from):
			day = r.Count(from, end)
		}
		measured -= day.NotMeasured
		down += day.Down
	}
	if most > 0 && !from.Before(r.OutagesSince) {
		// No outage in the interval was dropped, so the outages give a better estimate for the
		// first day. Their sum also covers the later days, which the variable down already
		// includes. So subtract down from the sum.
		estimate = -down
		for _, outage := range r.Outages {
			estimate += prorate(outage.Duration, outage.StartTime, cmp.Or(outage.EndTime, now))
		}
	}
	down += max(0, min(estimate, most))
	if measured <= 0 {
		return Measurement{Start: from}
	}
	return Measurement{Start: from, Measured: measured, Down: down}
}

// Count returns how long the target was Down in an interval, and how long it was not measured. It
// reads the transitions, so the interval must not begin before TransitionsSince.
func (r *TargetRecord) Count(from, end time.Time) (part DaySummary) {
	state := Transition{Verdict: Unknown}
	for _, next := range append(slices.Clip(r.Transitions), Transition{Time: end}) {
		if length := spec.Overlap(state.Time, next.Time, from, end); !state.Measured() {
			part.NotMeasured += length
		} else if state.Verdict == Down {
			part.Down += length
		}
		state = next
	}
	return part
}
