package fleet

import (
	"fmt"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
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

// MayStillWrite reports whether the pod's instance under a previous agent of its node may still change a shared claim. Either its
// machine has cached writes, or no fence ends its processes. The argument is the same as for [Pod.Orphaned].
func (p *Pod) MayStillWrite(dataDirID string) bool {
	return p.BoundToOther(dataDirID) && p.writesPastFence() && !p.Phase().Final()
}

// Withheld reports whether the agent with the given data directory must not get the pod, because it was bound to a previous agent of the
// node. Either the pod must not run a second time, or its old instance may still write to a shared claim.
func (p *Pod) Withheld(dataDirID string) bool {
	return p.RunsOnce() && p.Orphaned(dataDirID) || p.MayStillWrite(dataDirID)
}

// writesPastFence reports whether a bound pod can change a shared claim after its node's lease has expired.
func (p *Pod) writesPastFence() bool {
	return p.Binding.LateWrites || p.Binding.WritesShared && p.Binding.Class == spec.Stay
}

// WithheldReason explains why a withheld pod waits, and how to end the wait.
func (p *Pod) WithheldReason() string {
	why := "the data directory of node " + p.Node() + " was replaced; "
	if p.RunsOnce() {
		return why + p.StayReason()
	}
	return why + fmt.Sprintf("the old instance may still write to the pod's shared volume: run \"muster move %s --accept-risk -n %s\" once "+
		"you know that it can't", p.Name, p.Namespace)
}

// Withheld is like [Pod.Withheld], but looks up the node's current agent in the store.
func Withheld(v *store.View, p *Pod) bool {
	if p.Binding == nil || !p.RunsOnce() && !p.writesPastFence() {
		return false
	}
	info, _, ok := store.Get[*spec.NodeInfo](v, store.Key{Family: store.NodeInfo, Name: p.Node()})
	return ok && p.Withheld(info.DataDirID)
}
