package alert

import (
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/silence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func silenceKey(name string) store.Key { return store.Key{Family: store.Silences, Name: name} }

// silence stores a silence for one value of a label. The value is also its name.
func (f *fixture) silence(label, value string, d time.Duration) {
	matchers := []silence.Matcher{{Name: label, MatchType: silence.Equal, Value: value}}
	s := &silence.Silence{Meta: spec.Meta{Name: value}, Spec: silence.Spec{Matchers: matchers, EndTime: time.Now().Add(d)}}
	f.write(store.Write{Key: silenceKey(value), Value: s})
	f.sleep(0)
}

func (f *fixture) deleteSilence(name string) { f.write(store.Write{Key: silenceKey(name)}) }

// acknowledge lets alice take all firing alerts.
func (f *fixture) acknowledge() {
	for _, a := range f.Select(f.t.Context(), "", nil) {
		f.acknowledgeAlert(a)
	}
}

func (f *fixture) acknowledgeAlert(a Status) {
	s := silence.NewAcknowledgement(silence.Acknowledgement{AlertID: a.ID}, a.Labels, "alice", "on it", time.Now())
	s.UID = time.Now().String()
	f.write(store.Write{Key: silenceKey(s.Name), Value: s})
}

func (f *fixture) wantSilences(want int) {
	f.t.Helper()
	if got := f.deps.Cache.View().Len(store.Silences); got != want {
		f.t.Fatalf("%d silences are stored, want %d", got, want)
	}
}

// wantText lets time pass, and checks that a host got one message. It must have each text, except
// those that begin with "!".
func (f *fixture) wantText(d time.Duration, host string, texts ...string) {
	f.t.Helper()
	f.sleep(d)
	got := f.take(host)
	if len(got) != 1 {
		f.t.Fatalf("%s got %d messages, want 1: %v", host, len(got), got)
	}
	for _, text := range texts {
		text, unwanted := strings.CutPrefix(text, "!")
		if strings.Contains(got[0].body, text) == unwanted {
			f.t.Fatalf("%s got %s, want %q to be there: %t", host, got[0].body, text, !unwanted)
		}
	}
}

// forget lets time pass, and drops what the receivers have got.
func (f *fixture) forget(d time.Duration) {
	f.sleep(d)
	for _, host := range []string{"hook", "chat", "manager", "watchdog"} {
		f.take(host)
	}
}

func (f *fixture) wantQuiet(d time.Duration) {
	f.t.Helper()
	f.wantMessages(d, "hook", 0)
	f.wantMessages(0, "chat", 0)
}

// interruptions has what may happen at any moment without a change of the messages.
var interruptions = map[string]func(*fixture){"one leader": func(*fixture) {}, "takeovers": (*fixture).restart}

func withAndWithoutTakeovers(t *testing.T, test func(f *fixture, interrupt func())) {
	for name, interrupt := range interruptions {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.cfg.RepeatInterval = 5 * time.Minute
				f.restart()
				test(f, func() { interrupt(f) })
			})
		})
	}
}

func TestAnAlertThatBeginsAndEndsUnderASilenceReachesNoReceiver(t *testing.T) {
	withAndWithoutTakeovers(t, func(f *fixture, interrupt func()) {
		f.silence("alertname", "a", time.Hour)
		f.fire("a")
		f.wantQuiet(5 * time.Minute)
		interrupt()
		f.wantQuiet(10 * time.Second)
		f.wantWarning("")
		if got := f.Alerts()[0]; !got.Silenced || len(got.Silences) != 1 || got.Waiting != nil || got.Delivered != nil || f.Silenced("a") != 1 {
			t.Errorf("got %+v, want a silenced alert that waits for no receiver", got)
		}
		f.end("a")
		f.sleep(2 * time.Second)
		f.deleteSilence("a")
		interrupt()
		f.wantQuiet(time.Minute)
		f.want(0, "manager")
		f.wantStored(0)
	})
}

func TestTheMessageComesWhenASilenceEndsWhileItsAlertFires(t *testing.T) {
	withAndWithoutTakeovers(t, func(f *fixture, interrupt func()) {
		f.silence("alertname", "a", 10*time.Minute)
		f.fire("a")
		f.wantQuiet(10*time.Minute - time.Second)
		interrupt()
		f.want(3*time.Second, "hook", "a")
		f.want(0, "manager", "a")
		f.wantWarning("")
		f.wantText(15*time.Second, "chat", "a is Down")
		f.wantSilences(0)
	})
}

