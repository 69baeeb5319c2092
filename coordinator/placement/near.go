package placement

import (
	"slices"

	"github.com/musterhq/muster/internal/spec"
)

// This file has the rules about the pods that are near: affinity, anti-affinity and topology spread. They count pods by
// domain: nodes with the same value of a label. A count is made when the first pod asks for it, and kept from then on.

// topology is how a label parts the nodes into domains.
type topology struct {
	// domains are the nodes' by index, none where a node has not got the label; size is how many there are.
	domains []int32
	size    int
	// incomplete is whether some node has not got it.
	incomplete bool
}

// counter counts, by domain, the pods that something means.
type counter struct {
	matches  func(namespace string, labels map[string]string) bool
	topology *topology
	// eligible are the nodes that count, by index; nil for all.
	eligible []bool
	// skipTerminating leaves out pods that are being deleted.
	skipTerminating bool
	pods            []int32
	total           int
}

func (c *counter) add(node int32) {
	d := c.topology.domains[node]
	if d == none || c.eligible != nil && !c.eligible[node] {
		return
	}
	c.pods[d]++
	c.total++
}

// term is a term of affinity or anti-affinity that pods carry, whoever carries it.
type term struct {
	matches  func(namespace string, labels map[string]string) bool
	topology *topology
	// forbidden counts, by domain, the pods that require not to be near those that the term means; nil where none ever did.
	forbidden []int32
	// weights adds, by domain, the weights of the pods that prefer to be near those, negative for those that prefer not to;
	// nil where none ever did.
	weights []int64
}

// contribution is what one pod adds to a term.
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

// podSet are the pods of a namespace that have the same labels and their place: counters look at them once.
type podSet struct {
	namespace string
	labels    map[string]string
	pods      []podInfo
}

type podInfo struct {
	node        int32
	terminating bool
}

// interPodState is what the fleet knows of the pods near.
type interPodState struct {
	// interPod is whether anybody asks for the pods near at all.
	interPod      bool
	topologies    map[string]*topology
	terms         map[string]*term
	termList      []*term // the terms, as they came
	contributions map[string][]contribution
	counters      []*counter
	podSets       map[string]*podSet
}

// interPodRules is what a search knows of the pods near.
type interPodRules struct {
	// antiAffinity counts the pods that these pods must not be near; avoided are the terms of others that mean these pods.
	antiAffinity  []*counter
	matchingTerms []*term
	// affinity counts the pods that these pods must be near, one for each term; first is whether they mean themselves, and so may be the first.
	affinity    []*counter
	matchesSelf bool
	// hard are the constraints that refuse, soft those that only prefer.
	hard          []*spread
	soft          []*spread
	preferred     []preferredTerm
	weightedTerms []*term // of avoided, those with a pull
	// contributions is what each of these pods adds to terms; counted are the counters that mean them.
	contributions []contribution
	counted       []*counter
	podSet        *podSet
	// terms and counters are how many of the fleet's have been noticed.
	terms, counters int
}

// preferredTerm is a preference to be near the pods that are counted, or not to be.
type preferredTerm struct {
	counter *counter
	weight  int64
}

// spread is one constraint of topology spread.
type spread struct {
	*counter
	maxSkew int32
	// domains tells which have a node that counts; size is how many.
	domains    []bool
	size       int32
	minPods    int32 // what the emptiest domain has, as of the last look
	minDomains int32 // minDomains
	self       int32 // 1 where the pods themselves are counted
}

// hasInterPodTerms tells whether an affinity is about pods.
func hasInterPodTerms(a *spec.Affinity) bool {
	return a != nil && len(a.Pod.Required)+len(a.Pod.Preferred)+len(a.PodAnti.Required)+len(a.PodAnti.Preferred) > 0
}

// indexBoundPods takes in what the pods that have their place want of others.
func (f *scheduler) indexBoundPods() {
	f.topologies, f.terms, f.contributions = map[string]*topology{}, map[string]*term{}, map[string][]contribution{}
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
			t.domains[i], t.incomplete = none, true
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

// contributionsOf is what a pod of the namespace adds to terms.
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

// contributionOf is one term that a pod carries: required anti-affinity where the weight is 0.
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

// count begins to count.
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

// initInterPodRules gives a new search for pods like p what it has to know of the pods near.
func (f *scheduler) initInterPodRules(s *search, p *Pod) {
	if !f.interPod {
		return
	}
	ownNamespace := p.Name.Namespace
	s.contributions, s.podSet = f.contributionsOf(ownNamespace, p.Affinity), f.podSet(ownNamespace, p.Labels)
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
		// As in Kubernetes a pod counts for affinity if all of the terms mean it.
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

// spread begins to count for a constraint of p.
func (f *scheduler) spread(p *Pod, c *spec.SpreadConstraint) *spread {
	ownNamespace, chosen := p.Name.Namespace, spec.Selector{}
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
	var labels []*topology // as in Kubernetes a node must be in a domain of each constraint of this kind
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

// eligibleForSpread tells whether a node counts for a constraint of p. One that is not Ready counts for nothing, so that a lost domain
// does not hold up those that come off it.
func (n *node) eligibleForSpread(p *Pod, c *spec.SpreadConstraint) bool {
	if !n.Ready {
		return false
	}
	if c.NodeAffinityPolicy != spec.PolicyIgnore && !(selected(n.Labels, p.Selector) && p.accepts(n)) {
		return false
	}
	return c.NodeTaintsPolicy != spec.PolicyHonor || n.untolerated(p) == nil && (!n.Cordoned || tolerates(p.Tolerations, &spec.TaintUnschedulable))
}

// syncInterPodRules takes in the terms and counters that have come since the search looked last.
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

// countPlaced counts a pod that has been given its place.
func (f *scheduler) countPlaced(s *search, p *Pod, n *node) {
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

// filterInterPod says why these pods do not fit a node, by the pods near it; the spreads must have been looked at.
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

// satisfiesAffinity tells whether the pods that these pods must be near are near a node; the first of a group that means itself may go
// anywhere.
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
	return all || !some && s.matchesSelf
}

// updateSpreadMinima notes what the emptiest domain of each hard constraint has now.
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
