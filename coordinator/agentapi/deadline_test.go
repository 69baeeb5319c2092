package agentapi

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestAssignmentCarriesTheStartOfTheDeadlineToTheNextNode(t *testing.T) {
	start := time.Unix(1000, 0)
	p := &fleet.Pod{Pod: &spec.Pod{Meta: spec.Meta{UID: "u"}, Spec: &spec.PodSpec{}}, Epoch: 2, Binding: &spec.Binding{}}
	p.Reported = &spec.ReportedStatus{UID: "u", Epoch: 1, Status: spec.PodStatus{StartTime: start}}
	if got := assignment(p, 0).GetStartTime(); got != nil {
		t.Errorf("a pod without a deadline keeps the start time %v", got)
	}
	p.Spec.ActiveDeadline = time.Hour
	if got := assignment(p, 0).GetStartTime().AsTime(); !got.Equal(start) {
		t.Errorf("start time %v, want %v", got, start)
	}
}
