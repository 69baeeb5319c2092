package leader

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestOnlyALostNodeWithoutPodsIsPolledWithBackOff(t *testing.T) {
	lead(t, 3, func(w *world) {
		w.pod("waits", spec.Stay)
		withPod := w.getPod("waits").Node()
		empty := "n0"
		if withPod == empty {
			empty = "n1"
		}
		w.kill(withPod)
		w.kill(empty)
		time.Sleep(time.Minute)
		w.mu.Lock()
		clear(w.guardAsked)
		w.mu.Unlock()
		time.Sleep(5 * time.Minute)
		w.mu.Lock()
		defer w.mu.Unlock()
		if n := w.guardAsked[empty]; n < 9 || n > 11 {
			t.Errorf("the empty node was polled %d times in 5 minutes, want about 10", n)
		}
		if n := w.guardAsked[withPod]; n < 300 {
			t.Errorf("the node with a pod was polled %d times in 5 minutes, want at least once per second", n)
		}
	})
}
