package verdict

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/deadline"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Tick evaluates only the targets that are awake, whatever their verdict. Three events wake a
// target:
//
//   - An input changes: its check, a node, a trace, its dependency, its token, or the clock.
//   - It is published or triggered. A new state is an input of the next evaluation, and a request
//     for an attempt is repeated until the attempt arrives.
//   - Its deadline is due. Each rule that compares a time with now needs an entry in nextDeadline.
//
// Reports and pings need no Tick, because they evaluate their target at once.

// wake makes the next Tick evaluate the targets. It ignores removed ones.
func (t *Table) wake(targets ...*targetState) {
	for _, target := range targets {
		if !t.isRemoved(target) {
			t.awake[target] = true
		}
	}
}

func (t *Table) isRemoved(target *targetState) bool { return t.handles[target.handle] != target }

// WakeAll makes the next Tick evaluate all targets. The Table notices all changes by itself, so
// that changes no result. Simulations use it to prove that.
func (t *Table) WakeAll() {
	for _, target := range t.handles {
		t.awake[target] = true
	}
}

// Missed evaluates the targets that a Tick would skip now. It returns those that have changed by
// that, or have needed an earlier deadline. Simulations use it to prove that there are none. It
// leaves the deadlines and the result of TakeTouched as they are, so it hides no later fault.
func (t *Table) Missed(now time.Time) (missed []TargetID) {
	touched := t.TakeTouched()
	t.wakeDependents()
	for _, target := range t.handles {
		planned := t.deadlines.Get(target)
		isDue := !planned.IsZero() && !planned.After(now)
		if isDue || t.awake[target] {
			continue
		}
		t.judge(target, now)
		needed := deadline.Next(now, planned, t.deadlines.Get(target))
		if t.awake[target] || !needed.Equal(planned) {
			missed = append(missed, target.id())
		}
		t.deadlines.Set(target, planned)
	}
	t.touched = touched
	return missed
}

// wakeTargetsOf wakes the targets that a node probes, and also the pairs that it can't probe.
func (t *Table) wakeTargetsOf(node *nodeState) {
	maps.Copy(t.awake, node.targets)
	for _, c := range t.eachNodeChecks {
		t.wake(c.targetsOn(node.Name)...)
	}
}

// takeDue returns the targets that the current Tick must evaluate.
func (t *Table) takeDue(now time.Time) []*targetState {
	if clockSetBack := now.Before(t.ticked); clockSetBack {
		t.WakeAll()
	}
	t.wakeDependents()
	t.wake(t.deadlines.TakeDue(now)...)
	due := slices.SortedFunc(maps.Keys(t.awake), compareHandles)
	// A cleared map would keep the size of the largest outage, and each Tick would scan it.
	t.awake = map[*targetState]bool{}
	return due
}

func compareHandles(a, b *targetState) int { return cmp.Compare(a.handle, b.handle) }

// nextDeadline returns the earliest time at which an evaluation with the same inputs may have
// another result, or zero. Package paths has the deadlines of traces.
func (t *targetState) nextDeadline(now time.Time) time.Time {
	next := deadline.Next(now, t.check.pausedUntil, t.check.absence.until)
	if t.push != nil {
		return deadline.Next(now, next, t.push.job.NextChange(*t.storedJob, now))
	}
	for _, vote := range t.votes {
		if vote.counted != nil {
			next = deadline.Next(now, next, vote.counted.Time.Add(t.check.voteLifetime()))
		}
		if vote.reported == check.VoteMissing {
			next = deadline.Next(now, next, vote.assigned.Add(Grace)) // see expectsVote
		}
	}
	if !t.hasRecord {
		next = deadline.Next(now, next, spec.Later(now, t.past.CreateTime().Add(Grace))) // see publishStart
	}
	return deadline.Next(now, next, t.nextStepOfWaits(now))
}

// isHealthy reports whether a target is Up, and all its votes pass.
func (t *targetState) isHealthy() bool {
	return len(t.votes) > 0 && t.count((*voteState).passes) == len(t.votes) && t.current().Verdict == check.Up
}

// onlyRenewed reports whether a report that has just been applied needs no evaluation. That is true
// for most reports: they repeat the vote for a healthy target, and last until its deadline.
func (t *Table) onlyRenewed(target *targetState, vote *voteState, now time.Time) bool {
	// While a query fails at other endpoints, the time of a pass matters; see dropQueryFailures.
	if !target.isHealthy() || t.awake[target] || target.check.queryFailures > 0 {
		return false
	}
	next := t.deadlines.Get(target)
	return vote.reported == vote.effective && now.Before(next) && vote.missing(target.check, next) == ""
}
