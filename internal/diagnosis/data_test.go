package diagnosis

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

func TestADeletionThatWaitsNamesTheRemedy(t *testing.T) {
	pod := &spec.Pod{Meta: spec.Meta{DeleteTime: time.Now()}}
	for node, want := range map[string]bool{"n": true, "": false} {
		if d := Diagnose(&Input{Node: node, Pod: pod, Refusal: "remedy"}); strings.Contains(d.Summary, "remedy") != want {
			t.Errorf("node %q: %s", node, d.Summary)
		}
	}
}

func TestAReadyPodWithoutItsDataIsExplained(t *testing.T) {
	for reason, want := range map[string]string{spec.ReasonDataLeftBehind: "without its earlier data", spec.ReasonClaimDenied: "permission"} {
		d := Diagnose(&Input{Node: "n", Pod: &spec.Pod{}, Events: []spec.Event{{Reason: reason, Message: "directory"}}})
		if !strings.Contains(d.Summary, want) || !slices.ContainsFunc(d.Steps, func(s Step) bool { return s.Text == "directory" }) {
			t.Errorf("%s: got %+v", reason, d)
		}
	}
}
