package fleet

import (
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// Claim combines a volume claim with the location of its data.
type Claim struct {
	*spec.PersistentVolumeClaim
	// Record is the store record from which the claim was read.
	Record *store.Record
	// Volume records where the claim's data is. It is nil until a pod that uses the claim is bound
	// to a node.
	// VolumeRevision is the revision of that record, or 0.
	Volume         *spec.PersistentVolume
	VolumeRevision int64
}

// LookupClaim returns a claim and reports whether it exists.
func LookupClaim(v *store.View, namespace, name string) (c Claim, ok bool) {
	c.Record = v.Lookup(store.ClaimKey(spec.ObjectName{Namespace: namespace, Name: name}))
	if c.Record == nil {
		return c, false
	}
	c.PersistentVolumeClaim = c.Record.Value.(*spec.PersistentVolumeClaim)
	c.Volume, c.VolumeRevision, _ = store.Get[*spec.PersistentVolume](v, store.VolumeKey(c.UID))
	return c, true
}

// ClaimStatus returns the status of the claim with the given UID.
func ClaimStatus(v *store.View, uid string) spec.PersistentVolumeClaimStatus {
	volume, _, ok := store.Get[*spec.PersistentVolume](v, store.VolumeKey(uid))
	if !ok || volume.SharedID != "" {
		return spec.PersistentVolumeClaimStatus{Phase: spec.ClaimBound}
	}
	n, _ := LookupNode(v, volume.Node)
	sameDataDir := n.Info != nil && n.Info.DataDirID == volume.DataDirID
	if !sameDataDir && !n.HasVolume(uid) {
		return spec.PersistentVolumeClaimStatus{Phase: spec.ClaimLost, Node: volume.Node}
	}
	return spec.PersistentVolumeClaimStatus{Phase: spec.ClaimBound, Node: volume.Node}
}

// HasVolume reports whether the node's agent has reported the data of the claim with the given UID.
func (n *Node) HasVolume(uid string) (has bool) {
	if n.Info != nil {
		_, has = n.Info.Volumes[uid]
	}
	return has
}

// Directory is the data of a claim on a node.
type Directory struct{ Node, UID string }

// Unrecorded finds the data of a claim that a node reports, but of which the store has no record.
// This happens after a restore from a snapshot that is older than the data. key is either the UID
// or the "namespace/name" of the claim. The result is zero if no node reports such data.
func (s *Index) Unrecorded(key string) Directory {
	if s.unrecorded == nil {
		s.unrecorded = map[string]Directory{}
		for rec := range s.View.All(store.NodeInfo) {
			for uid, name := range rec.Value.(*spec.NodeInfo).Volumes {
				if s.View.Lookup(store.VolumeKey(uid)) == nil {
					dir := Directory{Node: rec.Key.Name, UID: uid}
					s.unrecorded[uid] = dir
					s.unrecorded[name] = dir
				}
			}
		}
	}
	return s.unrecorded[key]
}

// ClaimUsers returns the bound pods that refer to a claim, sorted by name.
func (s *Index) ClaimUsers(claim spec.ObjectName) []*Pod {
	if s.claimUsers == nil {
		s.claimUsers = map[spec.ObjectName][]*Pod{}
		for _, p := range s.Pods {
			if p.Binding == nil {
				continue
			}
			for _, name := range p.Spec.Claims() {
				key := spec.ObjectName{Namespace: p.Namespace, Name: name}
				s.claimUsers[key] = append(s.claimUsers[key], p)
			}
		}
	}
	return s.claimUsers[claim]
}

// HasLocalClaim reports whether the pod is bound, and has a claim whose data is on that node.
func (p *Pod) HasLocalClaim() bool {
	return p.Binding != nil && !p.Binding.SharedClaims && len(p.Spec.Claims()) > 0
}

// FailoverClass returns the pod's failover class. Unlike spec.Pod.FailoverClass, it uses the pod's
// binding to tell local claims from shared ones.
func (p *Pod) FailoverClass() spec.FailoverClass { return p.FailoverClassWith(p.HasLocalClaim()) }

// Pinned reports whether a local claim or spec.nodeName ties the pod to one node for ever.
func (p *Pod) Pinned() bool { return p.HasLocalClaim() || p.Spec.NodeName != "" }

// LocalData returns the data that a move would leave behind, like spec.Pod.LocalData. It returns
// nil for a pinned pod, which never moves.
func (p *Pod) LocalData() []string {
	if p.Pinned() {
		return nil
	}
	return p.Pod.LocalData()
}
