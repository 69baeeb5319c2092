// Package schedule reads cron expressions, and finds their next time in a time zone.
//
// The package supports two dialects. Timetable follows the rules of Kubernetes, and is used for
// CronJobs. Crontab follows the rules of Debian's cron, and is used for push checks and notices.
// docs/reference/schedules.md describes both for users.
package schedule

import (
	"cmp"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/validation"
)

const day = 24 * time.Hour

var errZoneInSchedule = errors.New("cannot use TZ or CRON_TZ in schedule, use timeZone field instead")

// Timetable returns a function that finds the first time of the schedule after t. That time is zero
// if there is none within five years, or if the expression or the zone is invalid.
//
// A change to or from summer time can skip or repeat a local time. A schedule with a fixed hour and
// minute still runs exactly once on such a day. It is due when the clock first reaches or passes
// the scheduled time.
func Timetable(expression, timeZone string) func(t time.Time) time.Time {
	schedule, err := parse(expression)
	zone, zoneErr := time.LoadLocation(timeZone)
	if err != nil || zoneErr != nil {
		return func(time.Time) time.Time { return time.Time{} }
	}
	if strings.HasPrefix(expression, "@every") {
		return func(t time.Time) time.Time { return schedule.Next(t.In(zone)) }
	}
	if intervalSchedule.MatchString(expression) {
		return intervalTimetable(schedule.Next, zone)
	}
	return fixedTimetable(schedule.Next, zone)
}

// matcher returns the first time after t that matches the fields of a schedule, or zero if there is
// none within five years. The location of t must have a fixed offset from UTC.
type matcher func(t time.Time) time.Time

// intervalTimetable returns a function that finds the first time after t at which the clocks of the
// zone show a matching time.
func intervalTimetable(nextMatch matcher, zone *time.Location) func(t time.Time) time.Time {
	return func(t time.Time) time.Time { return nextReading(nextMatch, t.Add(time.Second).In(zone)) }
}

// fixedTimetable returns a function that finds the first time after t at which the clocks of the
// zone first reach or pass a matching time.
func fixedTimetable(nextMatch matcher, zone *time.Location) func(t time.Time) time.Time {
	return func(t time.Time) time.Time {
		for clock := nextMatch(readClock(t, zone)); !clock.IsZero(); clock = nextMatch(clock) {
			if at := firstReach(clock, zone); at.After(t) {
				return at.In(zone)
			}
		}
		return time.Time{}
	}
}

// readClock returns the date and time that a wall clock in the zone shows at t. It returns this
// reading as a time in UTC. UTC has no summer time, so each reading exists there exactly once.
func readClock(t time.Time, zone *time.Location) time.Time {
	_, east := t.In(zone).Zone()
	return t.UTC().Add(time.Duration(east) * time.Second)
}

// firstReach returns the first moment at which a wall clock in the zone reaches or passes a given
// date and time. The parameter clock is that date and time, written as a time in UTC, as readClock
// returns it.
func firstReach(clock time.Time, zone *time.Location) time.Time {
	offset := func(t time.Time) time.Duration { return readClock(t, zone).Sub(t) }
	at := clock.Add(-max(offset(clock.Add(-day)), offset(clock.Add(day))))
	for readClock(at, zone).Before(clock) {
		at = at.Add(time.Minute)
	}
	return at
}

// nextReading returns the first time at or after t at which the wall clock in t's zone matches the
// schedule. It ignores fractions of a second in t.
//
// A matcher needs a fixed offset from UTC, so nextReading searches each period between two clock
// changes separately. The cron library accepts any zone, but returns wrong times after a clock
// change that is not exactly one hour.
func nextReading(nextMatch matcher, t time.Time) time.Time {
	for {
		next := nextMatch(t.Add(-time.Second).In(time.FixedZone(t.Zone())))
		_, change := t.ZoneBounds()
		// On the last day of a leap year, ZoneBounds can return an end that is not after t. Step
		// forward, so that the loop ends.
		if !change.IsZero() && !change.After(t) {
			change = t.Add(time.Hour)
		}
		// If the schedule has no next time, the variable next is the zero time. The zero time is
		// before any clock change, so the loop ends in that case too.
		if change.IsZero() || next.Before(change) {
			return next.In(t.Location())
		}
		t = change
	}
}

