package fleet

import (
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// PodStatus returns the status that users see. It is like Pod.LastStatus, but shows the pod as not
// ready in two more cases:
//   - The node's status has PodsNotReady set.
//   - The pod is withheld from its node's new agent (see [Pod.Withheld]).
func PodStatus(v *store.View, p *Pod) spec.PodStatus {
	var node *spec.NodeStatus
	if p.Binding != nil {
		node, _ = v.NodeStatus(p.Binding.Node)
	}
	if node != nil && Withheld(v, p) {
		node = &spec.NodeStatus{PodsNotReady: true, Since: node.Since, Cause: p.WithheldReason()}
	}
	return p.statusOn(node)
}

// Phase returns the pod's phase, which does not depend on the health of its node.
func (p *Pod) Phase() spec.Phase { return p.LastStatus().Phase }

// WithoutSandbox reports whether the agent's last status for the current binding says that the pod
// has no sandbox, and so no process.
func (p *Pod) WithoutSandbox() bool {
	s := p.LastStatus()
	c := s.Condition(spec.ConditionPodReadyToStart)
	return c != nil && c.Status == spec.ConditionFalse
}

// ProbeError returns the condition ProbeErrored if it is true, and otherwise nil. It also returns
// nil for a pod that has finished or is being deleted, because the probes of such a pod no longer
// matter.
func (p *Pod) ProbeError() *spec.Condition {
	reported := p.Current()
	if reported == nil || reported.Status.Phase.Final() || p.Deleting() {
		return nil
	}
	if c := reported.Status.Condition(spec.ConditionProbeErrored); c != nil && c.Status == spec.ConditionTrue {
		return c
	}
	return nil
}

// LastStatus returns the status that the agent reported for the current binding, or a Pending
// status if there is none.
// It ignores the health of the pod's node.
func (p *Pod) LastStatus() spec.PodStatus { return p.statusOn(nil) }

// statusOn returns the pod's status, adjusted for the status of its node, which may be nil. If
// node.PodsNotReady is true, an unfinished pod is marked as not ready.
func (p *Pod) statusOn(node *spec.NodeStatus) spec.PodStatus {
	if p.Current() == nil {
		return p.pendingStatus()
	}
	s := p.Reported.Status
	if !p.notReadyOn(node) || s.Phase.Final() {
		return s
	}
	s.Conditions = slices.Clone(s.Conditions)
	for i := range s.Conditions {
		c := &s.Conditions[i]
		if c.Type == spec.ConditionReady || c.Type == spec.ConditionContainersReady {
			if c.Status == spec.ConditionTrue {
				c.TransitionTime = node.Since
			}
			c.Status = spec.ConditionFalse
			c.Reason = "NodeUnreachable"
			c.Message = "node " + p.Node() + ": " + node.Cause
		}
	}
	s.Containers, s.InitContainers = slices.Clone(s.Containers), slices.Clone(s.InitContainers)
	for i := range s.Containers {
		s.Containers[i].Ready = false
	}
	for i := range s.InitContainers { // a completed init container stays ready
		s.InitContainers[i].Ready = s.InitContainers[i].Ready && s.InitContainers[i].State.Running == nil
	}
	return s
}

// FailedStatus returns the final status of a pod whose agent can no longer report. s is the last
// known status, and is not modified. As with the kubelet, containers that have not terminated get
// the reason ContainerStatusUnknown and exit code 137.
func FailedStatus(s spec.PodStatus, now time.Time, reason, message string) spec.PodStatus {
	s.Phase = spec.PhaseFailed
	s.Reason = reason
	s.Message = message
	s.Conditions, s.InitContainers, s.Containers = slices.Clone(s.Conditions), slices.Clone(s.InitContainers), slices.Clone(s.Containers)
	for _, kind := range []string{spec.ConditionPodReadyToStart, spec.ConditionContainersReady, spec.ConditionReady} {
		if c := s.Condition(kind); c != nil && c.Status == spec.ConditionTrue {
			*c = spec.Condition{Type: kind, Status: spec.ConditionFalse, Reason: "PodFailed", TransitionTime: now}
		}
	}
	for _, list := range [][]spec.ContainerStatus{s.InitContainers, s.Containers} {
		for i := range list {
			c := &list[i]
			if c.State.Terminated != nil {
				continue
			}
			end := &spec.Terminated{ExitCode: 137, Reason: "ContainerStatusUnknown", FinishedAt: now, ID: c.ID}
			if c.State.Running != nil {
				end.StartedAt = c.State.Running.StartedAt
			}
			c.State = spec.ContainerState{Terminated: end}
			c.Ready = false
			c.Started = false
		}
	}
	return s
}

// pendingStatus returns the status of a pod that has no report for its current binding. It keeps
// the restart counts of earlier bindings.
func (p *Pod) pendingStatus() spec.PodStatus {
	scheduled := spec.Condition{
		Type: spec.ConditionPodScheduled, Status: spec.ConditionFalse, Reason: "Unschedulable", TransitionTime: p.CreateTime,
	}
	if p.Binding != nil {
		scheduled.Status, scheduled.Reason = spec.ConditionTrue, ""
	}
	s := spec.PodStatus{Phase: spec.PhasePending, Conditions: []spec.Condition{scheduled}}
	waiting := "ContainerCreating"
	if len(p.Spec.InitContainers) > 0 {
		waiting = "PodInitializing"
	}
	for i, sc := range p.Spec.AllContainers() {
		c := spec.ContainerStatus{Name: sc.Name, Image: sc.Image, State: spec.ContainerState{Waiting: &spec.Waiting{Reason: waiting}}}
		if p.Reported != nil && p.Reported.UID == p.UID {
			if old := p.Reported.Status.Container(c.Name); old != nil {
				c.Restarts = old.Restarts
			}
		}
		if i < len(p.Spec.InitContainers) {
			s.InitContainers = append(s.InitContainers, c)
		} else {
			s.Containers = append(s.Containers, c)
		}
	}
	return s
}
