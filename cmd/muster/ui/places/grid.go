// Package places arranges targets in a grid, with one column for each place that probes them. A place is a node or a zone. A bad place
// shows as a column, and an outage as a row. The package makes no calls, and has no clock.
package places

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/cmd/muster/ui/health"
	"github.com/musterhq/muster/cmd/muster/ui/phrase"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
)

const (
	// maxPlaces limits the columns of the grid to what a wide screen can show.
	maxPlaces = 12
	// A place is slow for a target if it takes slowFactor times as long as the other places, and slowMargin longer. The margin hides
	// differences that matter to no user.
	slowFactor, slowMargin = 2, 50 * time.Millisecond
	// minTrouble is how many slow or missing votes move a place to the front. They must also be a tenth of its votes.
	minTrouble = 3
	// manyVotes is the number of votes in a row from which one place hardly changes the row's median.
	manyVotes = 20
	// noZone is the zone of the nodes that have none. No label can have this value.
	noZone = "no zone"
)

// Target is a target with what the page says about it.
type Target struct {
	*musterv1.CheckTarget
	Title string
	State health.State
	// URLs has all URLs of the check. If there are several, the title does not identify the target.
	URLs []string
}

// LostNode is a node whose state is failing. Zone may be empty.
type LostNode struct {
	Zone  string
	State health.State
}

// Cluster is what a grid is made from.
type Cluster struct {
	// Targets must be sorted with the problems first.
	Targets []Target
	// Lost has the failing nodes by name.
	Lost      map[string]LostNode
	Latencies Latencies
}

// Grid is a table of targets by place.
type Grid struct {
	// ByZone is true if the places are zones. HasZones is true if the nodes are in several zones.
	ByZone, HasZones bool
	// Zone is set if only the nodes of that zone have their own columns.
	Zone   string
	Places []*Place
	// Shared is true if several places share the last column.
	Shared bool
	Rows   []*Row
	// Pushes counts the push checks, which the grid leaves out because no node probes them.
	Pushes int
}

// Place is a column of the grid.
type Place struct {
	Name, Note string
	// Several is true for the column that several places share.
	Several bool
	// State is set if the place is a node with a problem.
	State health.State
	// Votes counts all votes of the place. Failing counts its failures of targets that pass elsewhere.
	Votes, Failing, Slow, Missing int

	zone   string
	column int
	// shared is true if the place has no column of its own.
	shared bool
}

// Row is a target. The targets of a check with eachNode share one row for each URL, and the embedded target is the worst of them.
type Row struct {
	*Target
	// Cells has one entry for each column. It is nil until Grid.Show has run.
	Cells []Cell
	votes []placedVote
}

// placedVote is the vote of one node for one target.
type placedVote struct {
	target *Target
	vote   *musterv1.NodeVote
	place  *Place
	level  health.Level
	// times is how many times longer than the other places the node has taken. It is 0 unless the node is slow.
	times int
}

// Cell shows the worst vote of a place for a target. Class is empty if the place does not probe the target.
type Cell struct {
	// Class is a level, or "slow". Word says the same to a screen reader.
	Class, Word, Text, Note, Title string
	// Node is set if the cell has its own target, which is the one of that node.
	Node string
}

// NewGrid arranges the targets by place. The parameter by is "node" or "zone". With any other value, the places are zones
// if the nodes are too many. If zone is set, the grid has only the targets that this zone probes, and compares its nodes with the rest.
func NewGrid(c Cluster, by, zone string) *Grid {
	g := &Grid{Zone: zone}
	g.addRows(c.Targets)
	zones := g.zonesOfNodes()
	sizes := map[string]int{}
	for _, name := range zones {
		sizes[name]++
	}
	g.HasZones = len(sizes) > 1
	wantsZones := by == "zone"
	if by != "zone" && by != "node" {
		wantsZones = len(zones) > maxPlaces
	}
	g.ByZone = wantsZones && g.HasZones && zone == ""

	places := map[string]*Place{}
	if g.ByZone {
		for name, size := range sizes {
			places[name] = &Place{Name: name, Note: phrase.Counted(size, "node")}
		}
	} else {
		places = g.nodePlaces(zones, c.Lost)
	}
	for _, r := range g.Rows {
		for i := range r.votes {
			name := r.votes[i].vote.GetNode()
			if g.ByZone {
				name = zones[name]
			}
			r.votes[i].place = places[name]
			r.votes[i].level = placeLevel(r.votes[i].vote, c.Lost)
		}
		r.compare(c.Latencies)
	}
	g.selectColumns(slices.Collect(maps.Values(places)))
	return g
}

func zoneOf(v *musterv1.NodeVote) string { return cmp.Or(v.GetZone(), noZone) }

func (g *Grid) addRows(targets []Target) {
	type rowID struct{ namespace, check, url string }
	eachNode := map[rowID]*Row{}
	for i := range targets {
		t := &targets[i]
		if check.HandlerOf(t.GetTarget()) == check.HandlerPush {
			g.Pushes++
			continue
		}
		id := rowID{t.GetNamespace(), t.GetCheck(), t.GetTarget()}
		var r *Row
		if t.GetNode() != "" {
			r = eachNode[id]
		}
		if r == nil {
			r = &Row{Target: t, votes: make([]placedVote, 0, len(t.GetVotes()))}
			g.Rows = append(g.Rows, r)
		}
		if t.GetNode() != "" {
			eachNode[id] = r
		}
		for _, v := range t.GetVotes() {
			r.votes = append(r.votes, placedVote{target: t, vote: v})
		}
	}
	if g.Zone != "" {
		inZone := func(v placedVote) bool { return zoneOf(v.vote) == g.Zone }
		g.Rows = slices.DeleteFunc(g.Rows, func(r *Row) bool { return !slices.ContainsFunc(r.votes, inZone) })
	}
}

