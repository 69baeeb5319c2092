package alert

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
)

// unsteady is a fixture whose leader changes regularly.
type unsteady struct {
	*fixture
	// cycle is the time between two takeovers. The cluster has no leader in its last part, which
	// has the length gap.
	cycle, gap time.Duration
}

// runUnsteady calls a test for several series of takeovers.
func runUnsteady(t *testing.T, test func(unsteady)) {
	series := []unsteady{
		{cycle: 20 * time.Second, gap: 5 * time.Second}, {cycle: 20 * time.Second},
		{cycle: 40 * time.Second, gap: 10 * time.Second}, {cycle: 40 * time.Second},
	}
	if testing.Short() {
		series = series[:1]
	}
	for _, u := range series {
		t.Run(fmt.Sprint(u.cycle, " with a gap of ", u.gap), func(t *testing.T) {
			run(t, func(f *fixture) {
				u.fixture = f
				test(u)
			})
		})
	}
}

// pass lets whole cycles pass, for at least d.
func (u unsteady) pass(d time.Duration) {
	for ; d > 0; d -= u.cycle {
		u.restart()
		u.sleep(u.cycle - u.gap)
		u.stop()
		u.sleep(u.gap)
	}
}

func retryAfter(seconds string) handler {
	return func(request) (*http.Response, error) {
		return &http.Response{StatusCode: http.StatusTooManyRequests, Header: http.Header{"Retry-After": {seconds}}, Body: http.NoBody}, nil
	}
}

func TestTakeoversDelayNoChatMessage(t *testing.T) {
	runUnsteady(t, func(u unsteady) {
		u.sleep(u.cycle - u.gap - 3*time.Second)
		u.fire("a")
		fired := time.Now()
		u.sleep(3 * time.Second)
		u.stop()
		u.sleep(u.gap)
		u.pass(2 * time.Minute)
		if got := u.take("chat"); len(got) != 1 || got[0].time.Sub(fired) > 13*time.Second {
			u.t.Errorf("after an alert at %v, the chat got %+v", fired, got)
		}
	})
}

func TestTakeoversNeitherSkipNorRepeatReminders(t *testing.T) {
	runUnsteady(t, func(u unsteady) {
		// With these intervals, the first reminders fall into each part of a cycle.
		for interval := 2 * time.Minute; interval < 2*time.Minute+u.cycle; interval += 4 * time.Second {
			u.cfg = Config{Webhooks: []string{hookURL}, Chats: u.cfg.Chats, RepeatInterval: interval}
			u.fire("a")
			u.pass(10 * time.Minute)
			u.end("a")
			u.pass(time.Minute)
			for _, host := range []string{"hook", "chat"} {
				got := u.take(host)
				if len(got) < 5 {
					u.t.Fatalf("every %v: %s got %d messages", interval, host, len(got))
				}
				for i := 1; i < len(got)-1; i++ {
					if pause := got[i].time.Sub(got[i-1].time); pause < interval || pause > interval+u.gap {
						u.t.Fatalf("every %v: %s got a reminder after %v", interval, host, pause)
					}
				}
			}
		}
	})
}

func TestTakeoversHideNoFailingReceiver(t *testing.T) {
	for name, broken := range map[string]handler{"400": status(400), "500": status(500), "hangs": hang, "busy": retryAfter("200")} {
		for _, host := range []string{"chat", "hook", "manager", "watchdog"} {
			t.Run(host+" "+name, func(t *testing.T) {
				runUnsteady(t, func(u unsteady) {
					u.cfg.Webhooks = append(u.cfg.Webhooks, "team=http://other")
					u.cfg.ClusterAlerts = true
					u.on(host, broken)
					u.fire("a")
					u.pass(200 * time.Second)
					u.want(0, "other", rules.NotificationsFailing)
					u.take("watchdog")
					u.pass(2 * time.Minute)
					u.want(0, "other")
					u.wantMessages(0, "watchdog", 0)

					u.on(host, nil)
					u.pass(4 * time.Minute)
					u.want(0, "other", rules.NotificationsFailing+" resolved")
					u.take("watchdog")
					u.pass(2 * time.Minute)
					if beats := len(u.take("watchdog")); beats < 2 {
						u.t.Errorf("%d heartbeats in 2 minutes", beats)
					}
				})
			})
		}
	}
}

func TestTakeoversKeepThePauseThatAReceiverAsksFor(t *testing.T) {
	runUnsteady(t, func(u unsteady) {
		u.on("hook", retryAfter("600"))
		u.fire("a")
		u.pass(9 * time.Minute)
		if attempts := u.on("hook", nil); attempts != 1 {
			u.t.Errorf("%d requests during the pause", attempts)
		}
		u.pass(80 * time.Second)
		u.want(0, "hook", "a")
	})
}

func TestTakeoversLetNoRefusedAlertBlockTheOthers(t *testing.T) {
	for _, code := range []int{400, 500} {
		runUnsteady(t, func(u unsteady) {
			u.on("hook", status(503))
			u.fireMany("a", 9)
			u.pass(time.Second)
			u.fire("poison")
			u.pass(time.Second)
			u.on("hook", refuseIf(code, func(body string) bool { return strings.Contains(body, "poison") }))
			u.pass(10 * time.Minute)
			if got := u.notifications("hook"); len(got) != 9 {
				u.t.Errorf("status %d: the webhook got %q", code, got)
			}
		})
	}
}

func TestTakeoversLetNoAlertExpireInAlertmanager(t *testing.T) {
	runUnsteady(t, func(u unsteady) {
		u.fire("a")
		u.pass(70 * time.Minute)
		got := u.take("manager")
		got = append(got, request{time: time.Now()})
		for i, r := range got[:len(got)-1] {
			if alert := r.Alerts[0]; alert.EndsAt.Sub(got[i+1].time) < 30*time.Minute || !alert.StartsAt.Equal(got[0].Alerts[0].StartsAt) {
				u.t.Fatalf("at %v: %+v, and the next request at %v", r.time, alert, got[i+1].time)
			}
		}
	})
}
