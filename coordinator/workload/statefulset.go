package workload

import (
	"cmp"
	"maps"
	"reflect"
	"slices"
	"strconv"

	"github.com/musterhq/muster/internal/model/spec"
)

// decideStatefulSet keeps one pod for each ordinal. It replaces a deleted pod only after that pod
// is gone.
func decideStatefulSet(s *spec.StatefulSet, in Input) Decision {
	c := &statefulSet{StatefulSet: s, controller: newController(spec.KindStatefulSet, s, s.Spec.MinReady, in)}
	c.replicas = make([]*Pod, s.Spec.Replicas)
	for i := range c.Pods {
		p := &c.Pods[i]
		if at := ordinalOf(p) - int(s.Spec.OrdinalsStart); at >= 0 && at < len(c.replicas) {
			c.replicas[at] = p
		} else {
			c.surplus = append(c.surplus, p)
		}
	}
	slices.SortFunc(c.surplus, func(a, b *Pod) int { return cmp.Compare(ordinalOf(b), ordinalOf(a)) })
	if s.Deleting() {
		c.forgetData()
		status := s.Status
		return c.removeAndReport(&status, &status.Waiting)
	}
	c.updateHistory(*s.Spec.RevisionHistoryLimit, false)
	c.current = c.newest
	for _, h := range c.History {
		if c.revisionName(h.Hash) == s.Status.CurrentRevision {
			c.current = h
		}
	}
	c.out.Forget = slices.DeleteFunc(c.out.Forget, func(h *spec.ControllerRevision) bool { return h == c.current })
	status := c.status()
	c.holdNewPods()
	if c.scaleUp() && c.scaleDown() && s.Spec.UpdateStrategy.Type == spec.RollingUpdate {
		c.rollingUpdate()
	}
	c.waitForPods(c.Pods)
	c.waitForUser()
	c.updateWaiting(&status.Waiting)
	if !reflect.DeepEqual(status, s.Status) {
		c.out.Status = &status
	}
	return c.out
}

// statefulSet is the working state of one call of decideStatefulSet.
type statefulSet struct {
	*spec.StatefulSet
	controller
	// replicas has the pod of each desired ordinal, or nil. The first entry is for
	// Spec.OrdinalsStart.
	replicas []*Pod
	// surplus has the other pods, highest ordinal first.
	surplus []*Pod
	// current is the revision of the last complete rollout. The pods below
	// spec.updateStrategy.rollingUpdate.partition are created from the template of this revision.
	current *spec.ControllerRevision
}

func ordinalOf(p *Pod) int { return int(labelNumber(*p, spec.LabelPodIndex)) }

func (c *statefulSet) revisionName(hash string) string { return joinName(c.Name, "-"+hash) }

func (c *statefulSet) ordered() bool { return c.Spec.PodManagementPolicy == spec.OrderedReady }

// healthy reports whether the pod exists, is not being deleted, and is available.
func (c *statefulSet) healthy(p *Pod) bool {
	return p != nil && !p.Deleting() && !c.gone[p.Pod] && c.available(*p)
}

// outdated reports whether a rolling update must replace the pod at index i of c.replicas.
func (c *statefulSet) outdated(i int) bool {
	p := c.replicas[i]
	strategy := &c.Spec.UpdateStrategy
	return p != nil && !p.Deleting() && !c.isCurrent(*p) && strategy.Type == spec.RollingUpdate && i >= int(strategy.Partition)
}

// scaleUp creates the missing pods and deletes the finished ones. It returns false if an ordered
// StatefulSet must wait for a pod.
func (c *statefulSet) scaleUp() bool {
	for i, p := range c.replicas {
		switch {
		case p == nil:
			c.createPod(i)
		case p.Deleting():
		case c.finished(*p), c.ordered() && c.stuck(i):
			c.delete(*p)
		case p.Node == "":
			// The pod has no node yet. Create its PersistentVolumeClaims again if they are missing,
			// because a user may have deleted a claim whose data was on a lost node.
			c.createClaims(p.Name)
		}
		if c.ordered() && !c.healthy(p) {
			return false
		}
	}
	return true
}

// updateFails reports whether a pod with the new template is unhealthy.
func (c *statefulSet) updateFails() bool {
	return slices.ContainsFunc(c.Pods, func(p Pod) bool { return c.isCurrent(p) && !c.healthy(&p) })
}

// stuck reports whether the pod at index i must be deleted so that an ordered rollout can continue.
// Such a pod has an old template and is not ready, so the rollout would wait for it forever. One of
// these conditions must also be true:
//   - Its template is from a rollout that was abandoned.
//   - No old pod is ready, and no pod with the new template fails. So the new template may fix the
//     old pods.
//
// In Kubernetes, a user must delete such a pod.
func (c *statefulSet) stuck(i int) bool {
	p := c.replicas[i]
	if !c.outdated(i) || p.Ready {
		return false
	}
	if p.TemplateHash() != c.current.Hash {
		return true
	}
	oldAndReady := func(p Pod) bool { return p.Ready && !c.isCurrent(p) }
	return !c.updateFails() && !slices.ContainsFunc(c.Pods, oldAndReady)
}

