package verdict

import "github.com/musterhq/muster/internal/model/check"

// Some rules are about many targets. They read counters in the Table, in a check or in a node, so
// they need no scan. Each target and each vote remembers what it has added to these counters.

// share is what a target adds to the counters. The zero value adds nothing.
type share struct {
	verdict check.Verdict
	// excused means that the target is Unknown because its dependency is down.
	excused bool
	// failsQuery and serves are only for a ready endpoint. serves means that a vote passes.
	failsQuery, serves bool
}

// verdictShare returns the part of a target's share that is known before it has nodes.
func (t *targetState) verdictShare() share {
	return share{verdict: t.current().Verdict, excused: t.blamesDependency()}
}

// recount brings the counters up to date after a change of a target.
func (t *Table) recount(target *targetState) {
	next := target.verdictShare()
	next.failsQuery = target.ready && target.failsInside(queryFailure)
	next.serves = target.ready && target.has((*voteState).passes)
	t.setShare(target, next)
	for _, vote := range target.votes {
		vote.setScore(target.scoreOf(vote), target.host)
	}
	if c := target.check; c.queryFailures > 0 && c.serving > 0 {
		t.mixedQueries[c] = true
	}
}

func (t *Table) setShare(target *targetState, next share) {
	if next == target.share {
		return
	}
	// Add first, so that a scope with one target is not deleted in between.
	t.addShare(target, next, 1)
	t.addShare(target, target.share, -1)
	target.share = next
}

// addShare adds a share to the counters if sign is 1, and subtracts it if sign is -1.
func (t *Table) addShare(target *targetState, s share, sign int) {
	if s == (share{}) {
		return
	}
	addCount(t.verdicts, s.verdict, sign)
	if s.failsQuery {
		target.check.queryFailures += sign
	}
	if s.serves {
		target.check.serving += sign
	}
	t.addToScope(target.check, noNode, s, sign)
	if target.isPair() {
		t.addToScope(target.check, target.node, s, sign)
	}
}

// addCount changes a counter, and deletes it at zero.
func addCount[K comparable](counts map[K]int, key K, delta int) {
	counts[key] += delta
	if counts[key] == 0 {
		delete(counts, key)
	}
}
