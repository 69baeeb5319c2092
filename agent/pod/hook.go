package pod

import "github.com/musterhq/muster/internal/model/spec"

// waitsForHook reports whether the container is running but its postStart hook has not finished.
// During this time, the container does not count as started, and later containers wait. Its probes
// do not run (rule 5.3.4 of docs/reference/probes.md).
func (c *container) waitsForHook(sc *spec.Container) bool {
	return sc.PostStart != nil && c.running() && c.Instance.ID != "" && c.PostStartDone != c.Instance.ID
}

// hookFailed reports whether the container is running and its postStart hook has failed.
func (c *container) hookFailed() bool {
	return c.running() && c.HookFailed && c.PostStartDone == c.Instance.ID
}

// planHooks runs the postStart hooks of new instances. A hook that was interrupted by an agent
// restart runs again, since its result is unknown.
func (m *Machine) planHooks(w *Desired, plan *Plan) {
	for sc, c := range m.inOrder(w) {
		if c.waitsForHook(sc) && c.stopping != c.Instance.ID && !m.pending(RunPostStart, sc.Name) {
			m.act(plan, Action{Kind: RunPostStart, Container: sc.Name, ID: c.Instance.ID})
		}
	}
}

// postStartDone records the result of a postStart hook. It ignores failures of instances that are
// stopping or were replaced.
func (m *Machine) postStartDone(w *Desired, c *container, a Action, r Result) {
	if c.Instance == nil || c.Instance.ID != a.ID {
		return
	}
	c.PostStartDone = a.ID
	if r.Failure == None || c.stopping == a.ID || w.stopping() {
		return
	}
	// Like the kubelet, omit the error, because it may contain secrets.
	m.event(spec.EventWarning, "FailedPostStartHook", "PostStartHook failed", a.Container)
	c.HookFailed = true
}