// scaleDown deletes the surplus pods, highest ordinal first. An ordered StatefulSet deletes one pod
// at a time, and scaleDown returns false until no surplus pod is left. As in Kubernetes, it does
// not delete an unavailable pod while a surplus pod with a lower ordinal is unavailable too.
func (c *statefulSet) scaleDown() bool {
	for i, p := range c.surplus {
		unhealthy := func(p *Pod) bool { return !c.healthy(p) }
		if !p.Deleting() && (!c.ordered() || c.healthy(p) || !slices.ContainsFunc(c.surplus[i+1:], unhealthy)) {
			c.delete(*p)
		}
		if c.ordered() {
			return false
		}
	}
	return true
}

func (c *statefulSet) maxUnavailable() int {
	if limit := c.Spec.UpdateStrategy.MaxUnavailable; limit != nil {
		return max(1, int(limit.Of(c.Spec.Replicas, false)))
	}
	return 1
}

// updating reports whether a rolling update has pods left to replace.
func (c *statefulSet) updating() bool {
	for i := range c.replicas {
		if c.outdated(i) {
			return true
		}
	}
	return false
}

// holdNewPods keeps new pods from failing over during an update if they may have crashed their node
// (see hold). A pod is new if its template differs from the template of the last complete rollout.
func (c *statefulSet) holdNewPods() {
	if !c.updating() {
		return
	}
	for _, p := range c.Pods {
		if p.TemplateHash() != c.current.Hash {
			c.hold(p, c.maxUnavailable())
		}
	}
}

// waitForUser records that the update waits for the user. This happens if the next pod to update is
// below the partition, or if the update strategy is OnDelete. The next pod is the old pod with the
// highest ordinal.
func (c *statefulSet) waitForUser() {
	for i, p := range slices.Backward(c.replicas) {
		switch {
		case p == nil || p.Deleting() || c.outdated(i):
			return
		case c.isCurrent(*p):
		case c.Spec.UpdateStrategy.Type == spec.OnDelete:
			c.waitForDelete(*p)
		default:
			c.waitFor(spec.EventNormal, "Partitioned",
				"the update stops before pod "+p.Name+`: lower spec.updateStrategy.rollingUpdate.partition, and run "muster apply" again`)
		}
	}
}

// rollingUpdate deletes outdated pods from the highest ordinal, within maxUnavailable.
func (c *statefulSet) rollingUpdate() {
	room := c.maxUnavailable()
	for _, p := range c.replicas {
		if !c.healthy(p) {
			room--
		}
	}
	fails := c.updateFails()
	for i, p := range slices.Backward(c.replicas) {
		switch {
		case !c.outdated(i):
		case !p.Ready:
			// The pod is already unavailable, so maxUnavailable does not limit its replacement. But
			// keep the pod if a pod with the new template is unhealthy too, and this pod's template
			// has completed a rollout before. The pod may then still recover.
			if !fails || p.TemplateHash() != c.current.Hash {
				c.delete(*p)
			}
		case room > 0:
			room--
			c.delete(*p)
		}
	}
}

// createPod creates the pod at index i of c.replicas, and its claims.
func (c *statefulSet) createPod(i int) {
	ordinal := int(c.Spec.OrdinalsStart) + i
	revision := c.newest
	if i < int(c.Spec.UpdateStrategy.Partition) {
		revision = c.current
	}
	p := c.newPod(c.PodName(ordinal), &revision.Template)
	p.Labels[spec.LabelControllerRevision] = c.revisionName(revision.Hash)
	p.Labels[spec.LabelPodName] = p.Name
	p.Labels[spec.LabelPodIndex] = strconv.Itoa(ordinal)
	p.Spec.Hostname = p.Name
	p.Spec.Subdomain = c.Spec.ServiceName
	p.Spec.Volumes = c.Spec.Volumes(p.Name, p.Spec.Volumes)
	c.createClaims(p.Name)
	c.out.Create = append(c.out.Create, p)
}

// createClaims creates the missing claims of a pod. They have no owner, so they outlive the
// StatefulSet.
func (c *statefulSet) createClaims(pod string) {
	for _, t := range c.Spec.VolumeClaimTemplates {
		labels := map[string]string{}
		maps.Copy(labels, t.Labels)
		maps.Copy(labels, c.Spec.Selector.Labels)
		meta := spec.Meta{Namespace: c.Namespace, Name: t.ClaimName(pod), Labels: labels, Annotations: t.Annotations, Generation: 1}
		if claim := (&spec.PersistentVolumeClaim{Meta: meta, Spec: t.Spec}); !c.Exists(claim) {
			c.out.Create = append(c.out.Create, claim)
		}
	}
}

// status computes the status. A rollout is complete when exactly the desired pods exist, and all
// are updated and ready.
func (c *statefulSet) status() spec.StatefulSetStatus {
	live := func(which func(Pod) bool) int32 {
		return int32(count(c.Pods, func(p Pod) bool { return !p.Deleting() && which(p) }))
	}
	st := spec.StatefulSetStatus{
		ObservedGeneration: c.Generation, Replicas: int32(len(c.Pods)), ReadyReplicas: live(func(p Pod) bool { return p.Ready }),
		AvailableReplicas: live(c.available), UpdatedReplicas: live(c.isCurrent),
		UpdateRevision: c.revisionName(c.hash), Revision: c.newest.Revision, Waiting: c.Status.Waiting,
	}
	if want := c.Spec.Replicas; st.Replicas == want && st.UpdatedReplicas == want && st.ReadyReplicas == want {
		c.current = c.newest
	}
	st.CurrentRevision = c.revisionName(c.current.Hash)
	st.CurrentReplicas = live(func(p Pod) bool { return p.TemplateHash() == c.current.Hash })
	st.DataNodes = c.followData()
	return st
}
