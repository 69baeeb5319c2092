package checks

import (
	"testing"
	"time"
	"unsafe"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// afterStep returns what time.Now would have returned instead of t, if the wall clock had been set
// ahead by whole seconds. Package time can't build such a value, so this writes the monotonic
// reading, which is the second word of a time.Time.
func afterStep(t *testing.T, now time.Time, step time.Duration) time.Time {
	stepped := now.Add(step)
	(*[2]int64)(unsafe.Pointer(&stepped))[1] -= int64(step)
	if stepped.Sub(now) != 0 || stepped.Round(0).Sub(now) != step {
		t.Fatal("the layout of time.Time has changed")
	}
	return stepped
}

func TestReportsKeepTheirAgeWhenTheAgentsClockSteps(t *testing.T) {
	for _, step := range []time.Duration{0, time.Hour, -time.Hour, 90 * time.Second, -90 * time.Second} {
		before := time.Now()
		attempt := &check.Attempt{Time: before.Add(-time.Second), Outcome: spec.OutcomeSuccess}
		reports := []check.VoteReport{{Vote: check.VotePass, Since: before.Add(-time.Minute), Attempt: attempt}}
		trials := []check.VoteReport{{Vote: check.VoteMissing, Path: &check.Path{Time: before.Add(-2 * time.Second), Message: "no socket"}}}
		now := afterStep(t, before, step)
		followClock(reports, now)
		followClock(trials, now)
		reports, trials, err := wire.VoteRequestFromProto(wire.VoteRequestToProto(reports, trials, now), before)
		if err != nil {
			t.Fatal(err)
		}
		ages := [3]time.Duration{before.Sub(reports[0].Since), before.Sub(reports[0].Attempt.Time), before.Sub(trials[0].Path.Time)}
		if ages != [3]time.Duration{time.Minute, time.Second, 2 * time.Second} {
			t.Errorf("after a step of %v, the ages are %v", step, ages)
		}
		if age := before.Round(0).Sub(attempt.Time); age != time.Second {
			t.Errorf("the shared attempt was modified: its age is %v", age)
		}
	}
}
