package fleet

import (
	"context"
	"log/slog"
	"reflect"
	"regexp"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/internal/model/spec"
)

// fixture is an in-memory store with a cache.
type fixture struct {
	t     testing.TB
	store *memory.Store
	cache *store.Cache
}

func newFixture(t testing.TB) *fixture {
	t.Helper()
	s := memory.New()
	w := &fixture{t: t, store: s, cache: store.NewCache(s, slog.New(slog.DiscardHandler))}
	ctx, cancel := context.WithCancel(context.Background())
	done := make(chan error, 1)
	go func() { done <- w.cache.Run(ctx) }()
	<-w.cache.Ready()
	t.Cleanup(func() {
		cancel()
		<-done
		_ = s.Close()
	})
	return w
}

func (w *fixture) put(k store.Key, v store.Value) int64 {
	w.t.Helper()
	rev, err := w.store.Commit(w.t.Context(), store.Txn{Then: []store.Write{{Key: k, Value: v}}})
	if err != nil {
		w.t.Fatal(err)
	}
	if err := w.cache.Wait(w.t.Context(), rev); err != nil {
		w.t.Fatal(err)
	}
	return rev
}

var name = spec.ObjectName{Namespace: "default", Name: "a"}

func (w *fixture) pod() Pod {
	w.t.Helper()
	p, ok := LookupPod(w.cache.View(), name)
	if !ok {
		w.t.Fatal("there is no pod")
	}
	return p
}

func TestLookupPodJoinsItsRecords(t *testing.T) {
	w := newFixture(t)
	if _, ok := LookupPod(w.cache.View(), name); ok {
		t.Error("found a pod that was never created")
	}
	rev := w.put(store.PodKey(name), &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "a", UID: "u"}, Spec: &spec.PodSpec{}})
	if p := w.pod(); p.PodRevision != rev || p.Revision != rev || p.Node() != "" || p.Stopped() || p.Epoch != 0 {
		t.Errorf("unbound pod: %+v", p)
	}
	epoch := w.put(store.BindingKey(name), &spec.Binding{UID: "u", Node: "n1"})
	stop := w.put(store.StopKey(name), &spec.Stop{Epoch: epoch, Reason: "move"})
	if p := w.pod(); p.Node() != "n1" || p.Epoch != epoch || p.Stop == nil ||
		p.Revision != stop || p.PodRevision != rev || p.Current() != nil {
		t.Errorf("bound: %+v", p)
	}
	reported := w.put(store.StatusKey(name), &spec.ReportedStatus{UID: "u", Epoch: epoch, Stopped: true})
	if p := w.pod(); !p.Stopped() || p.Current() == nil || p.ReportedRevision != reported || p.Revision != reported {
		t.Errorf("stopped: %+v", p)
	}
}

func TestIgnoresRecordsOfOtherBindingsAndPods(t *testing.T) {
	w := newFixture(t)
	w.put(store.PodKey(name), &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "a", UID: "u"}, Spec: &spec.PodSpec{}})
	w.put(store.BindingKey(name), &spec.Binding{UID: "older", Node: "n1"})
	if p := w.pod(); p.Binding != nil || p.Epoch != 0 {
		t.Errorf("bound by an older pod's binding: %+v", p)
	}
	old := w.put(store.BindingKey(name), &spec.Binding{UID: "u", Node: "n1"})
	w.put(store.StopKey(name), &spec.Stop{Epoch: old})
	w.put(store.StatusKey(name), &spec.ReportedStatus{UID: "u", Epoch: old, Stopped: true})
	w.put(store.BindingKey(name), &spec.Binding{UID: "u", Node: "n2"})
	if p := w.pod(); p.Stop != nil || p.Stopped() || p.Current() != nil || p.Reported == nil {
		t.Errorf("the records of an older binding affect the current one: %+v", p)
	}
	w.put(store.StatusKey(name), &spec.ReportedStatus{UID: "older", Epoch: old})
	if p := w.pod(); p.Reported != nil {
		t.Errorf("has the status of an earlier pod: %+v", p)
	}
}

func TestPodsAreSortedByNamespaceAndName(t *testing.T) {
	w := newFixture(t)
	for _, n := range []spec.ObjectName{{Namespace: "b", Name: "a"}, {Namespace: "a", Name: "z"}, {Namespace: "a", Name: "b"}} {
		w.put(store.PodKey(n), &spec.Pod{Meta: spec.Meta{Namespace: n.Namespace, Name: n.Name}, Spec: &spec.PodSpec{}})
	}
	var got string
	for _, p := range allPods(w.cache.View()) {
		got += p.Key().String() + " "
	}
	if got != "a/b a/z b/a " {
		t.Errorf("%q", got)
	}
}

