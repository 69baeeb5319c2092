package checks

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// inject applies a fault to all writes of the coordinator.
func (f *fixture) inject(fault storetest.Fault) {
	f.faults.On(func(storetest.Call) storetest.Fault { return fault })
}

// restartAfter replaces the coordinator. The agents don't reconnect.
func (f *fixture) restartAfter(downtime time.Duration) {
	f.stop()
	f.lastLeader = time.Now()
	f.sleep(downtime)
	f.startCoordinator()
	f.sleep(time.Second)
}

func manyTargets(n int) func(*check.Check) {
	return func(c *check.Check) {
		for i := range n - 1 {
			c.Spec.Targets = append(c.Spec.Targets, fmt.Sprint("http://10.0.0.1/", i))
		}
	}
}

func TestStoreCatchesUpAfterFailedAndSlowWrites(t *testing.T) {
	for _, fault := range []storetest.Fault{{Refuse: store.ErrFull}, {Unanswered: true}, {Delay: 5 * time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t, "n1")
			during := func(change func()) {
				f.inject(fault)
				change()
				f.sleep(time.Second)
				f.inject(storetest.Fault{})
				f.sleep(10 * time.Second)
			}
			during(func() {
				f.apply()
				f.fail(true)
			})
			f.want(check.Down)
			during(func() { f.restartAfter(time.Hour) })
			during(func() { f.put(shopKey, nil) })
			if gaps := f.cache.View().Lookup(gapsKey); gaps == nil || f.stored() != nil {
				t.Errorf("%+v: gaps %v, record %v", fault, gaps, f.stored())
			}
		})
	}
}

func TestFlushAndStopStoreAllTargetsEvenIfTheyFlap(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		f.apply(manyTargets(store.MaxOps + 1))
		wantAll := func(want check.Verdict) {
			t.Helper()
			synctest.Wait()
			for record := range store.AllOf[*check.TargetRecord](f.cache.View(), store.CheckStates) {
				if last := record.Transitions[len(record.Transitions)-1]; last.Verdict != want || time.Since(last.Time) > 3*time.Second {
					t.Fatalf("stored %+v, want %s", last, want)
				}
			}
			f.want(want)
		}
		for i := range 7 {
			f.fail(i%2 == 0)
		}
		f.Flush(t.Context())
		wantAll(check.Down)
		f.fail(false)
		f.stop()
		wantAll(check.Up)
	})
}

func TestAChangedURLKeepsItsHistoryEvenIfTheLeaderStopsBeforeItsWrite(t *testing.T) {
	for _, stops := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t, "n1")
			f.apply()
			f.fail(true)
			f.fail(false)
			edited := newCheck(func(c *check.Check) { c.Spec.Targets[0] += "health" })
			if stops {
				f.stop()
			}
			f.put(shopKey, edited)
			if stops {
				f.startCoordinator()
			}
			f.sleep(3 * time.Second)
			records := slices.Collect(store.AllOf[*check.TargetRecord](f.cache.View(), store.CheckStates))
			if len(records) != 1 || records[0].Target != edited.Spec.Targets[0] || len(records[0].Transitions) < 4 {
				t.Fatalf("stops is %t: stored %+v", stops, records)
			}
			if got := records[0].Transitions; got[1].Verdict != check.Down || !got[3].URLChanged {
				t.Errorf("stops is %t: stored %+v", stops, got)
			}
		})
	}
}

func TestARecordKeepsTheLatestPreviousURLsThatFit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		url := func(i int) string { return fmt.Sprintf("%s%0400d", shopURL, i) }
		for i := range 40 {
			f.apply(func(c *check.Check) { c.Spec.Targets[0] = url(i) })
		}
		record := slices.Collect(store.AllOf[*check.TargetRecord](f.cache.View(), store.CheckStates))[0]
		if size := wire.TargetRecordSize(record); size > maxRecordBytes || !strings.Contains(fmt.Sprint(record), url(30)) {
			t.Errorf("%d bytes: %+v", size, record)
		}
	})
}

