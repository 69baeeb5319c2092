package verdict

import (
	"time"

	"github.com/musterhq/muster/coordinator/checks/paths"
	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
)

// A Table works in the leader's wall time, and moves its whole past when that clock steps. What it
// exchanges with the store is in steady time, which never steps: the records, the gaps, and the
// frames of latencies. Package clock explains both scales.

// ClockOffset returns the wall time minus the steady time.
func (t *Table) ClockOffset() time.Duration { return t.calendar.Offset }

// SetClock tells the Table that the wall clock is now ahead of the steady time by offset. All
// remembered times move by the change of the offset, so no duration changes. The end of a pause
// stays, because a user has stated it. recent is for the schedules of push checks.
func (t *Table) SetClock(offset time.Duration, recent push.ClockStep) {
	step := offset - t.calendar.Offset
	move := check.MoveBy(step)
	t.calendar = t.calendar.WithOffset(offset)
	t.Series.SetClockOffset(offset)
	t.Archive.SetClock(offset)
	t.recentStep = recent
	move.Each(&t.ticked, &t.lastPingGap.From, &t.lastPingGap.To)
	for _, node := range t.nodes {
		node.lastDoubt = move(node.lastDoubt)
	}
	for _, s := range t.scopes {
		s.triggered = move(s.triggered)
	}
	pools := map[*voters.Pool]bool{}
	var evidence []*paths.Evidence
	for _, c := range t.checks {
		if c.pool != nil {
			pools[c.pool] = true
		}
		for _, s := range c.sweeps {
			move.Each(&s.changed, &s.started)
		}
		for _, target := range c.targets {
			target.followStep(step)
			target.past.Shift(t.calendar, step)
			if target.push != nil {
				target.push.job.AllowFor(recent)
			}
			for _, vote := range target.votes {
				evidence = append(evidence, &vote.evidence)
			}
			// This wakes the target, so it gets a new deadline.
			t.publish(target)
		}
	}
	t.fleet.MoveTimes(move, pools)
	t.traces.MoveTimes(move, evidence)
}

// followStep moves the times of a target and of its votes, except for its past and their paths.
func (t *targetState) followStep(step time.Duration) {
	move := check.MoveBy(step)
	t.storedJob = movedJob(t.storedJob, step)
	move.Each(&t.decided, &t.rewound, &t.waiting, &t.dependencyPassed)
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

// movedJob returns a job's record with all its times later by step, or nil for nil. It does not
// modify its argument.
func movedJob(job *check.PingRecord, step time.Duration) *check.PingRecord {
	if job == nil || step == 0 {
		return job
	}
	return new(check.MoveBy(step).PingRecord(*job))
}
