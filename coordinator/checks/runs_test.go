package checks

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"math/rand/v2"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// runFixture has one push check, and a real Alerter with a webhook and a chat.
type runFixture struct {
	*jobFixture
	settings    func(*check.Check)
	stopAlerter func()

	// fixture.mu guards these fields. hook has texts such as "CheckDown 1" and "CheckDown ended 3",
	// with the count of failed runs.
	hook, chat []string
	// away makes both receivers fail.
	away bool
}

// testRuns replaces http.DefaultTransport, so its tests can't be parallel.
func testRuns(t *testing.T, settings func(*check.Check), test func(*testing.T, *runFixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &runFixture{jobFixture: &jobFixture{fixture: start(t)}, settings: settings}
		transport := http.DefaultTransport
		http.DefaultTransport = f
		f.setToken(jobToken)
		f.apply(settings)
		f.startAlerter()
		defer func() {
			f.stopAlerter()
			http.DefaultTransport = transport
		}()
		test(t, f)
	})
}

func (f *runFixture) startAlerter() {
	checks := f.Checks
	checkRules := rules.NewChecks()
	rule := func(e *rules.Evaluation) {
		checks.Do(func(table *verdict.Table, _ time.Time) { checkRules.Evaluate(e, table) })
	}
	alerter := alert.New(
		alert.Config{Webhooks: []string{"http://hook/"}, Chats: []string{"generic+http://chat/"}, RepeatInterval: 20 * time.Minute},
		alert.Deps{
			Rules: []func(*rules.Evaluation){rule}, Flush: checks.Flush, Store: f.faults, Cache: f.cache, Log: slog.New(slog.DiscardHandler),
		})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { alerter.Run(ctx) })
	f.stopAlerter = func() {
		cancel()
		running.Wait()
	}
}

func (f *runFixture) RoundTrip(req *http.Request) (*http.Response, error) {
	body, _ := io.ReadAll(req.Body)
	var message struct{ Alerts []rules.Alert }
	_ = json.Unmarshal(body, &message) // only a webhook gets JSON
	status := http.StatusOK
	f.locked(func() {
		if f.away {
			status = http.StatusServiceUnavailable
			return
		}
		if req.URL.Host == "chat" {
			f.chat = append(f.chat, string(body))
		}
		for _, a := range message.Alerts {
			state := map[bool]string{true: " ", false: " ended "}[a.Firing()]
			f.hook = append(f.hook, strings.TrimSpace(a.Labels["alertname"]+state+a.Annotations[rules.FailedRuns]))
		}
	})
	return &http.Response{StatusCode: status, Body: http.NoBody}, nil
}

// crash replaces the leader without its last writes.
func (f *runFixture) crash() {
	f.faults.On(func(storetest.Call) storetest.Fault { return storetest.Fault{Refuse: store.ErrClosed} })
	f.stopAlerter()
	f.stop()
	f.faults.On(nil)
	f.lastLeader = time.Now()
	f.sleep(4 * time.Second)
	f.startCoordinator()
	f.startAlerter()
}

// after lets time pass. It then compares the verdict, and the webhook's notifications since the
// last call.
func (f *runFixture) after(d time.Duration, state string, hook ...string) *check.TargetStatus {
	f.t.Helper()
	f.sleep(d)
	f.locked(func() { f.sent, f.hook = f.hook, nil })
	return f.expect(state, hook...)
}

// wantChat compares all messages of the chat with regular expressions.
func (f *runFixture) wantChat(patterns ...string) {
	f.t.Helper()
	f.locked(func() {
		matches := func(text, pattern string) bool { return regexp.MustCompile("(?s)" + pattern).MatchString(text) }
		if !slices.EqualFunc(f.chat, patterns, matches) {
			f.t.Errorf("the chat got %q, want %q", f.chat, patterns)
		}
	})
}

func (f *runFixture) failWith(text string) {
	f.send(&musterv1.PingCheckRequest{Signal: failed, Body: []byte(text)})
}

func (f *runFixture) pingRun(signal musterv1.PingSignal, id string) {
	f.send(&musterv1.PingCheckRequest{Signal: signal, RunId: id})
}

// passOn sends a ping that has waited in a queue since the given time.
func (f *runFixture) passOn(arrived time.Time, req *musterv1.PingCheckRequest) {
	req.Age = durationpb.New(time.Since(arrived))
	f.send(req)
}

