package verdict

import (
	"testing"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestATrialAddsNoTargetToTheList(t *testing.T) {
	w := newWorld(t, "a")
	c := &check.Check{Meta: spec.Meta{Name: "trial"}, Spec: check.Spec{Targets: []string{"http://shop.test/"}}}
	check.Default(c)
	w.table.TrialNodes(c, false)
	if ids := ordered.Values(w.table.IDs(ordered.Range{})); len(ids) > 0 {
		t.Errorf("the table lists %v", ids)
	}
}
