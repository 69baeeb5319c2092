package verdict

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/spec"
)

const (
	// maxTransitions limits the transitions of a record. Only the last explainedTransitions keep their votes and message. A
	// change of the URL keeps its message, which names the previous one.
	maxTransitions, explainedTransitions = 50, 5
	// KeptDays limits the daily counters of a record.
	KeptDays = 90
	// uptimeDays is the number of UTC days, including today, over which CheckTarget.Uptime is computed.
	uptimeDays = 30
	day        = 24 * time.Hour
	// A target is flapping after flapTransitions within flapWindow.
	flapTransitions, flapWindow = 6, 10 * time.Minute
	// maxRecent limits the attempts that are kept for each vote.
	maxRecent = 20
)

// Gap is an interval in which no coordinator ran. It is not measured for any target.
type Gap struct {
	From, To time.Time
	// Unreported is true until the alert about the gap is delivered.
	Unreported bool `json:",omitempty"`
}

// WithGaps returns a target's transitions for people: it was Unknown during each of the latest gaps.
func (t *Table) WithGaps(transitions []spec.CheckTransition) []spec.CheckTransition {
	for _, gap := range t.gaps[max(0, len(t.gaps)-maxTransitions):] {
		next, _ := slices.BinarySearchFunc(transitions, gap.From, func(state spec.CheckTransition, from time.Time) int {
			return cmp.Or(state.Time.Compare(from), -1)
		})
		if next == 0 {
			continue
		}
		added := []spec.CheckTransition{{Time: gap.From, Verdict: spec.CheckUnknown, Message: "monitoring gap: the cluster had no leader"}}
		if next == len(transitions) || transitions[next].Time.After(gap.To) {
			added = append(added, transitions[next-1])
			added[1].Time = gap.To
			added[1].URLChanged = false
		}
		transitions = slices.Concat(transitions[:next], added, transitions[next:])
	}
	return transitions
}

// Flapping reports whether a target has had six transitions in the last ten minutes.
func Flapping(record *spec.TargetRecord, now time.Time) bool {
	transitions := sinceURLChange(record)
	count := len(transitions)
	return count >= flapTransitions && now.Sub(transitions[count-flapTransitions].Time) < flapWindow
}

// current returns the last transition. Before the first one, a target is Unknown.
func (t *targetState) current() spec.CheckTransition {
	if count := len(t.record.Transitions); count > 0 {
		last := t.record.Transitions[count-1]
		last.Verdict = cmp.Or(last.Verdict, spec.CheckUnknown) // the field is optional in the store
		return last
	}
	return spec.CheckTransition{Time: t.record.CreateTime, Verdict: spec.CheckUnknown, Reason: spec.CheckNoNodes, Message: "no result yet"}
}

// transition records a new verdict, or a change of the pause. It replaces the record's slices, because readers share them.
func (t *Table) transition(target *targetState, verdict spec.CheckVerdict, paused bool, now time.Time) {
	was := target.current()
	record := &target.record
	next := spec.CheckTransition{Time: now, Verdict: verdict, Reason: target.reason, Message: target.message, Paused: paused}
	if verdict == spec.CheckDown && up(was.Verdict) && paused == was.Paused {
		next.Time = target.outageStart(now)
	}
	next.Time = later(next.Time, was.Time)
	if len(record.Transitions) > 0 || verdict != spec.CheckUp { // most targets never get a second transition, so this saves much memory
		next.Votes = target.nodeVotes(now)
	}
	record.Days = t.countDays(record.Days, was, next.Time, 1)
	dropped := max(0, len(record.Transitions)+1-maxTransitions)
	if dropped > 0 {
		oldest := record.Transitions[0]
		record.UnsteadySince = cmp.Or(record.UnsteadySince, oldest.Time)
		if oldest.Paused || record.Transitions[1].URLChanged || record.Transitions[1].Time.Sub(oldest.Time) >= SteadyAfter {
			record.UnsteadySince = time.Time{}
		}
	}
	record.Transitions = slices.Concat(record.Transitions[dropped:], []spec.CheckTransition{next})
	if old := len(record.Transitions) - 1 - explainedTransitions; old >= 0 && !record.Transitions[old].URLChanged {
		record.Transitions[old].Votes, record.Transitions[old].Message = nil, ""
	}
	if verdict != was.Verdict {
		target.decided = now
	} else {
		target.decided = time.Time{} // a change of the pause must not be undone
	}
	t.publishRecord(target)
}

// inheritHistory gives a new target the record of the one that it replaces. The verdict starts again as Unknown.
func (t *Table) inheritHistory(target, previous *targetState, now time.Time) {
	target.record = previous.record
	target.record.Target = target.url
	target.reason = spec.CheckNoNodes
	target.message = excerpt.Head("the URL was changed from "+previous.url, spec.MaxCheckMessage)
	t.transition(target, spec.CheckUnknown, now.Before(target.check.pausedUntil), now)
	target.record.Transitions[len(target.record.Transitions)-1].URLChanged = true
}

// sinceURLChange returns the transitions of a record's current URL. Only these may influence its verdict and its alerts.
func sinceURLChange(record *spec.TargetRecord) []spec.CheckTransition {
	for i, transition := range slices.Backward(record.Transitions) {
		if transition.URLChanged {
			return record.Transitions[i:]
		}
	}
	return record.Transitions
}

