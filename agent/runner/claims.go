package runner

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// claimInterval is the shortest time between two measurements of the claims' sizes.
const claimInterval = time.Minute

// watchClaims deletes the data of deleted claims, and warns of claims that exceed their size. It returns when ctx ends.
func (r *Runner) watchClaims(ctx context.Context) {
	if r.cfg.Volumes == nil {
		return
	}
	for measureAt := time.Now().Add(claimInterval); ctx.Err() == nil; {
		pause := time.Until(measureAt)
		if !r.removeReleased() {
			pause = min(pause, retryInterval)
		}
		wake.WaitAtMost(ctx, r.claimsChanged, pause)
		if begun := time.Now(); !begun.Before(measureAt) {
			r.checkClaimSizes(ctx)
			measureAt = nextMeasurement(begun, claimInterval)
		}
	}
}

// removeReleased deletes the directories of deleted claims, and reports whether all are gone. The coordinator may have removed a pod
// while this node was unreachable, so a directory stays until that pod has stopped.
func (r *Runner) removeReleased() (done bool) {
	r.mu.Lock()
	released := r.releasedVolumes
	unused := slices.DeleteFunc(slices.Clone(released), r.mayUseLocked)
	r.mu.Unlock()
	done = len(unused) == len(released)
	for _, uid := range unused {
		if err := r.cfg.Volumes.Remove(uid); err != nil {
			r.deps.Log.Warn("cannot delete the data of a deleted claim", "claim_uid", uid, "err", err)
			done = false
		}
	}
	return done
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

func (r *Runner) checkClaimSizes(ctx context.Context) {
	for _, u := range r.storageUsers() {
		for _, v := range u.claims {
			if used := r.cfg.Volumes.Usage(ctx, v.UID).Bytes; used > v.StorageBytes {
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

// claimUsage returns how much some claims use together on the disk of the pods.
func (r *Runner) claimUsage(ctx context.Context, claims []spec.AssignedVolume) (sum container.DiskUsage) {
	if r.cfg.Volumes.OwnDisk() {
		return sum
	}
	for _, v := range claims {
		used := r.cfg.Volumes.Usage(ctx, v.UID)
		sum.Bytes, sum.Inodes = sum.Bytes+used.Bytes, sum.Inodes+used.Inodes
	}
	return sum
}
