package api

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/troubles/trouble"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestWorkloadsHaveTroublesAndShareTheListOfOutages(t *testing.T) {
	w := serve(t)
	w.putOutages("a", time.Time{}, 300, 100)
	start := time.Now().Add(-200 * time.Hour)
	end := start.Add(time.Minute)
	w.put(store.TroublesKey("uid"), store.EncodeJSON(trouble.Record{
		Troubles: []trouble.Trouble{{Start: start, End: start}, {Start: start, End: end, Causes: []trouble.Cause{{Answer: "no database"}}}},
		Ended:    []trouble.Outage{{Start: start, End: end, Count: 1}},
	}))
	meta := spec.Meta{Namespace: "default", Name: "web", UID: "uid", Labels: map[string]string{"app": "web"}}
	w.put(store.Deployments.Key(meta.Key()), &spec.Deployment{Meta: meta})

	var troubles []*musterv1.Trouble
	for deadline := time.Now().Add(time.Minute); len(troubles) == 0; {
		resp, err := musterv1.NewPodServiceClient(w.conn).ListTroubles(t.Context(), &musterv1.ListTroublesRequest{Workload: "deployment/web"})
		if err != nil || time.Now().After(deadline) {
			t.Fatalf("no troubles: %v", err)
		}
		troubles = resp.GetTroubles()
	}
	// The fixture's wall clock is an hour ahead of the steady time.
	if got := troubles[0]; !got.GetEndTime().AsTime().Equal(end.Add(time.Hour)) || got.GetCauses()[0].GetAnswer() != "no database" {
		t.Errorf("the latest trouble is %v", got)
	}

	type filter = musterv1.CheckTargetFilter
	for req, want := range map[*musterv1.ListOutagesRequest]string{
		{PageSize: 1}:      "a deployment/web a",
		{ChecksOnly: true}: "a a",
		{Filter: &filter{Namespace: "default", Name: "web"}}: "deployment/web",
		{Filter: &filter{Name: "deployment/web"}}:            "deployment/web",
		{Filter: &filter{LabelSelector: "app!=web"}}:         "a a",
		{Filter: &filter{Namespace: "other"}}:                "",
	} {
		var names []string
		for more := true; more; more = req.GetPageToken() != "" {
			resp, err := musterv1.NewCheckServiceClient(w.conn).ListOutages(t.Context(), req)
			if err != nil {
				t.Fatal(err)
			}
			for _, outage := range resp.GetOutages() {
				names = append(names, outage.GetCheck()+outage.GetWorkload())
			}
			req.PageToken = resp.GetNextPageToken()
		}
		if got := strings.Join(names, " "); got != want {
			t.Errorf("%v: got %q, want %q", req, got, want)
		}
	}
}
