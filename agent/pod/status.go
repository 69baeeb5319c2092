package pod

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
)

// buildStatus computes the pod's current status.
func (m *Machine) buildStatus(now time.Time, w *Desired, s *Observed) spec.PodStatus {
	st := spec.PodStatus{Phase: m.status.Phase, Reason: m.status.Reason, Message: m.status.Message, HostIP: w.HostIP,
		PodIP: m.status.PodIP, StartTime: m.status.StartTime, Fence: m.status.Fence}
	if s.Exists {
		st.PodIP = s.IP
		st.Fence = s.Fence
	}
	for sc, c := range m.inOrder(w) {
		if c.role == regular {
			st.Containers = append(st.Containers, m.containerStatus(now, w, sc, c))
		} else {
			st.InitContainers = append(st.InitContainers, m.containerStatus(now, w, sc, c))
		}
	}
	st.Phase = m.phase(w, s)
	if m.evictedMessage != "" && st.Phase == spec.PhaseFailed {
		st.Reason = cmp.Or(m.evictedReason, ReasonEvicted)
		st.Message = m.evictedMessage
	}
	m.conditions(now, w, s, &st)
	return st
}

func (m *Machine) containerStatus(now time.Time, w *Desired, sc *spec.Container, c *container) spec.ContainerStatus {
	st := spec.ContainerStatus{Name: sc.Name, Image: sc.Image, Restarts: c.First, Started: c.started(sc), Ready: c.ready(sc)}
	waiting := c.waiting
	if c.pull.progress != "" {
		waiting = spec.Waiting{Reason: cmp.Or(waiting.Reason, "ContainerCreating"), Message: c.pull.progress}
	}
	if c.Instance == nil {
		if waiting.Reason == "" {
			waiting.Reason = "ContainerCreating"
			if len(w.Pod.Spec.InitContainers) > 0 {
				waiting.Reason = "PodInitializing"
			}
		}
		if m.fenced || m.unassigned {
			waiting = waitsForAssignment()
		}
		st.State.Waiting = &waiting
		return st
	}
	st.ID = c.Instance.ID
	st.Restarts = c.Instance.Attempt
	st.ImageID = c.ImageID
	st.Last.Terminated = c.Last
	if c.running() {
		st.State.Running = &spec.Running{StartedAt: c.Instance.StartedAt}
		return st
	}
	end := terminated(c.Instance)
	again := c.willStart(w, sc) && !m.status.Phase.Final()
	delay := c.Backoff.Delay
	hasEndedForGood := !again && !c.expired()
	switch {
	case m.stopped || m.evictedReason != "" || hasEndedForGood:
		waiting = spec.Waiting{}
	case m.fenced || c.expired():
		waiting = waitsForAssignment()
	case !c.due && c.needsBackoff():
		if c.Backoff.wait(now, c.endTime(now), c.nextAttempt()) > 0 {
			waiting = spec.Waiting{Reason: "CrashLoopBackOff",
				Message: fmt.Sprintf("back-off %s restarting failed container=%s pod=%s", delay, sc.Name, podText(w.Pod))}
		}
	}
	if waiting.Reason == "" && again && c.reset() {
		waiting = spec.Waiting{Reason: reasonRestartingAll, Message: restartingAllText}
	}
	if waiting.Reason == "" {
		st.State.Terminated = end
		return st
	}
	st.State.Waiting = &waiting
	st.Last.Terminated = end
	return st
}

func waitsForAssignment() spec.Waiting {
	return spec.Waiting{Reason: ReasonLeaseExpired, Message: "waiting for a coordinator to assign the pod again"}
}

func terminated(in *Instance) *spec.Terminated {
	return &spec.Terminated{ExitCode: in.ExitCode, Signal: in.Signal, Reason: in.Reason, Message: in.Message,
		StartedAt: in.StartedAt, FinishedAt: in.FinishedAt, ID: in.ID}
}