func TestPodStatusReflectsNodeVerdict(t *testing.T) {
	w := newFixture(t)
	w.put(store.PodKey(name), &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "a", UID: "u"}, Spec: &spec.PodSpec{}})
	epoch := w.put(store.BindingKey(name), &spec.Binding{UID: "u", Node: "n1"})
	w.put(store.StatusKey(name), &spec.ReportedStatus{UID: "u", Epoch: epoch, Status: spec.PodStatus{
		Phase: spec.PhaseRunning, Conditions: []spec.Condition{{Type: spec.ConditionReady, Status: spec.ConditionTrue}},
	}})
	ready := func() bool {
		p := w.pod()
		st := PodStatus(w.cache.View(), &p)
		return st.Ready()
	}
	if !ready() {
		t.Error("it is not ready")
	}
	w.put(store.Key{Family: store.NodeStatus, Name: "n2"}, &spec.NodeStatus{PodsNotReady: true})
	if !ready() {
		t.Error("the verdict of another node affects the pod")
	}
	w.put(store.Key{Family: store.NodeStatus, Name: "n1"}, &spec.NodeStatus{PodsNotReady: true})
	if ready() {
		t.Error("it is ready on a node that cannot be reached")
	}
}

func TestNodeExistsOnceAUserOrAgentRegistersIt(t *testing.T) {
	w := newFixture(t)
	key := func(f store.Family, n string) store.Key { return store.Key{Family: f, Name: n} }
	w.put(key(store.NodeStatus, "ghost"), &spec.NodeStatus{})
	lease := w.put(key(store.NodeLeases, "ghost"), &spec.NodeLease{})
	if n, ok := LookupNode(w.cache.View(), "ghost"); ok || n.LeaseRevision != lease {
		t.Errorf("got %+v, %v; want the lease, and false because a lease alone is not a node", n, ok)
	}
	w.put(key(store.NodeInfo, "n2"), &spec.NodeInfo{Labels: map[string]string{"os": "linux", "zone": "a"}})
	w.put(key(store.Nodes, "n2"), &spec.Node{Meta: spec.Meta{Name: "n2", Labels: map[string]string{"zone": "b"}}})
	w.put(key(store.Nodes, "n1"), &spec.Node{Meta: spec.Meta{Name: "n1"}})
	last := w.put(key(store.NodeStatus, "n2"), &spec.NodeStatus{Verdict: spec.VerdictLost})
	nodes := Nodes(w.cache.View())
	if len(nodes) != 2 || nodes[0].Name != "n1" || nodes[1].Name != "n2" ||
		nodes[0].Verdict() != "" || nodes[1].Verdict() != spec.VerdictLost {
		t.Fatalf("%+v", nodes)
	}
	n := nodes[1]
	if m := n.Meta(); m.Labels["os"] != "linux" || m.Labels["zone"] != "b" || m.Revision != last {
		t.Errorf("got %+v; the user's labels must override the agent's", m)
	}
	if n.Info.Labels["zone"] != "a" || len(n.User.Labels) != 1 {
		t.Error("the stored record was modified")
	}
}

func TestNewUIDReturnsRandomUUIDs(t *testing.T) {
	form := regexp.MustCompile(`^[0-9a-f]{8}-[0-9a-f]{4}-4[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}$`)
	seen := map[string]bool{}
	for range 1000 {
		uid := NewUID()
		if !form.MatchString(uid) || seen[uid] {
			t.Fatalf("%q", uid)
		}
		seen[uid] = true
	}
}

// A Pod or Node is built from several types of store records. PodFamilies and NodeFamilies must
// list all these types, or watches would miss changes.
func TestEveryRecordOfPodAndNodeHasAListedFamily(t *testing.T) {
	for object, families := range map[reflect.Type][]store.Family{reflect.TypeFor[Pod](): PodFamilies, reflect.TypeFor[Node](): NodeFamilies} {
		var records []string
		for f := range object.Fields() {
			if f.Type.Kind() == reflect.Pointer {
				records = append(records, f.Name)
			}
		}
		if len(records) != len(families) {
			t.Errorf("%s has the records %v, but the listed families are %v", object, records, families)
		}
	}
}

func TestInheritedPullSecretsLeaveTheSharedSpecUnchanged(t *testing.T) {
	w := newFixture(t)
	account := store.Key{Family: store.ServiceAccounts, Namespace: "default", Name: "default"}
	w.put(account, &spec.ServiceAccount{ImagePullSecrets: []string{"registry"}})
	shared := &spec.PodSpec{}
	p := Pod{Pod: &spec.Pod{Meta: spec.Meta{Namespace: "default"}, Spec: shared}}
	p.InheritPullSecrets(w.cache.View())
	if len(p.Spec.ImagePullSecrets) != 1 || len(shared.ImagePullSecrets) != 0 {
		t.Errorf("the pod has %v, and the shared spec has %v", p.Spec.ImagePullSecrets, shared.ImagePullSecrets)
	}
}
