package verdict

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestCheckWithANewerSettingWaitsForAnUpgradedAgent(t *testing.T) {
	table, now := New(), time.Now()
	c := &check.Check{Meta: spec.Meta{Name: "shop"}}
	exec := &check.Exec{Command: []string{"unit"}, ExitCodes: check.ExitCodesCommand}
	c.Spec = check.Spec{Targets: []string{"exec://localhost"}, Probe: check.Probe{Exec: exec}}
	check.Default(c)
	table.SetCheck(c, "", func(TargetID) *check.TargetRecord { return nil }, now)
	for _, version := range []int32{2, check.Version, 2} {
		table.SetNode(voters.Node{Name: "n1", Handlers: check.Handlers(), Version: version, Ready: true}, now)
		table.Tick(now)
		got := table.Target(TargetID{Check: c.Key(), URL: c.Spec.Targets[0]}, now)
		if isOld := version == 2; isOld != (len(got.Votes) == 0) || isOld != strings.Contains(got.Message, "upgrade") {
			t.Errorf("with the version %d: %d votes, %q", version, len(got.Votes), got.Message)
		}
	}
}
