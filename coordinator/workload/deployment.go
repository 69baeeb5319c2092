package workload

import (
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

// decideDeployment keeps the number of replicas and rolls out a new template. There are no
// ReplicaSets: each pod has a label with the hash of its template.
func decideDeployment(d *spec.Deployment, in Input) Decision {
	r := &rollout{Deployment: d, controller: newController(spec.KindDeployment, d, d.Spec.MinReady, in)}
	surge, unavailable := d.Spec.Bounds()
	r.surge = int(surge)
	r.unavailable = int(unavailable)
	if d.Deleting() {
		r.collectLive()
		r.waitForPods(r.Pods)
		r.setStatus(r.status())
		return r.remove()
	}
	r.updateHistory(*d.Spec.RevisionHistoryLimit, d.Spec.Paused)
	r.collectLive()
	status := r.status()
	r.holdNewPods()
	switch {
	case d.Spec.Paused:
		r.waitFor(spec.EventNormal, reasonPaused, "the rollout is paused: "+r.rolloutCommand("resume")+" continues it")
		r.scalePaused()
	case d.Spec.Strategy.Type == spec.Recreate:
		r.recreate()
	default:
		r.rollingUpdate()
	}
	// This decision may have deleted a held pod. Another new pod must then take its place, before
	// that one fails over.
	r.out.Hold = nil
	r.holdNewPods()
	r.waitForPods(r.live)
	r.setStatus(status)
	return r.out
}

// rollout is the working state of one call of decideDeployment.
type rollout struct {
	*spec.Deployment
	controller
	surge, unavailable int
	// live contains the pods that are not terminating. It omits finished pods once they are due for
	// replacement.
	live []Pod
}

func (r *rollout) want() int { return int(r.Spec.Replicas) }

// collectLive fills r.live and deletes finished pods.
func (r *rollout) collectLive() {
	r.live = make([]Pod, 0, len(r.Pods))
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

// holdNewPods keeps new pods from failing over if they may have crashed their node (see hold). A
// pod is new if its template differs from the template of the oldest pod. So the rule also covers a
// rollout that was paused or undone.
func (r *rollout) holdNewPods() {
	if len(r.live) == 0 {
		return
	}
	// spare is the number of pods that may be down without violating the update strategy. It is
	// maxUnavailable plus maxSurge. A surge pod may be down only while an old pod still runs in its
	// place, so the number of old pods limits the second part.
	spare := r.unavailable + min(r.surge, len(r.live)-count(r.live, r.isCurrent))
	oldest := slices.MinFunc(r.live, func(a, b Pod) int { return a.CreateTime.Compare(b.CreateTime) })
	for _, p := range r.live {
		if p.TemplateHash() != oldest.TemplateHash() && !r.gone[p.Pod] {
			r.hold(p, spare)
		}
	}
}

// remaining counts the pods in r.live that match the filter and have not been chosen for deletion.
// A nil filter matches all pods.
func (r *rollout) remaining(which func(Pod) bool) int {
	return count(r.live, func(p Pod) bool { return !r.gone[p.Pod] && (which == nil || which(p)) })
}

// partition splits the live pods into two lists: pods with the current template and pods with an
// old template.
func (r *rollout) partition() (fresh, stale []Pod) {
	fresh = make([]Pod, 0, len(r.live))
	for _, p := range r.live {
		if r.isCurrent(p) {
			fresh = append(fresh, p)
		} else {
			stale = append(stale, p)
		}
	}
	return fresh, stale
}

// deleteSurplus deletes the pods that exceed the desired replica count. It returns the remaining
// pods.
func (r *rollout) deleteSurplus(fresh []Pod) []Pod {
	surplus := len(fresh) - r.want()
	if surplus <= 0 {
		return fresh
	}
	fresh = r.inDeletionOrder(fresh)
	for _, p := range fresh[:surplus] {
		r.delete(p)
	}
	return fresh[surplus:]
}

// rollingUpdate replaces the pods of old templates, within maxSurge and maxUnavailable.
func (r *rollout) rollingUpdate() {
	fresh, stale := r.partition()
	fresh = r.deleteSurplus(fresh)
	// As in Kubernetes, keep (old pods + available new pods) >= minAvailable. Old pods count even
	// if they are unavailable, because they might recover. Unavailable old pods are deleted before
	// available ones.
	minAvailable := r.want() - r.unavailable
	maxPods := r.want() + r.surge
	available := r.remaining(r.available)
	deletable := r.remaining(nil) - minAvailable - count(fresh, func(p Pod) bool { return !r.available(p) })
	for _, p := range r.inDeletionOrder(stale) {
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
	// The pod count exceeds maxPods only if the Deployment was scaled down during a rollout. Delete
	// unavailable pods to meet the limit.
	r.shrink(maxPods, func(p Pod) bool { return !r.available(p) })
	for range min(r.want()-r.remaining(r.isCurrent), maxPods-r.remaining(nil)) {
		r.createPod(r.hash, &r.Spec.Template)
	}
}

// shrink deletes pods until at most maxPods remain, those with an old template first. It skips pods
// for which the callback returns false.
func (r *rollout) shrink(maxPods int, which func(Pod) bool) {
	over := r.remaining(nil) - maxPods
	if over <= 0 {
		return
	}
	fresh, stale := r.partition()
	for _, pods := range [][]Pod{stale, fresh} {
		for _, p := range r.inDeletionOrder(pods) {
			if over > 0 && which(p) {
				over--
				r.delete(p)
			}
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
		r.waitForPods(r.Pods)
		return
	}
	for range r.want() - len(fresh) {
		r.createPod(r.hash, &r.Spec.Template)
	}
}

// scalePaused maintains the replica count of a paused Deployment without advancing the rollout. It
// creates missing pods from the newest template in the rollout history.
func (r *rollout) scalePaused() {
	shrink := func(maxPods int) {
		r.shrink(maxPods, func(p Pod) bool { return !r.available(p) })
		r.shrink(maxPods, func(Pod) bool { return true })
	}
	// A paused rollout may keep up to maxSurge extra pods.
	shrink(r.want() + r.surge)
	hashes := map[string]bool{}
	for _, p := range r.live {
		if !r.gone[p.Pod] {
			hashes[p.TemplateHash()] = true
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

// createPod builds a pod from a template and adds it to Decision.Create.
func (r *rollout) createPod(hash string, t *spec.PodTemplate) {
	p := r.newPod(joinName(r.Name, "-"+hash+"-"+r.Suffix()), t)
	p.Labels[spec.LabelTemplateHash] = hash
	r.out.Create = append(r.out.Create, p)
}
