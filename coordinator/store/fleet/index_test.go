package fleet

import (
	"fmt"
	"maps"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestIncrementalUpdatesEqualARebuild(t *testing.T) {
	rapid.Check(t, func(r *rapid.T) {
		w := newFixture(t)
		var s Index
		if s.Update(w.cache.View()) {
			r.Fatal("an empty store counts as changed")
		}
		// Sometimes add unrelated pods. Update changes ByNode and ByOwner incrementally only if
		// most pods are unchanged.
		for i := range rapid.SampledFrom([]int{0, 40}).Draw(r, "others") {
			other := spec.Meta{
				Namespace: []string{"a", "b", "c"}[i%3], Name: fmt.Sprint("w", i), UID: fmt.Sprint(i), Owner: &spec.OwnerRef{UID: "d1"},
			}
			w.put(store.PodKey(other.Key()), &spec.Pod{Meta: other, Spec: &spec.PodSpec{}})
		}
		names := rapid.SampledFrom([]spec.ObjectName{{Namespace: "a", Name: "x"}, {Namespace: "a", Name: "y"}, {Namespace: "b", Name: "x"}})
		nodes, owners := rapid.SampledFrom([]string{"n1", "n2", "n3"}), rapid.SampledFrom([]string{"d1", "d2"})
		for range rapid.IntRange(1, 15).Draw(r, "looks") {
			before := w.cache.View()
			for range rapid.IntRange(0, 4).Draw(r, "changes") {
				name, node := names.Draw(r, "pod"), nodes.Draw(r, "node")
				uid := fmt.Sprint("uid-", rapid.IntRange(0, 1).Draw(r, "uid"))
				_, epoch, _ := store.Get[*spec.Binding](w.cache.View(), store.BindingKey(name))
				pod := &spec.Pod{
					Meta: spec.Meta{Namespace: name.Namespace, Name: name.Name, UID: uid, Owner: &spec.OwnerRef{UID: owners.Draw(r, "owner")}},
					Spec: &spec.PodSpec{},
				}
				if rapid.Bool().Draw(r, "deleted") {
					pod.DeleteTime = time.Unix(1, 0)
				}
				reported := &spec.ReportedStatus{UID: uid, Epoch: epoch, Stopped: rapid.Bool().Draw(r, "stopped")}
				put := rapid.SampledFrom([]store.Write{
					{Key: store.PodKey(name), Value: pod}, {Key: store.PodKey(name)},
					{Key: store.BindingKey(name), Value: &spec.Binding{UID: uid, Node: node}}, {Key: store.BindingKey(name)},
					{Key: store.OldBindingKey(name, 7), Value: &spec.Binding{UID: uid, Node: node, Owner: pod.Owner.UID}},
					{Key: store.OldBindingKey(name, 7)},
					{Key: store.StopKey(name), Value: &spec.Stop{Epoch: epoch}}, {Key: store.StatusKey(name), Value: reported},
					{Key: store.Key{Family: store.Nodes, Name: node}, Value: &spec.Node{Meta: spec.Meta{Name: node}}}, {
						Key: store.Key{Family: store.Nodes, Name: node},
					},
					{Key: store.Key{Family: store.NodeInfo, Name: node}, Value: &spec.NodeInfo{}}, {Key: store.Key{Family: store.NodeInfo, Name: node}},
					{Key: store.Key{Family: store.NodeStatus, Name: node}, Value: &spec.NodeStatus{PodsNotReady: true}},
					{Key: store.Key{Family: store.NodeLeases, Name: node}, Value: &spec.NodeLease{}},
				}).Draw(r, "write")
				w.put(put.Key, put.Value)
			}
			v := w.cache.View()
			wasPods, wasNodes := allPods(before), Nodes(before)
			pods, all := allPods(v), Nodes(v)
			changed := s.Update(v)
			if want := !reflect.DeepEqual(pods, wasPods) || !reflect.DeepEqual(all, wasNodes); want && !changed {
				r.Fatal("Update did not report a change")
			}
			if seen := values(s.Pods); !reflect.DeepEqual(seen, pods) {
				r.Fatalf("seen:\n%+v\nthere:\n%+v", seen, pods)
			}
			if seen := values(s.Nodes); !reflect.DeepEqual(seen, all) {
				r.Fatalf("seen:\n%+v\nthere:\n%+v", seen, all)
			}
			on, list := map[string][]*Pod{}, map[string][]*Pod{}
			for i := range pods {
				if n := pods[i].Node(); n != "" {
					on[n] = append(on[n], &pods[i])
				}
				list[pods[i].Owner.UID] = append(list[pods[i].Owner.UID], &pods[i])
			}
			for node, pods := range s.ByNode {
				for _, p := range pods {
					if s.Pod(p.Key()) != p {
						r.Fatalf("%s on %s points to a stale pod", p.Key(), node)
					}
				}
			}
			if !reflect.DeepEqual(s.ByNode, on) || !reflect.DeepEqual(s.ByOwner, list) {
				r.Fatalf("on nodes %v, of owners %v, want %v and %v", s.ByNode, s.ByOwner, on, list)
			}
			var fresh Index
			fresh.Update(v)
			if !reflect.DeepEqual(s.OldBindings, fresh.OldBindings) || !reflect.DeepEqual(s.oldByOwner, fresh.oldByOwner) {
				r.Fatalf("old bindings %v, of owners %v, want %v and %v", s.OldBindings, s.oldByOwner, fresh.OldBindings, fresh.oldByOwner)
			}
			for _, uid := range []string{"d1", "d2"} {
				if was, current := podsWithStatus(before, uid), podsWithStatus(v, uid); !reflect.DeepEqual(was, current) && !s.DirtyOwners[uid] {
					r.Fatalf("%s is not marked dirty: from %+v to %+v", uid, was, current)
				}
			}
			for _, node := range []string{"n1", "n2", "n3"} {
				if was, current := nodeWithPods(before, node), nodeWithPods(v, node); !reflect.DeepEqual(was, current) && !s.DirtyNodes[node] {
					r.Fatalf("%s is not marked dirty: from %+v to %+v", node, was, current)
				}
			}
			evacuating := map[string]string{}
			if rapid.Bool().Draw(r, "leave") {
				evacuating["n1"] = "lost"
			}
			unsettled := s.PodsToReconcile(evacuating)
			if !slices.IsSortedFunc(unsettled, func(a, b *Pod) int { return a.Key().Compare(b.Key()) }) {
				r.Fatalf("out of order: %+v", values(unsettled))
			}
			for _, p := range s.Pods {
				if (p.Binding == nil || p.Deleting() || p.Stopped() || evacuating[p.Node()] != "") && !slices.Contains(unsettled, p) {
					r.Fatalf("pod %s is missing from the unsettled pods", p.Key())
				}
			}
			for _, p := range unsettled {
				if s.Pod(p.Key()) != p {
					r.Fatalf("unsettled pod %s is not in the index", p.Key())
				}
			}
			for i := range pods {
				if got := s.Pod(pods[i].Key()); got == nil || !reflect.DeepEqual(*got, pods[i]) {
					r.Fatalf("pod %s is %+v, want %+v", pods[i].Key(), got, pods[i])
				}
			}
			if got := s.Pod(spec.ObjectName{Namespace: "a", Name: "z"}); got != nil {
				r.Fatalf("lookup of a missing pod returned %+v", got)
			}
			states, phases := s.CountPods()
			rebuilt := &Index{}
			rebuilt.Update(v)
			if wantStates, wantPhases := rebuilt.CountPods(); !maps.Equal(states, wantStates) || !maps.Equal(phases, wantPhases) {
				r.Fatalf("counted %v and %v, want %v and %v", states, phases, wantStates, wantPhases)
			}
			clear(s.DirtyOwners)
			s.ClearDirtyNodes()
			if s.Update(v) {
				r.Fatal("Update reported a change for the same view")
			}
		}
	})
}

// values dereferences each pointer.
func values[T any](all []*T) (out []T) {
	for _, p := range all {
		out = append(out, *p)
	}
	return out
}

// podsWithStatus returns an owner's pods and their statuses.
func podsWithStatus(v *store.View, uid string) (all []any) {
	for _, p := range allPods(v) {
		if p.Owner.UID == uid {
			all = append(all, p, PodStatus(v, &p))
		}
	}
	return all
}

// nodeWithPods returns a node and the pods that are bound to it.
func nodeWithPods(v *store.View, node string) (all []any) {
	if n, ok := LookupNode(v, node); ok {
		n.Lease, n.LeaseRevision, n.Revision = nil, 0, 0 // a lease does not make a node dirty
		all = append(all, n)
	}
	for _, p := range allPods(v) {
		if p.Node() == node {
			all = append(all, p)
		}
	}
	return all
}

// BenchmarkUpdate measures the cost of one changed pod in an index of 150,000 pods.
func BenchmarkUpdate(b *testing.B) {
	w := newFixture(b)
	var txn store.Txn
	name := func(i int) spec.ObjectName { return spec.ObjectName{Namespace: "default", Name: fmt.Sprint(i)} }
	for i := range 150_000 {
		txn.Then = append(txn.Then, store.Write{
			Key: store.PodKey(name(i)), Value: &spec.Pod{
				Meta: spec.Meta{Namespace: "default", Name: fmt.Sprint(i), UID: fmt.Sprint(i)},
				Spec: &spec.PodSpec{},
			},
		},
			store.Write{Key: store.BindingKey(name(i)), Value: &spec.Binding{UID: fmt.Sprint(i), Node: fmt.Sprint(i % 5000)}})
		if len(txn.Then) == 100 {
			if _, err := w.store.Commit(b.Context(), txn); err != nil {
				b.Fatal(err)
			}
			txn.Then = nil
		}
	}
	w.put(store.StatusKey(name(1)), &spec.ReportedStatus{UID: "1"})
	before := w.cache.View()
	w.put(store.StatusKey(name(1)), &spec.ReportedStatus{UID: "1"})
	after := w.cache.View()
	w.put(store.PodKey(name(-1)), &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "-1", UID: "-1"}, Spec: &spec.PodSpec{}})
	more := w.cache.View()
	w.put(store.PodKey(name(-1)), nil)
	less := w.cache.View()
	var s Index
	s.Update(before)
	b.Run("change", func(b *testing.B) {
		for b.Loop() {
			s.View = before
			s.Update(after)
		}
	})
	b.Run("add and remove", func(b *testing.B) {
		for b.Loop() {
			s.View = after
			s.Update(more)
			s.Update(less)
		}
	})
	b.Run("nothing", func(b *testing.B) {
		for b.Loop() {
			s.Update(after)
		}
	})
	b.Run("all", func(b *testing.B) {
		for b.Loop() {
			allPods(after)
		}
	})
}