func TestASilenceThatEndsWithoutALeaderIsNoticed(t *testing.T) {
	run(t, func(f *fixture) {
		f.fire("a")
		f.forget(time.Minute)
		f.silence("alertname", "a", time.Minute)
		f.sleep(2 * time.Second)
		f.stop()
		f.sleep(time.Hour)
		f.restart()
		f.want(3*time.Second, "hook", "a")
	})
}

func TestASilenceThatIsShorterThanAnEvaluationEnds(t *testing.T) {
	run(t, func(f *fixture) {
		f.fire("a")
		f.sleep(1100 * time.Millisecond)
		f.silence("alertname", "a", time.Hour)
		f.Alerts()
		f.deleteSilence("a")
		f.wantText(time.Minute, "chat", "a is Down")
	})
}

func TestASentAlertGetsNoReminderUnderASilenceButItsEnd(t *testing.T) {
	withAndWithoutTakeovers(t, func(f *fixture, interrupt func()) {
		f.fire("a")
		f.forget(time.Minute)
		f.silence("alertname", "a", time.Hour)
		interrupt()
		f.wantQuiet(11 * time.Minute)
		if got := len(f.take("manager")); got < 10 {
			t.Errorf("Alertmanager got the alert %d times in 11 minutes", got)
		}
		if got := f.Alerts()[0]; len(got.Delivered) != 2 || len(got.HandedOver) != 1 {
			t.Errorf("the alert is delivered to %v", got)
		}
		f.end("a")
		f.want(2*time.Second, "hook", "a ended")
		f.wantText(time.Minute, "chat", "ended after")
		if got := f.notifications("manager"); got[len(got)-1] != "a ended" {
			t.Errorf("Alertmanager got %v", got)
		}
	})
}

func TestASilenceStopsWhatIsCollectedOrRetried(t *testing.T) {
	run(t, func(f *fixture) {
		f.on("manager", status(500))
		f.fire("a")
		f.want(10*time.Second+500*time.Millisecond, "hook", "a")
		f.silence("alertname", "a", time.Hour)
		f.on("manager", nil)
		f.wantQuiet(5 * time.Minute)
		f.end("a")
		f.want(time.Minute, "hook", "a ended")
		f.wantQuiet(0)
		f.want(0, "manager")
		f.wantStored(0)
	})
}

func TestASilencedMessageDoesNotHoldBackTheHeartbeat(t *testing.T) {
	for name, silenceIt := range map[string]func(*fixture){
		"silence": func(f *fixture) { f.silence("alertname", "a", time.Hour) }, "acknowledgement": (*fixture).acknowledge,
	} {
		for _, hasReceivers := range []bool{true, false} {
			t.Run(fmt.Sprint(name, hasReceivers), func(t *testing.T) {
				run(t, func(f *fixture) {
					if !hasReceivers {
						f.cfg = Config{Heartbeats: f.cfg.Heartbeats}
						f.restart()
					}
					f.on("hook", status(500))
					f.fire("a")
					f.forget(4 * time.Minute)
					f.wantMessages(2*time.Minute, "watchdog", 0)
					silenceIt(f)
					f.wantMessages(5*time.Minute, "watchdog", 5)
				})
			})
		}
	}
}

func TestAReceiverThatMayHaveASilencedAlertGetsItsEnd(t *testing.T) {
	for name, row := range map[string]struct {
		answer   handler
		takeover bool
	}{
		"timeout": {answer: hang}, "takeover": {answer: hang, takeover: true},
		"lost response": {answer: func(request) (*http.Response, error) { return nil, io.ErrUnexpectedEOF }},
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.on("hook", row.answer)
				f.fire("a")
				f.sleep(1500 * time.Millisecond)
				if row.takeover {
					f.stop()
				}
				f.silence("alertname", "a", time.Hour)
				f.on("hook", nil)
				if row.takeover {
					f.restart()
				}
				f.want(5*time.Minute, "hook")
				f.end("a")
				f.want(time.Minute, "hook", "a ended")
			})
		})
	}
}

