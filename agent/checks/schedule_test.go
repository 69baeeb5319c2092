package checks

import (
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// regularAttempts draws a target's phase and the age of its agent. It returns the times of the next
// regular attempts.
func regularAttempts(t *rapid.T, period time.Duration, count int) (times []time.Duration) {
	phase := time.Duration(rapid.Int64Range(0, int64(2*period-1)).Draw(t, "phase"))
	at := time.Duration(rapid.Int64Range(0, int64(10*365*24*time.Hour)).Draw(t, "age"))
	for range count {
		at = nextRegularAttempt(at, period, phase)
		times = append(times, at)
	}
	return times
}

func TestEachPeriodHasOneAttemptAndIntervalsDifferByAtMostATenth(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		period := time.Duration(rapid.IntRange(1, 86400).Draw(t, "period")) * time.Second
		tolerance := period / 10
		if period < minDriftPeriod {
			tolerance = 0
		}
		times := regularAttempts(t, period, 50)
		for i, at := range times[1:] {
			if at/period != times[i]/period+1 || (at-times[i]-period).Abs() > tolerance {
				t.Fatalf("an attempt at %v follows one at %v", at, times[i])
			}
		}
	})
}

func TestAttemptsMeetFailuresThatRecurInStepWithThePeriod(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		period := time.Duration(rapid.IntRange(5, 3600).Draw(t, "period")) * time.Second
		cycle := period * time.Duration(rapid.IntRange(1, 3).Draw(t, "periods in a cycle"))
		shift := time.Duration(rapid.Int64Range(0, int64(cycle)).Draw(t, "shift"))
		for _, at := range regularAttempts(t, period, 25) {
			if (at+shift)%cycle < cycle/5 {
				return
			}
		}
		t.Fatal("25 attempts have all missed the fifth of the time in which the target fails")
	})
}

func TestOnlyRepeatedFailuresThatMayMakeATargetFlakyGetExtraAttempts(t *testing.T) {
	outcomes := map[rune]spec.Outcome{'.': spec.OutcomeSuccess, 'F': spec.OutcomeFailure, 'E': spec.OutcomeErrored}
	usual := check.Probe{Period: 30 * time.Second}
	for name, c := range map[string]struct {
		probe    check.Probe
		attempts string
		extra    bool
	}{
		"second failure":       {usual, ".F..F.", true},
		"sixth pass after it":  {usual, ".F..F......", true},
		"seventh pass":         {usual, ".F..F.......", false},
		"one outage":           {usual, ".FFFFF.", false},
		"outage that goes on":  {usual, ".F..FFFF", false},
		"errored attempt":      {usual, ".F..F.E", false},
		"flaky already":        {usual, ".F.F.F.F.F.F.F.", false},
		"short period":         {check.Probe{Period: 10 * time.Second}, ".F..F.", false},
		"warning switched off": {check.Probe{Period: 30 * time.Second, WarnFailurePercent: new(int32(0))}, ".F..F.", false},
	} {
		tally := tally{vote: check.VoteMissing}
		for _, letter := range c.attempts {
			tally.add(&check.Attempt{Outcome: outcomes[letter]}, &c.probe)
		}
		if extra := tally.nextAttempt(0, c.probe.Period, 0) < c.probe.Period; extra != c.extra {
			t.Errorf("%s: got an extra attempt: %t", name, extra)
		}
	}
}
