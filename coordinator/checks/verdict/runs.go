package verdict

import (
	"iter"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// FailedJobs returns the targets of push checks that have pending failures, whatever their verdict is now.
func (t *Table) FailedJobs() iter.Seq[*Facts] {
	return func(yield func(*Facts) bool) {
		for _, targets := range t.tokenUsers {
			owner := targets[0]
			if owner.push.job.Record().PendingFailures > 0 && !yield(t.factsOf(owner)) {
				return
			}
		}
	}
}

// Failures returns the failed and overdue runs of a push check that its alert counts, or that wait for an alert. It returns the zero
// value for any other target.
func (t *Table) Failures(id TargetID) push.Failures {
	if target := t.target(id); target != nil && target.push != nil {
		return target.push.job.PendingFailures()
	}
	return push.Failures{}
}

// CloseFailures clears the pending failures of a push check, because the alert that counted them has ended. The change is stored at
// once, or the next leader would begin that alert again.
func (t *Table) CloseFailures(id TargetID) {
	target := t.target(id)
	target.push.job.ClearFailures()
	target.push.alertHasEnded = true
	t.storeJob(target)
}

// TakeAlertEnd reports whether CloseFailures was called for a push check since the last call of TakeAlertEnd.
func (t *Table) TakeAlertEnd(id TargetID) bool {
	job := t.target(id).push
	hasEnded := job.alertHasEnded
	job.alertHasEnded = false
	return hasEnded
}

// IgnoreFailures clears the pending failures of a push check, because they need no alert. That can happen with each ping, so the change
// is stored only within the job's budget of writes.
func (t *Table) IgnoreFailures(id TargetID) {
	target := t.target(id)
	target.push.job.ClearFailures()
	t.setActive(target, true)
}

// pausedAt reports whether a target was paused at a time that its transitions cover.
func (t *targetState) pausedAt(when time.Time) bool {
	for _, transition := range slices.Backward(t.record.Transitions) {
		if !transition.Time.After(when) {
			return transition.Paused
		}
	}
	return false
}

// pauseStart returns when the pause of the last transition began.
func (t *targetState) pauseStart() (start time.Time) {
	for _, transition := range slices.Backward(t.record.Transitions) {
		if !transition.Paused {
			break
		}
		start = transition.Time
	}
	return start
}

// takeBack removes a time in which a job was wrongly Late from the target's transitions, its uptime and its outages.
func (t *Table) takeBack(target *targetState, refuted push.Refutation, now time.Time) {
	record := &target.record
	t.countTransitions(record, -1)
	var kept []check.Transition
	afterRemoval := false
	for i, state := range record.Transitions {
		end := now
		if i+1 < len(record.Transitions) {
			end = record.Transitions[i+1].Time
		}
		// The transition comes a moment after its deadline, and both ends of a short outage may have the same time.
		wrong := state.Reason == check.ReasonLate && !state.Time.Before(refuted.From) && !state.Time.After(refuted.To)
		if wrong && !state.Paused {
			t.shortenOutage(record, state, spec.Earlier(end, refuted.To), end)
		}
		if wrong && !end.After(refuted.To) {
			afterRemoval = true
			continue
		}
		if wrong {
			state.Time = refuted.To
		}
		repeatsPrevious := afterRemoval && len(kept) > 0 && sameState(kept[len(kept)-1], state)
		if !repeatsPrevious {
			kept = append(kept, state)
		}
		afterRemoval = false
	}
	record.Transitions = kept
	t.countTransitions(record, 1)
	t.publishRecord(target)
}

func sameState(a, b check.Transition) bool {
	return a.Verdict == b.Verdict && a.Reason == b.Reason && a.Paused == b.Paused && !b.URLChanged
}

// countTransitions adds the time between the first and the last transition to the days and the months. With sign -1, it subtracts it.
func (t *Table) countTransitions(record *check.TargetRecord, sign time.Duration) {
	for i := 1; i < len(record.Transitions); i++ {
		record.Days = t.countDays(record.Days, record.Transitions[i-1], record.Transitions[i].Time, sign)
		t.countMonths(record, record.Transitions[:i], record.Transitions[i].Time, int32(sign))
	}
}

// shortenOutage removes the beginning of a Down state from the row of outages that includes it. The state lasts until end, and now
// begins at start. A state that has not ended has no row yet.
func (t *Table) shortenOutage(record *check.TargetRecord, state check.Transition, start, end time.Time) {
	i := slices.IndexFunc(record.Outages, func(row check.Outage) bool {
		return !state.Time.Before(row.StartTime) && !end.After(row.EndTime)
	})
	if i < 0 {
		return
	}
	record.Outages = slices.Clone(record.Outages)
	row := &record.Outages[i]
	down, _ := measure(t.gaps, state, state.Time, start)
	row.Duration -= down
	if row.StartTime.Equal(state.Time) {
		row.StartTime = start
	}
	if !start.Before(end) {
		row.Count = max(1, row.Count-1)
	}
	if row.Duration <= 0 {
		record.Outages = slices.Delete(record.Outages, i, i+1)
	}
}
