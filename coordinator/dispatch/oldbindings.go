package dispatch

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// bindingID identifies one binding of a pod.
type bindingID struct {
	uid   string
	epoch int64
}

// oldBindings returns the node's old bindings, which have ended although their processes may still be running. It omits the
// bindings of previous agents with a different data directory. The current agent cannot know whether those processes have exited.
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
		if b, _, ok := store.Get[*spec.Binding](v, k); ok && (b.Instance == "" || b.Instance == s.instance) {
			old[bindingID{b.UID, epoch}] = k
		}
	}
	return old, nil
}

// deleteOldBindings deletes old bindings whose processes have exited. Fenced pods that were waiting for these processes can then start.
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

// releaseStopped deletes the old bindings whose pods have stopped. notYours has the agent's statuses that match no current
// binding. After an error, the caller must end the session, so that the agent sends the statuses again.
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
