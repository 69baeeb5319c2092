package probes

import (
	"context"
	"net/netip"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/internal/model/spec"
)

// measure runs the prober with a fake clock. The callback returns the duration of the n-th probe
// attempt.
func measure(t *testing.T, j EngineJob, duration func(n int) time.Duration) (r *EngineRun, samples []Sample) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		n := make(chan int, 1)
		n <- 0
		j.Kind, j.Base, j.Port = KindHTTP, netip.MustParseAddr("127.80.0.1"), 80
		e := &engine{job: &j, send: func(s engineMessage) error {
			if s.Run != nil {
				r = s.Run
			} else {
				samples = append(samples, *s.Sample)
			}
			return nil
		}, attempt: func(context.Context, *attempt.Request) attempt.Result {
			i := <-n
			n <- i + 1
			time.Sleep(duration(i))
			return attempt.Result{Outcome: spec.OutcomeSuccess, CPU: -1}
		}}
		if err := e.run(t.Context()); err != nil {
			t.Error(err)
		}
	})
	if r == nil {
		t.Fatal("no run")
	}
	return r, samples
}

func always(d time.Duration) func(int) time.Duration { return func(int) time.Duration { return d } }

func TestFastAttemptsHaveNoLagOrMisses(t *testing.T) {
	j := EngineJob{Targets: 50, Period: time.Second, Warmup: 3 * time.Second, Duration: 20 * time.Second}
	r, samples := measure(t, j, always(5*time.Millisecond))
	if r.Attempts < 999 || r.Attempts > 1001 || r.Missed != 0 || r.Failed != 0 || r.Lag.Max > 1 || !r.Complete {
		t.Errorf("%+v, want 1000 attempts in time", r)
	}
	if r.Latency.P50 < 4.9 || r.Latency.Max > 5.1 {
		t.Errorf("latency %+v, want 5 ms", r.Latency)
	}
	if r.Spread < 1 || r.Spread > 20 {
		t.Errorf("spread %v", r.Spread)
	}
	if len(samples) < 22 || !samples[0].WarmUp || samples[len(samples)-1].WarmUp {
		t.Errorf("%d samples of 23 s", len(samples))
	}
}

func TestAttemptsLongerThanPeriodCauseMisses(t *testing.T) {
	j := EngineJob{Targets: 1, Period: time.Second, Warmup: 5 * time.Second, Duration: 100 * time.Second}
	r, _ := measure(t, j, always(2500*time.Millisecond))
	if r.Attempts < 39 || r.Attempts > 41 || r.Missed < 58 || r.Missed > 62 {
		t.Errorf("%d attempts, %d missed of 100, want 40 and 60", r.Attempts, r.Missed)
	}
	if r.Lag.Max < 1490 || r.Lag.Max > 2510 {
		t.Errorf("lag %+v", r.Lag)
	}
}

func TestStallCountsAsLagForAllDueAttempts(t *testing.T) {
	j := EngineJob{Targets: 1, Period: time.Second, Warmup: 5 * time.Second, Duration: 100 * time.Second}
	r, _ := measure(t, j, func(n int) time.Duration {
		if n == 50 {
			return 10500 * time.Millisecond
		}
		return time.Millisecond
	})
	// One attempt takes 10.5 s. Ten more become due in that time: one runs late, and nine are
	// missed. The prober may miss another attempt when it returns to its original schedule.
	if r.Missed < 9 || r.Missed > 10 || r.Attempts < 89 || r.Attempts > 92 {
		t.Errorf("%d attempts, %d missed; want 90 and 9 or 10", r.Attempts, r.Missed)
	}
	if r.Lag.Max < 9400 || r.Lag.Max > 9600 {
		t.Errorf("lag %+v, want 9.5 s at most", r.Lag)
	}
}

func TestWindowShorterThanPeriodCountsMisses(t *testing.T) {
	j := EngineJob{Targets: 1, Period: time.Second, Warmup: 10 * time.Second, Duration: 500 * time.Millisecond}
	missed := int64(0)
	for phase := range uint64(8) {
		j.Seed = phase
		r, _ := measure(t, j, func(n int) time.Duration {
			if n == 5 {
				return 30 * time.Second
			}
			return time.Millisecond
		})
		missed += r.Missed
	}
	if missed < 1 || missed > 8 {
		t.Errorf("%d missed in eight windows of half a period, want half of them and no more than one in each", missed)
	}
}

func TestWindowLastsUntilADueAttemptHasEnded(t *testing.T) {
	r, _ := measure(t, EngineJob{Targets: 1, Period: time.Second, Duration: time.Second}, always(5*time.Second))
	if r.Attempts != 1 || r.Seconds < 5 || r.Seconds > 6.2 || !r.Complete {
		t.Errorf("%+v, want one attempt in 5 to 6 s", r)
	}
}

func TestSpreadIgnoresProbesWithoutAttempts(t *testing.T) {
	j := EngineJob{Targets: 1000, Period: 10 * time.Second, Duration: 5 * time.Second}
	if r, _ := measure(t, j, always(time.Millisecond)); r.Attempts < 400 || r.Spread > 10 {
		t.Errorf("%d attempts in half a period, %v times the mean in the fullest slot", r.Attempts, r.Spread)
	}
}

func TestClosedLoopReachesConcurrencyLimit(t *testing.T) {
	r, _ := measure(t, EngineJob{Targets: 2000, Duration: 10 * time.Second, Warmup: time.Second}, always(100*time.Millisecond))
	if rate := r.rate(); rate < 2300 || rate > 2600 {
		t.Errorf("%v attempts a second, want 256 each 100 ms", rate)
	}
	if r.Spread != 0 || r.Missed != 0 {
		t.Errorf("%+v: nothing is due in a closed loop", r)
	}
}

func TestCanceledEngineSendsPartialResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var r *EngineRun
		ctx, cancel := context.WithTimeout(t.Context(), 5500*time.Millisecond)
		defer cancel()
		e := &engine{
			job: &EngineJob{
				Kind: KindTCP, Targets: 10, Period: time.Second, Warmup: 2 * time.Second, Duration: time.Hour, Base: BaseAddress, Port: 80,
			},
			send: func(s engineMessage) error {
				if s.Run != nil {
					r = s.Run
				}
				return nil
			},
			attempt: func(context.Context, *attempt.Request) attempt.Result {
				return attempt.Result{Outcome: spec.OutcomeFailure, CPU: -1}
			},
		}
		if err := e.run(ctx); err != nil {
			t.Fatal(err)
		}
		if r == nil || r.Complete || r.Seconds < 3.4 || r.Seconds > 3.6 || r.Attempts < 30 || r.Failed != r.Attempts {
			t.Errorf("%+v, want 3.5 s of failures", r)
		}
	})
}

func TestClosedLoopLeavesAllCommandsInFlightTimeToFinish(t *testing.T) {
	const slowCommand = 50 * time.Millisecond
	e := &engine{job: &EngineJob{Kind: KindExec, Targets: 1}}
	for target := range e.probes(time.Now()) {
		if needed := prober.MaxInFlight * slowCommand; target.Probe.Timeout < needed {
			t.Errorf("the timeout is %v, but the commands need %v on one CPU", target.Probe.Timeout, needed)
		}
	}
}
