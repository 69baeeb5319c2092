// Package clock gives the leader a time that it can subtract, although a wall clock may be set at
// any moment and may differ between two coordinators. There are two scales of time:
//
//   - Wall time is what this machine's clock shows. Users see it, and schedules follow it.
//   - Steady time never steps. It advances with the boot clock, so it counts a suspend or a freeze,
//     and each leader continues it from the previous one. The store has the history of checks and
//     the alerts in steady time.
//
// The offset is wall time minus steady time. It is 0 in a cluster whose clocks have always been
// right. A step of the wall clock changes the offset by the same amount. A component that keeps
// wall times must then move all of them by that amount, so that no duration changes.
//
// [Clock] gives both times during one term. [Memory] carries the steady time from one term to the
// next.
package clock

import (
	"sync"
	"time"
)

// minStep is the smallest change of the wall clock that counts as a step. Smaller changes add up
// until they reach it.
const minStep = 100 * time.Millisecond

// Source has the two clocks of a machine. Both functions must be safe for concurrent use.
type Source struct {
	// Wall returns the time of day. The result's monotonic reading is ignored.
	Wall func() time.Time
	// Boot returns the time since a fixed moment. It never steps, and includes the time in which
	// the machine was suspended.
	Boot func() time.Duration
}

// Runtime returns the clocks of Go's runtime, which testing/synctest controls. They make a suspend
// look like a step.
func Runtime() Source {
	start := time.Now()
	return Source{Wall: time.Now, Boot: func() time.Duration { return time.Since(start) }}
}

// Reading is one moment in both scales of time.
type Reading struct {
	// Wall is the wall time. It has no monotonic reading, and decreases only together with Offset.
	Wall time.Time
	// Offset is the wall time minus the steady time.
	Offset time.Duration
}

// Steady returns the steady time.
func (r Reading) Steady() time.Time { return r.Wall.Add(-r.Offset) }

// Clock is the clock of one term. It is safe for concurrent use.
type Clock struct {
	source Source

	mu sync.Mutex
	// booted is the wall time at which the boot clock was 0. Only a step changes it.
	booted time.Time
	offset time.Duration
	// A machine without a battery for its clock boots with an old time, and steps ahead when it
	// reaches a time server. That step is time in which the machine was off. So if only its wall
	// clock connects this term to the previous one, the offset stays at most maxOffset until the
	// boot clock reaches settled. Otherwise settled is 0.
	settled, maxOffset time.Duration
}

// New returns a Clock whose wall time is ahead of the steady time by the given offset.
func New(source Source, offset time.Duration) *Clock {
	booted, _ := source.sample()
	return &Clock{source: source, booted: booted, offset: offset}
}

// Read returns the current time. If the wall clock has stepped since the last call, the offset has
// changed by that step.
func (c *Clock) Read() Reading {
	c.mu.Lock()
	defer c.mu.Unlock()
	booted, boot := c.source.sample()
	if step := booted.Sub(c.booted); step.Abs() >= minStep {
		c.booted = booted
		c.offset += step
		if boot < c.settled {
			c.offset = min(c.offset, c.maxOffset)
		}
	}
	return Reading{Wall: c.booted.Add(boot), Offset: c.offset}
}

// sample returns the boot clock, and the wall time at which it was 0.
func (s Source) sample() (booted time.Time, boot time.Duration) {
	for {
		boot = s.Boot()
		wall := s.Wall().Round(0)
		// The process may be stopped between the two readings. That would look like a step, so read
		// both clocks again.
		if s.Boot()-boot < minStep/10 {
			return wall.Add(-boot), boot
		}
	}
}
