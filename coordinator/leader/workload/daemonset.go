package workload

import (
	"maps"
	"slices"

	"github.com/musterhq/muster/internal/spec"
)

// decideDaemonSet keeps one pod on each node that the template selects. It leaves the nodes that are not ready alone, so they do not
// block a rolling update as they do in Kubernetes.
func decideDaemonSet(d *spec.DaemonSet, in Input) Decision {
	c := &daemonSet{DaemonSet: d, controller: newController(spec.KindDaemonSet, d, d.Spec.MinReady, in)}
	if d.Deleting() {
		return c.remove()
	}
	c.updateHistory(*d.Spec.RevisionHistoryLimit, false)
	c.status = spec.DaemonSetStatus{ObservedGeneration: d.Generation, Revision: c.newest.Revision}
	byNode := map[string][]Pod{}
	for _, p := range c.Pods {
		byNode[p.Spec.NodeName] = append(byNode[p.Spec.NodeName], p)
	}
	var ready []daemonNode
	for _, n := range c.Nodes() {
		pods := byNode[n.Name]
		switch start, stay := selects(&d.Spec.Template.Spec, &n); {
		case start:
			if one := c.survey(n.Name, pods); n.Ready {
				ready = append(ready, one)
			}
		case !stay:
			continue
		case len(pods) > 0:
			c.status.NumberMisscheduled++
			c.collectLive(pods)
		}
		delete(byNode, n.Name)
	}
	for _, node := range slices.Sorted(maps.Keys(byNode)) {
		for _, p := range c.collectLive(byNode[node]) {
			c.delete(p)
		}
	}
	c.update(ready)
	if c.status != d.Status {
		c.out.Status = &c.status
	}
	return c.out
}

// daemonSet is the working state of one call of decideDaemonSet.
type daemonSet struct {
	*spec.DaemonSet
	controller
	status spec.DaemonSetStatus
}

// daemonNode has the pods of a node that should have one.
type daemonNode struct {
	name string
	// fresh has the current template, and stale another one. Both may be nil, and neither is being deleted.
	fresh, stale *Pod
	// empty is true if the node has no pod at all, not even one that is being deleted.
	empty bool
}

// selects reports whether a node may get a new pod, and whether it may keep the one that it has.
func selects(s *spec.PodSpec, n *Node) (start, stay bool) {
	affinity := s.Affinity.Node.Required
	if s.NodeName != "" && s.NodeName != n.Name || !(spec.Selector{Labels: s.NodeSelector}).Matches(n.Labels) ||
		affinity != nil && !affinity.Matches(n.Name, n.Labels) {
		return false, false
	}
	start, stay = true, true
	for _, taint := range n.Taints {
		if !slices.ContainsFunc(s.Tolerations, func(t spec.Toleration) bool { return t.Tolerates(&taint) }) {
			start = start && taint.Effect == spec.PreferNoSchedule
			stay = stay && taint.Effect != spec.NoExecute
		}
	}
	return start, stay
}

// collectLive deletes the finished pods, and returns the others that are not being deleted, oldest first.
func (c *daemonSet) collectLive(pods []Pod) (live []Pod) {
	for _, p := range pods {
		switch {
		case p.Deleting():
		case c.finished(p):
			c.delete(p)
		default:
			live = append(live, p)
		}
	}
	slices.SortStableFunc(live, func(a, b Pod) int { return a.CreateTime.Compare(b.CreateTime) })
	return live
}

// survey adds a desired node to the status, and deletes its surplus pods.
func (c *daemonSet) survey(name string, pods []Pod) daemonNode {
	n := daemonNode{name: name, empty: len(pods) == 0}
	live := c.collectLive(pods)
	for i, p := range live {
		switch {
		case c.isCurrent(p) && n.fresh == nil:
			n.fresh = &live[i]
		case !c.isCurrent(p) && n.stale == nil:
			n.stale = &live[i]
		default:
			c.delete(p)
		}
	}
	add := func(counter *int32, holds bool) {
		if holds {
			*counter++
		}
	}
	c.status.DesiredNumberScheduled++
	add(&c.status.CurrentNumberScheduled, len(live) > 0)
	add(&c.status.UpdatedNumberScheduled, n.fresh != nil && n.stale == nil)
	add(&c.status.NumberReady, slices.ContainsFunc(live, func(p Pod) bool { return p.Ready }))
	add(&c.status.NumberAvailable, slices.ContainsFunc(live, c.available))
	return n
}

// update creates the missing pods and replaces the stale ones, within maxUnavailable or maxSurge.
func (c *daemonSet) update(nodes []daemonNode) {
	strategy := &c.Spec.UpdateStrategy
	room := 0
	surge := false
	if strategy.Type == spec.RollingUpdate {
		desired := c.status.DesiredNumberScheduled
		room = int(max(strategy.MaxSurge.Of(desired, true), strategy.MaxUnavailable.Of(desired, true)))
		surge = strategy.MaxSurge.Value > 0
	}
	works := func(p *Pod) bool { return p != nil && c.available(*p) }
	for _, n := range nodes {
		if surge && n.fresh != nil && n.stale != nil || !surge && !works(n.fresh) && !works(n.stale) {
			room--
		}
	}
	for _, n := range nodes {
		switch {
		case n.empty:
			c.createPod(n.name)
		case n.stale == nil:
		case n.fresh != nil:
			if works(n.fresh) || !works(n.stale) || !surge {
				c.delete(*n.stale)
			}
		case strategy.Type == spec.OnDelete:
		case !works(n.stale):
			c.delete(*n.stale)
		case room > 0 && surge:
			room--
			c.createPod(n.name)
		case room > 0:
			room--
			c.delete(*n.stale)
		}
	}
}

// createPod creates the pod of a node. As in Kubernetes, the pod also starts on a cordoned node.
func (c *daemonSet) createPod(node string) {
	p := c.newPod(joinName(c.Name, "-"+c.Suffix()), &c.Spec.Template)
	cordon := spec.TaintUnschedulable
	p.Labels[spec.LabelControllerRevision] = c.hash
	p.Spec.NodeName = node
	p.Spec.Tolerations = append(p.Spec.Tolerations, spec.Toleration{Key: cordon.Key, Operator: spec.TolerationExists, Effect: cordon.Effect})
	c.out.Create = append(c.out.Create, p)
}
