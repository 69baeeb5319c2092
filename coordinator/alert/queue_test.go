package alert

import (
	"context"
	"fmt"
	"net"
	"net/http"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/delivery"
	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func TestAlertReachesItsNamedReceiversOrTheDefault(t *testing.T) {
	for _, test := range []struct{ receivers, wanted, want string }{
		{"a=http://x b=http://y http://z", "a", "x"},
		{"a=http://x b=http://y http://z", "", "z"},
		{"a=http://x b=http://y http://z", "b typo", "y z"},
		{"a=http://x a=http://y http://z", "a", "x y"},
		{"a=http://x b=http://y", "typo", "x y"},
		{"a=http://x b=http://y", "", "x y"},
		{"a=http://x b=http://x http://z", "b", "x"},
		{"a=http://x b=http://x http://z", "a b", "x"},
	} {
		run(t, func(f *fixture) {
			f.cfg = Config{Webhooks: strings.Fields(test.receivers), Heartbeats: []string{"http://x"}}
			f.restart()
			f.fire("a", strings.Fields(test.wanted)...)
			f.sleep(time.Minute)
			f.end("a")
			for host := range strings.FieldsSeq(test.want) {
				f.want(time.Minute, host, "a", "a ended")
			}
			for _, host := range []string{"x", "y", "z"} {
				f.want(0, host)
			}
		})
	}
}

func TestFormerReceiverGetsTheEndAfterATakeoverAndNothingElse(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg = Config{Webhooks: []string{"old=http://old", "new=http://new"}, RepeatInterval: 90 * time.Second}
		f.restart()
		f.fire("a", "old")
		f.want(time.Minute, "old", "a")
		f.fire("a", "new")
		f.want(2*time.Minute, "new", "a", "a")
		f.restart()
		f.end("a")
		f.sleep(time.Minute)
		f.fire("a", "new")
		f.want(time.Minute, "new", "a ended", "a")
		f.want(0, "old", "a ended")
	})
}

func TestRemindersShareOneMessageAndKeepTheirSchedule(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.RepeatInterval = 20 * time.Second
		f.restart()
		f.fire("a")
		f.fireWith("mild", func(a *rules.Alert) { a.Labels["severity"] = rules.Warning })
		f.wantMessages(11*time.Second, "chat", 1)
		f.wantMessages(75*time.Second, "chat", 3)
		f.take("hook")
		f.fire("b")
		f.want(20*time.Second, "hook", "b", "a", "b")
		for range 10 {
			f.restart()
			f.sleep(10 * time.Second)
		}
		f.wantMessages(0, "hook", 5)
		f.end("a")
		f.want(30*time.Second, "hook", "a ended", "b")
		f.end("b")
		f.want(time.Hour, "hook", "b ended")
	})
}

func TestAWarningIsRepeatedDailyAmongCriticalRemindersAndRestarts(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg = Config{Webhooks: []string{hookURL}, RepeatInterval: DefaultRepeatInterval}
		f.restart()
		f.fire("a")
		f.fireWith("mild", func(a *rules.Alert) { a.Labels["severity"] = rules.Warning })
		f.want(time.Minute, "hook", "a", "mild")
		for hour := 1; hour <= 50; hour++ {
			f.stop()
			f.sleep(time.Hour)
			f.restart()
			var want []string
			if hour%4 == 0 {
				want = append(want, "a")
			}
			if hour%24 == 0 {
				want = append(want, "mild")
			}
			f.want(2*time.Second, "hook", want...)
		}
	})
}

func TestAnAlertGetsNoReminderInARecurringWindow(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.RepeatInterval = 20 * time.Second
		f.restart()
		f.fireWith("a", func(a *rules.Alert) { a.Paused = true })
		f.want(time.Minute, "hook", "a")
	})
}

func TestChatCollectsChangesForALimitedTime(t *testing.T) {
	testenv.Slow(t, "stores and sends 2,000 alerts")
	run(t, func(f *fixture) {
		for i := range 100 {
			f.fireMany(fmt.Sprint(i, "-"), 20)
			f.sleep(time.Second)
		}
		f.wantMessages(0, "chat", 2)
		f.wantMessages(delivery.CollectQuiet<<delivery.MaxDoublings, "chat", 1)
	})
	run(t, func(f *fixture) {
		f.fire("a")
		for range 7 {
			f.sleep(5 * time.Second)
			f.restart()
		}
		f.wantMessages(0, "chat", 1)
	})
}

// Alertmanager 0.35 resolves an alert that is not sent again. It answers 200 to an end that is
// ahead of its clock, but ignores it.
func TestAlertmanagerGetsAlertsEachMinuteAndEndsForSomeMinutes(t *testing.T) {
	run(t, func(f *fixture) {
		f.fire("a")
		f.want(390*time.Second, "manager", slices.Repeat([]string{"a"}, 7)...)
		f.end("a")
		f.want(15*time.Second, "manager", "a ended", "a ended")
		f.restart()
		f.want(time.Hour, "manager", slices.Repeat([]string{"a ended"}, 15)...)
		f.wantStored(0)
		f.fire("a")
		f.end("a")
		f.want(time.Second, "manager", "a ended")
		f.fire("a")
		f.want(90*time.Second, "manager", "a", "a")
	})
}

