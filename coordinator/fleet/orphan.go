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

// Withheld reports whether the agent with the given data directory must not get the pod, because it was bound to a previous agent of the
// node. Either the pod must not run a second time, or the previous machine may still send its writes to a shared claim.
func (p *Pod) Withheld(dataDirID string) bool {
	return p.RunsOnce() && p.Orphaned(dataDirID) || p.BoundToOther(dataDirID) && p.Binding.LateWrites && !p.Phase().Final()
}

// Withheld is like [Pod.Withheld], but looks up the node's current agent in the store.
func Withheld(v *store.View, p *Pod) bool {
	if p.Binding == nil || !p.RunsOnce() && !p.Binding.LateWrites {
		return false
	}
	info, _, ok := store.Get[*spec.NodeInfo](v, store.Key{Family: store.NodeInfo, Name: p.Node()})
	return ok && p.Withheld(info.DataDirID)
}
