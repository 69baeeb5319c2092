package places

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"time"
	"unique"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/phrase"
)

// placedVote is the vote of one node for one target.
type placedVote struct {
	target     *Target
	vote       *musterv1.NodeVote
	node, zone string
	level      health.Level
	// suspect is true if the vote is missing, and its latest attempt has failed.
	suspect bool
	recent  recent
	// timesNodes is how many times longer than the other nodes the node has taken, and timesZones
	// compares it with the other zones. They are 0 unless the node is slow.
	timesNodes, timesZones int
}

func (v *placedVote) took() time.Duration { return v.vote.GetCause().GetDuration().AsDuration() }

// NewRow compares the votes of a target. previous is the row of the target's last version, or nil.
// A row is never modified, so many grids can share it.
func NewRow(t *Target, previous *Row) *Row {
	r := &Row{
		Target: t, level: t.State.Level, isPush: check.HandlerOf(t.GetTarget()) == check.HandlerPush, eachNode: t.GetNode() != "",
		votes: make([]placedVote, len(t.GetVotes())),
	}
	for i, vote := range t.GetVotes() {
		v := placedVote{target: t, vote: vote}
		// Each grid reads these names in all rows. Shared copies stay in the CPU's cache.
		v.node = unique.Make(vote.GetNode()).Value()
		v.zone = unique.Make(cmp.Or(vote.GetZone(), noZone)).Value()
		v.level = health.VoteLevel(vote.GetVote())
		v.suspect = v.level == health.Unknown && health.OutcomeLevel(vote.GetCause().GetOutcome()) == health.Failing
		if previous != nil {
			v.recent = previous.recentOf(v.node)
		}
		v.recent = v.recent.with(vote.GetCause())
		r.votes[i] = v
	}
	r.compare()
	return r
}

func (r *Row) recentOf(node string) recent {
	for _, v := range r.votes {
		if v.node == node {
			return v.recent
		}
	}
	return recent{}
}

// joinRows returns one row with the votes of several. It has the target of the first.
func joinRows(rows []*Row) *Row {
	joined := *rows[0]
	joined.votes = make([]placedVote, 0, len(rows))
	for _, r := range rows {
		joined.votes = append(joined.votes, r.votes...)
	}
	joined.compare()
	return &joined
}

// compare finds the slow votes of a row, and decides whether a failure is the fault of its place.
func (r *Row) compare() {
	// An outage is the fault of the target, even if one place still reaches it. With eachNode, each
	// verdict is about one place.
	isOutage := r.GetVerdict() == musterv1.CheckVerdict_CHECK_VERDICT_DOWN && !r.eachNode
	r.blamesPlace = !isOutage && slices.ContainsFunc(r.votes, func(v placedVote) bool { return v.level.Passes() })
	var ofNodes, ofZones time.Duration
	if len(r.votes) >= manyVotes {
		ofNodes = r.median(func(placedVote) bool { return true })
		ofZones = ofNodes
	}
	for i := range r.votes {
		v := &r.votes[i]
		if !v.level.Passes() || v.took() < slowMargin {
			continue
		}
		if len(r.votes) < manyVotes {
			ofNodes = r.median(func(other placedVote) bool { return other.node != v.node })
			ofZones = r.median(func(other placedVote) bool { return other.zone != v.zone })
		}
		v.timesNodes, v.timesZones = v.timesSlower(ofNodes), v.timesSlower(ofZones)
	}
}

// timesSlower returns how many times longer than usual a slow vote has taken, or else 0. One slow
// attempt is common, so a vote is slow only if its earlier attempts were slow too.
func (v *placedVote) timesSlower(usual time.Duration) int {
	limit := max(slowFactor*usual, usual+slowMargin)
	if usual == 0 || v.took() < limit || !v.recent.allReach(limit) {
		return 0
	}
	return int(v.took() / usual)
}

// median returns the median duration of the selected votes that pass, or 0 if there are none.
func (r *Row) median(selects func(placedVote) bool) time.Duration {
	times := make([]time.Duration, 0, manyVotes)
	for _, v := range r.votes {
		if selects(v) && v.level.Passes() && v.took() > 0 {
			times = append(times, v.took())
		}
	}
	if len(times) == 0 {
		return 0
	}
	slices.Sort(times)
	return (times[(len(times)-1)/2] + times[len(times)/2]) / 2
}

// gridVote is a vote as one grid shows it.
type gridVote struct {
	*placedVote
	place *Place
	level health.Level
	// times is timesNodes or timesZones.
	times int
}

// locate returns the place of a vote in the grid, and how it counts there.
func (g *Grid) locate(v *placedVote) gridVote {
	located := gridVote{placedVote: v, place: g.byNode[v.node], level: v.level, times: v.timesNodes}
	if g.ByZone {
		located.times = v.timesZones
	}
	// The votes of a node that fails many targets stop counting, and become missing. That node is
	// the bad place that the grid must show. The latest attempt of a lost node is old, and does not
	// count.
	if v.suspect {
		if _, isLost := g.lost[v.node]; !isLost {
			located.level = health.Failing
		}
	}
	return located
}

// count adds the votes of a row to the counters of their places.
func (g *Grid) count(r *Row) {
	for i := range r.votes {
		v := g.locate(&r.votes[i])
		v.place.Votes++
		switch {
		case v.level == health.Failing && r.blamesPlace:
			v.place.Failing++
		case v.level == health.Unknown:
			v.place.Missing++
		case v.times > 0:
			v.place.Slow++
		}
	}
}

// severity orders the votes of one cell. A missing vote shows only if the place has no other.
func (v gridVote) severity() int {
	if v.level == health.Unknown {
		return -1
	}
	return int(v.level)
}

func newCell(votes []gridVote) Cell {
	if len(votes) == 0 {
		return Cell{}
	}
	worst := slices.MaxFunc(votes, func(a, b gridVote) int {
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