func TestAlertThatEndsAtOnceReachesWebhooksAsFiringAndChatsAsAProblem(t *testing.T) {
	for _, pause := range []time.Duration{0, 3 * time.Second} {
		run(t, func(f *fixture) {
			f.fireWith("a", func(a *rules.Alert) {
				a.Labels = map[string]string{"alertname": rules.CheckDown, "check": "backup", "instance": "job"}
			})
			f.sleep(pause)
			f.steps <- func(e *rules.Evaluation) { e.End(rules.Key{Subject: "a"}, rules.NowUp, e.Now) }
			f.sleep(time.Minute)
			hook := f.take("hook")
			if len(hook) != 2 || !hook[0].Alerts[0].Firing() || hook[1].Alerts[0].Firing() {
				t.Errorf("the webhook got %+v", hook)
			}
			if chat := f.take("chat"); len(chat) != 1 || !strings.Contains(chat[0].body, "job was Down for") {
				t.Errorf("the chat got %+v", chat)
			}
		})
	}
}

func TestBatchThatIsTooLargeIsSplit(t *testing.T) {
	limits := []int{50_000, 2000}
	if testing.Short() {
		limits = limits[:1] // the small limit needs hundreds of requests
	}
	for _, limit := range limits {
		run(t, func(f *fixture) {
			f.on("hook", refuseIf(413, func(body string) bool { return len(body) > limit }))
			f.fireMany("a", 600)
			f.sleep(time.Second)
			if got := f.notifications("hook"); len(got) != 600 || len(sortedSet(got)) != 600 {
				t.Errorf("limit %d: %d notifications", limit, len(got))
			}
			f.wantWarning("")
		})
	}
}

func TestRefusedAlertsBlockNoOthersAndAreKept(t *testing.T) {
	codes := []int{400, 413, 422, 500}
	if testing.Short() {
		codes = []int{400, 500}
	}
	for _, code := range codes {
		run(t, func(f *fixture) {
			f.on("hook", status(503))
			f.fireMany("a", 50)
			f.sleep(time.Second)
			f.fireMany("poison", 3)
			f.sleep(time.Second)
			f.on("hook", refuseIf(code, func(body string) bool { return strings.Contains(body, "poison") }))
			f.sleep(3 * time.Minute)
			if got := f.notifications("hook"); len(got) != 50 {
				t.Errorf("status %d: %d notifications", code, len(got))
			}
			f.fire("later")
			f.want(delivery.MaxRetry+time.Second, "hook", "later")
			f.wantWarning("waiting: 3")
			f.on("hook", nil)
			f.want(delivery.MaxRetry, "hook", "poison0", "poison1", "poison2")
		})
	}
}

func TestBrokenReceiverGetsFewRequestsDelaysNoOtherAndThenGetsOneMessage(t *testing.T) {
	pairs := map[string]string{"chat": "hook", "hook": "chat"}
	busy := retryAfter("600")
	tests := []struct {
		handle handler
		limit  int
	}{{hang, 3}, {busy, 1}, {status(400), 30}, {status(404), 30}, {status(503), 30}}
	if testing.Short() {
		delete(pairs, "chat")
		tests = tests[:3]
	}
	for i, test := range tests {
		for broken, other := range pairs {
			run(t, func(f *fixture) {
				f.on(broken, test.handle)
				for j := range 20 {
					f.fireMany(fmt.Sprint(j, "-"), 3)
					f.wantMessages(15*time.Second, other, 1)
				}
				if attempts := f.on(broken, nil); attempts > test.limit {
					t.Errorf("case %d: %s got %d requests in 5 minutes", i, broken, attempts)
				}
				f.wantMessages(6*time.Minute, broken, 1)
				f.wantWarning("")
			})
		}
	}
}

func TestOnlyEndedAlertsExpireAndWithAWarning(t *testing.T) {
	run(t, func(f *fixture) {
		f.on("hook", status(500))
		f.on("chat", status(500))
		f.fire("a")
		f.fire("b")
		f.end("b")
		f.sleep(time.Minute)
		f.stop()
		f.sleep(delivery.MaxEndWait)
		f.on("hook", nil)
		f.restart()
		f.want(time.Minute, "hook", "a", "b", "b ended")
		f.wantWarning("has missed ended alerts")
		f.wantWarning("waiting: 1")
		f.sleep(15 * time.Minute) // Alertmanager gets the end again
		f.wantStored(1)
	})
}

