package prober

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestExtraAttemptsRunOnlyEnabledProbesOfThePodAndChangeNoVerdict(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fail := func(context.Context, *attempt.Request) attempt.Result {
			return attempt.Result{Outcome: spec.OutcomeFailure, Answer: "no database"}
		}
		p := New(Config{Attempt: fail, StateChanged: func(spec.ProbeState) {}})
		passed := livenessRow("p", time.Second)
		passed.ID.Kind = spec.Startup
		p.Set(passed)
		p.Set(livenessRow("p", time.Second))
		p.Set(livenessRow("other", time.Second))
		for range 2 * maxExtraInFlight {
			if got := p.RunExtra(t.Context(), "p"); len(got) != 1 || got[0].Result != spec.ResultFailure || got[0].Answer != "no database" {
				t.Fatalf("got %+v, want one failure with its answer", got)
			}
		}
		for _, state := range p.States() {
			if state.Verdict == spec.ResultFailure || state.RunLength != 0 {
				t.Errorf("the attempts have counted: %+v", state)
			}
		}
		p.cfg.Attempt = func(ctx context.Context, q *attempt.Request) attempt.Result {
			<-ctx.Done()
			return fail(ctx, q)
		}
		if got := p.RunExtra(t.Context(), "p"); got[0].Outcome != spec.OutcomeErrored || got[0].Duration != extraTimeout {
			t.Errorf("a hanging probe has %+v", got)
		}
	})
}
