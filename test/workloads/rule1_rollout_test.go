package workloads

import (
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

var (
	deploymentTakesPod  = newSituation("rule 1: a Deployment takes a pod out of service")
	deploymentAddsPod   = newSituation("rule 1: a Deployment adds a pod")
	deploymentRecreates = newSituation("rule 1: a Deployment with the strategy Recreate adds a pod")
	statefulSetTakesPod = newSituation("rule 1: a StatefulSet takes a pod out of service")
	daemonSetTakesNode  = newSituation("rule 1: a DaemonSet updates a node that is in service")
	daemonSetSurges     = newSituation("rule 1: a DaemonSet with maxSurge takes a pod out of service")
	daemonSetAfterKill  = newSituation("rule 1: the node of a DaemonSet's new pod has died, and old pods are left")
	newPodOnDeadNode    = newSituation("rule 1: the node of a new pod dies during a rolling update")
)

// rolloutRule judges each pod that a rollout creates or deletes.
type rolloutRule struct {
	*world
	// suspects has the pods that had the newest template when their node failed. A restore forgets
	// them, and so does the next rollout.
	suspects []*pod
	// versions has the templates in the order of their first use.
	versions []string
}

func (r *rolloutRule) applies(manifest spec.Workload) {
	if app := r.app(); app != nil && version(app) != version(manifest) {
		r.suspects = nil
	}
	if !slices.Contains(r.versions, version(manifest)) {
		r.versions = append(r.versions, version(manifest))
	}
}

func (r *rolloutRule) nodeFailed(m *machine) {
	r.forgive(func(p *pod) bool { return p.machine == m })
	for _, p := range r.pods {
		if r.kind == spec.KindDaemonSet && p.machine == m && p.updated(r.app()) && !p.Deleting() && !p.phase.Final() {
			r.suspects = append(r.suspects, p)
			if slices.ContainsFunc(r.pods, func(old *pod) bool { return old.ready() && !old.updated(r.app()) }) {
				r.exercised[daemonSetAfterKill]++
			}
		}
	}
}

// forgive drops suspects, for example because the user has deleted them to let the rollout go on.
func (r *rolloutRule) forgive(which func(*pod) bool) {
	r.suspects = slices.DeleteFunc(r.suspects, which)
}

// available reports whether a pod has been ready for minReadySeconds.
func (w *world) available(p *pod) bool {
	return p.ready() && w.now.Sub(p.readySince) >= time.Duration(field(w.app(), "Spec.MinReady").Int())
}

func (w *world) inService(p *pod) bool { return !p.Deleting() && w.available(p) }

// decided judges the world after a decision. complete is false if a takeover has dropped some of
// its writes.
func (r *rolloutRule) decided(o spec.Workload, created, deleted []*pod, complete bool) {
	if r.runsJobs() || o.ObjectMeta().Deleting() {
		return
	}
	taken := filter(deleted, r.available)
	switch o := o.(type) {
	case *spec.Deployment:
		r.deployment(o, len(created) > 0 && complete, taken)
	case *spec.StatefulSet:
		r.statefulSet(o, taken)
	case *spec.DaemonSet:
		r.daemonSet(o, created, taken)
	}
}

func (r *rolloutRule) deployment(d *spec.Deployment, grew bool, taken []*pod) {
	surge, unavailable := d.Spec.Bounds()
	recreates := d.Spec.Strategy.Type == spec.Recreate && !d.Spec.Paused
	if recreates {
		taken = filter(taken, func(p *pod) bool { return p.updated(d) })
	}
	if len(taken) > 0 {
		left, least := count(r.pods, r.inService), int(d.Spec.Replicas-unavailable)
		r.require(deploymentTakesPod, left >= least, "%d are left, want at least %d", left, least)
	}
	if grew {
		live, most := count(r.pods, func(p *pod) bool { return !p.Deleting() }), int(d.Spec.Replicas+surge)
		r.require(deploymentAddsPod, live <= most, "it has %d, want at most %d", live, most)
	}
	if grew && recreates {
		old := count(r.pods, func(p *pod) bool { return p.runs() && !p.updated(d) })
		r.require(deploymentRecreates, old == 0, "%d old pods still run", old)
	}
}

// failsOver judges a pod that leaves its dead node. If all new pods could do that, one faulty
// template would kill node after node.
func (r *rolloutRule) failsOver(p *pod) {
	awaitsUpdate := func(old *pod) bool {
		switch app := r.app().(type) {
		case *spec.Deployment:
			return app.Spec.Strategy.Type == spec.RollingUpdate && !app.Spec.Paused && !old.updated(app)
		case *spec.StatefulSet:
			_, desired := position(app, old)
			return desired && needsUpdate(app, old)
		}
		return false
	}
	untried := !r.runsJobs() && p.updated(r.app()) && version(r.app()) == r.versions[len(r.versions)-1]
	if !untried || p.riskAccepted || !slices.ContainsFunc(filter(r.pods, r.inService), awaitsUpdate) {
		return
	}
	stay := count(without(r.pods, p), func(other *pod) bool { return other.machine != nil && !other.machine.on })
	r.require(newPodOnDeadNode, stay > 0, "after %s, no pod counts for a dead node", p.Name)
}

// position returns a pod's place among the replicas. desired is false for a surplus pod.
func position(s *spec.StatefulSet, p *pod) (i int32, desired bool) {
	ordinal, _ := strconv.Atoi(p.Labels[spec.LabelPodIndex])
	i = int32(ordinal) - s.Spec.OrdinalsStart
	return i, i >= 0 && i < s.Spec.Replicas
}

// needsUpdate reports whether the strategy asks for the replacement of a pod.
func needsUpdate(s *spec.StatefulSet, p *pod) bool {
	i, _ := position(s, p)
	return s.Spec.UpdateStrategy.Type == spec.RollingUpdate && i >= s.Spec.UpdateStrategy.Partition && !p.updated(s)
}

func (r *rolloutRule) statefulSet(s *spec.StatefulSet, taken []*pod) {
	desired := func(p *pod) bool {
		_, is := position(s, p)
		return is
	}
	for _, p := range filter(taken, desired) {
		allowed := 0
		if needsUpdate(s, p) {
			allowed = max(1, int(s.Spec.UpdateStrategy.MaxUnavailable.Of(s.Spec.Replicas, false)))
		}
		out := int(s.Spec.Replicas) - count(filter(r.pods, desired), r.inService)
		r.require(statefulSetTakesPod, out <= allowed, "with %s, %d are out of service, want at most %d", p.Name, out, allowed)
	}
}

// daemonNodes returns the nodes that should have a pod.
func (w *world) daemonNodes(d *spec.DaemonSet) []*node {
	selector := spec.Selector{Labels: d.Template().Spec.NodeSelector}
	return filter(w.nodes, func(n *node) bool { return selector.Matches(n.labels) })
}

func forNode(n *node) func(*pod) bool {
	return func(p *pod) bool { return p.Spec.NodeName == n.name }
}

func (r *rolloutRule) daemonSet(d *spec.DaemonSet, created, taken []*pod) {
	nodes := r.daemonNodes(d)
	var surge, unavailable int
	if s := d.Spec.UpdateStrategy; s.Type == spec.RollingUpdate {
		surge = int(s.MaxSurge.Of(int32(len(nodes)), true))
		unavailable = int(s.MaxUnavailable.Of(int32(len(nodes)), true))
	}
	// busy counts the nodes that use up the strategy's limit.
	var busy, killed int
	advanced := false
	for _, n := range nodes {
		pods := filter(filter(r.pods, forNode(n)), func(p *pod) bool { return !p.Deleting() })
		served := slices.ContainsFunc(pods, r.inService)
		updated := func(p *pod) bool { return p.updated(d) }
		switch {
		case !n.on:
			killed += min(1, count(filter(r.suspects, forNode(n)), updated))
		case surge > 0 && len(pods) > 1 && slices.ContainsFunc(pods, updated), surge == 0 && !served:
			busy++
		}
		lostPod := slices.ContainsFunc(taken, forNode(n))
		if lostPod && surge > 0 {
			r.require(daemonSetSurges, served, "%s has no other pod in service", n.name)
		}
		advanced = advanced || lostPod && !served || served && slices.ContainsFunc(created, forNode(n))
	}
	if !advanced {
		return
	}
	limit := surge + unavailable
	r.require(daemonSetTakesNode, busy <= limit, "%d nodes are affected, want at most %d", busy, limit)
	if killed > 0 {
		r.require(daemonSetAfterKill, busy+killed <= limit, "%d nodes are affected and %d dead, want at most %d in all", busy, killed, limit)
	}
}
