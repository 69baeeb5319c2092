package rules

import (
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/model/check"
)

// A target flaps if it has been bad flapIntervals times or more, and the first time was at least flapTime ago. Only the times count
// between which it was well for less than verdict.SteadyAfter.
const flapIntervals, flapTime = 3, 2 * time.Minute

// interval is a time in which a target was bad without a break.
type interval struct{ from, to time.Time }

// history has the intervals in which a target was bad since its last pause, newest first. It is computed from the stored transitions, so
// every leader gets the same result.
type history struct {
	intervals []interval
	// unsteadySince is set if the target began to flap before its oldest stored transition. It is the start of the flapping.
	unsteadySince time.Time
}

func historyOf(target *verdict.Facts, bad func(check.Transition) bool, now time.Time) (h history) {
	end := now
	for i, state := range slices.Backward(target.Transitions) {
		if state.Paused {
			return h
		}
		// Transitions from a leader whose clock was ahead may be moved to the same time. They have no duration, and don't count.
		lasted := state.Time.Before(end) || i == len(target.Transitions)-1
		if lasted && bad(state) {
			if oldest := len(h.intervals) - 1; oldest >= 0 && h.intervals[oldest].from.Equal(end) {
				h.intervals[oldest].from = state.Time
			} else {
				h.intervals = append(h.intervals, interval{state.Time, end})
			}
		}
		end = state.Time
	}
	if count := len(h.intervals); count > 0 && h.intervals[count-1].from.Sub(end) < verdict.SteadyAfter {
		h.unsteadySince = target.UnsteadySince
	}
	return h
}

// mostlyBad reports whether the target has been bad for at least half of a recent time span. The span ends now, is between wait and 2 ×
// wait long, and begins at a moment when the target was bad.
func (h history) mostlyBad(wait time.Duration, now time.Time) bool {
	var bad time.Duration
	for _, interval := range h.intervals {
		age := min(now.Sub(interval.from), 2*wait)
		bad += max(0, age-now.Sub(interval.to))
		if age >= wait && bad >= age/2 {
			return true
		}
	}
	return false
}

// series summarizes consecutive intervals of a history. A break is the time between two intervals.
type series struct {
	count        int
	start        time.Time
	longestBreak time.Duration
}

// series returns the newest intervals, back to the first break that is at least as long as limit.
func (h history) series(limit time.Duration) (s series) {
	for _, interval := range h.intervals {
		var pause time.Duration
		if !s.start.IsZero() {
			pause = s.start.Sub(interval.to)
		}
		if pause >= limit {
			return s
		}
		s = series{s.count + 1, interval.from, max(s.longestBreak, pause)}
	}
	if !h.unsteadySince.IsZero() {
		s.start = h.unsteadySince
	}
	return s
}

// lasted reports whether a target that is bad now has been mostly bad, or flapping, for the sum of wait and extra.
func (h history) lasted(wait, extra time.Duration, now time.Time) bool {
	recent := h.series(verdict.SteadyAfter)
	flapWait := max(wait, flapTime)
	// The target flaps so often that its stored transitions may not reach back far enough for mostlyBad.
	if !h.unsteadySince.IsZero() {
		flapWait = wait
	}
	flaps := recent.count >= flapIntervals && now.Sub(recent.start) >= flapWait+extra
	return flaps || h.mostlyBad(wait+extra, now)
}

// chanceBreak is for a flaky target, whose attempts fail at random. Several failures in a row then look like a short outage, and the time
// until the next one proves no recovery. chanceBreak returns how long that time can be. It returns 0 if chance does not explain the
// outages, because there were too few of them or the last one was too long.
func (h history) chanceBreak(period time.Duration) time.Duration {
	longestOutage, longestBreak := 25*period, 500*period
	if h.series(longestBreak).count < flapIntervals || h.intervals[0].to.Sub(h.intervals[0].from) > longestOutage {
		return 0
	}
	return longestBreak
}
