package push

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// StepMemory is how long a schedule allows for a step of the leader's clock. After that, the new
// time counts as the right one.
const StepMemory = spec.Day

// ClockStep is a recent change of the leader's wall clock, by a step or by a takeover. The zero
// value is no change.
type ClockStep struct {
	// Size is positive if the clock went ahead. It is the sum of all steps that were less than
	// StepMemory apart.
	Size time.Duration `json:"Size"`
	// Time is when the last of these steps happened.
	Time time.Time `json:"Time"`
}

// MoveTimes moves all times of the job, after a step of the clock.
func (j *Job) MoveTimes(move check.Move) {
	j.record = move.PingRecord(j.record)
	move.Each(&j.lastStoredPing, &j.detailWrites.fullAt)
}

// AllowFor makes a schedule allow for a step of the leader's clock. Call it again after Edit. A job
// with a period needs no allowance.
//
// The leader can't know whether the job's machine agrees with its old clock or with its new one. So
// a run is due at the later of the two times.
func (j *Job) AllowFor(step ClockStep) {
	if j.probe.Period != 0 {
		return
	}
	next := j.probe.Timetable()
	j.nextDue = next
	if step.Size == 0 {
		return
	}
	j.nextDue = func(last time.Time) time.Time {
		byNewClock := next(last)
		if last.Sub(step.Time) >= StepMemory {
			return byNewClock
		}
		byOldClock := next(last.Add(-step.Size)).Add(step.Size)
		// The job's machine may have been set back together with the leader. Its cron then does not
		// repeat the last run, although that run now seems to be before its time. The next run
		// comes when the new clock reaches its time.
		if step.Size < 0 && !last.After(step.Time) {
			return next(byOldClock.Add(-check.EarlyPing - time.Second))
		}
		return spec.Later(byNewClock, byOldClock)
	}
}
