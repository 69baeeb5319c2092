package leader

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestUnstartedPodsLeaveNodeThatCannotStartPods(t *testing.T) {
	for _, class := range []spec.FailoverClass{spec.Fast, spec.Fenced, spec.Stay} {
		t.Run(string(class), func(t *testing.T) {
			lead(t, 2, func(w *world) {
				report := func(name, id string, stopped bool) {
					w.report(name, stopped, spec.PodStatus{Phase: spec.PhasePending, Containers: []spec.ContainerStatus{{Name: "c", ID: id}}})
				}
				w.pod("runs", class)
				report("runs", "c-1", false)
				node := w.getPod("runs").Node()
				w.put(store.Key{Family: store.Nodes, Name: "n0"}, &spec.Node{Meta: spec.Meta{Name: "n0"}, Unschedulable: node != "n0"})
				w.put(store.Key{Family: store.Nodes, Name: "n1"}, &spec.Node{Meta: spec.Meta{Name: "n1"}, Unschedulable: node != "n1"})
				w.pod("waits", class)
				report("waits", "", false)
				if w.getPod("waits").Node() != node {
					t.Fatalf("on %s, want %s", w.getPod("waits").Node(), node)
				}
				for _, name := range []string{"n0", "n1"} {
					w.put(store.Key{Family: store.Nodes, Name: name}, &spec.Node{Meta: spec.Meta{Name: name}})
				}
				w.put(infoKey(node), &spec.NodeInfo{
					GuardAddress: node, MaxPods: 10, Images: "ignore", CannotStart: "no space left on its data directory",
				})
				time.Sleep(time.Second)
				if got := w.getPod("waits").Stop; got == nil || got.Reason != stopStuck {
					t.Fatalf("stop request for the unstarted pod: %v", got)
				}
				if w.getPod("waits").Node() != node {
					t.Fatal("bound elsewhere before its agent reported Stopped")
				}
				report("waits", "", true)
				time.Sleep(time.Second)
				if got := w.getPod("waits").Node(); got == "" || got == node {
					t.Errorf("bound to %q, want the other node", got)
				}
				if p := w.getPod("runs"); p.Stop != nil || p.Node() != node {
					t.Errorf("the running pod is on %q with the stop request %v", p.Node(), p.Stop)
				}
			})
		})
	}
}
