package check

import (
	"testing"
	"time"
)

func TestNoticeAndPushCheckReadAScheduleAlike(t *testing.T) {
	for schedule, want := range map[string]int{
		"0 19 */100,1-7 * 3": 12, "0 19 * * 3#1": 12, "0 19 * * 5L": 12, "0 19 L * *": 12, "0 19 1,* * 3": 365, "0 19 1-7 * 3": 124,
	} {
		notice := Notice{Spec: NoticeSpec{Schedule: schedule, TimeZone: "Europe/Berlin", Duration: time.Hour}}
		nextPing := (&Probe{Push: &Push{Schedule: schedule, TimeZone: "Europe/Berlin"}}).Timetable()
		windows := 0
		for at := utc("2027-01-01 00:00:00"); nextPing(at).Year() == 2027; windows++ {
			start, end, _ := notice.Window(at)
			if !start.Equal(nextPing(at)) {
				t.Fatalf("%q after %v: a window opens at %v, but a ping is due at %v", schedule, at, start, nextPing(at))
			}
			at = end
		}
		if windows != want {
			t.Errorf("%q has %d windows in a year, want %d", schedule, windows, want)
		}
	}
}
