package placement

import "slices"

// Feasibility is a snapshot of the nodes that can quickly check whether a pod fits. It is meant for repeated checks, and is safe
// for concurrent use.
type Feasibility struct{ scheduler *scheduler }

// NewFeasibility returns a snapshot of nodes. The caller must not modify them afterwards.
func NewFeasibility(nodes []Node) *Feasibility { return &Feasibility{newScheduler(nodes, nil)} }

// Fits is a quick check for a node that can take the pod. True means that there is such a node. The result is always false if pod
// affinity, pod anti-affinity or topology spread is involved. Use Place in that case.
func (s *Feasibility) Fits(p *Pod) bool {
	if s.scheduler.interPod || len(p.Spread) > 0 || hasInterPodTerms(p.Affinity) {
		return false
	}
	return slices.ContainsFunc(s.scheduler.nodes, func(n *node) bool { return n.filterStatic(p) == fits && n.filterResources(p) == fits })
}
