package rules

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/model/check"
)

// A target flaps if it has had flapIntervals without becoming steady, over flapTime or more.
const flapIntervals, flapTime = 3, 2 * time.Minute

// interval is a time in which a target was bad without a break.
type interval struct{ from, to time.Time }

// history has the intervals of a target since its last pause, newest first. It is read from the stored transitions, so every leader
// gets the same result.
type history struct {
	intervals []interval
	// unsteadySince is when the flapping began, if that was before the oldest stored transition.
	unsteadySince time.Time
}

func historyOf(target *verdict.Facts, bad func(check.Transition) bool, now time.Time) (h history) {
	end := now
	for i, state := range slices.Backward(target.Transitions) {
		if state.Paused {
			return h
		}
		lasted := state.Time.Before(end) || i == len(target.Transitions)-1 // transitions from a wrong clock have no duration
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

// mostlyBad reports whether the target has been bad for half of a time that ends now, and began badly one to two waits ago.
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

// series describes the newest intervals whose breaks are shorter than a limit.
type series struct {
	count        int
	start        time.Time
	longestBreak time.Duration
}

func (h history) series(limit time.Duration) (s series) {
	for _, interval := range h.intervals {
		pause := cmp.Or(s.start, interval.to).Sub(interval.to)
		if pause >= limit {
			return s
		}
		s = series{s.count + 1, interval.from, max(s.longestBreak, pause)}
	}
	s.start = cmp.Or(h.unsteadySince, s.start)
	return s
}

// lasted reports whether a target that is bad now has been mostly bad or flapping for a wait, and for the extra time after that.
func (h history) lasted(wait, extra time.Duration, now time.Time) bool {
	recent := h.series(verdict.SteadyAfter)
	flapWait := max(wait, flapTime)
	if !h.unsteadySince.IsZero() { // the stored transitions may be too few for mostlyBad
		flapWait = wait
	}
	flaps := recent.count >= flapIntervals && now.Sub(recent.start) >= flapWait+extra
	return flaps || h.mostlyBad(wait+extra, now)
}

// chanceBreak returns how long a flaky target can be without an outage by chance. It returns 0 if the outages are too few, or the last
// one was too long, to be series of its usual failures.
func (h history) chanceBreak(period time.Duration) time.Duration {
	longestOutage, longestBreak := 25*period, 500*period
	if h.series(longestBreak).count < flapIntervals || h.intervals[0].to.Sub(h.intervals[0].from) > longestOutage {
		return 0
	}
	return longestBreak
}
