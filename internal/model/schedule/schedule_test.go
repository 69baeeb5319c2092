package schedule

import (
	"fmt"
	"testing"
	"time"

	"github.com/robfig/cron/v3"
	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/schedule/scheduletest"
)

// robfig/cron v3.0.1 alone (SpecSchedule.Next in its spec.go) omits a skipped time, and returns a
// repeated time twice.
func TestAFixedTimeRunsOnceWhenTheClocksChange(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		change := scheduletest.DrawClockChange(t)
		hour := (change.Hour() + rapid.IntRange(22, 25).Draw(t, "hour")) % 24
		schedule := rapid.SampledFrom([]string{
			fmt.Sprintf("%d %d * * *", rapid.IntRange(0, 59).Draw(t, "minute"), hour), "0,15,45 0-3,23 * * *", "30 2 * * 0", "@daily", "@weekly",
		}).Draw(t, "schedule")
		next := Timetable(schedule, change.Location().String())
		plain, _ := cron.ParseStandard(schedule)
		clock := func(at time.Time) time.Time {
			return time.Date(at.Year(), at.Month(), at.Day(), at.Hour(), at.Minute(), 0, 0, time.UTC)
		}
		// The reference is a person who watches the clock, and waits for one reading after the
		// other.
		start := change.Add(-4 * time.Hour)
		awaited := plain.Next(clock(start))
		for at := start; at.Before(change.Add(4 * time.Hour)); {
			got := next(at)
			at = at.Add(time.Minute)
			due := !clock(at).Before(awaited)
			if got.Before(at) || got.Equal(at) != due {
				t.Fatalf("a minute before %v, the next run is at %v; due: %t", at, got, due)
			}
			if due {
				awaited = plain.Next(clock(at))
			}
		}
	})
}

func TestOtherSchedulesKeepKubernetesTimesWhenTheClocksChange(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		change := scheduletest.DrawClockChange(t)
		if zone := change.Location().String(); zone == "Australia/Lord_Howe" || zone == "Pacific/Chatham" || zone == "Antarctica/Troll" {
			t.Skip("the library errs if the clock does not change at a full hour, or not by one hour")
		}
		at := change.Add(time.Duration(rapid.IntRange(-120, 120).Draw(t, "minutes")) * time.Minute)
		for _, schedule := range []string{"* * * * *", "*/20 2 * * *", " 30  * * * *", "0 */2 * * *", "5 ? * * *", "@hourly", "@every 90m"} {
			plain, _ := cron.ParseStandard(schedule)
			if got := Timetable(schedule, at.Location().String())(at); !got.Equal(plain.Next(at)) {
				t.Fatalf("%q after %v: %v, want %v", schedule, at, got, plain.Next(at))
			}
		}
	})
}

// robfig/cron v3.0.1 alone checks the hour again only at the minute 0, which Lord Howe skips.
func TestAnIntervalStaysInItsHour(t *testing.T) {
	for _, c := range []struct{ zone, schedule, after, want string }{
		{"Australia/Lord_Howe", "*/20 1 * * *", "2027-10-02 15:10:00", "2027-10-03 14:00:00"},
		{"Australia/Lord_Howe", "*/20 5 * * *", "2027-10-02 14:00:00", "2027-10-02 18:00:00"},
		{"Europe/Berlin", "*/20 5 1 7 *", "2040-12-31 12:00:00", "2041-07-01 03:00:00"},
	} {
		after, _ := time.Parse(time.DateTime, c.after)
		if got := Timetable(c.schedule, c.zone)(after); got.UTC().Format(time.DateTime) != c.want {
			t.Errorf("%+v: got %v", c, got.UTC())
		}
	}
}

// robfig/cron v3.0.1 limits weekdays to 6 (dow in its spec.go), but crontab(5) allows 7.
func TestTheWeekdaySevenIsSunday(t *testing.T) {
	saturday := time.Date(2026, 7, 4, 12, 0, 0, 0, time.UTC)
	for field, want := range map[string]string{
		"7": "0", "07": "0", "7-7": "0", "7/2": "0", "0,7": "0", "7,3": "03", "5-7": "056", "Fri-7": "056", "0-7": "0123456", "1-7": "0123456",
		"1-7/2": "0135", "2-7/2": "246", "1/2": "135", "*/7": "0", "1-6/7": "1",
		"8": "", "17": "", "5-8": "", "8-7": "", "7-1": "", "1-7/0": "", "1,x-7": "", "-7": "",
	} {
		next := Timetable("7 7 * 7 "+field, "")
		got := ""
		for at := next(saturday); !at.IsZero() && at.Before(saturday.AddDate(0, 0, 7)); at = next(at) {
			got += fmt.Sprint(int(at.Weekday()))
		}
		if got != want {
			t.Errorf("%s runs on the days %q, want %q", field, got, want)
		}
	}
}
