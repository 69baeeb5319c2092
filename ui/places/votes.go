package places

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/phrase"
)

// placedVote is the vote of one node for one target.
type placedVote struct {
	target *Target
	vote   *musterv1.NodeVote
	place  *Place
	level  health.Level
	// times is how many times longer than the other places the node has taken. It is 0 unless the
	// node is slow.
	times int
}

func (v placedVote) passes() bool { return v.level.Passes() }

func (v placedVote) took() time.Duration { return v.vote.GetCause().GetDuration().AsDuration() }

// placeLevel returns the level of a vote in the grid. The votes of a node that fails many targets
// stop counting, and become missing.
// That node is the bad place that the grid must show, so a missing vote fails if its latest attempt
// has failed. The latest attempt of a lost node is old, and does not count.
func placeLevel(v *musterv1.NodeVote, lost map[string]LostNode) health.Level {
	level := health.VoteLevel(v.GetVote())
	if level != health.Unknown || health.OutcomeLevel(v.GetCause().GetOutcome()) != health.Failing {
		return level
	}
	if _, isLost := lost[v.GetNode()]; isLost {
		return health.Unknown
	}
	return health.Failing
}

// compare finds the slow votes of a row, and adds the row's votes to the counters of their places.
// One slow attempt is common, so a vote is slow only if its earlier attempts were slow too.
func (r *Row) compare(earlier Latencies) {
	// An outage is the fault of the target, even if one place still reaches it. With eachNode, each
	// verdict is about one place.
	isOutage := r.GetVerdict() == musterv1.CheckVerdict_CHECK_VERDICT_DOWN && r.GetNode() == ""
	blamesPlace := !isOutage && slices.ContainsFunc(r.votes, placedVote.passes)
	var usual time.Duration
	if len(r.votes) >= manyVotes {
		usual = r.medianWithout(nil)
	}
	for i := range r.votes {
		v := &r.votes[i]
		v.place.Votes++
		switch {
		case v.level == health.Failing && blamesPlace:
			v.place.Failing++
		case v.level == health.Unknown:
			v.place.Missing++
		case v.passes() && v.took() >= slowMargin:
			if len(r.votes) < manyVotes {
				usual = r.medianWithout(v.place)
			}
			limit := max(slowFactor*usual, usual+slowMargin)
			if usual == 0 || v.took() < limit {
				continue
			}
			if earlier[idOf(v.target.CheckTarget, v.vote)].allReach(limit) {
				v.times = int(v.took() / usual)
				v.place.Slow++
			}
		}
	}
}

// medianWithout returns the median duration of the passing votes of the other places, or 0 if there
// are none.
func (r *Row) medianWithout(p *Place) time.Duration {
	times := make([]time.Duration, 0, manyVotes)
	for _, v := range r.votes {
		if v.place != p && v.passes() && v.took() > 0 {
			times = append(times, v.took())
		}
	}
	if len(times) == 0 {
		return 0
	}
	slices.Sort(times)
	return (times[(len(times)-1)/2] + times[len(times)/2]) / 2
}

// severity orders the votes of one cell. A missing vote shows only if the place has no other.
func (v placedVote) severity() int {
	if v.level == health.Unknown {
		return -1
	}
	return int(v.level)
}

func newCell(votes []placedVote) Cell {
	if len(votes) == 0 {
		return Cell{}
	}
	worst := slices.MaxFunc(votes, func(a, b placedVote) int {
		return cmp.Or(a.severity()-b.severity(), a.times-b.times, cmp.Compare(a.took(), b.took()))
	})
	s, cause := health.OfVote(worst.vote), worst.vote.GetCause()
	c := Cell{Class: worst.level.String(), Text: display.Latency(cause.GetDuration()), Title: worst.vote.GetNode() + ": " + s.Word}
	if s.Reason != "" {
		c.Title += ", " + phrase.QuoteOf(s.Reason).Text
	}
	c.Node = worst.target.GetNode()
	switch {
	case worst.level == health.Failing:
		c.Word, c.Text = "fails:", cmp.Or(wire.Text(cause.GetReason()), "Fail")
		if cause.GetReason() == musterv1.CheckReason_CHECK_REASON_STATUS && cause.GetStatusCode() != 0 {
			c.Text = strconv.Itoa(int(cause.GetStatusCode()))
		}
	case worst.level == health.Warning:
		c.Word = "warns:"
	case worst.level == health.Unknown:
		c.Text = "no vote"
	case worst.times > 0:
		c.Class, c.Word, c.Note = "slow", "slow:", fmt.Sprint(worst.times, "×")
	}
	alike := 0
	for _, v := range votes {
		if v.level == worst.level {
			alike++
		}
	}
	if worst.level >= health.Warning && alike < len(votes) {
		c.Note = fmt.Sprintf("%d of %d", alike, len(votes))
	}
	return c
}
