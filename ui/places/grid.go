// Package places arranges targets in a grid, with one column for each place that probes them. A
// place is a node or a zone. A bad place shows as a column, and an outage as a row. The package
// makes no calls, and has no clock.
package places

import (
	"cmp"
	"maps"
	"slices"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/phrase"
)

const (
	// maxPlaces limits the columns of the grid to what a wide screen can show.
	maxPlaces = 12
	// A place is slow for a target if it takes slowFactor times as long as the other places, and
	// slowMargin longer. The margin hides differences that matter to no user.
	slowFactor, slowMargin = 2, 50 * time.Millisecond
	// minTrouble is how many slow or missing votes move a place to the front. They must also be a
	// tenth of its votes.
	minTrouble = 3
	// manyVotes is the number of votes in a row from which one place hardly changes the row's
	// median.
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
	// Targets come from [NewRow], and must be sorted with the problems first.
	Targets []*Row
	// Lost has the failing nodes by name.
	Lost map[string]LostNode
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

	// byNode has the place of each node.
	byNode map[string]*Place
	lost   map[string]LostNode
}

// Place is a column of the grid.
type Place struct {
	Name, Note string
	// Several is true for the column that several places share.
	Several bool
	// State is set if the place is a node with a problem.
	State health.State
	// Votes counts all votes of the place. Failing counts its failures of targets that pass
	// elsewhere.
	Votes, Failing, Slow, Missing int

	zone   string
	column int
	// shared is true if the place has no column of its own.
	shared bool
}

// Row is a target. The targets of a check with eachNode share one row for each URL, and the
// embedded target is the worst of them.
type Row struct {
	*Target
	// Cells has one entry for each column. It is set only in the result of Grid.Show.
	Cells            []Cell
	votes            []placedVote
	level            health.Level
	isPush, eachNode bool
	// blamesPlace is true if a failing vote is the fault of its place.
	blamesPlace bool
}

// Cell shows the worst vote of a place for a target. Class is empty if the place does not probe the
// target.
type Cell struct {
	// Class is a level, or "slow". Word says the same to a screen reader.
	Class, Word, Text, Note, Title string
	// Node is set if the cell has its own target, which is the one of that node.
	Node string
}

// NewGrid arranges the targets by place. The parameter by is "node" or "zone". With any other
// value, the places are zones if the nodes are too many. If zone is set, the grid has only the
// targets that this zone probes, and compares its nodes with the rest. room is the number of rows
// that the view can show at once.
func NewGrid(c Cluster, by, zone string, room int) *Grid {
	g := &Grid{Zone: zone, lost: c.Lost, byNode: map[string]*Place{}}
	g.addRows(c.Targets)
	zones := g.zonesOfNodes()
	sizes := map[string]int{}
	for _, name := range zones {
		sizes[name]++
	}
	g.HasZones = len(sizes) > 1
	tooManyNodes := by != "node" && len(zones) > maxPlaces
	wantsZones := by == "zone" || tooManyNodes
	g.ByZone = wantsZones && g.HasZones && zone == ""

	places := map[string]*Place{}
	if g.ByZone {
		for name, size := range sizes {
			places[name] = &Place{Name: name, Note: phrase.Counted(size, "node")}
		}
		for node, name := range zones {
			g.byNode[node] = places[name]
		}
	} else {
		places = g.nodePlaces(zones)
		g.byNode = places
	}
	for _, r := range g.Rows {
		g.count(r)
	}
	g.selectColumns(slices.Collect(maps.Values(places)))
	g.sortRows(room)
	return g
}

func (g *Grid) addRows(targets []*Row) {
	type rowID struct{ namespace, check, url string }
	idOf := func(r *Row) rowID { return rowID{r.GetNamespace(), r.GetCheck(), r.GetTarget()} }
	eachNode := map[rowID][]*Row{}
	g.Rows = make([]*Row, 0, len(targets))
	for _, r := range targets {
		switch {
		case r.isPush:
			g.Pushes++
		case r.eachNode:
			id := idOf(r)
			if eachNode[id] == nil {
				g.Rows = append(g.Rows, r)
			}
			eachNode[id] = append(eachNode[id], r)
		default:
			g.Rows = append(g.Rows, r)
		}
	}
	for i, r := range g.Rows {
		if r.eachNode {
			g.Rows[i] = joinRows(eachNode[idOf(r)])
		}
	}
	if g.Zone != "" {
		inZone := func(v placedVote) bool { return v.zone == g.Zone }
		g.Rows = slices.DeleteFunc(g.Rows, func(r *Row) bool { return !slices.ContainsFunc(r.votes, inZone) })
	}
}

