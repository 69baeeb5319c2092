package verdict

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// Grace is how long a verdict stays unchanged while the evidence for another one is incomplete.
	Grace = time.Minute
	// partialAfter is how long a vote must fail while others pass before the target is Warning.
	partialAfter = time.Minute
)

// conclusion is a verdict with its explanation.
type conclusion struct {
	verdict check.Verdict
	reason  check.Reason
	message string
}

// decide applies the table in docs/reference/verdicts.md. The first row that matches gives the
// verdict.
func (t *Table) decide(target *targetState, now time.Time) conclusion {
	unchanged := conclusion{target.current().Verdict, target.reason, target.message}
	target.updateRetryWait(now)
	failuresSuffice := target.suffices((*voteState).fails)
	passing := target.count((*voteState).passes)
	failing := target.find((*voteState).fails)
	// If the target answers a node, the way to it works. So its dependency is no excuse.
	hasAnswered := target.has((*voteState).failsWithAnswer)
	var dependency *scope
	if !hasAnswered {
		dependency = t.dependencyOf(target.check, target.node)
	}
	target.undecided.update(failing != nil, now)
	target.outvoted.update(failing != nil && passing > 0, now)
	// This wait runs only while row 7 is reached, which starts it again.
	target.firstVote.update(false, now)
	if !uptime.IsUp(unchanged.verdict) {
		target.outvoted.reset()
	}

	// Row 1: the target gives no answer, but all targets of the check that it depends on are Down,
	// so the target is not blamed. The same applies if the attempts have become errored (the nodes
	// could not run them), because a broken uplink often cuts off the name servers too.
	becameErrored := passing == 0 && target.has((*voteState).errored) && !Unjudged(target.current())
	hasProblem := failuresSuffice || becameErrored
	if hasProblem && dependency != nil && dependency.down() {
		target.endWait()
		target.undecided.reset()
		return dependency.excuse()
	}

	// Row 2: enough nodes fail to make the target Down. If the check depends on another check, a
	// new outage without an answer first waits until that check has been probed again.
	if failuresSuffice {
		if t.awaitDependency(target, dependency, now) {
			return unchanged
		}
		target.endWait()
		target.undecided.reset()
		// The first answer ends row 1, while the other votes still have their old reason. The
		// record of the outage must name that answer.
		if target.blamesDependency() && hasAnswered {
			return target.commonest(check.Down, (*voteState).failsWithAnswer)
		}
		return target.commonest(check.Down, (*voteState).fails)
	}

	// Row 3: too few nodes fail so far, but the nodes without a vote could make the target Down.
	// Wait for their votes, but for at most Grace.
	if t.awaitMissingVotes(target, now) {
		return unchanged
	}

	// Row 4: no vote passes.
	if passing == 0 {
		return t.unknown(target, now)
	}

	// Row 5: a node fails, and the only passing node is an outpost. An outpost is not trusted, so
	// its vote alone can't make the target Up.
	if failing != nil && passing == 1 && target.find((*voteState).passes).node.Outpost {
		if target.undecided.total < Grace && !Unjudged(target.current()) {
			return unchanged
		}
		return t.unknown(target, now)
	}

	// Row 6: the target is Warning in two cases. Either some nodes have failed for partialAfter
	// while others passed, or most passing votes have a warning.
	longOutvoted := target.outvoted.total >= partialAfter || target.reason == check.ReasonPartial
	if failing != nil && longOutvoted {
		target.undecided.reset()
		return conclusion{check.Warning, check.ReasonPartial, failing.node.Name + " fails: " + failing.cause.Message}
	}
	if 2*target.count((*voteState).warns) > passing {
		return target.commonest(check.Warning, (*voteState).warns)
	}

	// Row 7: the target is Warning or Unconfirmed, but the vote that caused this is missing, for
	// example after a takeover. Keep the verdict while that vote may still arrive, but for at most
	// Grace.
	doubted := unchanged.verdict == check.Warning || unchanged.reason == check.ReasonUnconfirmed
	if doubted && target.expectsVote(now) {
		target.firstVote.update(true, now)
		if target.firstVote.total < Grace {
			return unchanged
		}
	}

	// Row 8: otherwise.
	return conclusion{verdict: check.Up}
}

// awaitMissingVotes starts, continues or ends the wait for missing votes that could make the target
// Down. It reports whether the target keeps its old verdict for now.
func (t *Table) awaitMissingVotes(target *targetState, now time.Time) bool {
	// Too few votes fail now to make the target Down. Forget that the dependency has passed, so
	// that it is probed again before a later outage (see awaitDependency).
	target.dependencyPassed = time.Time{}
	passing, failing := target.count((*voteState).passes), target.count((*voteState).fails)
	missing := target.size() - passing - failing
	if missing <= 0 || failing+missing < target.quorum() {
		target.endWait()
		return false
	}
	// A target that is already Unknown gains nothing from a wait, and its message should be
	// current.
	staysUnjudged := passing == 0 && Unjudged(target.current())
	return t.wait(target, now) && !staysUnjudged
}

// expectsVote reports whether a node is new to the target or has just reconnected, and has not
// voted yet.
func (t *targetState) expectsVote(now time.Time) bool {
	return t.has(func(vote *voteState) bool {
		isNew := vote.reported == check.VoteMissing && now.Sub(vote.assigned) < Grace
		return isNew || vote.needsRetry()
	})
}

