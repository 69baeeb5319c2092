package leader

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxLeftoverBindings limits the old bindings that one pod name has on machines that have left the
// cluster.
const maxLeftoverBindings = 8

// sweepLeftovers removes what deleted nodes have left in the store and in the loop. It does so at
// most once in resyncInterval.
func (t *loop) sweepLeftovers(now time.Duration, v *store.View) {
	if now < t.nextSweep || t.restoring {
		return
	}
	t.nextSweep = now + resyncInterval
	exists := map[string]bool{}
	for _, n := range t.index.Nodes {
		exists[n.Name] = true
	}
	maps.DeleteFunc(t.sealers, func(node string, _ *fence.Sealer) bool { return !exists[node] })
	maps.DeleteFunc(t.storageFences, func(node string, call *storageFence) bool { return !exists[node] && call.ended.Load() })
	for _, w := range t.commitAll(slices.Concat(t.leftoverLeaseTxns(now, v, exists), t.leftoverBindingTxns(v))) {
		t.writeFailed(w.err, "delete a record of a deleted node")
	}
}

// leftoverLeaseTxns returns the deletions of the leases that have been without a node for long
// enough. Such a record keeps other machines from the node's name while fenced pods may run under
// it.
// As with each wait of the fence, a new leader counts again.
func (t *loop) leftoverLeaseTxns(now time.Duration, v *store.View, exists map[string]bool) (txns []store.Txn) {
	before := t.leftoverLeases
	t.leftoverLeases = map[store.Cond]time.Duration{}
	for rec := range v.All(store.NodeLeases) {
		if exists[rec.Key.Name] {
			continue
		}
		version := store.Cond{Key: rec.Key, Revision: rec.Revision}
		due, known := before[version]
		if !known {
			longest := max(rec.Value.(*spec.NodeLease).TTL, fence.ShutdownTTL)
			due = now + t.shortened(longest+fence.Margin(longest))
		}
		t.leftoverLeases[version] = due
		if now >= due && t.deps.Leases.Activity(rec.Key.Name).Expired {
			txns = append(txns, store.Swap(rec.Key, rec.Revision, nil))
		}
	}
	return txns
}

// leftoverBindingTxns returns the writes that limit the old bindings on machines that have left the
// cluster. None of them ends a wait.
func (t *loop) leftoverBindingTxns(v *store.View) (txns []store.Txn) {
	for _, all := range t.index.OldBindings {
		var kept []fleet.OldBinding
		for _, old := range all {
			n, exists := fleet.LookupNode(v, old.Node)
			replaced := n.Ephemeral() && n.Info.DataDirID != old.DataDirID
			switch {
			case exists && !replaced:
			case old.EndsWithNode() && !t.index.Awaits(old):
				txns = append(txns, store.Txn{Then: []store.Write{{Key: old.Key}}})
			default:
				kept = append(kept, old)
			}
		}
		if len(kept) > maxLeftoverBindings {
			txns = append(txns, mergeOldest(kept))
		}
	}
	return txns
}

// mergeOldest returns a transaction that replaces the two oldest bindings by one. That one belongs
// to no data directory, so no agent can report its end, and only a user can end the wait for it.
func mergeOldest(bindings []fleet.OldBinding) store.Txn {
	slices.SortFunc(bindings, func(a, b fleet.OldBinding) int { return cmp.Compare(a.Epoch, b.Epoch) })
	merged := *bindings[0].Binding
	merged.DataDirID = ""
	return store.Txn{Then: []store.Write{{Key: bindings[0].Key, Value: &merged}, {Key: bindings[1].Key}}}
}
