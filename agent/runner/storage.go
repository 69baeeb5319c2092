package runner

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

// storageUser is a snapshot of a pod that may have data on the disk.
type storageUser struct {
	ref   container.PodRef
	spec  *spec.PodSpec
	class spec.FailoverClass
	// limits schedules the checks of the pod's storage limits. claims lists the pod's volume
	// claims. Both are nil unless the pod is active.
	limits *limitCheck
	claims []spec.AssignedVolume
}

// limitCheck schedules the checks of a pod's storage limits. Only the goroutine of evictLoop uses
// it, so it needs no lock.
type limitCheck struct {
	// earliest is the time before which no check happens. latest is the time of the next regular
	// check. Between these two times, a check happens only if headroom becomes negative.
	earliest, latest time.Time
	// headroom is the number of bytes that the pod can certainly still write without exceeding a
	// limit. A check sets it to the distance to the nearest limit. When the disk's free space
	// shrinks afterwards, headroom shrinks by the same amount, because this pod may have written
	// those bytes.
	headroom int64
}

// evictLoop evicts pods that exceed their storage limits or fill the disk, until ctx ends. It reads
// the free space often, because that is cheap, and measures pods only when necessary. Measuring can
// be slow, so evictLoop works on snapshots of the pods and does not hold r.mu.
func (r *Runner) evictLoop(ctx context.Context) {
	var shortages [len(signals)]shortage
	var last datadir.Space
	checked := time.Now()
	for {
		if !r.sleepForPods(ctx, spaceInterval) {
			return
		}
		space := r.deps.Space()
		if space == last && time.Since(checked) < time.Second {
			continue
		}
		for _, u := range r.storageUsers() {
			r.checkLimits(ctx, u, max(0, last.FreeBytes-space.FreeBytes))
		}
		last = space
		checked = time.Now()
		for i, s := range signals {
			r.relieve(ctx, s, space, &shortages[i])
		}
	}
}

func (r *Runner) storageUsers() (all []storageUser) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for ref, pe := range r.pods {
		if pe.machine != nil {
			u := storageUser{ref: ref, spec: pe.pod.Spec, class: pe.class}
			if pe.active() {
				u.limits = &pe.storage
				u.claims = pe.claims
			}
			all = append(all, u)
		}
	}
	return all
}

// diskUsage returns a pod's disk usage, which is zero if it is unknown.
func (r *Runner) diskUsage(ctx context.Context, ref container.PodRef) container.DiskUsage {
	used, err := r.deps.Runtime.DiskUsage(ctx, ref)
	if err != nil && ctx.Err() == nil && !errors.Is(err, container.ErrNotFound) {
		r.deps.Log.Warn("cannot measure disk use", "pod_uid", ref.UID, "err", err)
	}
	return used
}

// nextMeasurement returns the earliest time for repeating a measurement that began at the given
// time and has just ended. The wait is at least pause. It is also at least 20 times as long as the
// measurement took, so that measuring uses at most 5% of the time.
func nextMeasurement(begun time.Time, pause time.Duration) time.Time {
	return time.Now().Add(max(pause, 20*time.Since(begun)))
}

// checkLimits evicts the pod if a check is due and the pod exceeds a limit. Like the kubelet, it
// checks volumes, then the pod, then containers. It only measures pods that have a limit. The
// parameter lost is the number of bytes by which the disk's free space has shrunk since the last
// call.
func (r *Runner) checkLimits(ctx context.Context, u storageUser, lost int64) {
	c := u.limits
	begun := time.Now()
	if c == nil {
		return
	}
	c.headroom -= lost
	certainlyWithinLimits := c.headroom >= 0 && begun.Before(c.latest)
	if begun.Before(c.earliest) || certainlyWithinLimits {
		return
	}
	c.headroom = math.MaxInt64
	used := sync.OnceValue(func() container.DiskUsage { return r.diskUsage(ctx, u.ref) })
	why := ""
	check := func(bytes, limit int64, format string, args ...any) {
		c.headroom = min(c.headroom, limit-bytes)
		if bytes > limit && why == "" {
			why = fmt.Sprintf(format, append(args, spec.Quantity(limit))...)
		}
	}
	for _, v := range u.spec.Volumes {
		if d := v.EmptyDir; d != nil && !d.Memory && d.SizeLimit > 0 {
			check(used().Volumes[v.Name], d.SizeLimit, "Usage of EmptyDir volume %q exceeds the limit %q.", v.Name)
		}
	}
	if limit := u.spec.Peak(func(c *spec.Container) int64 { return c.Resources.EphemeralStorageLimit }); limit > 0 {
		check(used().Bytes, limit, "Pod ephemeral local storage usage exceeds the total limit of containers %s.")
	}
	for _, in := range r.runningInstances(u.ref) {
		if sc := u.spec.Container(in.Name); sc != nil && sc.Resources.EphemeralStorageLimit > 0 {
			check(used().Instances[container.ContainerID(in.ID)], sc.Resources.EphemeralStorageLimit,
				"Container %s exceeded its local ephemeral storage limit %q.", sc.Name)
		}
	}
	c.earliest = nextMeasurement(begun, 0)
	c.latest = nextMeasurement(begun, storageInterval)
	if why != "" {
		r.evict(ctx, u.ref, why)
	}
}

func (r *Runner) runningInstances(ref container.PodRef) []pod.Instance {
	r.mu.Lock()
	defer r.mu.Unlock()
	if pe := r.pods[ref]; pe != nil {
		return slices.DeleteFunc(slices.Clone(pe.seen.Instances), func(in pod.Instance) bool { return !in.Running })
	}
	return nil
}

// evict ends a pod permanently and deletes its volumes and logs. It kills the containers without a
// grace period, because they could fill the disk in that time. If the pod has already finished,
// evict only deletes its data.
func (r *Runner) evict(ctx context.Context, ref container.PodRef, why string) {
	r.mu.Lock()
	pe := r.pods[ref]
	if pe == nil {
		r.mu.Unlock()
		return
	}
	r.deps.Log.Warn("pod evicted", "pod", pe.pod.Key().String(), "epoch", ref.Epoch, "why", why)
	if pe.stopped || pe.status.Phase.Final() {
		r.eventLocked(pe, pod.Event{Type: spec.EventWarning, Reason: pod.ReasonEvicted, Message: why})
	}
	pe.machine.Evict(why)
	r.saveLocked(pe)
	r.syncLocked(pe)
	r.mu.Unlock()

	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	// Kill the containers, and wait until the Runner has seen them exit. RemovePod deletes the
	// runtime's records of the exits, so it must not run earlier. Errors can be ignored here,
	// because RemovePod kills all processes that are left.
	end := time.Now().Add(pod.MinGrace)
	for len(r.runningInstances(ref)) > 0 && time.Now().Before(end) {
		if !wake.Sleep(ctx, minRecheck) {
			break
		}
		for _, in := range r.runningInstances(ref) {
			_ = r.deps.Runtime.StopContainer(ctx, container.ContainerID(in.ID), 0)
		}
	}
	if err := r.deps.Runtime.RemovePod(ctx, ref); err != nil && r.ctx.Err() == nil {
		r.deps.Log.Warn("cannot delete the data of an evicted pod", "pod_uid", ref.UID, "err", err)
	}
}
