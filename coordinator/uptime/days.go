package uptime

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// recentDays is the number of UTC days, including today, that Past.Recent covers.
const recentDays = 30

// Recent returns the measured time and the downtime of the last 30 days, including today.
func (p *Past) Recent(cal Calendar, now time.Time) check.Measurement {
	steadyNow := now.Add(-cal.Offset)
	counted := check.TargetRecord{CreateTime: p.createTime.Add(-cal.Offset), Days: cal.countDays(p.days, p.Current(), now, 1)}
	recent := counted.Measure(startOf(dayOf(steadyNow)-recentDays+1), steadyNow)
	recent.Start = recent.Start.Add(cal.Offset)
	return recent
}

// countDays returns a copy of the daily counters of downtime and unmeasured time. It counts the
// interval from state.Time to end, which the target has spent in that state. With sign 1 the
// interval is added, and with sign -1 it is subtracted. The days are those of steady time.
func (cal Calendar) countDays(days []check.DaySummary, state check.Transition, end time.Time, sign time.Duration) []check.DaySummary {
	return cal.countDaysAt(cal.Offset, days, state, end, sign)
}

// countDaysAt is like countDays, for days that begin at the given offset from the wall clock's
// midnight.
func (cal Calendar) countDaysAt(offset time.Duration, days []check.DaySummary, state check.Transition, end time.Time,
	sign time.Duration) []check.DaySummary {
	last := dayOf(end.Add(-offset))
	first := last - check.KeptDays + 1
	days = slices.Clone(days)
	for date := max(first, dayOf(state.Time.Add(-offset))); date <= last; date++ {
		midnight := startOf(date).Add(offset)
		down, notMeasured := measure(cal.Gaps, state, spec.Later(state.Time, midnight), spec.Earlier(end, midnight.Add(spec.Day)))
		if down == 0 && notMeasured == 0 {
			continue
		}
		i, found := slices.BinarySearchFunc(days, date, func(counters check.DaySummary, date int32) int { return int(counters.Day - date) })
		if !found {
			days = slices.Insert(days, i, check.DaySummary{Day: date})
		}
		days[i].Down += sign * down
		days[i].NotMeasured += sign * notMeasured
	}
	return slices.DeleteFunc(days, func(counters check.DaySummary) bool {
		empty := counters.Down <= 0 && counters.NotMeasured <= 0
		return empty || counters.Day < first
	})
}

// wallDays returns a target's daily counters up to now, for the days of the wall clock. The Past
// counts by the days of steady time.
func (p *Past) wallDays(cal Calendar, now time.Time) []check.DaySummary {
	days := p.days
	if cal.Offset != 0 {
		// The time between two known transitions is counted again. For the time before them, only
		// the nearest day is known.
		known := p.knownTransitions()
		days = p.daysBefore(cal, known)
		for i := range days {
			days[i].Day += int32(cal.Offset.Round(spec.Day) / spec.Day)
		}
		for i := 1; i < len(known); i++ {
			days = cal.countDaysAt(0, days, known[i-1], known[i].Time, 1)
		}
	}
	return cal.countDaysAt(0, days, p.Current(), now, 1)
}

// daysBefore returns a copy of the daily counters without the time of the result of
// knownTransitions.
func (p *Past) daysBefore(cal Calendar, known []check.Transition) []check.DaySummary {
	days := slices.Clone(p.days)
	for i := 1; i < len(known); i++ {
		days = cal.countDays(days, known[i-1], known[i].Time, -1)
	}
	return days
}

func dayOf(t time.Time) int32      { return int32(t.Unix() / int64(spec.Day/time.Second)) }
func startOf(date int32) time.Time { return time.Unix(int64(date)*int64(spec.Day/time.Second), 0) }
