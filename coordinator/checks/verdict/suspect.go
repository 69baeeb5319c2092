package verdict

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// suspectHosts is the number of hosts on which a node must be outvoted before it is suspect. Fewer may be a single bad route.
	suspectHosts = 5
	// clearAfter is how long a suspect must agree with the other nodes before its votes count again.
	clearAfter = time.Minute
	// cancelWithin is the age up to which an outage is canceled if it needed the vote of a new suspect.
	cancelWithin = time.Minute
)

// suspicion is the evidence that a node's own network is broken.
type suspicion struct {
	// suspectSince is zero unless the node is suspect. lastDoubt is the last time at which a quarter of its votes were outvoted.
	suspectSince, lastDoubt time.Time
	// These fields count the node's votes for targets that a majority reaches. Other targets prove nothing about the node.
	agreed, outvoted int
	outvotedHosts    []string // at most suspectHosts
}

func (s *suspicion) suspect() bool { return !s.suspectSince.IsZero() }

// tally adds the votes for a target to the evidence about its nodes. It uses the reported votes, because those of a suspect don't count.
func (g *target) tally() {
	if 2*g.count((*vote).passes) <= g.size() {
		return
	}
	for _, v := range g.votes {
		switch n := v.node; {
		case !n.Ready || v.vote == spec.VoteMissing || v.failedOffline():
			continue
		case v.vote != spec.VoteFail:
			n.agreed++
		case 2*g.count(v.contradictedBy) > g.size():
			n.outvoted++
			if len(n.outvotedHosts) < suspectHosts && !slices.Contains(n.outvotedHosts, g.host) {
				n.outvotedHosts = append(n.outvotedHosts, g.host)
			}
		}
	}
}

// contradictedBy reports whether another node has passed during the series of failures behind this vote. Votes from different times
// also differ while an outage begins or ends.
func (v *vote) contradictedBy(other *vote) bool {
	return other.passes() && v.cause != nil && !other.cause.Time.Before(v.since) && !v.cause.Time.Before(other.since)
}

// judge decides whether a node is suspect, and resets its counts.
func (t *Table) judge(n *node, now time.Time) {
	if n.outvoted > 0 && 3*n.outvoted >= n.agreed {
		n.lastDoubt = now
	}
	switch {
	case !n.suspect() && len(n.outvotedHosts) == suspectHosts && n.outvoted >= n.agreed:
		n.suspectSince = now
		t.move(n)
		t.cancelOutages(n, now)
	case n.suspect() && now.Sub(n.lastDoubt) >= clearAfter:
		n.suspectSince = time.Time{}
		t.move(n)
	}
	n.agreed, n.outvoted, n.outvotedHosts = 0, 0, nil
}

// cancelOutages takes back the recent outages that needed the vote of a new suspect.
func (t *Table) cancelOutages(n *node, now time.Time) {
	for c := range n.checks {
		for _, g := range c.targets {
			v := g.voteOf(n.Name)
			if v == nil || !v.fails() {
				continue
			}
			trustedFailure := func(other *vote) bool { return other.fails() && !other.node.suspect() }
			recentlyDown := g.current().Verdict == spec.CheckDown && now.Sub(g.decided) < cancelWithin
			if recentlyDown && !g.suffices(trustedFailure) {
				t.undoTransition(g)
			}
			t.evaluate(g, now)
		}
	}
}

// Suspects returns the suspect nodes, each with the time at which it became suspect.
func (t *Table) Suspects() map[string]time.Time {
	suspects := map[string]time.Time{}
	for name, n := range t.nodes {
		if n.suspect() {
			suspects[name] = n.suspectSince
		}
	}
	return suspects
}
