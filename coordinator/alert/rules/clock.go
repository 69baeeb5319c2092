package rules

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// SetTime begins an evaluation at a wall time that is ahead of the steady time by offset. If the
// offset has changed, the wall clock has stepped. TermStart and the firing alerts then move with
// it, so that no duration changes.
func (e *Evaluation) SetTime(now time.Time, offset time.Duration) {
	e.Now = now
	e.ClockStep = offset - e.ClockOffset
	e.ClockOffset = offset
	if e.ClockStep == 0 {
		return
	}
	e.followStep(&e.TermStart)
	for key, alert := range e.Firing {
		e.Firing[key] = alert.Shifted(e.ClockStep)
	}
}

// SteadyNow returns the time of the evaluation in steady time.
func (e *Evaluation) SteadyNow() time.Time { return e.Now.Add(-e.ClockOffset) }

// followStep moves times that a rule has kept from the previous evaluation.
func (e *Evaluation) followStep(times ...*time.Time) {
	if e.ClockStep != 0 {
		check.MoveBy(e.ClockStep).Each(times...)
	}
}

// Shifted returns the alert with its start and its end later by d. It does not modify a.
func (a *Alert) Shifted(d time.Duration) *Alert {
	if d == 0 {
		return a
	}
	shifted := *a
	check.MoveBy(d).Each(&shifted.StartsAt, &shifted.EndsAt)
	return &shifted
}
