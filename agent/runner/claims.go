package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// claimInterval is the shortest time between two measurements of the claims' sizes.
const claimInterval = time.Minute

// claimWatcher looks after the claims of one storage class. Each class has its own, because a shared directory may hang.
type claimWatcher struct {
	*Runner
	shared  bool
	changed chan struct{} // wakes run
}

// run deletes the data of deleted claims, and warns of claims that exceed their size. It returns when ctx ends.
func (w claimWatcher) run(ctx context.Context) {
	if w.cfg.Volumes == nil {
		return
	}
	for measureAt := time.Now().Add(claimInterval); ctx.Err() == nil; {
		pause := time.Until(measureAt)
		if !w.removeReleased() {
			pause = min(pause, retryInterval)
		}
		wake.WaitAtMost(ctx, w.changed, pause)
		if begun := time.Now(); !begun.Before(measureAt) {
			w.checkSizes(ctx)
			measureAt = nextMeasurement(begun, claimInterval)
		}
	}
}

// removeReleased deletes the directories of deleted claims, and reports whether all are gone. The coordinator may have removed a pod
// while this node was unreachable, so a directory stays until that pod has stopped.
func (w claimWatcher) removeReleased() (done bool) {
	var unused []string
	done = true
	w.mu.Lock()
	for _, released := range w.releasedVolumes {
		switch uid, shared := strings.CutPrefix(released, spec.ReleasedShared); {
		case shared != w.shared:
		case w.mayUseLocked(uid):
			done = false
		default:
			unused = append(unused, uid)
		}
	}
	w.mu.Unlock()
	var err error
	if w.shared {
		err = w.cfg.Shared.Remove(unused)
	} else {
		for _, uid := range unused {
			err = errors.Join(err, w.cfg.Volumes.Remove(uid))
		}
	}
	if err != nil {
		w.deps.Log.Warn("cannot delete the data of a deleted claim", "err", err)
	}
	return done && err == nil
}

// mayUseLocked reports whether a process may use the claim with the given UID. A pod without a state file could use any claim.
func (r *Runner) mayUseLocked(uid string) bool {
	for _, pe := range r.pods {
		if !pe.stopped && (pe.pod == nil || pe.hasClaim(uid)) {
			return true
		}
	}
	return !r.complete
}

func (pe *podEntry) hasClaim(uid string) bool {
	return slices.ContainsFunc(pe.claims, func(v spec.AssignedVolume) bool { return v.UID == uid })
}

func (pe *podEntry) sharesClaim(other *podEntry) bool {
	return slices.ContainsFunc(other.claims, func(v spec.AssignedVolume) bool { return pe.hasClaim(v.UID) })
}

func (w claimWatcher) checkSizes(ctx context.Context) {
	for _, u := range w.storageUsers() {
		for _, v := range u.claims {
			if (v.SharedID != "") != w.shared {
				continue
			}
			store, err := w.cfg.VolumeStore(v)
			if err != nil || store.Resize(v) != nil { // the start of the pod's next container reports the error
				continue
			}
			if used := store.Usage(ctx, v.UID).Bytes; used > v.StorageBytes {
				w.warn(u.ref, "ClaimSizeExceeded",
					fmt.Sprintf("The data of claim %s exceeds its size of %s. The size is not enforced.", v.Claim, spec.Quantity(v.StorageBytes)))
			}
		}
	}
}

func (r *Runner) warn(ref container.PodRef, reason, message string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if pe := r.pods[ref]; pe != nil {
		r.eventLocked(pe, pod.Event{Type: spec.EventWarning, Reason: reason, Message: message})
	}
}

// claimUsage returns how much some claims use together on the disk of the pods.
func (r *Runner) claimUsage(ctx context.Context, claims []spec.AssignedVolume) (sum container.DiskUsage) {
	if r.cfg.Volumes.OwnDisk() {
		return sum
	}
	for _, v := range claims {
		used := r.cfg.Volumes.Usage(ctx, v.UID)
		sum.Bytes += used.Bytes
		sum.Inodes += used.Inodes
	}
	return sum
}

// unflushed reports whether the pod has ended, but the kernel may still have some of its writes to a shared claim. The coordinator must
// not learn of the end yet, or those writes could arrive after the successor's.
func (pe *podEntry) unflushed() bool {
	shared := func(v spec.AssignedVolume) bool { return v.SharedID != "" }
	return (pe.stopped || pe.status.Phase.Final()) && !pe.flushed && slices.ContainsFunc(pe.claims, shared)
}

// flushLocked starts to flush the writes of an unflushed pod, and reports its status when that is done.
func (r *Runner) flushLocked(pe *podEntry) {
	if pe.flushing || !pe.unflushed() {
		return
	}
	pe.flushing = true
	go func() { // Run does not wait for it, because the kernel can't cancel it
		r.deps.FlushShared()
		r.mu.Lock()
		defer r.mu.Unlock()
		pe.flushed = true
		r.queueStatusLocked(pe)
	}()
}
