package uptime

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Calendar is what the pasts of all targets share: which time counts, and where days and months
// begin.
type Calendar struct {
	// Gaps is in wall time, oldest first. Its items must not be modified.
	Gaps []Gap
	// Offset is the wall time minus the steady time. Package clock explains both scales.
	Offset time.Duration
}

// Gap is an interval in which no coordinator led. It counts as neither uptime nor downtime of any
// target.
type Gap struct {
	From time.Time `json:"From"`
	To   time.Time `json:"To"`
	// Unreported is true until the alert about the gap is delivered.
	Unreported bool `json:"Unreported,omitempty"`
}

// WithOffset returns the Calendar of a wall clock that has another offset.
func (cal Calendar) WithOffset(offset time.Duration) Calendar {
	move := check.MoveBy(offset - cal.Offset)
	gaps := slices.Clone(cal.Gaps)
	for i := range gaps {
		move.Each(&gaps[i].From, &gaps[i].To)
	}
	return Calendar{Gaps: gaps, Offset: offset}
}

// measure returns the downtime and the unmeasured time of an interval that a target has spent in
// one state. Gaps are not measured.
func measure(gaps []Gap, state check.Transition, from, to time.Time) (down, notMeasured time.Duration) {
	if !state.Measured() {
		return 0, to.Sub(from)
	}
	notMeasured = timeInGaps(gaps, from, to)
	if state.Verdict == check.Down {
		down = to.Sub(from) - notMeasured
	}
	return down, notMeasured
}

// timeInGaps returns the part of an interval in which no coordinator led.
func timeInGaps(gaps []Gap, from, to time.Time) (total time.Duration) {
	first, _ := slices.BinarySearchFunc(gaps, from, func(gap Gap, from time.Time) int { return gap.To.Compare(from) })
	for _, gap := range gaps[first:] {
		if gap.From.After(to) {
			break
		}
		total += spec.Overlap(from, to, gap.From, gap.To)
	}
	return total
}

// downtime returns how long the transitions show the verdict Down in an interval.
func (cal Calendar) downtime(transitions []check.Transition, from, to time.Time) (total time.Duration) {
	for _, state := range slices.Backward(transitions) {
		if start := spec.Later(state.Time, from); start.Before(to) {
			down, _ := measure(cal.Gaps, state, start, to)
			total += down
		}
		to = spec.Earlier(to, state.Time)
	}
	return total
}

// withGaps returns a target's transitions as users see them. It inserts the verdict Unknown for
// each of the latest gaps.
func withGaps(transitions []check.Transition, gaps []Gap) []check.Transition {
	// Remove the spare capacity, so that Insert copies the slice and leaves the Past unchanged.
	transitions = slices.Clip(transitions)
	for _, gap := range gaps[max(0, len(gaps)-MaxTransitions):] {
		next, _ := slices.BinarySearchFunc(transitions, gap.From, func(state check.Transition, from time.Time) int {
			if state.Time.After(from) {
				return 1
			}
			return -1
		})
		if next == 0 {
			continue
		}
		added := []check.Transition{{Time: gap.From, Verdict: check.Unknown, Message: "monitoring gap: the cluster had no leader"}}
		if next == len(transitions) || transitions[next].Time.After(gap.To) {
			added = append(added, transitions[next-1])
			added[1].Time = gap.To
			added[1].URLChanged = false
		}
		transitions = slices.Insert(transitions, next, added...)
	}
	return transitions
}