func (f *runFixture) pause(d time.Duration) {
	f.put(shopKey, newCheck(f.settings, func(c *check.Check) {
		c.Annotations = map[string]string{spec.AnnotationPauseUntil: time.Now().Add(d).Format(time.RFC3339)}
	}))
}

// downtime returns the time for which the job was Down. Its uptime, its outages and its transitions
// must agree about it.
func (f *runFixture) downtime() time.Duration {
	f.t.Helper()
	var record *check.TargetRecord
	f.Do(func(table *verdict.Table, now time.Time) { record = table.History(jobID, now) })
	down := record.Measure(record.CreateTime, time.Now()).Down
	row, _ := f.Report(jobID.Check, check.MonthOf(time.Now()), func(map[string]string) bool { return true })
	if math.Abs(row.Down-down.Seconds()) > 0.001 {
		f.t.Errorf("the downtime is %v, but %vs in the report", down, row.Down)
	}
	var outages time.Duration
	for _, outage := range record.Outages {
		outages += outage.Duration
	}
	if transitions := record.Count(record.CreateTime, time.Now()).Down; down != outages || down != transitions {
		f.t.Errorf("the downtime is %v, but %v in the outages and %v in the transitions", down, outages, transitions)
	}
	return down
}

var daily = pushing(spec.Day, time.Minute, "")

func TestFailedRunIsNamedEvenIfASuccessFollows(t *testing.T) {
	// The rules run at whole seconds. A success at that instant could be delivered right before the
	// crash, and then rightly be repeated.
	for _, delay := range []time.Duration{0, 2100 * time.Millisecond, 22100 * time.Millisecond} {
		for _, crashes := range []bool{false, true} {
			testRuns(t, daily, func(_ *testing.T, f *runFixture) {
				f.ping(succeeded)
				f.failWith("disk full")
				time.Sleep(delay)
				f.ping(succeeded)
				if crashes {
					f.crash()
				}
				f.after(2*time.Minute, "Up", "CheckDown 1", "CheckDown ended 1")
				f.crash()
				f.after(time.Minute, "Up")
				f.wantChat("is Down.*disk full", "is now Up")
			})
		}
	}
}

func TestRunIsOverdueEvenIfItsPingComesBeforeTheNextTick(t *testing.T) {
	testRuns(t, pushing(10*time.Minute, time.Minute, ""), func(_ *testing.T, f *runFixture) {
		f.sleep(100 * time.Millisecond)
		f.ping(succeeded)
		f.sleep(11*time.Minute + time.Millisecond)
		f.ping(succeeded)
		f.after(time.Minute, "Up", "CheckDown 1", "CheckDown ended 1")
	})
}

func TestFurtherFailuresAreCountedInTheReminderAndTheEnd(t *testing.T) {
	testRuns(t, daily, func(_ *testing.T, f *runFixture) {
		f.failWith("first")
		f.after(time.Minute, "Down Exit", "CheckDown 1")
		for range 29 {
			f.failWith("again")
		}
		f.after(2*time.Minute, "Down Exit")
		f.crash()
		f.after(20*time.Minute, "Down Exit", "CheckDown 30")
		f.failWith("last")
		f.ping(succeeded)
		// The next failure comes while the chat collects the end.
		f.after(3*time.Second, "Up", "CheckDown ended 31")
		f.failWith("next")
		f.after(time.Minute, "Down Exit", "CheckDown 1")
		f.wantChat("first\nsince", "still Down.*first\nFailed runs: 30.*again", "now Up.*Failed runs: 31.*last", "is Down.*next\nsince")
	})
}

func TestFailureFromAQueueIsNamedOnceEvenBehindANewerSuccess(t *testing.T) {
	testRuns(t, daily, func(_ *testing.T, f *runFixture) {
		arrived := time.Now()
		f.sleep(time.Minute)
		f.ping(succeeded)
		for _, want := range [][]string{{"CheckDown 1", "CheckDown ended 1"}, nil} {
			f.passOn(arrived, &musterv1.PingCheckRequest{Signal: failed, Body: []byte("disk full"), MaybeRepeated: true})
			f.after(time.Minute, "Up", want...)
		}
		f.wantChat("is Down.*disk full", "is now Up")
	})
}

