package placement

import "slices"

// Feasibility is a snapshot of the nodes for quick, repeated checks of whether a pod fits. It is safe for concurrent use.
type Feasibility struct{ scheduler *scheduler }

// NewFeasibility returns a snapshot of nodes. The caller must not modify them afterwards.
func NewFeasibility(nodes []Node) *Feasibility { return &Feasibility{newScheduler(nodes, nil)} }

// Fits reports whether the pod certainly fits on some node. It returns false if inter-pod rules are involved. Use Place in that case.
func (s *Feasibility) Fits(p *Pod) bool {
	if s.scheduler.interPod || len(p.Spread) > 0 || hasInterPodTerms(p.Affinity) {
		return false
	}
	return slices.ContainsFunc(s.scheduler.nodes, func(n *node) bool { return n.filterStatic(p) == fits && n.filterResources(p) == fits })
}
