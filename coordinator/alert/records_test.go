package alert

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
)

func slow(r request) (*http.Response, error) {
	time.Sleep(5 * time.Second)
	return status(200)(r)
}

func TestReceiverEndsUpWithExactlyTheFiringAlerts(t *testing.T) {
	seeds := uint64(40)
	if testing.Short() {
		seeds = 2
	}
	for seed := range seeds {
		run(t, func(f *fixture) {
			random := rand.New(rand.NewPCG(seed, 0))
			for range 60 {
				name := fmt.Sprint(random.IntN(3))
				label := fmt.Sprint(random.IntN(3))
				text := fmt.Sprint(random.IntN(2))
				switch random.IntN(6) {
				case 0, 1:
					f.fireWith(name, func(a *rules.Alert) {
						a.Labels["team"] = label
						a.Annotations["description"] = text
					})
				case 2, 3:
					f.end(name)
				case 4:
					f.on("hook", []handler{nil, slow, slow, hang, status(400), status(503)}[random.IntN(6)])
				case 5:
					f.restart()
				}
				f.sleep(time.Duration(random.IntN(4)) * time.Second)
			}
			f.on("hook", nil)
			f.sleep(25 * time.Minute)
			got, want := map[string]string{}, map[string]string{}
			for _, r := range f.take("hook") {
				for _, a := range r.Alerts {
					got[fmt.Sprint(a.Labels)] = a.Annotations["description"]
					if !a.Firing() {
						delete(got, fmt.Sprint(a.Labels))
					}
				}
			}
			for _, a := range f.Alerts() {
				want[fmt.Sprint(a.Labels)] = a.Annotations["description"]
			}
			if !maps.Equal(got, want) {
				t.Errorf("seed %d: the receiver has %v, want %v", seed, got, want)
			}
			f.wantStored(len(want))
		})
	}
}

func TestTakeoverRepeatsOnlyUndeliveredNotifications(t *testing.T) {
	run(t, func(f *fixture) {
		f.on("hook", status(500))
		f.fire("a")
		f.fire("b")
		f.wantMessages(time.Minute, "chat", 1)
		if got := f.Alerts(); len(got) != 2 || len(got[0].Delivered) != 1 || len(got[0].HandedOver) != 1 || len(got[0].Waiting) != 1 {
			t.Errorf("alerts: %+v", got)
		}
		f.end("b")
		f.wantMessages(time.Minute, "chat", 1)
		f.on("hook", nil)
		f.restart()
		f.want(time.Minute, "hook", "a", "b", "b ended")
		f.restart()
		f.want(time.Minute, "hook")
		f.wantMessages(0, "chat", 0)
	})
}

func TestAlertThatBeginsAndEndsInOneEvaluationIsDeliveredOnce(t *testing.T) {
	run(t, func(f *fixture) {
		for range 2 {
			f.fire("gap")
			f.end("gap")
			f.want(time.Minute, "hook", "gap", "gap ended")
			f.restart()
			f.wantMessages(time.Minute, "chat", 1)
		}
	})
}

func TestFactsAreStoredBeforeTheAlertAndTheAlertBeforeItIsSent(t *testing.T) {
	run(t, func(f *fixture) {
		steps := make(chan string, 100)
		note := func(step string) {
			time.Sleep(time.Millisecond) // for the cache
			steps <- fmt.Sprint(step, f.storedAlerts())
		}
		f.deps.Flush = func(context.Context) {
			time.Sleep(time.Second)
			note("flush")
		}
		f.deps.Delivered = func(map[rules.Key]*rules.Alert) { note("delivered") }
		f.cfg = Config{Webhooks: []string{hookURL}}
		f.restart()
		f.fire("a")
		if got := <-steps + " " + <-steps; got != "flush0 delivered1" {
			t.Errorf("the steps, with the number of stored alerts: %s", got)
		}
	})
}

func TestBrokenStoreDelaysANotificationOnlyBySecondsAndCatchesUp(t *testing.T) {
	for _, fault := range []storetest.Fault{{Refuse: store.ErrFull}, {Unanswered: true}, {Delay: time.Minute}} {
		run(t, func(f *fixture) {
			step := func(change func(string), notification string, records int) {
				f.faults.On(func(storetest.Call) storetest.Fault { return fault })
				change("a")
				f.want(4*time.Second, "hook", notification)
				f.faults.On(func(storetest.Call) storetest.Fault { return storetest.Fault{} })
				f.sleep(2 * time.Minute)
				f.restart()
				f.want(20*time.Minute, "hook")
				f.wantStored(records)
			}
			step(func(name string) { f.fire(name) }, "a", 1)
			step(f.end, "a ended", 0)
		})
	}
}

