package diagnosis

import (
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestReadyPodShowsTheLimitsThatItHasHit(t *testing.T) {
	at := func(s int64) time.Time { return time.Unix(1e6+s, 0) }
	running := func(name string) spec.ContainerStatus {
		return spec.ContainerStatus{Name: name, Ready: true, State: spec.ContainerState{Running: &spec.Running{StartedAt: at(0)}}}
	}
	in := Input{
		Now: at(9), Node: "n", FromAgent: true, Pod: &spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "a"}, {Name: "b"}}}},
		Status: spec.PodStatus{StartTime: at(0), Containers: []spec.ContainerStatus{running("a"), running("b")}},
		Events: []spec.Event{
			{Reason: spec.ReasonOOMKilled, Message: "memory", LastTime: at(5), Involved: spec.ObjectRef{FieldPath: "spec.containers{a}"}},
			{Reason: spec.ReasonPIDLimitReached, Message: "pids", LastTime: at(3)},
		},
	}
	for container, want := range map[string][]string{
		"":  {"the pod is ready, but it has hit a limit (OOMKilled)", "started", "started", "ready", "pids", "memory"},
		"b": {"the pod is ready, but it has hit a limit (PIDLimitReached)", "started", "ready", "pids"},
	} {
		in.Container = container
		d := Diagnose(&in)
		got := []string{d.Summary}
		for _, s := range d.Steps {
			got = append(got, s.Text)
		}
		if !slices.Equal(got, want) {
			t.Errorf("container %q: got %q, want %q", container, got, want)
		}
	}
}

func TestReadyPodShowsWhatItsNodeDenies(t *testing.T) {
	d := Diagnose(&Input{
		Node: "n", Pod: &spec.Pod{Spec: &spec.PodSpec{}},
		Events: []spec.Event{{Reason: spec.ReasonHostPathDenied, Message: "remedy"}, {Reason: "Pulled"}},
	})
	hasRemedy := slices.ContainsFunc(d.Steps, func(s Step) bool { return s.Text == "remedy" })
	if want := "the pod is ready, but it lacked a permission when it started (HostPathDenied)"; d.Summary != want || !hasRemedy {
		t.Errorf("got %q with %v, want %q and the event's message", d.Summary, d.Steps, want)
	}
}
