package telemetry

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestLineLimiterAllowsOneLinePerSecondAndCountsTheRest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var l LineLimiter
		var leftOut []int
		write := func(n int) { leftOut = append(leftOut, n) }
		for range 1000 {
			l.Write(write)
		}
		time.Sleep(lineInterval + time.Millisecond)
		for range 10 {
			l.Write(write)
		}
		time.Sleep(time.Minute)
		l.Write(write)
		synctest.Wait()
		if want := []int{0, 998, 9, 0}; !slices.Equal(leftOut, want) {
			t.Errorf("lines with %v left out, want %v", leftOut, want)
		}
		time.Sleep(time.Minute) // let the limiter's timer expire
	})
}
