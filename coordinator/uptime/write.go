package uptime

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Append ends the current state, and begins the next one. If next.Time is before the last
// transition, the time of that transition replaces it. window is the result of Window for the
// target's check.
//
// If the list of outages is full, Append drops the oldest one. It returns that outage for the
// reports, in one part for each month.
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

// ChangeURL is like Append, for the first state of a target that has replaced the one with
// previousURL. The months begin again, because reports count the previous target like any other
// that was removed.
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

// Annotate replaces those fields of the last transition that no counter depends on. The Past must
// not be empty.
func (p *Past) Annotate(votes []check.NodeVote, notifyTime time.Time) {
	p.transitions = slices.Clone(p.transitions)
	current := &p.transitions[len(p.transitions)-1]
	current.Votes = votes
	current.NotifyTime = notifyTime
}

// Shift follows a step of the wall clock. All times move by step, so no duration changes. cal is
// the Calendar after the step.
func (p *Past) Shift(cal Calendar, step time.Duration) {
	if step != 0 {
		p.move(check.MoveBy(step))
	}
	p.alignMonths(cal)
}

// Undo removes the last transition, as if it had never been made. Call it at most once after each
// Append.
func (p *Past) Undo(cal Calendar) { p.truncate(cal, len(p.transitions)-1) }

// TakeBack removes the time between from and to, in which a job was wrongly Late. The state before
// it lasts longer instead. The time of a previous URL stays, because reports have counted it. So
// does the time before a dropped transition.
func (p *Past) TakeBack(cal Calendar, from, to, now time.Time) {
	// The transition comes a moment after its deadline, and both ends of a short outage may have
	// the same time.
	isWrong := func(state check.Transition) bool {
		return state.Reason == check.ReasonLate && !state.Time.Before(from) && !state.Time.After(to)
	}
	old := *p
	first := max(p.uncorrectableCount(), len(p.transitions)-len(p.sinceURLChange()))
	for first < len(old.transitions) && !isWrong(old.transitions[first]) {
		first++
	}
	p.truncate(cal, first)
	afterRemoval := false
	for i := first; i < len(old.transitions); i++ {
		state := old.transitions[i]
		end := now
		if i+1 < len(old.transitions) {
			end = old.transitions[i+1].Time
		}
		if isWrong(state) && !end.After(to) {
			afterRemoval = true
			continue
		}
		if isWrong(state) {
			state.Time = to
		}
		repeatsPrevious := afterRemoval && sameState(p.Current(), state)
		if !repeatsPrevious {
			p.push(cal, state)
		}
		afterRemoval = false
	}
	p.restoreOutageTexts(old.outages)
}

func sameState(a, b check.Transition) bool {
	return a.Verdict == b.Verdict && a.Reason == b.Reason && a.Paused == b.Paused
}

// Rewind corrects a Past whose last transition is in the future. Such times would delay alerts.
// They come from a clock that was ahead by an unknown amount, for example before a restore. Rewind
// moves all future times back by the same amount, so that the last transition is now. The other
// times stay, and no time moves back past a transition that stays.
func (p *Past) Rewind(cal Calendar, now time.Time) {
	ahead := p.Current().Time.Sub(now)
	first := slices.IndexFunc(p.transitions, func(state check.Transition) bool { return state.Time.After(now) })
	var earliest time.Time
	if first > 0 {
		earliest = p.transitions[first-1].Time
	} else if !p.createTime.After(now) {
		earliest = p.createTime
	}
	back := func(at time.Time) time.Time {
		if !at.After(now) {
			return at
		}
		return spec.Earlier(spec.Later(at.Add(-ahead), earliest), now)
	}
	moved := *p
	moved.move(back)

	first = max(first, p.uncorrectableCount())
	p.truncate(cal, first)
	p.move(back)
	// The outages of final transitions keep their downtime, so they may have to begin earlier.
	for i, outage := range p.outages {
		p.outages[i].StartTime = spec.Earlier(outage.StartTime, outage.EndTime.Add(-outage.Duration))
	}
	for _, state := range moved.transitions[first:] {
		p.push(cal, state)
		// The outages of the previous URL need their mark now, or they would merge with later ones.
		if state.URLChanged {
			p.restoreOutageTexts(moved.outages)
		}
	}
	p.restoreOutageTexts(moved.outages)
	p.dropNegativeCounts()
}

// dropNegativeCounts sets negative counters to 0, so that they hide no later outage. The gaps in
// the future are lost, so Rewind can subtract time that was never counted.
func (p *Past) dropNegativeCounts() {
	p.days = slices.Clone(p.days)
	for i := range p.days {
		day := &p.days[i]
		day.Down = max(0, day.Down)
		day.NotMeasured = max(0, day.NotMeasured)
	}
	p.months = slices.Clone(p.months)
	for i := range p.months {
		month := &p.months[i]
		month.Outages = max(0, month.Outages)
		month.Down = max(0, month.Down)
		month.Paused = max(0, month.Paused)
		month.Unknown = max(0, month.Unknown)
		month.DependencyDown = max(0, month.DependencyDown)
	}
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

// truncate is the reverse of push. It removes transitions from the end until count are left, which
// must be at least uncorrectableCount.
// Every correction truncates the Past to its first wrong transition, and pushes the right ones. So
// all summaries change together.
func (p *Past) truncate(cal Calendar, count int) {
	for len(p.transitions) > count {
		end := p.Current().Time
		p.transitions = p.transitions[:len(p.transitions)-1]
		p.days = cal.countDays(p.days, p.Current(), end, -1)
		p.countMonths(cal, p.transitions, end, -1)
		p.subtractOutage(cal, end)
	}
}

// uncorrectableCount returns how many of the oldest transitions can't be corrected, because a state
// before them may have been dropped.
func (p *Past) uncorrectableCount() int {
	return min(len(p.transitions), len(p.transitions)+1-len(p.knownTransitions()))
}
