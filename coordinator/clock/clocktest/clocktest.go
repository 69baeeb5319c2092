// Package clocktest has a machine whose clocks a test can set.
package clocktest

import (
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/clock"
)

// Machine has a wall clock and a boot clock. Both advance with Go's clock, which testing/synctest
// controls.
type Machine struct {
	booted         time.Time
	ahead, skipped atomic.Int64
}

// Boot returns a machine that has just booted, and whose wall clock is ahead by the given duration.
func Boot(ahead time.Duration) *Machine {
	m := &Machine{booted: time.Now()}
	m.Step(ahead)
	return m
}

// Step sets the wall clock ahead, or back if d is negative.
func (m *Machine) Step(d time.Duration) { m.ahead.Add(int64(d)) }

// Suspend advances both clocks at once, as a suspend of the machine does. No timer fires for that
// time.
func (m *Machine) Suspend(d time.Duration) { m.skipped.Add(int64(d)) }

// Source returns the clocks.
func (m *Machine) Source() clock.Source {
	return clock.Source{
		Wall: func() time.Time { return time.Now().Add(time.Duration(m.ahead.Load() + m.skipped.Load())) },
		Boot: func() time.Duration { return time.Since(m.booted) + time.Duration(m.skipped.Load()) },
	}
}
