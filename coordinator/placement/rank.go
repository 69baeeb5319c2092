package placement

import "cmp"

// rank is the sort key for choosing a pod's node: score first, then usage, then node name. Lower is
// better. Placing more pods never improves a node's rank, unless the pod has preferences about
// other pods.
type rank struct {
	score
	usage
	index int32
}

// score measures how well a node matches a pod's preferences. A lower score is better. See
// score.compare for the priority of the fields.
type score struct {
	unusable    bool // true if the node lacks an image that the pod must never pull
	pulls       bool // true if the pod moves from another node, and this node must first pull an image
	lastChoice  bool
	notImported int32 // number of the pod's images that only other nodes have imported
	softTaints  int32 // number of untolerated PreferNoSchedule taints
	weight      int64 // total weight of the matching affinity preferences, negated so that lower is better
	skew        int64 // for ScheduleAnyway spread constraints: number of matching pods in the node's topology domains
}

// usage describes how busy a node is, and breaks ties between nodes with equal scores. The node
// with the fewest replicas wins (see replicas.go). After that, the lowest load wins, and then the
// fewest pods in total.
type usage struct {
	load                               int64
	sameTemplate, otherTemplates, pods int32
}

func (f *scheduler) rank(s *search, n *node) rank {
	return rank{score: s.nodeScore(n.index, n.lastChoice), usage: s.usageOf(n), index: n.index}
}

// nodeScore returns a node's score. It ignores inter-pod preferences.
func (s *search) nodeScore(node int32, last bool) score {
	w := score{lastChoice: last, notImported: s.imports.missingOn(node)}
	if s.preferences != nil {
		p := s.preferences[node]
		w.softTaints = p.softTaints
		w.weight = -int64(p.weight)
	}
	if s.images.missingOn(node) {
		w = s.images.adjustScore(w)
		w.lastChoice = w.lastChoice || s.images.lowOnSpace[node]
	}
	return w
}

// usageOf returns how heavily a node is used. It adds a penalty if the node lacks one of the pod's
// images.
func (s *search) usageOf(n *node) usage {
	u := usage{load: n.load, pods: n.pods}
	u.sameTemplate, u.otherTemplates = s.countReplicas(n)
	if s.images.missingOn(n.index) {
		return s.images.adjustUsage(u)
	}
	return u
}

func compare(a, b *rank) int {
	if c := a.score.compare(&b.score); c != 0 {
		return c
	}
	if c := a.usage.compare(&b.usage); c != 0 {
		return c
	}
	return cmp.Compare(a.index, b.index)
}

func (a *score) compare(b *score) int {
	switch {
	case a.unusable != b.unusable:
		return falseFirst(a.unusable, b.unusable)
	case a.notImported != b.notImported:
		return cmp.Compare(a.notImported, b.notImported)
	case a.lastChoice != b.lastChoice:
		return falseFirst(a.lastChoice, b.lastChoice)
	case a.softTaints != b.softTaints:
		return cmp.Compare(a.softTaints, b.softTaints)
	case a.weight != b.weight:
		return cmp.Compare(a.weight, b.weight)
	case a.skew != b.skew:
		return cmp.Compare(a.skew, b.skew)
	}
	return falseFirst(a.pulls, b.pulls)
}

func falseFirst(a, b bool) int {
	switch {
	case a == b:
		return 0
	case b:
		return -1
	}
	return 1
}

func (a *usage) compare(b *usage) int {
	switch {
	case a.sameTemplate != b.sameTemplate:
		return cmp.Compare(a.sameTemplate, b.sameTemplate)
	case a.otherTemplates != b.otherTemplates:
		return cmp.Compare(a.otherTemplates, b.otherTemplates)
	case a.load != b.load:
		return cmp.Compare(a.load, b.load)
	}
	return cmp.Compare(a.pods, b.pods)
}
