package peers

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// measureInterval is the shortest time between two measurements of the round trip to a follower.
// One stall delays several heartbeats, and must count only once.
const measureInterval = time.Second

// distance has the recent round trips of the heartbeats to one follower.
type distance struct {
	roundTrips spec.RoundTrips
	measured   time.Time
}

// measure handles the response to a heartbeat that was sent at the given time.
func (d *distance) measure(sent time.Time) {
	if time.Since(d.measured) >= measureInterval {
		d.measured = time.Now()
		d.roundTrips.Add(time.Since(sent))
	}
}

// distanceWarnings describes the coordinators that are further from the leader than muster
// supports.
func (f *Followers) distanceWarnings() (warnings []string) {
	for _, s := range f.statuses() {
		warning := spec.DistanceWarning("coordinator "+s.Name, "the leader", s.distance.roundTrips.Confirmed(), spec.MaxCoordinatorRoundTrip)
		if warning != "" && s.reachable {
			warnings = append(warnings, warning)
		}
	}
	return warnings
}
