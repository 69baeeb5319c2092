package verdict

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Observe applies a node's report and returns its target. It reports false and does nothing if the node does not probe that target.
func (t *Table) Observe(node string, report check.VoteReport, now time.Time) (TargetID, bool) {
	target := t.handles[report.Handle]
	if target == nil || target.voteOf(node) == nil {
		return TargetID{}, false
	}
	vote := target.voteOf(node)
	wasErrored, wasFailing := vote.errored(), vote.reportsFailure()
	probe := &target.check.Spec.Probe
	if vote.node.Outpost {
		report.Since = spec.Later(report.Since, vote.earliestSince(report.Vote, probe, now))
	}
	vote.apply(report, len(target.votes))
	if vote.measures(report) && t.Series.Add(&target.record, report.Attempt, now) && len(target.record.Transitions) > 0 {
		t.publishRecord(target) // otherwise the first transition stores the slot
	}
	if vote.errored() != wasErrored {
		target.unsettled = true
		t.unsettled[target.check.Key()] = target.check
	}
	if vote.reportsFailure() != wasFailing && vote.spendTrigger(probe.Period, now) {
		t.trigger(target, func(other *voteState) bool { return other.reportsFailure() != vote.reportsFailure() })
	}
	onlyRenewed := vote.reported == vote.effective && vote.missing(target.check, target.check.idleUntil) == ""
	if !onlyRenewed || t.active[target] || target.check.due(t.ticked, now) {
		t.evaluate(target, now)
	}
	return target.id(), true
}

// Tick applies the passage of time: it replaces nodes, ends waits and updates the suspects. Call it about once per second.
func (t *Table) Tick(now time.Time) {
	t.Reassign(now)
	t.Series.Tick(now)
	t.activateDue(now)
	for target := range t.active {
		t.evaluate(target, now)
		if t.active[target] {
			target.tally()
		}
	}
	t.judgeNodes(now)
	t.Reassign(now)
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