// zonesOfNodes returns the zone of each node that has a vote in the grid.
func (g *Grid) zonesOfNodes() map[string]string {
	zones := map[string]string{}
	for _, r := range g.Rows {
		for i := range r.votes {
			zones[r.votes[i].node] = r.votes[i].zone
		}
	}
	return zones
}

// nodePlaces returns a place for each node that votes. A lost node has given its targets to others,
// and gets an empty column.
func (g *Grid) nodePlaces(zones map[string]string) map[string]*Place {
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
	for name, n := range g.lost {
		if places[name] == nil {
			add(name, cmp.Or(n.Zone, noZone))
		}
		places[name].State = n.State
	}
	return places
}

// These are the ranks of a place, from the least trouble to the most.
const (
	healthy = iota
	oftenSlowOrMissing
	lostNode
	failsAlone
)

// trouble ranks a place. Single slow or missing votes come and go, and must not move the columns.
func (p *Place) trouble() int {
	switch {
	case p.Failing > 0:
		return failsAlone
	case p.State.IsProblem():
		return lostNode
	case p.Slow+p.Missing >= min(p.Votes, max(minTrouble, p.Votes/10)):
		return oftenSlowOrMissing
	}
	return healthy
}

// selectColumns gives columns to the places with the most trouble, and then to those with the most
// votes. The rest share the last column.
func (g *Grid) selectColumns(all []*Place) {
	slices.SortFunc(all, func(a, b *Place) int {
		return cmp.Or(b.trouble()-a.trouble(), b.Failing-a.Failing, b.Votes-a.Votes, cmp.Compare(a.Name, b.Name))
	})
	crowded := len(all) > maxPlaces
	var own []*Place
	for _, p := range all {
		// Among many places, most probe few of the targets. Their columns would be almost empty.
		sparse := p.trouble() == healthy && p.Votes < len(g.Rows)/10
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
	if len(own) < len(all) {
		g.addSharedColumn(all)
	}
}

// addSharedColumn adds the last column, which has the places that have got none of their own.
func (g *Grid) addSharedColumn(all []*Place) {
	noun := "node"
	if g.ByZone {
		noun = "zone"
	}
	others := &Place{Name: "Others", Several: true, Note: phrase.Counted(len(all)-len(g.Places), noun)}
	if len(g.Places) == 0 {
		others.Name = "All"
	}
	g.Shared = true
	for _, p := range all {
		if p.shared {
			p.column = len(g.Places)
			others.Votes += p.Votes
			others.Failing += p.Failing
			others.Slow += p.Slow
			others.Missing += p.Missing
		}
	}
	g.Places = append(g.Places, others)
}

// sortRows puts the problems first, and then the rows in which a place disagrees. The order of the
// other rows stays the same while the latencies change, unless the view has no room for all rows.
// The rows with a slow place then follow.
func (g *Grid) sortRows(room int) {
	const problem, disagreement, slow, inOwnColumn, other = 0, 1, 2, 3, 4
	crowded := len(g.Rows) > room
	var ranks [other + 1][]*Row
	for _, r := range g.Rows {
		rank := other
		for i := range r.votes {
			switch v := g.locate(&r.votes[i]); {
			case v.level >= health.Warning:
				rank = min(rank, disagreement)
			case crowded && v.times > 0:
				rank = min(rank, slow)
			case crowded && !v.place.shared:
				rank = min(rank, inOwnColumn)
			}
		}
		if r.level >= health.Warning {
			rank = problem
		}
		ranks[rank] = append(ranks[rank], r)
	}
	g.Rows = slices.Concat(ranks[:]...)
}

// Show returns a copy of the grid that has only the given rows, with their cells.
func (g *Grid) Show(rows []*Row) *Grid {
	shown := *g
	shown.Rows = nil
	for _, r := range rows {
		columns := make([][]gridVote, len(g.Places))
		for i := range r.votes {
			v := g.locate(&r.votes[i])
			columns[v.place.column] = append(columns[v.place.column], v)
		}
		filled := *r
		for _, votes := range columns {
			filled.Cells = append(filled.Cells, newCell(votes))
		}
		shown.Rows = append(shown.Rows, &filled)
	}
	return &shown
}
