package prober

import (
	"context"
	"log/slog"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/spec"
)

// fakeAttempter fakes Config.Begin and Config.Attempt. The address in the request selects the
// behavior.
type fakeAttempter struct {
	mu    sync.Mutex
	asked map[string]int
	begun map[*attempt.Request]int
}

func (b *fakeAttempter) begin(ctx context.Context, q *attempt.Request, done attempt.Callback) (attempt.Result, attempt.Progress) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.begun[q]++
	success := attempt.Result{Outcome: spec.OutcomeSuccess, CPU: -1}
	switch q.Address {
	case "over":
		return success, attempt.Finished
	case "under way":
		time.AfterFunc(300*time.Millisecond, func() { done.Done(success) })
		return attempt.Result{}, attempt.Pending
	case "at once":
		done.Done(success) // simulate a callback that runs before Begin returns
		return attempt.Result{}, attempt.Pending
	case "errored":
		return attempt.Result{Outcome: spec.OutcomeErrored, Output: "no"}, attempt.Finished
	case "never":
		go func() {
			<-ctx.Done()
			time.Sleep(time.Second)
			done.Done(attempt.Result{Outcome: spec.OutcomeFailure})
		}()
		return attempt.Result{}, attempt.Pending
	}
	return attempt.Result{}, attempt.NotStarted
}

func (b *fakeAttempter) attempt(_ context.Context, q *attempt.Request) attempt.Result {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.asked[q.Address]++
	return attempt.Result{Outcome: spec.OutcomeSuccess, Output: "asked", CPU: -1}
}

func TestBeginIsPreferredAndAttemptIsTheFallback(t *testing.T) {
	b := &fakeAttempter{asked: map[string]int{}, begun: map[*attempt.Request]int{}}
	attempts := map[string][]spec.Attempt{}
	var ended time.Duration
	synctest.Test(t, func(t *testing.T) {
		r := &recorder{}
		p := New(Config{
			Attempt: b.attempt, Begin: b.begin, Report: func(Report) {}, StateChanged: func(spec.ProbeState) {},
			Removed: func(spec.ObjectName, spec.ProbeID) {},
			Result:  func(id spec.ProbeID, a spec.Attempt) { attempts[id.PodUID] = append(attempts[id.PodUID], a) },
			Metrics: r, Log: slog.New(slog.DiscardHandler),
		})
		for _, address := range []string{"over", "under way", "at once", "errored", "never", "another"} {
			p.Set(Target{
				ID:      spec.ProbeID{PodUID: address, Container: "main", Kind: spec.Readiness},
				Address: address, Instance: "i", Running: true, Started: true,
				Probe: &spec.Probe{
					Period: 10 * time.Second, Timeout: time.Second, SuccessThreshold: 1, FailureThreshold: 3,
					Handler: spec.Handler{TCP: &spec.TCPAction{}},
				},
			})
		}
		ctx, cancel := context.WithTimeout(t.Context(), 95*time.Second)
		defer cancel()
		began := time.Now()
		_ = p.Run(ctx)
		ended = time.Since(began)
	})
	took := map[string]time.Duration{"over": 0, "under way": 300 * time.Millisecond, "at once": 0, "errored": 0, "another": 0}
	for address, want := range took {
		if n := len(attempts[address]); n < 9 || n > 10 {
			t.Errorf("%s: %d attempts", address, n)
		}
		for _, a := range attempts[address] {
			if a.Outcome != spec.OutcomeSuccess || a.Duration != want {
				t.Errorf("%s: %+v", address, a)
			}
		}
	}
	// The prober falls back to Config.Attempt only if Config.Begin reports an error or does not
	// support the probe. The attempt on the address "never" ends after shutdown, so it must not be
	// reported.
	if b.asked["errored"] != len(attempts["errored"]) || b.asked["another"] != len(attempts["another"]) ||
		len(b.asked) != 2 || len(attempts["never"]) != 0 {
		t.Errorf("attempted %v, never attempted %v", b.asked, attempts["never"])
	}
	if ended != 96*time.Second {
		t.Errorf("Run returned after %v, want it to wait for all attempts", ended)
	}
	var again []int
	for q, n := range b.begun {
		if q.Address != "never" {
			again = append(again, n)
		}
	}
	if len(again) != 5 || slices.Min(again) < 9 {
		t.Errorf("requests were used %v times, want one reused request per row", again)
	}
}

func TestChangedRowGetsNewRequest(t *testing.T) {
	var mu sync.Mutex
	var asked []*attempt.Request
	begin := func(_ context.Context, q *attempt.Request, _ attempt.Callback) (attempt.Result, attempt.Progress) {
		mu.Lock()
		defer mu.Unlock()
		asked = append(asked, q.Clone())
		return attempt.Result{Outcome: spec.OutcomeSuccess, CPU: -1}, attempt.Finished
	}
	synctest.Test(t, func(t *testing.T) {
		p := New(Config{
			Begin: begin, Report: func(Report) {}, StateChanged: func(spec.ProbeState) {},
			Removed: func(spec.ObjectName, spec.ProbeID) {}, Result: func(spec.ProbeID, spec.Attempt) {},
			Metrics: &recorder{}, Log: slog.New(slog.DiscardHandler),
		})
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		go func() { _ = p.Run(ctx) }()
		target := Target{
			ID: spec.ProbeID{PodUID: "a", Container: "main", Kind: spec.Readiness}, Address: "1", Instance: "i", Running: true, Started: true,
			Probe: &spec.Probe{
				Period: 10 * time.Second, Timeout: time.Second, SuccessThreshold: 1, FailureThreshold: 3, Handler: spec.Handler{TCP: &spec.TCPAction{}},
			},
		}
		for _, change := range []func(){
			func() {}, func() { target.Address = "2" }, func() { target.Instance = "j" }, func() {
				target.Ports = []spec.Port{{Name: "a", Number: 1}}
			},
			func() {
				other := *target.Probe
				other.FailureThreshold = 4
				target.Probe = &other
			},
		} {
			change()
			p.Set(target)
			time.Sleep(time.Minute)
			mu.Lock()
			if q := asked[len(asked)-1]; q.Address != target.Address || q.Instance != target.Instance ||
				len(q.Ports) != len(target.Ports) || q.Probe != target.Probe {
				t.Errorf("requested %+v, want %+v", q, target)
			}
			mu.Unlock()
		}
	})
}
