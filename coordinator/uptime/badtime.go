package uptime

import (
	"iter"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// windowWaits is the length of the window in which bad time adds up, as a multiple of the
	// check's wait for an alert.
	windowWaits = 20
	// MinWindow is the window of a check that waits for a minute or less.
	MinWindow = windowWaits * time.Minute
	// FlapSpells is the number of bad spells within a window from which a target is flapping.
	FlapSpells = 3
)

// Window returns how much of a target's watched time the alert rules look at. It is 20 times the
// check's alertAfter, and at least 20 minutes.
func Window(c *check.Check) time.Duration { return max(*c.Spec.AlertAfter*windowWaits, MinWindow) }

// Timeline is what is stored about the past of a target's current URL. It is the only source for
// the target's bad time, so every leader computes the same.
type Timeline struct {
	// transitions has the changes of the verdict, oldest first.
	transitions []check.Transition
	// earlier sums up the time before the oldest transition; see check.TargetRecord.Earlier.
	earlier []check.WatchedTime
	gaps    []Gap
}

// Timeline returns the part of the Past that belongs to the current URL.
func (p *Past) Timeline(cal Calendar) Timeline {
	timeline := Timeline{transitions: p.sinceURLChange(), gaps: cal.Gaps}
	if len(timeline.transitions) == len(p.transitions) {
		timeline.earlier = p.earlier
	}
	return timeline
}

// WithInitialState gives an empty Timeline the state that the target has before its first
// transition. It returns any other Timeline unchanged.
func (l Timeline) WithInitialState(state check.Transition) Timeline {
	if len(l.transitions) == 0 {
		l.transitions = []check.Transition{state}
	}
	return l
}

// Backward yields the transitions with their indexes, newest first.
func (l Timeline) Backward() iter.Seq2[int, check.Transition] { return slices.Backward(l.transitions) }

// Spell is a time in which a target was bad, without good time in between.
//
// Start and End are ages: they say how long ago the spell began and ended. Ages count only watched
// time, which leaves out pauses and gaps. So a pause or a gap neither splits a spell, nor makes it
// longer or older. End is 0 if the spell still lasts.
type Spell struct{ Start, End time.Duration }

// Length returns the watched time that the spell has lasted.
func (s Spell) Length() time.Duration { return s.Start - s.End }

// Spells returns the spells in which the target was bad, newest first. The function bad says which
// states count. The result covers at least the watched time that the parameter horizon gives, as
// far as that time is stored. now must not be before the last transition.
func (l Timeline) Spells(bad func(check.Transition) bool, horizon time.Duration, now time.Time) (spells []Spell) {
	var age time.Duration
	add := func(length time.Duration, isBad bool) {
		oldest := len(spells) - 1
		switch {
		case !isBad:
		case oldest >= 0 && spells[oldest].Start == age:
			spells[oldest].Start += length
		default:
			spells = append(spells, Spell{Start: age + length, End: age})
		}
		age += length
	}
	for state, length := range l.watched(now) {
		add(length, bad(state))
		if age > horizon {
			return spells
		}
	}
	for _, part := range slices.Backward(l.earlier) {
		length := badPart(part, bad)
		add(part.Total-length, false)
		add(length, length > 0)
	}
	return spells
}

// badPart returns how much of a summed-up time was bad. Such a sum does not tell Warning from
// Unknown. So both count if the function bad accepts Down and Warning.
func badPart(part check.WatchedTime, bad func(check.Transition) bool) time.Duration {
	switch {
	case !bad(check.Transition{Verdict: check.Down}):
		return 0
	case bad(check.Transition{Verdict: check.Warning}):
		return part.Bad
	}
	return part.Down
}

