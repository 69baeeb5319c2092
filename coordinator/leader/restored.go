package leader

import (
	"time"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/store"
)

// afterRestore gives new epochs to the bindings that no agent holds: fast pods' at once, the others' when all that the lost coordinator
// acknowledged is over. It returns when to look again, and whether the rest of the pass has to wait until then.
func (t *termState) afterRestore(now, left time.Duration, v *store.View, pods []*fleet.Pod) (recheck time.Duration, wait bool) {
	txns := t.deps.Restored.Rewrites(v, pods)
	for _, w := range t.commitAll(txns) {
		if t.writeFailed(w.err, "write a binding again after a restore") {
			return now, true // the next pass sees what has become of it
		}
	}
	if len(txns) > 0 {
		return now, true // ended once the view has them
	}
	if left > 0 {
		if txn, ok := t.deps.Restored.MarkReplaced(v, pods); ok {
			_, err := t.commit(t.ctx, txn)
			t.writeFailed(err, "end what runs besides the restored pods")
		}
		return now + min(left, resyncInterval), false
	}
	end, err := t.deps.Restored.End(v)
	if err == nil {
		_, err = t.commit(t.ctx, end)
	}
	if !t.writeFailed(err, "end the wait after a restore") {
		t.deps.Log.Info("the wait after the restore is over: fenced pods are placed and moved again")
	}
	return now, true
}
