package rules

import (
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/model/check"
)

// These constants define when a target flaps (keeps changing between good and bad). flapIntervals is how
// many times the target must have been bad. flapTime is how long ago the first of these times must be. The
// count starts again when the target stays good for verdict.SteadyAfter.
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
		// Skip a state that has no duration. Such states arise if an earlier leader's clock was ahead, because several
		// of its transitions may then have been moved back to the same time.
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

// mostlyBad reports whether the target has been bad for at least half of some recent time span. The span must end now, and begin at a
// moment when the target was bad. Its length must be at least the parameter wait, and at most twice that.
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

// series summarizes the newest intervals in which the target was bad. It goes back in time, and stops at the first
// break between two intervals that is at least as long as the parameter limit.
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

// lasted reports whether a target that is bad now has had its problem for long enough. The target must have been
// mostly bad, or flapping, for the sum of the parameters wait and extra.
func (h history) lasted(wait, extra time.Duration, now time.Time) bool {
	recent := h.series(verdict.SteadyAfter)
	flapWait := max(wait, flapTime)
	// If unsteadySince is set, the target changes so often that its older transitions are no longer stored. mostlyBad may then lack the
	// data to detect the problem. So do not require the minimum flapTime for such a target.
	if !h.unsteadySince.IsZero() {
		flapWait = wait
	}
	flaps := recent.count >= flapIntervals && now.Sub(recent.start) >= flapWait+extra
	return flaps || h.mostlyBad(wait+extra, now)
}

// chanceBreak handles a flaky target, whose attempts fail at random. Several random failures in a row look like a short outage, and a good
// period between two such outages does not prove a recovery. chanceBreak returns how long such a good period can last by chance. It returns
// 0 if the target does not look flaky, because it had too few outages or its last outage was too long.
func (h history) chanceBreak(period time.Duration) time.Duration {
	longestOutage, longestBreak := 25*period, 500*period
	if h.series(longestBreak).count < flapIntervals || h.intervals[0].to.Sub(h.intervals[0].from) > longestOutage {
		return 0
	}
	return longestBreak
}
