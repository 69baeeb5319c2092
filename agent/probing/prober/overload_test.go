package prober

import (
	"context"
	"log/slog"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestOverloadStartAndEndAreReportedOnce(t *testing.T) {
	var o overload
	now := time.Unix(1000, 0)
	// second simulates one second with 100 attempts, some of them late, and returns the overload
	// reports.
	second := func(late int, lag, period time.Duration) (reports []spec.ProbeLateness) {
		for i := range 100 {
			is := time.Duration(0)
			if i < late {
				is = lag
			}
			if stats, changed := o.begin(now, is, period); changed {
				reports = append(reports, stats)
			}
			now = now.Add(10 * time.Millisecond)
		}
		return reports
	}
	var reports []spec.ProbeLateness
	for _, late := range slices.Concat(slices.Repeat([]int{0}, 20), slices.Repeat([]int{2}, 30), slices.Repeat([]int{0}, 30)) {
		reports = append(reports, second(late, 1001*time.Millisecond, 10*time.Second)...)
	}
	if len(reports) != 2 || !reports[0].Overloaded || reports[0].Late < 3 || reports[0].Started < 900 ||
		reports[0].Max != 1001*time.Millisecond || reports[1].Overloaded {
		t.Errorf("got %+v", reports)
	}
	for name, c := range map[string]struct {
		late        int
		lag, period time.Duration
	}{
		"less than a tenth of the period": {50, 999 * time.Millisecond, 10 * time.Second},
		"less than 500 ms":                {50, 499 * time.Millisecond, time.Second},
		"early":                           {50, -time.Hour, time.Second},
	} {
		o = overload{}
		for range 40 {
			if reports := second(c.late, c.lag, c.period); len(reports) != 0 {
				t.Errorf("%s: got %+v", name, reports)
			}
		}
	}
	if read := o.read(); read.Started != 4000 || o.read().Started != 0 {
		t.Errorf("read %+v", read)
	}
}

// The test overloads the prober: 1,024 attempts are due per second, but it can run only 640
// (MaxInFlight at a time, 400 ms each).
func TestOverloadedProberIsFairAndFailsNoProbe(t *testing.T) {
	const rows = 4 * MaxInFlight
	var mu sync.Mutex
	asked, failed := map[string]int{}, 0
	var reports []spec.ProbeLateness
	synctest.Test(t, func(t *testing.T) {
		p := New(Config{
			Attempt: func(ctx context.Context, _ *attempt.Request) attempt.Result {
				select {
				case <-ctx.Done():
				case <-time.After(400 * time.Millisecond):
				}
				return attempt.Result{Outcome: spec.OutcomeSuccess, CPU: -1}
			},
			Report: func(r Report) {
				mu.Lock()
				defer mu.Unlock()
				if r.Outcome != spec.OutcomeSuccess {
					failed++
				}
			},
			Result: func(id spec.ProbeID, _ spec.Attempt) {
				mu.Lock()
				defer mu.Unlock()
				asked[id.PodUID]++
			},
			Overload: func(l spec.ProbeLateness) { reports = append(reports, l) }, StateChanged: func(spec.ProbeState) {},
			Removed: func(spec.ObjectName, spec.ProbeID) {},
			Metrics: &recorder{}, Log: slog.New(slog.DiscardHandler),
		})
		for i := range rows {
			p.Set(Target{
				ID: spec.ProbeID{PodUID: strings.Repeat("x", i), Container: "main", Kind: spec.Liveness}, Instance: "i", Running: true, Started: true,
				Probe: &spec.Probe{
					Period: time.Second, Timeout: time.Second, SuccessThreshold: 1, FailureThreshold: 1, Handler: spec.Handler{TCP: &spec.TCPAction{}},
				},
			})
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		_ = p.Run(ctx)
		if l := p.Lateness(); l.Started < 60*640*9/10 || l.Late == 0 || !l.Overloaded {
			t.Errorf("lateness %+v", l)
		}
	})
	least, most := rows, 0
	for _, n := range asked {
		least, most = min(least, n), max(most, n)
	}
	if failed != 0 || len(asked) != rows || most-least > 2 || most > 45 {
		t.Errorf("%d failed; %d rows were probed %d to %d times", failed, len(asked), least, most)
	}
	if len(reports) != 1 || !reports[0].Overloaded || reports[0].Late < 3 {
		t.Errorf("got %+v", reports)
	}
}
