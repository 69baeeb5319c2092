package pod

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// done tells whether a plain init container has completed in the sandbox that is there: a new sandbox is initialized anew.
func (c *container) done(s *Observed) bool {
	return c.Instance != nil && !c.Instance.Running && c.Instance.ExitCode == 0 && c.inSandbox(s) && !c.reset()
}

// inSandbox tells whether the newest instance is, or was, in the sandbox that is there.
func (c *container) inSandbox(s *Observed) bool {
	return c.Instance != nil && s.Exists && !s.Dead && c.Sandbox.Equal(wall(s.CreatedAt))
}

// initialized tells whether a regular container has been started in the sandbox that is there: from then on the pod is
// initialized, and a sidecar that restarts holds nothing back.
func (m *Machine) initialized(w *Desired, s *Observed) bool {
	return slices.ContainsFunc(w.Pod.Spec.Containers, func(sc spec.Container) bool {
		c := m.containers[sc.Name]
		return c != nil && c.inSandbox(s) && !c.reset()
	})
}

// incomplete names the init containers that still hold the regular ones back (rules 7.3 and 9.1).
func (m *Machine) incomplete(w *Desired, s *Observed) []string {
	if m.initialized(w, s) {
		return nil
	}
	var names []string
	for i := range w.Pod.Spec.InitContainers {
		sc := &w.Pod.Spec.InitContainers[i]
		c := m.containers[sc.Name]
		if c != nil && !c.done(s) && (c.role == plainInit || !c.started(sc)) {
			names = append(names, sc.Name)
		}
	}
	return names
}

// initFailed tells whether an init container has failed for good (rule 9.4).
func (m *Machine) initFailed(w *Desired) bool {
	for i := range w.Pod.Spec.InitContainers {
		sc := &w.Pod.Spec.InitContainers[i]
		c := m.containers[sc.Name]
		if c != nil && c.role == plainInit && c.Instance != nil && !c.Instance.Running && c.Instance.ExitCode != 0 && !c.willStart(w, sc) {
			return true
		}
	}
	return false
}

// finished tells whether no regular container runs or ever will again: the sidecars end then (rule 9.3).
func (m *Machine) finished(w *Desired) bool {
	if m.initFailed(w) {
		return true
	}
	return !slices.ContainsFunc(w.Pod.Spec.Containers, func(sc spec.Container) bool {
		c := m.containers[sc.Name]
		return c != nil && (c.running() || c.willStart(w, &sc))
	})
}

// markEnding tells the sidecars whether they are still of use.
func (m *Machine) markEnding(w *Desired) {
	over := m.finished(w)
	for _, c := range m.containers {
		c.ending = over && c.role == sidecar
	}
}

// due are the containers to start now, in the order of the spec. Those that must wait are announced.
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
	for _, sc := range w.Pod.Spec.AllContainers() {
		c := m.containers[sc.Name]
		if c == nil {
			continue
		}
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

// needsBackoff tells whether the newest instance ended in a way that makes the next one wait. The lease's doing is no exit, nor is
// what another container's exit has brought about, and an init container that completed runs again only because its sandbox
// was lost.
func (c *container) needsBackoff() bool {
	return c.Instance != nil && !c.expired() && (!c.reset() || c.CausedReset) && (c.role != plainInit || c.Instance.ExitCode != 0)
}

// stopSidecar stops the last sidecar that runs: they end one by one in the reverse of their order, within what is left of
// the pod's grace, and each has the least grace in any case (rule 10.4). It returns that one, nil when none runs.
func (m *Machine) stopSidecar(now time.Time, w *Desired, plan *Plan) *container {
	for _, sc := range slices.Backward(w.Pod.Spec.AllContainers()) {
		c := m.containers[sc.Name]
		if c == nil || c.role == regular || !c.running() {
			continue
		}
		if w.Stop && !w.Pod.Deleting() {
			c.MustRestart = c.Instance.ID
		}
		m.stop(now, w, sc, c, 0, max(grace(w, sc, 0)-now.Sub(m.stopSince), MinGrace), "Stopping container "+sc.Name, plan)
		return c
	}
	return nil
}