// phase computes the pod's phase (rules 7.7 and 7.8). A pod that is stopped in order to run on
// another node keeps its phase. The phase becomes final only after all containers, including
// sidecars, have exited.
func (m *Machine) phase(w *Desired, s *Observed) spec.Phase {
	if m.status.Phase.Final() {
		return m.status.Phase
	}
	running := m.pending(StartContainer, "") || m.any((*container).running)
	// A Job must not repeat work that is done. So if all containers of its pod have succeeded, the
	// pod succeeds, even if it was asked to stop.
	workDone := w.Pod.InJob() && m.completed(w.Pod) && m.allExitedZero()
	if workDone && !running && m.evictedReason != ReasonDeadlineExceeded {
		return spec.PhaseSucceeded
	}
	if w.stopping() {
		stoppedForShutdown := !w.leaving() && !s.Exists && m.Idle()
		switch ended := m.stopped || stoppedForShutdown; {
		case ended && m.evictedMessage != "" && m.cannotRerun(w):
			return spec.PhaseFailed
		case ended && (w.Pod.Deleting() || m.cannotRerun(w)):
			if m.allExitedZero() {
				return spec.PhaseSucceeded
			}
			return spec.PhaseFailed
		}
		return cmp.Or(m.status.Phase, spec.PhasePending)
	}
	over := m.finished(w)
	switch {
	case m.evictedMessage != "" && !running:
		return spec.PhaseFailed
	case m.evictedMessage != "", over && running:
		return cmp.Or(m.status.Phase, spec.PhasePending)
	case m.initFailed(w):
		return spec.PhaseFailed
	case !over && len(m.incomplete(w, s)) > 0:
		return spec.PhasePending
	}
	for i := range w.Pod.Spec.Containers {
		if c := m.containers[w.Pod.Spec.Containers[i].Name]; c != nil && c.Instance == nil {
			return spec.PhasePending
		}
	}
	switch {
	case !over:
		return spec.PhaseRunning
	case m.allExitedZero():
		return spec.PhaseSucceeded
	}
	return spec.PhaseFailed
}

func (m *Machine) allExitedZero() bool {
	return !m.any(func(c *container) bool { return c.role == regular && !c.succeeded() })
}

