package prober

import (
	"context"
	"fmt"
	"log/slog"
	"runtime"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/spec"
)

// recorder wraps a Prober and records what the Prober passes to its callbacks.
type recorder struct {
	*Prober
	mu       sync.Mutex
	starts   map[spec.ProbeID][]time.Duration
	reports  []Report
	reported []time.Duration
	states   []spec.ProbeState
	runs     map[spec.Result]int
	began    time.Time
}

func (r *recorder) Run(_ spec.ObjectName, _ spec.ProbeID, result spec.Result, _ time.Duration) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.runs == nil {
		r.runs = map[spec.Result]int{}
	}
	r.runs[result]++
}
func (r *recorder) Lag(time.Duration) {}

// probing runs a prober for the duration d in a synctest bubble. The last argument is a function
// that adds the probes.
func probing(
	t *testing.T, d time.Duration, attempt func(ctx context.Context, q *attempt.Request) attempt.Result, set func(r *recorder),
) *recorder {
	t.Helper()
	r := &recorder{starts: map[spec.ProbeID][]time.Duration{}}
	synctest.Test(t, func(t *testing.T) {
		r.began = time.Now()
		r.Prober = New(Config{
			Attempt: attempt,
			Report: func(rep Report) {
				r.mu.Lock()
				defer r.mu.Unlock()
				r.reports, r.reported = append(r.reports, rep), append(r.reported, time.Since(r.began))
			},
			Result: func(id spec.ProbeID, a spec.Attempt) {
				r.mu.Lock()
				defer r.mu.Unlock()
				r.starts[id] = append(r.starts[id], a.Start.Sub(r.began))
			},
			StateChanged: func(s spec.ProbeState) {
				r.mu.Lock()
				defer r.mu.Unlock()
				r.states = append(r.states, s)
			},
			Removed: func(spec.ObjectName, spec.ProbeID) {}, Metrics: r, Log: slog.New(slog.DiscardHandler),
		})
		ctx, cancel := context.WithTimeout(t.Context(), d)
		defer cancel()
		done := make(chan struct{})
		go func() {
			_ = r.Prober.Run(ctx)
			close(done)
		}()
		synctest.Wait()
		set(r)
		<-done
	})
	return r
}

func always(o spec.Outcome) func(context.Context, *attempt.Request) attempt.Result {
	return func(context.Context, *attempt.Request) attempt.Result { return attempt.Result{Outcome: o, CPU: -1} }
}

func hanging(ctx context.Context, q *attempt.Request) attempt.Result {
	select {
	case <-ctx.Done():
	case <-time.After(q.Probe.Timeout):
	}
	return attempt.Result{Outcome: spec.OutcomeFailure, CPU: -1}
}

func livenessRow(name string, period time.Duration) Target {
	return Target{
		ID: spec.ProbeID{PodUID: name, Container: "c", Kind: spec.Liveness}, Instance: "a", Running: true, Started: true, StartedAt: time.Now(),
		Probe: &spec.Probe{Period: period, Timeout: time.Second, SuccessThreshold: 1, FailureThreshold: 3},
	}
}

func TestHangingProbeFailsAfterThreshold(t *testing.T) {
	r := probing(t, time.Minute, hanging, func(r *recorder) { r.Set(livenessRow("p", 10*time.Second)) })
	for i, rep := range r.reports {
		if rep.Verdict == spec.ResultFailure {
			if at := r.reported[i]; at < 21*time.Second || at > 21*time.Second+MaxSlot {
				t.Errorf("failed after %v, want 21 s plus at most one slot", at)
			}
			if n := len(r.starts[rep.ID]); n != 3 {
				t.Errorf("%d attempts, want 3: a failed liveness probe pauses", n)
			}
			return
		}
	}
	t.Error("never failed")
}

