package rules

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
)

const (
	// windowParts sets the limit of bad time in a target's window (see uptime.Window). An alert is
	// due if more than one of this many parts was bad. That is a quarter of the share that
	// docs/reference/alerts.md promises, because the attempts miss many short spells.
	windowParts = 20
	// chanceOutagePeriods and chanceBreakPeriods are the longest outage and the longest good time
	// that a flaky target has by chance, as multiples of the check's period.
	chanceOutagePeriods, chanceBreakPeriods = 25, 500
)

// badTime is the measure by which the alerts about a target begin and end. It has the target's
// recent bad spells, in watched time.
type badTime struct {
	// spells has the newest spell first.
	spells []uptime.Spell
	// window is the watched time in which the spells add up.
	window time.Duration
	// horizon is the watched time after which a spell may be left out.
	horizon time.Duration
}

// measure returns a target's bad time up to the given time. The function bad says which states
// count.
func measure(target *verdict.Facts, bad func(check.Transition) bool, until time.Time) badTime {
	window := uptime.Window(target.Check)
	// The end of an alert looks at the time before the recovery, so the spells must reach back
	// further than one window.
	horizon := max(2*window, uptime.FlapSpells*chanceBreakPeriods*target.Check.Spec.Probe.Period)
	return badTime{target.Spells(bad, horizon, until), window, horizon}
}

// untilSpellExpires returns for how long measure will at least return all of these spells.
func (b badTime) untilSpellExpires() time.Duration {
	if len(b.spells) == 0 {
		return b.horizon
	}
	return b.horizon - b.spells[len(b.spells)-1].End
}

// untilMostlyBad returns how long the target must at least stay bad, until it has been bad for half
// of some recent time span. The result is not positive if that is so now. The span must end now,
// and begin at a moment when the target was bad. Its length must be at least the parameter wait,
// and at most twice that.
func (b badTime) untilMostlyBad(wait time.Duration) time.Duration {
	left := b.window
	var bad time.Duration
	for _, spell := range b.spells {
		span := min(spell.Start, 2*wait)
		bad += max(0, span-spell.End)
		left = min(left, max(wait-span, span/2-bad))
	}
	return left
}

// untilOftenBad is like untilMostlyBad. The target's spells must add up to more than its limit, in
// the window that has ended at the given age.
//
// A single spell must last for the check's wait, also if it comes soon after a long outage. So each
// spell counts for at most half of the limit, and it takes three spells to exceed the limit.
func (b badTime) untilOftenBad(age time.Duration) time.Duration {
	limit := b.window / windowParts
	// Two long spells stay just at the limit, however long the current one lasts.
	if hasThird := len(b.spells) > 2 && b.spells[2].End < age+b.window; !hasThird {
		return b.window
	}
	var bad time.Duration
	for _, spell := range b.spells {
		inWindow := min(spell.Start, age+b.window) - max(spell.End, age)
		bad += min(max(inWindow, 0), limit/2)
	}
	return limit + time.Nanosecond - bad
}

// flapping reports whether the target has been bad three times within a window, up to its latest
// spell.
func (b badTime) flapping() bool { return uptime.AreFrequent(b.spells, b.window) }

// describeFlapping returns a text such as "4 times in 12m5s, for 3m40s in all". The target must be
// flapping.
func (b badTime) describeFlapping() string {
	var count int
	var span, bad time.Duration
	for _, spell := range b.spells {
		if spell.End-b.spells[0].End < b.window {
			count++
			span = spell.Start
			bad += spell.Length()
		}
	}
	return fmt.Sprintf("%d times in %v, for %v in all", count, span.Round(time.Second), bad.Round(time.Second))
}

// series returns the number of the latest spells that have only breaks below the limit between
// them, and the longest of those breaks.
// A break is the good time between two spells.
func (b badTime) series(limit time.Duration) (count int, longestBreak time.Duration) {
	for i, spell := range b.spells {
		if i > 0 {
			good := spell.End - b.spells[i-1].Start
			if good >= limit {
				break
			}
			longestBreak = max(longestBreak, good)
		}
		count++
	}
	return count, longestBreak
}

// chanceBreak handles a flaky target, whose attempts fail at random. Several random failures in a
// row look like a short outage, and a good period between two such outages does not prove a
// recovery. chanceBreak returns how long such a good period can last by chance. It returns 0 if the
// target does not look flaky, because it had too few outages or its last outage was too long.
func (b badTime) chanceBreak(period time.Duration) time.Duration {
	outages, _ := b.series(chanceBreakPeriods * period)
	if outages < uptime.FlapSpells || b.spells[0].Length() > chanceOutagePeriods*period {
		return 0
	}
	return chanceBreakPeriods * period
}
