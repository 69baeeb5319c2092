package rules

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestATargetOfADrainedNodeIsQuietOnlyWhileThatNodeHasNoResult(t *testing.T) {
	idle := func(f *checkFixture, ready bool) {
		f.table.SetNode(voters.Node{Name: "n1", Version: check.Version, Handlers: []spec.CheckHandler{check.HandlerHTTP}, Ready: ready}, f.Now)
		for range 300 {
			f.table.Reassign(f.Now)
			f.table.Tick(f.Now)
			f.Changed = map[Key]*Alert{}
			f.evaluate()
			f.Now = f.Now.Add(time.Second)
		}
	}
	for name, then := range map[string]func(*checkFixture){
		"the drain ends": func(f *checkFixture) {
			f.Drained = map[string]bool{"n2": true}
			idle(f, false)
		},
		"the node can't run the check": func(f *checkFixture) { f.run(5*time.Minute, spec.OutcomeErrored) },
		"the target fails":             func(f *checkFixture) { f.run(5*time.Minute, spec.OutcomeFailure) },
	} {
		f := newCheckFixture(time.Minute, shopURL)
		f.run(time.Minute, spec.OutcomeSuccess)
		f.Drained = map[string]bool{"n1": true}
		idle(f, false)
		idle(f, true)
		if len(f.Firing) > 0 {
			t.Fatalf("%v fire during the drain", f.Firing)
		}
		then(f)
		if len(f.Firing) != 1 {
			t.Errorf("%s: %v fire, want one alert", name, f.Firing)
		}
	}
}
