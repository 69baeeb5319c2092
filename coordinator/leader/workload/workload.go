// Package workload is the Deployment controller. Decide returns the pods to create and delete, the changes to the rollout
// history, and the new status. It does no I/O, and package leader writes the result. There are no ReplicaSets: each pod has a
// label with the hash of its template.
package workload

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// minLife is how old a pod must be before it can be replaced for having succeeded or failed.
const minLife = 10 * time.Second

// minEvictedLife replaces minLife for a pod that its node has evicted, because the replacement may fill a disk again. The value is
// the kubelet's evictionPressureTransitionPeriod.
const minEvictedLife = 5 * time.Minute

// Pod is a Deployment's pod with its current state.
type Pod struct {
	*spec.Pod
	// Ready is the pod's Ready condition.
	Ready bool
	// Bound is true if the pod has a node.
	Bound bool
	// ReadySince is the time at which the pod became ready, according to the clock of its node.
	ReadySince time.Time
	Phase      spec.Phase
	// Evicted is true if the pod's node has evicted it.
	Evicted bool
}

// Decision lists the next changes for a Deployment.
type Decision struct {
	// Create contains the new pods. The caller sets their UID and creation time.
	Create []*spec.Pod
	Delete []*spec.Pod
	// Remove tells the caller to remove the Deployment from the store. It is set when a deleted Deployment has no pods left.
	Remove bool
	// Record is a Deployment revision to store, or nil. The caller must store it before making any other change.
	Record *spec.DeploymentRevision
	// Forget lists the Deployment revisions that exceed revisionHistoryLimit. The caller deletes them.
	Forget []*spec.DeploymentRevision
	Status spec.DeploymentStatus
	// Recheck is the time at which Decide must be called again, even if the input is unchanged. It is zero if no such call is needed.
	Recheck time.Time
}

// Input is the current state of a Deployment.
type Input struct {
	*spec.Deployment
	// Pods contains all pods of the Deployment, including terminating ones.
	Pods []Pod
	// History contains the stored Deployment revisions in any order.
	History []*spec.DeploymentRevision
	// RestartsDeferred explains why the restart limiter defers restarts. It is empty if no restarts are deferred.
	RestartsDeferred string
	// DeferralUnknown is true if the state of the restart limiter is not known yet. Decide then keeps the existing RestartsDeferred
	// condition.
	DeferralUnknown bool
	// Suffix returns a new random suffix for a pod name on each call.
	Suffix func() string
	Now    time.Time
}

// Decide returns the next step toward the Deployment's desired state.
func Decide(in Input) Decision {
	r := &rollout{Input: in, hash: spec.TemplateHash(&in.Spec.Template), gone: map[*spec.Pod]bool{}}
	surge, unavailable := in.Spec.Bounds()
	r.surge, r.unavailable = int(surge), int(unavailable)
	if in.Deleting() {
		r.collectLive()
		r.status()
		for _, p := range r.live {
			r.delete(p)
		}
		r.out.Remove = len(in.Pods) == 0
		return r.out
	}
	r.updateHistory()
	r.collectLive()
	r.status()
	switch {
	case in.Spec.Paused:
		r.scalePaused()
	case in.Spec.Strategy.Type == spec.Recreate:
		r.recreate()
	default:
		r.rollingUpdate()
	}
	return r.out
}

// rollout is the working state of one call of Decide.
type rollout struct {
	Input
	hash               string
	surge, unavailable int
	// live contains the pods that are not terminating. It omits finished pods once they are due for replacement.
	live []Pod
	// gone contains the pods that are already in out.Delete.
	gone map[*spec.Pod]bool
	// newest is the latest Deployment revision, or nil. While the Deployment is paused, new pods use this revision's template.
	newest *spec.DeploymentRevision
	out    Decision
}

func (r *rollout) want() int { return int(r.Spec.Replicas) }

// isCurrent reports whether a pod was created from the current template.
func (r *rollout) isCurrent(p Pod) bool { return p.Labels[spec.LabelTemplateHash] == r.hash }

// available reports whether a pod has been ready for at least minReadySeconds. If a ready pod must still wait, the method
// schedules another check through Decision.Recheck.
func (r *rollout) available(p Pod) bool {
	if !p.Ready {
		return false
	}
	since := p.ReadySince.Add(r.Spec.MinReady)
	if r.Spec.MinReady == 0 || !since.After(r.Now) {
		return true
	}
	r.recheck(since)
	return false
}

func (r *rollout) recheck(at time.Time) {
	if r.out.Recheck.IsZero() || at.Before(r.out.Recheck) {
		r.out.Recheck = at
	}
}

