package checks

import (
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// tally turns a node's attempts at one target into its vote. The zero value is not valid: vote must begin as spec.VoteMissing.
type tally struct {
	vote spec.Vote
	// since is the time of the first attempt in the series that led to the vote.
	since time.Time
	// last is the latest attempt, and cause is the latest one that agrees with the vote.
	last, cause *spec.CheckAttempt

	// The latest run attempts in a row imply the vote next. The first of them was at runStart.
	next     spec.Vote
	run      int32
	runStart time.Time
	// passed counts the latest attempts in a row that passed, with or without a warning.
	passed int32
}

// add counts an attempt, and reports whether it differs from the resulting vote. An errored attempt changes nothing.
func (t *tally) add(a *spec.CheckAttempt, p *spec.CheckProbe) (undecided bool) {
	t.last = a
	next := a.Outcome.Vote()
	if next == spec.VoteMissing {
		return false
	}
	if next != t.next {
		t.next, t.run, t.runStart = next, 0, a.Time
	}
	if t.run, t.passed = t.run+1, t.passed+1; next == spec.VoteFail {
		t.passed = 0
	}
	reached := t.run >= p.FailureThreshold && (t.vote != spec.VoteFail || t.passed >= p.SuccessThreshold)
	if next == spec.VotePass {
		reached = t.run >= p.SuccessThreshold || t.vote != spec.VoteWarn && t.passed >= p.SuccessThreshold
	}
	if reached && next != t.vote {
		t.vote, t.since = next, t.runStart
	}
	if next == t.vote {
		t.cause = a
	}
	return next != t.vote
}
