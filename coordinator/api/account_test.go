package api

import (
	"strings"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestMissingServiceAccountGetsAWarning(t *testing.T) {
	w := serve(t)
	account := &spec.ServiceAccount{Meta: spec.Meta{Namespace: "default", Name: "app"}}
	w.put(store.Key{Family: store.ServiceAccounts, Namespace: "default", Name: "app"}, account)
	for name, warns := range map[string]bool{"default": false, "app": false, "typo": true} {
		p, d := pod(name), deployment(name, 1)
		p.Spec.ServiceAccountName, d.Spec.Template.Spec.ServiceAccountName = name, name
		r, err := w.pods.CreatePod(t.Context(), &musterv1.CreatePodRequest{Pod: p})
		if err != nil || strings.Contains(strings.Join(r.GetWarnings(), ""), "serviceAccountName") != warns {
			t.Errorf("pod %s: got %q, %v", name, r.GetWarnings(), err)
		}
		for _, want := range []bool{warns, false} { // an update that keeps the name does not warn again
			r, err := w.deployments.UpdateDeployment(t.Context(), &musterv1.UpdateDeploymentRequest{Deployment: d, AllowMissing: true})
			if err != nil || strings.Contains(strings.Join(r.GetWarnings(), ""), "serviceAccountName") != want {
				t.Errorf("Deployment %s: got %q, %v", name, r.GetWarnings(), err)
			}
		}
	}
}
