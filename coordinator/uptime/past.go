package uptime

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// Past is the history of one target, in wall time. check.TargetRecord explains its fields.
//
// An operation replaces the slices that it changes. So a copy of a Past is a snapshot, and so is
// each result of its methods. Those results share slices with the Past, which must not be modified.
type Past struct {
	createTime time.Time

	transitions []check.Transition
	earlier     []check.WatchedTime
	outages     []check.Outage
	days        []check.DaySummary
	months      []check.MonthSummary

	transitionsSince, outagesSince, monthsSince time.Time
	monthsOffset                                time.Duration
}

// New returns the Past of a target that is added now.
func New(cal Calendar, now time.Time) Past {
	return Past{createTime: now, monthsSince: now, monthsOffset: cal.Offset}
}

// Load returns the Past in a stored record, which is in steady time. It does not modify the record.
func Load(cal Calendar, stored *check.TargetRecord) Past {
	p := Past{
		createTime:  stored.CreateTime,
		transitions: stored.Transitions, transitionsSince: stored.TransitionsSince, earlier: stored.Earlier,
		outages: stored.Outages, outagesSince: stored.OutagesSince,
		days:   stored.Days,
		months: stored.Months, monthsSince: stored.MonthsSince, monthsOffset: stored.MonthsOffset,
	}
	p.Shift(cal, cal.Offset)
	return p
}

// Record returns the fields that Load reads, in steady time.
func (p *Past) Record(cal Calendar) check.TargetRecord {
	steady := *p
	if cal.Offset != 0 {
		steady.move(check.MoveBy(-cal.Offset))
	}
	return check.TargetRecord{
		CreateTime:  steady.createTime,
		Transitions: steady.transitions, TransitionsSince: steady.transitionsSince, Earlier: steady.earlier,
		Outages: steady.outages, OutagesSince: steady.outagesSince,
		Days:   steady.days,
		Months: steady.months, MonthsSince: steady.monthsSince, MonthsOffset: steady.monthsOffset,
	}
}

// History is like Record, but for users. It is in wall time, its days and outages include the
// current state, and each gap appears as a transition to Unknown. It lacks the fields that only the
// next leader needs.
func (p *Past) History(cal Calendar, now time.Time) check.TargetRecord {
	outages, outagesSince := p.Outages(cal, now)
	return check.TargetRecord{
		CreateTime:  p.createTime,
		Transitions: withGaps(p.transitions, cal.Gaps), TransitionsSince: p.transitionsSince,
		Outages: outages, OutagesSince: outagesSince,
		Days: p.wallDays(cal, now),
	}
}

// CreateTime returns when the target was added.
func (p *Past) CreateTime() time.Time { return p.createTime }

// move moves all times. The days are always those of steady time, and stay.
func (p *Past) move(move check.Move) {
	move.Each(&p.createTime, &p.monthsSince, &p.outagesSince, &p.transitionsSince)
	p.transitions = slices.Clone(p.transitions)
	for i := range p.transitions {
		transition := &p.transitions[i]
		move.Each(&transition.Time, &transition.NotifyTime)
		transition.Votes = slices.Clone(transition.Votes)
		for j := range transition.Votes {
			vote := &transition.Votes[j]
			vote.Since = move(vote.Since)
			vote.Cause = move.Attempt(vote.Cause)
			vote.Path = move.Path(vote.Path)
		}
	}
	p.outages = slices.Clone(p.outages)
	for i := range p.outages {
		move.Each(&p.outages[i].StartTime, &p.outages[i].EndTime)
	}
}
