package verdict

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/paths"
	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// A Table works in the leader's wall time, and moves its whole past when that clock steps. What it exchanges with the store is in steady
// time, which never steps: the records, the gaps, and the frames of latencies. Package clock explains both scales.

// ClockOffset returns the wall time minus the steady time.
func (t *Table) ClockOffset() time.Duration { return t.offset }

// SetClock tells the Table that the wall clock is now ahead of the steady time by offset. All remembered times move by the change of the
// offset, so no duration changes. The end of a pause stays, because a user has stated it. recent is for the schedules of push checks.
func (t *Table) SetClock(offset time.Duration, recent push.ClockStep) {
	step := offset - t.offset
	move := check.MoveBy(step)
	t.offset = offset
	t.Series.SetClockOffset(offset)
	t.recentStep = recent
	t.gaps = moveGaps(t.gaps, move)
	move.Each(&t.ticked, &t.lastPingGap.From, &t.lastPingGap.To)
	for _, node := range t.nodes {
		move.Each(&node.Connected, &node.UnreadySince, &node.unready, &node.away, &node.suspectSince, &node.lastDoubt)
	}
	pools := map[*pool]bool{}
	for pool := range maps.Values(t.pools) {
		pools[pool] = true
	}
	var evidence []*paths.Evidence
	for _, c := range t.checks {
		if c.pool != nil {
			pools[c.pool] = true
		}
		for _, s := range c.sweeps {
			move.Each(&s.changed, &s.started)
		}
		// The step may have ended a pause, so the next Tick must evaluate all targets.
		c.idleUntil = time.Time{}
		for _, target := range c.targets {
			target.followStep(step)
			t.alignMonths(&target.record)
			if target.push != nil {
				target.push.job.AllowFor(recent)
			}
			for _, vote := range target.votes {
				evidence = append(evidence, &vote.evidence)
			}
			t.publish(target)
		}
	}
	for _, byID := range t.removed {
		for _, removals := range byID {
			for i := range removals {
				gone := &removals[i]
				gone.end = move(gone.end)
				moveRecord(&gone.record, move)
				t.alignMonths(&gone.record)
			}
		}
	}
	for pool := range pools {
		for zone, since := range pool.lost {
			pool.lost[zone] = move(since)
		}
	}
	t.traces.MoveTimes(move, evidence)
}

// followStep moves the times of a target and of its votes, except for their paths.
func (t *targetState) followStep(step time.Duration) {
	move := check.MoveBy(step)
	moveRecord(&t.record, move)
	t.storedJob = movedJob(t.storedJob, step)
	move.Each(&t.decided, &t.rewound, &t.waiting, &t.dependencyPassed, &t.triggered)
	move.Each(&t.undecided.lastRun, &t.outvoted.lastRun, &t.retryWait.lastRun, &t.firstVote.lastRun)
	if t.push != nil {
		t.push.job.MoveTimes(move)
		t.push.recent.followStep(step)
	}
	for _, vote := range t.votes {
		move.Each(&vote.assigned, &vote.since, &vote.changed, &vote.triggersPaid)
		lastCounts := vote.counted == vote.last
		vote.last = move.Attempt(vote.last)
		vote.cause = move.Attempt(vote.cause)
		vote.counted = move.Attempt(vote.counted)
		// The method missing compares these two pointers.
		if lastCounts {
			vote.counted = vote.last
		}
		vote.recent.followStep(step)
	}
}

func (r *recentAttempts) followStep(step time.Duration) {
	for i := range *r {
		(*r)[i].unixNano += int64(step)
	}
}

// movedJob returns a job's record with all its times later by step, or nil for nil. It does not modify its argument.
func movedJob(job *check.PingRecord, step time.Duration) *check.PingRecord {
	if job == nil || step == 0 {
		return job
	}
	return new(check.MoveBy(step).PingRecord(*job))
}

func moveGaps(gaps []Gap, move check.Move) []Gap {
	gaps = slices.Clone(gaps)
	for i := range gaps {
		move.Each(&gaps[i].From, &gaps[i].To)
	}
	return gaps
}

