package chart

import (
	"cmp"
	"fmt"
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/phrase"
)

const (
	// These are the sizes in the picture of network paths, in pixels. trackWidth is the width of
	// one node's column. stopHeight is the height of one row, and noteHeight is the extra height of
	// a row with a note. charWidth is the width of a character in the font of page.css.
	trackWidth, stopHeight, noteHeight, charWidth = 14, 24, 14, 7.3
	// maxStopLabel limits the length of a node's name in the picture. The value is the length of
	// the longest IPv6 address.
	maxStopLabel = 39
)

// Paths draws the network paths from several nodes to a target, from top to bottom, like the graph
// of a Git history. Each stop (a point on a path, such as a router) has its own row, so labels
// never overlap. Each node has its own column, called a track. If several nodes share a stop or a
// line, the shared part is drawn on the track of the first of these nodes.
type Paths struct {
	// Votes has the results of the nodes that have traced a path to the target.
	Votes []*musterv1.NodeVote
	Stops []*Stop
	// LabelX is where the labels begin.
	LabelX, Width, Height int
}

// stopKey identifies a stop (a point on a network path, such as a router). Two paths may share a
// stop only if its key is the same in both.
type stopKey struct {
	// Class is a list of CSS classes.
	Class, Label, Note string
	// after is the previous stop on the path. It is set only for silent hops and loops, which have
	// no address to tell them apart.
	after *Stop
}

// Stop is one row in the picture of network paths. It stands for a node, a router, or the end of a
// path. It can also stand for consecutive hops that did not answer or that form a loop.
type Stop struct {
	stopKey
	X, Y int
	// Lines has the lines that lead from other stops to this stop.
	Lines []*Line
	// lastOf counts the broken paths that end after this stop; see check.Path.End.
	lastOf int
}

// Line connects two stops in the picture. The field x is the horizontal position of the line's
// vertical part.
type Line struct {
	from, to *Stop
	x        int
	// Complete is true if the line is part of a path that has reached the target's address.
	Complete bool
}

// Shape returns the line as SVG path data.
func (l *Line) Shape() string {
	const bend = stopHeight / 2
	leave := fmt.Sprintf("M%d %d Q%d %d %d %d", l.from.X, l.from.Y, l.x, l.from.Y, l.x, l.from.Y+bend)
	return fmt.Sprintf("%s V%d Q%d %d %d %d", leave, l.to.Y-bend, l.x, l.to.Y, l.to.X, l.to.Y)
}

// connect adds a line from another stop to s. If that line already exists, connect only updates its
// field Complete.
func (s *Stop) connect(from *Stop, track int, complete bool) {
	for _, l := range s.Lines {
		if l.from == from {
			l.Complete = l.Complete || complete
			return
		}
	}
	s.Lines = append(s.Lines, &Line{from, s, track, complete})
}

// NewPaths draws the network paths that the nodes have traced to a target. It returns nil if no
// node has reported a path.
func NewPaths(votes []*musterv1.NodeVote) *Paths {
	p := &Paths{}
	for _, vote := range votes {
		if vote.GetPath() != nil {
			p.Votes = append(p.Votes, vote)
			p.add(vote, len(p.Votes)*trackWidth-trackWidth/2)
		}
	}
	if p.Votes == nil {
		return nil
	}
	p.LabelX = len(p.Votes)*trackWidth + trackWidth/2
	for _, s := range p.Stops {
		s.Y = p.Height + stopHeight/2
		p.Height += stopHeight
		if s.lastOf > 0 {
			s.Class += " last"
			s.Note = "last answer on " + phrase.Counted(s.lastOf, "path")
		}
		if s.Note != "" {
			p.Height += noteHeight
		}
		p.Width = max(p.Width, p.LabelX+int(charWidth*float64(max(len(s.Label), len(s.Note))+1)))
	}
	return p
}

// add merges one node's network path into the picture. The path shares a stop (a row, such as a
// router) with an earlier path only if that stop is below the path's previous stop. So all lines
// lead downwards.
func (p *Paths) add(vote *musterv1.NodeVote, track int) {
	var previous, lastAnswer *Stop
	// own has the stops that only this path uses, since the last stop that it shares with another
	// path.
	var own []*Stop
	next, complete := 0, vote.GetPath().GetReached()
	for _, key := range stopsOf(vote) {
		if key.Class == "silent" || key.Class == "loop" {
			key.after = previous
		}
		s := &Stop{stopKey: key, X: track}
		if i := slices.IndexFunc(p.Stops[next:], func(other *Stop) bool { return other.stopKey == key }); i >= 0 {
			s = p.Stops[next+i]
			p.Stops = slices.Insert(p.Stops, next+i, own...)
			next += i + len(own) + 1
			own = nil
		} else {
			own = append(own, s)
		}
		if previous != nil {
			s.connect(previous, track, complete)
		}
		if key.Class == "router" || key.Class == "loop" {
			lastAnswer = s
		}
		previous = s
	}
	p.Stops = append(p.Stops, own...)
	if lastAnswer != nil && wire.PathFromProto(vote.GetPath()).End() != "" {
		lastAnswer.lastOf++
	}
}

// stopsOf returns the stops of a vote's path, from the node to the traced address.
func stopsOf(vote *musterv1.NodeVote) []stopKey {
	path, level := vote.GetPath(), health.OfVote(vote).Level
	stops := []stopKey{{Class: "node " + level.String(), Label: excerpt.Truncate(vote.GetNode(), maxStopLabel)}}
	if path.GetMessage() != "" {
		return append(stops, stopKey{Class: "silent", Label: "no trace"})
	}
	seen := map[string]bool{}
	previous, run := "", 0
	for _, hop := range path.GetHops() {
		address := hop.GetAddress()
		class := "loop"
		switch {
		case address == "":
			class = "silent"
		case address == previous:
			// The same address has answered twice in a row. That is no routing loop: a router that
			// rejects the packet also answers for the next TTL. Skip the repeated hop.
			continue
		case path.GetReached() && address == path.GetAddress():
			// The traced address is added below, as the last stop.
			continue
		case !seen[address]:
			class = "router"
		}
		seen[address] = true
		previous = cmp.Or(address, previous)
		if class == "router" {
			stops = append(stops, stopKey{Class: class, Label: address})
			continue
		}
		if stops[len(stops)-1].Class != class {
			stops = append(stops, stopKey{Class: class})
			run = 0
		}
		run++
		stops[len(stops)-1].Label = phrase.Counted(run, "hop") + runWords[class]
	}
	if wire.PathFromProto(path).Answered() < len(path.GetHops()) {
		stops[len(stops)-1].Label = display.SilentEnd(path)
	}
	end := stopKey{Class: "goal unknown", Label: path.GetAddress(), Note: "not reached"}
	if path.GetReached() {
		end.Class, end.Note = "goal ok", "reached"
	} else if level == health.Failing {
		end.Class = "goal failing"
	}
	return append(stops, end)
}

// runWords has the end of the label for consecutive hops that share one row, as in "3 hops in a
// loop". The key is the row's CSS class.
var runWords = map[string]string{"silent": " without an answer", "loop": " in a loop"}