func TestPeriodsAreExactOnceTheyHaveDriftedApart(t *testing.T) {
	for _, period := range []time.Duration{100 * time.Millisecond, 333 * time.Millisecond, time.Second, 10 * time.Second} {
		target := Target{}
		r := probing(t, 1000*period+MaxSlot, always(spec.OutcomeSuccess), func(r *recorder) {
			target = livenessRow("p", period)
			r.Set(target)
		})
		starts := r.starts[target.ID]
		if len(starts) < 999 || len(starts) > 1001 {
			t.Errorf("period %v: %d attempts in 1000 periods", period, len(starts))
		}
		width := SlotWidth(period)
		for i, at := range starts[1:] {
			if gap := at - starts[i]; gap < period-width || gap > period+period/10+width {
				t.Fatalf("period %v: attempt %d comes %v after the one before", period, i+1, gap)
			}
		}
		for i, at := range starts[11:] {
			if want := starts[10] + time.Duration(i+1)*period; at < want-width || at > want+width {
				t.Fatalf("period %v: attempt %d after %v, want %v: the schedule drifts", period, i+11, at, want)
			}
		}
	}
}

func TestProbesOfPodsThatStartTogetherDriftApart(t *testing.T) {
	const rows, period = 1000, 10 * time.Second
	r := probing(t, 25*period, always(spec.OutcomeSuccess), func(r *recorder) {
		for i := range rows {
			r.Set(livenessRow(strconv.Itoa(i), period))
		}
	})
	slots := map[int]int{}
	most := 0
	for _, starts := range r.starts {
		for _, at := range starts {
			if at > 12*period && at <= 22*period {
				slots[int(at/MaxSlot)]++
			}
		}
	}
	for _, n := range slots {
		most = max(most, n)
	}
	mean := float64(rows) / float64(period/MaxSlot)
	t.Logf("fullest slot: %d, mean %.1f", most, mean)
	if most > 20 {
		t.Errorf("%d attempts in one slot of %v", most, MaxSlot)
	}
}

func TestAProbeThatFailsKeepsItsPeriod(t *testing.T) {
	target := Target{}
	r := probing(t, 5*time.Minute, always(spec.OutcomeFailure), func(r *recorder) {
		target = livenessRow("p", 10*time.Second)
		target.Probe.FailureThreshold = 1000
		r.Set(target)
	})
	for i, at := range r.starts[target.ID] {
		if want := time.Duration(i) * 10 * time.Second; at < want || at > want+MaxSlot {
			t.Fatalf("attempt %d after %v, want %v: failure detection must not be delayed", i, at, want)
		}
	}
}

// Rules 5.1.2, 5.3.1 and 5.3.3 of docs/reference/probes.md. muster deliberately differs from the
// kubelet in 5.1.2 and 5.3.3.
func TestFirstAttemptRunsRightAfterInitialDelay(t *testing.T) {
	target := Target{}
	r := probing(t, time.Minute, always(spec.OutcomeSuccess), func(r *recorder) {
		target = livenessRow("p", 30*time.Second)
		target.Probe.InitialDelay = 7 * time.Second
		r.Set(target)
	})
	if first := r.starts[target.ID][0]; first < 7*time.Second || first > 7*time.Second+MaxSlot {
		t.Errorf("first attempt after %v, want 7 s", first)
	}
}

// Target.StartedAt is a wall-clock time. If the system clock is changed, the same instance can get
// a different StartedAt.
func TestClockJumpDoesNotShiftInitialDelay(t *testing.T) {
	for name, stats := range map[string][2]time.Duration{"back": {time.Hour, 2 * time.Hour}, "forward": {0, -time.Hour}} {
		target := Target{}
		r := probing(t, time.Minute, always(spec.OutcomeSuccess), func(r *recorder) {
			target = livenessRow("p", 30*time.Second)
			target.Probe.InitialDelay = 7 * time.Second
			started := time.Now().Round(0)
			for _, by := range stats {
				target.StartedAt = started.Add(by)
				r.Set(target)
				r.Trigger(target.ID)
				time.Sleep(time.Second)
			}
		})
		if starts := r.starts[target.ID]; len(starts) == 0 || starts[0] < 7*time.Second || starts[0] > 7*time.Second+MaxSlot {
			t.Errorf("set %s: attempts after %v, want the first after 7 s", name, starts)
		}
	}
}