func TestJobWithAWaitOrWithoutAlertsGetsNoMessageAboutAShortFailure(t *testing.T) {
	for _, change := range []func(*check.Check){
		func(c *check.Check) { c.Spec.AlertAfter = new(time.Minute) },
		func(c *check.Check) { c.Spec.NoAlert = true },
		func(c *check.Check) { c.Annotations = map[string]string{spec.AnnotationAlert: "false"} },
	} {
		testRuns(t, daily, func(_ *testing.T, f *runFixture) {
			f.apply(daily, change)
			f.ping(failed)
			f.sleep(22 * time.Second)
			f.ping(succeeded)
			f.after(2*time.Minute, "Up")
			f.apply(daily)
			f.crash()
			f.after(time.Minute, "Up")
		})
	}
}

// The model: whenever a job fails and the leader crashes, the ends of the alerts count each
// failure, and the chat gets each alert.
func TestAReceiverThatWasAwayLearnsOfEachFailedRun(t *testing.T) {
	testRuns(t, daily, func(t *testing.T, f *runFixture) {
		f.locked(func() { f.away = true })
		for _, text := range []string{"first disk", "second disk"} {
			f.failWith(text)
			f.sleep(5 * time.Second)
			f.ping(succeeded)
			f.sleep(time.Minute)
		}
		f.locked(func() { f.away = false })
		f.sleep(5 * time.Minute)
		f.locked(func() {
			if got := strings.Join(f.chat, "\n"); !strings.Contains(got, "first disk") || !strings.Contains(got, "second disk") {
				t.Errorf("the chat got %q", got)
			}
		})
	})
}

func TestEachFailureIsCountedByOneAlert(t *testing.T) {
	testenv.Slow(t, "it simulates hours")
	for seed := range uint64(30) {
		testRuns(t, daily, func(t *testing.T, f *runFixture) {
			random := rand.New(rand.NewPCG(seed, 0))
			failures := 0
			for range 25 {
				signal := []musterv1.PingSignal{succeeded, failed}[random.IntN(2)]
				if signal == failed {
					failures++
				}
				f.ping(signal)
				pause := []time.Duration{0, 1, 5, 20, 70, 200}[random.IntN(6)] * time.Second
				f.sleep(pause)
				if pause > time.Minute && random.IntN(3) == 0 {
					f.crash()
				}
			}
			f.ping(succeeded)
			f.sleep(10 * time.Minute)
			counted, alerts := 0, 0
			f.locked(func() {
				for _, text := range f.hook {
					if count, ended := strings.CutPrefix(text, "CheckDown ended "); ended {
						n, _ := strconv.Atoi(count)
						counted += n
						alerts++
					}
				}
				chat := strings.Join(f.chat, "\n")
				if counted != failures || strings.Count(chat, "is Down") != alerts || strings.Count(chat, "is now Up") != alerts {
					t.Errorf("seed %d: %d failures gave %q and %q", seed, failures, f.hook, f.chat)
				}
			})
		})
	}
}

func TestNoSeriesOfPingsCausesMuchMoreThanOneWriteAMinute(t *testing.T) {
	testenv.Slow(t, "it sends many pings")
	patterns := map[string]func(f *runFixture, i int){
		"failure and success": func(f *runFixture, i int) { f.ping([]musterv1.PingSignal{failed, succeeded}[i%2]) },
		"failures":            func(f *runFixture, i int) { f.failWith(fmt.Sprint(i)) },
		"runs with IDs":       func(f *runFixture, i int) { f.pingRun([]musterv1.PingSignal{started, succeeded}[i%2], fmt.Sprint(i/2)) },
		"runs that never end": func(f *runFixture, i int) { f.pingRun(started, fmt.Sprint(i)) },
	}
	for name, ping := range patterns {
		for _, interval := range []time.Duration{300 * time.Millisecond, 7 * time.Second} {
			for _, noAlert := range []bool{false, true} {
				testRuns(t, daily, func(t *testing.T, f *runFixture) {
					f.apply(daily, func(c *check.Check) { c.Spec.NoAlert = noAlert })
					writes := func(d time.Duration) int64 {
						before := f.cache.View().Revision()
						for i := range int(d/interval) &^ 1 {
							ping(f, i)
							f.sleep(interval)
						}
						return f.cache.View().Revision() - before
					}
					first, later := writes(2*time.Minute), writes(10*time.Minute)
					t.Logf("%s every %v, no alert %t: %d writes in 2 minutes, then %d in 10", name, interval, noAlert, first, later)
					if first > 30 || later > 22 {
						t.Error("too many writes")
					}
				})
			}
		}
	}
}