// placeLevel returns the level of a vote in the grid. The votes of a node that fails many targets stop counting, and become missing.
// That node is the bad place that the grid must show, so a missing vote fails if its latest attempt has failed. The latest attempt of a
// lost node is old, and does not count.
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

// zonesOfNodes returns the zone of each node that has a vote in the grid.
func (g *Grid) zonesOfNodes() map[string]string {
	zones := map[string]string{}
	for _, r := range g.Rows {
		for _, v := range r.votes {
			zones[v.vote.GetNode()] = zoneOf(v.vote)
		}
	}
	return zones
}

// nodePlaces returns a place for each node that votes. A lost node has given its targets to others, and gets an empty column.
func (g *Grid) nodePlaces(zones map[string]string, lost map[string]LostNode) map[string]*Place {
	places := map[string]*Place{}
	add := func(name, zone string) {
		places[name] = &Place{Name: name, zone: zone, shared: g.Zone != "" && zone != g.Zone}
		if g.HasZones {
			places[name].Note = zone
		}
	}
	for name, zone := range zones {
		add(name, zone)
	}
	for name, n := range lost {
		if places[name] == nil {
			add(name, cmp.Or(n.Zone, noZone))
		}
		places[name].State = n.State
	}
	return places
}

func (v placedVote) passes() bool        { return v.level.Passes() }
func (v placedVote) took() time.Duration { return v.vote.GetCause().GetDuration().AsDuration() }

// compare finds the slow votes of a row, and adds the row's votes to the counters of their places.
// One slow attempt is common, so a vote is slow only if its earlier attempts were slow too.
func (r *Row) compare(earlier Latencies) {
	// An outage is the fault of the target, even if one place still reaches it. With eachNode, each verdict is about one place.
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

// medianWithout returns the median duration of the passing votes of the other places, or 0 if there are none.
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

// trouble ranks a place. Single slow or missing votes come and go, and must not move the columns.
func (p *Place) trouble() int {
	switch {
	case p.Failing > 0:
		return 3
	case p.State.IsProblem():
		return 2
	case p.Slow+p.Missing >= min(p.Votes, max(minTrouble, p.Votes/10)):
		return 1
	}
	return 0
}

// selectColumns gives columns to the places with the most trouble, and then to those with the most votes. The rest share the last column.
func (g *Grid) selectColumns(all []*Place) {
	slices.SortFunc(all, func(a, b *Place) int {
		return cmp.Or(b.trouble()-a.trouble(), b.Failing-a.Failing, b.Votes-a.Votes, cmp.Compare(a.Name, b.Name))
	})
	crowded := len(all) > maxPlaces
	var own []*Place
	for _, p := range all {
		// Among many places, most probe few of the targets. Their columns would be almost empty.
		sparse := p.trouble() == 0 && p.Votes < len(g.Rows)/10
		full := len(own) == maxPlaces-1
		if crowded {
			p.shared = p.shared || sparse || full
		}
		if !p.shared {
			own = append(own, p)
		}
	}
	// A phone shows only the first columns without scrolling, so those are the ones with trouble.
	slices.SortFunc(own, func(a, b *Place) int {
		return cmp.Or(b.trouble()-a.trouble(), cmp.Compare(a.zone, b.zone), cmp.Compare(a.Name, b.Name))
	})
	for i, p := range own {
		p.column = i
	}
	g.Places = own
	if len(own) == len(all) {
		return
	}
	others := &Place{Name: "Others", Several: true, Note: phrase.Counted(len(all)-len(own), "node")}
	if g.ByZone {
		others.Note = phrase.Counted(len(all)-len(own), "zone")
	}
	if len(own) == 0 {
		others.Name = "All"
	}
	g.Shared = true
	for _, p := range all {
		if p.shared {
			p.column = len(own)
			others.Votes += p.Votes
			others.Failing += p.Failing
			others.Slow += p.Slow
			others.Missing += p.Missing
		}
	}
	g.Places = append(g.Places, others)
}

// SortRows puts the problems first, and then the rows in which a place disagrees. The order of the other rows stays the same while the
// latencies change, unless the view has no room for all rows. The rows with a slow place then follow.
func (g *Grid) SortRows(room int) {
	const problem, disagreement, slow, inOwnColumn, other = 0, 1, 2, 3, 4
	crowded := len(g.Rows) > room
	var ranks [other + 1][]*Row
	for _, r := range g.Rows {
		rank := other
		for _, v := range r.votes {
			switch {
			case v.level >= health.Warning:
				rank = min(rank, disagreement)
			case crowded && v.times > 0:
				rank = min(rank, slow)
			case crowded && !v.place.shared:
				rank = min(rank, inOwnColumn)
			}
		}
		if r.State.Level >= health.Warning {
			rank = problem
		}
		ranks[rank] = append(ranks[rank], r)
	}
	g.Rows = slices.Concat(ranks[:]...)
}

// Show keeps only the given rows, and fills their cells.
func (g *Grid) Show(rows []*Row) {
	g.Rows = rows
	for _, r := range rows {
		columns := make([][]placedVote, len(g.Places))
		for _, v := range r.votes {
			columns[v.place.column] = append(columns[v.place.column], v)
		}
		for _, votes := range columns {
			r.Cells = append(r.Cells, newCell(votes))
		}
	}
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
