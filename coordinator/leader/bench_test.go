package leader

import (
	"context"
	"fmt"
	"log/slog"
	"net/netip"
	"strconv"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/failover"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
)

// BenchmarkPass measures one pass of the leader loop over 5,000 nodes, 150,000 pods and 500
// Deployments. It has two cases: nothing has changed, or one pod status has changed.
func BenchmarkPass(b *testing.B) {
	const nodes, pods, deployments = 5000, 150_000, 500
	log := slog.New(slog.DiscardHandler)
	w := &world{store: memory.New(), start: time.Now(), dead: map[string]time.Duration{}, guard: map[string]failover.GuardResult{}}
	defer w.store.Close()
	w.cache = store.NewCache(w.store, log)
	ctx, cancel := context.WithCancel(b.Context())
	done := make(chan error, 1)
	go func() { done <- w.cache.Run(ctx) }()
	defer func() {
		cancel()
		<-done
	}()
	var writes []store.Write
	put := func(k store.Key, v store.Value) {
		writes = append(writes, store.Write{Key: k, Value: v})
		if len(writes) == 100 {
			if _, err := w.store.Commit(ctx, store.Txn{Then: writes}); err != nil {
				b.Fatal(err)
			}
			writes = nil
		}
	}
	settle := func() {
		rev, err := w.store.Commit(ctx, store.Txn{Then: writes})
		writes = nil
		if err != nil || w.cache.Wait(ctx, rev) != nil {
			b.Fatal(err)
		}
	}
	for i := range nodes {
		name := fmt.Sprint("n", i)
		put(store.Key{Family: store.NodeInfo, Name: name}, &spec.NodeInfo{MaxPods: 100, Images: "ignore"})
		put(store.Key{Family: store.NodeStatus, Name: name}, &spec.NodeStatus{Verdict: spec.VerdictReady})
		put(store.Key{Family: store.NodeLeases, Name: name}, &spec.NodeLease{
			State: spec.LeaseOpen, Grantor: "me", Session: 1, TTL: 5 * time.Second,
		})
	}
	for i := range deployments {
		d := &spec.Deployment{Meta: spec.Meta{Namespace: "default", Name: fmt.Sprint("d", i), UID: fmt.Sprint("d", i), Generation: 1}}
		d.Spec.Replicas = pods / deployments
		d.Spec.Template.Spec.Containers = []spec.Container{{Name: "c", Command: []string{"x"}}}
		spec.DefaultDeployment(d)
		put(store.Key{Family: store.Deployments, Namespace: "default", Name: d.Name}, d)
	}
	settle()
	n := 0
	l := New(Config{AgentGrace: 5 * time.Second, PodCIDR: netip.MustParsePrefix("10.77.0.0/16"), Now: w.now}, Deps{
		Store: w.store, Cache: w.cache, Fleet: fleet.NewSharedIndex(w.cache), Leases: w, Events: w, Metrics: w, Traces: w, Log: log,
		Member: func(string) string { return "" }, Suffix: func() string {
			n++
			return strconv.Itoa(n)
		},
		IsLocal: func(string) bool { return false }, TestPaths: w.testPaths,
	})
	t := l.newLoop(ctx)
	began := time.Now()
	for passes := 1; w.cache.View().Len(store.Bindings) < pods; passes++ {
		before := w.cache.View().Revision()
		t.pass(true)
		b.Logf("pass %d: %v, %d pods, %d bound", passes, time.Since(began), w.cache.View().Len(store.Pods), w.cache.View().Len(store.Bindings))
		for w.cache.View().Revision() == before {
			time.Sleep(time.Millisecond)
		}
	}
	status := spec.PodStatus{Phase: spec.PhaseRunning, Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}}}
	for rec := range w.cache.View().All(store.Bindings) {
		name := spec.ObjectName{Namespace: rec.Key.Namespace, Name: rec.Key.Name}
		put(store.StatusKey(name), &spec.ReportedStatus{UID: rec.Value.(*spec.Binding).UID, Epoch: rec.Revision, Status: status})
	}
	for t.reconciled == nil || t.reconciled != w.cache.View() {
		put(store.Key{Family: store.Nodes, Name: "n2"}, &spec.Node{Meta: spec.Meta{Name: "n2"}})
		settle()
		t.pass(true)
		time.Sleep(10 * time.Millisecond)
	}
	b.Run("calm", func(b *testing.B) {
		for b.Loop() {
			t.reconciled, t.due = w.cache.View(), w.now()+time.Hour
			t.pass(false)
		}
	})
	b.Run("change", func(b *testing.B) {
		h := t.index.Pods[7].Reported
		for b.Loop() {
			put(store.StatusKey(t.index.Pods[7].Key()), h)
			settle()
			t.pass(true)
		}
	})
}
