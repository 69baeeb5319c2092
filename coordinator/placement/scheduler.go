package placement

import (
	"cmp"
	"math"
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

// none is an index that refers to nothing. It is used for pod owners, topology domains and nodes.
const none = -1

// scheduler is the state of one round of placement.
type scheduler struct {
	nodes    []*node
	owners   map[string]int32 // index of each owner by UID; covers only the pods being placed
	shapes   map[string]*search
	rankings map[string]*ranking // keyed by tolerations and preferred node affinity
	placed   int
	log      []int32 // the chosen node of each placed pod, in order
	all      *order  // all nodes, sorted by load and pod count; nil before the first scan
	writer   keyWriter
	images   imageIndex
	// terminating has the nodes with a terminating pod, by the index of its owner.
	terminating map[int32][]*node
	// anySoftTaint is true if any node has a PreferNoSchedule taint.
	anySoftTaint bool
	// anyLastChoice is true if any node has Unreliable set.
	anyLastChoice bool
	interPodState
}

// ranking is a snapshot of the schedulable nodes, sorted with the best node first. One ranking can
// be used for pods of different Deployments. The order therefore ignores how many replicas of a
// Deployment each node runs.
type ranking struct {
	ranks []rank
	// at is the number of pods that had been placed when the nodes were ranked, or -1 before the
	// first ranking.
	at int
	// preferences is indexed by node. It is nil if no preferences apply.
	preferences     []preference
	toleratesCordon bool
}

// rankingTTL is how many pods may be placed before a cached ranking of the nodes must be rebuilt.
const rankingTTL = 64

// search is a priority queue of nodes. All pods with the same placement requirements share one
// search (see keyWriter.shape).
//
// Placing a pod can only make a node's rank worse. The queue therefore recomputes a rank only when
// its node reaches the front. If the rank is unchanged, that node is the best one. If a pod does
// not fit on a node, the node is removed from the queue permanently.
type search struct {
	owner        int32
	template     string
	preferences  []preference
	unvisited    []rank            // the nodes not yet examined, in the order of the initial ranking
	visited      []rank            // min-heap of the examined nodes on which the pod may still fit
	explanations map[string]string // cached results of scheduler.explain, keyed by Pod.ExcludeNode
	explainedAt  int               // how many pods had been placed when the explanations were cached
	images       *imagePenalty     // nil for pods without images
	imports      imports
	interPodRules
	scanState
}

func newScheduler(nodes []Node, pods []Pod) *scheduler {
	f := &scheduler{nodes: make([]*node, len(nodes)), owners: map[string]int32{}, shapes: map[string]*search{},
		rankings: map[string]*ranking{}, terminating: map[int32][]*node{}}
	for i := range pods {
		p := &pods[i]
		if _, ok := f.owners[p.Owner]; !ok && p.Owner != "" {
			f.owners[p.Owner] = int32(len(f.owners))
		}
		f.interPod = f.interPod || len(p.Spread) > 0 || hasInterPodTerms(p.Affinity)
	}
	all := make([]node, len(nodes))
	for i := range nodes {
		n := &all[i]
		n.Node = nodes[i]
		n.free = nodes[i].Allocatable
		n.maxPods = int32(min(nodes[i].MaxPods, math.MaxInt32))
		n.lastChoice = nodes[i].Unreliable
		for j := range n.Bound {
			b := &n.Bound[j]
			n.addPod(b.Requests, b.HostPorts)
			switch owner := f.owner(b.Owner); {
			case owner == none:
			case b.Terminating:
				f.terminating[owner] = append(f.terminating[owner], n)
			case !b.Leaving:
				n.addReplica(owner, b.Template)
			}
			f.interPod = f.interPod || hasInterPodTerms(b.Affinity)
		}
		n.updateLoad()
		f.anyLastChoice = f.anyLastChoice || n.lastChoice
		f.anySoftTaint = f.anySoftTaint || slices.ContainsFunc(n.Taints, func(t spec.Taint) bool { return t.Effect == spec.PreferNoSchedule })
		f.nodes[i] = n
	}
	slices.SortFunc(f.nodes, func(a, b *node) int { return cmp.Compare(a.Name, b.Name) })
	for i, n := range f.nodes {
		n.index = int32(i)
	}
	f.images = newImageIndex(f.nodes, pods)
	if f.interPod {
		f.indexBoundPods()
	}
	return f
}

// owner returns the index of the owner with the given UID, or -1 if it owns none of the pods being
// placed.
func (f *scheduler) owner(uid string) int32 {
	if uid == "" {
		return none
	}
	if number, ok := f.owners[uid]; ok {
		return number
	}
	return none
}

// rankingFor returns the initial ranking of the nodes for p. Pods share one ranking if they have
// the same tolerations and the same preferred node affinity.
func (f *scheduler) rankingFor(p *Pod) *ranking {
	f.writer.preferences(p)
	st := f.rankings[string(f.writer.b)]
	if st == nil {
		st = &ranking{at: -1, toleratesCordon: tolerates(p.Tolerations, &spec.TaintUnschedulable)}
		prefersNodes := p.Affinity != nil && len(p.Affinity.Node.Preferred) > 0
		if f.anySoftTaint || prefersNodes {
			st.preferences = make([]preference, len(f.nodes))
			for i, n := range f.nodes {
				st.preferences[i] = n.preference(p)
			}
		}
		f.rankings[string(f.writer.b)] = st
	}
	if st.at < 0 || f.placed-st.at >= rankingTTL {
		f.refresh(st)
	}
	return st
}

// refresh fills st with the nodes that are currently schedulable, best node first.
func (f *scheduler) refresh(st *ranking) {
	st.ranks = make([]rank, 0, len(f.nodes))
	st.at = f.placed
	unowned := &search{owner: none, preferences: st.preferences}
	for _, n := range f.nodes {
		if n.Ready && (!n.Cordoned || st.toleratesCordon) && n.pods < n.maxPods {
			st.ranks = append(st.ranks, f.rank(unowned, n))
		}
	}
	slices.SortFunc(st.ranks, func(a, b rank) int { return compare(&a, &b) })
}

// search returns the priority queue of candidate nodes for a pod, and creates it on first use. Pods
// with the same placement requirements share a queue.
func (f *scheduler) search(p *Pod) *search {
	f.writer.shape(p, f.interPod)
	s := f.shapes[string(f.writer.b)]
	if s == nil {
		s = &search{owner: f.owner(p.Owner), template: p.Template, explainedAt: -1}
		f.shapes[string(f.writer.b)] = s
		st := f.rankingFor(p)
		s.unvisited, s.preferences = st.ranks, st.preferences
		f.preferImages(s, p)
		f.initInterPodRules(s, p)
	}
	f.syncInterPodRules(s, p)
	return s
}

// filter returns the reason why a pod does not fit on a node, if any.
//
// findInQueue drops a rejected node from the search permanently, unless the reason is
// Pod.ExcludeNode. If you add a rule under which a rejected node can fit later, make search.scans
// return true for the pods with that rule.
func (f *scheduler) filter(s *search, p *Pod, n *node) reason {
	if why := n.filterStatic(p); why != fits {
		return why
	}
	if why := n.filterResources(p); why != fits {
		return why
	}
	return s.filterInterPod(n.index)
}

func (f *scheduler) place(p *Pod) Result {
	s := f.search(p)
	find := f.findInQueue
	if s.scans() {
		find = f.scan
	}
	best := find(s, p)
	if best == none {
		return Result{Pod: p.Name, Why: f.explain(s, p)}
	}
	n := f.nodes[best]
	if !s.scans() {
		// findInQueue has removed the node from the queue. It returns with the rank that it has
		// after this call.
		defer func() { s.push(f.rank(s, n)) }()
	}
	if importer := f.awaitedImporter(s, p, n); importer != nil {
		return Result{Pod: p.Name, Why: "waiting for an old pod to stop on node " + importer.Name + ", which has the imported image"}
	}
	n.addPod(p.Requests, p.HostPorts)
	n.addReplica(s.owner, p.Template)
	n.updateLoad()
	f.log = append(f.log, n.index)
	f.countPlaced(s, n)
	f.placed++
	return Result{Pod: p.Name, Node: n.Name}
}

// findInQueue removes the best node from the priority queue s and returns its index. It returns -1
// if no node fits.
func (f *scheduler) findInQueue(s *search, p *Pod) int {
	// skipped collects the nodes that are rejected only because of p.ExcludeNode. They return to
	// the queue for other pods.
	var skipped []rank
	best := none
	for best == none {
		r, ok := s.pop()
		if !ok {
			break
		}
		n := f.nodes[r.index]
		switch why := f.filter(s, p, n); {
		case why == excluded:
			skipped = append(skipped, r)
		case why != fits:
		default:
			if now := f.rank(s, n); now != r {
				s.push(now)
			} else {
				best = int(n.index)
			}
		}
	}
	for _, r := range skipped {
		s.push(r)
	}
	return best
}

// explain summarizes why a pod does not fit on any node. The text is cached in s until another pod
// is placed.
func (f *scheduler) explain(s *search, p *Pod) string {
	if s.explainedAt != f.placed {
		s.explanations = map[string]string{}
		s.explainedAt = f.placed
	}
	if why, known := s.explanations[p.ExcludeNode]; known {
		return why
	}
	var t tally
	for _, n := range f.nodes {
		t.add(f.filter(s, p, n), n, p)
	}
	why := t.explain(len(f.nodes), p)
	s.explanations[p.ExcludeNode] = why
	return why
}

// pop removes the best node from the queue and returns its rank. It returns false if the queue is
// empty.
func (s *search) pop() (rank, bool) {
	if first, ok := s.nextUnvisited(); ok && (len(s.visited) == 0 || compare(&first, &s.visited[0]) < 0) {
		s.unvisited = s.unvisited[1:]
		return first, true
	}
	if len(s.visited) == 0 {
		return rank{}, false
	}
	top := s.visited[0]
	last := len(s.visited) - 1
	s.visited[0] = s.visited[last]
	s.visited = s.visited[:last]
	for i := 0; ; {
		least := i
		for child := 2*i + 1; child <= 2*i+2 && child < last; child++ {
			if compare(&s.visited[child], &s.visited[least]) < 0 {
				least = child
			}
		}
		if least == i {
			return top, true
		}
		s.visited[i], s.visited[least] = s.visited[least], s.visited[i]
		i = least
	}
}

// push adds r to the heap s.visited. It does not use container/heap, because that package would
// allocate memory for each element.
func (s *search) push(r rank) {
	s.visited = append(s.visited, r)
	for i := len(s.visited) - 1; i > 0; {
		parent := (i - 1) / 2
		if compare(&s.visited[parent], &s.visited[i]) <= 0 {
			return
		}
		s.visited[parent], s.visited[i] = s.visited[i], s.visited[parent]
		i = parent
	}
}
