package leader

import (
	"encoding/json"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// database creates the bare pod "db", which writes to an emptyDir and a hostPath.
func (w *world) database() *fleet.Pod {
	for _, n := range []string{"n0", "n1"} {
		w.put(infoKey(n), &spec.NodeInfo{GuardAddress: n, MaxPods: 10, Images: "ignore", Isolation: "full", PrivilegedPods: true})
	}
	p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "db", UID: "db"}, Spec: &spec.PodSpec{}}
	p.Spec.Volumes = []spec.Volume{{Name: "cache", EmptyDir: &spec.EmptyDir{}}, {Name: "data", HostPath: "/srv/db"}}
	p.Spec.Containers = []spec.Container{{Name: "c", Command: []string{"x"}, Mounts: []spec.Mount{{Volume: "data", Path: "/data"}}}}
	w.put(store.PodKey(p.Key()), p)
	time.Sleep(time.Second)
	w.report("db", false, spec.PodStatus{Phase: spec.PhasePending})
	if w.getPod("db").Binding == nil {
		w.t.Fatalf("the pod is not bound: %q", w.events())
	}
	return w.getPod("db")
}

func (w *world) mustHaveEvent(parts ...string) {
	w.t.Helper()
	if !slices.ContainsFunc(w.events(), func(e string) bool {
		return !slices.ContainsFunc(parts, func(part string) bool { return !strings.Contains(e, part) })
	}) {
		w.t.Errorf("no event contains %q: %q", parts, slices.Compact(slices.Clone(w.events())))
	}
}

func TestPodWithLocalDataDoesNotLeaveUnasked(t *testing.T) {
	for name, tc := range map[string]struct {
		happens func(w *world, node string)
		event   string
	}{
		"its node is lost": {func(w *world, node string) { w.kill(node) }, "FailoverWaits"},
		"its node gets a taint": {
			func(w *world, node string) { w.taint(node, spec.Taint{Key: "a", Effect: spec.NoExecute}) }, "TaintEvictionWaits",
		},
		"its node cannot start pods": {happens: func(w *world, node string) {
			w.put(infoKey(node), &spec.NodeInfo{GuardAddress: node, MaxPods: 10, Images: "ignore", CannotStart: "no space left"})
		}},
	} {
		t.Run(name, func(t *testing.T) {
			lead(t, 3, func(w *world) {
				was := w.database()
				tc.happens(w, was.Node())
				time.Sleep(time.Minute)
				if p := w.getPod("db"); p.Epoch != was.Epoch || p.Stop != nil {
					t.Errorf("epoch %d, want %d; stop request %v", p.Epoch, was.Epoch, p.Stop)
				}
				if tc.event != "" {
					w.mustHaveEvent(tc.event, "/srv/db")
				}
			})
		})
	}
}

func TestMoveEventNamesTheDataThatStaysBehind(t *testing.T) {
	const data = `; the emptyDir "cache" starts empty; the hostPath /srv/db is not copied`
	t.Run("this leader began the move", func(t *testing.T) {
		lead(t, 2, func(w *world) {
			p := w.database()
			if strings.Contains(strings.Join(w.events(), ""), "emptyDir") {
				t.Errorf("the first binding warns: %q", w.events())
			}
			if err := w.leader.Move(t.Context(), p.Key(), false); err != nil {
				t.Fatal(err)
			}
			w.reportReady("db", true)
			w.mustHaveEvent("Moved: ", data)
		})
	})
	t.Run("an earlier leader removed the binding", func(t *testing.T) {
		lead(t, 2, func(w *world) {
			w.put(store.BindingKey(w.database().Key()), nil)
			time.Sleep(time.Second)
			w.mustHaveEvent("Scheduled: ", data)
		})
	})
}

func TestPodThatARestoreStopsKeepsItsNode(t *testing.T) {
	lead(t, 2, func(w *world) {
		was := w.database()
		text, err := json.Marshal(restore.State{Generation: w.cache.View().Revision() + 1, Longest: time.Minute, Pending: true})
		if err != nil {
			t.Fatal(err)
		}
		w.put(restore.Key, &spec.Blob{Data: text})
		w.reportReady("db", true) // the agent stops a pod that is missing from its assignments
		time.Sleep(3 * time.Minute)
		if p := w.getPod("db"); p.Node() != was.Node() || p.Epoch <= was.Epoch || p.Binding.Cause != spec.CauseRestored {
			t.Errorf("the binding is %+v at epoch %d, want a restored one on %s", p.Binding, p.Epoch, was.Node())
		}
	})
}

func TestAStatefulSetsPodReturnsToItsHostPathOrGetsAWarning(t *testing.T) {
	type change func(w *world, s *spec.StatefulSet)
	for name, replace := range map[string]change{
		"deletion": func(w *world, _ *spec.StatefulSet) { w.delete("web-0") },
		"update":   func(_ *world, s *spec.StatefulSet) { s.Spec.Template.Annotations = map[string]string{"a": "b"} },
		"scaling":  func(_ *world, s *spec.StatefulSet) { s.Spec.Replicas = 0 },
	} {
		for effect, returns := range map[spec.TaintEffect]bool{spec.PreferNoSchedule: true, spec.NoSchedule: false} {
			lead(t, 2, func(w *world) {
				set := spec.StatefulSet{Meta: webMeta("set"), Spec: spec.StatefulSetSpec{Replicas: 1}}
				set.Spec.Template.Spec = w.database().Spec.Clone()
				spec.DefaultStatefulSet(&set)
				w.put(keyOf(store.StatefulSets, "web"), new(set))
				home := w.nodeOf("web-0")
				first := w.getPod("web-0").UID
				w.taint(home, spec.Taint{Key: "a", Effect: effect})
				replace(w, &set)
				w.put(keyOf(store.StatefulSets, "web"), new(set))
				time.Sleep(time.Second)
				w.reportReady("web-0", true)
				set.Spec.Replicas = 1
				w.put(keyOf(store.StatefulSets, "web"), new(set))
				node := w.nodeOf("web-0")
				warned := strings.Contains(strings.Join(w.events(), ""), "/srv/db stays on node "+home)
				if w.getPod("web-0").UID == first || (node == home) != returns || warned == returns {
					t.Errorf("%s, %s: the pod is on %q, its data on %s: %q", name, effect, node, home, w.events())
				}
			})
		}
	}
}
