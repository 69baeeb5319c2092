package verdict

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// maxTransitions limits the transitions of a record. Only the last explainedTransitions keep their votes and message.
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
type Gap struct{ From, To time.Time }

// Flapping reports whether a target has had six transitions in the last ten minutes.
func Flapping(r *spec.TargetRecord, now time.Time) bool {
	n := len(r.Transitions)
	return n >= flapTransitions && now.Sub(r.Transitions[n-flapTransitions].Time) < flapWindow
}

// current returns the last transition. Before the first one, a target is Unknown.
func (g *target) current() spec.CheckTransition {
	if n := len(g.record.Transitions); n > 0 {
		last := g.record.Transitions[n-1]
		last.Verdict = cmp.Or(last.Verdict, spec.CheckUnknown) // the field is optional in the store
		return last
	}
	return spec.CheckTransition{Time: g.record.CreateTime, Verdict: spec.CheckUnknown, Reason: spec.CheckNoNodes, Message: "no result yet"}
}

// transition records a new verdict, or a change of the pause. It replaces the record's slices, because readers share them.
func (t *Table) transition(g *target, verdict spec.CheckVerdict, paused bool, now time.Time) {
	was, r := g.current(), &g.record
	next := spec.CheckTransition{Time: now, Verdict: verdict, Reason: g.reason, Message: g.message, Paused: paused}
	if verdict == spec.CheckDown && up(was.Verdict) && paused == was.Paused {
		next.Time = g.outageStart(now)
	}
	next.Time = later(next.Time, was.Time)
	if len(r.Transitions) > 0 || verdict != spec.CheckUp { // most targets never get a second transition, so this saves much memory
		next.Votes = g.nodeVotes(now)
	}
	r.Days = t.countDays(r.Days, was, next.Time, 1)
	r.Transitions = slices.Concat(r.Transitions[max(0, len(r.Transitions)+1-maxTransitions):], []spec.CheckTransition{next})
	if old := len(r.Transitions) - 1 - explainedTransitions; old >= 0 {
		r.Transitions[old].Votes, r.Transitions[old].Message = nil, ""
	}
	if verdict != was.Verdict {
		g.decided = now
	} else {
		g.decided = time.Time{} // a change of the pause must not be undone
	}
	t.changed(g, true)
}

// undoTransition removes the last transition, as if it had never been made.
func (t *Table) undoTransition(g *target) {
	r, undone := &g.record, g.current()
	r.Transitions = r.Transitions[:len(r.Transitions)-1]
	r.Days = t.countDays(r.Days, g.current(), undone.Time, -1)
	g.reason, g.message, g.decided = g.current().Reason, g.current().Message, time.Time{}
	t.changed(g, true)
}

// outageStart returns the time of the first failed attempt of the vote that completed the quorum. If the rules or the nodes have changed
// instead of a vote, the outage begins now.
func (g *target) outageStart(now time.Time) time.Time {
	recent := now
	if g.check.Spec.DependsOn != "" {
		recent = now.Add(-Grace)
	}
	if !slices.ContainsFunc(g.votes, func(v *vote) bool { return v.fails() && !v.changed.Before(recent) }) {
		return now
	}
	for _, v := range g.votes {
		if v.fails() && v.since.Before(now) && g.suffices(func(other *vote) bool { return other.fails() && !other.since.After(v.since) }) {
			now = v.since
		}
	}
	return now
}

// countDays returns a copy of the daily counters, with the time from a transition until end added (sign 1) or taken away (sign -1).
func (t *Table) countDays(days []spec.CheckDay, state spec.CheckTransition, end time.Time, sign time.Duration) []spec.CheckDay {
	first := dayOf(end) - KeptDays + 1
	days = slices.Clone(days)
	for d := max(first, dayOf(state.Time)); d <= dayOf(end); d++ {
		from, to := later(state.Time, startOf(d)), earlier(end, startOf(d+1))
		add := spec.CheckDay{Day: d, NotMeasured: to.Sub(from)}
		if !state.Paused && state.Verdict != spec.CheckUnknown {
			add.NotMeasured = 0
			for _, gap := range t.gaps {
				add.NotMeasured += max(0, earlier(to, gap.To).Sub(later(from, gap.From)))
			}
			if state.Verdict == spec.CheckDown {
				add.Down = to.Sub(from) - add.NotMeasured
			}
		}
		if add == (spec.CheckDay{Day: d}) {
			continue
		}
		i, found := slices.BinarySearchFunc(days, d, func(c spec.CheckDay, d int32) int { return int(c.Day - d) })
		if !found {
			days = slices.Insert(days, i, spec.CheckDay{Day: d})
		}
		days[i].Down, days[i].NotMeasured = days[i].Down+sign*add.Down, days[i].NotMeasured+sign*add.NotMeasured
	}
	return slices.DeleteFunc(days, func(c spec.CheckDay) bool { return c.Day < first || c.Down <= 0 && c.NotMeasured <= 0 })
}

func dayOf(t time.Time) int32   { return int32(t.Unix() / int64(day/time.Second)) }
func startOf(d int32) time.Time { return time.Unix(int64(d)*int64(day/time.Second), 0) }

func earlier(a, b time.Time) time.Time { return slices.MinFunc([]time.Time{a, b}, time.Time.Compare) }
func later(a, b time.Time) time.Time   { return slices.MaxFunc([]time.Time{a, b}, time.Time.Compare) }

// uptime returns 1 − Down ÷ (window − not measured) for the last uptimeDays, or nil if nothing was measured.
func (t *Table) uptime(g *target, now time.Time) *float64 {
	first := dayOf(now) - uptimeDays + 1
	measured, down := now.Sub(later(g.record.CreateTime, startOf(first))), time.Duration(0)
	for _, d := range t.countDays(g.record.Days, g.current(), now, 1) {
		if d.Day >= first {
			measured, down = measured-d.NotMeasured, down+d.Down
		}
	}
	if measured <= 0 {
		return nil
	}
	return new(max(0, 1-down.Seconds()/measured.Seconds()))
}

// recentAttempt is a past attempt in 24 bytes. Attempts that differ only in their times share the rest.
type recentAttempt struct {
	unixNano int64
	duration time.Duration
	rest     *spec.CheckAttempt
}

func (v *vote) remember(a *spec.CheckAttempt) {
	if n := len(v.recent); n == 0 {
		v.recent = make([]recentAttempt, 0, maxRecent)
	} else if like := v.recent[n-1].rest; withoutTimes(*like) == withoutTimes(*a) {
		for i := n - 1; i >= 0 && v.recent[i].rest == like; i-- {
			v.recent[i].rest = a // the vote keeps the new attempt anyway, so the old one can be freed
		}
	}
	if len(v.recent) == maxRecent {
		v.recent = slices.Delete(v.recent, 0, 1)
	}
	v.recent = append(v.recent, recentAttempt{a.Time.UnixNano(), a.Duration, a})
}

func withoutTimes(a spec.CheckAttempt) spec.CheckAttempt {
	a.Time, a.Duration, a.Phases = time.Time{}, 0, spec.CheckPhases{}
	return a
}
