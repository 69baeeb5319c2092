package verdict

import (
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/coordinator/uptime/report"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// applyConclusion gives a target its new reason and message. It records a transition if the verdict
// or the pause has changed.
func (t *Table) applyConclusion(target *targetState, next conclusion, now time.Time) {
	if next.reason != target.reason {
		t.publish(target)
	}
	target.reason, target.message = next.reason, next.message
	paused := now.Before(target.pausedUntil())
	was := target.current()
	// Usually no transition is recorded if only the reason changes. There are three exceptions,
	// because alerts depend on them: the reasons of push checks, the reasons that mean that the
	// target may be Down, and a warning that needs another remedy.
	otherRemedy := next.verdict == check.Warning && CauseOf(next.reason) != CauseOf(was.Reason)
	reasonMatters := MayBeDown(next.reason) || MayBeDown(was.Reason) || target.push != nil || otherRemedy
	newReason := next.reason != was.Reason && reasonMatters
	if next.verdict != was.Verdict || paused != was.Paused || newReason {
		t.transition(target, next.verdict, paused, now)
	}
}

// transition records a new verdict, or a change of the pause.
func (t *Table) transition(target *targetState, verdict check.Verdict, paused bool, now time.Time) {
	was := target.current()
	next := check.Transition{Time: now, Verdict: verdict, Reason: target.reason, Message: target.message, Paused: paused}
	hasFailed := verdict == check.Down || target.reason == check.ReasonDependency
	if hasFailed && uptime.IsUp(was.Verdict) && paused == was.Paused {
		next.Time = target.outageStart(now)
	}
	// A transition to Up keeps its votes only if it is a recovery. Most targets are Up from the
	// start, so this saves much memory.
	changesVerdict := !target.past.IsEmpty() && was.Verdict != verdict
	if verdict != check.Up || changesVerdict {
		next.Votes = target.nodeVotes(now)
	}
	dropped := target.past.Append(t.calendar, next, uptime.Window(target.check.Check))
	t.Archive.HoldDropped(report.TargetID(target.id()), dropped)
	if verdict != was.Verdict {
		target.decided = now
	} else {
		// Only the pause or the reason has changed. Clear target.decided, because cancelOutages
		// would otherwise take this transition for the start of an outage and undo it.
		target.decided = time.Time{}
	}
	t.publishRecord(target)
}

// inheritHistory gives a new target the record of the one that it replaces. The verdict starts
// again as Unknown.
func (t *Table) inheritHistory(target, previous *targetState, now time.Time) {
	target.past = previous.past
	target.position = previous.position
	target.storedWaits = previous.storedWaits
	target.storedJob = previous.storedJob
	t.Series.Claim(&target.position)
	target.reason = check.ReasonNoNodes
	target.message = excerpt.Head("the URL was changed from "+previous.url, check.MaxMessage)
	first := check.Transition{
		Time: now, Verdict: check.Unknown, Reason: target.reason, Message: target.message, Paused: now.Before(target.pausedUntil()),
		Votes: target.nodeVotes(now),
	}
	target.past.ChangeURL(t.calendar, previous.url, first, uptime.Window(target.check.Check))
	t.publishRecord(target)
}

// undoTransition removes the last transition, as if it had never been made.
func (t *Table) undoTransition(target *targetState) {
	target.past.Undo(t.calendar)
	target.reason, target.message = target.current().Reason, target.current().Message
	target.decided = time.Time{}
	t.publishRecord(target)
}

// outageStart returns when a new outage began. Usually one more node has just begun to fail, so
// that enough nodes fail to make the target Down. The outage then began with that node's first
// failed attempt. If no vote has changed, the cause is an edit of the check or a change of the
// nodes. The outage then begins now.
func (t *targetState) outageStart(now time.Time) time.Time {
	recent := now
	if t.check.Spec.DependsOn != "" {
		// The verdict may have waited for the dependency, until the first tick after Grace.
		recent = now.Add(-2 * Grace)
	}
	if !t.has(func(vote *voteState) bool { return vote.fails() && !vote.changed.Before(recent) }) {
		return now
	}
	start := now
	for _, vote := range t.votes {
		failedByThen := func(other *voteState) bool { return other.fails() && !other.since.After(vote.since) }
		if vote.fails() && t.suffices(failedByThen) {
			start = spec.Earlier(start, vote.since)
		}
	}
	return start
}
