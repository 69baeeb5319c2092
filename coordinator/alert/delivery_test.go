package alert

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/spec"
)

func (f *fixture) inject(fault storetest.Fault) {
	f.faults.On(func(storetest.Call) storetest.Fault { return fault })
}

func (f *fixture) wantRecords(want int) {
	f.t.Helper()
	synctest.Wait()
	if got := f.deps.Cache.View().Len(store.Alerts); got != want {
		f.t.Fatalf("%d records, want %d", got, want)
	}
}

// onWebhook sets a function that answers the webhook's requests with a status.
func (f *fixture) onWebhook(respond func(*http.Request) int) {
	f.locked(func() { f.respond = respond })
}

func atOnce(c *spec.Check) { c.Spec.AlertAfter = new(time.Duration) }

func TestChangeDuringADeliveryIsDeliveredToo(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(1, atOnce)
		next := []spec.Outcome{spec.OutcomeSuccess, spec.OutcomeFailure}
		f.onWebhook(func(*http.Request) int {
			if len(next) > 0 {
				f.script(next[0])
				next = next[1:]
			}
			time.Sleep(5 * time.Second)
			return http.StatusOK
		})
		f.script(spec.OutcomeFailure)
		f.want(time.Minute, "CheckDown firing", "CheckDown resolved now Up", "CheckDown firing")
	})
}

func TestVerdictIsStoredBeforeItsAlertAndTheAlertBeforeItIsSent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		var steps []string
		note := func(step string) {
			records, _, _ := f.kept.List(context.Background(), store.Alerts)
			f.locked(func() { steps = append(steps, fmt.Sprint(step, len(records))) })
		}
		f.deps.Flush = func(context.Context) {
			time.Sleep(time.Second)
			note("flush")
		}
		f.onWebhook(func(*http.Request) int {
			note("send")
			return http.StatusOK
		})
		f.config = &Config{Webhooks: []string{"http://hook/secret-token"}}
		f.restart()
		f.apply(1)
		f.script(spec.OutcomeFailure)
		f.want(2*time.Minute, "CheckDown firing")
		if !slices.Equal(steps[:2], []string{"flush0", "send1"}) {
			t.Errorf("the steps, with the number of stored alerts: %v", steps)
		}
	})
}

func TestFailingStoreStopsNoNotificationAndCatchesUp(t *testing.T) {
	for _, fault := range []storetest.Fault{{Refuse: store.ErrFull}, {Unanswered: true}} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t)
			f.apply(1, atOnce)
			step := func(outcome spec.Outcome, notification string, records int) {
				f.inject(fault)
				f.script(outcome)
				f.want(20*time.Second, notification)
				f.inject(storetest.Fault{})
				f.want(5 * time.Second)
				f.wantRecords(records)
				f.restart()
				f.want(time.Minute)
			}
			step(spec.OutcomeFailure, "CheckDown firing", 1)
			step(spec.OutcomeSuccess, "CheckDown resolved now Up", 0)
		})
	}
}

func TestLateCacheLeavesNoRecordOfAnEndedAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.config = &Config{Webhooks: []string{"http://hook/secret-token"}}
		f.restart()
		f.apply(1, atOnce)
		f.faults.HoldWatches()
		for _, outcome := range []spec.Outcome{spec.OutcomeFailure, spec.OutcomeSuccess} {
			f.script(outcome)
			time.Sleep(5 * time.Second)
		}
		f.faults.ReleaseWatches()
		f.want(5*time.Second, "CheckDown firing", "CheckDown resolved now Up")
		f.wantRecords(0)
	})
}

func TestAlertsThatDifferInOnePartHaveTheirOwnRecords(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.locked(func() { f.broken = "hook" })
		keys := []key{
			{}, {Name: "a"}, {Subject: "a"}, {Target: verdict.TargetID{URL: "a"}},
			{Target: verdict.TargetID{Check: spec.ObjectName{Name: "a"}}}, {Target: verdict.TargetID{Check: spec.ObjectName{Namespace: "a"}}},
		}
		f.Alerter.mu.Lock()
		for _, k := range keys {
			f.queueLocked(k, &alert{Annotations: map[string]string{}, EndsAt: time.Now()})
		}
		f.Alerter.mu.Unlock()
		time.Sleep(time.Minute)
		f.stop()
		f.wantRecords(len(keys))
		f.locked(func() { f.broken = "" })
		f.restart()
		f.want(time.Minute, slices.Repeat([]string{"resolved"}, len(keys))...)
	})
}

