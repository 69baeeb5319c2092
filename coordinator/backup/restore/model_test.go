package restore

import (
	"context"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
)

// instance is one run of the simulated pod on a node. Each instance has its own epoch.
type instance struct {
	deadline int
	stopped  bool
}

// history models one fenced pod on two nodes. As with the real fence, a new epoch starts only after
// the previous one has stopped or its deadline has passed.
type history struct {
	now   int
	node  int
	epoch int64
	local [2]map[int64]*instance
	moves int
}

const modelTTL = 10

func (h *history) step(t *rapid.T) {
	h.now += rapid.IntRange(0, 4).Draw(t, "time")
	at := h.local[h.node][h.epoch]
	switch rapid.SampledFrom([]string{"renew", "renew", "stop", "move", "forget", "nothing"}).Draw(t, "step") {
	case "renew":
		if at == nil {
			at = &instance{}
			h.local[h.node][h.epoch] = at
		}
		if !at.stopped {
			at.deadline = h.now + modelTTL
		}
	case "stop":
		if at != nil {
			at.stopped = true
		}
	case "move":
		if at != nil && !at.stopped && at.deadline >= h.now {
			return
		}
		h.epoch += rapid.Int64Range(1, 5).Draw(t, "writes")
		h.node = rapid.IntRange(0, 1).Draw(t, "to")
		h.moves++
	case "forget": // agents discard stopped instances that are no longer assigned
		for _, local := range h.local {
			for e, i := range local {
				if i.stopped && e != h.epoch {
					delete(local, e)
				}
			}
		}
	}
}

func TestOnlyNewestEpochOfFencedPodSurvivesRestore(t *testing.T) {
	nodes := [2]string{"n0", "n1"}
	confirmedCount, moved := 0, 0
	scenario := func(t *rapid.T) {
		h := &history{epoch: rapid.Int64Range(2, 50).Draw(t, "first"), local: [2]map[int64]*instance{{}, {}}}
		for range rapid.IntRange(0, 10).Draw(t, "before") {
			h.step(t)
		}
		node, epoch := h.node, h.epoch // the binding at the time of the snapshot
		for range rapid.IntRange(0, 25).Draw(t, "after") {
			h.step(t)
		}
		newest := h.epoch

		db := memory.New()
		defer db.Close()
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		put := func(k store.Key, v store.Value) int64 {
			rev, err := db.Commit(ctx, store.Txn{Then: []store.Write{{Key: k, Value: v}}})
			if err != nil {
				t.Fatal(err)
			}
			return rev
		}
		// The binding must get the same revision as in the snapshot. Advance the store to just
		// before that revision by rewriting the pod.
		name := spec.ObjectName{Namespace: "default", Name: "db"}
		for put(store.PodKey(name), &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "db", UID: "u"}, Spec: &spec.PodSpec{}}) < epoch-1 {
		}
		if got := put(store.BindingKey(name), &spec.Binding{UID: "u", Node: nodes[node], Class: spec.Fenced}); got != epoch {
			t.Fatalf("the model's binding has epoch %d, want %d", got, epoch)
		}
		value := store.EncodeJSON(State{Generation: BaseRevision(epoch, time.Time{}, time.Time{}), Pending: true})
		rev := put(Key, value)
		cache := store.NewCache(db, quiet)
		go func() { _ = cache.Run(ctx) }()
		if err := cache.Wait(ctx, rev); err != nil {
			t.Fatal(err)
		}
		v, now := cache.View(), time.Duration(0)
		w, err := New(v, modelTTL*time.Second, func() time.Duration { return now })
		if err != nil {
			t.Fatal(err)
		}
		p := fleettest.Pods(v)[0]
		for range rapid.IntRange(0, 3).Draw(t, "joins") {
			h.now += rapid.IntRange(0, 6).Draw(t, "late")
			n := rapid.IntRange(0, 1).Draw(t, "who")
			var all []spec.LocalPod
			for e, i := range h.local[n] {
				all = append(all, spec.LocalPod{UID: "u", Epoch: e, Live: !i.stopped && i.deadline > h.now})
			}
			w.ReportLocalPods(v, nodes[n], all)
			if w.MayAssign(v, &p) && epoch != newest {
				t.Fatalf("epoch %d may run on %s although epoch %d exists", epoch, nodes[node], newest)
			}
		}
		if len(w.Rewrites(v, []*fleet.Pod{&p})) != 0 {
			t.Fatal("a fenced binding is written again before all leases are over")
		}
		now = w.until
		rewritten := len(w.Rewrites(v, []*fleet.Pod{&p})) == 1
		switch {
		case rewritten && w.MayAssign(v, &p):
			t.Fatal("a confirmed binding is rewritten although no node has a later epoch")
		case !rewritten && epoch != newest:
			t.Fatalf("the binding keeps epoch %d although epoch %d exists", epoch, newest)
		case !rewritten:
			confirmedCount++
		case h.moves > 0:
			moved++
		}
	}
	for range 100 { // repeat until the random scenarios cover both a binding that is kept and one that is rewritten after a move
		rapid.Check(t, scenario)
		if confirmedCount > 0 && moved > 0 {
			break
		}
	}
	if confirmedCount == 0 || moved == 0 {
		t.Errorf("the model lacks coverage: %d bindings were confirmed, %d were rewritten after moves", confirmedCount, moved)
	}
}
