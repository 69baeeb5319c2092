package fleet

import (
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// RunsOnce reports whether the pod has restartPolicy Never. Such a pod is bound again only if its agent reports that it never started.
func (p *Pod) RunsOnce() bool { return p.Spec.RestartPolicy == spec.RestartNever }

// Started reports whether a container has started under the current binding.
func (p *Pod) Started() bool {
	h := p.Current()
	return h != nil && h.Status.Started()
}

// BoundToOther reports whether the pod was bound to a different agent instance. An instance identifies an agent's data directory.
func (p *Pod) BoundToOther(instance string) bool {
	return p.Binding != nil && p.Binding.Instance != "" && p.Binding.Instance != instance
}

// Orphaned reports whether the pod may still run outside the control of the given agent instance, for example on a replaced
// machine. A fenced pod is never orphaned, because it stopped when the earlier agent's lease expired.
func (p *Pod) Orphaned(instance string) bool {
	return p.BoundToOther(instance) && p.Binding.Class != spec.Fenced && !p.Phase().Final()
}

// Orphaned calls Pod.Orphaned with the current agent instance of the pod's node.
func Orphaned(v *store.View, p *Pod) bool {
	facts, _, ok := store.Get[*spec.NodeInfo](v, store.Key{Family: store.NodeFacts, Name: p.Node()})
	return ok && p.Orphaned(facts.Instance)
}
