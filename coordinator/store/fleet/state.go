package fleet

import (
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// PodState summarizes a pod's health for "muster status" and the metrics. Unlike the phase, it
// distinguishes working pods from broken ones.
type PodState string

// These are the states of a pod. If several states apply, the first in this list is used.
const (
	Succeeded     PodState = "Succeeded"
	Failed        PodState = "Failed"
	Terminating   PodState = "Terminating"
	Unschedulable PodState = "Unschedulable" // not bound to a node
	Unreachable   PodState = "Unreachable"   // its node is lost or does not respond
	Ready         PodState = "Ready"
	CrashLooping  PodState = "CrashLooping" // a container is in CrashLoopBackOff
	Starting      PodState = "Starting"     // bound to a node, but still Pending
	NotReady      PodState = "NotReady"
)

// States lists all states.
var States = []PodState{Succeeded, Failed, Terminating, Unschedulable, Unreachable, Ready, CrashLooping, Starting, NotReady}

// State returns the pod's state.
func (p *Pod) State(v *store.View) PodState {
	s := &spec.PodStatus{Phase: spec.PhasePending}
	if reported := p.Current(); reported != nil {
		s = &reported.Status
	}
	switch {
	case s.Phase.Final():
		return PodState(s.Phase)
	case p.Deleting():
		return Terminating
	case p.Binding == nil:
		return Unschedulable
	case p.unreachable(v):
		return Unreachable
	case s.Ready():
		return Ready
	case slices.ContainsFunc(s.Containers, crashLooping), slices.ContainsFunc(s.InitContainers, crashLooping):
		return CrashLooping
	case s.Phase == spec.PhasePending:
		return Starting
	}
	return NotReady
}

func (p *Pod) unreachable(v *store.View) bool {
	node, ok := v.NodeStatus(p.Node())
	return ok && (p.notReadyOn(node) || Withheld(v, p))
}

// notReadyOn reports whether the status of the pod's node, which may be nil, makes the pod not
// ready.
func (p *Pod) notReadyOn(node *spec.NodeStatus) bool {
	return node != nil && node.PodsNotReady && !p.ServesDespitePartition(node)
}

func crashLooping(c spec.ContainerStatus) bool {
	return c.State.Waiting != nil && c.State.Waiting.Reason == "CrashLoopBackOff"
}