// finished reports whether a pod has terminated and should be replaced. A pod that is younger than minLife is not replaced yet.
// Otherwise, a pod that fails immediately would be recreated in a tight loop.
func (r *rollout) finished(p Pod) bool {
	if !p.Phase.Final() {
		return false
	}
	life := minLife
	if p.Evicted {
		life = minEvictedLife
	}
	if due := p.CreateTime.Add(life); due.After(r.Now) {
		r.recheck(due)
		return false
	}
	return true
}

// collectLive fills r.live and deletes finished pods.
func (r *rollout) collectLive() {
	for _, p := range r.Pods {
		switch {
		case p.Deleting():
		case !r.Deleting() && r.finished(p):
			r.delete(p)
		default:
			r.live = append(r.live, p)
		}
	}
}

func (r *rollout) delete(p Pod) {
	if !r.gone[p.Pod] {
		r.gone[p.Pod] = true
		r.out.Delete = append(r.out.Delete, p.Pod)
	}
}

// remaining counts the pods in r.live that match the filter and have not been chosen for deletion. A nil filter matches all pods.
func (r *rollout) remaining(which func(Pod) bool) int {
	return count(r.live, func(p Pod) bool { return !r.gone[p.Pod] && (which == nil || which(p)) })
}

// partition splits the live pods into two lists: pods with the current template and pods with an old template. Both lists are
// sorted by deletionOrder.
func (r *rollout) partition() (fresh, stale []Pod) {
	for _, p := range r.live {
		if r.isCurrent(p) {
			fresh = append(fresh, p)
		} else {
			stale = append(stale, p)
		}
	}
	slices.SortFunc(fresh, r.deletionOrder)
	slices.SortFunc(stale, r.deletionOrder)
	return fresh, stale
}

// deleteSurplus deletes the pods that exceed the desired replica count, starting at the front of the list. It returns the remaining pods.
func (r *rollout) deleteSurplus(fresh []Pod) []Pod {
	surplus := max(0, len(fresh)-r.want())
	for _, p := range fresh[:surplus] {
		r.delete(p)
	}
	return fresh[surplus:]
}

// rollingUpdate replaces the pods of old templates, within maxSurge and maxUnavailable.
func (r *rollout) rollingUpdate() {
	fresh, stale := r.partition()
	fresh = r.deleteSurplus(fresh)
	// As in Kubernetes, keep (old pods + available new pods) >= minAvailable. Old pods count even if they are unavailable,
	// because they might recover. Unavailable old pods are deleted before available ones.
	minAvailable, maxPods := r.want()-r.unavailable, r.want()+r.surge
	available := r.remaining(r.available)
	deletable := r.remaining(nil) - minAvailable - count(fresh, func(p Pod) bool { return !r.available(p) })
	for _, p := range stale {
		switch {
		case deletable <= 0:
		case !r.available(p):
			deletable--
			r.delete(p)
		case available > minAvailable:
			available--
			deletable--
			r.delete(p)
		}
	}
	// The pod count exceeds maxPods only if the Deployment was scaled down during a rollout. Delete unavailable pods to meet the limit.
	r.shrink(maxPods, slices.Concat(stale, fresh), func(p Pod) bool { return !r.available(p) })
	for range min(r.want()-r.remaining(r.isCurrent), maxPods-r.remaining(nil)) {
		r.createPod(r.hash, &r.Spec.Template)
	}
}

// shrink deletes pods in the given order until at most maxPods remain. It skips pods for which the callback returns false.
func (r *rollout) shrink(maxPods int, pods []Pod, which func(Pod) bool) {
	over := r.remaining(nil) - maxPods
	for _, p := range pods {
		if over > 0 && !r.gone[p.Pod] && which(p) {
			over--
			r.delete(p)
		}
	}
}

// recreate deletes all old pods, and creates new ones only after the old ones have terminated.
func (r *rollout) recreate() {
	fresh, stale := r.partition()
	for _, p := range stale {
		r.delete(p)
	}
	fresh = r.deleteSurplus(fresh)
	if slices.ContainsFunc(r.Pods, func(p Pod) bool { return !r.isCurrent(p) && !p.Phase.Final() }) {
		return
	}
	for range r.want() - len(fresh) {
		r.createPod(r.hash, &r.Spec.Template)
	}
}

