package fleet

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

var wall = time.Unix(1_800_000_000, 0)

// readyPod returns the records of a ready pod with one container, bound at epoch 7.
func readyPod() (*spec.Pod, *spec.Binding, *spec.ReportedStatus) {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "web", UID: "u", CreateTime: wall}, Spec: &spec.PodSpec{}}
	p.Spec.Containers = []spec.Container{{Name: "c", Image: "img"}}
	condition := func(kind string) spec.Condition {
		return spec.Condition{Type: kind, Status: spec.ConditionTrue, TransitionTime: wall}
	}
	return p, &spec.Binding{UID: "u", Node: "n1"}, &spec.ReportedStatus{UID: "u", Epoch: 7, Status: spec.PodStatus{
		Phase: spec.PhaseRunning, PodIP: "10.0.0.1",
		Conditions: []spec.Condition{condition(spec.ConditionContainersReady), condition(spec.ConditionReady)},
		Containers: []spec.ContainerStatus{{Name: "c", Ready: true, Restarts: 4, State: spec.ContainerState{Running: &spec.Running{}}}},
	}}
}

func TestStatusIsTheAgentsReport(t *testing.T) {
	p, b, h := readyPod()
	for _, node := range []*spec.NodeStatus{nil, {Verdict: spec.VerdictUnreachable}, {Verdict: spec.VerdictAgentDown}} {
		if s := statusOf(p, b, 7, h, node); s.Phase != spec.PhaseRunning || !s.Ready() || s.PodIP != "10.0.0.1" {
			t.Errorf("node %+v: %+v", node, s)
		}
	}
}

func TestStatusOfOtherBindingsIsIgnored(t *testing.T) {
	p, b, h := readyPod()
	other := *h
	other.UID = "earlier-pod"
	for name, s := range map[string]spec.PodStatus{
		"an older epoch":     statusOf(p, b, 9, h, nil),
		"another pod's":      statusOf(p, b, 7, &other, nil),
		"no report yet":      statusOf(p, b, 7, nil, nil),
		"not bound any more": statusOf(p, nil, 0, h, nil),
	} {
		if s.Phase != spec.PhasePending || s.Ready() || s.PodIP != "" || s.Containers[0].State.Waiting == nil {
			t.Errorf("%s: %+v", name, s)
		}
	}
	if s := statusOf(p, b, 9, h, nil); s.Containers[0].Restarts != 4 {
		t.Errorf("restarts = %d, want 4 from the previous binding", s.Containers[0].Restarts)
	}
	if s := statusOf(p, b, 9, &other, nil); s.Containers[0].Restarts != 0 {
		t.Errorf("restarts %d of another pod", s.Containers[0].Restarts)
	}
	bound, unbound := statusOf(p, b, 9, h, nil), statusOf(p, nil, 0, nil, nil)
	if c := bound.Condition(spec.ConditionPodScheduled); c == nil || c.Status != spec.ConditionTrue {
		t.Errorf("bound: %+v", c)
	}
	if c := unbound.Condition(spec.ConditionPodScheduled); c == nil || c.Status != spec.ConditionFalse || c.Reason != "Unschedulable" {
		t.Errorf("not bound: %+v", c)
	}
}

func TestPodsOnUnreachableNodeAreNotReady(t *testing.T) {
	p, b, h := readyPod()
	node := &spec.NodeStatus{Verdict: spec.VerdictLost, PodsNotReady: true, Cause: "silent", Since: wall.Add(time.Minute)}
	s := statusOf(p, b, 7, h, node)
	for _, kind := range []string{spec.ConditionContainersReady, spec.ConditionReady} {
		c := s.Condition(kind)
		if c.Status != spec.ConditionFalse || c.Reason != "NodeUnreachable" ||
			c.Message != "node n1: silent" || !c.TransitionTime.Equal(node.Since) {
			t.Errorf("%+v", c)
		}
	}
	if s.Phase != spec.PhaseRunning || s.Containers[0].Ready {
		t.Errorf("%+v", s)
	}
	if !h.Status.Ready() || !h.Status.Containers[0].Ready {
		t.Error("the stored record was modified")
	}
	h.Status.Phase = spec.PhaseSucceeded
	if s := statusOf(p, b, 7, h, node); !s.Ready() {
		t.Error("the loss of its node changed the status of a finished pod")
	}
}

func statusOf(p *spec.Pod, b *spec.Binding, epoch int64, reported *spec.ReportedStatus, node *spec.NodeStatus) spec.PodStatus {
	return (&Pod{Pod: p, Binding: b, Epoch: epoch, Reported: reported}).statusOn(node)
}
