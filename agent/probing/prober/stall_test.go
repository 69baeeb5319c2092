package prober

import (
	"context"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/spec"
)

// runStalled runs a prober for the duration d in a synctest bubble, and returns the reports and
// their times. The last argument is used as Config.Late, to simulate stalls of the agent.
func runStalled(
	t *testing.T, d time.Duration, target Target, attempt func(context.Context, *attempt.Request) attempt.Result,
	late func(began time.Time) time.Duration,
) (reports []Report, at []time.Duration) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		began := time.Now()
		p := New(Config{
			Attempt: attempt, Late: late,
			Report: func(rep Report) { reports, at = append(reports, rep), append(at, time.Since(began)) },
			Result: func(spec.ProbeID, spec.Attempt) {}, StateChanged: func(spec.ProbeState) {}, Removed: func(spec.ObjectName, spec.ProbeID) {},
			Metrics: &recorder{}, Log: slog.New(slog.DiscardHandler),
		})
		target.StartedAt = time.Now()
		p.Set(target)
		ctx, cancel := context.WithTimeout(t.Context(), d)
		defer cancel()
		_ = p.Run(ctx)
	})
	return reports, at
}

func TestStallsAtMostDoubleFailureDetectionTime(t *testing.T) {
	for _, c := range []struct {
		period    time.Duration
		threshold int32
	}{{10 * time.Second, 3}, {10 * time.Second, 1}, {time.Second, 3}} {
		target := livenessRow("p", c.period)
		target.Probe.FailureThreshold = c.threshold
		reports, at := runStalled(t, 5*time.Minute, target, hanging, func(time.Time) time.Duration { return 100 * time.Millisecond })
		normal := time.Duration(c.threshold)*c.period + target.Probe.Timeout
		inconclusiveCount := 0
		for i, r := range reports {
			if r.Outcome == spec.OutcomeInconclusive {
				inconclusiveCount++
				if r.Verdict == spec.ResultFailure || !strings.HasPrefix(r.Output, "the agent was stalled for 100ms: ") {
					t.Errorf("an inconclusive attempt reported %v %q", r.Verdict, r.Output)
				}
			}
			if r.Verdict != spec.ResultFailure {
				continue
			}
			// Detection may take about twice the normal time, counted from when the container hung.
			// This test counts from the first failed attempt, which can be a whole period later. So
			// subtract one period.
			if most := 2*normal + time.Second - c.period; at[i] > most+MaxSlot || inconclusiveCount == 0 {
				t.Errorf("period %v, threshold %d: failed after %v and %d inconclusive attempts, want at most %v",
					c.period, c.threshold, at[i], inconclusiveCount, most)
			}
			break
		}
		if len(reports) == 0 || reports[len(reports)-1].Verdict != spec.ResultFailure {
			t.Errorf("period %v, threshold %d: the failure was never detected", c.period, c.threshold)
		}
	}
}

func TestStallsDoNotFailHealthyContainer(t *testing.T) {
	n := 0
	// Two out of three attempts time out while the agent is stalled.
	attempt := func(ctx context.Context, q *attempt.Request) attempt.Result {
		n++
		if n%3 == 0 {
			return attempt.Result{Outcome: spec.OutcomeSuccess, CPU: -1}
		}
		return hanging(ctx, q)
	}
	target := livenessRow("p", 10*time.Second)
	target.Probe.FailureThreshold = 1
	reports, at := runStalled(t, 10*time.Minute, target, attempt, func(time.Time) time.Duration { return time.Second })
	for i, r := range reports {
		if r.Verdict == spec.ResultFailure || r.Outcome == spec.OutcomeFailure {
			t.Fatalf("after %v: %+v", at[i], r)
		}
	}
	if n < 100 {
		t.Errorf("%d attempts, want a prompt retry", n)
	}
}

func TestOnlyTimeoutsDuringStallAreInconclusive(t *testing.T) {
	refused := func(context.Context, *attempt.Request) attempt.Result {
		return attempt.Result{Outcome: spec.OutcomeFailure, Output: "refused", CPU: -1}
	}
	for name, c := range map[string]struct {
		attempt func(context.Context, *attempt.Request) attempt.Result
		late    time.Duration
	}{"refused": {refused, time.Second}, "on time": {hanging, 49 * time.Millisecond}} {
		reports, _ := runStalled(t, time.Minute, livenessRow("p", 10*time.Second), c.attempt, func(time.Time) time.Duration { return c.late })
		for _, r := range reports {
			if r.Outcome != spec.OutcomeFailure {
				t.Errorf("%s: %+v", name, r)
			}
		}
		if len(reports) != 3 {
			t.Errorf("%s: %d reports", name, len(reports))
		}
	}
}

func TestStallIsDetectedForAnyTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, timeout := range []time.Duration{10 * time.Millisecond, 20 * time.Millisecond, 100 * time.Millisecond} {
			w := watch{m: &stallMonitor{}}
			w.begin(timeout)
			w.begun = w.begun.Add(-timeout - 25*time.Millisecond) // simulate a stall for the whole attempt
			if late := w.end(); !significantStall(late, timeout) {
				t.Errorf("a timeout after %v is not inconclusive, although the process stalled for %v", timeout, late)
			}
		}
	})
}

func TestMonitorMeasuresNothingWithoutStall(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var m stallMonitor
		for _, d := range []time.Duration{0, watchAfter, time.Second} {
			w := watch{m: &m}
			w.begin(time.Second)
			time.Sleep(d)
			if late := w.end(); late != 0 {
				t.Errorf("within %v, measured a stall of %v", d, late)
			}
		}
		time.Sleep(10 * tickInterval)
		m.mu.Lock()
		defer m.mu.Unlock()
		if m.ticking {
			t.Error("the stall meter keeps ticking without an attempt")
		}
	})
}
