package verdict

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// Grace is how long a verdict stays unchanged while the evidence for another one is incomplete.
	Grace = time.Minute
	// partialAfter is how long a failing vote must be outvoted before the target is Warning.
	partialAfter = time.Minute
	// SteadyAfter is how long a target must be well before its next failure is unrelated to the last one.
	SteadyAfter = 3 * time.Minute
)

// size returns the number of nodes whose votes the target needs. A node that must not reach the target is not one of them.
func (t *targetState) size() int {
	if denied := t.count((*voteState).denied); denied > 0 {
		return min(t.check.size(), len(t.votes)-denied)
	}
	return t.check.size()
}

// quorum returns the number of failing votes that make a target Down.
func (t *targetState) quorum() int {
	size := t.size()
	wanted := cmp.Or(int(t.check.Spec.From.Quorum), size/2+1)
	return max(1, min(wanted, size))
}

// suffices reports whether the selected votes are a quorum. The default quorum must span two zones if another zone could disagree.
func (t *targetState) suffices(selected func(*voteState) bool) bool {
	if t.count(selected) < t.quorum() {
		return false
	}
	if t.check.Spec.From.Quorum != 0 || t.size() < 2 {
		return true
	}
	first := t.find(selected)
	since := first.since
	for _, vote := range t.votes {
		if !selected(vote) {
			continue
		}
		if vote.node.zone != first.node.zone {
			return true
		}
		since = spec.Earlier(since, vote.since)
	}
	return !t.otherZoneCounts(first.node.zone, since)
}

// otherZoneCounts reports whether a failure that one zone has seen since a time needs the vote of another zone. A node that can't probe
// the target does not count, or it would hide every outage. A lost node counts only if it was lost together with the target, because
// that is what a broken uplink of the one zone looks like.
func (t *targetState) otherZoneCounts(zone string, since time.Time) bool {
	// An edit or a restart may have replaced the votes that failed first.
	if t.current().Verdict == check.Unknown && t.lastKnown() != check.Unknown {
		since = spec.Earlier(since, t.verdictSince().Add(-2*Grace))
	}
	if t.undecided.running {
		since = spec.Earlier(since, t.undecided.lastRun.Add(-t.undecided.total))
	}
	for other, lost := range t.check.pool.lost {
		lostTogether := since.Sub(lost) < t.check.voteLifetime()
		if other != zone && lostTogether && t.current().Verdict != check.Down {
			return true
		}
	}
	return t.has(func(vote *voteState) bool {
		if vote.node.zone == zone || !vote.node.available {
			return false
		}
		return !t.unsound(vote.node) || t.failedBeforeSuspectReturned(vote.node)
	})
}

// failedBeforeSuspectReturned reports whether a node is suspect, and a vote fails by an attempt from before that node connected.
//
// When a broken uplink works again, the nodes of the other zones reconnect before the failing nodes make their next attempts. A sound
// node then still has to vote, and that holds the verdict. A suspect has no vote that counts. So its zone must count until the failing
// nodes have tried again, or the old failures would make a healthy target Down.
func (t *targetState) failedBeforeSuspectReturned(node *nodeState) bool {
	if !node.suspect() || t.current().Verdict == check.Down {
		return false
	}
	return t.has(func(vote *voteState) bool { return vote.fails() && vote.cause.Time.Before(node.Connected) })
}

func (t *targetState) count(selected func(*voteState) bool) (total int) {
	for _, vote := range t.votes {
		if selected(vote) {
			total++
		}
	}
	return total
}

// find returns the first selected vote, or nil.
func (t *targetState) find(selected func(*voteState) bool) *voteState {
	if i := slices.IndexFunc(t.votes, selected); i >= 0 {
		return t.votes[i]
	}
	return nil
}

func (t *targetState) has(selected func(*voteState) bool) bool { return t.find(selected) != nil }

