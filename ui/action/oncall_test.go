package action

import (
	"testing"
	"time"
)

func TestMorningIsTheNextEightOClockInTheVisitorsZone(t *testing.T) {
	berlin, err := time.LoadLocation("Europe/Berlin")
	if err != nil {
		t.Skip(err)
	}
	for now, want := range map[string]time.Duration{
		"2026-06-01 03:00:00": 5 * time.Hour, "2026-06-01 08:00:00": 24 * time.Hour, "2026-12-31 23:00:00": 9 * time.Hour,
		"2026-03-28 22:00:00": 9 * time.Hour, "2026-10-24 22:00:00": 11 * time.Hour,
	} {
		from, _ := time.ParseInLocation(time.DateTime, now, berlin)
		if got := nextMorning(from).Sub(from); got != want {
			t.Errorf("%s: %v, want %v", now, got, want)
		}
	}
}
