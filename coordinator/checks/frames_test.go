package checks

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

func (f *fixture) points(url string) (points []spec.CheckPoint) {
	f.Do(func(table *verdict.Table, now time.Time) {
		points, _ = table.Points(verdict.TargetID{Check: shop, URL: url}, time.Time{}, now, 0)
	})
	return points
}

func TestAnOrderlyStopAndAnEditWithoutALeaderLoseNoLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const edited = "http://10.0.0.1/health"
		f := start(t, "n1")
		f.apply()
		f.sleep(5*time.Minute + 10*time.Second)
		want := f.points(shopURL)
		f.Save(t.Context())
		f.stop()
		f.put(shopKey, newCheck(func(c *spec.Check) { c.Spec.Targets = []string{edited} }))
		f.startCoordinator()
		if got := f.points(edited); len(got) != 2 || got[0] != want[0] || got[1].Attempts != want[1].Attempts {
			t.Errorf("got %+v, want %+v", got, want)
		}
	})
}

func TestAURLThatIsAddedAgainStartsWithoutHistory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const edited = "http://10.0.0.1/health"
		f := start(t, "n1")
		f.apply()
		for range 4 { // the record of a flapping target is deleted late
			f.fail(true)
			f.fail(false)
		}
		before := f.points(shopURL)[0].Attempts
		f.apply(func(c *spec.Check) { c.Spec.Targets = []string{edited} })
		f.apply(func(c *spec.Check) { c.Spec.Targets = []string{edited, shopURL} })
		if again := f.Targets(shop)[0]; f.points(edited)[0].Attempts < before || f.points(shopURL)[0].FailedRatio > 0 || *again.Uptime < 1 {
			t.Errorf("got %+v, and for the URL that is back %+v and %+v", f.points(edited), f.points(shopURL), again)
		}
	})
}

// noRoomForFrames is a store that is more than 80% full.
type noRoomForFrames struct {
	store.Store
	refused int
}

func (s *noRoomForFrames) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	for _, write := range txn.Then {
		if write.Key.Family == store.CheckSeries {
			s.refused++
			return 0, store.ErrFull
		}
	}
	return s.Store.Commit(ctx, txn)
}

func TestAFullStoreSkipsFramesAndStillGetsVerdicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply()
		full := &noRoomForFrames{Store: f.deps.Store}
		f.deps.Store = full
		f.sleep(5 * time.Minute)
		f.fail(true)
		f.want(spec.CheckDown)
		if _, warnings := f.HistoryStatus(); len(warnings) != 1 || full.refused != 1 {
			t.Errorf("got the warnings %q after %d refused writes", warnings, full.refused)
		}
		f.deps.Store = full.Store
		f.sleep(5 * time.Minute)
		if _, warnings := f.HistoryStatus(); warnings != nil || f.cache.View().Len(store.CheckSeries) != 1 {
			t.Errorf("with room again: got the warnings %q", warnings)
		}
	})
}