// A list of claims updates the index once for each claim, so a scan of all directories each time
// would take quadratic time.
func TestUnrecordedDirectoriesAreScannedOnlyAfterAChange(t *testing.T) {
	w := newFixture(t)
	var s Index
	mustFindOn := func(want string) {
		t.Helper()
		s.Update(w.cache.View())
		if got := s.Unrecorded("u").Node; got != want {
			t.Errorf("the directory is on %q, want %q", got, want)
		}
	}
	mustFindOn("")
	w.put(store.Key{Family: store.NodeInfo, Name: "n"}, &spec.NodeInfo{Volumes: map[string]string{"u": "default/data"}})
	mustFindOn("n")
	w.put(store.Key{Family: store.NodeLeases, Name: "n"}, &spec.NodeLease{})
	s.Update(w.cache.View())
	if s.unrecorded == nil {
		t.Error("a lease has discarded the result")
	}
	w.put(store.VolumeKey("u"), &spec.PersistentVolume{Node: "n"})
	mustFindOn("")
}

// allPods returns all pods, sorted by namespace and name.
func allPods(v *store.View) []Pod {
	var pods []Pod
	for rec := range v.All(store.Pods) {
		pod := rec.Value.(*spec.Pod)
		pods = append(pods, join(v, pod.Key(), pod, rec.Revision))
	}
	slices.SortFunc(pods, func(a, b Pod) int { return a.Key().Compare(b.Key()) })
	return pods
}
