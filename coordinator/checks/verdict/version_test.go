package verdict

import (
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestCheckWithANewerSettingWaitsForAnUpgradedAgent(t *testing.T) {
	table, now := New(nil), time.Now()
	check := &spec.Check{Meta: spec.Meta{Name: "shop"}}
	check.Spec = spec.CheckSpec{Targets: []string{"http://shop.test/"}, Probe: spec.CheckProbe{Addresses: spec.AllAddresses}}
	spec.DefaultCheck(check)
	table.SetCheck(check, "", func(string) *spec.TargetRecord { return nil }, now)
	for _, version := range []int32{0, spec.CheckVersion, 0} {
		table.SetNode(Node{Name: "n1", Handlers: spec.CheckHandlers(), Version: version, Ready: true}, now)
		table.Tick(now)
		got := table.Target(TargetID{check.Key(), check.Spec.Targets[0]}, now)
		if isOld := version == 0; isOld != (len(got.Votes) == 0) || isOld != strings.Contains(got.Message, "upgrade") {
			t.Errorf("with the version %d: %d votes, %q", version, len(got.Votes), got.Message)
		}
	}
}
