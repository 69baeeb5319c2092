package api

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// serveNodes returns a client of a cluster with the nodes n0, n1 and so on.
func serveNodes(t *testing.T, count int) musterv1.CheckServiceClient {
	w := serve(t)
	for i := range count {
		w.put(store.Key{Family: store.NodeInfo, Name: fmt.Sprint("n", i)}, &spec.NodeInfo{
			CheckVersion: check.Version, CheckHandlers: []spec.CheckHandler{check.HandlerHTTP},
		})
	}
	service := &spec.Service{Meta: spec.Meta{Namespace: "default", Name: "db", Annotations: map[string]string{spec.AnnotationCheck: "disk"}}}
	w.put(store.Key{Family: store.Services, Namespace: "default", Name: "db"}, service)
	return musterv1.NewCheckServiceClient(w.conn)
}

func diskCheck(urls int, from *musterv1.CheckFrom) *musterv1.UpdateCheckRequest {
	c := &musterv1.Check{Meta: &musterv1.ObjectMeta{Name: "disk"}, Spec: &musterv1.CheckSpec{From: from}}
	for i := range urls {
		c.Spec.Targets = append(c.Spec.Targets, fmt.Sprint("http://localhost/", i))
	}
	return &musterv1.UpdateCheckRequest{Check: c, AllowMissing: true}
}

func TestPagesOfTargetsHaveEachPairOnceAndItsHistoryNeedsItsNode(t *testing.T) {
	client := serveNodes(t, 3)
	if _, err := client.UpdateCheck(t.Context(), diskCheck(2, &musterv1.CheckFrom{EachNode: true})); err != nil {
		t.Fatal(err)
	}
	var names []string
	req := &musterv1.ListCheckTargetsRequest{PageSize: 1}
	for {
		page, err := client.ListCheckTargets(t.Context(), req)
		if err != nil {
			t.Fatal(err)
		}
		for _, target := range page.GetTargets() {
			names = append(names, target.GetNode()+strings.TrimPrefix(target.GetTarget(), "http://localhost"))
		}
		req.PageToken = page.GetNextPageToken()
		if req.PageToken == "" {
			break
		}
	}
	if got := fmt.Sprint(names); got != "[n0/0 n0/1 n1/0 n1/1 n2/0 n2/1]" {
		t.Errorf("got %s", got)
	}
	for node, want := range map[string]codes.Code{"n1": codes.OK, "": codes.InvalidArgument, "n9": codes.NotFound} {
		r, err := client.GetCheckHistory(t.Context(), &musterv1.GetCheckHistoryRequest{Name: "disk", Target: "http://localhost/0", Node: node})
		wrongNode := err == nil && r.GetHistory().GetNode() != node
		if status.Code(err) != want || wrongNode {
			t.Errorf("node %q: got %v, %v", node, r, err)
		}
	}
}

func TestEachPairCountsTowardTheLimitOfTargets(t *testing.T) {
	client := serveNodes(t, check.MaxClusterTargets/check.MaxTargets+1)
	_, err := client.UpdateCheck(t.Context(), diskCheck(check.MaxTargets, &musterv1.CheckFrom{EachNode: true}))
	if !slices.Contains(violations(err), "spec.targets") {
		t.Errorf("got %v", err)
	}
}

func TestEditWarnsOfTheHistoryAndTheEndpointsThatEachNodeTakes(t *testing.T) {
	client := serveNodes(t, 1)
	for _, step := range []struct {
		from *musterv1.CheckFrom
		want string
	}{
		{nil, ""},
		{&musterv1.CheckFrom{EachNode: true}, "deletes the history of all targets"},
		{&musterv1.CheckFrom{EachNode: true, NodeSelector: map[string]string{"a": "b"}}, "each node that no longer matches"},
		{&musterv1.CheckFrom{EachNode: true}, "the Service db has no endpoints"},
	} {
		r, err := client.UpdateCheck(t.Context(), diskCheck(1, step.from))
		if err != nil || !strings.Contains(fmt.Sprint(r.GetWarnings()), step.want) {
			t.Errorf("%v: got %q, %v; want %q", step.from, r.GetWarnings(), err, step.want)
		}
	}
}
