package verdict

import (
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/deadline"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// BatchSize limits the evaluations in one hold of the caller's lock, to about half a millisecond.
// In a large outage, a list waits for one batch before each of its hundreds of reads.
const BatchSize = 32

// Observe applies a node's report and returns its target. It reports false and does nothing if the
// node does not probe that target.
func (t *Table) Observe(node string, report check.VoteReport, now time.Time) (TargetID, bool) {
	target := t.handles[report.Handle]
	if target == nil || target.voteOf(node) == nil {
		return TargetID{}, false
	}
	vote := target.voteOf(node)
	wasErrored, wasFailing := vote.errored(), vote.reportsFailure()
	wasVote := vote.reported
	repeatsSuccess := vote.last != nil && vote.last.Outcome == spec.OutcomeSuccess && report.Attempt.Outcome == spec.OutcomeSuccess
	probe := &target.check.Spec.Probe
	if vote.node.Outpost {
		report.Since = spec.Later(report.Since, vote.earliestSince(report.Vote, probe, now))
	}
	if report.Vote == check.VotePass || report.Vote == check.VoteWarn {
		t.recordAwaitedOutage(target, vote, now)
	}
	vote.apply(report, len(target.votes))
	target.check.attempts = nil
	// The target's first attempt gives it a slot (a position in the latency history), which changes
	// its record. Store the record now, unless it has no transition yet. In that case, the slot is
	// stored with the first transition.
	if vote.measures(report) && t.Series.Add(&target.position, report.Attempt, now) && !target.past.IsEmpty() {
		t.publishRecord(target)
	}
	// A node with errored attempts gets another node as a substitute, so the nodes must be chosen
	// again.
	if vote.errored() != wasErrored && !target.isPair() {
		t.unsettledTargets[target] = true
	}
	// The vote has begun or ceased to fail. Ask the nodes that disagree to probe now, so that the
	// verdict follows quickly.
	if vote.reportsFailure() != wasFailing && vote.spendTrigger(probe.Period, now) {
		t.trigger(target, func(other *voteState) bool { return other.reportsFailure() != vote.reportsFailure() })
	}
	// A node has no vote after its start. Neither that nor its first vote is a change.
	hasChanged := vote.reported != wasVote && wasVote != check.VoteMissing && vote.reported != check.VoteMissing
	if target.isPair() && hasChanged {
		target.check.noteChange(node, vote.reported, now)
		t.unfinishedPairs[target.check] = true
	}
	if !repeatsSuccess || !t.onlyRenewed(target, vote, now) {
		t.evaluate(now, target)
	}
	return target.id(), true
}

// Tick applies the passage of time. It replaces unready nodes, ends the waits for missing votes,
// and decides which nodes are suspect (seem to have a broken network). Call it about once per
// second.
func (t *Table) Tick(now time.Time) {
	t.BeginTick(now)
	for more := true; more; {
		more = t.ContinueTick(now)
	}
}

// BeginTick and ContinueTick are the parts of Tick. All targets may be due at once, so the caller
// may release its lock and call other methods between them.
func (t *Table) BeginTick(now time.Time) {
	t.tickPairs()
	t.Reassign(now)
	t.Series.Tick(now)
	t.due = t.takeDue(now)
	t.ticked = now.Round(0)
}

// ContinueTick evaluates up to BatchSize due targets, and reports whether it must be called again.
func (t *Table) ContinueTick(now time.Time) (more bool) {
	size := min(len(t.due), BatchSize)
	batch := slices.DeleteFunc(t.due[:size], t.isRemoved)
	t.due = t.due[size:]
	t.evaluate(now, batch...)
	for _, target := range batch {
		t.publishStart(target, now)
	}
	if len(t.due) > 0 {
		return true
	}
	t.judgeNodes(now)
	t.dropQueryFailures()
	t.Reassign(now)
	return false
}

// evaluate brings the verdicts of targets up to date. It updates the counters last, so a verdict
// does not depend on whether its dependency is earlier in the same batch.
func (t *Table) evaluate(now time.Time, targets ...*targetState) {
	for _, target := range targets {
		t.judge(target, now)
	}
	for _, target := range targets {
		t.recount(target)
		target.section.summary = nil
	}
}

// judge runs the steps that the package comment lists.
func (t *Table) judge(target *targetState, now time.Time) {
	if id := target.id(); !t.touched[id] {
		t.touched[id] = false
	}
	if target.current().Time.After(now) {
		target.past.Rewind(t.calendar, now)
		target.rewound = now
		t.publishRecord(target)
	}
	t.updateVotes(target, now)
	pathsDue := t.updatePaths(target, now)
	if target.push != nil {
		t.applyConclusion(target, t.decidePush(target, now), now)
	} else {
		t.applyConclusion(target, t.decide(target, now), now)
		t.storeWaits(target, now)
		t.updateReady(target)
	}
	t.deadlines.Set(target, deadline.Next(now, pathsDue, target.nextDeadline(now)))
}

// updateVotes decides which of the reported votes count. If a node has failed only while it was
// disconnected, updateVotes asks it to probe again now.
func (t *Table) updateVotes(target *targetState, now time.Time) {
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
}
