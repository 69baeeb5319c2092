package places

import (
	"slices"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/health"
)

// recent has the durations of the last passing attempts of one vote, newest first. Unused entries
// are 0. A vote has only its latest attempt, so each version of a row passes them to the next.
type recent struct {
	newest time.Time
	took   [3]time.Duration
}

// with returns the durations after an attempt, which may be the newest one again.
func (r recent) with(a *musterv1.CheckAttempt) recent {
	passed := health.OutcomeLevel(a.GetOutcome()).Passes()
	if at := a.GetTime().AsTime(); passed && !at.Equal(r.newest) {
		return recent{at, [3]time.Duration{a.GetDuration().AsDuration(), r.took[0], r.took[1]}}
	}
	return r
}

// allReach reports whether each known attempt has taken at least the given time.
func (r recent) allReach(limit time.Duration) bool {
	return !slices.ContainsFunc(r.took[:], func(took time.Duration) bool { return took > 0 && took < limit })
}
