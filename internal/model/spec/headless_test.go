package spec_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestHeadlessServiceWarnsThatPortsAreNotTranslated(t *testing.T) {
	for target, want := range map[spec.PortRef]bool{{Number: 80}: false, {Number: 8080}: true, {Name: "http"}: false} {
		s := &spec.Service{Meta: spec.Meta{Namespace: "default", Name: "web"}}
		s.Spec.ClusterIP, s.Spec.Ports = spec.ClusterIPNone, []spec.ServicePort{{Port: 80, Target: target}}
		spec.DefaultService(s)
		if got := fmt.Sprint(spec.ValidateService(s)); strings.Contains(got, "does not translate") != want {
			t.Errorf("targetPort %+v: got %s, want a warning: %t", target, got, want)
		}
	}
}
