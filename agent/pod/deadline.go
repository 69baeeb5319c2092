package pod

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// AssumeStartTime tells a new Machine that the pod first started at t, on an earlier node. The
// pod's active deadline then counts from t. A zero t has no effect.
func (m *Machine) AssumeStartTime(t time.Time) { m.status.StartTime = wall(t) }

// enforceDeadline fails a pod that has exceeded activeDeadlineSeconds, with the kubelet's reason
// and message. If the deadline is still in the future, enforceDeadline sets plan.Recheck to the
// deadline. The pod's start time is saved in the Checkpoint, so the deadline survives a restart of
// the agent.
func (m *Machine) enforceDeadline(now time.Time, w *Desired, plan *Plan) {
	limit := w.Pod.Spec.ActiveDeadline
	if limit == 0 || m.evictedMessage != "" || m.status.Phase.Final() || w.stopping() || m.finished(w) {
		return
	}
	if left := limit - now.Sub(m.status.StartTime); left > 0 {
		plan.recheck(now.Add(left))
		return
	}
	m.evictedReason = ReasonDeadlineExceeded
	m.evictedMessage = "Pod was active on the node longer than the specified deadline"
	m.fenced = false
	m.changed = true
	m.event(spec.EventNormal, m.evictedReason, m.evictedMessage, "")
}

// planDeadline stops the containers of a pod that has exceeded its deadline. They get the pod's
// grace period, and sidecars stop last.
func (m *Machine) planDeadline(now time.Time, w *Desired, plan *Plan) {
	if m.stopSince.IsZero() {
		m.stopSince = now
	}
	alive := false
	for sc, c := range m.inOrder(w) {
		if c.running() && c.role != sidecar {
			alive = true
			m.stop(now, w, sc, c, 0, grace(w, sc, 0), "Stopping container "+sc.Name, plan)
		}
	}
	if !alive {
		m.stopSidecar(now, w, plan)
	}
}
