package placement

import "slices"

// Feasibility is how a fleet stood at one moment, for asking again and again whether a pod would fit. Its method may be called from any
// goroutine.
type Feasibility struct{ scheduler *scheduler }

// NewFeasibility looks at nodes, which must not change any more.
func NewFeasibility(nodes []Node) *Feasibility { return &Feasibility{newScheduler(nodes, nil)} }

// Fits tells whether a pod surely fits a node. It may be false though the pod does, where that depends on pods near it: Place knows.
func (s *Feasibility) Fits(p *Pod) bool {
	if s.scheduler.interPod || len(p.Spread) > 0 || hasInterPodTerms(p.Affinity) {
		return false
	}
	return slices.ContainsFunc(s.scheduler.nodes, func(n *node) bool { return n.filterStatic(p) == fits && n.filterResources(p) == fits })
}
