package agentapi

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// bindingID identifies one binding of a pod.
type bindingID struct {
	uid   string
	epoch int64
}

// oldBindings returns the node's old bindings. An old binding records that a pod was on the node,
// and that its processes may still run there. The result omits the bindings of earlier agents with
// a different data directory, because the current agent cannot check their processes.
func (d *Dispatch) oldBindings(s *session) (map[bindingID]store.Key, error) {
	v := d.deps.Cache.View()
	if err := d.waitIndexed(s.ctx, v.Revision()); err != nil {
		return nil, err
	}
	d.mu.Lock()
	names := slices.Collect(maps.Keys(d.byNode[s.node]))
	d.mu.Unlock()
	old := map[bindingID]store.Key{}
	for _, n := range names {
		k := store.BindingKey(n)
		_, epoch, ok := k.OldBinding()
		if !ok {
			continue
		}
		if b, _, ok := store.Get[*spec.Binding](v, k); ok && b.DataDirID == s.incarnation.DataDirID {
			old[bindingID{b.UID, epoch}] = k
		}
	}
	return old, nil
}

// deleteOldBindings deletes the records of bindings that have ended. Call it only after the
// processes of these bindings have exited, because the records block pods that must never run
// twice. Such a pod may start as soon as the records are gone.
func (d *Dispatch) deleteOldBindings(ctx context.Context, old []store.Key) error {
	for part := range slices.Chunk(old, store.MaxOps) {
		var txn store.Txn
		for _, k := range part {
			txn.Then = append(txn.Then, store.Write{Key: k})
		}
		if _, err := d.deps.Store.Commit(ctx, txn); err != nil {
			return fmt.Errorf("delete old bindings: %w", err)
		}
	}
	return nil
}

// releaseStopped deletes the old bindings whose pods have stopped. The argument notYours lists the
// reported pod statuses that match no current binding. After an error, the caller must end the
// session, so that the agent reports those statuses again.
func (d *Dispatch) releaseStopped(s *session, notYours []*spec.ReportedStatus) error {
	if !slices.ContainsFunc(notYours, func(h *spec.ReportedStatus) bool { return h.Stopped }) {
		return nil
	}
	old, err := d.oldBindings(s)
	if err != nil {
		return err
	}
	var ended []store.Key
	for _, h := range notYours {
		if k, ok := old[bindingID{h.UID, h.Epoch}]; ok && h.Stopped {
			ended = append(ended, k)
		}
	}
	return d.deleteOldBindings(s.ctx, ended)
}
