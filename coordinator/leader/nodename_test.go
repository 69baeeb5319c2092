package leader

import (
	"errors"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

func (w *world) pinned(node string, class spec.FailoverClass) *fleet.Pod {
	p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "p", UID: "p"}, Spec: &spec.PodSpec{}}
	p.Annotations = map[string]string{spec.AnnotationFailover: string(class)}
	p.Spec.NodeName, p.Spec.Containers = node, []spec.Container{{Name: "c", Command: []string{"x"}}}
	w.put(store.PodKey(p.Key()), p)
	time.Sleep(time.Second)
	return w.getPod("p")
}

func TestPodWithNodeNameNeverMoves(t *testing.T) {
	for _, class := range []spec.FailoverClass{spec.Fast, spec.Fenced, spec.Stay} {
		t.Run(string(class), func(t *testing.T) {
			lead(t, 3, func(w *world) {
				was := w.pinned("n2", class)
				refused := func() {
					if err := w.leader.Move(t.Context(), was.Key(), true); !errors.Is(err, ErrPinned) {
						t.Errorf("Move: %v", err)
					}
				}
				refused()
				w.kill("n2")
				time.Sleep(time.Minute)
				refused()
				if p := w.getPod("p"); p.Node() != "n2" || p.Epoch != was.Epoch || p.Stop != nil {
					t.Errorf("on %q with the epoch %d, want %d; stop request %v", p.Node(), p.Epoch, was.Epoch, p.Stop)
				}
				w.mustHaveEvent("FailoverWaits", "spec.nodeName")
			})
		})
	}
}

func TestPodWithNodeNameWaitsForItsNode(t *testing.T) {
	lead(t, 2, func(w *world) {
		if p := w.pinned("n9", spec.Stay); p.Binding != nil {
			t.Errorf("bound to %s", p.Node())
		}
		w.mustHaveEvent("FailedScheduling", "2 not named n9 (spec.nodeName)")
	})
}