// scalePaused maintains the replica count of a paused Deployment without advancing the rollout. It creates missing pods from the
// newest template in the rollout history.
func (r *rollout) scalePaused() {
	fresh, stale := r.partition()
	all := slices.Concat(stale, fresh)
	shrink := func(maxPods int) {
		r.shrink(maxPods, all, func(p Pod) bool { return !r.available(p) })
		r.shrink(maxPods, all, func(Pod) bool { return true })
	}
	shrink(r.want() + r.surge) // a paused rollout may keep up to maxSurge extra pods
	hashes := map[string]bool{}
	for _, p := range r.live {
		if !r.gone[p.Pod] {
			hashes[p.Labels[spec.LabelTemplateHash]] = true
		}
	}
	if len(hashes) == 1 {
		shrink(r.want())
	}
	if r.newest == nil {
		return
	}
	for range r.want() - r.remaining(nil) {
		r.createPod(r.newest.Hash, &r.newest.Template)
	}
}

// updateHistory gives the current template the highest revision number, and prunes unused revisions beyond the history limit. A
// paused Deployment records no new revision.
func (r *rollout) updateHistory() {
	history := slices.Clone(r.History)
	slices.SortFunc(history, func(a, b *spec.DeploymentRevision) int {
		return cmp.Or(cmp.Compare(b.Revision, a.Revision), cmp.Compare(a.Hash, b.Hash))
	})
	if len(history) > 0 {
		r.newest = history[0]
	}
	at := slices.IndexFunc(history, func(h *spec.DeploymentRevision) bool { return h.Hash == r.hash })
	if at < 0 {
		// Another version of muster may have computed a different hash for the same template. Reuse that hash to avoid a rollout.
		at = slices.IndexFunc(history, func(h *spec.DeploymentRevision) bool { return spec.TemplateHash(&h.Template) == r.hash })
		if at >= 0 {
			r.hash = history[at].Hash
		}
	}
	cause := r.ChangeCause()
	switch {
	case r.Spec.Paused:
	case at < 0:
		template := spec.PodTemplate{
			Labels: maps.Clone(r.Spec.Template.Labels), Annotations: maps.Clone(r.Spec.Template.Annotations), Spec: r.Spec.Template.Spec.Clone(),
		}
		r.out.Record = &spec.DeploymentRevision{
			Deployment: r.UID, Revision: 1, Hash: r.hash, Template: template, CreateTime: r.Now, ChangeCause: cause,
		}
	case at > 0 || history[0].ChangeCause != cause:
		again := *history[at]
		again.ChangeCause = cause
		r.out.Record = &again
	}
	if rec := r.out.Record; rec != nil {
		if at != 0 && r.newest != nil {
			rec.Revision = r.newest.Revision + 1
		}
		r.newest = rec
	}
	used := map[string]bool{r.hash: true}
	if r.newest != nil {
		used[r.newest.Hash] = true
	}
	for _, p := range r.Pods {
		used[p.Labels[spec.LabelTemplateHash]] = true
	}
	kept := 0
	for _, h := range history {
		if used[h.Hash] {
			continue
		}
		if kept++; kept > int(*r.Spec.RevisionHistoryLimit) {
			r.out.Forget = append(r.out.Forget, h)
		}
	}
}

func count(pods []Pod, which func(Pod) bool) int {
	n := 0
	for _, p := range pods {
		if which(p) {
			n++
		}
	}
	return n
}

// deletionOrder sorts the least valuable pods first: unavailable, then unbound, then unready, then newest.
func (r *rollout) deletionOrder(a, b Pod) int {
	bit := func(v bool) int {
		if v {
			return 1
		}
		return 0
	}
	return cmp.Or(
		cmp.Compare(bit(r.available(a)), bit(r.available(b))), cmp.Compare(bit(a.Bound), bit(b.Bound)), cmp.Compare(bit(a.Ready), bit(b.Ready)),
		b.CreateTime.Compare(a.CreateTime), cmp.Compare(a.Name, b.Name),
	)
}

// createPod builds a pod from a template and adds it to Decision.Create.
func (r *rollout) createPod(hash string, t *spec.PodTemplate) {
	labels := maps.Clone(t.Labels)
	if labels == nil {
		labels = map[string]string{}
	}
	labels[spec.LabelTemplateHash] = hash
	p := &spec.Pod{
		Meta: spec.Meta{
			Namespace: r.Namespace, Name: podName(r.Name, hash, r.Suffix()),
			Labels: labels, Annotations: maps.Clone(t.Annotations),
			Owner: &spec.OwnerRef{Kind: "Deployment", Name: r.Name, UID: r.UID}, Generation: 1,
		},
		Spec: t.Spec.Clone(),
	}
	r.out.Create = append(r.out.Create, p)
}

// maxPodName is the length limit of a hostname.
const maxPodName = 63

func podName(deployment, hash, suffix string) string {
	tail := "-" + hash + "-" + suffix
	if room := maxPodName - len(tail); len(deployment) > room {
		deployment = strings.TrimRight(deployment[:room], "-.")
	}
	return deployment + tail
}
