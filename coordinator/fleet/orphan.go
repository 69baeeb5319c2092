package fleet

import (
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// BoundToOther reports whether the pod was bound to an agent other than the one with the given data directory.
func (p *Pod) BoundToOther(dataDirID string) bool {
	return p.Binding != nil && p.Binding.DataDirID != dataDirID
}

// Orphaned reports whether the pod may still be running under a previous agent of its node. A node gets a new agent when, for
// example, its machine is replaced. The argument identifies the current agent by the ID of its data directory.
//
// A fenced pod is never orphaned, because it stops when the previous agent's lease expires.
func (p *Pod) Orphaned(dataDirID string) bool {
	return p.BoundToOther(dataDirID) && p.Binding.Class != spec.Fenced && !p.Phase().Final()
}

// Orphaned is like [Pod.Orphaned], but looks up the node's current agent in the store. It returns false if that agent is unknown.
func Orphaned(v *store.View, p *Pod) bool {
	info, _, ok := store.Get[*spec.NodeInfo](v, store.Key{Family: store.NodeInfo, Name: p.Node()})
	return ok && p.Orphaned(info.DataDirID)
}
