package objects

import (
	"strings"
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
)

func TestGetWarnsOfEnumValuesFromANewerCoordinator(t *testing.T) {
	f, pod := aCluster(t), webPod("newer", "n1", true)
	pod.Status.Phase, pod.Spec.Tolerations = 99, []*musterv1.Toleration{{Key: "gpu", Effect: 99}}
	respond[*musterv1.ListPodsRequest](f, &musterv1.ListPodsResponse{
		Pods: []*musterv1.Pod{pod, webPod("web", "n1", true), webPod("web2", "n2", false)},
	})
	got := newShell(t, f).run("get", "pods", "-o", "jsonpath={.items[*].metadata.name}")
	if got.status != 0 || got.stdout != "newer web web2" || !strings.Contains(got.stderr, "pod/newer: warning: spec.tolerations[0].effect") {
		t.Errorf("got %+v, want all pods and a warning", got)
	}
}

// No cluster-wide kind can be used in a manifest yet, so this test pretends that pods are
// cluster-wide.
func TestClusterWideObjectHasNoNamespace(t *testing.T) {
	kind.Pod.Namespaced = false
	t.Cleanup(func() { kind.Pod.Namespaced = true })
	const text = "{apiVersion: v1, kind: Pod, metadata: {name: p, namespace: a}, spec: {containers: [{name: c, command: [x]}]}}"
	s := newShell(t, newCluster(t))
	if got := s.runWith(text, "diff", "-n", "b", "-f", "-"); !strings.Contains(got.stdout, "applied/Pod.p\n") {
		t.Errorf("diff: got %+v, want the header applied/Pod.p", got)
	}
	if got := s.runWith(text, "delete", "-n", "b", "-f", "-"); !strings.HasPrefix(got.stderr, `pod "p" not found:`) {
		t.Errorf("delete: got %+v, want an error without a namespace", got)
	}
}
