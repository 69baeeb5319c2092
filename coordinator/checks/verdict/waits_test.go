package verdict

import (
	"fmt"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// outcomes gives the attempts of n1, n2 and n3 these outcomes.
func (w *world) outcomes(n1, n2, n3 spec.Outcome) {
	w.outcome = func(node, _ string) spec.Outcome { return map[string]spec.Outcome{"n1": n1, "n2": n2, "n3": n3}[node] }
}

func TestNoWaitOfAVerdictStartsAgainWithANewLeader(t *testing.T) {
	const pass, warn, fail, errored = spec.OutcomeSuccess, spec.OutcomeWarning, spec.OutcomeFailure, spec.OutcomeErrored
	for name, tc := range map[string]struct {
		before, after [3]spec.Outcome
		verdict       check.Verdict
		reason        check.Reason
	}{
		"no votes":         {[3]spec.Outcome{pass, pass, pass}, [3]spec.Outcome{errored, errored, errored}, check.Unknown, check.ReasonErrored},
		"one failing vote": {[3]spec.Outcome{pass, pass, pass}, [3]spec.Outcome{fail, errored, errored}, check.Unknown, check.ReasonUnconfirmed},
		"outvoted":         {[3]spec.Outcome{pass, pass, pass}, [3]spec.Outcome{fail, pass, pass}, check.Warning, check.ReasonPartial},
		"silent node":      {[3]spec.Outcome{warn, warn, errored}, [3]spec.Outcome{pass, pass, errored}, check.Up, ""},
	} {
		for _, term := range []time.Duration{20 * time.Second, 40 * time.Second} {
			t.Run(fmt.Sprint(name, "/", term), func(t *testing.T) {
				w := newWorld(t, "", "", "")
				w.outcomes(tc.before[0], tc.before[1], tc.before[2])
				w.apply("web", 1, func(c *check.Check) { c.Spec.Probe.Period = 5 * time.Second })
				w.run(2 * time.Minute)
				w.outcomes(tc.after[0], tc.after[1], tc.after[2])
				for end := w.now.Add(3 * time.Minute); w.now.Before(end); {
					w.restart(time.Second)
					w.run(term)
				}
				w.want("web", tc.verdict, tc.reason)
			})
		}
	}
}

func TestAWaitThatHasEndedIsNotContinuedByTheNextLeader(t *testing.T) {
	w := healthyWeb(t)
	w.failFrom("n1")
	for w.table.Record(idOf("web", 0)).Waits.Outvoted < Grace/2 {
		w.run(time.Second)
	}
	w.fail(nil)
	w.run(forgetAfter + time.Minute)
	if waits := w.stored[idOf("web", 0)].Waits; waits != (check.VerdictWaits{}) {
		t.Errorf("the store has %+v", waits)
	}
}

func TestTargetsThatWaitForReturningNodesCauseNoWrite(t *testing.T) {
	w := healthyWeb(t)
	w.table = New()
	for _, a := range w.agents {
		away := a.Node
		away.Ready = false
		w.table.SetNode(away, w.now)
	}
	w.setCheck(w.checks["web"])
	w.table.Reassign(w.now)
	for range 3 * waitStep / time.Second {
		w.now = w.now.Add(time.Second)
		w.table.Await(func(string) bool { return true }, w.now)
		w.table.Tick(w.now)
	}
	if w.table.Take().Targets[idOf("web", 0)] {
		t.Errorf("the record has changed: %+v", w.table.Record(idOf("web", 0)))
	}
}

func TestShortSpellsAddUpToTheWaitOfAVerdictAcrossLongBreaks(t *testing.T) {
	w := healthyWeb(t)
	w.apply("web", 1, func(c *check.Check) { c.Spec.Probe.Period = 5 * time.Second })
	for range 3 {
		w.fail(nil)
		w.run(4 * time.Minute)
		w.failFrom("n1")
		w.run(55 * time.Second)
	}
	w.want("web", check.Warning, check.ReasonPartial)
}
