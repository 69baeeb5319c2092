package diagnosis

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestADeletionThatWaitsNamesTheRemedy(t *testing.T) {
	pod := &spec.Pod{Meta: spec.Meta{DeleteTime: time.Now()}, Spec: &spec.PodSpec{}}
	for node, want := range map[string]bool{"n": true, "": false} {
		if d := Diagnose(&Input{Node: node, Pod: pod, Refusal: "remedy"}); strings.Contains(d.Summary, "remedy") != want {
			t.Errorf("node %q: %s", node, d.Summary)
		}
	}
}

func TestAReadyPodWithoutItsDataIsExplained(t *testing.T) {
	for reason, want := range map[string]string{spec.ReasonDataLeftBehind: "without its earlier data", spec.ReasonClaimDenied: "permission"} {
		d := Diagnose(&Input{Node: "n", Pod: &spec.Pod{Spec: &spec.PodSpec{}}, Events: []spec.Event{{Reason: reason, Message: "directory"}}})
		if !strings.Contains(d.Summary, want) || !slices.ContainsFunc(d.Steps, func(s Step) bool { return s.Text == "directory" }) {
			t.Errorf("%s: got %+v", reason, d)
		}
	}
}

func TestAPodThatARolloutHoldsOnALostNodeNamesTheRemedy(t *testing.T) {
	node := &spec.NodeStatus{Verdict: spec.VerdictLost, PodsNotReady: true, Since: time.Now()}
	for afterLoss, want := range map[time.Duration]bool{time.Second: true, -time.Minute: false} {
		wait := spec.Event{Reason: "FailoverWaits", Message: "remedy", LastTime: node.Since.Add(afterLoss)}
		d := Diagnose(&Input{Node: "n", NodeStatus: node, Pod: &spec.Pod{Spec: &spec.PodSpec{}}, Events: []spec.Event{wait}})
		if slices.ContainsFunc(d.Steps, func(s Step) bool { return s.Text == "remedy" }) != want {
			t.Errorf("an event %v after the loss: got %+v", afterLoss, d)
		}
	}
}

func TestAPodThatWaitsOnlyForTheFenceSaysSo(t *testing.T) {
	for name, test := range map[string]struct {
		edit func(*Input)
		want bool
	}{
		"fenced":            {func(*Input) {}, true},
		"fast":              {func(f *Input) { f.Fenced = false }, false},
		"fits nowhere":      {func(f *Input) { f.Refusal = "0/2 nodes fit" }, false},
		"held by a rollout": {func(f *Input) { f.Events = []spec.Event{{Reason: "FailoverWaits"}} }, false},
		"not lost yet":      {func(f *Input) { f.NodeStatus.Verdict = spec.VerdictUnreachable }, false},
	} {
		node := &spec.NodeStatus{Verdict: spec.VerdictLost, PodsNotReady: true}
		f := &Input{Node: "n", NodeStatus: node, Fenced: true, Pod: &spec.Pod{Spec: &spec.PodSpec{}}}
		test.edit(f)
		steps := Diagnose(f).Steps
		if slices.ContainsFunc(steps, func(s Step) bool { return s.Text == movesAfterFence }) != test.want {
			t.Errorf("%s: got %+v", name, steps)
		}
	}
}

func TestAMoveFromAPartitionedNodeNamesItsCause(t *testing.T) {
	got := causeText(&spec.Failover{Cause: "Partitioned", From: "n1"})
	if want := "the other nodes could not reach node n1"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}
