package placement

import "slices"

// Feasibility quickly checks whether a pod fits on any node, using a snapshot of the nodes. It is
// meant for repeated checks, and is safe for concurrent use.
type Feasibility struct{ scheduler *scheduler }

// NewFeasibility returns a snapshot of nodes. The caller must not modify them afterwards.
func NewFeasibility(nodes []Node) *Feasibility { return &Feasibility{newScheduler(nodes, nil)} }

// Fits reports whether the pod certainly fits on some node. It does not evaluate pod affinity, pod
// anti-affinity or topology spread, and returns false if they are involved. Use Place in that case.
func (s *Feasibility) Fits(p *Pod) bool {
	if s.scheduler.interPod || len(p.Spread) > 0 || hasInterPodTerms(p.Affinity) {
		return false
	}
	return slices.ContainsFunc(s.scheduler.nodes, func(n *node) bool { return n.filterStatic(p) == fits && n.filterResources(p) == fits })
}
