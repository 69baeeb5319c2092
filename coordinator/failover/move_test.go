package failover

import (
	"fmt"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

var wall = time.Unix(1_800_000_000, 0)

// readyStatus returns the status of a ready pod at epoch 7.
func readyStatus() *spec.ReportedStatus {
	return &spec.ReportedStatus{UID: "u", Epoch: 7, Status: spec.PodStatus{
		Phase:      spec.PhaseRunning,
		Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}},
		Containers: []spec.ContainerStatus{{Name: "c", Ready: true, State: spec.ContainerState{Running: &spec.Running{}}}},
	}}
}

func TestAMoveIsRecordedByPhase(t *testing.T) {
	h := readyStatus()
	m := &Move{
		ID: "web-n1-5", Cause: "Lost", Class: spec.Fenced, UID: "u", From: "n1", To: "n2", Epoch: 7, Wall: wall,
		LastSeen: 100 * sec, Suspected: 102 * sec, Judged: 103 * sec, Fenced: 109 * sec, Bound: 110 * sec,
	}
	if got, want := m.Record().Phases, (spec.FailoverPhases{
		Detect: 2 * sec, Confirm: sec, Fence: 6 * sec, Place: sec, Deliver: -1, Start: -1, Ready: -1,
	}); got != want {
		t.Errorf("bound: %+v", got)
	}
	old := *h
	old.Epoch = 5
	if m.Observe(111*sec, &old) || m.Observe(111*sec, nil) {
		t.Error("a missing or outdated status advanced the move")
	}
	m.Delivered = 111 * sec
	notReady := *h
	notReady.Status.Conditions = nil
	if !m.Observe(112*sec, &notReady) || m.Observe(113*sec, &notReady) {
		t.Error("a running pod must advance the move exactly once")
	}
	if !m.Observe(115*sec, h) {
		t.Error("a ready pod did not advance the move")
	}
	r := m.Record()
	if got := r.Phases; got.Deliver != sec || got.Start != sec || got.Ready != 3*sec {
		t.Errorf("%+v", got)
	}
	if r.ID != "web-n1-5" || r.Cause != "Lost" || r.From != "n1" || r.To != "n2" || r.Epoch != 7 || r.PodUID != "u" || !r.Time.Equal(wall) {
		t.Errorf("%+v", r)
	}
}

func TestReadyStatusCompletesEarlierPhases(t *testing.T) {
	h := readyStatus()
	m := &Move{UID: "u", Epoch: 7, Bound: 110 * sec}
	if !m.Observe(112*sec, h) || m.Delivered != 112*sec || m.Running != 112*sec || m.Ready != 112*sec {
		t.Errorf("%+v", m)
	}
	if p := m.Record().Phases; p.Detect != -1 || p.Deliver != 2*sec || p.Start != 0 || p.Ready != 0 {
		t.Errorf("%+v", p)
	}
}

func TestSpansMatchRecordedPhases(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := &Move{}
		at := time.Duration(0)
		for i, moment := range []*time.Duration{&m.LastSeen, &m.Suspected, &m.Judged, &m.Fenced, &m.Bound, &m.Delivered, &m.Running, &m.Ready} {
			at += time.Duration(rapid.IntRange(0, 5).Draw(t, "after")) * sec
			if rapid.Bool().Draw(t, fmt.Sprint("known ", i)) {
				*moment = at + sec
			}
		}
		now := at + 2*sec
		p := m.Record().Phases
		want := map[string]time.Duration{
			"detect": p.Detect, "confirm": p.Confirm, "fence": p.Fence, "place": p.Place, "deliver": p.Deliver, "start": p.Start, "ready": p.Ready,
		}
		open := 0
		for _, s := range m.Spans(now, wall) {
			switch took := s.End.Sub(s.Start); {
			case !s.Reached:
				open++
				if want[s.Phase] != -1 || !s.End.Equal(wall) || open > 1 {
					t.Errorf("open: %+v, recorded %v", s, want[s.Phase])
				}
			case took != want[s.Phase] || s.End.After(wall):
				t.Errorf("%s took %v, recorded %v", s.Phase, took, want[s.Phase])
			}
			want[s.Phase] = -1
		}
		for phase, took := range want {
			if took != -1 {
				t.Errorf("no span of %s, recorded %v", phase, took)
			}
		}
	})
}
