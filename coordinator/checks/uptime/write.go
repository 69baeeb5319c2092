package uptime

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Append ends the current state, and begins the next one. If next.Time is before the last transition, the time of that transition
// replaces it. window is the result of Window for the target's check.
//
// If the list of outages is full, Append drops the oldest one. It returns that outage for the reports, in one part for each month.
func (p *Past) Append(cal Calendar, next check.Transition, window time.Duration) (dropped []check.Outage) {
	p.push(cal, next)
	if oldest, wasFull := p.dropOutage(); wasFull {
		dropped = p.cutByMonth(cal, oldest)
	}
	if len(p.transitions) > MaxTransitions {
		p.dropTransitions(cal.Gaps, window)
	}
	dropExplanations(p.transitions)
	return dropped
}

// push adds a transition, and counts the state that it ends.
func (p *Past) push(cal Calendar, next check.Transition) {
	ended := p.Current()
	next.Time = spec.Later(next.Time, ended.Time)
	p.days = cal.countDays(p.days, ended, next.Time, 1)
	p.countMonths(cal, p.transitions, next.Time, 1)
	p.addOutage(cal, next.Time)
	p.transitions = slices.Concat(p.transitions, []check.Transition{next})
}

// Undo removes the last transition, as if it had never been made. Call it at most once after each Append.
func (p *Past) Undo(cal Calendar) {
	end := p.Current().Time
	p.transitions = p.transitions[:len(p.transitions)-1]
	p.days = cal.countDays(p.days, p.Current(), end, -1)
	p.countMonths(cal, p.transitions, end, -1)
}

// ChangeURL is like Append, for the first state of a target that has replaced the one with previousURL. The months begin again, because
// reports count the previous target like any other that was removed.
func (p *Past) ChangeURL(cal Calendar, previousURL string, first check.Transition, window time.Duration) {
	p.earlier = nil
	p.months, p.monthsSince = nil, first.Time
	p.Append(cal, first, window)
	p.transitions[len(p.transitions)-1].URLChanged = true
	p.outages = slices.Clone(p.outages)
	for i, outage := range p.outages {
		if outage.PreviousTarget == "" {
			p.outages[i].PreviousTarget = excerpt.Truncate(previousURL, MaxOutageText)
		}
	}
}

// Annotate replaces those fields of the last transition that no counter depends on. The Past must not be empty.
func (p *Past) Annotate(votes []check.NodeVote, notifyTime time.Time) {
	p.transitions = slices.Clone(p.transitions)
	current := &p.transitions[len(p.transitions)-1]
	current.Votes = votes
	current.NotifyTime = notifyTime
}

// Shift follows a step of the wall clock. All times move by step, so no duration changes. cal is the Calendar after the step.
func (p *Past) Shift(cal Calendar, step time.Duration) {
	if step != 0 {
		p.move(check.MoveBy(step))
	}
	p.alignMonths(cal)
}

// Rewind corrects a Past whose last transition is in the future. Such times would delay alerts. They come from a clock that was ahead
// by an unknown amount, under an older build or before a restore. Rewind moves all future times back by the same amount, so that the last
// transition is now.
func (p *Past) Rewind(cal Calendar, now time.Time) {
	ahead := p.Current().Time.Sub(now)
	p.countKnownMonths(cal, -1)
	p.move(func(at time.Time) time.Time {
		if !at.After(now) {
			return at
		}
		return spec.Earlier(at.Add(-ahead), now)
	})
	// The times that were not in the future have stayed, so restore the order.
	previous := p.createTime
	for i := range p.transitions {
		previous = spec.Later(previous, p.transitions[i].Time)
		p.transitions[i].Time = previous
	}
	for i := range p.outages {
		outage := &p.outages[i]
		outage.StartTime = spec.Earlier(outage.StartTime, outage.EndTime.Add(-outage.Duration))
	}
	p.countKnownMonths(cal, 1)
}

// TakeBack removes a time in which a job was wrongly Late from the target's transitions, its uptime and its outages.
func (p *Past) TakeBack(cal Calendar, from, to, now time.Time) {
	p.countTransitions(cal, -1)
	var kept []check.Transition
	afterRemoval := false
	for i, state := range p.transitions {
		end := now
		if i+1 < len(p.transitions) {
			end = p.transitions[i+1].Time
		}
		// The transition comes a moment after its deadline, and both ends of a short outage may have the same time.
		wrong := state.Reason == check.ReasonLate && !state.Time.Before(from) && !state.Time.After(to)
		if wrong && !state.Paused {
			p.shortenOutage(cal, state, spec.Earlier(end, to), end)
		}
		if wrong && !end.After(to) {
			afterRemoval = true
			continue
		}
		if wrong {
			state.Time = to
		}
		repeatsPrevious := afterRemoval && len(kept) > 0 && sameState(kept[len(kept)-1], state)
		if !repeatsPrevious {
			kept = append(kept, state)
		}
		afterRemoval = false
	}
	p.transitions = kept
	p.countTransitions(cal, 1)
}

func sameState(a, b check.Transition) bool {
	return a.Verdict == b.Verdict && a.Reason == b.Reason && a.Paused == b.Paused && !b.URLChanged
}

// countTransitions adds the time between the first and the last transition to the days and the months. With sign -1, it subtracts it.
func (p *Past) countTransitions(cal Calendar, sign time.Duration) {
	for i := 1; i < len(p.transitions); i++ {
		p.days = cal.countDays(p.days, p.transitions[i-1], p.transitions[i].Time, sign)
		p.countMonths(cal, p.transitions[:i], p.transitions[i].Time, int32(sign))
	}
}

// shortenOutage removes the beginning of a Down state from the row of outages that includes it. The state lasts until end, and now
// begins at start. A state that has not ended has no row yet.
func (p *Past) shortenOutage(cal Calendar, state check.Transition, start, end time.Time) {
	i := slices.IndexFunc(p.outages, func(row check.Outage) bool {
		return !state.Time.Before(row.StartTime) && !end.After(row.EndTime)
	})
	if i < 0 {
		return
	}
	p.outages = slices.Clone(p.outages)
	row := &p.outages[i]
	down, _ := measure(cal.Gaps, state, state.Time, start)
	row.Duration -= down
	if row.StartTime.Equal(state.Time) {
		row.StartTime = start
	}
	if !start.Before(end) {
		row.Count = max(1, row.Count-1)
	}
	if row.Duration <= 0 {
		p.outages = slices.Delete(p.outages, i, i+1)
	}
}
