package alert

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/alert/rules"
)

func TestManyOutagesAreOneMessageOfAlertmanagerAlsoAfterItWasAway(t *testing.T) {
	for _, away := range []time.Duration{0, 10 * time.Minute} {
		run(t, func(f *fixture) {
			m := f.startManager(30*time.Second, 5*time.Minute)
			if away > 0 {
				f.on("manager", status(503))
			}
			began := time.Now().Add(-time.Minute)
			for i := range 12 {
				f.fireWith(fmt.Sprint(i), func(a *rules.Alert) { a.StartsAt = began })
				f.sleep(time.Second)
			}
			f.sleep(away)
			f.on("manager", m.post)
			f.sleep(70 * time.Second)
			if got := m.sent(); len(got) != 1 || len(strings.Fields(got[0])) != 12 {
				t.Errorf("away for %v: the person got %q", away, got)
			}
			if got := f.take("manager")[0].Alerts[0].Annotations["started_at"]; got != began.UTC().Format(time.RFC3339) {
				t.Errorf("started_at is %q", got)
			}
		})
	}
}

func TestStartInAlertmanagerSurvivesUpdatesTakeoversAndTheEnd(t *testing.T) {
	run(t, func(f *fixture) {
		for i := range 10 {
			f.fireWith("a", func(a *rules.Alert) { a.Annotations["description"] = fmt.Sprint(i) })
			f.sleep(70 * time.Second)
			f.restart()
		}
		f.end("a")
		f.sleep(time.Hour)
		got := f.take("manager")
		for _, r := range got {
			if !r.Alerts[0].StartsAt.Equal(got[0].time) {
				t.Fatalf("the first request was at %v, and a later one has %+v", got[0].time, r.Alerts[0])
			}
		}
	})
}

// Alertmanager 0.25 and 0.35 tell no one of an alert that begins and ends between two flushes of
// its group (dispatch/dispatch.go).
func TestPersonBehindAlertmanagerLearnsOfEachAlertAndOfTheEnd(t *testing.T) {
	seeds := uint64(30)
	if testing.Short() {
		seeds = 3
	}
	for seed := range seeds {
		run(t, func(f *fixture) {
			random := rand.New(rand.NewPCG(seed, 0))
			m := f.startManager(30*time.Second, []time.Duration{5 * time.Minute, time.Minute, 12 * time.Minute}[seed%3])
			pause := func() { f.sleep([]time.Duration{0, time.Second, 20 * time.Second, 200 * time.Second}[random.IntN(4)]) }
			var names []string
			for i := range 10 {
				name := fmt.Sprint(i)
				names = append(names, name)
				f.fire(name)
				pause()
				f.end(name)
				pause()
				switch random.IntN(6) {
				case 0:
					f.restart()
				case 1:
					m.loseAlerts()
					f.on("manager", status(503))
					f.sleep(time.Duration(1+random.IntN(10)) * time.Minute)
					f.on("manager", m.post)
				case 2:
					f.sleep(time.Second / 2)
					m.loseAlerts()
					f.sleep(time.Second / 2)
				}
			}
			f.sleep(45 * time.Minute)
			got := m.sent()
			if told := sortedSet(strings.Fields(strings.Join(got, " "))); !slices.Equal(told, names) || got[len(got)-1] != "" {
				t.Errorf("seed %d: the person got %q", seed, got)
			}
			f.wantStored(0)
		})
	}
}

func TestHoldDoesNotDelayTheEndWithAlertmanagersDefaultsOrShortTimes(t *testing.T) {
	for _, times := range [][2]time.Duration{{30 * time.Second, 5 * time.Minute}, {2 * time.Second, 3 * time.Second}} {
		run(t, func(f *fixture) {
			m := f.startManager(times[0], times[1])
			f.fire("a")
			f.end("a")
			f.sleep(time.Second + times[0] + times[1])
			if got := m.sent(); !slices.Equal(got, []string{"a", ""}) {
				t.Errorf("%v: the person got %q", times, got)
			}
			f.wantWarning("")
		})
	}
}

func (f *fixture) wantHandedOver(want int) {
	f.t.Helper()
	got := 0
	for _, alert := range f.Alerts() {
		got += len(alert.HandedOver)
	}
	if got != want {
		f.t.Fatalf("%d alerts count as handed over, want %d", got, want)
	}
}

// Alertmanager 0.35.0 answers 200 when it drops the alerts above its --alerts.per-alertname-limit
// (provider/mem/mem.go).
func TestAlertThatAlertmanagerDropsIsNotDeliveredAndComesWhenThereIsRoom(t *testing.T) {
	for _, limitedLater := range []bool{false, true} {
		run(t, func(f *fixture) {
			f.cfg = Config{Alertmanagers: f.cfg.Alertmanagers, Heartbeats: f.cfg.Heartbeats}
			f.restart()
			m := f.startManager(30*time.Second, 5*time.Minute)
			f.fireMany("a", 12)
			if limitedLater {
				f.sleep(10 * time.Second)
				f.wantHandedOver(12)
				m.loseAlerts()
			}
			m.locked(func() { m.limit = 10 })
			f.sleep(5 * time.Minute)
			f.wantHandedOver(10)
			f.wantWarning("has dropped 2 alerts")
			f.wantWarning("the heartbeat is stopped")
			for i := range 12 {
				f.end(fmt.Sprint("a", i))
			}
			f.sleep(time.Hour)
			if told := sortedSet(strings.Fields(strings.Join(m.sent(), " "))); len(told) != 12 {
				t.Errorf("the person has learnt of %q", told)
			}
			f.wantWarning("")
			f.wantStored(0)
		})
	}
}

func TestSilencedAlertIsDeliveredOnlyIfItHasOnceBeenActive(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg = Config{Alertmanagers: f.cfg.Alertmanagers, Heartbeats: f.cfg.Heartbeats}
		m := f.startManager(30*time.Second, 5*time.Minute)
		f.fire("a")
		for delivered, silences := range [][]bool{{true}, {false, true}} {
			for _, silenced := range silences {
				m.locked(func() { m.silenced = silenced })
				f.restart()
				f.sleep(5 * time.Minute)
				f.wantHandedOver(delivered)
				f.wantWarning("")
			}
		}
	})
}

// Alertmanager 0.25.0 lists an alert as active even if its receiver has no integration.
func TestAlertInAlertmanagerIsOnlyHandedOver(t *testing.T) {
	run(t, func(f *fixture) {
		f.cfg = Config{Alertmanagers: f.cfg.Alertmanagers}
		f.restart()
		want := func(detail string) {
			got := f.Alerts()[0]
			if got.Delivered != nil || !slices.Equal(got.HandedOver, []string{f.queues[0].String() + detail}) {
				t.Errorf("got %q and %q, want only a handover with %q", got.Delivered, got.HandedOver, detail)
			}
		}
		f.fire("a")
		f.sleep(time.Minute)
		want("") // the alerts can't be listed yet
		f.startManager(time.Second, time.Second)
		f.sleep(2 * time.Minute)
		want(`: Alertmanager has it, for its receiver "null"`)
	})
}
