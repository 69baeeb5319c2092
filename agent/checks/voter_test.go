package checks

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/test/bufconn"

	"github.com/musterhq/muster/agent/checks/handler"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

// fixture is a Voter with a scripted coordinator and scripted targets. It needs a synctest bubble.
type fixture struct {
	agentv1.UnimplementedVoterServiceServer
	t     *testing.T
	voter *Voter
	// out has the messages for the agent. A nil message ends the stream.
	out chan *agentv1.VoteResponse

	mu              sync.Mutex
	outcome         spec.Outcome
	takes           time.Duration
	attempts        map[string][]time.Time // by host
	running, most   int
	tracing         int
	reports, trials []check.VoteReport
}

func start(t *testing.T, maxInFlight int) *fixture {
	f := &fixture{t: t, out: make(chan *agentv1.VoteResponse), outcome: spec.OutcomeSuccess, attempts: map[string][]time.Time{}}
	f.voter = New(Config{MaxInFlight: maxInFlight, FindRoute: f.trace, Log: slog.New(slog.DiscardHandler),
		Compile: func(spec.CheckHandler, *check.Probe, map[string][]byte) AttemptFunc { return f.attempt }})
	server, l := grpc.NewServer(), bufconn.Listen(1<<20)
	agentv1.RegisterVoterServiceServer(server, f)
	conn, err := grpc.NewClient("passthrough:///", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() { server.Serve(l) })
	wg.Go(func() { f.voter.Run(t.Context()) })
	wg.Go(func() { f.voter.Serve(t.Context(), conn) })
	t.Cleanup(func() {
		conn.Close()
		server.Stop()
		wg.Wait()
	})
	return f
}

func (f *fixture) attempt(ctx context.Context, target *check.Target) *check.Attempt {
	f.mu.Lock()
	a := &check.Attempt{Time: time.Now(), Outcome: f.outcome, Duration: f.takes, Message: "scripted", Address: "192.0.2.1"}
	// The method Vote fails the test if a report has steps, unless it responds to a trial.
	a.Steps = &[]check.StepResult{{Name: "login"}}
	if a.Outcome == spec.OutcomeFailure {
		a.Reason = check.ReasonRefused
	}
	f.attempts[target.Host] = append(f.attempts[target.Host], a.Time)
	f.running++
	f.most = max(f.most, f.running)
	f.mu.Unlock()
	wake.Sleep(ctx, a.Duration)
	f.locked(func() { f.running-- })
	return a
}

// trace takes a minute.
func (f *fixture) trace(ctx context.Context, _ *check.Target, address string) *check.Path {
	f.locked(func() { f.tracing++ })
	defer f.locked(func() { f.tracing-- })
	wake.Sleep(ctx, time.Minute)
	return &check.Path{Time: time.Now(), Address: address, Hops: []check.PathHop{{TTL: 1}}}
}

func (f *fixture) locked(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	do()
}

func (f *fixture) Vote(call agentv1.VoterService_VoteServer) error {
	go func() {
		for m, err := call.Recv(); err == nil; m, err = call.Recv() {
			reports, trials, err := wire.VoteRequestFromProto(m, time.Now())
			if err != nil {
				f.t.Error(err)
			}
			f.locked(func() { f.reports, f.trials = append(f.reports, reports...), append(f.trials, trials...) })
		}
	}()
	for {
		select {
		case m := <-f.out:
			if m == nil || call.Send(m) != nil {
				return nil
			}
		case <-call.Context().Done():
			return nil
		}
	}
}

// assignment returns a check with default settings and the hosts t0, t1 and so on. Their handles
// count from firstHandle.
func assignment(uid string, targets int, firstHandle uint64, urgent bool) *agentv1.CheckAssignment {
	var c check.Check
	check.Default(&c)
	pb := &agentv1.CheckAssignment{Uid: uid, Probe: wire.CheckProbeToProto(&c.Spec.Probe)}
	for i := range targets {
		pb.Targets = append(pb.Targets,
			&agentv1.AssignedTarget{Handle: firstHandle + uint64(i), Url: fmt.Sprintf("http://%s%d/", uid, i), Urgent: urgent})
	}
	return pb
}

func (f *fixture) assign(m *agentv1.CheckAssignments) {
	f.out <- &agentv1.VoteResponse{Message: &agentv1.VoteResponse_Assignments{Assignments: m}}
	synctest.Wait()
}

