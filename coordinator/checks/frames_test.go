package checks

import (
	"context"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
)

func (f *fixture) points(url string) (points []check.Point) {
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
		f.put(shopKey, newCheck(func(c *check.Check) { c.Spec.Targets = []string{edited} }))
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
		f.apply(func(c *check.Check) { c.Spec.Targets = []string{edited} })
		f.apply(func(c *check.Check) { c.Spec.Targets = []string{edited, shopURL} })
		if again := f.Targets(shop)[0]; f.points(edited)[0].Attempts < before || f.points(shopURL)[0].FailedRatio > 0 || *again.Uptime < 1 {
			t.Errorf("got %+v, and for the URL that is back %+v and %+v", f.points(edited), f.points(shopURL), again)
		}
	})
}

// frameQuota is a store that can be more than 80% full.
type frameQuota struct {
	store.Store
	full    atomic.Bool
	refused atomic.Int32
}

func (s *frameQuota) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	for _, write := range txn.Then {
		if write.Key.Family == store.CheckSeries && s.full.Load() {
			s.refused.Add(1)
			return 0, store.ErrFull
		}
	}
	return s.Store.Commit(ctx, txn)
}

func TestAFullStoreSkipsFramesAndStillGetsVerdicts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply()
		f.quota.full.Store(true)
		f.sleep(5 * time.Minute)
		f.fail(true)
		f.want(check.Down)
		if _, warnings := f.HistoryStatus(); len(warnings) != 1 || f.quota.refused.Load() != 1 {
			t.Errorf("got the warnings %q after %d refused writes", warnings, f.quota.refused.Load())
		}
		f.quota.full.Store(false)
		f.sleep(5 * time.Minute)
		if _, warnings := f.HistoryStatus(); warnings != nil || f.cache.View().Len(store.CheckSeries) != 1 {
			t.Errorf("with room again: got the warnings %q", warnings)
		}
	})
}
