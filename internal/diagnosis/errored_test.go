package diagnosis

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestSummaryNamesAProbeThatCannotRun(t *testing.T) {
	const message = "Liveness probe of container c: no such file"
	for name, test := range map[string]struct {
		edit  func(*Input)
		named bool
	}{
		"ready":     {func(*Input) {}, true},
		"not ready": {func(f *Input) { f.Status.Containers[0].Ready = false }, true},
		"restarted": {func(f *Input) { f.Status.Containers[0].Last.Terminated = &spec.Terminated{ExitCode: 1} }, true},
		"moved":     {func(f *Input) { f.Moves = []spec.Failover{{From: "b", To: "a"}} }, true},
		"its container": {func(f *Input) {
			f.Container = "c"
			f.Probes = []spec.ProbeState{{ID: spec.ProbeID{Container: "c"}, ErroredReason: "no such file"}}
		}, true},
		"another container": {func(f *Input) { f.Container = "d" }, false},
		"it runs again":     {func(f *Input) { f.Status.Conditions[0].Status = spec.ConditionFalse }, false},
		"lost node":         {func(f *Input) { f.NodeStatus = &spec.NodeStatus{Verdict: spec.VerdictLost} }, false},
	} {
		f := &Input{Now: time.Unix(1e6, 0), Node: "a", Pod: &spec.Pod{Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "c"}}}}}
		f.Status.Conditions = []spec.Condition{{Type: spec.ConditionProbeErrored, Status: spec.ConditionTrue, Message: message}}
		f.Status.Containers = []spec.ContainerStatus{
			{Name: "c", Started: true, Ready: true, State: spec.ContainerState{Running: &spec.Running{}}},
		}
		test.edit(f)
		if summary := Diagnose(f).Summary; strings.Contains(summary, message) != test.named {
			t.Errorf("%s: the summary is %q", name, summary)
		}
	}
}
