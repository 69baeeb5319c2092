package placement

import (
	"cmp"
	"slices"
)

// This file finds the best node by a linear scan. A scan is needed if placing one pod can make a
// node a better choice for the next pod, as with pod affinity.

// scanState caches data for scheduler.scan. It is reused for pods that have the same requirements.
type scanState struct {
	// order contains the nodes that pass filterStatic. It is nil before the first scan.
	*order
	// bestNodeScore is the best nodeScore among the nodes that pass filterStatic.
	bestNodeScore score
}

// order is a list of nodes sorted by usage, lowest first.
type order struct {
	usageOf func(*node) usage
	nodes   []int32
	// usages contains the sort key of each node, by node index.
	usages []usage
	// logged is the length that scheduler.log had when the nodes were last sorted. scheduler.log
	// has one entry for each placed pod.
	logged int
}

func (o *order) compare(a, b int32) int {
	return cmp.Or(o.usages[a].compare(&o.usages[b]), cmp.Compare(a, b))
}

// update keeps o.nodes sorted by usage. It moves each node that has received pods since the last
// call.
func (o *order) update(f *scheduler) {
	for ; o.logged < len(f.log); o.logged++ {
		i := f.log[o.logged]
		from, found := slices.BinarySearchFunc(o.nodes, i, o.compare)
		if !found {
			continue // filterStatic rejected the node
		}
		// Placing a pod only increases a node's usage, so the node can only move toward the end of
		// o.nodes.
		o.usages[i] = o.usageOf(f.nodes[i])
		behind, _ := slices.BinarySearchFunc(o.nodes[from+1:], i, o.compare)
		copy(o.nodes[from:], o.nodes[from+1:from+1+behind])
		o.nodes[from+behind] = i
	}
}

// scans reports whether the pod's rules require a linear scan of the nodes instead of the priority
// queue.
func (s *search) scans() bool {
	return len(s.affinity)+len(s.hard)+len(s.soft)+len(s.preferred)+len(s.weightedTerms) > 0
}

// scan returns the index of the best node, or -1 if no node fits. It visits the least used nodes
// first. If two nodes have the same score, the first one wins. The scan stops early at a node with
// the best possible score (see scoreBound).
func (f *scheduler) scan(s *search, p *Pod) int {
	f.updateOrder(s, p)
	s.updateSpreadMinima()
	best := none
	bestScore := score{}
	ideal := s.scoreBound()
	for _, i := range s.nodes {
		w := s.fullScore(i, f.anyLastChoice && f.nodes[i].lastChoice)
		noBetter := best != none && w.compare(&bestScore) >= 0
		if noBetter || s.filterInterPod(i) != fits || f.nodes[i].filterResources(p) != fits {
			continue
		}
		best = int(i)
		bestScore = w
		if w.compare(&ideal) <= 0 {
			break
		}
	}
	return best
}

// updateOrder creates or updates s.order, the sorted list of nodes that scan visits.
func (f *scheduler) updateOrder(s *search, p *Pod) {
	if s.order != nil {
		s.update(f)
		return
	}
	if f.all == nil {
		f.all = &order{usageOf: (&search{owner: none}).usageOf, usages: make([]usage, len(f.nodes)), logged: len(f.log)}
		for i, n := range f.nodes {
			f.all.nodes = append(f.all.nodes, int32(i))
			f.all.usages[i] = f.all.usageOf(n)
		}
		slices.SortFunc(f.all.nodes, f.all.compare)
	}
	f.all.update(f)
	// Start from the sorted list of all nodes. Nodes that already run pods of the same owner move
	// to the end of the list.
	o := &order{usageOf: s.usageOf, nodes: make([]int32, 0, len(f.nodes)), usages: make([]usage, len(f.nodes)), logged: len(f.log)}
	var behind []int32
	for _, i := range f.all.nodes {
		n := f.nodes[i]
		if n.filterStatic(p) != fits {
			continue
		}
		o.usages[i] = s.usageOf(n)
		if o.usages[i].sameTemplate+o.usages[i].otherTemplates > 0 {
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

// noDomainSkew is added to score.skew for a node that lacks the topology label of a spread
// constraint. The value is larger than any pod count, so such a node ranks behind the nodes that
// have the label.
const noDomainSkew = 1 << 40

// scoreBound returns a score that no node can beat. For each of the pod's preferences, it assumes
// that the node is in the best topology domain, such as the best zone. It is possible that no real
// node reaches this score.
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

// maxWeight returns the highest affinity weight that any node can have. The parameter best is the
// highest weight of any topology domain, such as a zone. A node without the topology label has the
// weight 0. If such a node exists, the result is therefore at least 0.
func (t *topology) maxWeight(best int64) int64 {
	if t.incomplete {
		return max(best, 0)
	}
	return best
}

// fullScore is like nodeScore, but also includes inter-pod preferences.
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
