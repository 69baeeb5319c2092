package spec_test

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestUpdateMayOnlySetOrShortenTheDeadline(t *testing.T) {
	for _, c := range []struct {
		from, to time.Duration
		allowed  bool
	}{{0, time.Hour, true}, {time.Hour, time.Second, true}, {time.Second, time.Hour, false}, {time.Second, 0, false}} {
		old := &spec.Pod{Spec: &spec.PodSpec{ActiveDeadline: c.from}}
		errs := spec.ValidatePodUpdate(old, &spec.Pod{Spec: &spec.PodSpec{ActiveDeadline: c.to}})
		if (len(errs) == 0) != c.allowed || !c.allowed && !strings.Contains(errs[0].String(), "DeadlineSeconds: Forbidden: may be lowered") {
			t.Errorf("from %v to %v: %v", c.from, c.to, errs)
		}
	}
}

// test/oracle compares the rules that Kubernetes has for pods.
func TestTemplateRefusesWhatNoNodeWouldRun(t *testing.T) {
	d := &spec.Deployment{}
	d.Spec.Template.Spec = spec.PodSpec{
		ActiveDeadline: time.Hour, HostUsers: new(false), Containers: []spec.Container{{Name: "c", Command: []string{"x"}}},
		Security: spec.PodSecurity{Sysctls: []spec.Sysctl{{Name: "net.core.somaxconn"}}},
	}
	spec.DefaultDeployment(d)
	var got string
	for _, f := range spec.ValidateDeployment(d, spec.Options{}) {
		got += f.String() + "\n"
	}
	for _, want := range []string{
		"activeDeadlineSeconds: Forbidden", "hostUsers: Forbidden", `sysctls[0].name: Unsupported value: "net.core.somaxconn"`,
	} {
		if !strings.Contains(got, want) {
			t.Errorf("no %q in\n%s", want, got)
		}
	}
}