// moveRecord moves all times of a record. It replaces the record's slices, because readers share them. Days and SlotTime are always in
// steady time, and stay.
func moveRecord(record *check.TargetRecord, move check.Move) {
	move.Each(&record.CreateTime, &record.MonthsSince, &record.OutagesSince, &record.TransitionsSince)
	record.Transitions = slices.Clone(record.Transitions)
	for i := range record.Transitions {
		transition := &record.Transitions[i]
		move.Each(&transition.Time, &transition.NotifyTime)
		transition.Votes = slices.Clone(transition.Votes)
		for j := range transition.Votes {
			vote := &transition.Votes[j]
			vote.Since = move(vote.Since)
			vote.Cause = move.Attempt(vote.Cause)
			vote.Path = move.Path(vote.Path)
		}
	}
	record.Outages = slices.Clone(record.Outages)
	for i := range record.Outages {
		move.Each(&record.Outages[i].StartTime, &record.Outages[i].EndTime)
	}
	if record.LastPing != nil {
		record.LastPing = new(move.PingRecord(*record.LastPing))
	}
}

// shiftedRecord returns a record with all its times later by the offset, or nil for nil. It does not modify its argument.
func shiftedRecord(record *check.TargetRecord, offset time.Duration) *check.TargetRecord {
	if record == nil || offset == 0 {
		return record
	}
	shifted := *record
	moveRecord(&shifted, check.MoveBy(offset))
	return &shifted
}

// rewind corrects a record whose last transition is in the future. Such times would delay alerts. They come from a clock that was ahead
// by an unknown amount, under an older build or before a restore. rewind moves all future times back by the same amount, so that the last
// transition is now.
func (t *Table) rewind(target *targetState, now time.Time) {
	record := &target.record
	ahead := target.current().Time.Sub(now)
	t.countKnownMonths(record, -1)
	moveRecord(record, func(at time.Time) time.Time {
		if !at.After(now) {
			return at
		}
		return spec.Earlier(at.Add(-ahead), now)
	})
	// The times that were not in the future have stayed, so restore the order.
	previous := record.CreateTime
	for i := range record.Transitions {
		previous = spec.Later(previous, record.Transitions[i].Time)
		record.Transitions[i].Time = previous
	}
	for i := range record.Outages {
		outage := &record.Outages[i]
		outage.StartTime = spec.Earlier(outage.StartTime, outage.EndTime.Add(-outage.Duration))
	}
	t.countKnownMonths(record, 1)
	target.rewound = now
	t.publishRecord(target)
}

// wallDays returns a target's daily counters up to now, for the days of the wall clock. The record counts by the days of steady time.
func (t *Table) wallDays(target *targetState, now time.Time) []check.DaySummary {
	record := &target.record
	days := record.Days
	if t.offset != 0 {
		// The time between two known transitions is counted again. For the time before them, only the nearest day is known.
		known := knownTransitions(record)
		days = t.daysBefore(record, known)
		for i := range days {
			days[i].Day += int32(t.offset.Round(spec.Day) / spec.Day)
		}
		for i := 1; i < len(known); i++ {
			days = t.countDaysAt(0, days, known[i-1], known[i].Time, 1)
		}
	}
	return t.countDaysAt(0, days, target.current(), now, 1)
}

// knownTransitions returns the states of a record since it last dropped a transition. A new target has the state Unknown.
func knownTransitions(record *check.TargetRecord) []check.Transition {
	known := slices.Concat([]check.Transition{{Time: record.CreateTime, Verdict: check.Unknown}}, record.Transitions)
	return slices.DeleteFunc(known, func(state check.Transition) bool { return state.Time.Before(record.TransitionsSince) })
}

// daysBefore returns a copy of a record's daily counters without the time of the result of knownTransitions.
func (t *Table) daysBefore(record *check.TargetRecord, known []check.Transition) []check.DaySummary {
	days := slices.Clone(record.Days)
	for i := 1; i < len(known); i++ {
		days = t.countDays(days, known[i-1], known[i].Time, -1)
	}
	return days
}
