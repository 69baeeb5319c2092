package workload

import (
	"fmt"
	"maps"
	"reflect"
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

// decideDaemonSet keeps one pod on each node that the template selects. During a rolling update, a
// node that is not ready uses up maxUnavailable or maxSurge only if it has failed after the
// template changed. In Kubernetes, every node that is not ready does so.
func decideDaemonSet(d *spec.DaemonSet, in Input) Decision {
	c := &daemonSet{DaemonSet: d, controller: newController(spec.KindDaemonSet, d, d.Spec.MinReady, in)}
	if d.Deleting() {
		status := d.Status
		return c.removeAndReport(&status, &status.Waiting)
	}
	c.updateHistory(*d.Spec.RevisionHistoryLimit, false)
	c.status = spec.DaemonSetStatus{ObservedGeneration: d.Generation, Revision: c.newest.Revision, Waiting: d.Status.Waiting}
	byNode := map[string][]Pod{}
	for _, p := range c.Pods {
		byNode[p.Spec.NodeName] = append(byNode[p.Spec.NodeName], p)
	}
	var ready []daemonNode
	for _, n := range c.Nodes() {
		pods := byNode[n.Name]
		switch start, stay := selects(&d.Spec.Template.Spec, &n); {
		case start && n.Retiring:
			// The node keeps its pod for the case of a reboot. It is not counted, and halts no
			// update.
		case start:
			switch one := c.survey(&n, pods); {
			case n.Ready:
				ready = append(ready, one)
			case c.wasDownBefore(one):
				c.status.SkippedNodes = append(c.status.SkippedNodes, n.Name)
			default:
				c.failed = append(c.failed, n.Name)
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
	for _, node := range slices.Concat(c.failed, c.status.SkippedNodes) {
		c.waitFor(spec.EventWarning, "NodeSkipped", "node "+node+" is skipped until it is Ready: "+forgetNode(node))
	}
	c.updateWaiting(&c.status.Waiting)
	if !reflect.DeepEqual(c.status, d.Status) {
		c.out.Status = &c.status
	}
	return c.out
}

// daemonSet is the working state of one call of decideDaemonSet.
type daemonSet struct {
	*spec.DaemonSet
	controller
	status spec.DaemonSetStatus
	// failed has the nodes that have stopped being ready during the current update. The new
	// template may have caused their failure.
	failed []string
}

// newRevision reports whether the stored status is from before the last change of the template.
func (c *daemonSet) newRevision() bool { return c.Status.Revision != c.status.Revision }

// wasDownBefore reports whether a node that is not ready has failed before the current update.
func (c *daemonSet) wasDownBefore(n daemonNode) bool {
	// Normally the first status of an update records which nodes were already down. A leader change
	// can lose that write, so that the new template is stored (out.Record is nil) but the status is
	// still the old one. If the node already has the new pod in that case, the pod may have caused
	// the failure. Such a node is not treated as down before the update.
	inDoubt := c.out.Record == nil && n.fresh != nil
	downAtStart := c.newRevision() && !inDoubt
	return downAtStart || slices.Contains(c.Status.SkippedNodes, n.Name)
}

func forgetNode(node string) string {
	return fmt.Sprintf(`start the node again, or run "muster delete node %s" if it is gone for good and its other pods have left`, node)
}

// daemonNode is a node that should run a pod of the DaemonSet, together with the DaemonSet's pods
// on that node.
type daemonNode struct {
	*Node
	// fresh is the pod with the current template, or nil. stale is the pod with an older template,
	// or nil. Both fields ignore the pods that are being deleted.
	fresh, stale *Pod
	// pods has all pods of the node, including those that are being deleted.
	pods []Pod
}

// ShouldRun reports whether a node should have a pod of the DaemonSet. Only the node's name, labels
// and taints matter.
func ShouldRun(d *spec.DaemonSet, n *Node) bool {
	start, _ := selects(&d.Spec.Template.Spec, n)
	return start
}

// selects reports whether a node may get a new pod (start), and whether the node may keep an
// existing pod (stay).
func selects(s *spec.PodSpec, n *Node) (start, stay bool) {
	affinity := s.Affinity.Node.Required
	otherName := s.NodeName != "" && s.NodeName != n.Name
	if otherName || !(spec.Selector{Labels: s.NodeSelector}).Matches(n.Labels) {
		return false, false
	}
	if affinity != nil && !affinity.Matches(n.Name, n.Labels) {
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

// collectLive deletes the finished pods, and returns the others that are not being deleted, oldest
// first.
func (c *daemonSet) collectLive(pods []Pod) (live []Pod) {
	for _, p := range pods {
		switch {
		case p.Deleting():
		case c.finished(p):
			c.record(spec.EventWarning, "FailedDaemonPod", fmt.Sprintf("Pod %s on node %s has ended, and is deleted", p.Name, p.Spec.NodeName))
			c.delete(p)
		default:
			live = append(live, p)
		}
	}
	slices.SortStableFunc(live, func(a, b Pod) int { return a.CreateTime.Compare(b.CreateTime) })
	return live
}

// survey handles a node that should run a pod. It adds the node to the counters in the status, and
// deletes the node's surplus pods.
func (c *daemonSet) survey(node *Node, pods []Pod) daemonNode {
	n := daemonNode{Node: node, pods: pods}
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

// update creates the missing pods and replaces the pods that have an old template, within
// maxUnavailable or maxSurge.
func (c *daemonSet) update(nodes []daemonNode) {
	strategy := &c.Spec.UpdateStrategy
	room := 0
	surge := false
	if strategy.Type == spec.RollingUpdate {
		desired := c.status.DesiredNumberScheduled
		room = int(max(strategy.MaxSurge.Of(desired, true), strategy.MaxUnavailable.Of(desired, true)))
		surge = strategy.MaxSurge.Value > 0
	}
	room -= len(c.failed)
	// An update starts only after the status has recorded which nodes were down before it.
	halted := room <= 0 || c.newRevision()
	works := func(p *Pod) bool { return p != nil && c.available(*p) }
	// After a node returns from a crash, its pod briefly shows the status from before the crash. So
	// a node counts as updated only if the node itself has also been Ready for minReadySeconds.
	updated := func(n daemonNode) bool { return works(n.fresh) && c.reached(n.Since.Add(c.minReady)) }
	// Replacing an old pod that is not ready does not reduce availability, so maxUnavailable and
	// maxSurge (the variable room) don't limit it. But the new template might crash every node that
	// runs it. The variable trials therefore limits how many nodes get the new template, until one
	// node has run it without crashing.
	trials := room
	survived := false
	unavailable := func(n daemonNode) bool { return !updated(n) && !works(n.stale) }
	lasted := func(p *Pod) bool { return p != nil && c.reached(p.CreateTime.Add(c.minReady+slowPod)) }
	var pods []Pod
	for _, n := range nodes {
		surging := surge && n.fresh != nil && n.stale != nil
		if surging || unavailable(n) {
			room--
		}
		if n.fresh != nil || n.stale == nil {
			trials--
		}
		survived = survived || updated(n) || lasted(n.fresh)
		pods = append(pods, n.pods...)
	}
	for _, n := range nodes {
		switch {
		case len(n.pods) == 0:
			c.createPod(n.Name)
		case n.stale == nil:
		case n.fresh != nil && (updated(n) || !n.stale.Ready):
			c.delete(*n.stale)
		case n.fresh != nil && surge:
		case strategy.Type == spec.OnDelete:
			c.waitForDelete(*n.stale)
		case halted && len(c.failed) > 0:
			c.waitForNode(c.failed[0], forgetNode(c.failed[0]))
		case halted, trials <= 0 && !survived:
		case !n.stale.Ready:
			trials--
			c.delete(*n.stale)
		case room > 0 && surge:
			room--
			c.createPod(n.Name)
		case room > 0:
			room--
			c.delete(*n.stale)
		}
	}
	c.waitForPods(pods)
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
