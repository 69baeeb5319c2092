package checks

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// extraRetries limits the quick retries that a flaky target gets after it has reached the failure
// threshold.
const extraRetries = 5

// tally turns a node's attempts at one target into a vote, which is the node's result after the
// check's thresholds. The zero value is not valid: the field vote must begin as check.VoteMissing.
type tally struct {
	vote check.Vote
	// since is the time of the first attempt in the series that led to the vote.
	since time.Time
	// last is the latest attempt. cause is the latest attempt whose outcome agrees with the vote.
	last, cause *check.Attempt

	run run
	// passed counts the latest attempts in a row that passed, with or without a warning.
	passed    int32
	flakiness flakiness
}

// run is the latest series of attempts in a row that all have the same kind of result: pass,
// warning or failure.
type run struct {
	vote   check.Vote
	start  time.Time
	length int32
}

// add counts an attempt, and reports whether the target needs a quick retry. An errored attempt
// shows a fault of the node or of the check's settings, so it does not change the node's vote on
// the target.
func (t *tally) add(attempt *check.Attempt, probe *check.Probe) (undecided bool) {
	t.last = attempt
	// Errored attempts are normally left out of the flakiness statistics. The exception is an
	// attempt with lost ICMP echo requests. If the node's own firewall drops such a request, the
	// attempt is errored, but the request still counts as lost.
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

// mayFailByChance reports whether the vote Fail probably comes from a flaky target that has failed
// several times in a row by chance. Such a target gets a quick retry. Without the retry, the vote
// would stay Fail until the next regular attempt.
func (t *tally) mayFailByChance(probe *check.Probe) bool {
	mostlyPasses := t.flakiness.flaky && t.last.FailureRatio < 0.4
	return mostlyPasses && t.vote == check.VoteFail && t.run.length < probe.FailureThreshold+extraRetries
}

// thresholdReached is called when the latest series of attempts (t.run) disagrees with the node's
// current result (t.vote).
// It reports whether the series is long enough to change that result.
func (t *tally) thresholdReached(probe *check.Probe) bool {
	recovered := t.passed >= probe.SuccessThreshold
	switch {
	case t.vote == check.VoteFail && !recovered:
		return false
	case t.last.Reason == check.ReasonFlaky:
		// The warning about a flaky target is already based on many attempts, so it applies at
		// once, without a threshold.
		return true
	case t.run.vote != check.VotePass:
		// Failures and warnings use the same threshold.
		return t.run.length >= probe.FailureThreshold
	case t.vote == check.VoteWarn:
		// Only attempts without a warning may end a warning. So use t.run.length here, because
		// t.passed also counts attempts with a warning.
		return t.run.length >= probe.SuccessThreshold
	}
	return recovered
}

// errored reports whether the latest attempt had the outcome "errored". t.last must not be nil.
func (t *tally) errored() bool { return t.last.Outcome == spec.OutcomeErrored }
