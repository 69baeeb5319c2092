package workload

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestAWarningNamesTheHostPathThatAPodLeavesBehind(t *testing.T) {
	for name, tt := range map[string]struct {
		class, node, wantNode    string
		readOnly, deleted, warns bool
	}{
		"the same node":           {node: "a", wantNode: "a"},
		"no node yet":             {wantNode: "a"},
		"another node":            {node: "b", wantNode: "b", warns: true},
		"the class is confirmed":  {class: "stay", node: "b", wantNode: "b", warns: true},
		"all nodes share it":      {class: "fenced", node: "b", wantNode: "a"},
		"the pod only reads":      {readOnly: true, node: "b", wantNode: "a"},
		"the StatefulSet is gone": {deleted: true, node: "a", wantNode: "a", warns: true},
	} {
		w := newSetWorld(t, 1, spec.OrderedReady, "a")
		template := &w.s.Spec.Template
		template.Annotations = map[string]string{spec.AnnotationFailover: tt.class}
		template.Spec.Volumes = []spec.Volume{{Name: "host", HostPath: "/srv/db"}}
		template.Spec.Containers[0].Mounts = []spec.Mount{{Volume: "host", ReadOnly: tt.readOnly}}
		w.step()
		w.s.Status.DataNodes = map[string]string{"db-0": "a"}
		w.pods[0].Node = tt.node
		if tt.deleted {
			w.s.DeleteTime = now
		}
		for _, want := range []bool{tt.warns, false} { // the warning comes once
			warned := false
			for _, e := range Decide(w.s, Input{Pods: w.pods, History: w.history, Now: now, Exists: func(spec.Object) bool { return true }}).Events {
				warned = warned || e.Involved.Name == "db-0" && strings.Contains(e.Message, "/srv/db stays on node a")
			}
			w.step()
			if got := w.s.Status.DataNodes["db-0"]; warned != want || got != tt.wantNode {
				t.Errorf("%s: warning %v and node %q, want %v and %q", name, warned, got, want, tt.wantNode)
			}
		}
	}
}