// conditions adds the pod's conditions to st (rules 7.3 to 7.6 of docs/reference/probes.md).
func (m *Machine) conditions(now time.Time, w *Desired, s *Observed, st *spec.PodStatus) {
	set := func(kind string, status spec.ConditionStatus, reason, message string) {
		c := spec.Condition{Type: kind, Status: status, Reason: reason, Message: message, TransitionTime: wall(now)}
		if old := m.status.Condition(kind); old != nil && old.Status == status {
			c.TransitionTime = old.TransitionTime
		}
		st.Conditions = append(st.Conditions, c)
	}
	set(spec.ConditionPodScheduled, spec.ConditionTrue, "", "")
	if s.Exists && !s.Dead && !st.Phase.Final() {
		set(spec.ConditionPodReadyToStart, spec.ConditionTrue, "", "")
	} else {
		set(spec.ConditionPodReadyToStart, spec.ConditionFalse, "PodSandboxNotReady", "")
	}
	old := m.status.Condition(spec.ConditionInitialized)
	switch incomplete := m.incomplete(w, s); {
	case st.Phase == spec.PhaseSucceeded:
		set(spec.ConditionInitialized, spec.ConditionTrue, "PodCompleted", "")
	case old != nil && (st.Phase.Final() || w.stopping()): // termination does not change Initialized
		set(spec.ConditionInitialized, old.Status, old.Reason, old.Message)
	case old != nil && old.Status == spec.ConditionTrue && m.any((*container).reset): // RestartAllContainers leaves the pod initialized
		set(spec.ConditionInitialized, old.Status, old.Reason, old.Message)
	case len(incomplete) > 0:
		set(spec.ConditionInitialized, spec.ConditionFalse, "ContainersNotInitialized",
			fmt.Sprintf("containers with incomplete status: [%s]", strings.Join(incomplete, " ")))
	default:
		set(spec.ConditionInitialized, spec.ConditionTrue, "", "")
	}

	status := spec.ConditionTrue
	reason := ""
	message := ""
	var unready []string
	for i := range st.InitContainers {
		if c := &st.InitContainers[i]; !c.Ready && m.containers[c.Name].role == sidecar {
			unready = append(unready, c.Name)
		}
	}
	for i := range st.Containers {
		if !st.Containers[i].Ready {
			unready = append(unready, st.Containers[i].Name)
		}
	}
	switch {
	case st.Phase.Final():
		status = spec.ConditionFalse
		reason = finalReasons[st.Phase]
	case len(unready) > 0:
		status, reason = spec.ConditionFalse, "ContainersNotReady"
		message = fmt.Sprintf("containers with unready status: [%s]", strings.Join(unready, " "))
	}
	set(spec.ConditionContainersReady, status, reason, message)
	if status == spec.ConditionTrue {
		if blocked := m.unmetGates(w); len(blocked) > 0 {
			status = spec.ConditionFalse
			reason = "ReadinessGatesNotReady"
			message = strings.Join(blocked, ", ")
		}
	}
	if w.Shutdown.Unready && !st.Phase.Final() {
		status = spec.ConditionFalse
		reason = ReasonNodeShutdown
		message = "the node is shutting down"
	}
	set(spec.ConditionReady, status, reason, message)

	if slices.ContainsFunc(w.Pod.Spec.AllContainers(), hasResetRule) {
		if m.resetting {
			set("AllContainersRestarting", spec.ConditionTrue, "RestartAllContainersStarted", "container exited with restart policy rule")
		} else {
			set("AllContainersRestarting", spec.ConditionFalse, finalReasons[st.Phase], "")
		}
	}

	own := len(st.Conditions)
	if reason, errored := m.probeErrors(w, st); errored != "" {
		set(spec.ConditionProbeErrored, spec.ConditionTrue, reason, errored)
	} else if m.status.Condition(spec.ConditionProbeErrored) != nil {
		set(spec.ConditionProbeErrored, spec.ConditionFalse, "", "")
	}
	if m.any(func(c *container) bool { return c.deferralReported }) {
		reason, text := deferralReason(w)
		set(spec.ConditionRestartDeferred, spec.ConditionTrue, reason, text)
	} else if m.status.Condition(spec.ConditionRestartDeferred) != nil && !m.livenessUnknown(w) {
		set(spec.ConditionRestartDeferred, spec.ConditionFalse, "", "")
	}
	for _, c := range m.status.Conditions { // keep the conditions that were not set above
		if st.Condition(c.Type) == nil {
			st.Conditions = append(st.Conditions, c)
		}
	}
	slices.SortFunc(st.Conditions[own:], func(a, b spec.Condition) int { return cmp.Compare(a.Type, b.Type) })
}

// finalReasons maps a final phase to the reason used in conditions.
var finalReasons = map[spec.Phase]string{spec.PhaseSucceeded: "PodCompleted", spec.PhaseFailed: "PodFailed"}

// unmetGates returns a message for each readiness gate that is not True (rule 7.4).
func (m *Machine) unmetGates(w *Desired) []string {
	var blocked []string
	for _, gate := range w.Pod.Spec.ReadinessGates {
		switch c := m.status.Condition(gate); {
		case c == nil:
			blocked = append(blocked, fmt.Sprintf("corresponding condition of pod readiness gate %q does not exist.", gate))
		case c.Status != spec.ConditionTrue:
			blocked = append(blocked, fmt.Sprintf("the status of pod readiness gate %q is not \"True\", but %s", gate, c.Status))
		}
	}
	return blocked
}

// probeErrors returns the reason and the message of the condition ProbeErrored. The message
// describes the probes of running containers that currently cannot be executed. It is empty if
// there are none.
func (m *Machine) probeErrors(w *Desired, st *spec.PodStatus) (reason, message string) {
	reason = "ProbeErrored"
	var all []string
	for sc, c := range m.inOrder(w) {
		if !c.running() {
			continue
		}
		for _, kind := range spec.ProbeKinds {
			e := c.verdicts[kind].errored
			if e == "" {
				continue
			}
			all = append(all, fmt.Sprintf("%s probe of container %s: %s", kind.Title(), sc.Name, e))
			if kind != spec.Liveness && !st.Container(sc.Name).Ready {
				reason = spec.ReasonProbeBlocksReadiness
			}
		}
	}
	return reason, excerpt.Truncate(strings.Join(all, "; "), maxText)
}