func (f *fixture) assignAll(checks ...*agentv1.CheckAssignment) {
	f.assign(&agentv1.CheckAssignments{Full: true, Checks: checks})
}

// after lets time pass, and returns the reports that have arrived as "HANDLE:VOTE:OUTCOME". A
// resent report has a "*".
func (f *fixture) after(d time.Duration) string {
	time.Sleep(d)
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	var words []string
	for _, r := range f.reports {
		words = append(words, fmt.Sprintf("%d:%s:%s%s", r.Handle, r.Vote, r.Attempt.Outcome, map[bool]string{true: "*"}[r.Resent]))
	}
	f.reports = nil
	return strings.Join(words, " ")
}

func (f *fixture) want(d time.Duration, reports string) {
	f.t.Helper()
	if got := f.after(d); got != reports {
		f.t.Errorf("reports: got %q, want %q", got, reports)
	}
}

func (f *fixture) count(host string) (n int) {
	f.locked(func() { n = len(f.attempts[host]) })
	return n
}

func (f *fixture) trigger(handle uint64) {
	f.out <- &agentv1.VoteResponse{Message: &agentv1.VoteResponse_Trigger{Trigger: &agentv1.Trigger{Handles: []uint64{handle, 999}}}}
}

// settle waits until t0 has just had a scheduled attempt, so that the next one is almost a period
// away.
func (f *fixture) settle() {
	for n := f.count("t0"); f.count("t0") == n; {
		time.Sleep(100 * time.Millisecond)
	}
	f.after(maxRoutineDelay)
}

func TestVoteFollowsTheThresholds(t *testing.T) {
	outcomes := map[rune]spec.Outcome{'s': spec.OutcomeSuccess, 'w': spec.OutcomeWarning, 'f': spec.OutcomeFailure, 'e': spec.OutcomeErrored}
	for _, tc := range []struct {
		name             string
		successThreshold int32
		attempts, votes  string // one letter each; the votes are Missing, Pass, Warn and Fail
	}{
		{"three failures in a row", 1, "sffsfffs", "PPPPPPFP"},
		{"no vote before a threshold", 1, "fff", "MMF"},
		{"a warning needs the failure threshold", 1, "wwwsww", "MMWPPP"},
		{"an errored attempt changes nothing", 1, "sffefe", "PPPPFF"},
		{"a warning interrupts failures", 1, "sffwff", "PPPPPP"},
		{"recovery with a warning", 1, "fffwww", "MMFFFW"},
		{"warnings count toward a recovery", 3, "fffswsf", "MMFFFPP"},
		{"only successes end a warning", 2, "wwwswss", "MMWWWWP"},
		{"a high success threshold delays the warning", 4, "fffwwww", "MMFFFFW"},
	} {
		state, got := tally{vote: check.VoteMissing}, ""
		for _, letter := range tc.attempts {
			state.add(&check.Attempt{Outcome: outcomes[letter]}, &check.Probe{FailureThreshold: 3, SuccessThreshold: tc.successThreshold})
			got += string(state.vote[0])
		}
		if got != tc.votes {
			t.Errorf("%s: %s gives %s, want %s", tc.name, tc.attempts, got, tc.votes)
		}
	}
}

func TestTargetsAreProbedOncePerPeriodAndSpreadOverIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, MaxInFlight)
		f.assignAll(assignment("t", 600, 1, true))
		f.after(time.Second)
		if n := f.count("t599"); n == 0 {
			t.Fatal("an urgent target was not probed at once")
		}
		f.after(29 * time.Second)
		f.locked(func() { clear(f.attempts) })
		f.after(time.Minute)
		perSecond := map[int64]int{}
		f.locked(func() {
			for host, times := range f.attempts {
				perSecond[times[0].Unix()]++
				if len(times) != 2 || (times[1].Sub(times[0])-30*time.Second).Abs() > 3*time.Second+maxTick {
					t.Fatalf("%s was probed at %v", host, times)
				}
			}
		})
		for _, n := range perSecond {
			if n > 60 {
				t.Errorf("%d attempts in one second, want about 20", n)
			}
		}
	})
}