func TestFollowerSendsOnlyIfTheLeaderCannotConnect(t *testing.T) {
	noRoute := func(r request) (*http.Response, error) {
		<-r.ctx.Done()
		return nil, &net.OpError{Op: "dial", Err: r.ctx.Err()}
	}
	for i, broken := range []handler{noRoute, hang, status(400), status(500)} {
		run(t, func(f *fixture) {
			follower := Config{Webhooks: []string{"http://relayed"}}
			f.deps.Relay = func(ctx context.Context, _ string, message receiver.Message) *receiver.Error {
				return follower.Send(ctx, follower.queues()[0].id, message)
			}
			f.restart()
			f.on("hook", broken)
			f.fire("a")
			if i > 0 {
				f.want(5*time.Minute, "relayed")
				return
			}
			f.want(time.Minute, "relayed", "a")
			f.end("a")
			f.want(time.Second, "relayed", "a ended")
			f.wantWarning("")
			f.on("hook", nil)
			f.on("relayed", status(403))
			f.fire("b")
			f.want(5*time.Second, "hook", "b")
		})
	}
}

func TestRateLimitStopsNeitherASplitNorAReport(t *testing.T) {
	run(t, func(f *fixture) {
		var last time.Time
		f.on("hook", func(r request) (*http.Response, error) {
			if r.time.Sub(last) < time.Second {
				return &http.Response{StatusCode: http.StatusTooManyRequests, Header: http.Header{"Retry-After": {"1"}}, Body: http.NoBody}, nil
			}
			last = r.time
			return refuseIf(413, func(body string) bool { return len(body) > 2000 })(r)
		})
		f.fireMany("a", 20)
		f.fire(rules.MonitoringGap)
		f.end(rules.MonitoringGap)
		f.sleep(time.Minute)
		if got := f.notifications("hook"); len(got) != 22 {
			t.Errorf("the webhook got %q", got)
		}
	})
}

func TestChatCollectsLongerWhileChangesKeepComing(t *testing.T) {
	run(t, func(f *fixture) {
		for i := range 100 {
			f.fire(fmt.Sprint(i))
			f.sleep(3 * time.Second)
		}
		f.wantMessages(5*time.Minute, "chat", 4)
		f.fire("later")
		f.wantMessages(12*time.Second, "chat", 1)
	})
}

func TestOldFailedTestDoesNotCountAsTimeOfFailing(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.ClusterAlerts = true
		f.restart()
		f.on("chat", status(500))
		f.Test(f.t.Context(), "")
		f.want(time.Hour, "hook", "Test")
		f.fire("a")
		f.want(time.Minute, "hook", "a")
		f.want(2*time.Minute, "hook", rules.NotificationsFailing)
	})
}

func TestNewNodesInNodeNetworkBlockedCauseNoMessage(t *testing.T) {
	run(t, func(f *fixture) {
		fire := func(nodes string) {
			f.fireWith("a", func(a *rules.Alert) {
				a.Labels["alertname"] = rules.NodeNetworkBlocked
				a.Annotations["summary"] = nodes
				a.Annotations["description"] = nodes
			})
		}
		fire("n2")
		f.wantMessages(time.Minute, "chat", 1)
		fire("n1, n2")
		f.wantMessages(2*time.Minute, "chat", 0)
	})
}

func TestLateLastHopNeitherRepeatsNorDelaysAMessage(t *testing.T) {
	run(t, func(f *fixture) {
		f.fire("a")
		f.want(8*time.Second, "hook", "a")
		f.fireWith("a", func(a *rules.Alert) { a.Annotations[rules.LastHop] = "10.80.5.1" })
		f.wantMessages(4*time.Second, "chat", 1)
		f.fireWith("a", func(a *rules.Alert) { a.Annotations[rules.LastHop] = "10.80.4.1" })
		f.want(2*time.Minute, "hook")
		f.wantMessages(0, "chat", 0)
		if got := f.take("manager"); got[len(got)-1].Alerts[0].Annotations[rules.LastHop] != "10.80.4.1" {
			t.Errorf("Alertmanager got %+v", got)
		}
	})
}

func TestCostOfAChangeDoesNotGrowWithTheFiringAlerts(t *testing.T) {
	allocated := func(firing int) (bytes uint64) {
		run(t, func(f *fixture) {
			f.cfg = Config{Webhooks: []string{hookURL}, RepeatInterval: time.Hour}
			f.restart()
			f.fireMany("old", firing)
			f.sleep(time.Minute)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for range 10 {
				f.fire("a")
				f.sleep(2 * time.Second)
				f.end("a")
				f.sleep(2 * time.Second)
			}
			runtime.ReadMemStats(&after)
			bytes = after.TotalAlloc - before.TotalAlloc
		})
		return bytes
	}
	if few, many := allocated(1), allocated(500); many > 2*few {
		t.Errorf("20 changes allocate %d bytes with one firing alert, and %d with 500", few, many)
	}
}