func TestANewReceiverAndARestoreSendNoSilencedAlert(t *testing.T) {
	run(t, func(f *fixture) {
		f.fire("a")
		f.forget(time.Minute)
		f.silence("alertname", "a", 10*time.Minute)
		f.cfg.Webhooks = append(f.cfg.Webhooks, "http://new")
		f.deps.Generation++
		f.restart()
		f.wantQuiet(9 * time.Minute)
		f.want(0, "new")
		f.want(2*time.Minute, "new", "a")
	})
}

func TestNoSilenceStopsTheAlertsAboutAlerting(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg.ClusterAlerts = true
		f.restart()
		f.silence("severity", rules.Critical, time.Hour)
		f.on("chat", status(500))
		f.fireWith("a", func(a *rules.Alert) { a.Labels["severity"] = rules.Warning })
		f.want(3*time.Minute, "hook", "a", rules.NotificationsFailing)
		f.steps <- func(e *rules.Evaluation) {
			e.Fire(rules.Key{Name: rules.NoLeader}, rules.New(rules.NoLeader, rules.Critical, e.Now, "", "", ""))
		}
		f.want(time.Minute, "hook", rules.NoLeader)
	})
}

func TestNotificationsFailingEndsWithTheRepairAlthoughAllMessagesAreSilenced(t *testing.T) {
	withAndWithoutTakeovers(t, func(f *fixture, interrupt func()) {
		f.cfg.ClusterAlerts = true
		f.cfg.RepeatInterval = 0
		f.restart()
		f.on("chat", status(500))
		f.fire("a")
		f.want(3*time.Minute, "hook", "a", rules.NotificationsFailing)
		f.silence("alertname", "a", time.Hour)
		f.forget(time.Minute)
		interrupt()
		f.want(5*time.Minute, "hook")
		if beats := len(f.take("watchdog")); beats < 5 {
			t.Errorf("got %d heartbeats in 5 minutes", beats)
		}
		f.on("chat", nil)
		f.want(time.Minute, "hook", rules.NotificationsFailing+" resolved")
		f.wantText(10*time.Minute, "chat", "Test from muster", "!a is Down")
		f.wantWarning("")
	})
}

func TestASilencedGapIsNotReportedAgain(t *testing.T) {
	run(t, func(f *fixture) {
		gap := uptime.Gap{From: time.Now().Add(-time.Hour), To: time.Now()}
		reported := make(chan bool, 10)
		f.deps.Delivered = func(alerts map[rules.Key]*rules.Alert) { reported <- alerts[rules.GapKey(gap)] != nil }
		f.restart()
		f.silence("alertname", rules.MonitoringGap, time.Hour)
		f.steps <- func(e *rules.Evaluation) { rules.ReportGap(e, gap) }
		f.wantQuiet(time.Minute)
		if len(reported) == 0 || !<-reported {
			t.Error("the gap does not count as reported")
		}
	})
}

func TestAnAcknowledgementTellsWhoHasTakenTheAlertAndEndsWithIt(t *testing.T) {
	withAndWithoutTakeovers(t, func(f *fixture, interrupt func()) {
		f.fire("a")
		f.forget(time.Minute)
		f.acknowledge()
		interrupt()
		f.wantText(12*time.Second, "chat", "Acknowledged by alice: a", "alice has taken this: on it\na is Down")
		f.wantText(0, "hook", `"acknowledged_by":"alice"`, `"acknowledged_reason":"on it"`, `"status":"firing"`)
		if got := f.take("manager"); got[len(got)-1].Alerts[0].Annotations[rules.AcknowledgedBy] != "alice" {
			t.Errorf("Alertmanager got %v", got)
		}
		interrupt()
		f.wantQuiet(11 * time.Minute)
		f.end("a")
		f.wantText(time.Second, "hook", "resolved", "!alice")
		f.fire("a")
		f.wantText(time.Second, "hook", "firing", "!alice")
		interrupt()
		f.forget(time.Minute)
		f.wantSilences(0)
		f.wantText(5*time.Minute, "chat", "Reminder")
	})
}

