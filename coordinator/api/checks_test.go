package api

import (
	"slices"
	"testing"

	"google.golang.org/grpc/codes"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestStoredCheckThatIsNoLongerValidCanBePaused(t *testing.T) {
	w := serve(t)
	stored := &check.Check{Meta: spec.Meta{Namespace: "default", Name: "old", UID: "u1"}}
	stored.Spec.Targets = []string{"http://a.test/"}
	stored.Spec.Probe.HTTP = &check.HTTP{FailIfBodyMatchesRegexp: []string{"costs $0"}}
	check.Default(stored)
	w.put(store.Key{Family: store.Checks, Namespace: "default", Name: "old"}, stored)
	client := musterv1.NewCheckServiceClient(w.conn)
	pause := func(until, target string) error {
		got, err := client.GetCheck(t.Context(), &musterv1.GetCheckRequest{Namespace: "default", Name: "old"})
		if err != nil {
			t.Fatal(err)
		}
		got.Check.Meta.Annotations = map[string]string{spec.AnnotationPauseUntil: until}
		got.Check.Spec.Targets = []string{target}
		_, err = client.UpdateCheck(t.Context(), &musterv1.UpdateCheckRequest{Check: got.Check})
		return err
	}
	const until = "2100-01-01T00:00:00Z"
	if err := pause(until, "http://b.test/"); !slices.Contains(violations(err), "spec.http.failIfBodyMatchesRegexp[0]") {
		t.Errorf("with a changed spec: got %v, want an error in the pattern", err)
	}
	if err := pause("soon", "http://a.test/"); len(violations(err)) != 1 {
		t.Errorf("with an invalid time: got %v, want only that error", err)
	}
	if err := pause(until, "http://a.test/"); err != nil {
		t.Error(err)
	}
}

func TestDeleteWithARevisionSparesACheckThatHasChanged(t *testing.T) {
	client := musterv1.NewCheckServiceClient(serve(t).conn)
	check := &musterv1.Check{Meta: &musterv1.ObjectMeta{Name: "a"}, Spec: &musterv1.CheckSpec{Targets: []string{"http://a.test/"}}}
	created, err := client.CreateCheck(t.Context(), &musterv1.CreateCheckRequest{Check: check})
	check.Meta.Labels = map[string]string{"owner": "me"}
	updated, updateErr := client.UpdateCheck(t.Context(), &musterv1.UpdateCheckRequest{Check: check})
	if err != nil || updateErr != nil {
		t.Fatal(err, updateErr)
	}
	_, err = client.DeleteCheck(t.Context(), &musterv1.DeleteCheckRequest{Name: "a", Revision: created.Check.Meta.Revision})
	wantStatus(t, "with the old revision", err, codes.Aborted, "REVISION_CONFLICT")
	if _, err := client.DeleteCheck(t.Context(), &musterv1.DeleteCheckRequest{Name: "a", Revision: updated.Check.Meta.Revision}); err != nil {
		t.Error(err)
	}
}