var (
	// intervalSchedule matches the schedules whose minute or hour is not fixed.
	intervalSchedule = regexp.MustCompile(`^@hourly|^\s*(\S+\s+)?\S*[*?]`)
	// untilSeven matches the weekday 7 (Sunday), or a range of weekdays that ends with 7, such as
	// "1-7/2". The first capture group is the first day of the range, and the second is the step.
	untilSeven = regexp.MustCompile(`^(?:0?(\w+)-)?0?7(?:/(\d\d?))?$`)
)

// replaceWeekdaySeven rewrites a schedule so that it has the weekday 0 instead of 7. Both mean
// Sunday, but the cron library accepts only 0.
func replaceWeekdaySeven(schedule string) string {
	fields := strings.Fields(schedule)
	if len(fields) != 5 {
		return schedule
	}
	names := strings.Fields("0 1 2 3 4 5 6 7 sun mon tue wed thu fri sat")
	parts := strings.Split(fields[4], ",")
	for i, part := range parts {
		match := untilSeven.FindStringSubmatch(strings.ToLower(part))
		if match == nil {
			continue
		}
		first := slices.Index(names, cmp.Or(match[1], "7")) % 8
		step, _ := strconv.Atoi(cmp.Or(match[2], "1"))
		if first < 0 || step == 0 {
			continue // Leave the invalid part as it is, so that the parser reports it.
		}
		parts[i] = names[first%7]
		for day := first + step; day <= 7; day += step {
			parts[i] += "," + names[day%7]
		}
	}
	fields[4] = strings.Join(parts, ",")
	return strings.Join(fields, " ")
}

// parse reads an expression with the same library as Kubernetes. In addition, it accepts the
// weekday 7.
func parse(expression string) (cron.Schedule, error) {
	if strings.Contains(expression, "TZ") {
		return nil, errZoneInSchedule
	}
	schedule, err := cron.ParseStandard(replaceWeekdaySeven(expression))
	if every, ok := schedule.(cron.ConstantDelaySchedule); ok && every.Delay < time.Minute {
		// The name of a Job contains the minute at which it is due, so two Jobs in one minute would
		// have the same name.
		return nil, errors.New("must not run more often than once a minute")
	}
	if f, ok := schedule.(*cron.SpecSchedule); ok && min(f.Minute, f.Hour, f.Dom, f.Month, f.Dow) == 0 {
		return nil, errors.New("a field has no value")
	}
	return schedule, err
}

// describeError returns the message for an error of parse. The errors of the cron library don't
// name the field, so describeError parses each field on its own to find it.
func describeError(expression string, err error) string {
	words := strings.Fields(expression)
	if len(words) != len(units) || strings.HasPrefix(expression, "@") || errors.Is(err, errZoneInSchedule) {
		return err.Error()
	}
	for i, u := range units {
		if !kubernetesAccepts(u, words[i]) {
			return fmt.Sprintf("the %s %q is not valid: a value must be %s, a range must ascend, and a step must be above 0; "+
				`a CronJob has neither "L" nor "#"`, u.name, excerpt.Truncate(words[i], maxQuoted), u.syntax)
		}
	}
	return err.Error()
}

// kubernetesAccepts reports whether parse accepts the text of one field.
func kubernetesAccepts(u *unit, text string) bool {
	words := []string{"*", "*", "*", "*", "*"}
	words[slices.Index(units[:], u)] = text
	_, err := parse(strings.Join(words, " "))
	return err == nil
}

// ValidateCronJob validates the fields spec.schedule and spec.timeZone of a CronJob. A schedule for
// a date that does not exist, such as 30 February, is valid but gets a warning.
func ValidateCronJob(expression, timeZone string) validation.List {
	var errs validation.List
	switch schedule, err := parse(expression); {
	case expression == "":
		errs.Add("spec.schedule", validation.Required, nil, "")
	case err != nil:
		errs.Add("spec.schedule", validation.Invalid, expression, describeError(expression, err))
	case schedule.Next(time.Unix(0, 0).UTC()).IsZero():
		errs.Warn("spec.schedule", "this date does not exist, so no Job will run")
	}
	return append(errs, ValidateTimeZone("spec.timeZone", timeZone)...)
}

// ValidateTimeZone returns an error unless the given name is a time zone from the tz database. The
// empty name is valid, and means UTC. The parameter "at" is the field path for the error.
func ValidateTimeZone(at, name string) validation.List {
	var errs validation.List
	if _, err := time.LoadLocation(name); err != nil || strings.EqualFold(name, "Local") {
		errs.Add(at, validation.Invalid, name, `must be a name from the tz database, such as "Europe/Berlin"`)
	}
	return errs
}
