package spec_test

import (
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestAPodKeepsItsServiceAccount(t *testing.T) {
	for names, allowed := range map[[2]string]bool{{"", "a"}: false, {"default", ""}: true, {"a", "b"}: false, {"a", ""}: false} {
		old, pod := &spec.Pod{Spec: &spec.PodSpec{ServiceAccountName: names[0]}}, &spec.Pod{Spec: &spec.PodSpec{ServiceAccountName: names[1]}}
		if errs := spec.ValidatePodUpdate(old, pod); (len(errs) == 0) != allowed {
			t.Errorf("from %q to %q: got %v, want it allowed: %t", names[0], names[1], errs, allowed)
		}
	}
}
