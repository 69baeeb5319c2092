package session

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/agent/runner"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire/wiretest"
)

func TestUnknownValueInAnAssignmentCostsOnlyItsPod(t *testing.T) {
	for path, newer := range wiretest.WithUnknownEnum(assignment(pod("a"), 1, 1)) {
		o := &connection{Session: New(Config{}, Deps{Results: NewResults()}), handles: map[spec.ProbeID]uint32{}}
		var set runner.Assignments
		err := o.gather(&set, &agentv1.Assignments{Assignments: []*agentv1.Assignment{newer, assignment(pod("b"), 2, 4)}}, nil)
		if err != nil || len(set.Assigned) != 2 || set.Assigned[0].Pod.UID != "u-a" || set.Assigned[1].Unreadable != nil {
			t.Fatalf("%s: got %+v, %v", path, set.Assigned, err)
		}
		inSpec := strings.HasPrefix(path, "pod.spec.")
		if want := inSpec || path == "class"; want != (set.Assigned[0].Unreadable != nil) {
			t.Errorf("%s: Unreadable is %v", path, set.Assigned[0].Unreadable)
		}
		if _, offered := o.received.pods["u-a"]; inSpec && offered {
			t.Errorf("%s: the next session would take the incomplete pod for valid", path)
		}
	}
}
