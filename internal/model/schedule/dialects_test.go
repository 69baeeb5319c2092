package schedule

import (
	"testing"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/schedule/scheduletest"
)

func TestBothDialectsHaveTheSameTimesWhenTheClocksChange(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		change := scheduletest.DrawClockChange(t)
		for _, expression := range []string{
			"30 2 * * *", "0,45 0-3,23 * * *", "*/20 2 * * *", "5,*/20 0-3 * * *", "30 * * * *", "0/20 0-23 * * *", "@hourly", "@daily",
		} {
			t.Logf("the schedule is %q", expression)
			crontab, err := ParseCrontab(expression)
			if err != nil {
				t.Fatal(err)
			}
			wantSameTimes(t, change, crontab.Timetable(change.Location()), Timetable(expression, change.Location().String()))
		}
	})
}
