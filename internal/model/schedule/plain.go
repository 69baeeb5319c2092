package schedule

import (
	"fmt"
	"slices"
	"strings"
)

// This file finds the schedules that cron programs read differently. It compares Debian's cron
// 3.0pl1, BusyBox 1.35 and Kubernetes.

// disputeAbout describes how another cron program differs from muster about an item. It returns ""
// if all programs agree.
func (u *unit) disputeAbout(r valueRange) string {
	switch {
	case r.last < r.first:
		return "Debian's cron never runs a range that ends before its start"
	case r.isOpen:
		return "Debian's cron refuses a step after a single value, and BusyBox ignores the step"
	case u == weekdayUnit && r.last == secondSunday:
		return "BusyBox reads the weekday 7 as every day"
	case u == dateUnit && r.isStar && r.step > 1:
		// Months don't have this problem, because BusyBox stores January as 0.
		return "BusyBox counts a step in the day of the month from 0, and Debian's cron from 1"
	}
	return ""
}

// warning returns a text for the user if cron programs read the schedule differently, or if both
// day fields are set. Otherwise it returns "". If another text has the same times and needs no
// warning, the warning offers that text.
//
// "L" and "#" get no warning here, because they matter only if another program must read the
// schedule too; see HasAdditions.
func (c *Crontab) warning() string {
	var reasons []string
	for _, f := range c.fields() {
		for _, dispute := range f.disputes {
			if !slices.Contains(reasons, dispute) {
				reasons = append(reasons, dispute)
			}
		}
	}
	if c.date.text != "*" && c.weekday.text != "*" {
		reasons = append(reasons, c.describeDayRule())
	}
	if len(reasons) == 0 {
		return ""
	}
	warning := strings.Join(reasons, "; ")

	if dates, weekdays, ok := c.withOneDayField(); ok {
		return fmt.Sprintf("%s; write %q, which has the same times", warning, c.lineWith(dates, weekdays))
	}
	if weekdays, ok := c.asNthWeekdays(); ok {
		return fmt.Sprintf("%s; in muster, but not in a crontab, you can write %q, which has the same times", warning, c.lineWith("*", weekdays))
	}
	return warning + `; for a day such as the first Wednesday of the month, use the weekday 3#1 and the day of the month *`
}

// HasAdditions reports whether the schedule has "L" or "#". Debian's cron lacks them, but does not
// always refuse them (findings/cron-nth-weekday.sh).
func (c *Crontab) HasAdditions() bool {
	hasNthWeekday := c.weekday.nthWeekdays != [maxWeeks]set{}
	return c.date.lastDate || c.weekday.lastWeekdays != 0 || hasNthWeekday
}

// describeDayRule explains how the two day fields combine.
func (c *Crontab) describeDayRule() string {
	if c.needsBothDays {
		return "both day fields are set and one begins with *, so a day must match both, but other cron programs may need only one match"
	}
	return "both day fields are set, so a day needs to match only one of them, but other cron programs may need both"
}

// withOneDayField returns day fields that select the same days, and of which at least one is "*".
// It reports false if there are none.
func (c *Crontab) withOneDayField() (dates, weekdays string, ok bool) {
	hasAllDates := c.date.values == dateUnit.all()
	hasAllWeekdays := c.weekday.values == weekdayUnit.all()
	switch {
	case !hasAllDates && !hasAllWeekdays:
		return "", "", false
	case !c.needsBothDays, hasAllDates && hasAllWeekdays:
		return "*", "*", true
	case hasAllDates:
		return "*", c.weekday.listDays(), true
	default:
		return c.date.listDays(), "*", true
	}
}

// asNthWeekdays returns a weekday field with "#" that selects the same days on its own. It reports
// false if there is none. For example, the days that match both "*/100,1-7" and "3" are "3#1".
func (c *Crontab) asNthWeekdays() (weekdays string, ok bool) {
	if !c.needsBothDays || c.HasAdditions() {
		return "", false
	}
	var nth field
	for i := range maxWeeks {
		week := span(7*i+1, 7*i+7) & dateUnit.all()
		switch c.date.values & week {
		case week:
			nth.nthWeekdays[i] = c.weekday.values
		case 0:
			// The schedule has no day in this week of the month.
		default:
			return "", false
		}
	}
	return nth.listDays(), true
}

// listDays returns the text of a day field without stars, and without items that cron programs read
// differently.
func (f *field) listDays() string {
	items := f.values.items()
	if f.lastDate {
		items = append(items, "L")
	}
	for i, weekdays := range f.nthWeekdays {
		for _, weekday := range weekdays.list() {
			items = append(items, fmt.Sprintf("%d#%d", weekday, i+1))
		}
	}
	for _, weekday := range f.lastWeekdays.list() {
		items = append(items, fmt.Sprintf("%dL", weekday))
	}
	return strings.Join(items, ",")
}

// lineWith returns the schedule with other day fields. It keeps the stars in the minute and the
// hour, because they determine the times when the clocks change.
func (c *Crontab) lineWith(dates, weekdays string) string {
	plain := func(f *field) string { return strings.Join(f.plainItems, ",") }
	return strings.Join([]string{plain(&c.minute), plain(&c.hour), dates, plain(&c.month), weekdays}, " ")
}