func (v *voteState) passes() bool { return v.effective == check.VotePass || v.warns() }
func (v *voteState) warns() bool  { return v.effective == check.VoteWarn }
func (v *voteState) fails() bool  { return v.effective == check.VoteFail }
func (v *voteState) flaky() bool  { return v.warns() && v.cause.Reason == check.ReasonFlaky }

func (v *voteState) errored() bool { return v.last != nil && v.last.Outcome == spec.OutcomeErrored }
func (v *voteState) denied() bool  { return v.errored() && v.last.Reason == check.ReasonDenied }

// failedOffline reports whether the vote fails, but only by attempts that began before the node connected.
func (v *voteState) failedOffline() bool {
	return v.reported == check.VoteFail && v.cause != nil && v.cause.Time.Before(v.node.Connected)
}

// needsRetry reports whether the node has failed offline, and has made no attempt since.
func (v *voteState) needsRetry() bool {
	return v.failedOffline() && v.last.Time.Before(v.node.Connected)
}

// voteLifetime returns how long a vote counts after the node's latest result.
func (c *checkState) voteLifetime() time.Duration {
	return 2*c.Spec.Probe.Period + c.Spec.Probe.Timeout
}

// missing returns why a vote does not count, or "" if it does. A vote that counts always has a cause.
func (v *voteState) missing(check *checkState, now time.Time) string {
	switch {
	case !v.node.Ready:
		return "the node is not Ready"
	case v.node.suspect():
		return "the node is suspect: it fails many targets that other nodes reach"
	case v.failedOffline():
		return "the node has failed only while it was disconnected"
	case v.cause != nil && now.Sub(v.counted.Time) <= check.voteLifetime():
		return ""
	case v.last != v.counted:
		return cmp.Or(v.last.Message, "the attempt is errored")
	case v.cause == nil:
		return "no result yet"
	}
	return "no recent attempt"
}

// conclusion is a verdict with its explanation.
type conclusion struct {
	verdict check.Verdict
	reason  check.Reason
	message string
}

// evaluate updates the votes that count and the verdict of a target.
func (t *Table) evaluate(target *targetState, now time.Time) {
	if target.current().Time.After(now) {
		t.rewind(target, now)
	}
	for _, vote := range target.votes {
		effective := vote.reported
		if vote.missing(target.check, now) != "" {
			effective = check.VoteMissing
		}
		if effective != vote.effective {
			vote.effective, vote.changed = effective, now
			t.publish(target)
		}
	}
	t.trigger(target, (*voteState).needsRetry)
	t.updatePaths(target, now)

	next := t.decide(target, now)
	if next.reason != target.reason {
		t.publish(target)
	}
	target.reason, target.message = next.reason, next.message
	paused := now.Before(target.check.pausedUntil)
	was := target.current()
	otherDoubt := next.reason != was.Reason && (MayBeDown(next.reason) || MayBeDown(was.Reason) || target.push != nil)
	if next.verdict != was.Verdict || paused != was.Paused || otherDoubt {
		t.transition(target, next.verdict, paused, now)
	}
	t.updateActive(target)
}

