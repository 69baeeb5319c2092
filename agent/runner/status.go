package runner

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// queueStatusLocked adds the pod to the status queue, which [Runner.Next] reads.
func (r *Runner) queueStatusLocked(pe *podEntry) {
	if pe.pod == nil || pe.queued || r.pods[pe.ref] != pe {
		return
	}
	pe.queued = true
	r.statusQueue = append(r.statusQueue, pe)
	wake.Notify(r.statusReady)
}

func (pe *podEntry) reportedStatus() spec.ReportedStatus {
	s := spec.ReportedStatus{UID: pe.ref.UID, Epoch: pe.ref.Epoch, Stopped: pe.stopped && pe.stopSaved, Status: pe.status}
	if pe.pod == nil {
		s.Status = spec.PodStatus{Phase: spec.PhaseRunning, PodIP: pe.seen.IP, Fence: pe.seen.Fence}
	}
	if pe.unflushed() {
		s.Stopped = false
		s.Status.Message = "The pod has ended, and waits until its writes have reached the shared directory."
		if s.Status.Phase.Final() {
			s.Status.Phase = spec.PhaseRunning
		}
	}
	return s
}

// All returns the status of every local pod, and empties the queue that [Runner.Next] reads. It
// first waits up to firstListWait for the container runtime to list its pods. If the runtime has
// not listed all pods by then, the result complete is false, and some running pods may be missing.
func (r *Runner) All(ctx context.Context) (statuses []spec.ReportedStatus, complete bool) {
	wake.WaitAtMost(ctx, r.listedOnce, firstListWait)
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for _, pe := range r.statusQueue {
		pe.queued = false
	}
	r.statusQueue = nil
	for _, pe := range r.pods {
		statuses = append(statuses, pe.reportedStatus())
		pe.unacked = 1
		pe.sentAt = now
	}
	slices.SortFunc(statuses, func(a, b spec.ReportedStatus) int {
		return cmp.Or(cmp.Compare(a.UID, b.UID), cmp.Compare(a.Epoch, b.Epoch))
	})
	return statuses, r.complete
}

// LocalPods lists the pods on this node, each with its UID and epoch. A fenced pod (one that must
// never run twice) is marked Live if its lease has not expired. Any other pod is marked Live if its
// sandbox is running. LocalPods first waits up to firstListWait for the container runtime to list
// all pods.
func (r *Runner) LocalPods(ctx context.Context) []spec.LocalPod {
	wake.WaitAtMost(ctx, r.listedOnce, firstListWait)
	r.mu.Lock()
	defer r.mu.Unlock()
	var all []spec.LocalPod
	for _, pe := range r.pods {
		one := spec.LocalPod{UID: pe.ref.UID, Epoch: pe.ref.Epoch}
		if pe.machine != nil && !pe.stopped && !pe.removed && !pe.leaseExpired {
			one.Final = pe.status.Phase.Final()
			if pe.class == spec.Fenced {
				one.Live = r.deps.Lease != nil && r.deps.Lease.Live(pe.ref.UID, pe.ref.Epoch)
			} else {
				one.Live = pe.seen.Known && pe.seen.Exists && !pe.seen.Dead
			}
		}
		all = append(all, one)
	}
	return all
}

// Next waits for status changes and returns the latest status of at most n pods. A status is
// returned again if it is not acknowledged within resendAfter. Next fails only when ctx ends.
func (r *Runner) Next(ctx context.Context, n int) ([]spec.ReportedStatus, error) {
	for {
		if s := r.takeStatuses(n); len(s) > 0 {
			return s, nil
		}
		if !wake.Wait(ctx, r.statusReady) {
			return nil, ctx.Err()
		}
	}
}

func (r *Runner) takeStatuses(n int) (statuses []spec.ReportedStatus) {
	r.mu.Lock()
	defer r.mu.Unlock()
	now := time.Now()
	for len(r.statusQueue) > 0 && len(statuses) < n {
		pe := r.statusQueue[0]
		r.statusQueue = r.statusQueue[1:]
		pe.queued = false
		// Skip a removed pod, unless the coordinator must still be told that the pod has stopped.
		if r.pods[pe.ref] != pe && !pe.stopSaved {
			continue
		}
		pe.unacked++
		pe.sentAt = now
		statuses = append(statuses, pe.reportedStatus())
	}
	if len(r.statusQueue) > 0 {
		wake.Notify(r.statusReady)
	}
	return statuses
}

// Acked handles the coordinator's reply to a status report. committed lists the pods whose status
// was stored.
//
// notYours lists pods that are not bound to this node. Acked stops them, unless the coordinator has
// allowed them to keep running (see Assignments.SpareOthers).
func (r *Runner) Acked(committed, notYours []container.PodRef) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, ref := range committed {
		if pe := r.pods[ref]; pe != nil && pe.unacked > 0 {
			pe.unacked--
		}
	}
	for _, ref := range notYours {
		if pe := r.pods[ref]; pe != nil && pe.spared {
			pe.unacked = 0
		} else if pe != nil {
			pe.unacked = 0
			pe.removed = true
			r.saveLocked(pe)
			r.syncLocked(pe)
		}
	}
}
