package leader

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestAJobCountsAPodThatSucceedsAfterItsDeletion(t *testing.T) {
	lead(t, 1, func(w *world) {
		p := w.putJob(spec.JobSpec{Template: template(spec.RestartNever), BackoffLimit: new(int32(0))})
		w.delete(p.Name)
		w.finish(p.Name, true)
		w.mustCount(store.Pods, 0)
		w.mustHaveEvent("Completed")
	})
}

func TestAJobWarnsThatTheWorkOfALostNodeMayRunAgain(t *testing.T) {
	for _, policy := range []spec.RestartPolicy{spec.RestartNever, spec.RestartOnFailure} {
		lead(t, 2, func(w *world) {
			node := w.putJob(spec.JobSpec{Template: template(policy)}).Node()
			w.lose(node)
			w.mustHaveEvent("ResultUnknown", node)
		})
	}
}

func TestAJobWarnsAfterARestoreBeforeItsPodIsBound(t *testing.T) {
	lead(t, 1, func(w *world) {
		text, err := json.Marshal(restore.State{Generation: w.cache.View().Revision() + 1, Longest: time.Minute, Pending: true})
		if err != nil {
			t.Fatal(err)
		}
		w.put(restore.Key, &spec.Blob{Data: text})
		w.putJob(spec.JobSpec{Template: template(spec.RestartNever)})
		w.mustCount(store.Bindings, 0)
		w.mustHaveEvent("ResultUnknown", "restored")
	})
}