// watched yields the states that are not paused with their lengths, newest first. A state that gaps
// have interrupted comes in several pieces. A state of no length is left out, unless it is the
// current one.
func (l Timeline) watched(now time.Time) iter.Seq2[check.Transition, time.Duration] {
	return func(yield func(check.Transition, time.Duration) bool) {
		gaps := l.gaps
		end := now
		for i, state := range slices.Backward(l.transitions) {
			isCurrent := i == len(l.transitions)-1
			if isCurrent && !state.Paused && !yield(state, 0) {
				return
			}
			for end.After(state.Time) {
				// The next piece begins with the state, or at the end of the latest gap in it.
				start, nextEnd := state.Time, state.Time
				if last := len(gaps) - 1; last >= 0 && gaps[last].To.After(state.Time) {
					start = gaps[last].To
					nextEnd = spec.Earlier(gaps[last].From, end)
					gaps = gaps[:last]
				}
				if !state.Paused && end.After(start) && !yield(state, end.Sub(start)) {
					return
				}
				end = nextEnd
			}
		}
	}
}

// AreFrequent reports whether spells are frequent enough to count as flapping. It counts those that
// have ended less than a window before the newest one.
func AreFrequent(spells []Spell, window time.Duration) bool {
	return len(spells) >= FlapSpells && spells[FlapSpells-1].End-spells[0].End < window
}

// IsUnwell reports whether a state is anything other than Up. A push check that still waits for its
// first ping is not unwell.
func IsUnwell(state check.Transition) bool {
	return state.Verdict != check.Up && state.Reason != check.ReasonNoPing
}

// IsDown reports whether a state has the verdict Down.
func IsDown(state check.Transition) bool { return state.Verdict == check.Down }

// IsFlapping computes check.TargetStatus.Flapping. A target may flap between Up and any other
// verdict, or between Warning and Down.
func (p *Past) IsFlapping(cal Calendar, now time.Time) bool {
	timeline := p.Timeline(cal)
	// Fast path: most targets have too few transitions.
	if len(timeline.transitions) < 2*FlapSpells-1 {
		return false
	}
	for _, bad := range []func(check.Transition) bool{IsUnwell, IsDown} {
		spells := timeline.Spells(bad, MinWindow, now)
		if len(spells) >= FlapSpells && spells[FlapSpells-1].End < MinWindow {
			return true
		}
	}
	return false
}

// sumUpOldest returns the value of check.TargetRecord.Earlier for the Past without its oldest
// transition. The Past must have at least two transitions.
func (p *Past) sumUpOldest(gaps []Gap, window time.Duration) []check.WatchedTime {
	oldest, kept := p.transitions[0], p.transitions[1:]
	newest := kept[len(kept)-1]
	uncovered := window - Timeline{transitions: kept, gaps: gaps}.length(newest.Time)
	hasOtherURL := slices.ContainsFunc(kept, func(state check.Transition) bool { return state.URLChanged })
	if uncovered <= 0 || hasOtherURL {
		return nil
	}

	// Spells takes the bad time of a part for one spell at the part's start. So a new part always
	// begins with a bad state.
	parts := slices.Clone(p.earlier)
	lastIsFull := len(parts) == 0 || parts[len(parts)-1].Total >= window/(2*windowWaits)
	if lastIsFull && IsUnwell(oldest) {
		parts = append(parts, check.WatchedTime{})
	}
	if len(parts) == 0 {
		return nil
	}
	length := Timeline{transitions: p.transitions[:1], gaps: gaps}.length(kept[0].Time)
	last := &parts[len(parts)-1]
	last.Total += length
	if IsUnwell(oldest) {
		last.Bad += length
	}
	if IsDown(oldest) {
		last.Down += length
	}

	for i, part := range slices.Backward(parts) {
		uncovered -= part.Total
		if uncovered <= 0 {
			return parts[i:]
		}
	}
	return parts
}

// length returns the watched time from the oldest transition until end.
func (l Timeline) length(end time.Time) (total time.Duration) {
	for _, piece := range l.watched(end) {
		total += piece
	}
	return total
}
