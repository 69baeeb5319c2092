package schedule

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// SearchLimit is how far ahead Crontab.Next searches.
const SearchLimit = searchYears * 366 * day

// searchYears limits the search for the next time, as in Kubernetes. It is long enough to find the
// next 29 February.
const searchYears = 5

// maxCrontabBytes limits the text of a schedule. A list of all values of all fields needs less than
// half of it.
const maxCrontabBytes = 1024

// macros has the five fields for each macro.
var macros = map[string]string{
	"@yearly": "0 0 1 1 *", "@annually": "0 0 1 1 *", "@monthly": "0 0 1 * *", "@weekly": "0 0 * * 0",
	"@daily": "0 0 * * *", "@midnight": "0 0 * * *", "@hourly": "0 * * * *",
}

// Crontab is a parsed schedule in the dialect of Debian's cron, with the additions "L" and "#" of
// Healthchecks.
type Crontab struct {
	minute, hour, date, month, weekday field
	// needsBothDays is true if a day must match both the day of the month and the weekday.
	// Otherwise one match is enough.
	needsBothDays bool
}

// ParseCrontab reads the five time fields of a crontab line, or a macro such as "@daily".
// docs/reference/schedules.md has the syntax. An error about one field names that field.
//
// It also accepts two forms that Debian's cron does not run: "22-2" wraps around, and "5/15" ends
// at the last value of its field.
func ParseCrontab(expression string) (Crontab, error) {
	expression = strings.TrimSpace(expression)
	if strings.Contains(expression, "TZ=") {
		return Crontab{}, errZoneInSchedule
	}
	if strings.HasPrefix(expression, "@") {
		line, isKnown := macros[expression]
		if !isKnown {
			return Crontab{}, errors.New(`must have fixed times, such as "0 */6 * * *", or be @hourly, @daily, @weekly, @monthly or @yearly`)
		}
		expression = line
	}
	words := strings.Fields(expression)
	if len(words) != len(units) {
		return Crontab{}, fmt.Errorf("must have 5 fields (minute, hour, day of the month, month and weekday), but has %d", len(words))
	}
	var c Crontab
	for i, f := range c.fields() {
		parsed, err := units[i].parse(words[i])
		if err != nil {
			return Crontab{}, err
		}
		*f = parsed
	}
	// Debian's cron looks only at the first character. So "*/2" counts as a star, and "1,*" does
	// not.
	c.needsBothDays = strings.HasPrefix(c.date.text, "*") || strings.HasPrefix(c.weekday.text, "*")
	return c, nil
}

// ValidateCrontab parses the schedule of a push check or a notice, and returns it with its error or
// its warning. The parameter "at" is the field path for these. After an error, the Crontab is not
// usable.
func ValidateCrontab(at, expression string) (Crontab, validation.List) {
	var errs validation.List
	if len(expression) > maxCrontabBytes {
		errs.Add(at, validation.TooLong, nil, fmt.Sprintf("at most %d bytes", maxCrontabBytes))
		return Crontab{}, errs
	}
	c, err := ParseCrontab(expression)
	if err != nil {
		errs.Add(at, validation.Invalid, expression, err.Error())
	} else if warning := c.warning(); warning != "" {
		errs.Warn(at, warning)
	}
	return c, errs
}

// fields returns the fields in the order of a crontab line.
func (c *Crontab) fields() [len(units)]*field {
	return [...]*field{&c.minute, &c.hour, &c.date, &c.month, &c.weekday}
}

// Next returns the first time after t for which every cron program runs the job. If there is none
// within SearchLimit, it returns t plus SearchLimit.
//
// When the clocks of the zone go back, some local times occur twice. Next returns only the first
// occurrence; see LastOccurrence. When the clocks go forward, some local times do not occur at all.
// Next skips a scheduled time in that gap.
func (c *Crontab) Next(t time.Time, zone *time.Location) time.Time {
	limit := t.Add(SearchLimit)
	for clock := c.nextMatch(readClock(t, zone)); !clock.IsZero() && clock.Before(limit); clock = c.nextMatch(clock) {
		at := firstReach(clock, zone)
		skipped := !readClock(at, zone).Equal(clock)
		if at.After(t) && !skipped {
			return at
		}
	}
	return limit
}

// LastOccurrence returns the last moment at which the clocks of the zone show the same date and
// time as at t. That is t itself, unless the clocks go back and repeat that time.
func LastOccurrence(t time.Time, zone *time.Location) time.Time {
	_, before := t.In(zone).Zone()
	_, after := t.Add(day).In(zone).Zone()
	again := t.Add(time.Duration(before-after) * time.Second)
	if readClock(again, zone).Equal(readClock(t, zone)) {
		return again
	}
	return t
}

// Timetable returns a function that finds the first time after t at which Debian's cron runs the
// job. That time is zero if there is none within five years.
//
// It differs from Next only when the clocks change. A schedule with a fixed hour and minute still
// runs exactly once on such a day. A schedule with a star in the hour or minute runs whenever the
// clock shows a matching time.
//
// Debian's cron counts only a star at the start of these fields. Timetable also counts one as in
// "5,*/20", like the function Timetable.
func (c *Crontab) Timetable(zone *time.Location) func(t time.Time) time.Time {
	if strings.Contains(c.minute.text, "*") || strings.Contains(c.hour.text, "*") {
		return intervalTimetable(c.nextMatch, zone)
	}
	return fixedTimetable(c.nextMatch, zone)
}

// HasDay reports whether any day of the calendar matches the schedule. For example, it is false for
// 30 February.
func (c *Crontab) HasDay() bool {
	// Within these 28 years, each date falls on each weekday.
	for date := time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC); date.Year() < 2028; date = date.Add(day) {
		if c.matchesDay(date) {
			return true
		}
	}
	return false
}

// nextMatch implements matcher.
func (c *Crontab) nextMatch(t time.Time) time.Time {
	lastYear := t.Year() + searchYears
	at := t.Truncate(time.Second).Add(time.Duration(60-t.Second()) * time.Second)
	for at.Year() <= lastYear {
		hour, minute, _ := at.Clock()
		sinceFullHour := time.Duration(minute) * time.Minute
		switch {
		case !c.matchesDay(at):
			at = at.Add(day - time.Duration(hour)*time.Hour - sinceFullHour)
		case !c.hour.values.has(hour):
			at = at.Add(time.Hour - sinceFullHour)
		case !c.minute.values.has(minute):
			at = at.Add(time.Minute)
		default:
			return at
		}
	}
	return time.Time{}
}

// matchesDay reports whether the schedule has times on the day of t. The location of t must have a
// fixed offset from UTC.
func (c *Crontab) matchesDay(t time.Time) bool {
	_, month, date := t.Date()
	if !c.month.values.has(int(month)) {
		return false
	}
	isLastDate := t.Add(day).Month() != month
	matchesLastDate := c.date.lastDate && isLastDate
	dateMatches := c.date.values.has(date) || matchesLastDate

	weekdays := c.weekday.values | c.weekday.nthWeekdays[(date-1)/7]
	if isLastWeek := t.Add(7*day).Month() != month; isLastWeek {
		weekdays |= c.weekday.lastWeekdays
	}
	weekdayMatches := weekdays.has(int(t.Weekday()))

	if c.needsBothDays {
		return dateMatches && weekdayMatches
	}
	return dateMatches || weekdayMatches
}
