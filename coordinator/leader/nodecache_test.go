package leader

import (
	"log/slog"
	"reflect"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestNodeCacheMatchesFullRebuild(t *testing.T) {
	kv := memory.New()
	cache := store.NewCache(kv, slog.New(slog.DiscardHandler))
	done := make(chan error, 1)
	go func() { done <- cache.Run(t.Context()) }()
	t.Cleanup(func() {
		_ = kv.Close()
		<-done
	})
	<-cache.Ready()
	rapid.Check(t, func(r *rapid.T) {
		var index fleet.Index
		var kept, ended nodeCache
		name := rapid.Custom(func(r *rapid.T) spec.ObjectName {
			return spec.ObjectName{Namespace: "default", Name: rapid.SampledFrom([]string{"x", "y", "z"}).Draw(r, "pod")}
		})
		nodes := rapid.SampledFrom([]string{"n1", "n2"})
		for range rapid.IntRange(1, 12).Draw(r, "looks") {
			var revision int64
			for range rapid.IntRange(0, 4).Draw(r, "changes") {
				pod, node := name.Draw(r, "of"), nodes.Draw(r, "on")
				_, epoch, _ := store.Get[*spec.Binding](cache.View(), store.BindingKey(pod))
				meta := spec.Meta{Namespace: pod.Namespace, Name: pod.Name, UID: "uid"}
				owner := spec.Meta{Namespace: pod.Namespace, Name: pod.Name, UID: "uid", Owner: &spec.OwnerRef{UID: "owner"}}
				info := store.Key{Family: store.NodeInfo, Name: node}
				write := rapid.SampledFrom([]store.Write{
					{Key: store.PodKey(pod), Value: &spec.Pod{Meta: meta, Spec: &spec.PodSpec{}}},
					{Key: store.PodKey(pod), Value: &spec.Pod{Meta: owner, Spec: &spec.PodSpec{}}}, {Key: store.PodKey(pod)},
					{Key: store.BindingKey(pod), Value: &spec.Binding{UID: "uid", Node: node}}, {Key: store.BindingKey(pod)},
					{Key: store.StatusKey(pod), Value: &spec.ReportedStatus{UID: "uid", Epoch: epoch, Status: spec.PodStatus{Phase: spec.PhaseSucceeded}}},
					{Key: store.StatusKey(pod), Value: &spec.ReportedStatus{UID: "uid", Epoch: epoch, Status: spec.PodStatus{Phase: spec.PhaseRunning}}},
					{
						Key: store.Key{Family: store.Nodes, Name: node}, Value: &spec.Node{
							Meta: spec.Meta{Name: node, Labels: map[string]string{"a": "b"}}, Unschedulable: true,
						},
					},
					{Key: store.Key{Family: store.Nodes, Name: node}}, {Key: info, Value: &spec.NodeInfo{MaxPods: 7}}, {Key: info},
					{Key: store.Key{Family: store.NodeStatus, Name: node}, Value: &spec.NodeStatus{Verdict: spec.VerdictReady}},
				}).Draw(r, "write")
				rev, err := kv.Commit(t.Context(), store.Txn{Then: []store.Write{write}})
				if err != nil {
					r.Fatal(err)
				}
				revision = rev
			}
			if err := cache.Wait(t.Context(), revision); err != nil {
				r.Fatal(err)
			}
			leave := rapid.SliceOfNDistinct(name, 0, 2, rapid.ID).Draw(r, "leave")
			index.Update(cache.View())
			// A coordinator that leads again has a new cache, but its shared index is still that of
			// its last term.
			if rapid.Bool().Draw(r, "new term") {
				ended = kept
				kept = nodeCache{}
			}
			if rapid.Bool().Draw(r, "late request of the ended term") {
				ended.nodes(&index, nil)
			}
			got := kept.nodes(&index, leave)
			var fresh fleet.Index
			fresh.Update(cache.View())
			if want := (&nodeCache{}).nodes(&fresh, leave); !reflect.DeepEqual(got, want) {
				r.Fatalf("kept:\n%+v\nfresh:\n%+v", got, want)
			}
			onNodes := 0
			for _, p := range fresh.Pods {
				n, _ := fleet.LookupNode(cache.View(), p.Node())
				if h := p.Current(); n.Info != nil && (h == nil || h.Status.Phase == spec.PhaseRunning) && !slices.Contains(leave, p.Key()) {
					onNodes++
				}
			}
			for _, n := range got {
				onNodes -= len(n.Bound)
			}
			if onNodes != 0 {
				r.Fatalf("the number of bound pods differs from the node cache by %d", onNodes)
			}
		}
	})
}