func TestLastStateOfAnAlternatingJobIsStoredAndKeepsItsAlert(t *testing.T) {
	testRuns(t, daily, func(_ *testing.T, f *runFixture) {
		for range 50 {
			f.ping(succeeded)
			f.ping(failed)
		}
		f.after(62*time.Second, "Down Exit", "CheckDown 50")
		f.crash()
		f.after(5*time.Minute, "Down Exit")
		f.ping(succeeded)
		f.after(4*time.Minute, "Up", "CheckDown ended 50")
	})
}

func TestRunsArePairedByTheirID(t *testing.T) {
	testRuns(t, daily, func(t *testing.T, f *runFixture) {
		f.pingRun(started, "A")
		f.sleep(10 * time.Second)
		f.pingRun(started, "B")
		f.sleep(10 * time.Second)
		f.pingRun(started, "C")
		f.sleep(5 * time.Second)
		f.pingRun(succeeded, "B")
		f.pingRun(succeeded, "C")
		f.pingRun(succeeded, "never started")
		f.after(34*time.Second, "Up")
		if message := f.after(10*time.Second, "Down Late", "CheckDown 1").Message; !strings.Contains(message, "the run A that began") {
			t.Error(message)
		}
		f.Do(func(table *verdict.Table, _ time.Time) {
			var durations []time.Duration
			for _, result := range table.Results(jobID, 10) {
				durations = append(durations, result.Attempt.Duration)
			}
			if !slices.Equal(durations, []time.Duration{15 * time.Second, 5 * time.Second, 0}) {
				t.Errorf("the runs took %v", durations)
			}
		})
		f.pingRun(started, "D")
		f.ping(succeeded) // without an ID, it ends the newest run
		f.after(3*time.Minute, "Up", "CheckDown ended 1")
	})
}

func TestRunsBeyondTheLimitAreNotTracked(t *testing.T) {
	testRuns(t, daily, func(_ *testing.T, f *runFixture) {
		for i := range check.MaxOpenRuns + 20 {
			f.pingRun(started, fmt.Sprint(i))
		}
		f.pingRun(succeeded, fmt.Sprint(check.MaxOpenRuns))
		f.after(50*time.Second, "Up")
		f.after(time.Minute, "Down Late", fmt.Sprint("CheckDown ", check.MaxOpenRuns))
	})
}

func TestOpenRunsSurviveATakeoverWhichMayHaveLostTheirEnds(t *testing.T) {
	testRuns(t, pushing(spec.Day, 5*time.Minute, ""), func(t *testing.T, f *runFixture) {
		f.ping(succeeded)
		for _, id := range []string{"A", "B", "C"} {
			f.pingRun(started, id)
		}
		f.pingRun(succeeded, "C")
		f.crash()
		f.pingRun(succeeded, "B")
		if took := f.after(4*time.Minute, "Up").Last.Duration; took != 4*time.Second {
			t.Errorf("B took %v", took)
		}
		f.after(2*time.Minute, "Unknown Gap", "ChecksUnknown")
		f.pingRun(started, "D")
		f.pingRun(succeeded, "D")
		f.crash()
		f.after(10*time.Minute, "Up", "ChecksUnknown ended")
	})
}

func TestRunIDHasABoundAndNeverShowsTheToken(t *testing.T) {
	seen := map[string]bool{}
	long := strings.Repeat("x", 65)
	for _, id := range []string{"", "A", strings.ToUpper(jobToken), jobToken, "a b", "\xff", long, long + "x"} {
		got := RunID(id, jobToken)
		if seen[got] || !plainRunID.MatchString(got) || strings.Contains(got, jobToken) || RunID(got, jobToken) != got {
			t.Errorf("%q becomes %q", id, got)
		}
		seen[got] = true
	}
}

