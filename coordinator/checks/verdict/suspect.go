package verdict

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// suspectHosts is the number of different hosts at which a node must fail, while most other
	// nodes reach them, before the node is suspect.
	// The votes of a suspect node don't count, because its own network seems broken. With fewer
	// hosts, the cause may be a single bad route.
	suspectHosts = 5
	// clearAfter is how long a suspect must agree with the other nodes before its votes count
	// again.
	clearAfter = Grace
	// cancelWithin is the maximum age of an outage that cancelOutages removes. It does so when a
	// node whose vote caused the outage turns out to have a broken network.
	cancelWithin = time.Minute
)

// suspicion is the evidence that a node's own network is broken.
type suspicion struct {
	// lastDoubt is the last time at which the node failed at a quarter or more of the targets that
	// most nodes reach.
	lastDoubt time.Time
	// cleared is true if the node was suspect earlier, and this Table has ended that suspicion.
	cleared bool
	// agreed and outvoted count only targets that most nodes reach, because other targets prove
	// nothing about this node. agreed is the number of those targets that this node reaches too.
	// outvoted is the number at which it fails.
	agreed, outvoted int
	// outvotedHosts divides outvoted by the targets' hosts.
	outvotedHosts map[string]int
}

// score is what one vote proves about its node.
type score int8

const (
	provesNothing score = iota
	agrees
	isOutvoted
)

// setScore replaces the vote's part of its node's counters. host is that of the target.
func (v *voteState) setScore(next score, host string) {
	if next != v.score {
		v.node.addScore(v.score, host, -1)
		v.node.addScore(next, host, 1)
		v.score = next
	}
}

func (s *suspicion) addScore(score score, host string, sign int) {
	switch score {
	case provesNothing:
	case agrees:
		s.agreed += sign
	case isOutvoted:
		s.outvoted += sign
		addCount(s.outvotedHosts, host, sign)
	}
}

// scoreOf returns whether a vote agrees with a passing majority. It uses the vote as the node has
// reported it.
// The effective vote of a suspect node is always missing, and could never show that the node has
// recovered.
//
// A pair has no other node to compare with, so it counts neither for nor against its node.
func (t *targetState) scoreOf(vote *voteState) score {
	switch {
	case t.isPair() || 2*t.count((*voteState).passes) <= t.size():
		return provesNothing
	case !vote.node.Ready || vote.reported == check.VoteMissing || vote.failedOffline():
		return provesNothing
	case vote.reported != check.VoteFail:
		return agrees
	case 2*t.count(vote.contradictedBy) > t.size():
		return isOutvoted
	}
	return provesNothing
}

// contradictedBy reports whether another node has passed at the same time as this vote's node has
// failed. The times must overlap. Two healthy nodes also disagree for a moment when an outage
// begins or ends, or when one of them has just reconnected.
func (v *voteState) contradictedBy(other *voteState) bool {
	if !other.passes() || v.cause == nil {
		return false
	}
	return !other.cause.Time.Before(v.since) && !v.cause.Time.Before(spec.Later(other.since, other.node.Connected))
}

// judgeNodes decides which nodes are suspect (seem to have a broken network).
// It cancels the outages that new suspects have caused only after all nodes are judged,
// so the order of the nodes has no effect.
func (t *Table) judgeNodes(now time.Time) {
	var newSuspects []*nodeState
	for _, node := range t.nodes {
		if node.outvoted > 0 && 3*node.outvoted >= node.agreed {
			node.lastDoubt = now
		}
		switch {
		case !node.Suspect() && len(node.outvotedHosts) >= suspectHosts && node.outvoted >= node.agreed:
			t.fleet.SetSuspect(node.Candidate, now)
			newSuspects = append(newSuspects, node)
		case node.Suspect() && now.Sub(node.lastDoubt) >= clearAfter:
			t.fleet.SetSuspect(node.Candidate, time.Time{})
			node.cleared = true
		}
	}
	for _, node := range newSuspects {
		t.cancelOutages(node, now)
	}
}

// cancelOutages is called when a node has become suspect, so that its votes no longer count. It
// undoes each recent outage that has too few failing votes without the suspect nodes.
func (t *Table) cancelOutages(node *nodeState, now time.Time) {
	for _, target := range slices.SortedFunc(maps.Keys(node.targets), compareHandles) {
		// The votes of pairs still count.
		if target.isPair() || !target.voteOf(node.Name).fails() {
			continue
		}
		trustedFailure := func(other *voteState) bool { return other.fails() && !other.node.Suspect() }
		recentlyDown := target.current().Verdict == check.Down && now.Sub(target.decided) < cancelWithin
		if recentlyDown && !target.suffices(trustedFailure) {
			t.undoTransition(target)
		}
		t.evaluate(now, target)
	}
}

// Suspects returns the nodes whose votes don't count because their own network seems broken. The
// value is when the node became suspect.
func (t *Table) Suspects() map[string]time.Time {
	suspects := map[string]time.Time{}
	for name, node := range t.nodes {
		if node.Suspect() {
			suspects[name] = node.SuspectSince
		}
	}
	return suspects
}

// Agreement returns for how long a suspect node has agreed with the other nodes again, in steps of
// 10 s and up to 50 s. It returns 0 for any other node.
func (t *Table) Agreement(name string, now time.Time) time.Duration {
	if node := t.nodes[name]; node != nil && node.Suspect() {
		return progress(now.Sub(node.lastDoubt))
	}
	return 0
}

// InheritSuspect marks a node as suspect (its votes don't count) because an earlier leader did so.
// This leader might never reach that result itself, because a node needs more evidence to become
// suspect than to stay suspect. InheritSuspect ignores an unknown node, and a node whose suspicion
// this Table has already ended.
//
// The parameter agreed is the last result of Agreement under the earlier leader.
func (t *Table) InheritSuspect(name string, agreed time.Duration, now time.Time) {
	if node := t.nodes[name]; node != nil && !node.Suspect() && !node.cleared {
		t.fleet.SetSuspect(node.Candidate, now)
		node.lastDoubt = now.Add(-agreed)
		t.wakeTargetsOf(node)
	}
}
