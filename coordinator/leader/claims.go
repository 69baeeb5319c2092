package leader

import (
	"iter"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/leader/claims"
	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/internal/model/spec"
)

// claimsOf looks up a pod's claims, and decides what they mean for its placement.
//
// Some shared claims may be used by only one node at a time, so other pods that use such a claim
// can block p. The callback fenced reports whether such a pod can no longer write, although it is
// still bound to its node. These pods do not block p, and are returned in the result leaving.
func (l *Leader) claimsOf(f *fleet.Index, p *spec.Pod, fenced func(*fleet.Pod) bool) (_ claims.Set, leaving []*fleet.Pod) {
	found := map[string]*claims.Claim{}
	for _, name := range p.Spec.Claims() {
		stored, ok := fleet.LookupClaim(f.View, p.Namespace, name)
		if !ok {
			continue
		}
		c := describeClaim(f, stored)
		found[name] = c
		for _, user := range f.ClaimUsers(c.Key()) {
			// If many nodes may use the claim at once, its other pods matter only while the claim
			// is being deleted. Skip them otherwise, because there may be thousands.
			usersIrrelevant := c.Spec.ManyNodes() && !c.Deleting()
			if user.Key() == p.Key() || usersIrrelevant {
				continue
			}
			rival := claims.Rival{Name: user.Name, Node: user.Node(), Stuck: fleet.Stuck(f.View, user) != ""}
			c.Users = append(c.Users, rival)
			if c.Spec.ManyNodes() || finished(user) {
				continue
			}
			if c.Spec.Shared() && fenced(user) {
				leaving = append(leaving, user)
				continue
			}
			if fleet.Withheld(f.View, user) {
				rival.Withheld = user.WithheldReason()
			}
			c.Rivals = append(c.Rivals, rival)
		}
	}
	_, accepted := l.mayStartEmpty.Load(p.UID)
	return claims.Resolve(claims.Input{Pod: p, Claims: found, Nodes: claimNodes(f), MayStartEmpty: accepted}), leaving
}

// describeClaim collects the facts about a claim's data.
func describeClaim(f *fleet.Index, stored fleet.Claim) *claims.Claim {
	c := &claims.Claim{PersistentVolumeClaim: stored.PersistentVolumeClaim, Volume: stored.Volume}
	c.Earlier = f.Unrecorded(c.Key().String())
	c.FoundOn = f.Unrecorded(c.UID).Node
	n, _ := fleet.LookupNode(f.View, c.DataNode())
	c.NodeLost = n.Verdict() == spec.VerdictLost
	c.NodeCordoned = n.User != nil && n.User.Unschedulable
	if c.Volume != nil {
		c.Lost = fleet.ClaimStatus(f.View, c.UID).Phase == spec.ClaimLost
		return c
	}
	snapshot, _, _, err := restore.Load(f.View)
	c.Restored = err != nil || stored.Record.Created <= snapshot.Generation
	return c
}

// ClaimWarning returns claims.Claim.Warning for the named claim, or "" if it does not exist.
func ClaimWarning(f *fleet.Index, namespace, name string) string {
	if stored, _ := fleet.LookupClaim(f.View, namespace, name); stored.Volume != nil {
		return describeClaim(f, stored).Warning()
	}
	return ""
}

// warnAboutEarlierData records an event for each claim that has a warning. Such a warning results
// from the data that a node reports, so the claims are checked only after a node has changed.
func (t *loop) warnAboutEarlierData(v *store.View) {
	if t.claimsChecked == t.index.NodesRevision {
		return
	}
	t.claimsChecked = t.index.NodesRevision
	for c := range store.AllOf[*spec.PersistentVolumeClaim](v, store.Claims) {
		if warning := ClaimWarning(&t.index, c.Namespace, c.Name); warning != "" {
			ref := c.Reference("PersistentVolumeClaim")
			t.deps.Events.Record(ref, spec.EventWarning, spec.ReasonDataLeftBehind, warning)
		}
	}
}