// rewind moves those times of a record back that are in the future, so that the last one is now. They come from a clock that was ahead,
// and would delay alerts.
func (t *Table) rewind(target *targetState, now time.Time) {
	record := &target.record
	offset := now.Sub(target.current().Time)
	if record.CreateTime.After(now) {
		record.CreateTime = record.CreateTime.Add(offset)
	}
	record.UnsteadySince = time.Time{}
	record.Transitions = slices.Clone(record.Transitions)
	previous := record.CreateTime
	for i := range record.Transitions {
		transition := &record.Transitions[i]
		if transition.Time.After(now) {
			transition.Time = later(previous, transition.Time.Add(offset))
		}
		previous = transition.Time
	}
	target.rewound = now
	t.publishRecord(target)
}

// undoTransition removes the last transition, as if it had never been made.
func (t *Table) undoTransition(target *targetState) {
	undone := target.current()
	record := &target.record
	record.Transitions = record.Transitions[:len(record.Transitions)-1]
	record.Days = t.countDays(record.Days, target.current(), undone.Time, -1)
	target.reason, target.message = target.current().Reason, target.current().Message
	target.decided = time.Time{}
	t.publishRecord(target)
}

// outageStart returns the time of the first failed attempt of the vote that completed the quorum. If the rules or the nodes have changed
// instead of a vote, the outage begins now.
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
			start = earlier(start, vote.since)
		}
	}
	return start
}

// countDays returns a copy of the daily counters, with the time from a transition until end added (sign 1) or taken away (sign -1).
func (t *Table) countDays(days []spec.CheckDay, state spec.CheckTransition, end time.Time, sign time.Duration) []spec.CheckDay {
	first := dayOf(end) - KeptDays + 1
	days = slices.Clone(days)
	for date := max(first, dayOf(state.Time)); date <= dayOf(end); date++ {
		down, notMeasured := t.measure(state, later(state.Time, startOf(date)), earlier(end, startOf(date+1)))
		if down == 0 && notMeasured == 0 {
			continue
		}
		i, found := slices.BinarySearchFunc(days, date, func(counters spec.CheckDay, date int32) int { return int(counters.Day - date) })
		if !found {
			days = slices.Insert(days, i, spec.CheckDay{Day: date})
		}
		days[i].Down += sign * down
		days[i].NotMeasured += sign * notMeasured
	}
	return slices.DeleteFunc(days, func(counters spec.CheckDay) bool {
		empty := counters.Down <= 0 && counters.NotMeasured <= 0
		return empty || counters.Day < first
	})
}

// measure returns the counters for an interval that a target has spent in one state.
func (t *Table) measure(state spec.CheckTransition, from, to time.Time) (down, notMeasured time.Duration) {
	if state.Paused || state.Verdict == spec.CheckUnknown {
		return 0, to.Sub(from)
	}
	for _, gap := range t.gaps {
		overlap := earlier(to, gap.To).Sub(later(from, gap.From))
		notMeasured += max(0, overlap)
	}
	if state.Verdict == spec.CheckDown {
		down = to.Sub(from) - notMeasured
	}
	return down, notMeasured
}

func dayOf(t time.Time) int32      { return int32(t.Unix() / int64(day/time.Second)) }
func startOf(date int32) time.Time { return time.Unix(int64(date)*int64(day/time.Second), 0) }

func earlier(a, b time.Time) time.Time { return slices.MinFunc([]time.Time{a, b}, time.Time.Compare) }
func later(a, b time.Time) time.Time   { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }

// uptime returns 1 − Down ÷ (window − not measured) for the last uptimeDays, or nil if nothing was measured.
func (t *Table) uptime(target *targetState, now time.Time) *float64 {
	first := dayOf(now) - uptimeDays + 1
	measured := now.Sub(later(target.record.CreateTime, startOf(first)))
	var down time.Duration
	for _, counters := range t.countDays(target.record.Days, target.current(), now, 1) {
		if counters.Day >= first {
			measured -= counters.NotMeasured
			down += counters.Down
		}
	}
	if measured <= 0 {
		return nil
	}
	return new(max(0, 1-down.Seconds()/measured.Seconds()))
}

// recentAttempt is a past attempt in 24 bytes.
type recentAttempt struct {
	unixNano int64
	duration time.Duration
	// rest is nil if the next attempt differs only in its times. The garbage collector then has fewer pointers to follow.
	rest *spec.CheckAttempt
}

// remember adds an attempt to the recent ones.
func (v *voteState) remember(attempt *spec.CheckAttempt) {
	if count := len(v.recent); count == 0 {
		v.recent = make([]recentAttempt, 0, maxRecent)
	} else if previous := &v.recent[count-1]; withoutTimes(*previous.rest) == withoutTimes(*attempt) {
		previous.rest = nil
	}
	if len(v.recent) == maxRecent {
		v.recent = slices.Delete(v.recent, 0, 1)
	}
	v.recent = append(v.recent, recentAttempt{attempt.Time.UnixNano(), attempt.Duration, attempt})
}

func withoutTimes(attempt spec.CheckAttempt) spec.CheckAttempt {
	attempt.Time = time.Time{}
	attempt.Duration = 0
	attempt.Phases = spec.CheckPhases{}
	return attempt
}