func TestWaitingNotificationBelongsToTheURLOfItsReceiver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.locked(func() { f.broken = "hook" })
		f.apply(1, atOnce)
		f.script(spec.OutcomeFailure)
		f.want(time.Minute)
		for blob := range store.AllOf[*spec.Blob](f.deps.Cache.View(), store.Alerts) {
			if bytes.Contains(blob.Data, []byte("secret-token")) {
				t.Errorf("the record has the URL: %s", blob.Data)
			}
		}
		f.stop()
		f.locked(func() { f.broken = "other" })
		f.config = &Config{Webhooks: []string{"http://other/", "http://hook/secret-token"}}
		f.restart()
		f.want(time.Minute, "CheckDown firing")
		f.script(spec.OutcomeSuccess)
		f.want(time.Minute, "CheckDown resolved now Up")
		f.wantRecords(1)
		f.config = nil
		f.restart()
		f.want(time.Minute)
		f.wantRecords(0)
	})
}

func TestNewLeaderNeitherEndsNorBeginsAlertsAboutNodesWithoutEvidence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(20)
		f.locked(func() {
			f.outcome = func(node, _ string) spec.Outcome {
				if node == "n2" {
					return spec.OutcomeFailure
				}
				return spec.OutcomeSuccess
			}
		})
		f.want(time.Minute, "CheckNodeSuspect firing")
		takeOver := func(outcome spec.Outcome, want ...string) {
			f.stop()
			f.script(outcome)
			time.Sleep(5 * time.Minute)
			f.restart()
			f.want(verdict.Grace - time.Second)
			f.want(5*time.Second, want...)
		}
		takeOver(spec.OutcomeErrored, "ChecksUnknown firing", "CheckNodeSuspect resolved resolved")
		takeOver(spec.OutcomeSuccess, "ChecksUnknown resolved resolved")
	})
}

func TestUnknownTargetAlertsAfterAMinuteOrItsOwnLongerWait(t *testing.T) {
	for _, after := range []time.Duration{0, 5 * time.Minute} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t)
			f.script(spec.OutcomeErrored)
			f.want(verdict.Grace)
			f.apply(1, func(c *spec.Check) { c.Spec.AlertAfter = &after })
			f.want(max(after, time.Minute) - 5*time.Second)
			f.want(5*time.Second, "ChecksUnknown firing")
		})
	}
}

func TestOutageOfADependencyCausesOneAlert(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.apply(1, func(c *spec.Check) { c.Meta = spec.Meta{Name: "uplink", UID: "uplink"} })
		f.apply(3, func(c *spec.Check) { c.Spec.DependsOn = "uplink" })
		f.script(spec.OutcomeFailure)
		f.want(5*time.Minute, "CheckDown firing")
	})
}

func TestFailedDeliveryIsRetriedWithGrowingPausesAndIsNotRecorded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.config = &Config{Webhooks: []string{"http://hook/secret-token"}}
		f.restart()
		f.apply(1, atOnce)
		statuses := []int{500, 404, 429, 304, 503, 500, 500, 204, 0, 200} // 0 is no response
		var times []time.Time
		f.onWebhook(func(req *http.Request) int {
			times = append(times, time.Now())
			if statuses[len(times)-1] == 0 {
				<-req.Context().Done()
			}
			return statuses[len(times)-1]
		})
		f.script(spec.OutcomeFailure)
		f.want(2*time.Minute, "CheckDown firing")
		f.script(spec.OutcomeSuccess)
		f.want(time.Minute, "CheckDown resolved now Up")
		var pauses []time.Duration
		for _, i := range []int{1, 2, 3, 4, 5, 6, 7, 9} {
			pauses = append(pauses, times[i].Sub(times[i-1]))
		}
		if fmt.Sprint(pauses) != "[1s 2s 4s 8s 16s 30s 30s 16s]" {
			t.Errorf("the pauses are %v", pauses)
		}
		f.deps.Do(func(table *verdict.Table, _ time.Time) {
			outage := table.Record(table.IDs(func(spec.ObjectName) bool { return true })[0]).Transitions[1]
			if !outage.NotifyTime.Equal(times[7]) {
				t.Errorf("notified at %v, want %v", outage.NotifyTime, times[7])
			}
		})
	})
}