// decide applies the table in docs/checks.md. The first row that matches gives the verdict.
func (t *Table) decide(target *targetState, now time.Time) conclusion {
	if target.push != nil {
		return t.decidePush(target, now)
	}
	unchanged := conclusion{target.current().Verdict, target.reason, target.message}
	failuresSuffice := target.suffices((*voteState).fails)
	passing := target.count((*voteState).passes)
	failing := target.find((*voteState).fails)
	dependency := t.dependencyOf(target.check)
	target.undecided.update(failing != nil, now)
	target.outvoted.update(failing != nil && passing > 0, now)
	if !up(unchanged.verdict) {
		target.outvoted.total = 0
	}

	// Row 1: the failing votes suffice or the attempts have become errored, but all targets of the dependency are Down.
	// A broken uplink often cuts off the name servers too.
	becameErrored := passing == 0 && target.has((*voteState).errored) && !Unjudged(target.current())
	if (failuresSuffice || becameErrored) && dependency != nil && dependency.down() {
		target.endWait()
		target.undecided.total = 0
		return conclusion{check.Unknown, check.ReasonDependency, "the check " + dependency.Name + " is Down"}
	}

	// Row 2: the failing votes suffice. A new outage first waits for evidence about the dependency.
	if failuresSuffice {
		if t.awaitDependency(target, dependency, now) {
			return unchanged
		}
		target.endWait()
		target.undecided.total = 0
		return target.commonest(check.Down, (*voteState).fails)
	}

	// Row 3: the failing and the missing votes together are a quorum, for less than Grace.
	if t.awaitMissingVotes(target, now) {
		return unchanged
	}

	// Row 4: no vote passes.
	if passing == 0 {
		return target.unknown(now)
	}

	// Row 5: a vote fails, and only one outpost passes. An outpost is not trusted, so it can't clear a target alone.
	if failing != nil && passing == 1 && target.find((*voteState).passes).node.Outpost {
		if target.undecided.total < Grace && !Unjudged(target.current()) {
			return unchanged
		}
		return target.unknown(now)
	}

	// Row 6: failing votes have been outvoted for partialAfter, or most passing votes have a warning.
	longOutvoted := target.outvoted.total >= partialAfter || target.reason == check.ReasonPartial
	if failing != nil && longOutvoted {
		target.undecided.total = 0
		return conclusion{check.Warning, check.ReasonPartial, failing.node.Name + " fails: " + failing.cause.Message}
	}
	if 2*target.count((*voteState).warns) > passing {
		return target.commonest(check.Warning, (*voteState).warns)
	}

	// Row 7: the target is Warning or Unconfirmed, and the vote that caused this may still arrive, for example after a takeover.
	doubted := unchanged.verdict == check.Warning || unchanged.reason == check.ReasonUnconfirmed
	if doubted && target.expectsVote(now) {
		return unchanged
	}

	// Row 8: otherwise.
	return conclusion{verdict: check.Up}
}

// awaitMissingVotes starts, continues or ends the wait for votes that could complete a quorum. It reports whether the verdict is held.
func (t *Table) awaitMissingVotes(target *targetState, now time.Time) bool {
	target.dependencyPassed = time.Time{} // the next quorum needs new evidence
	passing, failing := target.count((*voteState).passes), target.count((*voteState).fails)
	missing := target.size() - passing - failing
	if missing <= 0 || failing+missing < target.quorum() {
		target.endWait()
		return false
	}
	staysUnjudged := passing == 0 && Unjudged(target.current()) // its explanation must not wait
	return t.wait(target, now) && !staysUnjudged
}

// expectsVote reports whether a node is new to the target or has just reconnected, and has not voted yet.
func (t *targetState) expectsVote(now time.Time) bool {
	return t.has(func(vote *voteState) bool {
		isNew := vote.reported == check.VoteMissing && now.Sub(vote.assigned) < Grace
		return isNew || vote.needsRetry()
	})
}

// wait reports whether the target may still wait for evidence. At the start of a wait, it triggers the nodes without a vote.
func (t *Table) wait(target *targetState, now time.Time) bool {
	if target.waiting.IsZero() {
		target.waiting = now
		t.trigger(target, func(vote *voteState) bool { return vote.effective == check.VoteMissing })
	}
	waitedOften := target.undecided.running && target.undecided.total >= Grace && up(target.current().Verdict)
	return now.Sub(target.waiting) < Grace && !waitedOften
}

// endWait gives the next wait its full time.
func (t *targetState) endWait() { t.waiting, t.dependencyPassed = time.Time{}, time.Time{} }

// dependencyOf returns the check that dependsOn names, or nil.
func (t *Table) dependencyOf(check *checkState) *checkState {
	return t.checks[spec.ObjectName{Namespace: check.Namespace, Name: check.Spec.DependsOn}]
}

