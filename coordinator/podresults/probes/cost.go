package probes

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// idleGrace is extra time to wait for a probe's results before assuming that the probe has stopped
// running. Results can arrive late, because agents send them only once per second, or less often
// under load.
const idleGrace = 5 * time.Second

// Cost is the average resource use of a probe over its recent attempts.
type Cost struct {
	// AttemptsPerMinute is 0 if the probe has stopped running, and negative if unknown.
	AttemptsPerMinute float64
	// CPU is the mean CPU time of the measured attempts. It is negative if no attempt was measured.
	CPU time.Duration
}

// PerMinute returns the CPU time per minute, or a negative value if it is unknown.
func (c Cost) PerMinute() time.Duration {
	if c.AttemptsPerMinute < 0 || c.CPU < 0 {
		return -1
	}
	return time.Duration(c.AttemptsPerMinute * float64(c.CPU))
}

// Cost returns the current cost of a probe. If the probe is unknown or has no attempts,
// AttemptsPerMinute and CPU are negative.
func (t *Table) Cost(id spec.ProbeID, now time.Time) Cost {
	recent := t.Recent(id)
	t.mu.Lock()
	defer t.mu.Unlock()
	e := t.find(id)
	if e == nil || len(recent) == 0 {
		return Cost{-1, -1}
	}
	return costOf(recent, e.details.Value().period, now.Sub(t.created)-e.received)
}

// costOf computes the cost of a probe from its attempts, which must be sorted oldest first. The
// argument quiet is the time since the latest attempt arrived. If quiet exceeds 2 × max(period,
// longest attempt) + idleGrace, the probe counts as stopped and AttemptsPerMinute is 0.
func costOf(attempts []spec.Attempt, period, quiet time.Duration) Cost {
	c := Cost{AttemptsPerMinute: -1, CPU: -1}
	measured := 0
	total := time.Duration(0)
	longest := period
	for i := range attempts {
		longest = max(longest, attempts[i].Duration)
		if attempts[i].CPU >= 0 {
			measured++
			total += attempts[i].CPU
		}
	}
	if measured > 0 {
		c.CPU = total / time.Duration(measured)
	}
	n := len(attempts)
	if quiet > 2*longest+idleGrace {
		c.AttemptsPerMinute = 0
	} else if span := attempts[n-1].Start.Sub(attempts[0].Start); span > 0 {
		c.AttemptsPerMinute = float64(n-1) / span.Minutes()
	}
	return c
}
