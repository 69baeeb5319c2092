package verdict

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxTransitions limits the transitions (changes of the verdict or the pause) in a record. explainedTransitions is the number of latest
	// transitions that keep their votes and their message; see dropExplanations.
	maxTransitions, explainedTransitions = 50, 5
	// recentTransitions is the number of latest transitions that dropTransitions never touches, because the alert rules read them.
	recentTransitions = 10
	// uptimeDays is the number of UTC days, including today, over which CheckTarget.Uptime is computed.
	uptimeDays = 30
)

// Gap is an interval in which no coordinator ran. It counts as neither uptime nor downtime of any target.
type Gap struct {
	From time.Time `json:"From"`
	To   time.Time `json:"To"`
	// Unreported is true until the alert about the gap is delivered.
	Unreported bool `json:"Unreported,omitempty"`
}

// withGaps returns a target's transitions as users see them. It inserts the verdict Unknown for each of the latest gaps.
func withGaps(transitions []check.Transition, gaps []Gap) []check.Transition {
	// Remove the spare capacity, so that Insert copies the slice and leaves the record unchanged.
	transitions = slices.Clip(transitions)
	for _, gap := range gaps[max(0, len(gaps)-maxTransitions):] {
		next, _ := slices.BinarySearchFunc(transitions, gap.From, func(state check.Transition, from time.Time) int {
			if state.Time.After(from) {
				return 1
			}
			return -1
		})
		if next == 0 {
			continue
		}
		added := []check.Transition{{Time: gap.From, Verdict: check.Unknown, Message: "monitoring gap: the cluster had no leader"}}
		if next == len(transitions) || transitions[next].Time.After(gap.To) {
			added = append(added, transitions[next-1])
			added[1].Time = gap.To
			added[1].URLChanged = false
		}
		transitions = slices.Insert(transitions, next, added...)
	}
	return transitions
}

func changesOnlyPause(transitions []check.Transition, i int) bool {
	return i > 0 && transitions[i].Paused != transitions[i-1].Paused && transitions[i].Verdict == transitions[i-1].Verdict
}

// applyConclusion gives a target its new reason and message. It records a transition if the verdict or the pause has changed.
func (t *Table) applyConclusion(target *targetState, next conclusion, now time.Time) {
	if next.reason != target.reason {
		t.publish(target)
	}
	target.reason, target.message = next.reason, next.message
	paused := now.Before(target.pausedUntil())
	was := target.current()
	// Usually no transition is recorded if only the reason changes. There are three exceptions, because alerts depend on them: the reasons
	// of push checks, the reasons that mean that the target may be Down, and a warning that needs another remedy.
	otherRemedy := next.verdict == check.Warning && CauseOf(next.reason) != CauseOf(was.Reason)
	reasonMatters := MayBeDown(next.reason) || MayBeDown(was.Reason) || target.push != nil || otherRemedy
	newReason := next.reason != was.Reason && reasonMatters
	if next.verdict != was.Verdict || paused != was.Paused || newReason {
		t.transition(target, next.verdict, paused, now)
	}
}

// transition records a new verdict, or a change of the pause. It replaces the record's slices, because readers share them.
func (t *Table) transition(target *targetState, verdict check.Verdict, paused bool, now time.Time) {
	was := target.current()
	record := &target.record
	next := check.Transition{Time: now, Verdict: verdict, Reason: target.reason, Message: target.message, Paused: paused}
	if verdict == check.Down && up(was.Verdict) && paused == was.Paused {
		next.Time = target.outageStart(now)
	}
	next.Time = spec.Later(next.Time, was.Time)
	// A transition to Up keeps its votes only if it is a recovery. Most targets are Up from the start, so this saves much memory.
	changesVerdict := len(record.Transitions) > 0 && was.Verdict != verdict
	if verdict != check.Up || changesVerdict {
		next.Votes = target.nodeVotes(now)
	}
	record.Days = t.countDays(record.Days, was, next.Time, 1)
	t.countMonths(record, record.Transitions, next.Time, 1)
	addOutage(record, record.Transitions, next.Time, t.gaps)
	if oldest, dropped := dropOutage(record); dropped {
		t.keepOutage(target, oldest)
	}
	record.Transitions = slices.Concat(record.Transitions, []check.Transition{next})
	if len(record.Transitions) > maxTransitions {
		dropTransitions(record, t.gaps, Window(target.check.Check))
	}
	dropExplanations(record.Transitions)
	if verdict != was.Verdict {
		target.decided = now
	} else {
		// Only the pause or the reason has changed. Clear target.decided, because cancelOutages would otherwise take this
		// transition for the start of an outage and undo it.
		target.decided = time.Time{}
	}
	t.publishRecord(target)
}

