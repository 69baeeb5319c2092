package runner

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// Assign applies the coordinator's list of pods for this node, or a change to that list. It does
// not wait for the runtime. It ignores the input if a newer session (connection to the coordinator)
// has already sent assignments. Otherwise it marks the coordinator as connected.
func (r *Runner) Assign(set Assignments) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if set.Session < r.session {
		return
	}
	if set.Session > r.session { // this session is new, so cancel any pending request to reconnect
		wake.Clear(r.reopen)
	}
	r.session = set.Session
	r.disconnectedAt = time.Time{}
	r.mayPrune = !set.RetainData
	r.releasedVolumes = set.ReleasedVolumes
	// Wake the goroutines that delete the data of deleted PersistentVolumeClaims. Also wake them if
	// the list is empty, but the node still reports shared claims as deleted. They must then update
	// that report.
	if len(r.releasedVolumes)+len(r.cfg.Shared.State().Deleted) > 0 {
		wake.Notify(r.localClaimsChanged)
		wake.Notify(r.sharedClaimsChanged)
	}
	touched := map[*podEntry]bool{}
	named := map[container.PodRef]bool{}
	for i := range set.Assigned {
		a := &set.Assigned[i]
		ref := container.PodRef{UID: a.Pod.UID, Epoch: a.Epoch}
		named[ref] = true
		if pe := r.assignLocked(ref, a); pe != nil {
			touched[pe] = true
			// Stop this pod's earlier placements on this node (those with a lower epoch), because
			// the pod cannot start while they run. Older pods with the same name block it too. The
			// last loop over r.pods normally stops those, but not if SpareOthers is set, so stop
			// them here in that case.
			for _, o := range r.pods {
				if !o.removed && o.precedes(pe) && (o.ref.UID == ref.UID || set.SpareOthers) {
					o.removed = true
					touched[o] = true
				}
			}
		}
	}
	for _, ref := range set.Removed {
		if pe := r.pods[ref]; pe != nil && !named[ref] {
			pe.removed = true
			touched[pe] = true
		}
	}
	for ref, pe := range r.pods {
		switch {
		case named[ref]:
			pe.spared = false
		case !set.Full && !pe.spared:
		case set.SpareOthers && pe.pod != nil && pe.class != spec.Fenced && !pe.removed:
			pe.spared = true
		default:
			pe.removed = true
			pe.spared = false
			touched[pe] = true
		}
	}
	for _, pe := range slices.SortedFunc(maps.Keys(touched), func(a, b *podEntry) int {
		return cmp.Or(cmp.Compare(a.ref.Epoch, b.ref.Epoch), cmp.Compare(a.ref.UID, b.ref.UID))
	}) {
		r.saveLocked(pe)
		r.syncLocked(pe)
	}
	wake.Notify(r.volumesChanged) // the pods' labels may have changed, so refresh downward API volumes
}

// RemoveAll withdraws all assignments, because the node was deleted. It waits until the pods have
// stopped, each within its grace period, and fails only if ctx ends. No session may be open.
func (r *Runner) RemoveAll(ctx context.Context) error {
	// The runtime may have pods without a state file.
	if !wake.Wait(ctx, r.listedOnce) {
		return ctx.Err()
	}
	for r.unassignAll() > 0 {
		if !wake.Sleep(ctx, stopPollInterval) {
			return ctx.Err()
		}
	}
	return nil
}

// unassignAll begins to stop all pods, and returns how many are left.
func (r *Runner) unassignAll() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, pe := range r.pods {
		if !pe.removed {
			r.deps.Log.Info("stopping a pod of the deleted node", "pod_uid", pe.ref.UID, "epoch", pe.ref.Epoch)
			pe.removed = true
			pe.spared = false
			r.saveLocked(pe)
			r.syncLocked(pe)
		}
	}
	return len(r.pods)
}

func (r *Runner) assignLocked(ref container.PodRef, a *Assignment) *podEntry {
	pe := r.pods[ref]
	switch {
	case !validUID.MatchString(ref.UID) || ref.Epoch <= 0 || len(a.Pod.Spec.Containers) == 0:
		r.deps.Log.Error("assignment refused: invalid UID, epoch or container list",
			"pod", a.Pod.Key().String(), "pod_uid", ref.UID, "epoch", ref.Epoch)
		return nil
	case len(a.Pod.Spec.AllContainers()) > container.MaxContainers:
		r.deps.Log.Error("assignment refused: too many containers",
			"pod", a.Pod.Key().String(), "containers", len(a.Pod.Spec.AllContainers()), "max", container.MaxContainers)
		return nil
	case a.Unreadable != nil && !a.Stop && !a.Pod.Deleting():
		r.deps.Log.Error("assignment refused: it can't be read", "pod", a.Pod.Key().String(), "err", a.Unreadable)
		about := a.Pod.Reference("Pod")
		r.deps.Events.Record(about, spec.EventWarning, "Failed", "The node can't read the pod, so upgrade its agent: "+a.Unreadable.Error())
		return nil
	case pe == nil && a.Finished && !a.Stop && !a.Pod.Deleting():
		// Ignore a finished pod, so that it does not run again. A pod that is being stopped or
		// deleted is not ignored, because the coordinator waits for its final status.
		return nil
	case pe == nil && len(r.pods) >= maxEntries:
		r.deps.Log.Error("assignment refused: too many pods", "pod", a.Pod.Key().String(), "max", maxEntries)
		return nil
	case pe == nil:
		pe = r.addEntry(ref, a.Pod, a.Class)
		// If r.complete is true, all sandboxes are already in r.pods, so this new pod has no
		// sandbox. Otherwise, the next Runtime.List call shows whether the pod has a sandbox.
		pe.seen.Known = r.complete
		pe.minListing = r.listing + 1
		pe.stale = !r.complete
		if pe.stale {
			wake.Notify(r.listNow) // request a new Runtime.List call, because a call that has already started may miss the pod
		}
	}
	if pe.machine == nil { // the pod is new, or the agent has so far seen only its sandbox
		pe.class = a.Class
		pe.restarts = a.Restarts
		pe.failover = a.Failover
		pe.restored = a.Restored
		pe.machine = pod.New(a.Pod, nil, a.Restarts, true)
		pe.machine.AssumeStartTime(a.StartTime)
		if a.MayHaveStarted {
			pe.machine.AssumeStarted()
		}
	}
	if a.Stop && !pe.stop {
		r.deps.Log.Info("pod stop requested", "pod", a.Pod.Key().String(), "epoch", a.Epoch, "why", a.StopReason)
	}
	pe.pod = a.Pod
	pe.stop = a.Stop
	pe.stopReason = a.StopReason
	pe.removed = false
	pe.claims = a.Volumes
	pe.limiter.enable(a.LimitRestarts)
	if !pe.leaseExpired || r.session > pe.expiredInSession {
		pe.machine.Reassigned()
		pe.leaseExpired = false
	}
	if pe.stopped {
		r.queueStatusLocked(pe) // the pod will not start again, so remind the coordinator that it has stopped
	}
	return pe
}

// Reopen returns a channel that is notified when the agent should open a new session with the
// coordinator. This happens when a pod was killed because the node's lease expired. Such a pod may
// start again only after a new session assigns it.
func (r *Runner) Reopen() <-chan struct{} { return r.reopen }
