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

// claimInterval is the shortest time between two measurements of the disk usage of
// PersistentVolumeClaims.
const claimInterval = time.Minute

// claimLoop deletes the data of deleted claims, and warns of claims that exceed their size. It
// returns when ctx ends.
//
// It handles the claims in the shared directory if the parameter shared is true, and otherwise the
// claims on this node's disk. Each kind needs its own goroutine, because a call to the shared
// directory may hang. A notification on the channel "changed" makes claimLoop look for deleted
// claims immediately.
func (r *Runner) claimLoop(ctx context.Context, shared bool, changed chan struct{}) {
	if r.cfg.Volumes == nil {
		return
	}
	for measureAt := time.Now().Add(claimInterval); ctx.Err() == nil; {
		pause := time.Until(measureAt)
		if !r.removeReleased(shared) {
			pause = min(pause, retryInterval)
		}
		wake.WaitAtMost(ctx, changed, pause)
		if begun := time.Now(); !begun.Before(measureAt) {
			r.checkClaimSizes(ctx, shared)
			measureAt = nextMeasurement(begun, claimInterval)
		}
	}
}

// removeReleased deletes the directories of deleted claims, and reports whether all of them are
// gone.
//
// A pod may still use such a directory, because the coordinator may have removed the pod while this
// node was unreachable. The directory then stays until that pod has stopped.
func (r *Runner) removeReleased(shared bool) (done bool) {
	var unused []string
	done = true
	r.mu.Lock()
	for _, released := range r.releasedVolumes {
		switch uid, isShared := strings.CutPrefix(released, spec.ReleasedShared); {
		case isShared != shared:
		case r.mayUseLocked(uid):
			done = false
		default:
			unused = append(unused, uid)
		}
	}
	r.mu.Unlock()
	var err error
	if shared {
		err = r.cfg.Shared.Remove(unused)
	} else {
		for _, uid := range unused {
			err = errors.Join(err, r.cfg.Volumes.Remove(uid))
		}
	}
	if err != nil {
		r.deps.Log.Warn("cannot delete the data of a deleted claim", "err", err)
	}
	return done && err == nil
}

// mayUseLocked reports whether a process may still use the PersistentVolumeClaim with the given
// UID. It also returns true if the answer is unknown. That is the case if a pod has no state file,
// or if the runtime has not listed all pods yet.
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

// checkClaimSizes warns of the shared or local claims whose data exceeds their size.
func (r *Runner) checkClaimSizes(ctx context.Context, shared bool) {
	for _, u := range r.storageUsers() {
		for _, v := range u.claims {
			if (v.SharedID != "") != shared {
				continue
			}
			store, err := r.cfg.VolumeStore(v)
			// Do not report an error here. The next start of one of the pod's containers reports
			// it.
			if err != nil || store.Resize(v) != nil {
				continue
			}
			if used := store.Usage(ctx, v.UID).Bytes; used > v.StorageBytes {
				r.warn(u.ref, "ClaimSizeExceeded",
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

// claimUsage returns how much space and how many inodes the given claims use on the disk that
// stores the pods' data. The result is zero if claims are stored on a separate disk.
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

// unflushed reports whether the pod has ended, but the kernel may still cache some of its writes to
// a shared claim. The agent must not report the pod's end yet. Otherwise the coordinator could
// start the pod's replacement, and the cached writes could overwrite what the replacement writes.
func (pe *podEntry) unflushed() bool {
	shared := func(v spec.AssignedVolume) bool { return v.SharedID != "" }
	return (pe.stopped || pe.status.Phase.Final()) && !pe.flushed && slices.ContainsFunc(pe.claims, shared)
}

// flushLocked does nothing unless the pod has ended and the kernel may still cache its writes to a
// shared volume. It then flushes these writes in the background, and afterwards queues the pod's
// status for the coordinator.
func (r *Runner) flushLocked(pe *podEntry) {
	if pe.flushing || !pe.unflushed() {
		return
	}
	pe.flushing = true
	// The kernel can't cancel a flush, so it may block for a long time. Run therefore does not wait
	// for this goroutine.
	go func() {
		r.deps.FlushShared()
		r.mu.Lock()
		defer r.mu.Unlock()
		pe.flushed = true
		r.queueStatusLocked(pe)
	}()
}
