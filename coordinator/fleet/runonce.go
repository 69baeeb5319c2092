package fleet

import (
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// RunsOnce reports whether the pod has restartPolicy Never. Such a pod gets a new binding only if its agent reports that the pod
// never started.
func (p *Pod) RunsOnce() bool { return p.Spec.RestartPolicy == spec.RestartNever }

// Started reports whether a container has started under the current binding.
func (p *Pod) Started() bool {
	h := p.Current()
	return h != nil && h.Status.Started()
}

// BoundToOther reports whether the pod was bound to an agent other than the given one. The argument is the ID of an agent's data
// directory.
func (p *Pod) BoundToOther(dataDirID string) bool {
	return p.Binding != nil && p.Binding.DataDirID != "" && p.Binding.DataDirID != dataDirID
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
	facts, _, ok := store.Get[*spec.NodeInfo](v, store.Key{Family: store.NodeFacts, Name: p.Node()})
	return ok && p.Orphaned(facts.DataDirID)
}