// dropTransitions removes one or two old transitions from a full record. It prefers those of pauses, so that a nightly
// maintenance does not push out the outages. The parameter window is the result of Window for the record's check.
func dropTransitions(record *check.TargetRecord, gaps []Gap, window time.Duration) {
	all := record.Transitions
	isBeforeWindow := func(i int) bool {
		return Timeline{Transitions: all[i:], gaps: gaps}.length(all[len(all)-1].Time) >= window
	}
	drop := func(i, count int) {
		record.TransitionsSince = spec.Later(record.TransitionsSince, all[i+1].Time)
		record.Transitions = slices.Delete(all, i, i+count)
	}
	for i := 1; i < len(all)-recentTransitions; i++ {
		switch before, after := all[i-1], all[i+1]; {
		case !all[i].Paused || all[i].URLChanged:
		case before.Paused:
			// The verdict has changed during a pause.
			drop(i, 1)
			return
		case !after.Paused && !after.URLChanged && after.Verdict == before.Verdict && isBeforeWindow(i+1):
			// The verdict is the same before and after the pause, so its start and its end can both go. The pause then looks like
			// watched time, so it must be too old to matter for the target's bad time.
			drop(i, 2)
			return
		}
	}
	// No pause can be removed, so remove the oldest transition.
	record.Earlier = sumUpOldest(record, gaps, window)
	drop(0, 1)
}

// dropExplanations removes the votes and the message from old transitions, to save space. Three groups of transitions keep them: the
// latest explainedTransitions, the latest explainedTransitions among those that do not involve a pause, and all changes of the URL. The
// message of such a change names the previous URL.
func dropExplanations(transitions []check.Transition) {
	unrelated := 0
	for i, transition := range slices.Backward(transitions) {
		keep := transition.URLChanged || i >= len(transitions)-explainedTransitions
		if !transition.Paused && !changesOnlyPause(transitions, i) {
			unrelated++
			keep = keep || unrelated <= explainedTransitions
		}
		if !keep {
			transitions[i].Votes, transitions[i].Message = nil, ""
		}
	}
}

// inheritHistory gives a new target the record of the one that it replaces. The verdict starts again as Unknown.
func (t *Table) inheritHistory(target, previous *targetState, now time.Time) {
	target.record = previous.record
	target.record.Target = target.url
	target.record.Earlier = nil
	// The months so far stay with the previous target, which is removed like any other.
	target.record.Months, target.record.MonthsSince = nil, now
	target.position = previous.position
	target.storedWaits = previous.storedWaits
	target.storedJob = previous.storedJob
	t.Series.Claim(&target.position)
	target.reason = check.ReasonNoNodes
	target.message = excerpt.Head("the URL was changed from "+previous.url, check.MaxMessage)
	t.transition(target, check.Unknown, now.Before(target.pausedUntil()), now)
	target.record.Transitions[len(target.record.Transitions)-1].URLChanged = true
	target.record.Outages = slices.Clone(target.record.Outages)
	for i, outage := range target.record.Outages {
		if outage.PreviousTarget == "" {
			target.record.Outages[i].PreviousTarget = excerpt.Truncate(previous.url, maxOutageText)
		}
	}
}