// awaitDependency reports whether a target whose failing votes suffice must wait before it is Down. The order of the evidence matters:
// the target failed, then the dependency passed, and then the target failed again. Otherwise a short outage of the uplink would count
// against the target.
func (t *Table) awaitDependency(target *targetState, dependency *checkState, now time.Time) bool {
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

// probeDependency triggers the dependency until one of its targets has passed after this target failed. Then it triggers this target.
func (t *Table) probeDependency(target *targetState, dependency *checkState, now time.Time) {
	failed := target.lastFailure()
	unproven := func(vote *voteState) bool {
		return !vote.passes() || vote.counted.Outcome == spec.OutcomeFailure || vote.counted.Time.Before(failed)
	}
	works := func(other *targetState) bool {
		return other.count(unproven) < len(other.votes) && !other.suffices(unproven)
	}
	switch {
	case slices.ContainsFunc(dependency.targets, works):
		target.dependencyPassed = now
		t.trigger(target, (*voteState).fails)
	case now.Sub(dependency.triggered) >= time.Second:
		dependency.triggered = now
		for _, other := range dependency.targets {
			t.trigger(other, unproven)
		}
	}
}

// lastFailure returns the start of the latest attempt behind a failing vote.
func (t *targetState) lastFailure() (last time.Time) {
	for _, vote := range t.votes {
		if vote.fails() && vote.cause.Time.After(last) {
			last = vote.cause.Time
		}
	}
	return last
}

// down reports whether all targets are Down, or fail together with their own dependency.
func (c *checkState) down() bool {
	return !slices.ContainsFunc(c.targets, func(target *targetState) bool {
		return target.current().Verdict != check.Down && target.reason != check.ReasonDependency
	})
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

// unknown explains a target whose votes suffice for no verdict.
func (t *targetState) unknown(now time.Time) conclusion {
	explain := func(vote *voteState) string { return vote.node.Name + ": " + vote.missing(t.check, now) }
	switch errored := t.find((*voteState).errored); {
	case t.has((*voteState).fails):
		return conclusion{check.Unknown, check.ReasonUnconfirmed, t.whyUnconfirmed()}
	case errored != nil:
		return conclusion{check.Unknown, check.ReasonErrored, explain(errored)}
	case len(t.votes) > 0:
		return conclusion{check.Unknown, check.ReasonNoNodes, explain(t.votes[0])}
	}
	return conclusion{check.Unknown, check.ReasonNoNodes, t.check.whyNoNodes()}
}

func (t *targetState) whyUnconfirmed() string {
	failing := t.count((*voteState).fails)
	obstacle := fmt.Sprintf("%d are needed", t.quorum())
	if failing >= t.quorum() {
		obstacle = "they are all in one zone, and another zone was lost with the target or has no vote yet"
	}
	if passing := t.find((*voteState).passes); passing != nil {
		obstacle = "the outpost " + passing.node.Name + " passes"
	}
	cause := t.commonest(check.Unknown, (*voteState).fails).message
	return fmt.Sprintf("%d of %d nodes fail, but %s: %s", failing, t.size(), obstacle, cause)
}

func (c *checkState) whyNoNodes() string {
	if c.pool.lacksTrust {
		return "only outposts could probe the check, and they get a check with a Secret only with from.secretsOnOutposts"
	}
	message := c.WhyNoNode()
	if c.pool.lacksUpgrade {
		message += "; agents of an older build don't know the check's settings, so upgrade them"
	}
	return message
}

// stopwatch adds up the time in which a condition holds, so that a flapping target can't restart a wait. It begins again at zero
// after a break of SteadyAfter.
type stopwatch struct {
	total   time.Duration
	running bool
	// lastRun is the latest time at which the condition held.
	lastRun time.Time
}

func (s *stopwatch) update(holds bool, now time.Time) {
	if !holds && !s.running {
		return
	}
	if elapsed := now.Sub(s.lastRun); elapsed >= SteadyAfter {
		s.total = 0
	} else if s.running {
		s.total += elapsed
	}
	s.running = holds
	s.lastRun = now
}

func up(verdict check.Verdict) bool {
	return verdict == check.Up || verdict == check.Warning
}
