package fleet

import (
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// RunsOnce reports whether the pod has restartPolicy Never. It is bound again only if its holder reports that it has not started.
func (p *Pod) RunsOnce() bool { return p.Spec.RestartPolicy == spec.RestartNever }

// Started reports whether the holder of the present binding has reported the start of a container.
func (p *Pod) Started() bool {
	h := p.Current()
	return h != nil && h.Status.Started()
}

// BoundToOther reports whether the pod was bound to an agent with another data directory than that of instance.
func (p *Pod) BoundToOther(instance string) bool {
	return p.Binding != nil && p.Binding.Instance != "" && p.Binding.Instance != instance
}

// Orphaned reports whether the pod may still run out of reach of the agent instance, as after its machine was replaced.
// A fenced pod can't: it has ended with the earlier agent's lease.
func (p *Pod) Orphaned(instance string) bool {
	return p.BoundToOther(instance) && p.Binding.Class != spec.Fenced && !p.Phase().Final()
}

// Orphaned is Pod.Orphaned for the present agent of the pod's node.
func Orphaned(v *store.View, p *Pod) bool {
	facts, _, ok := store.Get[*spec.NodeInfo](v, store.Key{Family: store.NodeFacts, Name: p.Node()})
	return ok && p.Orphaned(facts.Instance)
}
