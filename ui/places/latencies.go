package places

import (
	"slices"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/health"
)

// Latencies has the durations of the last passing attempts of each vote. A vote has only its latest
// attempt, so the caller collects them from one list of targets to the next.
type Latencies map[voteID]recent

// voteID identifies the vote of one node for one target. targetNode is set only with eachNode.
type voteID struct{ namespace, check, target, targetNode, voter string }

func idOf(t *musterv1.CheckTarget, v *musterv1.NodeVote) voteID {
	return voteID{t.GetNamespace(), t.GetCheck(), t.GetTarget(), t.GetNode(), v.GetNode()}
}

// Add stores the latest attempts of a target's votes, together with the ones that earlier has of
// the same votes.
func (l Latencies) Add(t *musterv1.CheckTarget, earlier Latencies) {
	for _, v := range t.GetVotes() {
		id := idOf(t, v)
		l[id] = earlier[id].with(v.GetCause())
	}
}

// recent has the durations of the last passing attempts of one vote, newest first. Unused entries
// are 0.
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
