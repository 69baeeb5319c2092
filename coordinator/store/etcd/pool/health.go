package pool

import (
	"errors"
	"time"
)

// overtakingProbes is how many probes one connection must complete during a single probe of
// another, so that the other counts as late. A count needs no time limit. It blames no member if
// all are slow, or if this process has stalled.
const overtakingProbes = 3

var (
	errLate   = errors.New("it responds much later than another member")
	errSilent = errors.New("it does not respond")
	errStale  = errors.New("its data is out of date")
)

// health is what the probes of one connection have shown.
type health struct {
	// problem is nil while the connection works. failingSince is when it last stopped being nil.
	problem      error
	failingSince time.Time

	// running is the start of the probe that has no result yet, or zero.
	running time.Time
	// overtaken means that the running probe is too late to pass.
	overtaken bool
	// passed has the starts of the last probes that passed, oldest first.
	passed [overtakingProbes]time.Time
}

func (h *health) works() bool { return h.problem == nil && !h.passed[overtakingProbes-1].IsZero() }

// finish records the result of the running probe.
func (h *health) finish(err error) {
	switch {
	case err != nil:
		h.fail(err)
	case h.overtaken:
		h.fail(errLate)
	default:
		h.problem = nil
		copy(h.passed[:], h.passed[1:])
		h.passed[overtakingProbes-1] = h.running
	}
	h.running = time.Time{}
	h.overtaken = false
}

// compare fails the running probe, if the other connection has overtaken it.
func (h *health) compare(other *health) {
	if h.running.IsZero() || !other.passed[0].After(h.running) {
		return
	}
	h.overtaken = true
	if h.problem == nil {
		h.fail(errSilent)
	}
}

func (h *health) fail(err error) {
	if h.problem == nil {
		h.failingSince = h.running
	}
	h.problem = err
}
