package leader

import (
	"time"

	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/store"
)

// afterRestore gives new epochs to the restored bindings that no agent has confirmed (see restored.Window.Rewrites), and ends the
// restore window when its time is over. It returns when to run again, and whether to skip the rest of this pass.
func (t *termState) afterRestore(now, left time.Duration, v *store.View, pods []*fleet.Pod) (recheck time.Duration, wait bool) {
	txns := t.deps.Restored.Rewrites(v, pods)
	for _, w := range t.commitAll(txns) {
		if t.writeFailed(w.err, "write a binding again after a restore") {
			return now, true // retry in the next pass
		}
	}
	if len(txns) > 0 {
		return now, true // continue when the view includes these writes
	}
	if left > 0 {
		if txn, ok := t.deps.Restored.MarkReplaced(v, pods); ok {
			_, err := t.commit(t.ctx, txn)
			t.writeFailed(err, "allow agents to stop pods that are not in the snapshot")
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