func TestAnAcknowledgementWaitsForAFailingChatButNotForAnAlertmanagerThatLacksTheAlert(t *testing.T) {
	withAndWithoutTakeovers(t, func(f *fixture, interrupt func()) {
		f.on("chat", status(500))
		f.on("manager", status(500))
		f.fire("a")
		f.sleep(time.Minute)
		f.acknowledge()
		f.sleep(time.Minute)
		interrupt()
		f.on("chat", nil)
		f.on("manager", nil)
		f.wantText(time.Minute, "chat", "alice has taken this", "a is Down")
		f.end("a")
		f.wantText(time.Minute, "chat", "ended after")
		f.want(0, "manager")
	})
}

func TestAnAcknowledgementThatIsOverNoLongerPassesASilence(t *testing.T) {
	for name, end := range map[string]func(*fixture){
		"end of the alert": func(f *fixture) { f.end("a") },
		"deletion":         func(f *fixture) { f.deleteSilence(silence.AcknowledgementName(f.Alerts()[0].ID)) },
	} {
		t.Run(name, func(t *testing.T) {
			run(t, func(f *fixture) {
				f.silence("alertname", "a", time.Hour)
				f.on("hook", status(500))
				f.fire("a")
				f.sleep(time.Minute)
				f.acknowledge()
				f.sleep(time.Minute)
				end(f)
				f.sleep(2 * time.Second)
				f.on("hook", nil)
				f.want(time.Minute, "hook")
			})
		})
	}
}

func TestARestoreRepeatsAnAcknowledgement(t *testing.T) {
	run(t, func(f *fixture) {
		f.fire("a")
		f.sleep(time.Minute)
		f.acknowledge()
		f.forget(time.Minute)
		f.deps.Generation++
		f.restart()
		f.wantText(time.Minute, "chat", "alice has taken this")
	})
}

func TestAnAcknowledgementDuringARequestIsSent(t *testing.T) {
	run(t, func(f *fixture) {
		f.on("hook", func(r request) (*http.Response, error) {
			time.Sleep(4 * time.Second)
			return status(200)(r)
		})
		f.fire("a")
		f.sleep(2 * time.Second)
		f.acknowledge()
		f.want(time.Minute, "hook", "a", "a")
	})
}

func TestAnAcknowledgementEndsAfterADay(t *testing.T) {
	testenv.Slow(t, "simulates a day")
	run(t, func(f *fixture) {
		f.cfg = Config{Chats: f.cfg.Chats, RepeatInterval: time.Hour}
		f.restart()
		f.fire("a")
		f.sleep(time.Minute)
		f.acknowledge()
		f.forget(time.Minute)
		f.wantQuiet(24*time.Hour - 2*time.Minute)
		f.wantText(2*time.Minute, "chat", "a is Down", "!alice")
		f.wantSilences(0)
	})
}

func TestASilenceFromAClockThatWasAheadLastsAtMost30Days(t *testing.T) {
	run(t, func(f *fixture) {
		f.silence("alertname", "a", 365*24*time.Hour)
		f.sleep(2 * time.Second)
		s, _, _ := store.Get[*silence.Silence](f.deps.Cache.View(), silenceKey("a"))
		if left := time.Until(s.Spec.EndTime); left > silence.MaxDuration || left < silence.MaxDuration-time.Minute {
			t.Errorf("the silence lasts for %v", left)
		}
	})
}

func TestASilenceEndsByTheLeadersClock(t *testing.T) {
	run(t, func(f *fixture) {
		f.deps.Clock = clock.New(clock.Runtime(), -time.Hour)
		f.restart()
		f.silence("alertname", "a", time.Minute)
		f.fire("a")
		f.wantQuiet(59 * time.Second)
		f.want(3*time.Second, "hook", "a")
	})
}

func TestAnAlertThatReturnsBeforeItsEndIsSentInheritsNoAcknowledgement(t *testing.T) {
	withAndWithoutTakeovers(t, func(f *fixture, interrupt func()) {
		f.fire("a")
		f.sleep(time.Minute)
		for range 2 {
			f.acknowledge()
			f.forget(time.Minute)
			f.on("chat", status(500))
			f.end("a")
			f.sleep(5 * time.Second)
			interrupt()
			f.fire("a")
			f.sleep(5 * time.Second)
			f.on("chat", nil)
			f.wantText(2*time.Minute, "chat", "a is Down", "!alice", "!Still open")
		}
	})
}
