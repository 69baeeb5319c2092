package runner

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// reportLimitHits records a warning event each time a pod hits its limit for memory, processes or
// log output, until ctx ends. The first pass records no events. It only remembers the hits so far,
// so that a restarted agent does not report them again.
func (r *Runner) reportLimitHits(ctx context.Context) {
	if !wake.Wait(ctx, r.listedOnce) {
		return
	}
	var before map[*podEntry]map[container.LimitHit]int64
	for {
		r.mu.Lock()
		pods := slices.DeleteFunc(slices.Collect(maps.Values(r.pods)), func(pe *podEntry) bool { return pe.pod == nil || !pe.seen.Exists })
		r.mu.Unlock()
		now := map[*podEntry]map[container.LimitHit]int64{}
		for _, pe := range pods {
			now[pe] = r.deps.Runtime.LimitHits(pe.ref)
			for hit, mark := range now[pe] {
				if before != nil && mark != before[pe][hit] {
					r.mu.Lock()
					r.eventLocked(pe, pod.Event{Type: spec.EventWarning, Reason: hit.Reason, Message: r.hitText(pe.pod, hit), Container: hit.Container})
					r.mu.Unlock()
				}
			}
		}
		before = now
		if !r.sleepForPods(ctx, limitHitInterval) {
			return
		}
	}
}

func (r *Runner) hitText(p *spec.Pod, hit container.LimitHit) string {
	switch hit.Reason {
	case spec.ReasonPIDLimitReached:
		text := fmt.Sprintf("The pod could not start a process or thread: all pods of the node together may have %d", r.cfg.AllocatablePIDs)
		if limit := r.cfg.PodPIDLimit(); limit > 0 {
			text += fmt.Sprintf(", and one pod %d", limit)
		}
		return text
	case spec.ReasonLogThrottled:
		return "Container " + hit.Container + " writes its log faster than a pod may: its writes have to wait"
	}
	text := "The kernel killed a process of container " + hit.Container + ": out of memory. "
	if c := p.Spec.Container(hit.Container); c != nil && c.Resources.Limits.MemoryBytes > 0 {
		text += "Its limit is " + spec.Quantity(c.Resources.Limits.MemoryBytes) + ". "
	}
	return text + fmt.Sprintf("All pods of the node together may use %dMi", r.cfg.Allocatable.MemoryBytes>>20)
}

// WarnPodAt records a warning event about the pod that has the given address on the pod network. It
// reports whether such a pod exists.
func (r *Runner) WarnPodAt(ip, reason, message string) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, pe := range r.pods {
		if r.cfg.PodNetwork && pe.active() && !pe.pod.Spec.HostNetwork && pe.seen.IP == ip {
			r.eventLocked(pe, pod.Event{Type: spec.EventWarning, Reason: reason, Message: message})
			return true
		}
	}
	return false
}
