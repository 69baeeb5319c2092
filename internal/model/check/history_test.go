package check

import (
	"testing"
	"time"
)

func TestUptimeIsExactlyZeroIfOnlyAnInstantWasNotDown(t *testing.T) {
	for m, want := range map[Measurement]float64{
		{Measured: time.Minute, Down: time.Minute - 60*time.Nanosecond}: 0,
		{Measured: time.Minute, Down: time.Minute + 60*time.Nanosecond}: 0,
		{Measured: time.Minute, Down: 45 * time.Second}:                 0.25,
		{Measured: 60 * time.Nanosecond}:                                1,
	} {
		if got := *m.Uptime(); got != want {
			t.Errorf("Down for %v of %v: got %v, want %v", m.Down, m.Measured, got, want)
		}
	}
}
