package placement

import (
	"cmp"
	"slices"
)

// This file looks at every node, for pods whose rules or wishes may ease while others are placed.

// scanState is what a search keeps from one scan to the next.
type scanState struct {
	// order has the nodes that are not barred; nil before the first scan.
	*order
	// bestNodeScore is the most that may be wanted of one of them, whatever pods are near.
	bestNodeScore score
}

// order is nodes as they stand, the best first.
type order struct {
	usageOf func(*node) usage
	nodes   []int32
	// usages are the nodes', by index, as the order has them; logged is how much of the fleet's log is in it.
	usages []usage
	logged int
}

func (o *order) compare(a, b int32) int {
	return cmp.Or(o.usages[a].compare(&o.usages[b]), cmp.Compare(a, b))
}

// update brings the order up to date.
func (o *order) update(f *scheduler) {
	for ; o.logged < len(f.log); o.logged++ {
		i := f.log[o.logged]
		from, found := slices.BinarySearchFunc(o.nodes, i, o.compare)
		if !found {
			continue // it is barred
		}
		// How it stands only rises, so it comes further behind.
		o.usages[i] = o.usageOf(f.nodes[i])
		behind, _ := slices.BinarySearchFunc(o.nodes[from+1:], i, o.compare)
		copy(o.nodes[from:], o.nodes[from+1:from+1+behind])
		o.nodes[from+behind] = i
	}
}

// scans tells whether the search has to look at every node.
func (s *search) scans() bool {
	return len(s.affinity)+len(s.hard)+len(s.soft)+len(s.preferred)+len(s.weightedTerms) > 0
}

// scan finds the best node by looking at each, in the order in which they stand: so one that is wanted no more than the
// best so far can be passed over, and once one is wanted as much as any can be, the rest is not looked at.
func (f *scheduler) scan(s *search, p *Pod) int {
	f.updateOrder(s, p)
	s.updateSpreadMinima()
	best, bestScore, ideal := none, score{}, s.scoreBound()
	for _, i := range s.nodes {
		w := s.fullScore(i, f.anyLastChoice && f.nodes[i].lastChoice)
		if best != none && w.compare(&bestScore) >= 0 || s.filterInterPod(i) != fits || f.nodes[i].filterResources(p) != fits {
			continue
		}
		if best, bestScore = int(i), w; w.compare(&ideal) <= 0 {
			break
		}
	}
	return best
}

// updateOrder brings the search's order up to date.
func (f *scheduler) updateOrder(s *search, p *Pod) {
	if s.order != nil {
		s.update(f)
		return
	}
	if f.all == nil {
		f.all = &order{usageOf: (&search{owner: none}).usageOf, usages: make([]usage, len(f.nodes)), logged: len(f.log)}
		for i, n := range f.nodes {
			f.all.nodes, f.all.usages[i] = append(f.all.nodes, int32(i)), n.usageFor(none)
		}
		slices.SortFunc(f.all.nodes, f.all.compare)
	}
	f.all.update(f)
	// The order for nobody's pods is that for the owner's, but for the nodes that have some: they come behind.
	o := &order{usageOf: s.usageOf, nodes: make([]int32, 0, len(f.nodes)), usages: make([]usage, len(f.nodes)), logged: len(f.log)}
	var behind []int32
	for _, i := range f.all.nodes {
		n := f.nodes[i]
		if n.filterStatic(p) != fits {
			continue
		}
		o.usages[i] = s.usageOf(n)
		if o.usages[i].owned > 0 {
			behind = append(behind, i)
		} else {
			o.nodes = append(o.nodes, i)
		}
		if w := s.nodeScore(i, n.lastChoice); len(o.nodes)+len(behind) == 1 || w.compare(&s.bestNodeScore) < 0 {
			s.bestNodeScore = w
		}
	}
	slices.SortFunc(behind, o.compare)
	o.nodes = append(o.nodes, behind...)
	if s.images != nil && len(s.images.holders) > 0 {
		slices.SortFunc(o.nodes, o.compare)
	}
	s.order = o
}

// noDomainSkew is the skew of a node that is in no domain: more than any has.
const noDomainSkew = 1 << 40

// scoreBound is what no node can be wanted more than: the best domain of each wish, whether or not they have a node in common.
func (s *search) scoreBound() score {
	w := s.bestNodeScore
	for i := range s.preferred {
		c := s.preferred[i].counter
		best := int64(0)
		if len(c.pods) > 0 {
			if s.preferred[i].weight < 0 {
				best = s.preferred[i].weight * int64(slices.Min(c.pods))
			} else {
				best = s.preferred[i].weight * int64(slices.Max(c.pods))
			}
		}
		w.weight -= c.topology.maxWeight(best)
	}
	for _, t := range s.weightedTerms {
		best := int64(0)
		if len(t.weights) > 0 {
			best = slices.Max(t.weights)
		}
		w.weight -= t.topology.maxWeight(best)
	}
	for _, c := range s.soft {
		if len(c.pods) > 0 {
			w.skew += int64(slices.Min(c.pods))
		}
	}
	return w
}

// maxWeight is the most of what domains give and of the 0 that nodes outside get.
func (t *topology) maxWeight(best int64) int64 {
	if t.incomplete {
		return max(best, 0)
	}
	return best
}

// fullScore is what is wanted of a node with the pods near it.
func (s *search) fullScore(node int32, last bool) score {
	w := s.nodeScore(node, last)
	for i := range s.preferred {
		if d := s.preferred[i].counter.topology.domains[node]; d != none {
			w.weight -= s.preferred[i].weight * int64(s.preferred[i].counter.pods[d])
		}
	}
	for _, t := range s.weightedTerms {
		if d := t.topology.domains[node]; d != none {
			w.weight -= t.weights[d]
		}
	}
	for _, c := range s.soft {
		if d := c.topology.domains[node]; d != none {
			w.skew += int64(c.pods[d])
		} else {
			w.skew += noDomainSkew
		}
	}
	return w
}
