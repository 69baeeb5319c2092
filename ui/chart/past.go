package chart

import (
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// Past says which time the histories of some targets cover. The zero value stands for no targets.
type Past struct {
	// Began is when the oldest target was added, or zero.
	Began time.Time
	// Incomplete is true if the oldest transitions of a target are no longer stored.
	Incomplete bool
	lastChange time.Time
}

// PastOf returns the past of one target.
func PastOf(t *musterv1.CheckTarget) Past {
	history := t.GetHistory()
	p := Past{Incomplete: history.GetTransitionsSince() != nil, lastChange: history.GetTransitionsSince().AsTime()}
	if created := history.GetCreateTime(); created != nil {
		p.Began = created.AsTime()
	}
	for _, change := range history.GetTransitions() {
		p.lastChange = spec.Later(p.lastChange, change.GetTime().AsTime())
	}
	return p
}

// Add includes the past of more targets.
func (p *Past) Add(other Past) {
	isOlder := !other.Began.IsZero() && other.Began.Before(p.Began)
	if isOlder || p.Began.IsZero() {
		p.Began = other.Began
	}
	p.Incomplete = p.Incomplete || other.Incomplete
	p.lastChange = spec.Later(p.lastChange, other.lastChange)
}

// EquivalentEnd returns an end for which [VerdictBar] draws the same bar as for the given one. The
// result stops advancing when the end has passed the last transition and has entered the last mark.
func (a Axis) EquivalentEnd(end time.Time, p Past) time.Time {
	lastMark := a.Start.Add(time.Duration(a.N-1) * a.Step)
	return spec.Earlier(end, spec.Later(lastMark, p.lastChange).Add(time.Nanosecond))
}
