package checks

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	jobToken = "5bf66975-d4c7-4bf5-bcc8-b8d8a82ea278"

	succeeded = musterv1.PingSignal_PING_SIGNAL_SUCCESS
	failed    = musterv1.PingSignal_PING_SIGNAL_FAIL
	started   = musterv1.PingSignal_PING_SIGNAL_START
)

var jobID = verdict.TargetID{Check: shop, URL: "push://job"}

// jobFixture has one push check, and runs the rules for alerts each second. A bubble begins at
// midnight in UTC.
type jobFixture struct {
	*fixture
	checkRules *rules.Checks
	evaluation rules.Evaluation
	// sent has texts such as "CheckDown" and "CheckDown ended".
	sent []string
}

func pushing(period, grace time.Duration, schedule string) func(*check.Check) {
	return func(c *check.Check) {
		c.Spec.Targets = []string{jobID.URL}
		c.Spec.Probe = check.Probe{Period: period, Push: &check.Push{Schedule: schedule, Grace: &grace, SecretName: "job"}}
	}
}

func testJob(t *testing.T, settings func(*check.Check), test func(*testing.T, *jobFixture)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f := &jobFixture{fixture: start(t), checkRules: rules.NewChecks()}
		f.evaluation = rules.Evaluation{Firing: map[rules.Key]*rules.Alert{}, Route: func([]string) []string { return nil }}
		f.setToken(jobToken)
		f.put(shopKey, newCheck(settings))
		f.wait(time.Second)
		test(t, f)
	})
}

func (f *jobFixture) setToken(token string) {
	f.put(store.Key{Family: store.Secrets, Namespace: "default", Name: "job"}, &spec.Secret{Data: map[string][]byte{"token": []byte(token)}})
}

func (f *jobFixture) send(req *musterv1.PingCheckRequest) {
	f.t.Helper()
	req.Token = jobToken
	if err := f.Ping(f.t.Context(), req); err != nil {
		f.t.Fatal(err)
	}
}

func (f *jobFixture) ping(signal musterv1.PingSignal) {
	f.t.Helper()
	f.send(&musterv1.PingCheckRequest{Signal: signal})
}

func (f *jobFixture) wait(d time.Duration) {
	for e := &f.evaluation; d > 0; d -= time.Second {
		f.sleep(time.Second)
		e.Now, e.Changed = time.Now(), map[rules.Key]*rules.Alert{}
		f.Do(func(table *verdict.Table, _ time.Time) { f.checkRules.Evaluate(e, table) })
		for key, alert := range e.Changed {
			f.sent = append(f.sent, key.Name+map[bool]string{false: " ended"}[alert.Firing()])
		}
	}
}

// restart loses what is only in memory.
func (f *jobFixture) restart(downtime time.Duration) {
	f.stop()
	f.lastLeader = time.Now()
	f.sleep(downtime)
	f.startCoordinator()
	f.evaluation.TermStart = time.Now()
}

// expect compares the verdict with its reason, and the notifications since the last call.
func (f *jobFixture) expect(state string, sent ...string) *check.TargetStatus {
	f.t.Helper()
	target, _ := f.Target(jobID)
	got := strings.TrimSpace(string(target.Verdict) + " " + string(target.Reason))
	if got != state || strings.Join(f.sent, ", ") != strings.Join(sent, ", ") {
		f.t.Fatalf("at %s: got %s (%s) and %q, want %s and %q", time.Now().Format(time.TimeOnly), got, target.Message, f.sent, state, sent)
	}
	f.sent = nil
	return target
}

func TestSilenceIsAnOutageAndTheNextPingEndsItsAlert(t *testing.T) {
	testJob(t, pushing(5*time.Second, 5*time.Second, ""), func(t *testing.T, f *jobFixture) {
		for range 30 {
			f.ping(succeeded)
			f.wait(5 * time.Second)
			f.expect("Up")
		}
		f.wait(4 * time.Second)
		f.expect("Up")
		f.wait(3 * time.Second)
		f.expect("Down Late")
		f.ping(started)
		f.wait(time.Minute)
		f.expect("Down Late", "CheckDown")
		f.ping(succeeded)
		f.wait(time.Second)
		if uptime := *f.expect("Up", "CheckDown ended").Uptime; uptime < 0.7 || uptime > 0.73 {
			t.Errorf("the uptime is %v", uptime)
		}
	})
}

