package leader

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/fleet"
	"github.com/musterhq/muster/coordinator/leader/placement"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// podClaims has a pod's volume claims, and the constraints that they put on its placement.
type podClaims struct {
	all []fleet.Claim
	// node is the only node that can provide the claims, or "". sharedID is the shared directory for their data, or "".
	node, sharedID string
	// fenced has the other users of a ReadWriteOnce claim that leave a lost node too.
	fenced []*fleet.Pod
	// missing and blocked explain why the pod can't be bound now. missing is about a claim that does not exist.
	missing, blocked string
	// inDoubt is true if a new claim may have data that the cluster does not know. That blocks the pod, unless a user accepts the risk.
	inDoubt bool
}

// claimsOf looks up a pod's claims. fenced reports whether a bound pod can no longer write, although it still has its binding.
func (l *Leader) claimsOf(f *fleet.Index, p *spec.Pod, fenced func(*fleet.Pod) bool) (out podClaims) {
	for _, name := range p.Spec.Claims() {
		c, ok := fleet.LookupClaim(f.View, p.Namespace, name)
		if !ok {
			out.missing = fmt.Sprintf("persistentvolumeclaim %q not found", name)
			continue
		}
		node, why := "", ""
		if !c.Spec.Shared() {
			if node, why = localNode(f, &c); node == "" && why == "" {
				why = doubtAfterRestore(f, p)
				out.inDoubt = out.inDoubt || why != ""
				if _, accepted := l.mayStartEmpty.Load(p.UID); accepted {
					why = ""
				}
			}
		} else if c.Volume != nil {
			if out.sharedID != "" && out.sharedID != c.Volume.SharedID {
				why = "is in another shared directory than another claim of the pod"
			}
			out.sharedID = c.Volume.SharedID
		}
		for _, user := range f.ClaimUsers(c.Key()) {
			switch {
			case user.Key() == p.Key() || c.Spec.ManyNodes() || finished(user):
			case c.Spec.Shared() && fenced(user):
				out.fenced = append(out.fenced, user)
			case c.Spec.Shared() && fleet.Withheld(f.View, user): // the node's name may belong to another machine now
				why = "is in use by pod " + user.Name + ": " + user.WithheldReason()
			case slices.Contains(c.Spec.AccessModes, spec.ReadWriteOncePod):
				why = cmp.Or(why, "has the access mode ReadWriteOncePod, and another pod uses it")
			case c.Spec.Shared():
				node = user.Node()
			}
		}
		switch {
		case c.Deleting():
			why = "is being deleted"
		case node != "" && out.node != "" && node != out.node:
			why = "is on node " + node + ", but another claim of the pod is on node " + out.node
		}
		out.all, out.node = append(out.all, c), cmp.Or(out.node, node)
		if why != "" {
			out.blocked = fmt.Sprintf("persistentvolumeclaim %q %s", name, why)
		}
	}
	if out.sharedID == "" && slices.ContainsFunc(out.all, func(c fleet.Claim) bool { return c.Spec.Shared() }) {
		out.sharedID = commonSharedID(f.Nodes)
	}
	return out
}

// commonSharedID returns the ID of the shared directory that most nodes report, or "". New claims go there, because another
// directory is probably a mount point without its file system.
func commonSharedID(nodes []*fleet.Node) (common string) {
	counts := map[string]int{}
	for _, n := range nodes {
		if n.Info != nil && n.Info.Shared.ID != "" {
			if counts[n.Info.Shared.ID]++; counts[n.Info.Shared.ID] > counts[common] {
				common = n.Info.Shared.ID
			}
		}
	}
	return common
}

// localNode returns the node that has a local claim's data, or "" if it has none yet. If no pod may use the claim now, why explains that.
func localNode(f *fleet.Index, c *fleet.Claim) (node, why string) {
	node, known := locate(f, c)
	switch old := f.Unrecorded(c.Key().String()); {
	case !known:
		why = "may have data from before the restore, but no node reports it: start that node, or delete the claim to begin without data"
	case node == "" && old.Node != "":
		why = fmt.Sprintf("is new, but node %s has data of an earlier claim with this name: rename volumes/%s to volumes/%s "+
			"or delete it, and restart the agent", old.Node, old.UID, c.UID)
	case fleet.ClaimStatus(f.View, c.UID).Phase == spec.ClaimLost:
		why = "has lost its data on node " + node + ": bring the data back, or delete the claim to begin without data"
	}
	return node, why
}

// doubtAfterRestore explains why a pod must wait with a new local claim. It returns "" unless a node's list of volumes is from a snapshot.
func doubtAfterRestore(f *fleet.Index, p *spec.Pod) string {
	s, _, ok, _ := restore.Load(f.View) // a coordinator does not start with a damaged record
	if !ok {
		return ""
	}
	i := slices.IndexFunc(f.Nodes, func(n *fleet.Node) bool { return n.Info != nil && n.InfoRevision < s.Generation })
	if i < 0 {
		return ""
	}
	return fmt.Sprintf("is new, but node %s has not connected since the restore, and may have data with that name: start or delete "+
		"that node, or run \"muster move %s --accept-risk -n %s\" to begin without data", f.Nodes[i].Name, p.Name, p.Namespace)
}

// acceptEmptyClaims lets an unbound pod start although its claims are in doubt. It reports whether they are.
func (l *Leader) acceptEmptyClaims(p *spec.Pod) bool {
	_, claims := l.request(p)
	if claims.inDoubt {
		l.mayStartEmpty.Store(p.UID, true)
		l.wake.Notify()
	}
	return claims.inDoubt
}

