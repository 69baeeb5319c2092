package spec

import (
	"fmt"
	"slices"
	"time"
)

// The supported distances, as round trips.
const (
	// MaxAgentRoundTrip applies between an agent and each coordinator. Two agents may be twice as
	// far apart.
	MaxAgentRoundTrip = 300 * time.Millisecond
	// MaxCoordinatorRoundTrip applies between coordinators. It is half of Raft's election timeout,
	// which does not grow with the distance.
	MaxCoordinatorRoundTrip = 150 * time.Millisecond
)

// RoundTripBound is the longest round trip for which a wait grows.
const RoundTripBound = time.Second

// TravelTime returns the time to add to a wait for an answer that needs the given number of round
// trips. Each counts with 0 to RoundTripBound.
func TravelTime(trips int, roundTrip time.Duration) time.Duration {
	return time.Duration(trips) * min(max(roundTrip, 0), RoundTripBound)
}

// RenewalDelay returns how much later than a near node's renewal that of a distant node may arrive.
// If TCP loses a packet twice, the third copy leaves after three timeouts, and each timeout
// includes a round trip. With 0.5% loss, that happens to each node twice a day. A fourth round trip
// allows for jitter.
func RenewalDelay(roundTrip time.Duration) time.Duration { return TravelTime(4, roundTrip) }

// DistanceWarning returns a warning if a round trip exceeds the limit, and "" otherwise. The limit
// is MaxAgentRoundTrip or MaxCoordinatorRoundTrip. A measurement includes the work at both ends, so
// it may be a fifth above the limit. The parameters from and to name the ends, such as "node m3"
// and "the leader".
func DistanceWarning(from, to string, roundTrip, limit time.Duration) string {
	if roundTrip <= limit+limit/5 {
		return ""
	}
	return fmt.Sprintf("the round trip from %s to %s takes %d ms, and muster supports %d ms: failovers can be slow or needless; "+
		"use machines that are closer together", from, to, roundTrip.Milliseconds(), limit.Milliseconds())
}

// A wait depends on the last waitSamples measurements, so that it soon follows a new distance. A
// warning needs warningSamples, because a busy machine can delay all answers for some seconds.
const waitSamples, warningSamples = 5, 20

// RoundTrips has the last 20 measurements of the round trip to one machine. The zero value has
// none.
type RoundTrips struct {
	recent [warningSamples]time.Duration
	// count is the number of measurements, up to waitSamples.
	count int
}

// Add records a measurement, and drops the oldest one.
func (r *RoundTrips) Add(roundTrip time.Duration) {
	copy(r.recent[1:], r.recent[:])
	r.recent[0] = max(roundTrip, 0)
	r.count = min(r.count+1, waitSamples)
}

// Smallest returns the smallest of the last five measurements, and reports whether there is any.
// Load and lost packets delay some answers, but only the distance delays all of them.
func (r *RoundTrips) Smallest() (roundTrip time.Duration, known bool) {
	if r.count == 0 {
		return 0, false
	}
	return slices.Min(r.recent[:r.count]), true
}

// Confirmed returns the smallest of the last 20 measurements, or 0 until there are that many. It is
// for warnings.
func (r *RoundTrips) Confirmed() time.Duration { return slices.Min(r.recent[:]) }
