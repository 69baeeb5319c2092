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

// BoundToOther reports whether the pod was bound to an agent with a different data directory. The argument is the ID of the data
// directory to compare with.
func (p *Pod) BoundToOther(instance string) bool {
	return p.Binding != nil && p.Binding.Instance != "" && p.Binding.Instance != instance
}

// Orphaned reports whether the pod may still be running where the given agent instance cannot control it. This happens, for
// example, if the node's machine was replaced. A fenced pod is never orphaned, because it stopped when the earlier agent's lease
// expired.
func (p *Pod) Orphaned(instance string) bool {
	return p.BoundToOther(instance) && p.Binding.Class != spec.Fenced && !p.Phase().Final()
}

// Orphaned reports whether p may still be running where the current agent of its node cannot control it. See [Pod.Orphaned].
func Orphaned(v *store.View, p *Pod) bool {
	facts, _, ok := store.Get[*spec.NodeInfo](v, store.Key{Family: store.NodeFacts, Name: p.Node()})
	return ok && p.Orphaned(facts.Instance)
}
