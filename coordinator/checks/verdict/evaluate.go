package verdict

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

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
	probe := &target.check.Spec.Probe
	if vote.node.Outpost {
		report.Since = spec.Later(report.Since, vote.earliestSince(report.Vote, probe, now))
	}
	if report.Vote == check.VotePass || report.Vote == check.VoteWarn {
		t.recordAwaitedOutage(target, vote, now)
	}
	vote.apply(report, len(target.votes))
	// The target's first attempt gives it a slot (a position in the latency history), which changes
	// its record. Store the record now, unless it has no transition yet. In that case, the slot is
	// stored with the first transition.
	if vote.measures(report) && t.Series.Add(&target.position, report.Attempt, now) && !target.past.IsEmpty() {
		t.publishRecord(target)
	}
	// A node with errored attempts gets another node as a substitute, so the nodes must be chosen
	// again.
	if vote.errored() != wasErrored && !target.isPair() {
		target.unsettled = true
		t.unsettled[target.check.Key()] = target.check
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
	}
	// Fast path: most reports only repeat the node's vote for a target that is steadily Up (idle).
	// They need no evaluation.
	onlyRenewed := vote.reported == vote.effective && vote.missing(target.check, target.check.idleUntil) == ""
	if !onlyRenewed || t.active[target] || target.check.due(t.ticked, now) {
		t.evaluate(target, now)
	}
	return target.id(), true
}

// Tick applies the passage of time. It replaces unready nodes, ends the waits for missing votes,
// and decides which nodes are suspect (seem to have a broken network). Call it about once per
// second.
func (t *Table) Tick(now time.Time) {
	t.tickPairs()
	t.Reassign(now)
	t.Series.Tick(now)
	t.activateDue(now)
	for target := range t.active {
		t.evaluate(target, now)
		t.publishStart(target, now)
		if t.active[target] {
			target.scoreNodes()
		}
	}
	t.judgeNodes(now)
	t.dropQueryFailures()
	t.Reassign(now)
}

// evaluate brings the verdict of a target up to date. The package comment lists its steps.
func (t *Table) evaluate(target *targetState, now time.Time) {
	if target.current().Time.After(now) {
		target.past.Rewind(t.calendar, now)
		target.rewound = now
		t.publishRecord(target)
	}
	t.updateVotes(target, now)
	t.updatePaths(target, now)
	if target.push != nil {
		t.applyConclusion(target, t.decidePush(target, now), now)
	} else {
		t.applyConclusion(target, t.decide(target, now), now)
		t.storeWaits(target, now)
		t.updateReady(target)
	}
	t.updateActive(target)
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
