package leader

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestRestoreWindowBindsOnlyFastPodsThenRewritesUnconfirmedBindings(t *testing.T) {
	lead(t, 2, func(w *world) {
		w.pod("kept", spec.Fenced)
		w.pod("lost", spec.Fenced)
		job := w.neverPod(spec.Fenced)
		kept, lost := w.getPod("kept"), w.getPod("lost")
		state := restore.State{Generation: w.cache.View().Revision() + 1, Longest: time.Minute, Pending: true}
		text, err := json.Marshal(state)
		if err != nil {
			t.Fatal(err)
		}
		w.put(restore.Key, &spec.Blob{Data: text})
		time.Sleep(time.Millisecond) // wait for the cache
		w.window.ReportLocalPods(w.cache.View(), kept.Node(), []spec.LocalPod{{UID: "kept", Epoch: kept.Epoch, Live: true}})
		w.pod("fast", spec.Fast)
		w.pod("new", spec.Fenced)
		left, pending := w.window.Pending(w.cache.View())
		if !pending || left < 2*time.Minute {
			t.Fatalf("left %v, pending %v", left, pending)
		}
		time.Sleep(time.Second)
		if p := w.getPod("fast"); p.Binding == nil {
			t.Error("a fast pod has to wait")
		}
		time.Sleep(left - 2*time.Second)
		if p := w.getPod("new"); p.Binding != nil {
			t.Error("a new fenced pod is bound before the wait is over")
		}
		if w.getPod("lost").Epoch != lost.Epoch {
			t.Error("a binding is rewritten before the wait is over")
		}
		time.Sleep(15 * time.Second)
		if w.getPod("job").Epoch != job.Epoch {
			t.Error("a pod with restartPolicy Never has a new epoch")
		}
		if got := w.getPod("kept"); got.Epoch != kept.Epoch {
			t.Errorf("the confirmed binding has epoch %d, want %d", got.Epoch, kept.Epoch)
		}
		if got := w.getPod("lost"); got.Epoch <= lost.Epoch || got.Node() != lost.Node() || got.Binding.Cause != "restored" {
			t.Errorf("the unconfirmed binding is %+v at epoch %d, was %d", got.Binding, got.Epoch, lost.Epoch)
		}
		if p := w.getPod("new"); p.Binding == nil {
			t.Error("a new pod is not bound after the wait")
		}
		if s, _, _, err := restore.Load(w.cache.View()); err != nil || s.Pending || s.Generation != state.Generation {
			t.Errorf("the record is %+v, %v", s, err)
		}
		if l, _, _ := store.Get[*spec.NodeLease](w.cache.View(),
			store.Key{Family: store.NodeLeases, Name: lost.Node()}); l.State != spec.LeaseOpen {
			t.Errorf("a lease is %s", l.State)
		}
	})
}
