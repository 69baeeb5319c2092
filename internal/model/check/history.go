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
	// Days counts the time before the last transition, for at most KeptDays. Days with two zeros are omitted.
	Days []DaySummary
	// UnsteadySince is when the series of quick transitions began that leads up to the oldest kept one, or zero.
	UnsteadySince time.Time
	// Outages has the last 50 before the last transition, oldest first.
	Outages []Outage
	// Outages and Transitions are complete from these times on. Zero means that none was dropped.
	OutagesSince, TransitionsSince time.Time
	// Slot is the target's place in the frames of latencies, counted from 1, or 0. It was another target's before SlotTime.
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

// Uptime returns the share of the measured time since from that was not Down, and the time that was Down. The share is nil if nothing
// was measured. The record must include the time up to now, like that of GetCheckHistory. Time before its KeptDays is left out.
//
// The daily counters are exact, but from can be inside a day. That part comes from the transitions. If those are incomplete, the time
// Down comes from the outages, and the rest counts as evenly spread over the day.
func (r *TargetRecord) Uptime(from, now time.Time) (share *float64, down time.Duration) {
	from = spec.Later(from, r.CreateTime, now.Truncate(spec.Day).Add(-(KeptDays-1)*spec.Day))
	// prorate returns the part of a total from start to end that falls into the range, if it is evenly spread.
	prorate := func(total time.Duration, start, end time.Time) time.Duration {
		return time.Duration(float64(total) * (float64(spec.Overlap(start, end, from, now)) / float64(max(1, end.Sub(start)))))
	}
	measured := now.Sub(from)
	var estimate, most time.Duration // of the first day
	for _, day := range r.Days {
		start := time.Unix(int64(day.Day)*int64(spec.Day/time.Second), 0)
		end := spec.Earlier(start.Add(spec.Day), now)
		start = spec.Later(start, r.CreateTime)
		switch {
		case !end.After(from):
			continue
		case start.Before(from) && from.Before(r.TransitionsSince):
			estimate, most = prorate(day.Down, start, end), min(day.Down, end.Sub(from))
			day = DaySummary{NotMeasured: prorate(day.NotMeasured, start, end)}
		case start.Before(from):
			day = r.Count(from, end)
		}
		measured -= day.NotMeasured
		down += day.Down
	}
	if most > 0 && !from.Before(r.OutagesSince) {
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

// Count returns the time Down and the time not measured in an interval that begins at TransitionsSince or later.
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
