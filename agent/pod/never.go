package pod

import "github.com/musterhq/muster/internal/model/spec"

// AssumeStarted makes the Machine assume that the pod may already have run, even if no instance is
// recorded on this node.
func (m *Machine) AssumeStarted() { m.mayHaveStarted = true }

// cannotRerun reports whether the pod has restartPolicy Never and has possibly run already. Such a
// pod must not run again in a new sandbox.
func (m *Machine) cannotRerun(w *Desired) bool {
	started := m.mayHaveStarted || m.any(func(c *container) bool { return c.Instance != nil })
	return started && w.Pod.Spec.RestartPolicy == spec.RestartNever
}

// failInterrupted fails a pod that has lost its sandbox or must leave the node. It applies only if
// the pod has restartPolicy Never and may have started. The phase becomes Failed only after all
// containers have stopped.
func (m *Machine) failInterrupted(w *Desired, s *Observed) {
	if !m.cannotRerun(w) || m.evictedMessage != "" || m.status.Phase.Final() || w.Pod.Deleting() || m.completed(w.Pod) {
		return
	}
	kind := spec.EventWarning
	reason := ""
	cause := ""
	switch {
	case m.fenced || m.rebuild:
		reason, cause = ReasonLeaseExpired, "The node's lease expired"
	case s.Dead:
		reason, cause = ReasonSupervisorDied, "The pod's supervisor died, or its node was restarted"
	case !s.Exists:
		reason, cause = ReasonUnknown, "The node was restarted, or has lost the pod's state"
	case w.Stop:
		kind = spec.EventNormal
		reason = ReasonEvicted
		cause = "The pod had to leave its node"
	case w.stopping():
		kind = spec.EventNormal
		reason = ReasonTerminated
		cause = "Pod was terminated in response to imminent node shutdown"
	default:
		return
	}
	m.evictedMessage = cause + "; with restartPolicy Never the pod does not run again"
	m.evictedReason = reason
	m.fenced = false
	m.changed = true
	m.event(kind, reason, m.evictedMessage, "")
}

// completed reports whether the pod's containers have finished by themselves, and were not lost in
// a reboot or with the pod's supervisor. If so, their exit codes decide the pod's phase.
func (m *Machine) completed(p *spec.Pod) bool {
	for _, c := range m.containers {
		if in := c.Instance; in != nil && c.role != sidecar && (in.Reason == ReasonSupervisorDied || in.Reason == ReasonUnknown) {
			return false
		}
	}
	return m.finished(&Desired{Pod: p})
}
