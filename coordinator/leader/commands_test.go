package leader

import (
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestAnEvictedPodIsStoppedInOneTransactionWithItsBudgetAndStartsElsewhere(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.pod("web", spec.Fenced)
		w.reportReady("web", false)
		p := w.getPod("web")
		if why := w.leader.ExplainMove(p); why != "" {
			t.Fatalf("fits nowhere else: %s", why)
		}
		key := store.Key{Family: store.BudgetStates, Namespace: "default", Name: "b"}
		state := func(n int64) store.Write { return store.Write{Key: key, Value: &spec.BudgetState{Evictions: n}} }
		err := w.leader.Evict(w.t.Context(), p, store.Txn{If: []store.Cond{{Key: key, Revision: 1}}, Then: []store.Write{state(1)}})
		if !errors.Is(err, store.ErrConflict) || w.getPod("web").Stop != nil {
			t.Fatalf("eviction with a stale budget state: %v, stop %v", err, w.getPod("web").Stop)
		}
		if err := w.leader.Evict(w.t.Context(), p, store.Txn{If: []store.Cond{{Key: key}}, Then: []store.Write{state(1)}}); err != nil {
			t.Fatal(err)
		}
		if got := w.getPod("web").Stop; got == nil || got.Reason != "drain" || w.cache.View().Lookup(key) == nil {
			t.Fatalf("stop %v, state %v", got, w.cache.View().Lookup(key))
		}
		time.Sleep(20 * time.Second)
		w.reportReady("web", true)
		time.Sleep(time.Second)
		if got := w.getPod("web"); got.Node() == p.Node() || got.Node() == "" {
			t.Errorf("on %q, was on %s", got.Node(), p.Node())
		}
	})
}

func TestMovedPodAvoidsItsNodeAfterASlowStop(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.pod("web", spec.Fenced)
		w.reportReady("web", false)
		p := w.getPod("web")
		if err := w.leader.Move(w.t.Context(), p.Key(), false); err != nil {
			t.Fatal(err)
		}
		time.Sleep(avoidFor + time.Second)
		w.reportReady("web", true)
		time.Sleep(time.Second)
		if got := w.getPod("web").Node(); got != "" {
			t.Errorf("back on %s immediately after it stopped there", got)
		}
		time.Sleep(avoidFor)
		if got := w.getPod("web").Node(); got != p.Node() {
			t.Errorf("on %q, want it back on the only node", got)
		}
	})
}

func TestExplainMoveReportsThatNoOtherNodeFits(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.pod("web", spec.Fast)
		if why := w.leader.ExplainMove(w.getPod("web")); why == "" {
			t.Error("ExplainMove found a target although there is no other node")
		}
	})
}
