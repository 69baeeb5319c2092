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

// BoundToOther reports whether the pod was bound to a different agent. The argument identifies an agent by the ID of its data directory.
func (p *Pod) BoundToOther(instance string) bool {
	return p.Binding != nil && p.Binding.Instance != "" && p.Binding.Instance != instance
}

// Orphaned reports whether the pod was bound to a previous agent of its node and may still be running. This can happen if the
// node's machine was replaced. The argument is the ID of the current agent's data directory. A fenced pod is never orphaned,
// because it stops when the previous agent's lease expires.
func (p *Pod) Orphaned(instance string) bool {
	return p.BoundToOther(instance) && p.Binding.Class != spec.Fenced && !p.Phase().Final()
}

// Orphaned calls [Pod.Orphaned] for the current agent of the pod's node. It returns false if the node has no node info.
func Orphaned(v *store.View, p *Pod) bool {
	facts, _, ok := store.Get[*spec.NodeInfo](v, store.Key{Family: store.NodeFacts, Name: p.Node()})
	return ok && p.Orphaned(facts.Instance)
}