func TestAttemptsShareWakeUpsInBatchesOfLimitedCost(t *testing.T) {
	for scheme, cost := range map[string]time.Duration{"http": plainCost, "https": otherCost} {
		synctest.Test(t, func(t *testing.T) {
			const targets = 3000
			f := start(t, MaxInFlight)
			check := assignment("t", targets, 1, false)
			for _, target := range check.Targets {
				target.Url = strings.Replace(target.Url, "http", scheme, 1)
			}
			f.assignAll(check)
			f.after(time.Minute + maxTick)
			batches := map[time.Time]bool{}
			f.locked(func() {
				for _, times := range f.attempts {
					batches[times[1]] = true
				}
			})
			if mean := targets * cost / time.Duration(len(batches)); mean < batchCost/2 || mean > batchCost {
				t.Errorf("%s: %d batches take %v each", scheme, len(batches), mean)
			}
		})
	}
}

func TestChecksShareEqualSettingsUntilTheLastOneIsRemoved(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, MaxInFlight)
		checks := []*agentv1.CheckAssignment{assignment("a", 1, 1, false), assignment("b", 1, 2, false), assignment("c", 1, 3, false)}
		checks[2].Secrets = map[string][]byte{"a/b": {1}}
		for removed, want := range []int{2, 2, 1, 0} {
			f.assignAll(checks[removed:]...)
			if got := len(f.voter.compiled); got != want {
				t.Errorf("without %d checks: %d compiled settings, want %d", removed, got, want)
			}
		}
	})
}

func TestTriggerAndRetriesDecideWithinSeconds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, MaxInFlight)
		f.assignAll(assignment("t", 1, 1, false))
		f.settle()
		f.locked(func() { f.outcome = spec.OutcomeFailure })
		f.trigger(1)
		f.want(50*time.Millisecond, "1:Pass:failure")
		f.want(4*time.Second, "1:Pass:failure 1:Fail:failure")
		f.want(20*time.Second, "") // the vote is decided, so the retries have ended
	})
}

func TestOnlyRepeatedSuccessesWaitLongForOtherReports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, MaxInFlight)
		f.assignAll(assignment("t", 1, 1, false))
		f.settle()
		attempt := func(outcome spec.Outcome) {
			f.locked(func() { f.outcome = outcome })
			for n := f.count("t0"); f.count("t0") == n; {
				time.Sleep(time.Millisecond)
			}
		}
		attempt(spec.OutcomeSuccess)
		f.want(2*sendEvery, "")
		f.want(maxRoutineDelay-2*sendEvery, "1:Pass:success")
		attempt(spec.OutcomeFailure)
		f.want(sendEvery, "1:Pass:failure")
		attempt(spec.OutcomeSuccess)
		f.want(sendEvery, "1:Pass:success")

		// An urgent report does not wait behind a routine one.
		attempt(spec.OutcomeSuccess)
		f.after(sendEvery)
		f.trigger(1)
		f.want(sendPause, "1:Pass:success 1:Pass:success")
	})
}

func TestProbingContinuesWithoutACoordinatorAndVotesAreResent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, MaxInFlight)
		f.assignAll(assignment("t", 1, 1, false), assignment("gone", 1, 2, false))
		f.settle()
		f.out <- nil
		f.locked(func() { f.outcome = spec.OutcomeFailure })
		f.want(time.Minute, "") // the next stream is open, but has assigned nothing
		f.locked(func() { f.outcome = spec.OutcomeErrored })
		f.settle()
		f.assignAll(assignment("t", 1, 7, true))
		f.want(time.Second, "7:Fail:failure* 7:Fail:errored*")
		before := f.count("gone0")
		f.after(time.Minute)
		if f.count("gone0") != before {
			t.Error("a check that the full update does not list is still probed")
		}
	})
}

func TestFullUpdateInChunksKeepsTheVotesOfLaterChunks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, MaxInFlight)
		f.assignAll(assignment("t", 1, 1, false))
		f.settle()
		f.assign(&agentv1.CheckAssignments{Full: true, More: true})
		f.assignAll(assignment("t", 1, 2, false))
		f.want(time.Second, "2:Pass:success*")
	})
}