func TestManyAlertsAreStoredAndSentInLimitedBatches(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.script(spec.OutcomeFailure)
		f.apply(maxBatch+1, atOnce)
		time.Sleep(2 * time.Second)
		f.wantRecords(maxBatch + 1)
		requests := f.take("hook")
		if len(requests) != 2 || len(requests[0].Alerts) != maxBatch || len(f.take("manager")) != 2 {
			t.Fatalf("%d requests", len(requests))
		}
		first := requests[0]
		if first.CommonLabels["instance"] != "" || first.Alerts[0].Fingerprint == first.Alerts[1].Fingerprint {
			t.Errorf("common labels %v, alerts %v", first.CommonLabels, first.Alerts[:2])
		}
	})
}

func TestFullQueueDropsNewAlertsButUpdatesItsOwn(t *testing.T) {
	a := New(Config{Webhooks: []string{"http://hook/"}}, Deps{Log: slog.New(slog.DiscardHandler)})
	pending := make(map[key]*alert, maxPending)
	a.receivers[0].pending = pending
	old, updated := &alert{}, &alert{}
	for i := range maxPending {
		pending[key{Subject: fmt.Sprint(i)}] = old
	}
	a.queueLocked(key{Subject: "new"}, updated)
	a.queueLocked(key{Subject: "0"}, updated)
	if len(pending) != maxPending || pending[key{Subject: "0"}] != updated {
		t.Errorf("%d alerts wait, or the update is lost", len(pending))
	}
}

func TestAlertTakesTheFirstLabelsOfItsCheckAndKeepsItsOwn(t *testing.T) {
	check := &spec.Check{Meta: spec.Meta{Labels: map[string]string{"1a": "x", "alertname": "x", "empty": "", "severity": "page"}}}
	want := map[string]string{"_a": "x", "namespace": "ns", "check": "shop", "instance": "url"}
	for i := range 100 {
		name := fmt.Sprintf("z%02d", i)
		check.Labels[name] = "x"
		if i < 13 { // with the three above, these are the documented 16
			want[name] = "x"
		}
	}
	id := verdict.TargetID{Check: spec.ObjectName{Namespace: "ns", Name: "shop"}, URL: "url"}
	since := time.Unix(1, 0)
	for state, severity := range map[spec.CheckVerdict]string{spec.CheckDown: "page", spec.CheckWarning: "warning"} {
		want["alertname"] = "Check" + string(state)
		want["severity"] = severity
		got := targetAlert(id, verdict.Problem{Verdict: state, Since: since, Check: check})
		if !maps.Equal(got.Labels, want) || !got.StartsAt.Equal(since) {
			t.Errorf("got %+v, want %v", got, want)
		}
	}
}

func TestHeartbeatNeedsNoReceiverAndStopsWithTheVerdicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.stop()
		f.take("watchdog")
		stuck := make(chan struct{})
		deps := f.deps
		deps.Do = func(func(*verdict.Table, time.Time)) { <-stuck }
		go New(Config{Heartbeats: []string{"http://watchdog"}}, deps).Run(t.Context())
		time.Sleep(150 * time.Second)
		whileStuck := len(f.take("watchdog"))
		close(stuck)
		time.Sleep(150 * time.Second)
		if after := len(f.take("watchdog")); whileStuck != 0 || after != 3 {
			t.Errorf("%d heartbeats, and then %d", whileStuck, after)
		}
	})
}

func TestErrorsAreOneShortLineWithoutAnyPartOfTheURL(t *testing.T) {
	const url = "smtp://user:s3cr3t%21one@host/s3cr3t-two?key=s3cr3t-three"
	for _, text := range []string{"s3cr3t!one", "s3cr3t%21one", "/s3cr3t-two", "key s3cr3t-three", "https://api/s3cr3t"} {
		got := withoutSecrets(errors.New(strings.Repeat(text+" is refused\n", 100)), url)
		if strings.Contains(got, "s3cr3t") || strings.Contains(got, "\n") || len([]rune(got)) > 300 {
			t.Errorf("%s: got %q", text, got)
		}
	}
}

// JSON needs six bytes for "&", and a record has the URL three times.
func TestAlertsWithLongURLsFitIntoTheirCommits(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.script(spec.OutcomeFailure)
		f.apply(store.MaxOps, atOnce, func(c *spec.Check) {
			for i := range c.Spec.Targets {
				c.Spec.Targets[i] += "?" + strings.Repeat("&", 1000)
			}
		})
		time.Sleep(2 * time.Second)
		f.wantRecords(store.MaxOps)
	})
}
