package schedule

import (
	"fmt"
	"strconv"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"
)

func TestCrontabFollowsDebiansCron(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Fatal(err)
	}
	// All times are in UTC. 2026-06-01 is a Monday.
	for name, c := range map[string]struct{ expression, after, want string }{
		"either day field matches":      {"0 12 1-31/2 * 2", "2026-06-01 12:00:00", "2026-06-02 10:00:00"},
		"a star requires both fields":   {"0 12 */2 * 2", "2026-06-01 12:00:00", "2026-06-09 10:00:00"},
		"a skipped time does not count": {"30 2 * * *", "2026-03-28 12:00:00", "2026-03-30 00:30:00"},
		"a repeated time counts once":   {"30 2 * * *", "2026-10-25 00:30:00", "2026-10-26 01:30:00"},
		"a date that does not exist":    {"0 0 30 2 *", "2026-01-01 00:00:00", "2031-01-05 00:00:00"},
	} {
		crontab, err := ParseCrontab(c.expression)
		if err != nil {
			t.Fatal(err)
		}
		after, _ := time.Parse(time.DateTime, c.after)
		if got := crontab.Next(after, berlin).UTC().Format(time.DateTime); got != c.want {
			t.Errorf("%s: got %s, want %s", name, got, c.want)
		}
	}
}

func mustParse(t rapid.TB, expression string) *Crontab {
	t.Helper()
	c, err := ParseCrontab(expression)
	if err != nil {
		t.Fatalf("%q: %v", expression, err)
	}
	return &c
}

// The times of "L" and "#" are those of cronsim 2.6, the library of Healthchecks. Debian's cron
// 3.0pl1-162 refuses "L". It accepts "3#1", but ignores the rest of the field from "#" on, and so
// runs the job every Wednesday (get_list in its entry.c).
func TestCrontabSelectsTheDays(t *testing.T) {
	for fields, want := range map[string]string{
		"* * 3#1":          "01-05 02-02 03-01 04-05",
		"*/100,1-7 * 3":    "01-05 02-02 03-01 04-05",
		"* * WED#5":        "03-29 05-31 08-30 11-29",
		"* * 7#2,1#1":      "01-03 01-09 02-07 02-13",
		"* * 5L":           "01-28 02-25 03-31 04-28",
		"* * 2l":           "01-25 02-29 03-28 04-25",
		"L * *":            "01-31 02-29 03-31 04-30",
		"15,L 2,4 *":       "02-15 02-29 04-15 04-30",
		"L * 0#1":          "01-02 01-31 02-06 02-29",
		"*/2 * 3#1":        "01-05 03-01 04-05 05-03",
		"* * sat-mon":      "01-02 01-03 01-08 01-09",
		"30-2 dec-jan *":   "01-02 01-30 01-31 12-01",
		"* * 3/2":          "01-05 01-07 01-12 01-14",
		"*/99999999 */5 *": "06-01 11-01 01-01 06-01",
	} {
		next := mustParse(t, "0 0 "+fields).Timetable(time.UTC)
		// This day is a Saturday in a leap year.
		at := time.Date(2028, 1, 1, 0, 0, 0, 0, time.UTC)
		var days []string
		for range 4 {
			at = next(at)
			days = append(days, at.Format("01-02"))
		}
		if got := strings.Join(days, " "); got != want {
			t.Errorf("%q: got %s, want %s", fields, got, want)
		}
	}
}

func TestErrorNamesTheInvalidField(t *testing.T) {
	for expression, want := range map[string]string{
		"60 * * * *": `the minute "60"`, "*/0 * * * *": "the minute", "1,,2 * * * *": "the minute", "+5 * * * *": "the minute",
		"*/99999999999999999999 * * * *": "the minute", "L * * * *": "the minute", "0 1-24 * * *": "the hour", "0 1-2-3 * * *": "the hour",
		"0 0 0 * *": "the day of the month", "0 0 ? * *": `so write "*"`, "0 0 LW * *": "the day of the month", "0 0 1#1 * *": "the day of",
		"0 0 * january *": "the month", "0 0 * * 8": "the weekday", "0 0 * * L": "the weekday", "0 0 * * 3#6": "the weekday",
		"0 0 * * 3#": "the weekday", "0 0 * * 1-5#1": "the weekday", "0 0 * * -1": "the weekday",
		"": "5 fields", "0 0 0 * * *": "5 fields", "@every 1h": "fixed times", "@reboot": "fixed times", "TZ=UTC 0 0 * * *": "timeZone",
		strings.Repeat("1,", 600) + "1 * * * *": "at most 1024 bytes",
	} {
		if _, errs := ValidateCrontab("at", expression); !errs.HasErrors() || !strings.Contains(errs[0].Message, want) {
			t.Errorf("%q: got %v, want an error with %q", expression, errs, want)
		}
	}
}

func TestCronJobRefusesTheAdditionsAndNamesTheField(t *testing.T) {
	for expression, want := range map[string]string{
		"0 0 * * 3#1": `the weekday "3#1"`, "0 0 * * 5L": "the weekday", "0 0 L * 7": "the day of the month", "0 22-2 * * *": "the hour",
	} {
		if errs := ValidateCronJob(expression, ""); !errs.HasErrors() || !strings.HasPrefix(errs[0].Message, want) {
			t.Errorf("%q: got %v, want an error about %s", expression, errs, want)
		}
	}
}

// drawSchedule returns a random schedule that is usually valid. The function change gets each item,
// and can replace it.
func drawSchedule(t *rapid.T, change func(u *unit, item string) string) string {
	var words []string
	for _, u := range units {
		numbers := rapid.IntRange(u.first, u.last)
		if u == weekdayUnit {
			numbers = rapid.IntRange(0, secondSunday)
		}
		value := func() string {
			n := numbers.Draw(t, "value")
			if n-u.first < len(u.names) && rapid.Bool().Draw(t, "named") {
				return u.names[n-u.first]
			}
			return strconv.Itoa(n)
		}
		var items []string
		for range rapid.SampledFrom([]int{1, 1, 1, 2, 3}).Draw(t, "items") {
			step := "/" + strconv.Itoa(rapid.IntRange(1, 40).Draw(t, "step"))
			whole := fmt.Sprintf("%d-%d", u.first, u.last)
			bounds := value() + "-" + value()
			forms := []string{"*", "*" + step, value(), bounds, bounds + step, value() + step, whole}
			items = append(items, change(u, rapid.SampledFrom(forms).Draw(t, "item")))
		}
		words = append(words, strings.Join(items, ","))
	}
	return strings.Join(words, " ")
}

// wantSameTimes compares two timetables around a change of the clocks, and on the days of the next
// year.
func wantSameTimes(t *rapid.T, change time.Time, got, want func(time.Time) time.Time) {
	t.Helper()
	compare := func(at time.Time) {
		if !got(at).Equal(want(at)) {
			t.Fatalf("after %v: got %v, want %v", at, got(at), want(at))
		}
	}
	for offset := -3 * time.Hour; offset < 3*time.Hour; offset += 19*time.Minute + time.Second {
		compare(change.Add(offset))
	}
	for offset := day; offset < 366*day; offset += 5 * day {
		compare(change.Add(offset))
	}
}
