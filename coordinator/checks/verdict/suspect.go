package verdict

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// A node is outvoted if it fails at a target that most other nodes reach. suspectHosts is the number of hosts at which that must happen
	// before the node is suspect. With fewer hosts, the cause may be a single bad route.
	suspectHosts = 5
	// clearAfter is how long a suspect must agree with the other nodes before its votes count again.
	clearAfter = time.Minute
	// cancelWithin limits cancelOutages. Only an outage that is younger than this is taken back.
	cancelWithin = time.Minute
)

// suspicion is the evidence that a node's own network is broken.
type suspicion struct {
	// suspectSince is zero unless the node is suspect. lastDoubt is the last time at which at least a quarter of its votes were outvoted.
	suspectSince, lastDoubt time.Time
	// cleared means that an earlier suspicion has ended.
	cleared bool
	// These fields count the node's votes for targets that a majority reaches. Other targets prove nothing about the node.
	agreed, outvoted int
	outvotedHosts    []string // at most suspectHosts
	// idleVotes counts the node's votes for idle targets. They all agree with the other nodes. They need their own counter, because Tick
	// calls tally only for active targets.
	idleVotes int
}

func (s *suspicion) suspect() bool { return !s.suspectSince.IsZero() }

// tally adds the votes for a target to the evidence about its nodes. It uses the reported votes, because those of a suspect don't count.
func (t *targetState) tally() {
	if 2*t.count((*voteState).passes) <= t.size() {
		return
	}
	for _, vote := range t.votes {
		switch node := vote.node; {
		case !node.Ready || vote.reported == check.VoteMissing || vote.failedOffline():
			continue
		case vote.reported != check.VoteFail:
			node.agreed++
		case 2*t.count(vote.contradictedBy) > t.size():
			node.outvoted++
			if len(node.outvotedHosts) < suspectHosts && !slices.Contains(node.outvotedHosts, t.host) {
				node.outvotedHosts = append(node.outvotedHosts, t.host)
			}
		}
	}
}

// contradictedBy reports whether another node has passed at the same time as this vote's node has failed. The times must overlap. Two
// healthy nodes also disagree for a moment when an outage begins or ends, or when one of them has just reconnected.
func (v *voteState) contradictedBy(other *voteState) bool {
	if !other.passes() || v.cause == nil {
		return false
	}
	return !other.cause.Time.Before(v.since) && !v.cause.Time.Before(spec.Later(other.since, other.node.Connected))
}

// judgeNodes decides which nodes are suspect, and resets their counts. It cancels outages last, so the order of the nodes has no effect.
func (t *Table) judgeNodes(now time.Time) {
	var newSuspects []*nodeState
	for _, node := range t.nodes {
		node.agreed += node.idleVotes
		if node.outvoted > 0 && 3*node.outvoted >= node.agreed {
			node.lastDoubt = now
		}
		switch {
		case !node.suspect() && len(node.outvotedHosts) == suspectHosts && node.outvoted >= node.agreed:
			node.suspectSince = now
			t.move(node)
			newSuspects = append(newSuspects, node)
		case node.suspect() && now.Sub(node.lastDoubt) >= clearAfter:
			node.suspectSince = time.Time{}
			node.cleared = true
			t.move(node)
		}
		node.agreed = 0
		node.outvoted = 0
		node.outvotedHosts = nil
	}
	for _, node := range newSuspects {
		t.cancelOutages(node, now)
	}
}

// cancelOutages takes back the recent outages that needed the vote of a new suspect.
func (t *Table) cancelOutages(node *nodeState, now time.Time) {
	for c := range node.checks {
		for _, target := range c.targets {
			vote := target.voteOf(node.Name)
			if vote == nil || !vote.fails() {
				continue
			}
			trustedFailure := func(other *voteState) bool { return other.fails() && !other.node.suspect() }
			recentlyDown := target.current().Verdict == check.Down && now.Sub(target.decided) < cancelWithin
			if recentlyDown && !target.suffices(trustedFailure) {
				t.undoTransition(target)
			}
			t.evaluate(target, now)
		}
	}
}

// Suspects returns the suspect nodes, each with the time at which it became suspect.
func (t *Table) Suspects() map[string]time.Time {
	suspects := map[string]time.Time{}
	for name, node := range t.nodes {
		if node.suspect() {
			suspects[name] = node.suspectSince
		}
	}
	return suspects
}

// InheritSuspect makes a node suspect because an earlier leader found it so. This leader might never reach that result itself, because a
// node needs more evidence to become suspect than to stay suspect. InheritSuspect ignores an unknown node, and a node that this Table has
// already cleared.
func (t *Table) InheritSuspect(name string, now time.Time) {
	if node := t.nodes[name]; node != nil && !node.suspect() && !node.cleared {
		node.suspectSince, node.lastDoubt = now, now
		t.move(node)
	}
}