func TestChangedSettingsDiscardTheVote(t *testing.T) {
	for name, change := range map[string]func(*agentv1.CheckAssignment){
		"probe":   func(pb *agentv1.CheckAssignment) { pb.Probe.FailureThreshold = 5 },
		"handler": func(pb *agentv1.CheckAssignment) { pb.Targets[0].Url = "tcp://t0:1" },
		"secret":  func(pb *agentv1.CheckAssignment) { pb.Secrets = map[string][]byte{"a/b": {1}} },
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := start(t, MaxInFlight)
				f.assignAll(assignment("t", 1, 1, false))
				f.settle()
				f.locked(func() { f.outcome = spec.OutcomeFailure })
				changed := assignment("t", 1, 2, true)
				change(changed)
				f.assign(&agentv1.CheckAssignments{Checks: []*agentv1.CheckAssignment{changed}})
				f.want(time.Second, "2:Missing:failure")
				if f.voter.checks["t"].key.handler != check.HandlerOf(changed.Targets[0].Url) {
					t.Error("the check keeps its old handler")
				}
			})
		})
	}
}

func TestRemovedTargetsAreNeitherProbedNorReported(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, MaxInFlight)
		f.takes = time.Second
		f.assignAll(assignment("t", 2, 1, true), assignment("u", 1, 3, true))
		f.after(100 * time.Millisecond) // all attempts are running
		f.assign(&agentv1.CheckAssignments{Checks: []*agentv1.CheckAssignment{assignment("t", 1, 1, true)}, Removed: []string{"u"}})
		if got := f.after(2 * time.Minute); strings.Contains(got, "2:") || strings.Contains(got, "3:") || f.count("t1")+f.count("u0") != 2 {
			t.Errorf("reports %q, attempts %v", got, f.attempts)
		}
		f.voter.Clear()
		f.after(maxRoutineDelay) // the report of an earlier attempt may still wait
		f.want(2*time.Minute, "")
	})
}

func TestAttemptsBeyondTheLimitWait(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, 10)
		f.takes = 5 * time.Second
		f.assignAll(assignment("t", 40, 1, true))
		f.after(time.Minute)
		f.locked(func() {
			if f.most != 10 || len(f.attempts) != 40 {
				t.Errorf("%d attempts at a time, want 10; %d of 40 targets were probed", f.most, len(f.attempts))
			}
		})
	})
}

func TestAttemptAtAllAddressesKeepsOneSlotForEach(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		v := New(Config{MaxInFlight: handler.MaxAddresses})
		defer v.cancel()
		wantFree := func(n int64) {
			t.Helper()
			if v.slots.TryAcquire(n+1) || !v.slots.TryAcquire(n) {
				t.Fatalf("want %d free slots", n)
			}
			v.slots.Release(n)
		}
		node, _ := handler.New(handler.Config{})
		target, _ := check.ParseTarget("tcp://127.0.0.1:1") // it is denied
		all := &settings{probe: check.Probe{Addresses: check.AllAddresses, Timeout: time.Second}}
		all.attempt = func(ctx context.Context, target *check.Target) *check.Attempt {
			wantFree(0)
			defer wantFree(handler.MaxAddresses - 1)
			return node.Compile(target.Handler, &all.probe, nil).Attempt(ctx, target)
		}
		v.acquire(v.ctx, all)
		v.attempt(v.ctx, all, &target)
		wantFree(handler.MaxAddresses)
	})
}

func TestTrialMakesOneAttemptAndKeepsNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, MaxInFlight)
		unreadable := assignment("u", 1, 9, false)
		unreadable.Probe.IpFamily = 99
		for _, pb := range []*agentv1.CheckAssignment{assignment("t", 1, 5, false), unreadable} {
			f.out <- &agentv1.VoteResponse{Message: &agentv1.VoteResponse_Trial{Trial: &agentv1.Trial{Check: pb}}}
		}
		f.want(2*time.Minute, "")
		f.locked(func() {
			slices.SortFunc(f.trials, func(a, b check.VoteReport) int { return int(a.Handle) - int(b.Handle) })
			if len(f.trials) != 2 || f.trials[0].Attempt.Outcome != spec.OutcomeSuccess || len(f.attempts["t0"]) != 1 ||
				f.trials[0].Attempt.Steps == nil || !strings.Contains(f.trials[1].Attempt.Message, "upgrade the agent") {
				t.Errorf("trials %+v, attempts %v", f.trials, f.attempts)
			}
		})
	})
}

