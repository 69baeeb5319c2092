package prober

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestStatesAreReportedOnlyForNewVerdictsAndCauses(t *testing.T) {
	outcomes := map[byte]spec.Outcome{'+': spec.OutcomeSuccess, '-': spec.OutcomeFailure, 'e': spec.OutcomeErrored}
	for name, c := range map[string]struct {
		kind    spec.ProbeKind
		adopted bool
		// attempts has one outcome per attempt, and the last one repeats. Each attempt's output is
		// its number.
		attempts string
		want     []string
	}{
		"readiness passes and fails": {kind: spec.Readiness, attempts: "+++-", want: []string{
			"failure, container started", "success, threshold, attempt 1", "failure, threshold, attempt 6",
		}},
		"readiness never passes": {kind: spec.Readiness, attempts: "-", want: []string{
			"failure, container started", "failure, container started, attempt 1", "failure, container started, attempt 3",
		}},
		"readiness can't run": {kind: spec.Readiness, attempts: "e", want: []string{
			"failure, container started", "failure, container started, attempt 3",
		}},
		"liveness fails below its threshold": {kind: spec.Liveness, attempts: "--+--+", want: []string{
			"success, container started", "success, container started, attempt 3",
		}},
		"after an agent restart": {kind: spec.Readiness, adopted: true, attempts: "-", want: []string{
			"unknown, agent restarted", "failure, threshold, attempt 3",
		}},
	} {
		t.Run(name, func(t *testing.T) {
			n := 0
			r := probing(t, time.Minute, func(context.Context, *attempt.Request) attempt.Result {
				n++
				return attempt.Result{Outcome: outcomes[c.attempts[min(n, len(c.attempts))-1]], Output: fmt.Sprint("attempt ", n)}
			}, func(r *recorder) {
				target := livenessRow("p", time.Second)
				target.ID.Kind, target.Adopted = c.kind, c.adopted
				r.Set(target)
			})
			describe := func(s spec.ProbeState) string {
				if s.Cause == nil {
					return fmt.Sprintf("%s, %s", s.Verdict, s.Reason)
				}
				return fmt.Sprintf("%s, %s, %s", s.Verdict, s.Reason, s.Cause.Output)
			}
			var got []string
			for _, s := range r.states {
				got = append(got, describe(s))
			}
			if !slices.Equal(got, c.want) {
				t.Errorf("states\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(c.want, "\n"))
			}
			if got, want := describe(r.States()[0]), c.want[len(c.want)-1]; got != want {
				t.Errorf("a new session would get %q, want %q", got, want)
			}
		})
	}
}

func TestAContainersExitReplacesTheCause(t *testing.T) {
	r := probing(t, time.Minute, always(spec.OutcomeSuccess), func(r *recorder) {
		target := livenessRow("p", time.Second)
		r.Set(target)
		time.Sleep(5 * time.Second)
		target.Running = false
		r.Set(target)
	})
	if s := r.States()[0]; s.Verdict != spec.ResultFailure || s.Reason != spec.ReasonContainerExited || s.Cause != nil {
		t.Errorf("state %+v, want a failure because the container exited, without a cause", s)
	}
}

func TestOnlyReadinessFailsWhenAFinishedContainersProbesAreRemoved(t *testing.T) {
	for kind, want := range map[spec.ProbeKind]spec.Result{spec.Readiness: spec.ResultFailure, spec.Liveness: spec.ResultSuccess} {
		r := probing(t, time.Minute, always(spec.OutcomeSuccess), func(r *recorder) {
			target := livenessRow("p", time.Second)
			target.ID.Kind = kind
			r.Set(target)
			time.Sleep(5 * time.Second)
			r.Remove(target.ID)
		})
		if s := r.states[len(r.states)-1]; s.Verdict != want || (s.Reason == spec.ReasonContainerExited) != (kind == spec.Readiness) {
			t.Errorf("%s: last state %+v, want %s", kind, s, want)
		}
	}
}

func TestARestartedAgentKeepsAPassedStartupAndInventsNoExit(t *testing.T) {
	for want, change := range map[spec.Result]func(*Target){
		spec.ResultSuccess: func(r *Target) { r.ID.Kind = spec.Startup },
		spec.ResultFailure: func(r *Target) { r.Running, r.Started = false, false },
	} {
		r := probing(t, time.Minute, always(spec.OutcomeSuccess), func(r *recorder) {
			target := livenessRow("p", time.Second)
			target.Adopted = true
			change(&target)
			r.Set(target)
		})
		if s := r.states; len(s) != 1 || s[0].Verdict != want || s[0].Reason != spec.ReasonAgentRestarted {
			t.Errorf("states %+v, want only %s because the agent restarted", s, want)
		}
	}
}

func TestFirstAnswerOfASlowStarterIsTheCauseAndChangingOnesAreNotReported(t *testing.T) {
	n := 0
	r := probing(t, time.Minute, func(context.Context, *attempt.Request) attempt.Result {
		n++
		if n < 10 || n%7 == 0 {
			return attempt.Result{Outcome: spec.OutcomeFailure, Output: "refused"}
		}
		return attempt.Result{Outcome: spec.OutcomeFailure, HTTPStatus: 503, Answer: fmt.Sprint("answer ", n)}
	}, func(r *recorder) {
		target := livenessRow("p", time.Second)
		target.ID.Kind = spec.Readiness
		r.Set(target)
	})
	var got []string
	for _, s := range r.states[1:] {
		got = append(got, s.Cause.Output+s.Cause.Answer)
	}
	if want := []string{"refused", "refused", "answer 10"}; !slices.Equal(got, want) {
		t.Errorf("causes %q, want %q", got, want)
	}
}
