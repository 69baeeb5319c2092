// Package scheduletest draws random times at which clocks change, such as the start of summer time.
// Tests of schedules use them.
package scheduletest

import (
	"time"
	_ "time/tzdata"

	"pgregory.net/rapid"
)

// DrawClockChange returns a time at which the clocks of a random zone change. The result is in that
// zone. The zones include the unusual cases: some change at midnight, Lord Howe changes by 30
// minutes, Troll by two hours, and Apia skipped a whole day in 2011.
func DrawClockChange(t *rapid.T) time.Time {
	zone, err := time.LoadLocation(rapid.SampledFrom([]string{
		"Europe/Berlin", "America/New_York", "America/Havana", "America/Santiago", "America/Sao_Paulo", "Asia/Beirut", "Africa/Casablanca",
		"Australia/Lord_Howe", "Antarctica/Troll", "Pacific/Chatham", "Pacific/Apia", "America/St_Johns", "America/Nuuk",
	}).Draw(t, "zone"))
	if err != nil {
		t.Fatal(err)
	}
	change, _ := time.Date(2012, time.Month(rapid.IntRange(1, 200).Draw(t, "month")), 15, 0, 0, 0, 0, zone).ZoneBounds()
	return change
}
