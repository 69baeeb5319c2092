package pod

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// restartsAll reports whether the first restart rule that matches exitCode has the action
// RestartAllContainers.
func restartsAll(c *spec.Container, exitCode int32) bool {
	for _, r := range c.RestartRules {
		if slices.Contains(r.ExitCodes, exitCode) == r.In {
			return c.RestartPolicy != "" && r.Action == spec.ActionRestartAll
		}
	}
	return false
}

// The status reason and message of containers that are affected by RestartAllContainers.
const (
	reasonRestartingAll = "RestartingAllContainers"
	restartingAllText   = "another container's exit restarts all containers of the pod"
)

// reset reports whether the container's newest instance must be replaced because a restart rule has
// triggered RestartAllContainers.
func (c *container) reset() bool { return c.Instance != nil && c.Reset == c.Instance.Attempt+1 }

func hasResetRule(c *spec.Container) bool {
	return slices.ContainsFunc(c.RestartRules, func(r spec.RestartRule) bool { return r.Action == spec.ActionRestartAll })
}

// markResets checks whether a container's exit has triggered RestartAllContainers. If so, it marks
// all containers to be restarted (rule 8.4).
func (m *Machine) markResets(w *Desired) {
	m.resetting = false
	if w.stopping() || m.fenced || m.evictedMessage != "" || m.status.Phase.Final() {
		return
	}
	triggered := false
	for sc, c := range m.inOrder(w) {
		if c.exited() && !c.reset() && !c.expired() &&
			restartsAll(sc, c.Instance.ExitCode) {
			triggered = true
			if m.pending(StartContainer, "") { // a container is still starting; wait, so that it gets restarted too
				continue
			}
			c.Reset = c.Instance.Attempt + 1
			c.CausedReset = true
			m.changed = true
		}
	}
	if triggered && m.pending(StartContainer, "") {
		m.resetting = true
		return
	}
	for _, c := range m.containers {
		if triggered && c.Instance != nil && !c.reset() {
			c.Reset = c.Instance.Attempt + 1
			c.CausedReset = false
		}
		if c.reset() && c.running() {
			m.resetting = true
		}
	}
}

// planResets stops the remaining containers for RestartAllContainers, with the minimum grace period
// and without preStop hooks.
func (m *Machine) planResets(now time.Time, w *Desired, plan *Plan) {
	for sc, c := range m.inOrder(w) {
		if c.reset() && c.running() {
			c.preStopStarted = c.Instance.ID
			m.stop(now, w, sc, c, 0, MinGrace, "killing", plan)
		}
	}
}