func TestLivenessRunsAsSoonAsNewInstanceStarts(t *testing.T) {
	target := Target{}
	r := probing(t, 30*time.Second, always(spec.OutcomeSuccess), func(r *recorder) {
		target = livenessRow("p", time.Minute)
		r.Set(target)
		time.Sleep(5 * time.Second)
		target.Instance = "b"
		target.Started = false
		target.StartedAt = time.Now()
		r.Set(target)
		time.Sleep(5 * time.Second)
		target.Started = true
		r.Set(target)
	})
	if starts := r.starts[target.ID]; len(starts) != 2 || starts[1] < 10*time.Second || starts[1] > 10*time.Second+MaxSlot {
		t.Errorf("attempts after %v, want one of the new instance after 10 s", starts)
	}
}

func TestNewInstanceWaitsOnlyForAttemptInFlight(t *testing.T) {
	target := Target{}
	r := probing(t, 50*time.Second, hanging, func(r *recorder) {
		target = livenessRow("p", time.Minute)
		target.Probe.Timeout = 20 * time.Second
		r.Set(target)
		time.Sleep(5 * time.Second)
		target.Instance, target.StartedAt = "b", time.Now()
		r.Set(target)
	})
	// The attempt on the previous instance is discarded.
	if starts := r.starts[target.ID]; len(starts) != 1 || starts[0] < 20*time.Second || starts[0] > 20*time.Second+MaxSlot {
		t.Errorf("attempts after %v, want one after 20 s", starts)
	}
}

// The test adds 1,000 probes, as after an agent restart, and checks two things. The number of
// goroutines stays far below the number of probes. The first attempts are spread evenly over one
// period (rule 11.4 of docs/reference/probes.md).
func TestAdoptedProbesAreSpreadAndShareGoroutines(t *testing.T) {
	most := 0
	var mu sync.Mutex
	r := probing(t, time.Minute, func(context.Context, *attempt.Request) attempt.Result {
		mu.Lock()
		defer mu.Unlock()
		most = max(most, runtime.NumGoroutine())
		return attempt.Result{Outcome: spec.OutcomeSuccess}
	}, func(r *recorder) {
		for i := range 1000 {
			target := livenessRow(fmt.Sprint(i), 10*time.Second)
			target.Adopted = true
			r.Set(target)
		}
	})
	if most > 500 {
		t.Errorf("%d goroutines", most)
	}
	inSecond := map[int]int{}
	for _, starts := range r.starts {
		inSecond[int(starts[0]/time.Second)]++
	}
	for s := range 10 {
		if n := inSecond[s]; n < 50 || n > 150 {
			t.Errorf("%d of 1000 first attempts after a restart of the agent in second %d of 10, want about 100: %v", n, s, inSecond)
		}
	}
}

func TestConcurrentAttemptsAreLimited(t *testing.T) {
	under, most := 0, 0
	var mu sync.Mutex
	probing(t, 30*time.Second, func(ctx context.Context, q *attempt.Request) attempt.Result {
		mu.Lock()
		under++
		most = max(most, under)
		mu.Unlock()
		defer func() {
			mu.Lock()
			under--
			mu.Unlock()
		}()
		return hanging(ctx, q)
	}, func(r *recorder) {
		for i := range 3 * MaxInFlight {
			r.Set(livenessRow(fmt.Sprint(i), 10*time.Second))
		}
	})
	if most != MaxInFlight {
		t.Errorf("%d concurrent attempts, want %d", most, MaxInFlight)
	}
}