// claimNodes returns the nodes that an agent has registered.
func claimNodes(f *fleet.Index) iter.Seq[claims.Node] {
	return func(yield func(claims.Node) bool) {
		// Ignore the error. It means that the record of the last restore is damaged, and a
		// coordinator does not start in that case.
		snapshot, _, _, _ := restore.Load(f.View)
		for _, n := range f.Nodes {
			node := claimNode(n)
			node.Restored = n.InfoRevision < snapshot.Generation
			if n.Info != nil && !yield(node) {
				return
			}
		}
	}
}

func claimNode(n *fleet.Node) claims.Node {
	return claims.Node{Name: n.Name, Info: n.Info, Ready: n.Verdict().Renews()}
}

// acceptEmptyClaims handles "muster move --accept-risk" for an unbound pod. After a restore, a
// claim's data may be on a node that has not connected yet (see claims.Set.InDoubt). If the pod
// waits for that reason, acceptEmptyClaims lets it start with empty claims and returns true.
func (l *Leader) acceptEmptyClaims(p *spec.Pod) bool {
	_, set := l.request(p)
	if set.InDoubt {
		l.mayStartEmpty.Store(p.UID, true)
		l.wake.Notify()
	}
	return set.InDoubt
}

// requestWith converts a pod for placement on the nodes that can provide its claims.
func requestWith(p *spec.Pod, set claims.Set) placement.Pod {
	request := placement.PodOf(p)
	request.VolumeNode, request.NewVolumes = set.Node, set.NewVolumes
	request.Shared, request.SharedID = set.Shared, set.SharedID
	return request
}

// claimsTxn returns the part of a binding's transaction that records the location of each new
// claim. v is the view on which the placement was decided. The transaction fails if one of the
// pod's claims has changed since then.
func (c *choice) claimsTxn(v *store.View) (txn store.Txn) {
	for _, claim := range c.claims.All {
		key := store.ClaimKey(claim.Key())
		txn.If = append(txn.If, store.Cond{Key: key, Revision: v.Lookup(key).Revision})
		if claim.Volume == nil {
			txn.Then = append(txn.Then, store.Write{Key: store.VolumeKey(claim.UID), Value: claim.NewVolume(c.to, c.info)})
		}
	}
	return txn
}

// releaseClaims removes the deleted claims that no bound pod refers to, and tells their nodes to
// delete the data. This is the only way in which a claim's data is deleted. A node keeps any
// directory of which the store has no record.
func (t *loop) releaseClaims(v *store.View) {
	txns := t.followReleases(v)
	for claim := range store.AllOf[*spec.PersistentVolumeClaim](v, store.Claims) {
		if !claim.Deleting() || len(t.index.ClaimUsers(claim.Key())) > 0 {
			continue
		}
		c, _ := fleet.LookupClaim(v, claim.Namespace, claim.Name)
		txn := store.Swap(c.Record.Key, c.Record.Revision, nil)
		if released := describeClaim(&t.index, c).Release(); released != nil {
			txn.Then = append(txn.Then, store.Write{Key: store.VolumeKey(c.UID), Value: released})
		}
		txns = append(txns, txn)
		// A StatefulSet may be waiting to create this claim again. Forget the earlier decisions, so
		// that the loop looks at all workloads.
		clear(t.workloads)
	}
	for i, w := range t.commitAll(txns) {
		t.writeFailed(w.err, "remove "+txns[i].Then[0].Key.String())
	}
}

// followReleases returns the transactions that update the records of released volumes. A record is
// deleted once its data is gone.
// If the node that should delete shared data cannot do so, another node gets the task.
func (t *loop) followReleases(v *store.View) (txns []store.Txn) {
	for rec := range v.All(store.Volumes) {
		volume := rec.Value.(*spec.PersistentVolume)
		if !volume.Released {
			continue
		}
		var deleter claims.Node
		if n, exists := fleet.LookupNode(v, volume.Node); exists {
			deleter = claimNode(&n)
		}
		if claims.Gone(rec.Key.Name, volume, deleter) {
			txns = append(txns, store.Swap(rec.Key, rec.Revision, nil))
		} else if next := claims.NextDeleter(volume, deleter, claimNodes(&t.index)); next != "" {
			txns = append(txns, store.Swap(rec.Key, rec.Revision, &spec.PersistentVolume{Node: next, SharedID: volume.SharedID, Released: true}))
		}
	}
	return txns
}
