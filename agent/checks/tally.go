package checks

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// extraRetries limits the additional quick retries that a flaky target gets after its vote has changed to Fail.
const extraRetries = 5

// tally turns a node's attempts at one target into its vote. The zero value is not valid: vote must begin as check.VoteMissing.
type tally struct {
	vote check.Vote
	// since is the time of the first attempt in the series that led to the vote.
	since time.Time
	// last is the latest attempt, and cause is the latest one that agrees with the vote.
	last, cause *check.Attempt

	run run
	// passed counts the latest attempts in a row that passed, with or without a warning.
	passed    int32
	flakiness flakiness
}

// run is the latest series of attempts that imply the same vote.
type run struct {
	vote   check.Vote
	start  time.Time
	length int32
}

// add counts an attempt, and reports whether the vote needs a quick retry. An errored attempt changes no vote.
func (t *tally) add(attempt *check.Attempt, probe *check.Probe) (undecided bool) {
	t.last = attempt
	// If the node's own firewall drops an echo request, the attempt is errored. The request still counts as lost.
	if !t.errored() || attempt.LostRequests > 0 {
		t.flakiness.judge(attempt, probe)
	}
	if t.errored() {
		return false
	}

	implied := check.VoteOf(attempt.Outcome)
	if implied != t.run.vote {
		t.run = run{vote: implied, start: attempt.Time}
	}
	t.run.length++
	if implied == check.VoteFail {
		t.passed = 0
	} else {
		t.passed++
	}

	if implied != t.vote {
		if !t.thresholdReached(probe) {
			return true
		}
		t.vote, t.since = implied, t.run.start
	}
	t.cause = attempt
	return t.mayFailByChance(probe)
}

// mayFailByChance reports whether the vote Fail probably comes from a flaky target that has failed several times in a row by chance. Such
// a target gets a quick retry. Without it, the vote would stay for a whole period.
func (t *tally) mayFailByChance(probe *check.Probe) bool {
	mostlyPasses := t.flakiness.flaky && t.last.FailureRatio < 0.4
	return mostlyPasses && t.vote == check.VoteFail && t.run.length < probe.FailureThreshold+extraRetries
}

// thresholdReached is called when the current run disagrees with the vote. It reports whether the run is long enough to replace the vote.
func (t *tally) thresholdReached(probe *check.Probe) bool {
	recovered := t.passed >= probe.SuccessThreshold
	switch {
	case t.vote == check.VoteFail && !recovered:
		return false
	case t.last.Reason == check.ReasonFlaky:
		// This warning is already based on many attempts, so it needs no threshold.
		return true
	case t.run.vote != check.VotePass:
		// Failures and warnings use the same threshold.
		return t.run.length >= probe.FailureThreshold
	case t.vote == check.VoteWarn:
		// t.passed also counts warnings, but only successes end a warning.
		return t.run.length >= probe.SuccessThreshold
	}
	return recovered
}

// errored reports whether the latest attempt was errored. There must be one.
func (t *tally) errored() bool { return t.last.Outcome == spec.OutcomeErrored }
