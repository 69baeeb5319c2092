package rules

import (
	"maps"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestAlertHasTheNameTheDescriptionAndTheRunbookOfItsCheck(t *testing.T) {
	f := newCheckFixture(0, "http://a/")
	f.check.Annotations = map[string]string{
		spec.AnnotationDisplayName: "My Shop", "description": "Takes orders", "runbook_url": "https://wiki.test/shop",
	}
	f.run(10*time.Second, spec.OutcomeFailure)
	got := f.sent[0].Annotations
	for name, want := range map[string]string{
		"title": "Down: My Shop", "description": "got 503", "check_description": "Takes orders", "runbook_url": "https://wiki.test/shop",
	} {
		if got[name] != want {
			t.Errorf("%s: got %q, want %q", name, got[name], want)
		}
	}
}

func TestAlertAboutSeveralChecksHasOnlyWhatTheyShare(t *testing.T) {
	var targets []*verdict.Facts
	for _, description := range []string{"a", "b"} {
		annotations := map[string]string{"description": description, "runbook_url": "https://wiki.test/"}
		targets = append(targets, &verdict.Facts{Check: &check.Check{Meta: spec.Meta{Annotations: annotations}}})
	}
	if got := guideOf(targets); !maps.Equal(got, map[string]string{RunbookURL: "https://wiki.test/"}) {
		t.Errorf("got %v, want only the runbook", got)
	}
}