func TestFirstDeadlineCountsFromTheCreationAndNoPingRaisesNoAlert(t *testing.T) {
	testJob(t, pushing(20*time.Minute, time.Minute, ""), func(_ *testing.T, f *jobFixture) {
		f.wait(10 * time.Minute)
		f.restart(time.Second)
		f.wait(11 * time.Minute)
		f.expect("Unknown NoPing")
		f.wait(time.Minute)
		f.expect("Down Late")
	})
}

func TestLateJobNamesTheTimeOfItsSchedule(t *testing.T) {
	testJob(t, pushing(0, time.Minute, "5 0 * * *"), func(t *testing.T, f *jobFixture) {
		f.wait(10 * time.Minute)
		if message := f.expect("Down Late", "CheckDown").Message; !strings.HasSuffix(message, "due at 2000-01-01 00:05:00 UTC") {
			t.Error(message)
		}
	})
}

func TestFailedRunIsDownWithItsOutputUntilOneSucceeds(t *testing.T) {
	testJob(t, pushing(time.Minute, time.Minute, ""), func(t *testing.T, f *jobFixture) {
		f.ping(started)
		f.wait(7 * time.Second)
		body := strings.Repeat("ä", 200) + "\x1b\xff\nPOST /ping/" + jobToken + "\ndisk full\n"
		f.send(&musterv1.PingCheckRequest{Signal: succeeded, ExitCode: 3, Body: []byte(body)})
		f.restart(time.Second)
		f.wait(5 * time.Minute)
		target := f.expect("Down Exit", "CheckDown")
		if m := target.Message; !strings.HasPrefix(m, "exit status 3: …ää") || !strings.HasSuffix(m, "ä POST /ping/TOKEN disk full") ||
			len(m) > 280 || target.Last.Duration != 7*time.Second {
			t.Errorf("got %q after %v", m, target.Last.Duration)
		}
		f.ping(succeeded)
		f.expect("Up")
	})
}

func TestStartedRunMustEndWithinTheGrace(t *testing.T) {
	testJob(t, pushing(spec.Day, 5*time.Minute, ""), func(_ *testing.T, f *jobFixture) {
		f.ping(succeeded)
		f.wait(10 * time.Second)
		f.ping(started)
		f.wait(4 * time.Minute)
		f.expect("Up")
		f.wait(62 * time.Second)
		f.expect("Down Late")
	})
}

func TestNewLeaderKnowsWhetherARunHasEnded(t *testing.T) {
	testJob(t, pushing(spec.Day, 5*time.Minute, ""), func(_ *testing.T, f *jobFixture) {
		f.ping(succeeded)
		f.wait(2 * time.Minute)
		f.ping(started)
		f.ping(succeeded)
		f.restart(time.Second)
		f.wait(10 * time.Minute)
		f.expect("Up")

		f.ping(succeeded)
		f.wait(time.Second)
		f.ping(started) // it is stored a minute later
		f.wait(2 * time.Minute)
		f.restart(time.Second)
		f.wait(5 * time.Minute)
		f.expect("Unknown Gap", "ChecksUnknown")
	})
}

func TestPingIsStoredBeforeItsResponseAndRepeatsWriteOnceAMinute(t *testing.T) {
	testJob(t, pushing(time.Minute, time.Minute, ""), func(t *testing.T, f *jobFixture) {
		before := f.cache.View().Revision()
		f.ping(succeeded)
		synctest.Wait()
		if f.cache.View().Revision() != before+1 {
			t.Error("the first ping is not stored")
		}
		for range 1000 {
			f.sleep(61 * time.Millisecond)
			f.ping(succeeded)
			wrong := &musterv1.PingCheckRequest{Token: strings.ToUpper(jobToken), Signal: failed}
			if err := f.Ping(t.Context(), wrong); !errors.Is(err, store.ErrNotFound) {
				t.Fatal(err)
			}
		}
		if writes := f.cache.View().Revision() - before; writes != 2 {
			t.Errorf("got %d writes, want 2", writes)
		}
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		isConfirmed := f.Ping(ended, &musterv1.PingCheckRequest{Token: jobToken, Signal: failed}) == nil
		// The writer in the background may be quicker than the canceled call.
		_, revision, _ := f.store.List(t.Context(), store.CheckStates)
		if isConfirmed && revision <= before+2 {
			t.Error("a ping is confirmed without its write")
		}
	})
}

