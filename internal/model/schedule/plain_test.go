package schedule

import (
	"regexp"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/schedule/scheduletest"
)

// offeredForm returns the schedule that a warning offers, or "".
func offeredForm(warning string) string {
	match := regexp.MustCompile(`write "(.*)", which has the same times$`).FindStringSubmatch(warning)
	if match == nil {
		return ""
	}
	return match[1]
}

// BusyBox 1.35 (ParseField and FixDayDow in its miscutils/crond.c) runs "*/2" on even days of the
// month, but in odd months. It reads the weekday 7 as every day, wraps "22-2" around, and reads
// "5/15" as 5. It ignores a weekday field that has all days, even without a star.
// Debian's cron 3.0pl1-162 (get_range in its entry.c) accepts "22-2" but never runs it, and refuses
// "5/15".
func TestScheduleThatCronsReadDifferentlyGetsAWarning(t *testing.T) {
	for _, c := range []struct{ expression, reason, plain string }{
		{"0 0 */2 * *", "from 0", "0 0 1-31/2 * *"},
		{"0 0 */20,L * *", "from 0", "0 0 1,21,L * *"},
		{"0 0 * * 7", "weekday 7", "0 0 * * 0"},
		{"*/5 0 * JAN 5-7", "weekday 7", "*/5 0 * jan 0,5-6"},
		{"0 0 * * sat-sun", "never runs", "0 0 * * 0,6"},
		{"0 22-2 * nov-feb *", "never runs", "0 0-2,22-23 * 1-2,11-12 *"},
		{"5/15 * * * *", "single value", "5-50/15 * * * *"},
		{"0 0 15 * 0-6", "only one of them", "0 0 * * *"},
		{"0 0 1,* * 3", "only one of them", "0 0 * * *"},
		{"0 19 */100,1-7 * 3", "not in a crontab", "0 19 * * 3#1"},
		{"0 19 1-7 * */7", "must match both", "0 19 * * 0#1"},
		{"0 19 1-7 * 3", "only one of them", ""},
		{"0 0 */2 * 1", "must match both", ""},
	} {
		warning := mustParse(t, c.expression).warning()
		if !strings.Contains(warning, c.reason) || offeredForm(warning) != c.plain {
			t.Errorf("%q: got %q, want %q and the form %q", c.expression, warning, c.reason, c.plain)
		}
	}
	for _, expression := range []string{
		"@weekly", "*/7 */5 * * *", "0 0 1 */3 *", "0 0 * * */2", "0 0 */1 * *", "0 0 2-30/2 * *", "0 9 * * mon-fri", "0 0 L * *", "0 0 * * 7#1",
	} {
		if warning := mustParse(t, expression).warning(); warning != "" {
			t.Errorf("%q: %s", expression, warning)
		}
	}
}

func TestOfferedFormHasTheSameTimesAndNoWarning(t *testing.T) {
	rare := map[*unit][]string{dateUnit: {"L", "*/100,1-7", "*/31,2-14,29-31", "22-28"}, weekdayUnit: {"5L", "7#2", "mon#5"}}
	rapid.Check(t, func(t *rapid.T) {
		expression := drawSchedule(t, func(u *unit, item string) string {
			return rapid.SampledFrom(append([]string{item, item, item, item}, rare[u]...)).Draw(t, "rare item")
		})
		original := mustParse(t, expression)
		form := offeredForm(original.warning())
		if form == "" {
			hasOneDayField := original.date.text == "*" || original.weekday.text == "*"
			if hasOneDayField && original.warning() != "" {
				t.Fatalf("%q: no form is offered: %s", expression, original.warning())
			}
			return
		}
		t.Logf("%q is offered for %q", form, expression)
		plain := mustParse(t, form)
		if warning := plain.warning(); warning != "" {
			t.Fatal(warning)
		}
		change := scheduletest.DrawClockChange(t)
		wantSameTimes(t, change, plain.Timetable(change.Location()), original.Timetable(change.Location()))
	})
}
