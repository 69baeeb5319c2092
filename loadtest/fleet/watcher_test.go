package fleet

import (
	"testing"
	"testing/synctest"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/loadtest/harness"
)

func TestUndeliveredChangeCountsWithItsAge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		w := &watcher{took: harness.NewHistogram(3), recent: harness.NewHistogram(3), sent: map[probeKey]sentChange{}}
		for range 99 {
			harness.Record(w.took, int64(time.Millisecond))
		}
		w.sent[probeKey{"late", musterv1.ProbeKind_PROBE_KIND_LIVENESS}] = sentChange{at: time.Now()}
		time.Sleep(time.Second)
		w.sent[probeKey{"new", musterv1.ProbeKind_PROBE_KIND_LIVENESS}] = sentChange{at: time.Now()}
		got := w.times()
		if most := got.Curve[len(got.Curve)-1].Latency; got.N != 100 || most < 999 || most > 1001 {
			t.Errorf("%d changes, the longest took %v ms; want 100 and 1000", got.N, most)
		}
	})
}