func TestPingsThatWereOnlyInMemoryAreNotMissedAfterATakeover(t *testing.T) {
	testJob(t, pushing(5*time.Second, 5*time.Second, ""), func(_ *testing.T, f *jobFixture) {
		for i := range 14 {
			f.ping(succeeded)
			if i == 11 {
				f.restart(3 * time.Second)
			}
			f.wait(5 * time.Second)
			f.expect("Up")
		}
		f.wait(7 * time.Second)
		f.expect("Down Late")
		f.restart(time.Second)
		f.expect("Down Late")
	})
}

func TestPingThatMeetsTheScheduleIsStoredAtOnce(t *testing.T) {
	testJob(t, pushing(0, 10*time.Minute, "1 0 * * *"), func(_ *testing.T, f *jobFixture) {
		f.wait(30 * time.Second)
		f.ping(succeeded) // by hand
		f.wait(30 * time.Second)
		f.ping(succeeded)
		f.restart(time.Second)
		f.wait(15 * time.Minute)
		f.expect("Up")
	})
}

func TestStopAcrossADeadlineIsUnknownAndGetsOneMessage(t *testing.T) {
	testJob(t, pushing(time.Minute, 30*time.Second, ""), func(_ *testing.T, f *jobFixture) {
		f.ping(succeeded)
		f.restart(2 * time.Minute)
		f.expect("Unknown Gap")
		f.wait(140 * time.Second)
		f.expect("Unknown Gap", "ChecksUnknown")
		f.wait(90 * time.Second)
		f.expect("Down Late", "ChecksUnknown ended", "CheckDown")
	})
}

func TestShortestRestartExcusesOnlyThePingThatItMayHaveLost(t *testing.T) {
	for name, c := range map[string]struct {
		restartAt time.Duration
		want      []string
	}{
		"before the due time": {9 * time.Minute, []string{"Down Late", "CheckDown"}},
		"within the grace":    {11 * time.Minute, []string{"Unknown Gap", "ChecksUnknown"}},
	} {
		t.Run(name, func(t *testing.T) {
			testJob(t, pushing(0, 2*time.Minute, "10,30 * * * *"), func(_ *testing.T, f *jobFixture) {
				f.ping(succeeded)
				f.wait(c.restartAt)
				f.restart(time.Millisecond)
				f.wait(20*time.Minute - c.restartAt)
				f.restart(time.Millisecond) // the extended deadline is stored
				f.wait(11 * time.Minute)
				f.expect(c.want[0], c.want[1])
				f.wait(3 * time.Minute)
				f.sent = nil
				f.expect("Down Late")
			})
		})
	}
}

func TestJobThatIsALittleEarlyIsNotBlamedForARestart(t *testing.T) {
	testJob(t, pushing(10*time.Minute, time.Minute, ""), func(_ *testing.T, f *jobFixture) {
		f.ping(succeeded)
		f.wait(10*time.Minute - 5*time.Second)
		f.restart(2 * time.Second)
		f.wait(10 * time.Minute)
		f.ping(succeeded)
		f.wait(time.Minute)
		f.expect("Up", "ChecksUnknown", "ChecksUnknown ended")
	})
}

func TestEndlessRestartsDoNotHideADeadJob(t *testing.T) {
	testJob(t, pushing(5*time.Second, 5*time.Second, ""), func(_ *testing.T, f *jobFixture) {
		f.ping(succeeded)
		f.wait(5 * time.Second)
		for range 12 {
			f.restart(time.Second)
			f.wait(20 * time.Second)
		}
		f.sent = nil
		f.expect("Down Late")
	})
}

func TestRestartOfAnotherCoordinatorIsAGapToo(t *testing.T) {
	testJob(t, pushing(0, 2*time.Minute, "10 * * * *"), func(_ *testing.T, f *jobFixture) {
		f.ping(succeeded)
		f.wait(11 * time.Minute)
		f.send(&musterv1.PingCheckRequest{Signal: musterv1.PingSignal_PING_SIGNAL_GAP, Age: durationpb.New(time.Second)})
		f.wait(2 * time.Minute)
		f.expect("Unknown Gap", "ChecksUnknown")
	})
}

