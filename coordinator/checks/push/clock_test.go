package push

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// The job's machine may keep the right time, or step together with the leader. Its cron starts no
// run twice.
func TestScheduledJobIsLateAfterAStepOnlyIfItMissesARun(t *testing.T) {
	const grace = time.Minute
	midnight := time.Date(2026, 3, 1, 0, 0, 0, 0, time.UTC)
	for schedule, every := range map[string]time.Duration{"*/5 * * * *": 5 * time.Minute, "0 * * * *": time.Hour, "0 0 * * *": StepMemory} {
		for _, step := range []time.Duration{90 * time.Second, -90 * time.Second, time.Hour, -time.Hour} {
			for _, stepAt := range []time.Duration{10 * time.Second, every - 10*time.Second} {
				for _, jobStep := range []time.Duration{0, step} {
					probe := &check.Probe{Push: &check.Push{Schedule: schedule, Grace: new(grace)}}
					j := New(probe, midnight)
					now := midnight.Add(stepAt + step)
					j.MoveTimes(check.MoveBy(step))
					j.AllowFor(ClockStep{Size: step, Time: now})
					for range 2 {
						// Find the leader's time of the next run. Cron makes up for a daily run
						// that its clock has skipped.
						jobNow := now.Add(jobStep - step)
						run := jobNow.Truncate(every).Add(every)
						if every == StepMemory && j.Record().Attempt == nil {
							run = midnight.Add(every)
						}
						if run.After(jobNow) {
							now = now.Add(run.Sub(jobNow))
						}
						// A job that has skipped runs because of its own clock may be reported.
						skips := jobStep > 0 && every < StepMemory
						if late := now.Sub(j.Deadline()); late > 0 && !skips {
							t.Errorf("%s, step of %v after %v, job's step %v: late by %v", schedule, step, stepAt, jobStep, late)
						}
						if wait := j.Deadline().Sub(now); wait > every+grace {
							t.Errorf("%s, step of %v after %v, job's step %v: a missed run waits for %v", schedule, step, stepAt, jobStep, wait)
						}
						j.Receive(Ping{Time: now}, Gap{}, j.Record(), now)
					}
				}
			}
		}
	}
}

func TestATakeoverAfterAStepDoubtsNoPingThatIsNotDueYet(t *testing.T) {
	probe := &check.Probe{Push: &check.Push{Schedule: "*/5 * * * *", Grace: new(time.Minute)}}
	// The job has run at 00:15 by the old clock, which is 00:09 by the new one. Its next run is at
	// 00:14 or at 00:15.
	last := time.Date(2026, 3, 1, 0, 9, 0, 0, time.UTC)
	step := ClockStep{Size: -6 * time.Minute, Time: last.Add(10 * time.Second)}
	takeover := Gap{From: last.Add(90 * time.Second), To: last.Add(100 * time.Second)}
	if doubted := Restore(probe, check.PingRecord{Since: last}, takeover, step).Record().OriginalDeadline; !doubted.IsZero() {
		t.Errorf("the ping for %v is in doubt", doubted)
	}
}

func TestScheduleForgetsAStepAfterADay(t *testing.T) {
	noon := time.Date(2026, 3, 1, 12, 0, 0, 0, time.UTC)
	j := New(&check.Probe{Push: &check.Push{Schedule: "0 13 * * *", Grace: new(time.Duration(0))}}, noon)
	j.AllowFor(ClockStep{Size: time.Hour, Time: noon.Add(-StepMemory)})
	if wait := j.Deadline().Sub(noon); wait != time.Hour {
		t.Errorf("the deadline is in %v", wait)
	}
}
