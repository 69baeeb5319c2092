package api

import (
	"strings"
	"testing"

	"google.golang.org/grpc/codes"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestUpdateMayRepeatTheChosenNode(t *testing.T) {
	w := serve(t)
	w.bind(w.create("web"), "n0")
	p := pod("web")
	p.Spec.NodeName = "n0"
	r, err := w.pods.UpdatePod(t.Context(), &musterv1.UpdatePodRequest{Pod: p})
	if err != nil || r.GetResult() != musterv1.WriteResult_WRITE_RESULT_UNCHANGED || !strings.Contains(r.String(), "spec.nodeName: ignored") {
		t.Errorf("the same node: %v, %v", r, err)
	}
	p.Spec.NodeName = "n1"
	if _, err := w.pods.UpdatePod(t.Context(), &musterv1.UpdatePodRequest{Pod: p}); strings.Join(violations(err), " ") != "spec.nodeName" {
		t.Errorf("another node: %v", err)
	}
}

func TestBarePodWithNodeNameIsNotEvicted(t *testing.T) {
	w, p := serve(t), pod("web")
	p.Spec.NodeName = "n0"
	r, err := w.pods.CreatePod(t.Context(), &musterv1.CreatePodRequest{Pod: p})
	if err != nil || len(r.GetWarnings()) > 0 || r.GetPod().GetFailoverClass() != musterv1.FailoverClass_FAILOVER_CLASS_STAY {
		t.Fatalf("%v, %v", r, err)
	}
	w.bind(r.GetPod(), "n0")
	_, err = w.evict("web")
	wantStatus(t, "eviction", err, codes.FailedPrecondition, "NO_OTHER_NODE")
}