func TestQueuedPingsCountWithTheirTimeAndCauseNoMessage(t *testing.T) {
	testJob(t, pushing(0, 2*time.Minute, "10 * * * *"), func(t *testing.T, f *jobFixture) {
		f.ping(succeeded)
		f.restart(20 * time.Minute)
		f.wait(2 * time.Second)
		f.send(&musterv1.PingCheckRequest{Signal: started, Age: durationpb.New(10 * time.Minute)})
		f.send(&musterv1.PingCheckRequest{Signal: succeeded, Age: durationpb.New(9 * time.Minute)})
		f.send(&musterv1.PingCheckRequest{Signal: started, Age: durationpb.New(15 * time.Minute)}) // from a slower coordinator
		f.wait(5 * time.Minute)
		if last := f.expect("Up").Last; last.Duration != time.Minute || time.Since(last.Time) != 14*time.Minute {
			t.Errorf("got %+v", last)
		}
	})
}

func TestTokenFollowsItsSecretAndBelongsToTheOlderCheck(t *testing.T) {
	testJob(t, pushing(time.Minute, time.Minute, ""), func(t *testing.T, f *jobFixture) {
		copied := store.Key{Family: store.Checks, Namespace: "default", Name: "copy"}
		f.put(copied, newCheck(pushing(time.Hour, time.Minute, ""), func(c *check.Check) { c.Name, c.UID = "copy", "copy" }))
		f.ping(succeeded)
		f.expect("Up")
		if target := f.Targets(copied.ObjectName())[0]; target.Reason != check.ReasonErrored || !strings.Contains(target.Message, "shop") {
			t.Errorf("the newer check: %+v", target)
		}
		f.put(copied, nil)

		f.setToken("short")
		if err := f.Ping(t.Context(), &musterv1.PingCheckRequest{Token: jobToken, Signal: succeeded}); !errors.Is(err, store.ErrNotFound) {
			t.Errorf("the old token: %v", err)
		}
		f.wait(5 * time.Minute)
		f.expect("Unknown Errored", "ChecksUnknown")
		f.setToken(jobToken)
		f.wait(time.Minute)
		f.expect("Up", "ChecksUnknown ended") // the job could send no ping

		rotated := strings.ToUpper(jobToken)
		f.setToken(rotated)
		if err := f.Ping(t.Context(), &musterv1.PingCheckRequest{Token: rotated, Signal: failed}); err != nil {
			t.Errorf("the new token: %v", err)
		}
		f.expect("Down Exit")
	})
}

func TestEditKeepsThePingsAndANewScheduleAppliesOnlyToLaterTimes(t *testing.T) {
	testJob(t, pushing(0, time.Minute, "30 * * * *"), func(t *testing.T, f *jobFixture) {
		f.ping(succeeded)
		f.wait(10 * time.Minute)
		f.apply(pushing(0, time.Minute, "5,12 * * * *"))
		f.expect("Up")
		f.apply(pushing(0, time.Minute, "5,12 * * * *"), func(c *check.Check) {
			c.Annotations = map[string]string{spec.AnnotationPauseUntil: "2000-01-01T00:20:00Z"}
		})
		f.wait(55 * time.Minute)
		f.expect("Up")
		f.wait(3 * time.Minute)
		f.expect("Down Late", "CheckDown")
		f.apply()
		f.Do(func(table *verdict.Table, _ time.Time) {
			if record := table.Record(verdict.TargetID{Check: shop, URL: shopURL}); table.PushChecks() != 0 || record.LastPing != nil {
				t.Errorf("an HTTP check keeps %+v", record.LastPing)
			}
		})
	})
}

