package failover

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestAFencedPodNeverLeavesBeforeTheFence(t *testing.T) {
	for bits := range 8 {
		p := Stranded{Class: spec.Fenced, WantsToStay: bits&1 != 0, Deleting: bits&2 != 0, RiskAccepted: bits&4 != 0}
		if got := p.Departure(); got != AfterFence && got != Stays {
			t.Errorf("%+v: %v", p, got)
		}
	}
}

func TestDepartureFollowsTheClassAndTheUsersWishes(t *testing.T) {
	for p, want := range map[Stranded]Departure{
		{Class: spec.Fast}:                                          Overlapping,
		{Class: spec.Fast, WantsToStay: true}:                       Stays,
		{Class: spec.Fast, WantsToStay: true, Deleting: true}:       Overlapping,
		{Class: spec.Fenced}:                                        AfterFence,
		{Class: spec.Fenced, WantsToStay: true}:                     Stays,
		{Class: spec.Fenced, WantsToStay: true, RiskAccepted: true}: AfterFence,
		{Class: spec.Stay, WantsToStay: true, Deleting: true}:       Stays,
		{Class: spec.Stay, WantsToStay: true, RiskAccepted: true}:   Released,
	} {
		if got := p.Departure(); got != want {
			t.Errorf("%+v: %v, want %v", p, got, want)
		}
	}
}

func TestAMoveCountsAgainstTheRateForOneSecond(t *testing.T) {
	var p Pacer
	p.Moved(10 * sec)
	p.Moved(10*sec + 500*ms)
	if before, after := p.Budget(11*sec-ms, 3), p.Budget(11*sec, 3); before != 1 || after != 2 {
		t.Errorf("the budget is %d and then %d, want 1 and 2", before, after)
	}
}

func TestStuckPodLeavesOnlyIfAMoveLosesAndRepeatsNothing(t *testing.T) {
	full := spec.NodeInfo{NoSpaceFor: []string{spec.NormalizeImage("big")}}
	broken := spec.NodeInfo{CannotStart: "the disk is full"}
	waiting := &spec.ReportedStatus{Status: spec.PodStatus{Phase: spec.PhasePending, Containers: []spec.ContainerStatus{{Name: "b"}}}}
	half := &spec.ReportedStatus{Status: spec.PodStatus{Phase: spec.PhasePending, Containers: []spec.ContainerStatus{
		{Name: "a", ID: "1"}, {Name: "b"},
	}}}
	const noStart, noSpace = "can't start pods", "has no space left for image big"
	for name, tt := range map[string]struct {
		node    spec.NodeInfo
		current *spec.ReportedStatus
		change  func(*spec.Pod)
		want    string
	}{
		"healthy node":            {current: waiting},
		"nothing has started":     {node: broken, current: waiting, want: noStart},
		"something has started":   {node: broken, current: half},
		"no status yet":           {node: broken},
		"finished":                {node: broken, current: &spec.ReportedStatus{Status: spec.PodStatus{Phase: spec.PhaseFailed}}},
		"being deleted":           {node: broken, current: waiting, change: func(p *spec.Pod) { p.DeleteTime = time.Unix(1, 0) }},
		"no space for an image":   {node: full, current: half, want: noSpace},
		"a move would run it too": {node: full, current: half, change: func(p *spec.Pod) { p.Spec.RestartPolicy = spec.RestartOnFailure }},
		"local data": {node: broken, current: waiting, change: func(p *spec.Pod) {
			p.Annotations = map[string]string{spec.AnnotationFailover: string(spec.Stay)}
			p.Spec.Volumes = []spec.Volume{{Name: "v", EmptyDir: &spec.EmptyDir{}}}
		}},
	} {
		p := &spec.Pod{Spec: &spec.PodSpec{
			RestartPolicy: spec.RestartAlways, Containers: []spec.Container{{Name: "a", Image: "small"}, {Name: "b", Image: "big"}},
		}}
		if tt.change != nil {
			tt.change(p)
		}
		if got := StuckReason(&tt.node, p, tt.current); got != tt.want {
			t.Errorf("%s: got %q, want %q", name, got, tt.want)
		}
	}
}
