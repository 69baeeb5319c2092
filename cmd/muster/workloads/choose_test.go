package workloads

import (
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestWhyExplainsTheWorstPodOfAWorkload(t *testing.T) {
	holds := func(kind string) *musterv1.Condition {
		return &musterv1.Condition{Type: kind, Status: musterv1.ConditionStatus_CONDITION_STATUS_TRUE}
	}
	rank := 0
	for _, conditions := range [][]*musterv1.Condition{
		{holds("Ready")},
		{holds("Ready"), holds("ProbeErrored")},
		{{Type: "Ready", Reason: "NodeUnreachable"}},
		{{Type: "Ready", Reason: "ContainersNotReady"}},
	} {
		next := troubledPod(&musterv1.Pod{Status: &musterv1.PodStatus{Conditions: conditions}})
		if next <= rank {
			t.Errorf("a pod with %v has the rank %d, want more than %d", conditions, next, rank)
		}
		rank = next
	}
}
