package prober

import (
	"context"
	"testing"
	"time"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/spec"
)

// Rule 3.2.6 of docs/reference/probes.md.
func TestRemovingProbeDoesNotCancelAttempt(t *testing.T) {
	cut, over := false, false
	r := probing(t, 5*time.Second, func(ctx context.Context, _ *attempt.Request) attempt.Result {
		select {
		case <-ctx.Done():
			cut = true
		case <-time.After(2 * time.Second):
			over = true
		}
		return attempt.Result{Outcome: spec.OutcomeFailure, CPU: -1}
	}, func(r *recorder) {
		target := livenessRow("p", time.Second)
		r.Set(target)
		time.Sleep(time.Second)
		r.Remove(target.ID)
	})
	if cut || !over || len(r.reports) != 0 {
		t.Errorf("interrupted %v, finished %v, reports %v", cut, over, r.reports)
	}
}

// Rule 5.1.5 of docs/reference/probes.md.
func TestAPanicInAnAttemptEndsNeitherTheProbeNorTheAgent(t *testing.T) {
	n := 0
	r := probing(t, 15*time.Second, func(context.Context, *attempt.Request) attempt.Result {
		n++
		if n <= maxAttempts {
			panic("a bug")
		}
		return attempt.Result{Outcome: spec.OutcomeSuccess, CPU: -1}
	}, func(r *recorder) { r.Set(livenessRow("p", 10*time.Second)) })
	if n != maxAttempts+1 || len(r.reports) != 2 || r.reports[0].Outcome != spec.OutcomeErrored ||
		r.reports[1].Outcome != spec.OutcomeSuccess {
		t.Errorf("%d attempts, reports %+v; want an errored run and the recovery", n, r.reports)
	}
}

// Rules 5.2.10, 5.2.11 and 13 of docs/reference/probes.md: in the metrics, an attempt and its
// retries count as one result. If all of them end with OutcomeErrored, no result is counted.
func TestARunIsCountedOnceUnlessItErrored(t *testing.T) {
	n := 0
	outcomes := []spec.Outcome{
		spec.OutcomeErrored, spec.OutcomeErrored, spec.OutcomeErrored, // first period: an attempt and two retries
		spec.OutcomeErrored, spec.OutcomeFailure, // second period: an attempt and one retry
		spec.OutcomeWarning, spec.OutcomeSuccess, // third and fourth periods
	}
	r := probing(t, 35*time.Second, func(context.Context, *attempt.Request) attempt.Result {
		o := outcomes[min(n, len(outcomes)-1)]
		n++
		return attempt.Result{Outcome: o, CPU: -1}
	}, func(r *recorder) { r.Set(livenessRow("p", 10*time.Second)) })
	if want := (map[spec.Result]int{spec.ResultFailure: 1, spec.ResultSuccess: 2}); len(r.runs) != 2 ||
		r.runs[spec.ResultFailure] != 1 || r.runs[spec.ResultSuccess] != 2 {
		t.Errorf("runs %v, want %v", r.runs, want)
	}
	if last := r.states[len(r.states)-1]; last.Verdict != spec.ResultSuccess || last.ErroredReason != "" {
		t.Errorf("state %+v", last)
	}
}

// Rules 5.5.3, 5.2.8 and 5.2.9 of docs/reference/probes.md, for attempts that Prober.Trigger
// requests.
func TestTriggerRespectsInitialDelayAndStartup(t *testing.T) {
	delayed, gated := Target{}, Target{}
	r := probing(t, 8*time.Second, always(spec.OutcomeSuccess), func(r *recorder) {
		delayed, gated = livenessRow("delayed", 30*time.Second), livenessRow("gated", 30*time.Second)
		delayed.ID.Kind, gated.ID.Kind = spec.Readiness, spec.Readiness
		delayed.Probe.InitialDelay = 5 * time.Second
		gated.Started = false
		r.Set(delayed)
		r.Set(gated)
		time.Sleep(time.Second)
		r.Trigger(delayed.ID)
		r.Trigger(gated.ID)
		r.Trigger(spec.ProbeID{PodUID: "unknown"})
	})
	if starts := r.starts[delayed.ID]; len(starts) != 1 || starts[0] < 5*time.Second {
		t.Errorf("5.2.8 attempts at %v, want one after the delay", starts)
	}
	if starts := r.starts[gated.ID]; len(starts) != 0 {
		t.Errorf("5.2.9 attempts at %v of a container that has not started", starts)
	}
}

// Rule 5.6.1 of docs/reference/probes.md.
func TestStateIsReportedOnlyOnChange(t *testing.T) {
	n := 0
	r := probing(t, 95*time.Second, func(context.Context, *attempt.Request) attempt.Result {
		n++
		o := spec.OutcomeSuccess
		if n > 3 && n <= 6 {
			o = spec.OutcomeFailure
		}
		return attempt.Result{Outcome: o, CPU: -1}
	}, func(r *recorder) {
		target := livenessRow("p", 10*time.Second)
		target.ID.Kind = spec.Readiness
		r.Set(target)
	})
	var verdicts []spec.Result
	for _, s := range r.states {
		verdicts = append(verdicts, s.Verdict)
	}
	want := []spec.Result{spec.ResultFailure, spec.ResultSuccess, spec.ResultFailure, spec.ResultSuccess}
	if len(verdicts) != len(want) {
		t.Fatalf("reported %v, want %v: the initial value and each change", verdicts, want)
	}
	for i := range want {
		if verdicts[i] != want[i] {
			t.Errorf("reported %v, want %v", verdicts, want)
		}
	}
}

// Rule 5.3.2 of docs/reference/probes.md: the kubelet truncates the start time to seconds, so its
// initial delay can end early. muster uses the exact start time.
func TestInitialDelayHasSubsecondPrecision(t *testing.T) {
	target := Target{}
	r := probing(t, 10*time.Second, always(spec.OutcomeSuccess), func(r *recorder) {
		time.Sleep(900 * time.Millisecond)
		target = livenessRow("p", 30*time.Second) // the start time is not a whole second
		target.Probe.InitialDelay = 2 * time.Second
		r.Set(target)
	})
	if first := r.starts[target.ID][0]; first < 2900*time.Millisecond || first > 2900*time.Millisecond+MaxSlot {
		t.Errorf("first attempt at %v, want 2.9 s", first)
	}
}

// Rule 5.1.3 of docs/reference/probes.md: if a probe is triggered several times during an attempt,
// it runs only once more afterwards.
func TestTriggerDuringAttemptRunsOnceMoreAfterIt(t *testing.T) {
	target := Target{}
	r := probing(t, 20*time.Second, func(ctx context.Context, q *attempt.Request) attempt.Result {
		select {
		case <-ctx.Done():
		case <-time.After(3 * time.Second):
		}
		return attempt.Result{Outcome: spec.OutcomeSuccess, CPU: -1}
	}, func(r *recorder) {
		target = livenessRow("p", 60*time.Second)
		target.ID.Kind = spec.Readiness
		r.Set(target)
		time.Sleep(time.Second)
		r.Trigger(target.ID)
		r.Trigger(target.ID)
	})
	if starts := r.starts[target.ID]; len(starts) != 2 || starts[1] < 3*time.Second || starts[1] > 3*time.Second+2*MaxSlot {
		t.Errorf("attempts at %v, want one more at the end of the first", starts)
	}
}
