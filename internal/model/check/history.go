package check

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// KeptDays limits the daily counters of a target.
const KeptDays = 90

// TargetRecord is the stored state of one target. It is written only after a transition, a notification, a new slot or a ping.
type TargetRecord struct {
	CheckUID, Target string
	// CreateTime is when the target was added. Earlier time is not measured.
	CreateTime time.Time
	// Transitions has at most 50, oldest first. The last one is the current state.
	Transitions []Transition
	// Days has the daily counters for the time before the last transition, for at most KeptDays. A day is left out if both counters are
	// zero.
	Days []DaySummary
	// UnsteadySince matters for a flapping target, whose oldest transitions are dropped. If the oldest kept transition continues a series
	// of quick transitions, it is the start of that series. Otherwise it is zero.
	UnsteadySince time.Time
	// Outages has the last 50 outages that ended by the last transition, oldest first.
	Outages []Outage
	// Outages and Transitions are complete from these times on. Zero means that none was dropped.
	OutagesSince, TransitionsSince time.Time
	// Slot is the target's position in the stored frames of latencies, counted from 1. It is 0 if the target has none. SlotTime is when the
	// target got the slot. Older data in that slot belongs to another target.
	Slot     int32
	SlotTime time.Time
	// LastPing is nil unless the target is that of a push check.
	LastPing *PingRecord
}

// DaySummary has the counters of a target for one UTC day.
type DaySummary struct {
	// Day counts from 1970-01-01.
	Day               int32
	Down, NotMeasured time.Duration
}

// Outage is a time in which a target was Down, and not paused. The API's message of the same name explains the fields.
type Outage struct {
	// EndTime is zero while the target is Down.
	StartTime, EndTime time.Time
	Duration           time.Duration
	Reason             Reason
	Message            string
	Count              int32
	PreviousTarget     string
}

// Point sums up the attempts at a target in one interval. The API's message of the same name explains the fields.
type Point struct {
	Time        time.Time
	Step        time.Duration
	Attempts    int32
	FailedRatio float64
	Mean, Max   time.Duration
}

// Uptime looks at the time between from and now, but at most at the last KeptDays. It returns the share of the measured time in which the
// target was not Down, and how long it was Down. The share is nil if nothing was measured. The record must include the time up to now, as a
// record from GetCheckHistory does.
//
// The daily counters are exact, but from can be in the middle of a day. The rest of that day is computed from the transitions. If some of
// those were dropped, the downtime comes from the outages. What is still unknown counts as evenly spread over the day.
func (r *TargetRecord) Uptime(from, now time.Time) (share *float64, down time.Duration) {
	from = spec.Later(from, r.CreateTime, now.Truncate(spec.Day).Add(-(KeptDays-1)*spec.Day))
	// prorate spreads a total evenly over the time from start to end, and returns the part that lies between from and now.
	prorate := func(total time.Duration, start, end time.Time) time.Duration {
		return time.Duration(float64(total) * (float64(spec.Overlap(start, end, from, now)) / float64(max(1, end.Sub(start)))))
	}
	measured := now.Sub(from)
	// If the transitions of the first day are incomplete, its downtime is an estimate. That estimate can't be above most.
	var estimate, most time.Duration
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
		// The outages are complete, so they give a better estimate. Their sum includes the later days, which down has counted already.
		estimate = -down
		for _, outage := range r.Outages {
			estimate += prorate(outage.Duration, outage.StartTime, cmp.Or(outage.EndTime, now))
		}
	}
	down += max(0, min(estimate, most))
	if measured <= 0 {
		return nil, 0
	}
	return new(max(0, 1-down.Seconds()/measured.Seconds())), down
}

// Count returns how long the target was Down in an interval, and how long it was not measured. It reads the transitions, so the interval
// must not begin before TransitionsSince.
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
