package checks

import (
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
	_ "time/tzdata"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func inTeam(c *check.Check) { c.Labels = map[string]string{"team": "shop"} }

func noticeKey(name string) store.Key {
	return store.Key{Family: store.Notices, Namespace: "default", Name: name}
}

// announce stores a notice for the checks of inTeam.
func (f *fixture) announce(name string, s check.NoticeSpec) {
	s.Selector.Labels = map[string]string{"team": "shop"}
	notice := &check.Notice{Meta: spec.Meta{Name: name, CreateTime: time.Now()}, Spec: s}
	check.DefaultNotice(notice)
	f.put(noticeKey(name), notice)
}

// wantPauses compares the stored starts and ends of pauses. Each may be late by a tick.
func (f *fixture) wantPauses(want ...time.Time) {
	f.t.Helper()
	f.sleep(flapPause)
	var got []time.Time
	for _, transition := range f.stored().Transitions {
		if transition.Paused != (len(got)%2 == 1) {
			got = append(got, transition.Time.UTC())
		}
	}
	if !slices.EqualFunc(got, want, func(a, b time.Time) bool { return !a.Before(b) && a.Sub(b) < 2*time.Second }) {
		f.t.Errorf("the pause has changed at %v, want %v", got, want)
	}
}

func (f *fixture) wantPausedBy(notice string, until time.Time) {
	f.t.Helper()
	if g := f.Targets(shop)[0]; g.Paused == until.IsZero() || g.PausedBy != notice || !g.PausedUntil.Equal(until) {
		f.t.Errorf("paused: %t, by %q, until %v; want %q, %v", g.Paused, g.PausedBy, g.PausedUntil, notice, until)
	}
}

func (f *fixture) takeOver() {
	f.stop()
	f.lastLeader = time.Now()
	f.sleep(3 * time.Second)
	f.startCoordinator()
	f.connect("n1", nil)
}

// The time of a bubble begins in the year 2000. The clocks in Berlin skipped 02:30 on March 26, and
// showed it twice on October 29.
func TestWindowOpensOnceWhenTheClocksChange(t *testing.T) {
	testenv.Slow(t, "takes too many steps for the race detector")
	for _, opens := range []time.Time{time.Date(2000, 3, 26, 1, 0, 0, 0, time.UTC), time.Date(2000, 10, 29, 0, 30, 0, 0, time.UTC)} {
		for _, length := range []time.Duration{20 * time.Minute, 90 * time.Minute} {
			for _, takeovers := range []bool{false, true} {
				t.Run(fmt.Sprint(opens.Month(), " ", length, " ", takeovers), func(t *testing.T) {
					synctest.Test(t, func(t *testing.T) {
						time.Sleep(time.Until(opens.Add(-time.Hour)))
						f := start(t, "n1")
						f.announce("night", check.NoticeSpec{Schedule: "30 2 * * *", TimeZone: "Europe/Berlin", Duration: length})
						f.apply(inTeam)
						for range 13 {
							f.sleep(13 * time.Minute)
							if takeovers {
								f.takeOver()
							}
						}
						f.wantPauses(opens, opens.Add(length))
					})
				})
			}
		}
	}
}

func TestAdjacentWindowsAndAManualPauseAreOnePause(t *testing.T) {
	testenv.Slow(t, "simulates three nodes for ten minutes")
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1", "n2", "n3")
		begin := time.Now()
		minute := func(n int) time.Time { return begin.Add(time.Duration(n) * time.Minute) }
		f.announce("a", check.NoticeSpec{Schedule: "2,6 * * * *", Duration: 2 * time.Minute})
		f.announce("b", check.NoticeSpec{StartTime: minute(3), EndTime: minute(6)})
		f.announce("c", check.NoticeSpec{StartTime: minute(8), EndTime: minute(9)})
		f.apply(inTeam, func(c *check.Check) {
			c.Annotations = map[string]string{spec.AnnotationPauseUntil: minute(2).Format(time.RFC3339)}
		})
		f.wantPausedBy("", minute(6))
		f.fail(true) // each vote for a Down target is evaluated
		f.sleep(5 * time.Minute)
		f.wantPausedBy("b", minute(9))
		f.fail(false)
		f.sleep(5 * time.Minute)
		f.wantPauses(begin, minute(9))
		if uptime := f.Targets(shop)[0].Uptime; uptime == nil || *uptime != 1 {
			t.Errorf("the uptime is %v", uptime)
		}
	})
}