func TestEachTargetHasItsOwnRecord(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t, "n1")
		names := []spec.ObjectName{shop, {Namespace: "other", Name: "shop"}, {Namespace: "default", Name: "shop.eu"}}
		for _, name := range names {
			check := newCheck(manyTargets(2))
			check.Meta = spec.Meta{Namespace: name.Namespace, Name: name.Name, UID: name.String()}
			f.put(store.Key{Family: store.Checks, Namespace: name.Namespace, Name: name.Name}, check)
		}
		f.fail(true)
		f.restartAfter(time.Second)
		for _, name := range names {
			owner := CheckOf(recordKey(verdict.TargetID{Check: name, URL: shopURL}))
			if got := verdict.Summarize(f.Targets(name)); got.Down != 2 || owner != name {
				t.Errorf("%s: got %+v, in the records of %s", name, got, owner)
			}
		}
		if n := f.cache.View().Len(store.CheckStates); n != 6 {
			t.Errorf("%d records, want 6", n)
		}
	})
}

func TestGapsAreLongDisjointRecentAndFew(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		want := func(n int) (gaps []uptime.Gap) {
			t.Helper()
			if blob, _, ok := store.Get[*spec.Blob](f.cache.View(), gapsKey); ok {
				json.Unmarshal(blob.Data, &gaps)
			}
			if len(gaps) != n {
				t.Fatalf("%d gaps, want %d", len(gaps), n)
			}
			return gaps
		}
		f.restartAfter(minGap - time.Second)
		want(0)
		f.restartAfter(minGap) // also without checks, because pods were not watched either
		f.apply()
		f.restartAfter(time.Hour)
		before := want(2)[1]
		f.stop()
		f.lastLeader = before.From.Add(time.Minute)
		f.startCoordinator()
		f.sleep(time.Second)
		if merged := want(2)[1]; !merged.From.Equal(before.From) || !merged.To.After(before.To) {
			t.Errorf("%v has become %v", before, merged)
		}
		for _, c := range []struct{ days, kept int }{{(check.KeptMonths + 1) * 31, maxGaps}, {(check.KeptMonths + 3) * 31, 1}} {
			end := time.Now().AddDate(0, 0, -c.days)
			data, _ := json.Marshal(slices.Repeat([]uptime.Gap{{From: end, To: end}}, maxGaps))
			f.put(gapsKey, &spec.Blob{Data: data})
			f.restartAfter(minGap)
			want(c.kept)
		}
	})
}

func TestStatusOfAnOutpostIsNotStoredAfterTheNodeHasChanged(t *testing.T) {
	for _, replacement := range []store.Value{nil, &spec.NodeInfo{}} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t)
			f.inject(storetest.Fault{Delay: 5 * time.Second})
			f.connect("outpost", &spec.NodeInfo{})
			f.sleep(time.Second)
			f.put(store.Key{Family: store.NodeInfo, Name: "outpost"}, replacement)
			f.sleep(time.Minute)
			if f.cache.View().Len(store.NodeStatus) != 0 {
				t.Errorf("the node %v has got the status of an outpost", replacement)
			}
		})
	}
}

func TestEachOfManyOutpostsGetsItsStatusOnceDespiteFailedWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := start(t)
		f.inject(storetest.Fault{Refuse: store.ErrFull})
		for i := range store.MaxOps + 1 {
			f.put(store.Key{Family: store.NodeInfo, Name: fmt.Sprint("outpost", i)}, &spec.NodeInfo{Outpost: true})
		}
		f.sleep(2 * outpostGrace)
		f.inject(storetest.Fault{})
		f.sleep(time.Second)
		before := f.cache.View()
		f.sleep(outpostGrace)
		if writes := f.cache.View().Revision() - before.Revision(); before.Len(store.NodeStatus) != store.MaxOps+1 || writes > 0 {
			t.Errorf("%d statuses, and then %d more writes", before.Len(store.NodeStatus), writes)
		}
	})
}
