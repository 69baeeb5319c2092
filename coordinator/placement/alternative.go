package placement

import "slices"

// CanMove reports for each pod whether it would start on another node if it moved now. Each pod
// must still be in Node.Bound of the node that its ExcludeNode names, together with another
// replica. The pods are judged independently.
func CanMove(nodes []Node, pods []Pod) []bool {
	f := newScheduler(nodes, pods)
	results := make([]bool, len(pods))
	for i := range pods {
		n := f.destination(&pods[i])
		results[i] = n != nil && f.getsImages(n, &pods[i])
	}
	return results
}

// destination returns the best other node for a bound pod, or nil. It reserves nothing.
func (f *scheduler) destination(p *Pod) (best *node) {
	from := slices.IndexFunc(f.nodes, func(n *node) bool { return n.Name == p.ExcludeNode })
	if from == none {
		return nil
	}
	s := f.search(p)
	// The pod leaves its topology domain. Required affinity needs no such correction, because
	// another replica stays on the node.
	s.addToSpread(from, -1)
	defer s.addToSpread(from, 1)
	s.updateSpreadMinima()
	var bestRank rank
	for _, n := range f.nodes {
		if f.filter(s, p, n) != fits {
			continue
		}
		r := rank{score: s.fullScore(n.index, n.lastChoice), usage: s.usageOf(n), index: n.index}
		if best == nil || compare(&r, &bestRank) < 0 {
			best, bestRank = n, r
		}
	}
	return best
}

// addToSpread counts more copies of the pod on a node, for its DoNotSchedule constraints.
func (s *search) addToSpread(node int, copies int32) {
	for _, c := range s.hard {
		if c.eligible[node] {
			c.pods[c.topology.domains[node]] += copies * c.self
		}
	}
}

// getsImages reports whether the node has each image of the pod that it may be unable to pull.
func (f *scheduler) getsImages(n *node, p *Pod) bool {
	if n.Lacks&RunImages != 0 {
		return true // the node runs the commands as host programs
	}
	for _, image := range p.LocalImages {
		needsCopy := p.NeverPull || len(f.images.importers[image]) > 0
		if needsCopy && !contains(f.images.nodes[image], n.index) {
			return false
		}
	}
	return true
}
