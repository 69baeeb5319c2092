package fleet

import (
	"fmt"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// BoundToOther reports whether the pod was bound to an agent other than the one with the given data
// directory.
func (p *Pod) BoundToOther(dataDirID string) bool {
	return p.Binding != nil && p.Binding.DataDirID != dataDirID
}

// Orphaned reports whether the pod may still be running under a previous agent of its node. A node
// gets a new agent when, for example, its machine is replaced. The argument identifies the current
// agent by the ID of its data directory.
//
// A pod of the failover class "fenced" is never orphaned, because it is killed when the previous
// agent's lease expires.
func (p *Pod) Orphaned(dataDirID string) bool {
	return p.BoundToOther(dataDirID) && p.Binding.Class != spec.Fenced && !p.Phase().Final()
}

// Orphaned is like [Pod.Orphaned], but looks up the node's current agent in the store. It returns
// false if that agent is unknown.
func Orphaned(v *store.View, p *Pod) bool {
	info, ok := v.NodeInfo(p.Node())
	return ok && p.Orphaned(info.DataDirID)
}

// MayStillWrite reports whether the pod was bound to a previous agent of its node, and that
// instance may still change a shared claim. This is possible if the old machine has cached writes,
// or if the pod keeps running after the lease has expired.
// dataDirID identifies the node's current agent.
func (p *Pod) MayStillWrite(dataDirID string) bool {
	return p.BoundToOther(dataDirID) && p.writesPastFence() && !p.Phase().Final()
}

// Withheld reports whether the pod must not be sent to the agent with the given data directory.
// This applies only to a pod that was bound to a previous agent of the node. Such a pod is withheld
// if it must not run a second time, or if its old instance may still write to a shared claim.
func (p *Pod) Withheld(dataDirID string) bool {
	mayRunTwice := p.RunsOnce() && p.Orphaned(dataDirID)
	return mayRunTwice || p.MayStillWrite(dataDirID)
}

// writesPastFence reports whether a bound pod can change a shared claim after its node's lease has
// expired.
func (p *Pod) writesPastFence() bool {
	unfencedWriter := p.Binding.WritesShared && p.Binding.Class == spec.Stay
	return p.Binding.LateWrites || unfencedWriter
}

// WithheldReason explains why a pod is not sent to its node's new agent (see [Pod.Withheld]), and
// how the user can end the wait.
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
	if p.Binding == nil {
		return false
	}
	// Fast path: a pod can be withheld only if it has restartPolicy Never, or may write to a shared
	// claim after its node's lease has expired. Skip the lookup for all other pods.
	if !p.RunsOnce() && !p.writesPastFence() {
		return false
	}
	info, ok := v.NodeInfo(p.Node())
	return ok && p.Withheld(info.DataDirID)
}
