package placement

import (
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

// This file implements the inter-pod rules: pod affinity, pod anti-affinity and topology spread.
// They count pods per domain, which is a set of nodes with the same value of a label. Counters are
// created on first use and then updated incrementally.

// topology divides the nodes into domains by the value of one label.
type topology struct {
	// domains maps each node index to the node's topology domain, or to -1 if the node lacks the
	// topologyKey label.
	domains []int32
	// size is the number of topology domains.
	size int
	// incomplete is true if some node lacks the topologyKey label.
	incomplete bool
}

// counter counts the pods that match a selector, per topology domain.
type counter struct {
	matches  func(namespace string, labels map[string]string) bool
	topology *topology
	// eligible selects the nodes whose pods are counted. It is indexed by node. A nil slice selects
	// all nodes.
	eligible []bool
	// skipTerminating excludes pods that are being deleted.
	skipTerminating bool
	pods            []int32
	total           int
}

func (c *counter) add(node int32) {
	d := c.topology.domains[node]
	ineligible := c.eligible != nil && !c.eligible[node]
	if d == none || ineligible {
		return
	}
	c.pods[d]++
	c.total++
}

// term is an affinity or anti-affinity term of pods that are already placed. It affects the
// placement of each new pod that it matches. Equal terms of different pods are stored only once.
type term struct {
	matches  func(namespace string, labels map[string]string) bool
	topology *topology
	// forbidden counts the placed pods that have this term as a required anti-affinity. It is
	// indexed by topology domain, and is nil if there are no such pods.
	forbidden []int32
	// weights has this term's total weight in each topology domain. Each placed pod that lists the
	// term as preferred adds to it.
	// Anti-affinity weights are negative. The slice is nil if there are no such pods.
	weights []int64
}

// contribution is the effect of one affinity or anti-affinity term of a placed pod. It forbids the
// pod's topology domain for matching pods, or changes that domain's score.
type contribution struct {
	term     *term
	required bool
	weight   int64
}

func (c *contribution) add(node int32) {
	d := c.term.topology.domains[node]
	switch {
	case d == none:
	case c.required:
		c.term.forbidden[d]++
	default:
		c.term.weights[d] += c.weight
	}
}

// podSet groups the placed pods with the same namespace and labels, so that a selector is evaluated
// once for all of them.
type podSet struct {
	namespace string
	labels    map[string]string
	pods      []podInfo
}

type podInfo struct {
	node        int32
	terminating bool
}

// interPodState is the scheduler's state for the inter-pod rules.
type interPodState struct {
	// interPod is true if any pod has inter-pod rules. Otherwise the remaining fields are unused.
	interPod      bool
	topologies    map[string]*topology
	terms         map[string]*term
	termList      []*term // in order of creation
	contributions map[string][]contribution
	counters      []*counter
	podSets       map[string]*podSet
}

// interPodRules contains the inter-pod rules that apply to the pod being placed. Pods with the same
// placement requirements share one interPodRules value.
type interPodRules struct {
	// antiAffinity has one counter for each required anti-affinity term.
	antiAffinity []*counter
	// matchingTerms lists the affinity and anti-affinity terms that select this pod. They belong to
	// pods that are already placed.
	matchingTerms []*term
	// affinity has one counter for each required affinity term.
	affinity []*counter
	// matchesSelf is true if the pod matches all of its own required affinity terms.
	matchesSelf bool
	// hard contains the topology spread constraints with DoNotSchedule.
	hard []*spread
	// soft contains the topology spread constraints with ScheduleAnyway.
	soft          []*spread
	preferred     []preferredTerm
	weightedTerms []*term // the preferred affinity and anti-affinity terms of placed pods that match this pod
	// contributions describes how the pod's own affinity terms affect later pods, once it is
	// placed.
	contributions []contribution
	// counted lists the pod counters whose selectors match this pod. Placing the pod increments
	// them.
	counted []*counter
	podSet  *podSet
	// terms is the index in scheduler.termList at which the next call of syncInterPodRules
	// continues.
	terms int
	// counters is the index in scheduler.counters at which the next call of syncInterPodRules
	// continues.
	counters int
}

// preferredTerm is a preferred affinity term. Its weight is negative for anti-affinity.
type preferredTerm struct {
	counter *counter
	weight  int64
}

// spread is the state of one topology spread constraint.
type spread struct {
	*counter
	maxSkew int32
	// domains marks the topology domains with at least one node that this constraint takes into
	// account.
	domains []bool
	// size is the number of true elements in domains.
	size       int32
	minPods    int32 // pods in the emptiest domain, set by updateSpreadMinima
	minDomains int32
	self       int32 // 1 if the pod matches the constraint's selector, else 0
}

// hasInterPodTerms reports whether the rules include pod affinity or pod anti-affinity.
func hasInterPodTerms(a *spec.Affinity) bool {
	return a != nil && len(a.Pod.Required)+len(a.Pod.Preferred)+len(a.PodAnti.Required)+len(a.PodAnti.Preferred) > 0
}

// indexBoundPods records the labels and affinity terms of the pods that are already bound.
func (f *scheduler) indexBoundPods() {
	f.topologies = map[string]*topology{}
	f.terms = map[string]*term{}
	f.contributions = map[string][]contribution{}
	f.podSets = map[string]*podSet{}
	for _, n := range f.nodes {
		for i := range n.Bound {
			b := &n.Bound[i]
			f.podSet(b.Namespace, b.Labels).add(n, b.Terminating)
			for _, c := range f.contributionsOf(b.Namespace, b.Affinity) {
				c.add(n.index)
			}
		}
	}
}

func (f *scheduler) podSet(namespace string, labels map[string]string) *podSet {
	f.writer.b = f.writer.b[:0]
	f.writer.text(namespace)
	f.writer.labels(labels)
	c := f.podSets[string(f.writer.b)]
	if c == nil {
		c = &podSet{namespace: namespace, labels: labels}
		f.podSets[string(f.writer.b)] = c
	}
	return c
}

func (c *podSet) add(n *node, leaving bool) {
	c.pods = append(c.pods, podInfo{n.index, leaving})
}

func (f *scheduler) topology(label string) *topology {
	t := f.topologies[label]
	if t != nil {
		return t
	}
	t = &topology{domains: make([]int32, len(f.nodes))}
	numbers := map[string]int32{}
	for i, n := range f.nodes {
		value, ok := n.Labels[label]
		if !ok {
			t.domains[i] = none
			t.incomplete = true
			continue
		}
		number, ok := numbers[value]
		if !ok {
			number = int32(len(numbers))
			numbers[value] = number
		}
		t.domains[i] = number
	}
	t.size = len(numbers)
	f.topologies[label] = t
	return t
}

// contributionsOf returns how a pod's affinity and anti-affinity terms affect the pods that are
// placed after it. Results are cached.
func (f *scheduler) contributionsOf(namespace string, a *spec.Affinity) []contribution {
	if !hasInterPodTerms(a) {
		return nil
	}
	f.writer.b = f.writer.b[:0]
	f.writer.text(namespace)
	f.writer.interPodTerms(a)
	key := string(f.writer.b)
	out, ok := f.contributions[key]
	if ok {
		return out
	}
	for i := range a.PodAnti.Required {
		out = append(out, f.contributionOf(namespace, &a.PodAnti.Required[i], 0))
	}
	for i := range a.PodAnti.Preferred {
		out = append(out, f.contributionOf(namespace, &a.PodAnti.Preferred[i].Term, -int64(a.PodAnti.Preferred[i].Weight)))
	}
	for i := range a.Pod.Preferred {
		out = append(out, f.contributionOf(namespace, &a.Pod.Preferred[i].Term, int64(a.Pod.Preferred[i].Weight)))
	}
	f.contributions[key] = out
	return out
}

// contributionOf returns the effect of t, an affinity term of a pod on a node, on the placement of
// other pods. Pass a weight of 0 for a required anti-affinity term.
func (f *scheduler) contributionOf(namespace string, t *spec.PodTerm, weight int64) contribution {
	f.writer.b = f.writer.b[:0]
	f.writer.text(namespace)
	f.writer.podTerm(t)
	key := string(f.writer.b)
	known := f.terms[key]
	if known == nil {
		known = &term{topology: f.topology(t.TopologyKey), matches: matcher(namespace, t)}
		f.terms[key] = known
		f.termList = append(f.termList, known)
	}
	if weight == 0 && known.forbidden == nil {
		known.forbidden = make([]int32, known.topology.size)
	}
	if weight != 0 && known.weights == nil {
		known.weights = make([]int64, known.topology.size)
	}
	return contribution{known, weight == 0, weight}
}

func matcher(ownNamespace string, t *spec.PodTerm) func(string, map[string]string) bool {
	return func(namespace string, labels map[string]string) bool {
		return t.Matches(ownNamespace, namespace, labels)
	}
}

// count initializes the counter c from the pods placed so far. It also registers c, so that later
// placements update it.
func (f *scheduler) count(c *counter) *counter {
	c.pods = make([]int32, c.topology.size)
	for _, podSet := range f.podSets {
		if !c.matches(podSet.namespace, podSet.labels) {
			continue
		}
		for _, r := range podSet.pods {
			if !c.skipTerminating || !r.terminating {
				c.add(r.node)
			}
		}
	}
	f.counters = append(f.counters, c)
	return c
}

// initInterPodRules prepares s to check the pod's affinity, anti-affinity and topology spread
// rules. It creates counters for the pods that these rules select.
func (f *scheduler) initInterPodRules(s *search, p *Pod) {
	if !f.interPod {
		return
	}
	ownNamespace := p.Name.Namespace
	s.contributions = f.contributionsOf(ownNamespace, p.Affinity)
	s.podSet = f.podSet(ownNamespace, p.Labels)
	counted := func(t *spec.PodTerm) *counter {
		return f.count(&counter{matches: matcher(ownNamespace, t), topology: f.topology(t.TopologyKey)})
	}
	if a := p.Affinity; a != nil {
		for i := range a.PodAnti.Required {
			s.antiAffinity = append(s.antiAffinity, counted(&a.PodAnti.Required[i]))
		}
		for i := range a.PodAnti.Preferred {
			s.preferred = append(s.preferred, preferredTerm{counted(&a.PodAnti.Preferred[i].Term), -int64(a.PodAnti.Preferred[i].Weight)})
		}
		for i := range a.Pod.Preferred {
			s.preferred = append(s.preferred, preferredTerm{counted(&a.Pod.Preferred[i].Term), int64(a.Pod.Preferred[i].Weight)})
		}
		// As in Kubernetes, a pod satisfies required affinity only if it matches all terms.
		matches := func(namespace string, labels map[string]string) bool {
			return !slices.ContainsFunc(a.Pod.Required, func(t spec.PodTerm) bool { return !t.Matches(ownNamespace, namespace, labels) })
		}
		s.matchesSelf = matches(ownNamespace, p.Labels)
		for i := range a.Pod.Required {
			s.affinity = append(s.affinity, f.count(&counter{matches: matches, topology: f.topology(a.Pod.Required[i].TopologyKey)}))
		}
	}
	for i := range p.Spread {
		if c := &p.Spread[i]; c.WhenUnsatisfiable == spec.DoNotSchedule {
			s.hard = append(s.hard, f.spread(p, c))
		} else {
			s.soft = append(s.soft, f.spread(p, c))
		}
	}
}

// spread creates the state for one topology spread constraint of p.
func (f *scheduler) spread(p *Pod, c *spec.SpreadConstraint) *spread {
	ownNamespace := p.Name.Namespace
	chosen := spec.Selector{}
	if c.Selector != nil {
		chosen = spec.Selector{Labels: c.Selector.Labels, Expressions: slices.Clone(c.Selector.Expressions)}
		for _, key := range c.MatchLabelKeys {
			if value, ok := p.Labels[key]; ok {
				chosen.Expressions = append(chosen.Expressions, spec.SelectorExpression{Key: key, Operator: spec.In, Values: []string{value}})
			}
		}
	}
	out := &spread{maxSkew: c.MaxSkew, minDomains: 1}
	if c.MinDomains != nil {
		out.minDomains = *c.MinDomains
	}
	count := &counter{topology: f.topology(c.TopologyKey), skipTerminating: true, eligible: make([]bool, len(f.nodes))}
	count.matches = func(namespace string, labels map[string]string) bool {
		return c.Selector != nil && namespace == ownNamespace && chosen.Matches(labels)
	}
	if count.matches(ownNamespace, p.Labels) {
		out.self = 1
	}
	out.domains = make([]bool, count.topology.size)
	var labels []*topology // as in Kubernetes, a node is eligible only if it has all of these labels
	for i := range p.Spread {
		if k := &p.Spread[i]; k.WhenUnsatisfiable == c.WhenUnsatisfiable {
			labels = append(labels, f.topology(k.TopologyKey))
		}
	}
	for i, n := range f.nodes {
		if slices.ContainsFunc(labels, func(t *topology) bool { return t.domains[i] == none }) || !n.eligibleForSpread(p, c) {
			continue
		}
		count.eligible[i] = true
		if d := count.topology.domains[i]; d != none && !out.domains[d] {
			out.domains[d] = true
			out.size++
		}
	}
	out.counter = f.count(count)
	return out
}

// eligibleForSpread reports whether a topology spread constraint of p takes the node into account.
// Only Ready nodes are eligible.
// Otherwise a lost zone would count as a zone with too few pods, and maxSkew would block failover
// to the other zones.
func (n *node) eligibleForSpread(p *Pod, c *spec.SpreadConstraint) bool {
	if !n.Ready || n.NoPods {
		return false
	}
	if c.NodeAffinityPolicy != spec.PolicyIgnore && !(selected(n.Labels, p.Selector) && p.accepts(n)) {
		return false
	}
	if c.NodeTaintsPolicy != spec.PolicyHonor {
		return true
	}
	acceptsCordon := !n.Cordoned || tolerates(p.Tolerations, &spec.TaintUnschedulable)
	return acceptsCordon && n.untolerated(p) == nil
}

// syncInterPodRules updates s with the affinity terms that match p, and with the counters that must
// count p. It skips the terms and counters that an earlier call has checked for s.
func (f *scheduler) syncInterPodRules(s *search, p *Pod) {
	for ; s.terms < len(f.termList); s.terms++ {
		if t := f.termList[s.terms]; t.matches(p.Name.Namespace, p.Labels) {
			s.matchingTerms = append(s.matchingTerms, t)
		}
	}
	for ; s.counters < len(f.interPodState.counters); s.counters++ {
		if c := f.interPodState.counters[s.counters]; c.matches(p.Name.Namespace, p.Labels) {
			s.counted = append(s.counted, c)
		}
	}
	s.weightedTerms = s.weightedTerms[:0]
	for _, t := range s.matchingTerms {
		if t.weights != nil {
			s.weightedTerms = append(s.weightedTerms, t)
		}
	}
}

// countPlaced adds a newly placed pod to the counters for pod affinity, anti-affinity and topology
// spread.
func (f *scheduler) countPlaced(s *search, n *node) {
	if !f.interPod {
		return
	}
	s.podSet.add(n, false)
	for i := range s.contributions {
		s.contributions[i].add(n.index)
	}
	for _, c := range s.counted {
		c.add(n.index)
	}
}

// filterInterPod checks a node against the inter-pod rules. It returns the reason for rejecting the
// node, if any. Call updateSpreadMinima first.
func (s *interPodRules) filterInterPod(node int32) reason {
	for _, c := range s.antiAffinity {
		if d := c.topology.domains[node]; d != none && c.pods[d] > 0 {
			return antiAffinityConflict
		}
	}
	for _, t := range s.matchingTerms {
		if d := t.topology.domains[node]; t.forbidden != nil && d != none && t.forbidden[d] > 0 {
			return existingAntiAffinity
		}
	}
	if len(s.affinity) > 0 && !s.satisfiesAffinity(node) {
		return affinityUnmet
	}
	for _, c := range s.hard {
		d := c.topology.domains[node]
		if d == none {
			return noDomain
		}
		if c.pods[d]+c.self-c.minPods > c.maxSkew {
			return skewed
		}
	}
	return fits
}

// satisfiesAffinity reports whether a node satisfies the required pod affinity. As in Kubernetes, a
// pod that matches its own terms may go to any domain if no matching pod exists yet.
func (s *interPodRules) satisfiesAffinity(node int32) bool {
	some, all := false, true
	for _, c := range s.affinity {
		d := c.topology.domains[node]
		if d == none {
			return false
		}
		some = some || c.total > 0
		all = all && c.pods[d] > 0
	}
	isFirstMatch := !some && s.matchesSelf
	return all || isFirstMatch
}

// updateSpreadMinima recomputes, for each DoNotSchedule constraint, the lowest number of pods in
// any domain.
func (s *interPodRules) updateSpreadMinima() {
	for _, c := range s.hard {
		c.minPods = -1
		for d, counts := range c.domains {
			if counts && (c.minPods < 0 || c.pods[d] < c.minPods) {
				c.minPods = c.pods[d]
			}
		}
		if c.minPods < 0 || c.size < c.minDomains {
			c.minPods = 0
		}
	}
}