func TestEditsOfNoticesAndChecksTakeEffectAtOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		end := time.Now().Add(time.Hour)
		f.announce("work", check.NoticeSpec{EndTime: end})
		f.put(shopKey, newCheck(inTeam))
		f.wantPausedBy("work", end)
		f.apply()
		f.wantPausedBy("", time.Time{})
		f.put(shopKey, newCheck(inTeam))
		f.wantPausedBy("work", end)
		f.announce("work", check.NoticeSpec{EndTime: end.Add(-time.Minute)})
		f.wantPausedBy("work", end.Add(-time.Minute))
		f.announce("work", check.NoticeSpec{Type: check.NoticeIncident, EndTime: end})
		f.wantPausedBy("", time.Time{})
		f.announce("work", check.NoticeSpec{EndTime: end})
		f.wantPausedBy("work", end)
		f.put(noticeKey("work"), nil)
		f.wantPausedBy("", time.Time{})
	})
}

func TestWindowInThePastChangesNoUptime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		begin := time.Now()
		f.apply(inTeam)
		f.fail(true)
		f.sleep(time.Minute)
		down := func() (d time.Duration) {
			f.Do(func(t *verdict.Table, now time.Time) {
				d = t.History(verdict.TargetID{Check: shop, URL: shopURL}, now).Days[0].Down
			})
			return d
		}
		before := down()
		f.announce("late", check.NoticeSpec{StartTime: begin, EndTime: begin.Add(time.Hour)})
		down()
		f.sleep(time.Minute)
		if got := down(); got != before || before < time.Minute {
			t.Errorf("Down for %v, and for %v before the notice", got, before)
		}
	})
}

func TestCalendarIsDueOnlyWhenAWindowChangesOrTheClockIsSetBack(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		midnight := time.Now()
		f.announce("a", check.NoticeSpec{Schedule: "0 2 * * *", Duration: time.Hour})
		f.announce("b", check.NoticeSpec{Schedule: "0 5 * * *", Duration: time.Hour})
		f.announce("never", check.NoticeSpec{Schedule: "0 0 30 2 *", Duration: time.Hour})
		var c calendar
		c.update(f.cache.View(), midnight)
		updates := ""
		for now := midnight; now.Sub(midnight) < 24*time.Hour; now = now.Add(time.Second) {
			if c.due(now) {
				changed := c.update(f.cache.View(), now)
				updates += fmt.Sprintf("%d:%s×%d ", now.UTC().Hour(), changed[0].Name, len(changed))
			}
		}
		if want := "2:a×1 3:a×1 5:b×1 6:b×1 "; updates != want {
			t.Errorf("got %q, want %q", updates, want)
		}
		earlier := midnight.Add(150 * time.Minute)
		if !c.due(earlier) || len(c.update(f.cache.View(), earlier)) != 2 || c.pause(newCheck(inTeam)).PausedBy() != "a" {
			t.Errorf("after the clock was set back: %+v", c)
		}
	})
}

func TestVoteSeesAWindowThatOpensBetweenTwoTicks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply(inTeam)
		opens := time.Now().Add(time.Minute + time.Second/2)
		f.announce("work", check.NoticeSpec{StartTime: opens, EndTime: opens.Add(time.Hour)})
		f.sleep(time.Until(opens))
		f.doFor(&stream{node: "n1"}, func(table *verdict.Table, now time.Time) {
			if !table.Target(table.Find(verdict.TargetID{Check: shop})[0], now).Paused {
				t.Error("the check is not paused")
			}
		})
	})
}