// locate returns the node that has a claim's data, or "" if it has none. A pod may have used a claim from a snapshot after the snapshot
// was taken. If no node reports the data of such a claim, known is false.
func locate(f *fleet.Index, c *fleet.Claim) (node string, known bool) {
	if c.Volume != nil {
		return c.Volume.Node, true
	}
	node = f.Unrecorded(c.UID).Node
	return node, node != "" || !restored(f.View, c)
}

// restored reports whether the claim may come from a snapshot.
func restored(v *store.View, c *fleet.Claim) bool {
	s, _, ok, err := restore.Load(v)
	return err != nil || ok && c.Record.Created <= s.Generation
}

// constrain limits a pod's placement to the nodes that can provide its claims.
func (p *podClaims) constrain(request *placement.Pod) {
	request.VolumeNode, request.SharedID = p.node, p.sharedID
	for _, c := range p.all {
		if c.Spec.Shared() {
			request.Shared = true
		} else if c.Volume == nil {
			request.NewVolumes++
		}
	}
}

// fillBinding sets the fields of a pod's new binding that depend on its claims.
func (p *podClaims) fillBinding(b *spec.Binding, pod *spec.Pod, node *spec.NodeInfo) {
	local := slices.ContainsFunc(p.all, func(c fleet.Claim) bool { return !c.Spec.Shared() })
	b.Class, b.SharedClaims = pod.FailoverClassWith(local), len(p.all) > 0 && !local
	for _, c := range p.all {
		if !c.Spec.Shared() || b.Class == spec.Fast && c.Spec.ManyNodes() {
			continue
		}
		if b.Class == spec.Fast { // two instances would violate the access mode
			b.Class = spec.Fenced
		}
		writes := func(v spec.Volume) bool { return v.Claim != nil && v.Claim.ClaimName == c.Name && !v.Claim.ReadOnly }
		b.WritesShared = b.WritesShared || slices.ContainsFunc(pod.Spec.Volumes, writes)
	}
	b.LateWrites = b.WritesShared && node.Shared.LateWrites
}

// txn returns the part of a binding's transaction that records where the new claims are. It fails if a claim has changed.
func (p *podClaims) txn(v *store.View, node string, info *spec.NodeInfo) (txn store.Txn) {
	for _, c := range p.all {
		txn.If = append(txn.If, store.Cond{Key: c.Record.Key, Revision: c.Record.Revision})
		if c.Volume == nil {
			volume := &spec.PersistentVolume{Node: node}
			if c.Spec.Shared() {
				volume = &spec.PersistentVolume{SharedID: info.Shared.ID}
			} else if !restored(v, &c) {
				volume.DataDirID = info.DataDirID
			}
			txn.Then = append(txn.Then, store.Write{Key: store.VolumeKey(c.UID), Value: volume})
		}
	}
	return txn
}

// exclusive returns the UIDs of the claims that allow only one binding in a round of placement. A second pod must wait until the first
// binding is stored.
func (p *podClaims) exclusive() (uids []string) {
	for _, c := range p.all {
		if c.Volume == nil || slices.Contains(c.Spec.AccessModes, spec.ReadWriteOncePod) || c.Spec.Shared() && !c.Spec.ManyNodes() {
			uids = append(uids, c.UID)
		}
	}
	return uids
}

// releaseClaims removes the deleted claims that no bound pod refers to, and tells their nodes to delete the data. Nothing else deletes
// that data: a node keeps a directory that the store does not know.
func (t *loop) releaseClaims(v *store.View) {
	var txns []store.Txn
	for claim := range store.AllOf[*spec.PersistentVolumeClaim](v, store.Claims) {
		if !claim.Deleting() {
			continue
		}
		c, _ := fleet.LookupClaim(v, claim.Namespace, claim.Name)
		if len(t.index.ClaimUsers(c.Key())) > 0 {
			continue
		}
		txn, released := store.Swap(c.Record.Key, c.Record.Revision, nil), &spec.PersistentVolume{Released: true}
		if released.Node, _ = locate(&t.index, &c); c.Volume != nil {
			released.SharedID = c.Volume.SharedID
		}
		if released.Node != "" || released.SharedID != "" {
			txn.Then = append(txn.Then, store.Write{Key: store.VolumeKey(c.UID), Value: released})
		}
		txns = append(txns, txn)
		clear(t.workloads) // a StatefulSet may be waiting to create the claim again
	}
	for rec := range v.All(store.Volumes) {
		if volume := rec.Value.(*spec.PersistentVolume); volume.Released {
			if next := t.afterRelease(rec.Key.Name, volume); next != rec.Value {
				txns = append(txns, store.Swap(rec.Key, rec.Revision, next))
			}
		}
	}
	for i, w := range t.commitAll(txns) {
		t.writeFailed(w.err, "remove "+txns[i].Then[0].Key.String())
	}
}

// afterRelease returns the next value of a released volume's record, or nil if its data is gone. It chooses the node that deletes the
// data of a shared claim.
func (t *loop) afterRelease(uid string, volume *spec.PersistentVolume) store.Value {
	n, exists := fleet.LookupNode(t.index.View, volume.Node)
	if volume.SharedID == "" {
		if !exists || n.Verdict() == spec.VerdictReady && !n.HasVolume(uid) {
			return nil
		}
		return volume
	}
	canDelete := func(n *fleet.Node) bool {
		return n.Verdict() == spec.VerdictReady && n.Info != nil && n.Info.Shared.ID == volume.SharedID
	}
	if n.Info != nil && slices.Contains(n.Info.Shared.Deleted, uid) {
		return nil
	}
	if i := slices.IndexFunc(t.index.Nodes, canDelete); i >= 0 && !canDelete(&n) {
		return &spec.PersistentVolume{Node: t.index.Nodes[i].Name, SharedID: volume.SharedID, Released: true}
	}
	return volume
}
