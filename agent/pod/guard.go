package pod

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// deferralReported is how long a restart waits before anybody is told: mostly a coordinator answers at once.
const deferralReportDelay = time.Second

// Limiter is how the restart guard of the pod's owner stands; see coordinator/restartguard. The zero Guard is off: liveness
// restarts at once.
type Limiter struct {
	On bool
	// Allowed: liveness may restart without asking.
	Allowed bool
	// Limiting: too many pods of the owner fail.
	Limiting bool
}

// Restarts is what there is to say to the guard.
type Restarts struct {
	// DeferredSince is the time since when a restart waits; zero when none does.
	DeferredSince time.Time
	// Last is when liveness restarted a container of the pod last while the guard was on; zero for never.
	Last time.Time
	// Live: the liveness of each container that was restarted has succeeded since.
	Live bool
}

// Restarts says how the pod stands with its restarts as of the last decision.
func (m *Machine) Restarts() Restarts {
	r := Restarts{Live: true}
	for _, c := range m.containers {
		if !c.deferredSince.IsZero() && (r.DeferredSince.IsZero() || c.deferredSince.Before(r.DeferredSince)) {
			r.DeferredSince = c.deferredSince
		}
		if c.LivenessKill.IsZero() {
			continue
		}
		at := c.killed
		if at.IsZero() { // before the agent's start
			at = c.LivenessKill
		}
		if at.After(r.Last) {
			r.Last = at
		}
		r.Live = r.Live && c.Recovered
	}
	return r
}

// deferRestart tells whether the restart of a container whose liveness fails has to wait.
func (m *Machine) deferRestart(now time.Time, w *Desired, sc *spec.Container, c *container, plan *Plan) bool {
	if !w.Limiter.On || w.Limiter.Allowed || c.stopping == c.Instance.ID {
		return false
	}
	c.stillDeferred = true
	if c.deferredSince.IsZero() {
		c.deferredSince = now
	}
	if reportAt := c.deferredSince.Add(deferralReportDelay); now.Before(reportAt) {
		plan.recheck(reportAt)
	} else if !c.deferralReported {
		c.deferralReported = true
		_, text := deferralReason(w)
		m.event(spec.EventWarning, ReasonRestartHeld, fmt.Sprintf("Container %s failed liveness probe, its restart is held: %s", sc.Name, text), sc.Name)
	}
	return true
}

// killedByLiveness notes a restart that the guard counts.
func (c *container) killedByLiveness(now time.Time, w *Desired) {
	if w.Limiter.On && c.stopping != c.Instance.ID {
		c.killed, c.LivenessKill, c.Recovered = now, wall(now), false
	}
}

// clearDeferrals forgets which restarts waited, but for those that still do.
func (m *Machine) clearDeferrals() {
	for _, c := range m.containers {
		if !c.stillDeferred {
			c.deferredSince, c.deferralReported = time.Time{}, false
		}
		c.stillDeferred = false
	}
}

func deferralReason(w *Desired) (reason, text string) {
	owner := "its owner"
	if o := w.Pod.Owner; o != nil {
		owner = "deployment " + o.Name
	}
	if w.Limiter.Limiting {
		return "TooManyFail", "too many pods of " + owner + " fail at once"
	}
	return "NotAllowed", "the coordinator has not allowed it"
}

// livenessUnknown tells whether a restart may have waited before this agent's start, of which its probe has not said anything yet:
// then what was told stays.
func (m *Machine) livenessUnknown(w *Desired) bool {
	for _, sc := range w.Pod.Spec.AllContainers() {
		c := m.containers[sc.Name]
		if c != nil && sc.Liveness != nil && c.running() && c.restored.ID == c.Instance.ID && c.verdicts[spec.Liveness].result == spec.ResultUnknown {
			return true
		}
	}
	return false
}

// deferralReported tells whether anybody was told of a restart that waits.
func (m *Machine) deferralReported() bool {
	for _, c := range m.containers {
		if c.deferralReported {
			return true
		}
	}
	return false
}
