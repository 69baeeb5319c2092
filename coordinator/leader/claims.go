package leader

import (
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
	// node has the data of the claims. It is empty if they have none yet.
	node string
	// missing and blocked explain why the pod can't be bound now. missing is about a claim that does not exist.
	missing, blocked string
}

func claimsOf(f *fleet.Index, p *spec.Pod) (out podClaims) {
	for _, name := range p.Spec.Claims() {
		c, ok := fleet.LookupClaim(f.View, p.Namespace, name)
		if !ok {
			out.missing = fmt.Sprintf("persistentvolumeclaim %q not found", name)
			continue
		}
		node, known := locate(f, &c)
		other := func(user *fleet.Pod) bool { return user.Key() != p.Key() && !finished(user) }
		why := ""
		switch {
		case c.Deleting():
			why = "is being deleted"
		case !known:
			why = "may have data from before the restore, but no node reports it: start that node, or delete the claim to begin without data"
		case node == "" && f.Unrecorded(c.Key().String()).Node != "":
			old := f.Unrecorded(c.Key().String())
			why = fmt.Sprintf("is new, but node %s has data of an earlier claim with this name: rename volumes/%s to volumes/%s "+
				"or delete it, and restart the agent", old.Node, old.UID, c.UID)
		case fleet.ClaimStatus(f.View, c.UID).Phase == spec.ClaimLost:
			why = "has lost its data on node " + node + ": bring the data back, or delete the claim to begin without data"
		case node != "" && out.node != "" && node != out.node:
			why = "is on node " + node + ", but another claim of the pod is on node " + out.node
		case slices.Contains(c.Spec.AccessModes, spec.ReadWriteOncePod) && slices.ContainsFunc(f.ClaimUsers(node, c.Key()), other):
			why = "has the access mode ReadWriteOncePod, and another pod uses it"
		case node != "":
			out.node = node
		}
		out.all = append(out.all, c)
		if why != "" {
			out.blocked = fmt.Sprintf("persistentvolumeclaim %q %s", name, why)
		}
	}
	return out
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
	request.VolumeNode = p.node
	for _, c := range p.all {
		if c.Volume == nil {
			request.NewVolumes++
		}
	}
}

// txn returns the part of a binding's transaction that records the node of the new claims. It fails if a claim has changed.
func (p *podClaims) txn(v *store.View, node, dataDirID string) (txn store.Txn) {
	for _, c := range p.all {
		txn.If = append(txn.If, store.Cond{Key: c.Record.Key, Revision: c.Record.Revision})
		if c.Volume == nil {
			volume := &spec.PersistentVolume{Node: node}
			if !restored(v, &c) {
				volume.DataDirID = dataDirID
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
		if c.Volume == nil || slices.Contains(c.Spec.AccessModes, spec.ReadWriteOncePod) {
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
		node, _ := locate(&t.index, &c)
		if len(t.index.ClaimUsers(node, c.Key())) > 0 {
			continue
		}
		txn := store.Swap(c.Record.Key, c.Record.Revision, nil)
		if node != "" {
			txn.Then = append(txn.Then, store.Write{Key: store.VolumeKey(c.UID), Value: &spec.PersistentVolume{Node: node, Released: true}})
		}
		txns = append(txns, txn)
		clear(t.workloads) // a StatefulSet may be waiting to create the claim again
	}
	for rec := range v.All(store.Volumes) {
		if volume := rec.Value.(*spec.PersistentVolume); volume.Released {
			if n, exists := fleet.LookupNode(v, volume.Node); !exists || n.Verdict() == spec.VerdictReady && !n.HasVolume(rec.Key.Name) {
				txns = append(txns, store.Swap(rec.Key, rec.Revision, nil))
			}
		}
	}
	for i, w := range t.commitAll(txns) {
		t.writeFailed(w.err, "remove "+txns[i].Then[0].Key.String())
	}
}
