package leader

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// taint replaces the taints of a node.
func (w *world) taint(node string, taints ...spec.Taint) {
	w.put(store.Key{Family: store.Nodes, Name: node}, &spec.Node{Meta: spec.Meta{Name: node}, Taints: taints})
	time.Sleep(time.Second)
}

func (w *world) podWithTolerations(name string, tolerations ...spec.Toleration) {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: name, UID: name}, Spec: &spec.PodSpec{}}
	p.Spec.Containers, p.Spec.Tolerations = []spec.Container{{Name: "c", Command: []string{"x"}}}, tolerations
	w.put(store.PodKey(p.Key()), p)
	time.Sleep(time.Second)
}

func TestATaintKeepsPodsOffUntilItIsGone(t *testing.T) {
	lead(t, 1, func(w *world) {
		gpu := spec.Taint{Key: "gpu", Value: "yes", Effect: spec.NoSchedule}
		w.taint("n0", gpu)
		w.podWithTolerations("web")
		w.podWithTolerations("trainer", spec.Toleration{Key: "gpu", Operator: spec.TolerationExists})
		if w.getPod("web").Node() != "" || w.getPod("trainer").Node() != "n0" {
			t.Fatalf("web on %q, trainer on %q; want nowhere and n0", w.getPod("web").Node(), w.getPod("trainer").Node())
		}
		if want := "FailedScheduling: 0/1 nodes fit: 1 untolerated taint {gpu=yes:NoSchedule}"; !slices.Contains(w.events(), want) {
			t.Errorf("events %q, want them to include %q", w.events(), want)
		}
		w.taint("n0")
		if got := w.getPod("web").Node(); got != "n0" {
			t.Errorf("web on %q once the taint is gone", got)
		}
		w.taint("n0", gpu)
		time.Sleep(10 * time.Second)
		if p := w.getPod("web"); p.Node() != "n0" || p.Stop != nil {
			t.Errorf("web on %q, stop %v; want it left alone by NoSchedule", p.Node(), p.Stop)
		}
	})
}

func TestANoExecuteTaintMakesPodsLeaveWhenTheyNoLongerTolerateIt(t *testing.T) {
	lead(t, 2, func(w *world) {
		exists := spec.Toleration{Key: "gone", Operator: spec.TolerationExists}
		while := exists
		while.Effect, while.Seconds = spec.NoExecute, new(int64(20))
		// Taint n1 at first, so that all pods go to n0.
		w.taint("n1", spec.Taint{Key: "closed", Effect: spec.NoSchedule})
		w.podWithTolerations("web")
		w.podWithTolerations("waits", while)
		w.podWithTolerations("stays", exists)
		w.taint("n1")
		w.taint("n0", spec.Taint{Key: "gone", Effect: spec.NoExecute})
		if p := w.getPod("web"); p.Stop == nil || p.Stop.Reason != "taint" {
			t.Fatalf("web: stop %v, want an immediate stop request", p.Stop)
		}
		for _, name := range []string{"waits", "stays"} {
			if p := w.getPod(name); p.Stop != nil {
				t.Fatalf("%s: stop %v, want none yet", name, p.Stop)
			}
		}
		w.reportReady("web", true)
		time.Sleep(time.Second)
		if got := w.getPod("web").Node(); got != "n1" {
			t.Errorf("web went to %q, want n1", got)
		}
		time.Sleep(15 * time.Second)
		if p := w.getPod("waits"); p.Stop != nil {
			t.Errorf("waits: asked to stop after 17 s, want 20")
		}
		time.Sleep(5 * time.Second)
		if p := w.getPod("waits"); p.Stop == nil {
			t.Error("waits: not asked to stop after 22 s")
		}
		w.reportReady("waits", true)
		time.Sleep(time.Second)
		if got := w.getPod("waits").Node(); got != "n1" {
			t.Errorf("pod waits moved to %q, want the untainted node n1", got)
		}
		time.Sleep(time.Minute)
		if p := w.getPod("stays"); p.Stop != nil || p.Node() != "n0" {
			t.Errorf("stays: on %q, stop %v", p.Node(), p.Stop)
		}
		if !slices.ContainsFunc(w.events(), func(s string) bool {
			return strings.HasPrefix(s, "TaintEviction: Evicted from n0 because of the taint {gone:NoExecute}")
		}) {
			t.Errorf("told %q", w.events())
		}
	})
}

func TestEvictedPodReturnsWhenTaintIsRemoved(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.podWithTolerations("web")
		w.taint("n0", spec.Taint{Key: "gone", Effect: spec.NoExecute})
		w.reportReady("web", true)
		time.Sleep(time.Second)
		if got := w.getPod("web").Node(); got != "" {
			t.Fatalf("on %q", got)
		}
		w.taint("n0")
		if got := w.getPod("web").Node(); got != "n0" {
			t.Errorf("on %q; events %q", got, w.events())
		}
	})
}

func TestTaintRemovedInTimeEvictsNothing(t *testing.T) {
	lead(t, 1, func(w *world) {
		w.podWithTolerations("waits", spec.Toleration{Operator: spec.TolerationExists, Effect: spec.NoExecute, Seconds: new(int64(10))})
		gone := spec.Taint{Key: "gone", Effect: spec.NoExecute}
		w.taint("n0", gone)
		time.Sleep(7 * time.Second)
		w.taint("n0")
		w.taint("n0", gone)
		time.Sleep(7 * time.Second)
		if p := w.getPod("waits"); p.Stop != nil {
			t.Error("asked to stop, though its toleration time has restarted")
		}
	})
}

func TestMovingPodDoesNotConflictWithItsOwnAntiAffinity(t *testing.T) {
	lead(t, 2, func(w *world) {
		labels := map[string]string{"app": "web"}
		for _, n := range []string{"n0", "n1"} {
			w.put(store.Key{Family: store.Nodes, Name: n}, &spec.Node{Meta: spec.Meta{Name: n, Labels: map[string]string{"zone": "a"}}})
		}
		p := &spec.Pod{
			Meta: spec.Meta{
				Namespace: "default", Name: "web", UID: "web", Labels: labels, Annotations: map[string]string{spec.AnnotationFailover: "fast"},
			},
			Spec: &spec.PodSpec{},
		}
		p.Spec.Containers = []spec.Container{{Name: "c", Command: []string{"x"}}}
		p.Spec.Affinity.PodAnti.Required = []spec.PodTerm{{TopologyKey: "zone", Selector: &spec.Selector{Labels: labels}}}
		w.put(store.PodKey(p.Key()), p)
		time.Sleep(time.Second)
		from := w.getPod("web").Node()
		w.kill(from)
		time.Sleep(20 * time.Second)
		if to := w.getPod("web").Node(); to == from || to == "" {
			t.Errorf("on %q, came from %q; events %q", to, from, w.events())
		}
		if why := w.leader.Explain(p); why != "" {
			t.Errorf("applied again: %s", why)
		}
	})
}