// undoTransition removes the last transition, as if it had never been made.
func (t *Table) undoTransition(target *targetState) {
	undone := target.current()
	record := &target.record
	record.Transitions = record.Transitions[:len(record.Transitions)-1]
	record.Days = t.countDays(record.Days, target.current(), undone.Time, -1)
	t.countMonths(record, record.Transitions, undone.Time, -1)
	target.reason, target.message = target.current().Reason, target.current().Message
	target.decided = time.Time{}
	t.publishRecord(target)
}

// outageStart returns when a new outage began. Usually one more node has just begun to fail, so that enough nodes fail to make the target
// Down. The outage then began with that node's first failed attempt. If no vote has changed, the cause is an edit of the check or a change
// of the nodes. The outage then begins now.
func (t *targetState) outageStart(now time.Time) time.Time {
	recent := now
	if t.check.Spec.DependsOn != "" { // the verdict may have waited for the dependency
		recent = now.Add(-Grace)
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

// countDays returns a copy of the daily counters of downtime and unmeasured time. It counts the interval from state.Time to end, which the
// target has spent in that state. With sign 1 the interval is added, and with sign -1 it is subtracted. The days are those of steady time.
func (t *Table) countDays(days []check.DaySummary, state check.Transition, end time.Time, sign time.Duration) []check.DaySummary {
	return t.countDaysAt(t.offset, days, state, end, sign)
}

// countDaysAt is like countDays, for days that begin at the given offset from the wall clock's midnight.
func (t *Table) countDaysAt(offset time.Duration, days []check.DaySummary, state check.Transition, end time.Time,
	sign time.Duration) []check.DaySummary {
	last := dayOf(end.Add(-offset))
	first := last - check.KeptDays + 1
	days = slices.Clone(days)
	for date := max(first, dayOf(state.Time.Add(-offset))); date <= last; date++ {
		midnight := startOf(date).Add(offset)
		down, notMeasured := measure(t.gaps, state, spec.Later(state.Time, midnight), spec.Earlier(end, midnight.Add(spec.Day)))
		if down == 0 && notMeasured == 0 {
			continue
		}
		i, found := slices.BinarySearchFunc(days, date, func(counters check.DaySummary, date int32) int { return int(counters.Day - date) })
		if !found {
			days = slices.Insert(days, i, check.DaySummary{Day: date})
		}
		days[i].Down += sign * down
		days[i].NotMeasured += sign * notMeasured
	}
	return slices.DeleteFunc(days, func(counters check.DaySummary) bool {
		empty := counters.Down <= 0 && counters.NotMeasured <= 0
		return empty || counters.Day < first
	})
}

// measure returns the downtime and the unmeasured time of an interval that a target has spent in one state. Gaps are not measured.
func measure(gaps []Gap, state check.Transition, from, to time.Time) (down, notMeasured time.Duration) {
	if !state.Measured() {
		return 0, to.Sub(from)
	}
	notMeasured = timeInGaps(gaps, from, to)
	if state.Verdict == check.Down {
		down = to.Sub(from) - notMeasured
	}
	return down, notMeasured
}

// timeInGaps returns the part of an interval in which no coordinator ran.
func timeInGaps(gaps []Gap, from, to time.Time) (total time.Duration) {
	first, _ := slices.BinarySearchFunc(gaps, from, func(gap Gap, from time.Time) int { return gap.To.Compare(from) })
	for _, gap := range gaps[first:] {
		if gap.From.After(to) {
			break
		}
		total += spec.Overlap(from, to, gap.From, gap.To)
	}
	return total
}

func dayOf(t time.Time) int32      { return int32(t.Unix() / int64(spec.Day/time.Second)) }
func startOf(date int32) time.Time { return time.Unix(int64(date)*int64(spec.Day/time.Second), 0) }