func TestTrialSharesTheTokenOfACheckWithItsSettings(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, MaxInFlight)
		compiled := 0
		f.voter.cfg.Compile = func(spec.CheckHandler, *check.Probe, map[string][]byte) AttemptFunc {
			compiled++
			return f.attempt
		}
		f.assign(&agentv1.CheckAssignments{Checks: []*agentv1.CheckAssignment{assignment("check", 1, 1, false)}})
		f.out <- &agentv1.VoteResponse{Message: &agentv1.VoteResponse_Trial{Trial: &agentv1.Trial{Check: assignment("trial", 1, 5, false)}}}
		synctest.Wait()
		f.locked(func() {
			if compiled != 1 || len(f.attempts["trial0"]) != 1 {
				t.Errorf("the settings were compiled %d times, with the attempts %v", compiled, f.attempts)
			}
		})
	})
}

func TestTrialEndsWhenTheCoordinatorNoLongerCountsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, 1)
		f.locked(func() { f.takes = time.Minute })
		try := func(uid string) {
			f.out <- &agentv1.VoteResponse{Message: &agentv1.VoteResponse_Trial{Trial: &agentv1.Trial{Check: assignment(uid, 10, 1, false)}}}
			synctest.Wait()
		}
		try("waiting")
		f.after(20 * time.Minute)
		try("running")
		f.locked(func() {
			if len(f.attempts) != 2 || f.running != 1 {
				t.Errorf("%d attempts have begun and %d still run, want 2 and 1", len(f.attempts), f.running)
			}
		})
		// The end of the stream cancels the attempts one after another. So a waiting one may still
		// get the free slot, and end at once.
		f.out <- nil
		synctest.Wait()
		f.locked(func() {
			if f.running != 0 {
				t.Errorf("%d attempts still run after the end of the stream, want 0", f.running)
			}
		})
	})
}

func (f *fixture) requestTrace(handle uint64, address string) {
	trial := &agentv1.Trial{Check: assignment("traced", 1, handle, false), Trace: true, TraceAddress: address}
	f.out <- &agentv1.VoteResponse{Message: &agentv1.VoteResponse_Trial{Trial: trial}}
	synctest.Wait()
}

func TestTraceFollowsItsAttemptAndDelaysNoOther(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, 1)
		wantTrials := func(want string) {
			t.Helper()
			var words []string
			f.locked(func() {
				for _, r := range f.trials {
					words = append(words, fmt.Sprint(r.Handle, ":", cmp.Or(r.Path, &check.Path{Address: "attempt"}).Address))
				}
			})
			if got := strings.Join(words, " "); got != want {
				t.Errorf("trials: got %q, want %q", got, want)
			}
		}
		f.requestTrace(5, "")
		f.after(time.Second)
		f.requestTrace(6, "2001:db8::1")
		f.assignAll(assignment("t", 1, 1, true))
		if got := f.after(time.Second); !strings.HasPrefix(got, "1:") {
			t.Errorf("got the reports %q while two traces run", got)
		}
		wantTrials("5:attempt")
		f.after(time.Minute)
		wantTrials("5:attempt 5:192.0.2.1 6:2001:db8::1")
		if n := f.count("traced0"); n != 1 {
			t.Errorf("got %d attempts, want none for the trace with an address", n)
		}
	})
}

func TestTracesEndWithTheirStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, 1)
		f.requestTrace(5, "192.0.2.1")
		f.out <- nil
		f.after(2 * time.Second)
		f.locked(func() {
			if f.tracing > 0 || len(f.trials) > 0 {
				t.Errorf("%d traces run, and the trials are %v", f.tracing, f.trials)
			}
		})
	})
}

func TestStreamEndsWhenTooManyReportsWait(t *testing.T) {
	ctx, abort := context.WithCancelCause(t.Context())
	defer abort(nil)
	v := New(Config{})
	v.setOutbox(&outbox{abort: abort, reports: make([]check.VoteReport, maxUnsent)})
	v.reportLocked(&target{handle: 1}, &check.Attempt{}, false, 0)
	if ctx.Err() == nil || len(v.out.reports) > maxUnsent {
		t.Errorf("%d reports wait: %v", len(v.out.reports), ctx.Err())
	}
}

func TestNewStreamGetsAllVotesInMessagesThatTheCoordinatorAccepts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const targets = wire.MaxVoteReports + 1
		f := start(t, MaxInFlight)
		f.assignAll(assignment("t", targets, 1, true))
		f.after(5 * time.Second)
		f.out <- nil
		f.assignAll(assignment("t", targets, 1, false)) // the same leader assigns the same handles
		if n := strings.Count(f.after(time.Second), "*"); n != targets {
			t.Errorf("%d votes were resent, want %d", n, targets)
		}
	})
}
