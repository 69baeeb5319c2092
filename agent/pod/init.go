package pod

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// done reports whether an init container has completed in the current sandbox. Init containers run
// again in each new sandbox.
func (c *container) done(s *Observed) bool {
	return c.succeeded() && c.inSandbox(s) && !c.reset()
}

// inSandbox reports whether the newest instance belongs to the current sandbox.
func (c *container) inSandbox(s *Observed) bool {
	return c.Instance != nil && s.Exists && !s.Dead && c.Sandbox.Equal(wall(s.CreatedAt))
}

// initialized reports whether a regular container has started in the current sandbox. Once the pod
// is initialized, other containers no longer wait for a sidecar that restarts.
func (m *Machine) initialized(w *Desired, s *Observed) bool {
	return slices.ContainsFunc(w.Pod.Spec.Containers, func(sc spec.Container) bool {
		c := m.containers[sc.Name]
		return c != nil && c.inSandbox(s) && !c.reset()
	})
}

// incomplete returns the names of the init containers that still block the regular containers
// (rules 7.3 and 9.1 of docs/reference/probes.md).
func (m *Machine) incomplete(w *Desired, s *Observed) []string {
	if m.initialized(w, s) {
		return nil
	}
	var names []string
	for sc, c := range m.inOrder(w) {
		if c.role != regular && !c.done(s) && (c.role == plainInit || !c.started(sc)) {
			names = append(names, sc.Name)
		}
	}
	return names
}

// initFailed reports whether an init container has failed and will not restart (rule 9.4 of
// docs/reference/probes.md).
func (m *Machine) initFailed(w *Desired) bool {
	for sc, c := range m.inOrder(w) {
		if c.role == plainInit && c.exited() && c.Instance.ExitCode != 0 && !c.willStart(w, sc) {
			return true
		}
	}
	return false
}

// finished reports whether the pod's work is over: no regular container is running, and none will
// start again. The sidecars must then stop (rule 9.3).
func (m *Machine) finished(w *Desired) bool {
	if m.initFailed(w) {
		return true
	}
	return !slices.ContainsFunc(w.Pod.Spec.Containers, func(sc spec.Container) bool {
		c := m.containers[sc.Name]
		return c != nil && (c.running() || c.willStart(w, &sc))
	})
}

// markEnding checks whether the pod's work is over. If so, it sets the flag "ending" on the
// sidecars, so that they do not restart.
func (m *Machine) markEnding(w *Desired) {
	over := m.finished(w)
	for _, c := range m.containers {
		c.ending = over && c.role == sidecar
	}
}

// due returns the containers to start now, in spec order. For a container that is still in
// back-off, it records an event and sets plan.Recheck to the end of the back-off.
func (m *Machine) due(now time.Time, w *Desired, s *Observed, plan *Plan) (due []*spec.Container) {
	want := func(sc *spec.Container, c *container) {
		if c.needsBackoff() {
			if wait := c.Backoff.wait(now, c.endTime(now), c.nextAttempt()); wait > 0 {
				if c.backoffReported != c.nextAttempt() {
					c.backoffReported = c.nextAttempt()
					m.event(spec.EventWarning, "BackOff", "Back-off restarting failed container "+sc.Name+" in pod "+podText(w.Pod), sc.Name)
				}
				plan.recheck(now.Add(wait))
				return
			}
		}
		c.due = true
		due = append(due, sc)
	}
	initialized := m.initialized(w, s)
	for sc, c := range m.inOrder(w) {
		if c.waitsForHook(sc) && c.stopping != c.Instance.ID {
			return due
		}
		switch c.role {
		case plainInit:
			if initialized || c.done(s) {
				continue
			}
			if !c.running() {
				want(sc, c)
			}
			return due
		case sidecar:
			if !c.running() {
				want(sc, c)
			}
			if !initialized && !c.started(sc) {
				return due
			}
		case regular:
			if !c.running() && c.willStart(w, sc) {
				want(sc, c)
			}
		}
	}
	return due
}

// needsBackoff reports whether the restart back-off applies to the container's next start. It does
// not apply if:
//   - the container was killed because the node's lease expired,
//   - another container triggered RestartAllContainers, or
//   - a completed init container runs again in a new sandbox.
func (c *container) needsBackoff() bool {
	return c.Instance != nil && !c.expired() && (!c.reset() || c.CausedReset) && (c.role != plainInit || c.Instance.ExitCode != 0)
}

// stopSidecar stops the last running sidecar and returns it, or nil if none is running. Sidecars
// stop one at a time in reverse order. Each gets the rest of the pod's grace period, but at least
// MinGrace (rule 10.4 of docs/reference/probes.md).
func (m *Machine) stopSidecar(now time.Time, w *Desired, plan *Plan) *container {
	for _, sc := range slices.Backward(w.Pod.Spec.AllContainers()) {
		c := m.containers[sc.Name]
		if c == nil || c.role == regular || !c.running() {
			continue
		}
		if w.stopping() && !w.Pod.Deleting() {
			c.MustRestart = c.Instance.ID
		}
		m.stop(now, w, sc, c, 0, max(grace(w, sc, 0)-now.Sub(m.stopSince), MinGrace), "Stopping container "+sc.Name, plan)
		return c
	}
	return nil
}