// wait reports whether the target may keep its old verdict and wait for more evidence. At the start
// of a wait, it asks the nodes without a vote to probe now.
func (t *Table) wait(target *targetState, now time.Time) bool {
	if target.waiting.IsZero() {
		target.waiting = now
		t.trigger(target, func(vote *voteState) bool { return vote.effective == check.VoteMissing })
	}
	// The votes of a flapping target could start one wait after another, and so keep the target Up
	// forever. So the total time of these waits is also limited to Grace.
	waitedOften := target.undecided.running && target.undecided.total >= Grace && uptime.IsUp(target.current().Verdict)
	return now.Sub(target.waiting) < Grace && !waitedOften
}

// endWait ends the wait for evidence, so that the next wait gets the full Grace.
func (t *targetState) endWait() { t.waiting, t.dependencyPassed = time.Time{}, time.Time{} }

// awaitDependency reports whether a target with enough failing votes must still wait before it is
// Down. If its check depends on another check, three things must happen in this order: the target
// fails, the dependency passes, and the target fails again. Otherwise a short outage of the
// dependency, such as the uplink, would be recorded as an outage of the target.
func (t *Table) awaitDependency(target *targetState, dependency *scope, now time.Time) bool {
	if dependency == nil || target.current().Verdict == check.Down {
		return false
	}
	if !t.wait(target, now) {
		return false
	}
	if target.dependencyPassed.IsZero() {
		t.probeDependency(target, dependency, now)
		return true
	}
	failedAgain := func(vote *voteState) bool { return vote.fails() && vote.cause.Time.After(target.dependencyPassed) }
	return !target.suffices(failedAgain)
}

// recordAwaitedOutage must run before a vote passes. That pass may end an outage that still waits
// in awaitDependency. The wait may delay the outage, but must not keep it out of the record.
func (t *Table) recordAwaitedOutage(target *targetState, passing *voteState, now time.Time) {
	if target.waiting.IsZero() || !uptime.IsUp(target.current().Verdict) {
		return
	}
	stillFails := func(vote *voteState) bool { return vote.fails() && vote != passing }
	endsOutage := target.suffices((*voteState).fails) && !target.suffices(stillFails)
	dependency := t.dependencyOf(target.check, target.node)
	if !endsOutage || dependency == nil {
		return
	}
	outage := target.commonest(check.Down, (*voteState).fails)
	// A short outage of the uplink may end before its own check is Down.
	if dependency.hasNewFailure(target.outageStart(now)) {
		outage = conclusion{check.Unknown, check.ReasonDependency, "the check " + dependency.check.Name + " has failed at the same time"}
	}
	target.endWait()
	target.undecided.reset()
	t.applyConclusion(target, outage, now)
}

// probeDependency asks the dependency's nodes to probe now, at most once a second. When a target of
// the dependency has passed after this target's failure, it asks this target's failing nodes
// to probe again.
func (t *Table) probeDependency(target *targetState, dependency *scope, now time.Time) {
	// Failures during the wait don't count, or a slow dependency could never catch up with them.
	failed := spec.Earlier(target.lastFailure(), target.waiting)
	// No node can probe a push check, or a check whose attempts are errored. A wait for its pass
	// would delay each outage by Grace.
	if attempts := dependency.attempts(); !attempts.worked.Before(failed) || !attempts.canBeProbed {
		target.dependencyPassed = now
		t.trigger(target, (*voteState).fails)
		return
	}
	t.triggerScope(dependency, lacksPassSince(failed), now)
	// An attempt at the dependency wakes no other target. So this one stays awake, for at most
	// Grace.
	t.wake(target)
}

// lastFailure returns when the latest failed attempt began, among the nodes whose votes fail.
func (t *targetState) lastFailure() (last time.Time) {
	for _, vote := range t.votes {
		if vote.fails() && vote.cause.Time.After(last) {
			last = vote.cause.Time
		}
	}
	return last
}

// commonest returns a verdict with the most frequent reason among the selected votes.
func (t *targetState) commonest(verdict check.Verdict, selected func(*voteState) bool) (best conclusion) {
	most := 0
	for _, vote := range t.votes {
		if !selected(vote) {
			continue
		}
		alike := t.count(func(other *voteState) bool { return selected(other) && other.cause.Reason == vote.cause.Reason })
		if alike > most {
			most = alike
			best = conclusion{verdict, vote.cause.Reason, vote.cause.Message}
		}
	}
	return best
}

// unknown returns the verdict Unknown with its reason and message. It is used when the votes are
// not enough for any other verdict.
func (t *Table) unknown(target *targetState, now time.Time) conclusion {
	explain := func(vote *voteState) string { return vote.node.Name + ": " + vote.missing(target.check, now) }
	switch errored := target.find((*voteState).errored); {
	case t.ScaledIn(target.id()):
		return conclusion{check.Unknown, check.ReasonNoNodes, scalein.TargetMessage}
	case target.has((*voteState).fails):
		return conclusion{check.Unknown, check.ReasonUnconfirmed, target.whyUnconfirmed()}
	case errored != nil:
		return conclusion{check.Unknown, check.ReasonErrored, explain(errored)}
	case len(target.votes) > 0:
		return conclusion{check.Unknown, check.ReasonNoNodes, explain(target.votes[0])}
	}
	return conclusion{check.Unknown, check.ReasonNoNodes, t.whyNoVoter(target)}
}

func (t *targetState) whyUnconfirmed() string {
	failing := t.count((*voteState).fails)
	obstacle := fmt.Sprintf("%d are needed", t.quorum())
	if failing >= t.quorum() {
		obstacle = "they are all in one zone, and another zone was lost with the target or has no result yet"
	}
	if passing := t.find((*voteState).passes); passing != nil {
		obstacle = "the outpost " + passing.node.Name + " passes"
	}
	cause := t.commonest(check.Unknown, (*voteState).fails).message
	return fmt.Sprintf("%d of %d nodes fail, but %s: %s", failing, t.size(), obstacle, cause)
}