func TestAgentsGetNoPushTargetAndMetricsHaveItsLastPing(t *testing.T) {
	testJob(t, pushing(time.Minute, time.Minute, ""), func(t *testing.T, f *jobFixture) {
		f.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{CheckVersion: check.Version, CheckHandlers: check.Handlers()})
		agent := f.connect("n1", nil)
		f.ping(succeeded)
		f.wait(5 * time.Second)
		f.locked(func() {
			if len(agent.checks) > 0 {
				t.Errorf("the agent has %v", agent.checks)
			}
		})
		response := httptest.NewRecorder()
		f.ServeHTTP(response, httptest.NewRequest("GET", "/", nil))
		const labels = `{check="shop",instance="push://job",namespace="default"} `
		for _, want := range []string{"probe_success" + labels + "1", "muster_check_last_ping_timestamp_seconds" + labels + "9.46684801e+08"} {
			if !strings.Contains(response.Body.String(), want) {
				t.Errorf("%s is missing in:\n%s", want, response.Body)
			}
		}
	})
}

func TestBusyJobThatReportsItsStartsWritesOnceAMinute(t *testing.T) {
	for _, first := range []int{0, 1} {
		t.Run(fmt.Sprint(first), func(t *testing.T) {
			testJob(t, pushing(time.Minute, time.Minute, ""), func(t *testing.T, f *jobFixture) {
				before := f.cache.View().Revision()
				for i := range 1000 {
					f.ping([]musterv1.PingSignal{started, succeeded}[(first+i)%2])
					f.sleep(100 * time.Millisecond)
				}
				if writes := f.cache.View().Revision() - before; writes > 3 {
					t.Errorf("got %d writes in 100 s", writes)
				}
			})
		})
	}
}

func TestJobWithAClockThatIsASecondAheadMeetsItsSchedule(t *testing.T) {
	testJob(t, pushing(0, time.Minute, "*/10 * * * *"), func(_ *testing.T, f *jobFixture) {
		f.wait(10*time.Minute - 2*time.Second)
		f.ping(succeeded)
		f.wait(10 * time.Minute)
		f.expect("Up")
		f.restart(time.Millisecond) // it loses the next one
		f.wait(5 * time.Minute)
		f.expect("Unknown Gap", "ChecksUnknown")
	})
}

func TestRollingRestartIsOneExcuse(t *testing.T) {
	testJob(t, pushing(0, 5*time.Minute, "*/10 * * * *"), func(_ *testing.T, f *jobFixture) {
		f.ping(succeeded)
		f.wait(10 * time.Minute)
		for range 6 {
			f.restart(time.Second)
			f.wait(9 * time.Second)
		}
		f.restart(15 * time.Minute)
		f.wait(time.Minute)
		f.expect("Unknown Gap", "ChecksUnknown")
	})
}

// The model: a job runs on time until it dies, and a ping is lost if and only if no coordinator
// runs.
func TestHealthyJobIsNeverDownAndADeadOneIsInTheEnd(t *testing.T) {
	jobs := uint64(20)
	if testing.Short() {
		jobs = 4
	}
	for seed := range jobs {
		random := rand.New(rand.NewPCG(seed, 0))
		pick := func(seconds ...int) int { return seconds[random.IntN(len(seconds))] }
		every, grace, runTime := pick(5, 30, 120, 300), pick(5, 20, 200), pick(0, 0, 1, 3)
		settings := pushing(time.Duration(every)*time.Second, time.Duration(grace)*time.Second, "")
		if every >= 60 && seed%2 == 0 {
			settings = pushing(0, time.Duration(grace)*time.Second, fmt.Sprintf("*/%d * * * *", every/60))
		}
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			testJob(t, settings, func(t *testing.T, f *jobFixture) {
				midnight := time.Now().Truncate(time.Hour)
				clock := func() int { return int(time.Since(midnight).Seconds()) }
				for restarts := 0; clock() < 1000; f.wait(time.Second) {
					switch phase := (clock() + int(seed%3)/2) % every; { // some jobs are a second early
					case restarts < 5 && random.IntN(200) == 0 || restarts < 5 && phase <= runTime && random.IntN(3) == 0:
						restarts++
						f.restart(time.Duration(pick(0, 0, 4, 50, 130)) * time.Second)
					case phase == runTime:
						f.ping(succeeded)
					case phase == 0:
						f.ping(started)
					}
					if target, _ := f.Target(jobID); target.Verdict == check.Down {
						t.Fatalf("every %d s with a grace of %d s, at %d s: %s", every, grace, clock(), target.Message)
					}
				}
				f.wait(time.Duration(every+grace+150) * time.Second)
				if target, _ := f.Target(jobID); target.Reason != check.ReasonLate || !slices.Contains(f.sent, "CheckDown") {
					t.Errorf("the dead job is %s (%s), after %q", target.Verdict, target.Reason, f.sent)
				}
			})
		})
	}
}

