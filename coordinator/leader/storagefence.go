package leader

import (
	"context"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// storageFenceTimeout limits one call of Deps.FenceStorage. It leaves time to switch a machine
	// off.
	storageFenceTimeout = time.Minute
	// storageFenceRetry is the minimum time from the start of a failed call of Deps.FenceStorage
	// until the call is retried.
	storageFenceRetry = 10 * time.Second
)

// storageFence is one call of Deps.FenceStorage, which revokes a lost node's access to the shared
// directory.
type storageFence struct {
	// lease is the revision of the node's lease record after the leader sealed it (refused further
	// renewals). The revision differs each time the node is lost. Each loss needs a new call,
	// because the node may have got its access back in between.
	lease            int64
	began            time.Duration
	ended, succeeded atomic.Bool
}

// storageFenced reports whether the lost node of a pod can no longer write to the shared directory.
// If it still can, storageFenced starts to revoke its access in the background. Call it only after
// the node's lease was sealed (closed to renewals) and has expired. Pass the revision of that
// lease.
func (t *loop) storageFenced(now time.Duration, p *fleet.Pod, lease int64) bool {
	if t.deps.FenceStorage == nil {
		t.recordWait(p)
		return false
	}
	// Store a stop request first. The node may return after it has lost its access to the shared
	// directory, and the pod must then still leave the node.
	if p.Stop == nil && !p.Deleting() {
		if _, err := t.commit(t.ctx, stopTxn(p, stopMove)); t.writeFailed(err, "stop pod "+p.Key().String()) {
			return false
		}
	}
	n, _ := fleet.LookupNode(t.index.View, p.Node())
	switch last := t.storageFences[n.Name]; {
	case last != nil && !last.ended.Load(), n.Info == nil:
		return false
	case last != nil && last.lease == lease && (last.succeeded.Load() || now < last.began+storageFenceRetry):
		return last.succeeded.Load()
	}
	call := &storageFence{lease: lease, began: now}
	ref := podRef(p.Pod)
	t.storageFences[n.Name] = call
	t.polling.Go(func() {
		ctx, cancel := context.WithTimeout(t.ctx, storageFenceTimeout)
		defer cancel()
		if err := t.deps.FenceStorage(ctx, n.Name, n.Info.Address); err != nil {
			t.deps.Log.Error("the storage fence command failed", "node", n.Name, "err", err)
			t.deps.Events.Record(ref, spec.EventWarning, "StorageFenceFailed", "The command for node "+n.Name+" is retried: "+err.Error())
		} else {
			call.succeeded.Store(true)
			t.deps.Log.Warn("the node has lost its access to the shared directory", "node", n.Name)
			t.deps.Events.Record(spec.ObjectRef{Kind: "Node", Name: n.Name}, spec.EventWarning, "StorageFenced",
				"The node has lost its access to the shared directory: reboot it before you give the access back")
		}
		call.ended.Store(true)
		t.wake.Notify()
	})
	return false
}