// Rules 4.1, 4.2 and 4.3 of docs/reference/probes.md.
func TestErroredAttemptIsTriedThreeTimesThenDiscarded(t *testing.T) {
	n := 0 // needs no lock, because attempts of one probe never overlap
	r := probing(t, 15*time.Second, func(context.Context, *attempt.Request) attempt.Result {
		n++
		if n > 3 {
			return attempt.Result{Outcome: spec.OutcomeSuccess}
		}
		return attempt.Result{Outcome: spec.OutcomeErrored, Output: "no such file"}
	}, func(r *recorder) { r.Set(livenessRow("p", 10*time.Second)) })
	if n != 4 {
		t.Errorf("%d attempts, want 3 in the first run and 1 in the second", n)
	}
	if len(r.reports) != 2 || r.reports[0].Outcome != spec.OutcomeErrored || r.reports[0].Verdict != spec.ResultUnknown ||
		r.reports[1].Outcome != spec.OutcomeSuccess {
		t.Errorf("reports %+v, want the errored run and the recovery", r.reports)
	}
	if last := r.states[len(r.states)-1]; last.ErroredReason != "" || last.Verdict != spec.ResultSuccess {
		t.Errorf("state %+v, want success without a reason", last)
	}
}

// Rule 5.1.3 of docs/reference/probes.md, as it applies to triggered attempts.
func TestTriggerRunsImmediatelyAndRestartsPeriod(t *testing.T) {
	target := Target{}
	r := probing(t, 20*time.Second, always(spec.OutcomeSuccess), func(r *recorder) {
		target = livenessRow("p", 10*time.Second)
		target.ID.Kind = spec.Readiness
		r.Set(target)
		time.Sleep(4 * time.Second)
		r.Trigger(target.ID)
	})
	starts := r.starts[target.ID]
	if len(starts) != 3 || starts[1] < 4*time.Second || starts[1] > 4*time.Second+MaxSlot ||
		starts[2] < 14*time.Second || starts[2] > 15*time.Second+2*MaxSlot {
		t.Errorf("attempts at %v, want 0, 4 s, and a period and at most a tenth later", starts)
	}
}

func TestProbesRunImmediatelyAfterStartup(t *testing.T) {
	target := Target{}
	r := probing(t, time.Minute, always(spec.OutcomeSuccess), func(r *recorder) {
		target = livenessRow("p", 30*time.Second)
		target.Started = false
		r.Set(target)
		time.Sleep(5 * time.Second)
		target.Started = true
		r.Set(target)
	})
	if starts := r.starts[target.ID]; len(starts) == 0 || starts[0] < 5*time.Second || starts[0] > 5*time.Second+MaxSlot {
		t.Errorf("attempts at %v, want the first at 5 s", starts)
	}
}

// Rule 5.1.4 of docs/reference/probes.md.
func TestRemovedProbeStopsRunning(t *testing.T) {
	target := Target{}
	r := probing(t, time.Minute, always(spec.OutcomeSuccess), func(r *recorder) {
		target = livenessRow("p", time.Second)
		r.Set(target)
		time.Sleep(2500 * time.Millisecond)
		r.Remove(target.ID)
	})
	if n := len(r.starts[target.ID]); n != 3 {
		t.Errorf("%d attempts, want 3", n)
	}
	if left := r.States(); len(left) != 0 {
		t.Errorf("states %v, want none", left)
	}
}

// Rule 5.1.3, and section 6 of docs/reference/probes.md.
func TestSlowProbeBlocksNoOther(t *testing.T) {
	slow, quick := Target{}, Target{}
	r := probing(t, 10500*time.Millisecond, func(ctx context.Context, q *attempt.Request) attempt.Result {
		if q.Probe.Timeout == 5*time.Second {
			return hanging(ctx, q)
		}
		return attempt.Result{Outcome: spec.OutcomeSuccess}
	}, func(r *recorder) {
		slow, quick = livenessRow("slow", time.Second), livenessRow("quick", time.Second)
		slow.Probe.Timeout = 5 * time.Second
		r.Set(slow)
		r.Set(quick)
	})
	if n := len(r.starts[quick.ID]); n < 10 || n > 11 {
		t.Errorf("quick probe: %d attempts, want one a second", n)
	}
	if starts := r.starts[slow.ID]; len(starts) != 2 || starts[1] < 5*time.Second {
		t.Errorf("slow probe: attempts at %v, want 0 and 5 s: attempts never overlap, and missed ticks merge into one", starts)
	}
}

