package api

import (
	"testing"

	"github.com/musterhq/muster/coordinator/network/podnet"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestNewSettingOfACheckNeedsCoordinatorsThatKeepIt(t *testing.T) {
	w := serve(t)
	for _, row := range []struct {
		follower podnet.Coordinator
		codes    check.ExitCodes
		want     string
	}{
		{podnet.Coordinator{Answered: true, Capability: spec.OwnCapability}, check.ExitCodesCommand, ""},
		{podnet.Coordinator{Answered: true}, check.ExitCodesPlugin, ""},
		{podnet.Coordinator{Answered: true}, check.ExitCodesCommand, "error"},
		{podnet.Coordinator{}, check.ExitCodesCommand, "warning"},
	} {
		w.api.deps.Capabilities = func() []podnet.Coordinator { return []podnet.Coordinator{row.follower} }
		c := &check.Check{Spec: check.Spec{Targets: []string{"exec://a"}, Probe: check.Probe{Exec: &check.Exec{ExitCodes: row.codes}}}}
		check.Default(c)
		got := ""
		for _, problem := range w.api.checkProblems(c) {
			switch {
			case problem.Path != "spec.exec.exitCodes":
			case problem.Warning:
				got += "warning"
			default:
				got += "error"
			}
		}
		if got != row.want {
			t.Errorf("%+v: got %q", row, got)
		}
	}
}