func TestRunThatAPauseExcusesRaisesNoAlert(t *testing.T) {
	for name, c := range map[string]struct {
		settings func(*check.Check)
		// before is the time from the last ping to the pause, and next is the time from its end to
		// the next ping.
		before, length, next time.Duration
	}{
		"period":                {pushing(100*time.Second, 10*time.Second, ""), 50 * time.Second, 5 * time.Minute, 96 * time.Second},
		"early in a period":     {pushing(100*time.Second, 10*time.Second, ""), 5 * time.Second, 30 * time.Second, 96 * time.Second},
		"schedule":              {pushing(0, time.Minute, "*/10 * * * *"), 9 * time.Minute, 3 * time.Minute, 8 * time.Minute},
		"ends within the grace": {pushing(0, 3*time.Minute, "*/10 * * * *"), 9 * time.Minute, 2 * time.Minute, 9 * time.Minute},
	} {
		for _, crashes := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", crashes), func(t *testing.T) {
				testRuns(t, c.settings, func(t *testing.T, f *runFixture) {
					f.ping(succeeded)
					f.sleep(c.before)
					f.pingRun(started, "killed by the reboot")
					f.pause(c.length)
					end := time.Now().Add(c.length)
					f.sleep(c.length - 10*time.Second)
					if crashes {
						f.crash()
					}
					f.after(time.Until(end)+c.next, "Up")
					if down := f.downtime(); down > 0 {
						t.Errorf("the job was Down for %v", down)
					}
					f.after(5*time.Minute, "Down Late", "CheckDown 1")
				})
			})
		}
	}
}

func TestFailureDuringAPauseIsExcusedIfTheJobRecoversInIt(t *testing.T) {
	testRuns(t, daily, func(_ *testing.T, f *runFixture) {
		f.pause(time.Minute)
		f.ping(failed)
		f.ping(succeeded)
		f.after(2*time.Minute, "Up")

		f.ping(failed)
		f.ping(succeeded)
		f.pause(time.Minute)
		f.after(50*time.Second, "Up")
		f.after(10*time.Minute, "Up", "CheckDown 1", "CheckDown ended 1")

		f.pause(time.Minute)
		f.ping(failed)
		f.after(2*time.Minute, "Down Exit", "CheckDown")
	})
}

func TestRecurringPausesDoNotHideADeadJob(t *testing.T) {
	for _, settings := range []func(*check.Check){pushing(10*time.Minute, 5*time.Minute, ""), pushing(0, 5*time.Minute, "*/10 * * * *")} {
		testRuns(t, settings, func(t *testing.T, f *runFixture) {
			f.ping(succeeded)
			for range 10 {
				f.pause(time.Minute)
				f.sleep(5 * time.Minute)
			}
			f.locked(func() {
				if !slices.Contains(f.hook, "CheckDown 1") {
					t.Errorf("got %q", f.hook)
				}
			})
		})
	}
}

func TestPausesInQuickSuccessionAllMoveTheDeadline(t *testing.T) {
	testRuns(t, pushing(100*time.Second, 10*time.Second, ""), func(_ *testing.T, f *runFixture) {
		f.ping(succeeded)
		for range 4 {
			f.pause(3 * time.Minute)
			f.sleep(3*time.Minute + 20*time.Second)
		}
		f.after(80*time.Second, "Up")
	})
}

func TestCorrectedSettingsEndTheStateLate(t *testing.T) {
	inZone := func(zone string) func(*check.Check) {
		return func(c *check.Check) {
			pushing(0, time.Minute, "5 0 * * *")(c)
			c.Spec.Probe.Push.TimeZone = zone
		}
	}
	short := pushing(time.Minute, time.Minute, "")
	for name, c := range map[string]struct {
		wrong, edited func(*check.Check)
		ends          bool
	}{
		"zone":            {inZone("UTC"), inZone("America/New_York"), true},
		"schedule":        {inZone("UTC"), pushing(0, time.Minute, "5 3 * * *"), true},
		"period":          {short, pushing(time.Hour, time.Minute, ""), true},
		"grace":           {short, pushing(time.Minute, time.Hour, ""), true},
		"still too short": {short, pushing(2*time.Minute, time.Minute, ""), false},
	} {
		for _, pinged := range []bool{false, true} {
			t.Run(fmt.Sprint(name, " ", pinged), func(t *testing.T) {
				testRuns(t, c.wrong, func(_ *testing.T, f *runFixture) {
					state := "Unknown NoPing"
					if pinged {
						f.ping(succeeded)
						state = "Up"
					}
					f.after(10*time.Minute, "Down Late", "CheckDown 1")
					f.apply(c.edited)
					f.crash()
					if c.ends {
						f.after(time.Minute, state, "CheckDown ended 1")
					} else {
						f.after(time.Minute, "Down Late")
					}
				})
			})
		}
	}
}

