package api

import (
	"slices"
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

func TestDeploymentWithNewRightsIsToldThatNoNodeFits(t *testing.T) {
	w, d := serve(t), deployment("d", 2)
	w.explain = "no node fits"
	template := d.GetSpec().GetTemplate().GetSpec()
	for _, step := range []struct {
		name   string
		change func()
		warns  bool
	}{
		{"no rights", func() {}, false},
		{"a high user", func() { template.Security = &musterv1.PodSecurity{RunAsUser: new(int64(100000))} }, true},
		{"the same rights", func() { *d.Spec.Replicas++ }, false},
		{"hostPID", func() { template.HostPid = true }, true},
	} {
		step.change()
		r, err := w.deployments.UpdateDeployment(t.Context(), &musterv1.UpdateDeploymentRequest{Deployment: d, AllowMissing: true})
		if err != nil || slices.Contains(r.GetWarnings(), w.explain) != step.warns {
			t.Errorf("%s: got the warnings %q and %v", step.name, r.GetWarnings(), err)
		}
	}
}
