package alert

import (
	"context"
	"net"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/receiver"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestFailingReceiverIsReportedOnceToAllOthers(t *testing.T) {
	for _, broken := range []handler{status(400), status(500), hang} {
		run(t, func(f *fixture) {
			f.cfg = Config{Webhooks: []string{hookURL, "team=http://other"}, ClusterAlerts: true}
			f.on("hook", broken)
			f.fire("a")
			for _, want := range []string{"", "", "NotificationsFailing", "", ""} {
				f.restart()
				f.want(55*time.Second, "other", strings.Fields(want)...)
			}
			f.wantStored(2)
			f.on("hook", nil)
			f.want(5*time.Minute, "other", "NotificationsFailing resolved")
			f.want(0, "hook", "a")
		})
	}
}

func TestAlertmanagerThatFailsAfterTheLastEndCanRecover(t *testing.T) {
	run(t, func(f *fixture) {
		f.fire("a")
		f.end("a")
		f.sleep(6 * time.Minute)
		f.on("manager", status(503))
		f.sleep(time.Hour)
		f.wantWarning("503")
		f.on("manager", nil)
		f.sleep(time.Minute)
		f.wantWarning("")
		f.wantStored(0)
	})
}

func TestHeartbeatStopsWhileAlertsCannotReachAPerson(t *testing.T) {
	for reason, cause := range map[string]func(*fixture) (repair func()){
		"notifications have waited": func(f *fixture) func() {
			f.on("chat", status(500))
			f.fire("a")
			for range 19 {
				f.sleep(10 * time.Second)
				f.restart()
			}
			f.want(0, "hook", "a") // alerts about the cluster are off
			return func() { f.on("chat", nil) }
		},
		"stuck": func(f *fixture) func() {
			stuck := make(chan struct{})
			f.steps <- func(*rules.Evaluation) { <-stuck }
			return func() { close(stuck) }
		},
		"no receiver": func(f *fixture) func() {
			f.cfg = Config{Heartbeats: f.cfg.Heartbeats}
			f.restart()
			f.fire("a")
			return func() { f.end("a") }
		},
	} {
		run(t, func(f *fixture) {
			f.wantMessages(3*time.Minute+time.Second, "watchdog", 4)
			repair := cause(f)
			f.take("watchdog")
			f.sleep(5 * time.Minute)
			if results := f.Test(f.t.Context(), ""); !strings.Contains(results[len(results)-1].Error, reason) {
				t.Errorf("the test gives %+v, want %q", results, reason)
			}
			f.wantMessages(0, "watchdog", 0)
			f.wantWarning(reason)
			repair()
			f.wantMessages(time.Minute, "watchdog", 1)
		})
	}
}

func TestAFlappingLeaderSendsHeartbeatsOnlyFromATermThatLasts(t *testing.T) {
	run(t, func(f *fixture) {
		f.take("watchdog")
		for range 5 {
			f.restart()
			f.steps <- func(e *rules.Evaluation) { e.LeaderFlaps = true }
			f.wantMessages(40*time.Second, "watchdog", 0)
		}
		f.wantWarning("the leader changes too often")
		f.wantMessages(40*time.Second, "watchdog", 1)
	})
}

func TestHeartbeatNeedsANodeOrACheck(t *testing.T) {
	for _, first := range []store.Write{
		{Key: onlyNode, Value: &spec.NodeInfo{}},
		{Key: onlyNode, Value: &spec.NodeInfo{Outpost: true}},
		{Key: store.Key{Family: store.Checks, Namespace: "default", Name: "backup"}, Value: &check.Check{}},
	} {
		run(t, func(f *fixture) {
			f.write(store.Write{Key: onlyNode})
			f.restart()
			f.wantMessages(10*time.Minute, "watchdog", 0)
			f.wantWarning("no node and no check")
			f.Test(f.t.Context(), "")
			f.wantMessages(0, "watchdog", 0)
			f.write(first)
			f.wantMessages(time.Minute, "watchdog", 1)
			f.wantWarning("")
			f.write(store.Write{Key: first.Key})
			f.wantMessages(10*time.Minute, "watchdog", 0)
		})
	}
}

func TestFailingHeartbeatIsAnAlertThatEndsWithoutAReceiver(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg = Config{Heartbeats: f.cfg.Heartbeats, ClusterAlerts: true}
		f.restart()
		f.on("watchdog", status(404))
		f.sleep(10 * time.Minute)
		f.wantStored(1)
		f.on("watchdog", nil)
		f.sleep(time.Minute)
		f.wantStored(0)
	})
}