func TestLargeAlertsFitIntoTheirCommits(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg = Config{}
		f.restart()
		for i := range store.MaxOps {
			f.fireWith(fmt.Sprint(i), func(a *rules.Alert) { a.Annotations["targets"] = strings.Repeat("x", 32<<10) })
		}
		f.sleep(5 * time.Second)
		f.wantStored(store.MaxOps)
	})
}

func TestNewReceiverGetsFiringAlertsAndWhatARemovedOneHasMissed(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg = Config{}
		f.restart()
		f.fire("a")
		f.sleep(time.Minute)
		f.on("typo", status(404))
		f.cfg = Config{Webhooks: []string{"http://typo", hookURL}, ClusterAlerts: true}
		f.restart()
		f.fire("b")
		f.want(time.Minute, "hook", "a", "b")
		f.end("b")
		f.want(5*time.Minute, "hook", "b ended", "NotificationsFailing")
		f.cfg.Webhooks = []string{hookURL, "http://right"}
		f.restart()
		f.want(time.Minute, "right", "a", "b", "b ended")
		f.want(0, "hook", "NotificationsFailing removed")
		f.wantWarning("")
		f.wantStored(1)
	})
}

func TestRestoreRepeatsTheAlertsThatStillFireOnce(t *testing.T) {
	for _, takeovers := range []int{0, 10} {
		run(t, func(f *fixture) {
			f.fire("a")
			f.fire("stale")
			f.want(time.Minute, "hook", "a", "stale")
			f.deps.Generation++
			f.restart()
			f.want(10*time.Second, "hook")
			f.end("stale")
			for range takeovers {
				f.sleep(2 * time.Second)
				f.restart()
			}
			f.want(5*time.Second, "hook", "a", "stale ended")
			f.restart()
			f.want(time.Minute, "hook")
		})
	}
}

func TestStoredRecordsLoadWithoutRepeatOrLoss(t *testing.T) {
	run(t, func(f *fixture) {
		f.stop()
		id := string(receiver.Webhook) + "/" + receiver.ShortHash(hookURL)
		for _, name := range []string{"sent", "waits"} {
			f.put(rules.Key{Subject: name}, fmt.Sprintf(`{"Key":{"Subject":%[1]q},"Generation":3,`+
				`"Deliveries":{%q:{"Waiting":%t,"Begun":true}},"Alert":{"id":%[1]q,"labels":{"alertname":%[1]q},`+
				`"annotations":{"summary":"x"},"startsAt":"1999-01-01T00:00:00Z","endsAt":"0001-01-01T00:00:00Z"}}`,
				name, id, name == "waits"))
		}
		for _, broken := range []string{``, `null`, `{}`, `{"Alert":{}}`, `{"Alert":{"annotations":{}}}`} {
			f.put(rules.Key{Name: broken}, broken)
		}
		f.cfg = Config{Webhooks: []string{hookURL}}
		f.deps.Generation = 3
		f.restart()
		f.want(time.Minute, "hook", "waits")
		f.end("sent")
		f.want(20*time.Minute, "hook", "sent ended")
		f.wantStored(1)
	})
}

func TestStoredTimeInTheFutureDelaysNothing(t *testing.T) {
	run(t, func(f *fixture) {
		f.stop()
		const future = "2001-01-01T00:00:00Z"
		id := f.queues[0].id
		f.put(healthKey, fmt.Sprintf(`{"Key":{"Name":"receivers"},"Health":{%q:{"FailingSince":%q,"Error":"x"}}}`, id, future))
		f.put(rules.Key{}, fmt.Sprintf(`{"Generation":1,"Deliveries":{%q:{"Waiting":true,"Since":%q}},`+
			`"Alert":{"labels":{"alertname":"a"},"annotations":{},"startsAt":%[2]q}}`, id, future))
		f.on("chat", status(500))
		f.cfg.ClusterAlerts = true
		f.restart()
		f.want(maxWait, "hook", "a", "NotificationsFailing")
		f.wantWarning("the heartbeat is stopped")
	})
}

func TestSteadyStateWritesNothing(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.RepeatInterval = DefaultRepeatInterval
		f.restart()
		f.on("watchdog", status(500))
		f.fire("a")
		f.sleep(time.Minute)
		before := f.deps.Cache.View().Revision()
		f.sleep(10 * time.Minute)
		f.restart()
		f.sleep(10 * time.Minute)
		if writes := f.deps.Cache.View().Revision() - before; writes != 0 {
			t.Errorf("%d writes", writes)
		}
	})
}
