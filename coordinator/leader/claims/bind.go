package claims

import (
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

// Exclusive returns the UIDs of the claims for which the leader must bind pods one at a time. The
// first pod's binding decides where the data of such a claim is, or which pods may use it. A second
// pod must therefore wait until that binding is stored.
func (s *Set) Exclusive() (uids []string) {
	for _, c := range s.All {
		if c.Volume == nil || c.onePod() || c.sharedByOneNode() {
			uids = append(uids, c.UID)
		}
	}
	return uids
}

func (c *Claim) sharedByOneNode() bool { return c.Spec.Shared() && !c.Spec.ManyNodes() }

// FillBinding sets the fields of a pod's new binding that depend on its claims.
func (s *Set) FillBinding(b *spec.Binding, pod *spec.Pod, node *spec.NodeInfo) {
	local := slices.ContainsFunc(s.All, func(c *Claim) bool { return !c.Spec.Shared() })
	b.Class = pod.FailoverClassWith(local)
	b.SharedClaims = s.Shared && !local
	if b.Class == spec.Fast && slices.ContainsFunc(s.All, (*Claim).sharedByOneNode) {
		// Only one node may use the claim at a time. A "fast" pod may briefly run on two nodes, so
		// use the class that forbids this.
		b.Class = spec.Fenced
	}
	for _, c := range s.All {
		if !c.Spec.Shared() || b.Class == spec.Fast {
			continue
		}
		writes := func(v spec.Volume) bool { return v.Claim != nil && v.Claim.ClaimName == c.Name && !v.Claim.ReadOnly }
		b.WritesShared = b.WritesShared || slices.ContainsFunc(pod.Spec.Volumes, writes)
	}
	b.LateWrites = b.WritesShared && node.Shared.LateWrites
}

// NewVolume returns the Volume for a claim whose first pod is bound to the given node.
func (c *Claim) NewVolume(node string, info *spec.NodeInfo) *spec.PersistentVolume {
	switch {
	case c.Spec.Shared():
		return &spec.PersistentVolume{SharedID: info.Shared.ID}
		// The claim is from a snapshot, and its data already exists. Leave DataDirID empty, so that
		// no agent may create an empty directory in its place.
	case c.Restored:
		return &spec.PersistentVolume{Node: node}
	}
	return &spec.PersistentVolume{Node: node, DataDirID: info.DataDirID}
}