func TestTokenComesFromTheNamedSecretInTheChecksNamespace(t *testing.T) {
	testJob(t, pushing(time.Minute, time.Minute, ""), func(t *testing.T, f *jobFixture) {
		for name, c := range map[string]struct {
			change func(*check.Check)
			want   string
		}{
			"unchanged":         {func(*check.Check) {}, check.HashToken(jobToken)},
			"another namespace": {func(c *check.Check) { c.Namespace = "other" }, ""},
			"another Secret":    {func(c *check.Check) { c.Spec.Probe.Push.SecretName = "other" }, ""},
			"no push check":     {func(c *check.Check) { c.Spec.Probe.Push = nil }, ""},
		} {
			job := newCheck(pushing(time.Minute, time.Minute, ""))
			c.change(job)
			if got := TokenOf(f.cache.View(), job); got != c.want {
				t.Errorf("%s: got %q, want %q", name, got, c.want)
			}
		}
	})
}

func TestLogPingEndsNoRun(t *testing.T) {
	testJob(t, pushing(time.Minute, time.Minute, ""), func(_ *testing.T, f *jobFixture) {
		f.ping(musterv1.PingSignal_PING_SIGNAL_LOG)
		f.expect("Unknown NoPing")
		f.ping(succeeded)
		f.expect("Up")
	})
}

// The alert about this failure may have to wait for a chat, and only the start of an alert would
// write the record.
func TestFailureAfterTheEndOfAnAlertIsStoredAtOnce(t *testing.T) {
	testJob(t, pushing(time.Hour, time.Minute, ""), func(t *testing.T, f *jobFixture) {
		// The verdict changes so often that the record is written only once a minute.
		for range 5 {
			f.ping(failed)
			f.sleep(time.Second)
			f.ping(succeeded)
			f.sleep(time.Second)
		}
		f.Do(func(table *verdict.Table, _ time.Time) { table.CloseFailures(jobID) })
		f.Flush(t.Context())
		f.ping(failed)
		f.sleep(time.Second)
		stored, _, _ := store.Get[*check.TargetRecord](f.deps.Cache.View(), recordKey(jobID))
		if stored.LastPing.PendingFailures != 1 {
			t.Errorf("the store has %d pending failures", stored.LastPing.PendingFailures)
		}
	})
}

func TestJobIsJudgedByItsPingsWhileTheStoreHangs(t *testing.T) {
	testJob(t, pushing(5*time.Second, 5*time.Second, ""), func(t *testing.T, f *jobFixture) {
		// send gives up after the same time as package ping.
		send := func(signal musterv1.PingSignal) error {
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
			defer cancel()
			return f.Ping(ctx, &musterv1.PingCheckRequest{Token: jobToken, Signal: signal})
		}
		f.faults.On(func(storetest.Call) storetest.Fault {
			return storetest.Fault{Delay: 10 * time.Second, Refuse: store.ErrUnknown}
		})
		for range 40 {
			if err := send(succeeded); err != nil {
				t.Fatal(err)
			}
			f.wait(5 * time.Second)
			f.expect("Up")
		}
		f.ping(failed)
		f.wait(2 * time.Second)
		f.expect("Down Exit", "CheckDown")

		f.deps.ConfirmTerm = func(context.Context) error { return store.ErrUnknown }
		if send(started) == nil {
			t.Error("a leader that may be cut off has confirmed a ping without its write")
		}
		f.faults.On(func(storetest.Call) storetest.Fault { return storetest.Fault{} })
		f.wait(15 * time.Second)
		f.restart(time.Second)
		f.expect("Down Exit")
	})
}

// Target returns the current state of a target and its check, or nil if it does not exist.
func (f *fixture) Target(id verdict.TargetID) (target *check.TargetStatus, check *check.Check) {
	f.Do(func(table *verdict.Table, now time.Time) {
		target = table.Target(id, now)
		check = table.Check(id.Check)
	})
	return target, check
}
