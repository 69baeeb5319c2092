package dispatch

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// bindingID names what an agent holds under one binding.
type bindingID struct {
	uid   string
	epoch int64
}

// oldBindings are the old bindings of a session's node whose processes its agent can speak for: it has the data directory that they were
// started from.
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

// deleteOldBindings takes in that nothing runs any more of old bindings, so that their names are free.
func (d *Dispatch) deleteOldBindings(ctx context.Context, old []store.Key) error {
	for part := range slices.Chunk(old, store.MaxOps) {
		var txn store.Txn
		for _, k := range part {
			txn.Then = append(txn.Then, store.Write{Key: k})
		}
		if _, err := d.deps.Store.Commit(ctx, txn); err != nil {
			return fmt.Errorf("end old bindings: %w", err)
		}
	}
	return nil
}

// releaseStopped takes in what an agent says of bindings that its node does not have: the old ones among them that it has stopped have ended. An
// error ends the session, and the next one says it all again.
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