func TestResultOfATestShowsAndSurvivesATakeover(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.ClusterAlerts = true
		f.cfg.Chats = []string{"team=generic+http://chat/"}
		f.restart()
		f.on("chat", hang)
		began := time.Now()
		results := f.Test(f.t.Context(), "")
		if got := f.take("manager")[0]; !got.time.Equal(began) || got.Alerts[0].EndsAt.Sub(began) != 315*time.Second {
			t.Errorf("Alertmanager got %+v", got)
		}
		f.want(10*time.Minute, "hook", "Test")
		f.restart()
		for _, r := range append(results, f.Receivers()...) {
			if failed := r.Name == "team"; r.LastSuccess.IsZero() != failed || (r.Error != "") != failed {
				t.Errorf("%s: %+v", r.Kind, r)
			}
		}
		f.wantWarning("team")
		f.on("chat", nil)
		if len(f.Test(f.t.Context(), "team")) != 1 || len(f.Test(f.t.Context(), "typo")) != 0 {
			t.Error("the name does not select the receivers")
		}
		f.wantWarning("")
	})
}

// A real mail server does not fit into fake time, so its answers come through Deps.Relay.
func TestPermanentRefusalShowsIsRetriedRarelyAndHeals(t *testing.T) {
	for _, aboutContent := range []bool{false, true} {
		run(t, func(f *fixture) {
			var attempts atomic.Int64
			var healed atomic.Bool
			f.on("chat", func(request) (*http.Response, error) { return nil, &net.OpError{Op: "dial", Err: net.ErrClosed} })
			f.deps.Relay = func(_ context.Context, _ string, m receiver.Message) *receiver.Error {
				attempts.Add(1)
				harmless := aboutContent && m.Alerts[0].Labels["alertname"] == "good"
				if harmless || healed.Load() {
					return nil
				}
				return &receiver.Error{Text: "550", Permanent: true, Refused: aboutContent}
			}
			f.restart()
			f.fire("good")
			f.sleep(time.Second)
			f.fire("bad")
			f.sleep(time.Minute)
			f.wantWarning("550")
			if aboutContent {
				f.wantWarning("waiting: 1")
			}
			attempts.Store(0)
			f.sleep(35 * time.Minute)
			if got := attempts.Load(); got != 3 {
				t.Errorf("%d attempts in 35 minutes", got)
			}
			healed.Store(true)
			f.Test(f.t.Context(), "")
			f.sleep(time.Second)
			f.wantWarning("")
		})
	}
}

func TestStoredURLThatIsInvalidIsAFailingReceiver(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.Chats = []string{"pigeon://s3cr3t-token@roof"}
		f.cfg.ClusterAlerts = true
		f.restart()
		f.wantWarning("--notify")
		f.want(3*time.Minute, "hook", "NotificationsFailing")
		f.fire("a")
		f.want(time.Minute, "hook", "a")
		f.cfg.ClusterAlerts = false
		f.restart()
		f.want(time.Minute, "hook", "NotificationsFailing turned off")
	})
}

func TestInvalidSettingsAreRefusedWithoutTheirSecrets(t *testing.T) {
	invalid := map[string][]Config{
		"--webhook":         {{Webhooks: []string{hookURL, "s3cr3t-token"}}},
		"--alertmanager":    {{Alertmanagers: []string{"ftp://s3cr3t-token/"}}},
		"--heartbeat":       {{Heartbeats: []string{"http:///s3cr3t-token"}}},
		"--notify":          {{Chats: []string{"pigeon://s3cr3t-token@roof"}}},
		"--repeat-interval": {{RepeatInterval: -time.Hour}, {RepeatInterval: 9 * time.Second}},
	}
	for _, url := range []string{
		"page:7707", "ftp://page", "http://", "http://page/?token=s3cr3t", "http://page/#s3cr3t", "http://u:s3cr3t@page", "http://page/a b",
		"http://page/\n", "http://page/" + strings.Repeat("x", maxExternalURL),
	} {
		invalid["--external-url"] = append(invalid["--external-url"], Config{ExternalURL: url})
	}
	for flag, configs := range invalid {
		for _, cfg := range configs {
			if err := cfg.Check(); err == nil || !strings.HasPrefix(err.Error(), flag) || strings.Contains(err.Error(), "s3cr3t") {
				t.Errorf("%+v: got %v", cfg, err)
			}
		}
	}
	valid := Config{ExternalURL: "https://[::1]:7707/muster/", RepeatInterval: minRepeatInterval}
	if err := valid.Check(); err != nil {
		t.Error(err)
	}
}
