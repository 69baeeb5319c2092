package checks

import (
	"encoding/json"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/clock/clocktest"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

var shopID = verdict.TargetID{Check: shop, URL: shopURL}

// leadOn replaces the leader by one whose wall clock is ahead of the true time. The followers have
// measured that.
func (f *fixture) leadOn(ahead time.Duration) *clocktest.Machine {
	f.stop()
	synctest.Wait()
	machine := clocktest.Boot(ahead)
	f.termClock = clock.New(machine.Source(), ahead)
	f.lastLeader = time.Now()
	f.startCoordinator()
	for name := range f.agents {
		f.connect(name, nil)
	}
	return machine
}

// forEachClockChange runs a test with functions that each change the leader's clock twice, by a
// step or by a takeover.
func forEachClockChange(t *testing.T, run func(t *testing.T, change func(*fixture) (first, second func()))) {
	for _, by := range [][2]time.Duration{{time.Hour, -time.Hour}, {-time.Hour, time.Hour}, {90 * time.Second, 0}, {-90 * time.Second, 0}} {
		t.Run(fmt.Sprint("steps ", by), func(t *testing.T) {
			run(t, func(f *fixture) (first, second func()) {
				machine := f.leadOn(0)
				return func() { machine.Step(by[0]) }, func() { machine.Step(by[1]) }
			})
		})
		t.Run(fmt.Sprint("takeovers ", by), func(t *testing.T) {
			run(t, func(f *fixture) (first, second func()) {
				return func() { f.leadOn(by[0]) }, func() { f.leadOn(by[0] + by[1]) }
			})
		})
	}
}

func (f *fixture) storedGaps() (gaps []uptime.Gap) {
	if blob, _, ok := store.Get[*spec.Blob](f.cache.View(), gapsKey); ok {
		json.Unmarshal(blob.Data, &gaps)
	}
	return gaps
}

// wantOutages fails unless the target's outages and its downtime have about these lengths.
func (f *fixture) wantOutages(want ...time.Duration) {
	f.t.Helper()
	f.Do(func(table *verdict.Table, now time.Time) {
		history := table.History(shopID, now)
		down := history.Measure(now.Add(-spec.Day), now).Down
		if len(history.Outages) != len(want) {
			f.t.Errorf("got %+v, want outages of %v", history.Outages, want)
			return
		}
		for i, outage := range history.Outages {
			down -= outage.Duration
			if (outage.Duration-want[i]).Abs() > 2*time.Second || outage.EndTime.Sub(outage.StartTime) != outage.Duration {
				f.t.Errorf("got %+v, want an outage of %v", outage, want[i])
			}
		}
		if down != 0 {
			f.t.Errorf("the downtime differs from the outages by %v", down)
		}
	})
}

func TestChangeOfTheClockIsNoGapAndChangesNoOutage(t *testing.T) {
	forEachClockChange(t, func(t *testing.T, change func(*fixture) (first, second func())) {
		synctest.Test(t, func(t *testing.T) {
			f := start(t, "n1")
			first, second := change(f)
			f.apply()
			f.fail(true)
			first()
			f.sleep(27 * time.Second)
			f.fail(false)
			second()
			f.sleep(10 * time.Second)
			f.fail(true)
			f.sleep(17 * time.Second)
			f.fail(false)
			f.wantOutages(30*time.Second, 20*time.Second)
			if gaps := f.storedGaps(); len(gaps) > 0 || len(f.stored().Transitions) > 6 {
				t.Errorf("gaps %v, transitions %+v", gaps, f.stored().Transitions)
			}
			f.Do(func(table *verdict.Table, now time.Time) {
				points, _ := table.Points(shopID, now.Add(-2*time.Hour), now, time.Minute)
				if len(points) != 1 || now.Sub(points[0].Time) > 2*time.Minute || points[0].Time.After(now) {
					t.Errorf("at %v, the latencies are %+v", now, points)
				}
			})
		})
	})
}

func TestChangeOfTheClockMovesNoDeadlineOfAJob(t *testing.T) {
	for _, settings := range []func(*check.Check){pushing(time.Minute, 20*time.Second, ""), pushing(0, 20*time.Second, "* * * * *")} {
		forEachClockChange(t, func(t *testing.T, change func(*fixture) (first, second func())) {
			testJob(t, settings, func(t *testing.T, f *jobFixture) {
				first, second := change(f.fixture)
				for _, between := range []func(){func() {}, first, func() {}, second, func() {}} {
					f.ping(succeeded)
					f.sleep(10 * time.Second)
					between()
					f.sleep(50 * time.Second)
				}
				f.ping(succeeded)
				if transitions := f.history().Transitions; len(transitions) != 2 || transitions[1].Verdict != check.Up {
					t.Errorf("a healthy job has had %+v", transitions)
				}
				f.sleep(2 * time.Minute)
				f.expect("Down Late")
			})
		})
	}
}

func (f *jobFixture) history() (history *check.TargetRecord) {
	f.Do(func(table *verdict.Table, now time.Time) { history = table.History(jobID, now) })
	return history
}

func TestSuspendIsAGapAlsoWithAStepDuringIt(t *testing.T) {
	for _, step := range []time.Duration{0, -time.Hour, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t)
			machine := f.leadOn(0)
			f.sleep(time.Minute)
			machine.Suspend(time.Hour)
			machine.Step(step)
			f.sleep(2 * time.Second)
			if gaps := f.storedGaps(); len(gaps) != 1 || gaps[0].To.Sub(gaps[0].From).Round(time.Minute) != time.Hour {
				t.Errorf("with a step of %v, the gaps are %v", step, gaps)
			}
		})
	}
}

func TestStoredGapInTheFutureHidesNoOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply()
		now := time.Now()
		past := uptime.Gap{From: now.Add(-2 * time.Hour), To: now.Add(-time.Hour)}
		data, _ := json.Marshal([]uptime.Gap{past, {From: now, To: now.Add(time.Hour), Unreported: true}})
		f.put(gapsKey, &spec.Blob{Data: data})
		f.leadOn(0)
		f.sleep(5 * time.Second)
		f.fail(true)
		f.sleep(17 * time.Second)
		f.fail(false)
		f.wantOutages(20 * time.Second)
		if gaps := f.storedGaps(); len(gaps) != 1 || !gaps[0].To.Equal(past.To) {
			t.Errorf("the gaps are %v", gaps)
		}
	})
}

func TestLossOfANodeKeepsItsAgeUnderLeadersWithOtherClocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.leadOn(time.Minute)
		f.sleep(time.Second)
		lost := time.Now()
		since := lost.Add(time.Minute)
		f.put(store.Key{Family: store.NodeStatus, Name: "n1"}, &spec.NodeStatus{Verdict: spec.VerdictLost, Since: since})
		for _, ahead := range []time.Duration{time.Hour, time.Hour, -time.Hour, 0} {
			f.leadOn(ahead)
			f.sleep(time.Second)
			f.Do(func(*verdict.Table, time.Time) {
				if got := f.clock.lostAt("n1", since); !got.Equal(lost) {
					t.Errorf("with a clock that is %v ahead, the loss is misdated by %v", ahead, got.Sub(lost))
				}
			})
			if stored := StoredClockOffset(f.cache.View()); stored != ahead {
				t.Errorf("the stored offset is %v, want %v", stored, ahead)
			}
		}
	})
}