// Each case changes one thing about a notice that pauses the check.
func TestOnlyAnOpenMaintenanceThatSelectsACheckPausesIt(t *testing.T) {
	for name, c := range map[string]struct {
		change func(*check.Notice)
		pauses bool
	}{
		"unchanged":         {func(*check.Notice) {}, true},
		"another namespace": {func(n *check.Notice) { n.Namespace = "other" }, false},
		"another label":     {func(n *check.Notice) { n.Spec.Selector.Labels["team"] = "other" }, false},
		"incident":          {func(n *check.Notice) { n.Spec.Type = check.NoticeIncident }, false},
		"not open yet":      {func(n *check.Notice) { n.Spec.StartTime = time.Now().Add(time.Minute) }, false},
		"closed":            {func(n *check.Notice) { n.Spec.EndTime = time.Now() }, false},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := start(t, "n1")
				f.apply(inTeam)
				notice := &check.Notice{Meta: spec.Meta{Name: "work", CreateTime: time.Now()}}
				notice.Spec = check.NoticeSpec{Selector: spec.Selector{Labels: map[string]string{"team": "shop"}}, EndTime: time.Now().Add(time.Hour)}
				check.DefaultNotice(notice)
				c.change(notice)
				f.put(store.Key{Family: store.Notices, Namespace: notice.Namespace, Name: notice.Name}, notice)
				for range 2 { // the second round sets the check while the notice exists
					if c.pauses {
						f.wantPausedBy("work", notice.Spec.EndTime)
					} else {
						f.wantPausedBy("", time.Time{})
					}
					f.apply(inTeam)
				}
			})
		})
	}
}

func TestPauseIsNamedByItsFirstOpenWindowAndEndsAtTheFirstBreak(t *testing.T) {
	type minutes struct{ from, to time.Duration }
	for name, c := range map[string]struct {
		a, b  minutes
		by    string
		until time.Duration
	}{
		"same start":      {minutes{-1, 5}, minutes{-1, 3}, "a", 5},
		"earlier start":   {minutes{-1, 5}, minutes{-2, 3}, "b", 5},
		"without a break": {minutes{3, 5}, minutes{-1, 3}, "b", 5},
		"after a break":   {minutes{4, 5}, minutes{-1, 3}, "b", 3},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f := start(t, "n1")
				now := time.Now()
				for name, w := range map[string]minutes{"a": c.a, "b": c.b} {
					f.announce(name, check.NoticeSpec{StartTime: now.Add(w.from * time.Minute), EndTime: now.Add(w.to * time.Minute)})
				}
				f.announce("endless", check.NoticeSpec{Type: check.NoticeIncident})
				f.apply(inTeam)
				f.wantPausedBy(c.by, now.Add(c.until*time.Minute))
				f.Do(func(_ *verdict.Table, now time.Time) {
					if f.calendar.due(now) {
						t.Error("a window without an end keeps the calendar due")
					}
				})
			})
		})
	}
}

func TestAPauseRecursOnlyIfNothingButASchedulePausesTheCheck(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "a")
		want := func(recurs bool) {
			t.Helper()
			f.sleep(time.Second)
			if _, chk := f.Target(verdict.TargetID{Check: shop}); chk.PauseRecurs() != recurs || !chk.PausedUntil().After(time.Now()) {
				t.Errorf("the check has the annotations %v", chk.Annotations)
			}
		}
		f.apply(inTeam)
		f.announce("hourly", check.NoticeSpec{Schedule: "0 * * * *", Duration: 30 * time.Minute})
		want(true)
		f.announce("once", check.NoticeSpec{EndTime: time.Now().Add(time.Minute)})
		want(false)
		f.sleep(time.Minute)
		want(true)
		f.apply(func(c *check.Check) {
			inTeam(c)
			c.Annotations = map[string]string{spec.AnnotationPauseUntil: time.Now().Add(time.Minute).Format(time.RFC3339)}
		})
		want(false)
	})
}