// Rule 5.1.3 of docs/reference/probes.md: missed periods are dropped, like the ticks of a
// time.Ticker.
func TestDelayedProbeKeepsItsSchedule(t *testing.T) {
	const ms = time.Millisecond
	for _, c := range []struct {
		name        string
		began, took time.Duration // how late the attempt started, and how long it ran
		overloaded  bool
		next, then  time.Duration // when the next attempt should run, and when its period should begin
	}{
		{"on time", 0, 100 * ms, false, 1000 * ms, 1000 * ms},
		{"slightly longer than a period", 0, 1100 * ms, false, 1100 * ms, 1000 * ms},
		{"longer than two periods", 0, 2500 * ms, false, 2500 * ms, 1000 * ms},
		{"late start", 900 * ms, 10 * ms, false, 1000 * ms, 1000 * ms},
		{"late start that overruns the next tick", 900 * ms, 300 * ms, false, 1200 * ms, 1000 * ms},
		{"a stall of more than two periods", 2300 * ms, 10 * ms, false, 3000 * ms, 3000 * ms},
		{"late in an overload", 900 * ms, 10 * ms, true, 1000 * ms, 1000 * ms},
		{"several periods late in an overload", 2300 * ms, 10 * ms, true, 2310 * ms, 2000 * ms},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				p := New(Config{StateChanged: func(spec.ProbeState) {}})
				p.Set(livenessRow("p", time.Second))
				w := p.entries[livenessRow("p", time.Second).ID]
				due := w.periodStart
				w.phase = time.Duration(due) % time.Second
				w.last = spec.OutcomeSuccess
				p.overload.active = c.overloaded
				time.Sleep(c.began + c.took)
				p.scheduleNext(w, due.add(c.began))
				if next := w.due.sub(due); next < c.next || next > c.next+SlotWidth(time.Second) || w.periodStart.sub(due) != c.then {
					t.Errorf("the next attempt runs after %v, for the tick at %v; want %v, %v", next, w.periodStart.sub(due), c.next, c.then)
				}
			})
		})
	}
}

func TestDeferredLivenessKeepsItsPeriod(t *testing.T) {
	target := Target{}
	var well atomic.Bool
	r := probing(t, time.Minute, func(context.Context, *attempt.Request) attempt.Result {
		if well.Load() {
			return attempt.Result{Outcome: spec.OutcomeSuccess, CPU: -1}
		}
		return attempt.Result{Outcome: spec.OutcomeFailure, CPU: -1}
	}, func(r *recorder) {
		target = livenessRow("p", 10*time.Second)
		r.Set(target)
		time.Sleep(20*time.Second + time.Millisecond)
		target.Deferred = true
		r.Set(target)
		time.Sleep(15 * time.Second)
		well.Store(true)
	})
	if got := r.starts[target.ID]; len(got) != 6 || got[3] < 30*time.Second || got[3] > 30*time.Second+MaxSlot {
		t.Errorf("attempts at %v, want one every 10 s", got)
	}
	if last := r.reports[len(r.reports)-1]; last.Outcome != spec.OutcomeSuccess || last.Verdict != spec.ResultSuccess {
		t.Errorf("the last report is %+v, want a success", last)
	}
}

func TestReportFirstReportsOnlyFirstSuccess(t *testing.T) {
	for _, guarded := range []bool{false, true} {
		r := probing(t, time.Minute, always(spec.OutcomeSuccess), func(r *recorder) {
			target := livenessRow("p", 10*time.Second)
			target.ReportFirst = guarded
			r.Set(target)
			time.Sleep(35 * time.Second)
			target.Instance = "b"
			r.Set(target)
		})
		want := 0
		if guarded {
			want = 2
		}
		if len(r.reports) != want {
			t.Errorf("ReportFirst %v: %d reports, want %d (one per instance)", guarded, len(r.reports), want)
		}
	}
}
