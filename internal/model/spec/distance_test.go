package spec

import (
	"math"
	"testing"
	"time"
)

func TestOnlyALastingDelayCountsAsDistance(t *testing.T) {
	const near, far = time.Millisecond, 300 * time.Millisecond
	var trips RoundTrips
	for i, step := range []struct {
		times                         int
		measured, smallest, confirmed time.Duration
	}{
		{1, far, far, 0}, {1, near, near, 0}, {4, time.Minute, near, 0}, {1, far, far, 0},
		{14, far, far, near}, {1, far, far, far}, {1, near, near, near},
	} {
		for range step.times {
			trips.Add(step.measured)
		}
		if smallest, _ := trips.Smallest(); smallest != step.smallest || trips.Confirmed() != step.confirmed {
			t.Errorf("step %d: smallest %v, confirmed %v, want %v and %v", i, smallest, trips.Confirmed(), step.smallest, step.confirmed)
		}
	}
}

func TestTravelTimeIsBounded(t *testing.T) {
	for roundTrip, want := range map[time.Duration]time.Duration{-1: 0, 3: 6, math.MaxInt64: 2 * RoundTripBound} {
		if got := TravelTime(2, roundTrip); got != want {
			t.Errorf("two round trips of %v: got %v, want %v", roundTrip, got, want)
		}
	}
}

func TestAMachineAtTheSupportedDistanceCausesNoWarning(t *testing.T) {
	for roundTrip, want := range map[time.Duration]bool{320 * time.Millisecond: false, 400 * time.Millisecond: true} {
		if got := DistanceWarning("a", "b", roundTrip, MaxAgentRoundTrip); (got != "") != want {
			t.Errorf("%v: got the warning %q", roundTrip, got)
		}
	}
}
