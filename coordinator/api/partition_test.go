package api

import (
	"slices"
	"strings"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/diagnosis"
	"github.com/musterhq/muster/internal/model/spec"
)

func (w *fixture) putBlockedNode(name string, verdict spec.Verdict, path spec.NodePath) {
	blocked := spec.BlockedNodePath{Path: path, Direction: spec.FromNodes, Outcome: spec.PathSilent}
	paths := &spec.NodePaths{Blocked: []spec.BlockedNodePath{blocked}, Message: "open " + string(path)}
	w.put(store.Key{Family: store.NodeInfo, Name: name}, &spec.NodeInfo{})
	w.put(store.Key{Family: store.NodeStatus, Name: name}, &spec.NodeStatus{Verdict: verdict, Cause: "evidence", Paths: paths})
}

func TestStatusWarnsOnceForEachCauseOfBlockedPathsAndForPartitionedNodes(t *testing.T) {
	w := serve(t)
	w.putBlockedNode("a", spec.VerdictReady, spec.PathGuard)
	w.putBlockedNode("b", spec.VerdictReady, spec.PathGossipUDP)
	w.putBlockedNode("c", spec.VerdictReady, spec.PathGuard)
	w.putBlockedNode("d", spec.VerdictPartitioned, spec.PathGuard)
	w.putBlockedNode("e", spec.VerdictLost, spec.PathGuard)
	status, err := w.cluster.GetStatus(t.Context(), &musterv1.GetStatusRequest{})
	got := slices.DeleteFunc(status.GetWarnings(), func(warning string) bool { return !strings.Contains(warning, "node") })
	want := []string{
		"the other nodes can't reach node d: evidence. Check the network and the firewalls between the nodes; " +
			`"muster describe node d" names the ports`,
		"the network is blocked for node b: open gossip-udp",
		"the network is blocked for the nodes a, c; on a: open guard",
	}
	if err != nil || !slices.Equal(got, want) {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

func TestDiagnosisSaysWhetherAPodLeavesItsPartitionedNode(t *testing.T) {
	w := serve(t)
	w.putBlockedNode("n1", spec.VerdictPartitioned, spec.PathGuard)
	stay := pod("stay")
	stay.Meta.Annotations = map[string]string{spec.AnnotationFailover: "stay"}
	created, err := w.pods.CreatePod(t.Context(), &musterv1.CreatePodRequest{Pod: stay})
	if err != nil {
		t.Fatal(err)
	}
	w.bind(created.GetPod(), "n1")
	w.bind(w.create("a"), "n1")
	for _, tt := range []struct{ pod, explainMove, want string }{
		{"a", "", diagnosis.MovesAfterPartition},
		{"a", "no room", "the pod fits on no other node: no room"},
		{"stay", "", "the pod's failover class is stay"},
	} {
		w.explainMove = tt.explainMove
		r, err := w.pods.GetPodDiagnosis(t.Context(), &musterv1.GetPodDiagnosisRequest{Name: tt.pod})
		d := r.GetDiagnosis()
		explained := slices.ContainsFunc(d.GetSteps(), func(s *musterv1.DiagnosisStep) bool { return strings.HasSuffix(s.GetText(), tt.want) })
		if err != nil || d.GetSummary() != "node n1 is Partitioned: evidence" || !explained {
			t.Errorf("got %v, %v; want %q", d, err, tt.want)
		}
		if got := w.api.Why(t.Context(), spec.ObjectName{Namespace: "default", Name: tt.pod}); got != tt.want {
			t.Errorf("an alert gets %q, want %q", got, tt.want)
		}
	}
}
