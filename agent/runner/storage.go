package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// storageUser is a snapshot of a pod, taken to measure the pod's disk usage.
type storageUser struct {
	ref       container.PodRef
	spec      *spec.PodSpec
	instances []pod.Instance
}

// enforceStorageLimits periodically evicts pods that use more disk space than their limits allow, until ctx ends.
func (r *Runner) enforceStorageLimits(ctx context.Context) {
	for pause := storageInterval; wake.Sleep(ctx, pause); {
		begun := time.Now()
		for _, u := range r.storageUsers() {
			if why := r.exceededLimit(ctx, u); why != "" {
				r.evict(u.ref, why)
			}
		}
		pause = max(storageInterval, 20*time.Since(begun))
	}
}

func (r *Runner) storageUsers() (all []storageUser) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for ref, pe := range r.pods {
		if pe.active() {
			all = append(all, storageUser{ref, &pe.pod.Spec, slices.Clone(pe.seen.Instances)})
		}
	}
	return all
}

// exceededLimit returns the eviction message for the first exceeded storage limit, or "". Like the kubelet, it checks volumes,
// then the pod, then containers. It only measures pods and volumes that have a limit.
func (r *Runner) exceededLimit(ctx context.Context, u storageUser) (why string) {
	podLimit := peak(u.spec, func(c *spec.Container) int64 { return c.Resources.EphemeralStorageLimit })
	var total int64
	count := func(used int64, err error) int64 {
		if err != nil {
			if ctx.Err() == nil && !errors.Is(err, container.ErrNotFound) {
				r.deps.Log.Warn("cannot measure disk use", "pod_uid", u.ref.UID, "err", err)
			}
			return 0
		}
		total += used
		return used
	}
	for _, v := range u.spec.Volumes {
		e := v.EmptyDir
		if e == nil || e.Memory || max(e.SizeLimit, podLimit) == 0 {
			continue
		}
		if used := count(r.deps.Runtime.VolumeUsage(ctx, u.ref, v.Name, max(e.SizeLimit, podLimit))); e.SizeLimit > 0 && used > e.SizeLimit {
			return fmt.Sprintf("Usage of EmptyDir volume %q exceeds the limit %q.", v.Name, bytesText(e.SizeLimit))
		}
	}
	for _, in := range u.instances {
		sc := u.spec.Container(in.Name)
		if podLimit == 0 || sc == nil || !in.Running {
			continue
		}
		limit := sc.Resources.EphemeralStorageLimit
		if used := count(r.deps.Runtime.StorageUsage(ctx, container.ContainerID(in.ID), podLimit)); limit > 0 && used > limit {
			why = fmt.Sprintf("Container %s exceeded its local ephemeral storage limit %q.", sc.Name, bytesText(limit))
		}
	}
	if podLimit > 0 && total > podLimit {
		return fmt.Sprintf("Pod ephemeral local storage usage exceeds the total limit of containers %s.", bytesText(podLimit))
	}
	return why
}

// bytesText formats n with the largest binary unit that divides it, such as "3Mi".
func bytesText(n int64) string {
	units := [...]string{"", "Ki", "Mi", "Gi", "Ti", "Pi", "Ei"}
	unit := 0
	for ; n != 0 && n%1024 == 0; unit++ {
		n /= 1024
	}
	return strconv.FormatInt(n, 10) + units[unit]
}

func (r *Runner) evict(ref container.PodRef, why string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	pe := r.pods[ref]
	if pe == nil || pe.machine == nil {
		return
	}
	r.deps.Log.Warn("pod evicted", "pod", pe.pod.Key().String(), "epoch", ref.Epoch, "why", why)
	pe.machine.Evict(why)
	r.saveLocked(pe)
	r.syncLocked(pe)
}
