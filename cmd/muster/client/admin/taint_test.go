package admin

import (
	"slices"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestRemovingATaintUndoesAddingIt(t *testing.T) {
	before := []spec.Taint{{Key: "old", Effect: spec.NoSchedule}}
	for _, removal := range []string{"gpu-", "gpu:NoSchedule-"} {
		_, changes, err := parseTaints([]string{"node/n1", "gpu=yes:NoSchedule"})
		if err != nil {
			t.Fatal(err)
		}
		remove, err := parseTaint(removal)
		if err != nil {
			t.Fatal(err)
		}
		got, done, err := changeTaints(before, append(changes, remove), false)
		if err != nil || done != "modified" || !slices.Equal(got, before) {
			t.Errorf("%s: got %v, %q, %v; want %v, modified", removal, got, done, err, before)
		}
	}
}