// The model: a job pings a coordinator that is cut off, which passes the pings on later. The
// downtime must be what the leader would have measured if it had got each ping at once.
func TestQueuedPingsTakeBackTheOutageThatTheyRefute(t *testing.T) {
	const period, grace = 20 * time.Second, 10 * time.Second
	for name, c := range map[string]struct {
		// pings has a character for each period: a success in the queue (q), a success at the
		// leader (L), a success that the queue has dropped (d), or none.
		pings string
		down  time.Duration
		state string
	}{
		"all wait":                  {"Lqqqqqqq", 0, "Up"},
		"the job finds the leader":  {"LqqqqqLL", 0, "Up"},
		"several times":             {"LqqLqqqLqq", 0, "Up"},
		"the queue was full":        {"Lqddddqq", 0, "Up"},
		"the job dies":              {"Lqq.....", 70 * time.Second, "Down Late"},
		"the job misses two runs":   {"Lqq..qqq", 30 * time.Second, "Up"},
		"it misses, and then finds": {"Lqq...LL", 50 * time.Second, "Up"},
	} {
		t.Run(name, func(t *testing.T) {
			testRuns(t, pushing(period, grace, ""), func(t *testing.T, f *runFixture) {
				var queue []func()
				var droppedSince time.Time
				for i, kind := range c.pings {
					if i > 0 {
						f.sleep(period)
					}
					arrived, dropped := time.Now(), droppedSince
					switch kind {
					case 'L':
						f.ping(succeeded)
					case 'd':
						if dropped.IsZero() {
							droppedSince = arrived
						}
					case 'q':
						droppedSince = time.Time{}
						queue = append(queue, func() {
							req := &musterv1.PingCheckRequest{Signal: succeeded}
							if !dropped.IsZero() {
								req.DroppedAge = durationpb.New(time.Since(dropped))
							}
							f.passOn(arrived, req)
						})
					}
				}
				if f.downtime() <= c.down {
					t.Fatal("the leader has seen no false outage")
				}
				for _, passOn := range queue {
					passOn()
				}
				f.expect(c.state)
				if down := f.downtime(); (down-c.down).Abs() > time.Second || (down == 0) != (c.down == 0) {
					t.Errorf("the job was Down for %v, want %v", down, c.down)
				}
			})
		})
	}
}

func TestQueuedEndTakesBackOnlyTheOutageOfItsOwnRun(t *testing.T) {
	for _, id := range []string{"", "A"} {
		testRuns(t, daily, func(t *testing.T, f *runFixture) {
			f.ping(succeeded)
			f.pingRun(started, id)
			ended := time.Now().Add(30 * time.Second)
			f.after(3*time.Minute, "Down Late", "CheckDown 1")
			if id != "" {
				f.passOn(ended, &musterv1.PingCheckRequest{Signal: succeeded, RunId: "B"})
				f.after(time.Minute, "Down Late")
			}
			f.passOn(ended, &musterv1.PingCheckRequest{Signal: succeeded, RunId: id})
			f.after(time.Minute, "Up", "CheckDown ended 1")
			if down := f.downtime(); down > 0 {
				t.Errorf("the job was Down for %v", down)
			}
		})
	}
}

func TestPingThatIsStillOnItsWayAtTheDeadlineCausesNoMessage(t *testing.T) {
	testRuns(t, pushing(time.Minute, time.Minute, ""), func(_ *testing.T, f *runFixture) {
		f.ping(succeeded)
		arrived := time.Now().Add(119 * time.Second)
		f.after(123*time.Second, "Down Late")
		f.passOn(arrived, &musterv1.PingCheckRequest{Signal: succeeded})
		f.after(time.Minute, "Up")
	})
}

func TestLeaderRefusesAMethodThatTheCheckDoesNotAllow(t *testing.T) {
	testRuns(t, daily, func(t *testing.T, f *runFixture) {
		f.apply(daily, func(c *check.Check) { c.Spec.Probe.Push.Methods = []string{"POST"} })
		err := f.Ping(t.Context(), &musterv1.PingCheckRequest{Token: jobToken, Signal: succeeded, Method: "GET"})
		if !errors.Is(err, ErrMethodNotAllowed) {
			t.Error(err)
		}
		f.expect("Unknown NoPing")
		f.send(&musterv1.PingCheckRequest{Signal: succeeded, Method: "POST"})
		f.expect("Up")
	})
}
