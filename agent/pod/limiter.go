package pod

import (
	"fmt"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// deferralReportDelay is how long a container must wait for the coordinator's permission to restart
// before the pod's status and an event report the wait. Usually the permission arrives sooner.
const deferralReportDelay = time.Second

// Limiter is the restart limiter's decision for this pod. The restart limiter
// (coordinator/restarts/restartlimit) keeps liveness probes from restarting too many pods of a
// Deployment at once. With the zero value, a liveness failure restarts the container immediately.
type Limiter struct {
	On bool
	// Allowed means that this pod may restart after a liveness failure.
	Allowed bool
	// Limiting means that restarts are being deferred, because too many pods of the Deployment are
	// failing.
	Limiting bool
}

// Restarts describes a pod's restarts after liveness failures. The agent sends it to the
// coordinator's restart limiter.
type Restarts struct {
	// DeferredSince is when a container began to wait for the restart limiter's permission to
	// restart. If several containers are waiting, it is the earliest of these times. It is zero if
	// no container is waiting.
	DeferredSince time.Time
	// Last is the time of the latest restart that a liveness probe caused while the limiter was on.
	// It is zero if there was no such restart.
	Last time.Time
	// Live means that every restarted container has passed its liveness probe since its restart.
	Live bool
}

// Restarts returns the pod's restart state as of the last Decide.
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
		if at.IsZero() { // the container was killed before the agent restarted
			at = c.LivenessKill
		}
		if at.After(r.Last) {
			r.Last = at
		}
		r.Live = r.Live && c.Recovered
	}
	return r
}

// deferRestart is called for a container that has failed its liveness probe. It reports whether the
// restart must wait, because the coordinator's restart limiter has not allowed it yet. If so, it
// records the wait.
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
		m.event(spec.EventWarning, ReasonRestartDeferred,
			fmt.Sprintf("Container %s failed liveness probe, but its restart is deferred: %s", sc.Name, text), sc.Name)
	}
	return true
}

// killedByLiveness records that a failed liveness probe is restarting the container. The restart
// limiter needs to know this.
func (c *container) killedByLiveness(now time.Time, w *Desired) {
	if w.Limiter.On && c.stopping != c.Instance.ID {
		c.killed = now
		c.LivenessKill = wall(now)
		c.Recovered = false
	}
}

// clearDeferrals resets the wait state of each container that no longer waits for the restart
// limiter's permission to restart. Decide calls it after it has planned all containers.
func (m *Machine) clearDeferrals() {
	for _, c := range m.containers {
		if !c.stillDeferred {
			c.deferredSince = time.Time{}
			c.deferralReported = false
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

// livenessUnknown reports whether some container has had no liveness verdict since the agent
// restarted. That container may still be failing and waiting for permission to restart, so the
// RestartDeferred condition must not change yet.
func (m *Machine) livenessUnknown(w *Desired) bool {
	for sc, c := range m.inOrder(w) {
		if sc.Liveness != nil && c.running() && c.restored.ID == c.Instance.ID && c.verdicts[spec.Liveness].result == spec.ResultUnknown {
			return true
		}
	}
	return false
}
