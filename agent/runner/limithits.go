package runner

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/pod"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// reportLimitHits records a warning event whenever a pod has hit a limit again, until ctx ends. The first pass only notes the earlier
// hits, so that a restarted agent does not repeat them.
func (r *Runner) reportLimitHits(ctx context.Context) {
	var before map[*podEntry]map[container.LimitHit]int64
	for ok := wake.Wait(ctx, r.listedOnce); ok; ok = wake.Sleep(ctx, limitHitInterval) {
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
	}
}

func (r *Runner) hitText(p *spec.Pod, hit container.LimitHit) string {
	switch hit.Reason {
	case spec.ReasonPIDLimitReached:
		text := fmt.Sprintf("The pod could not start a process or thread: all pods of the node together may have %d", r.cfg.AllocatablePIDs)
		if limit := r.podPIDs(); limit > 0 {
			text += fmt.Sprintf(", and one pod %d", limit)
		}
		return text
	case spec.ReasonLogThrottled:
		return "Container " + hit.Container + " writes its log faster than a pod may: its writes have to wait"
	}
	text := "The kernel killed a process of container " + hit.Container + ": out of memory. "
	if c := p.Spec.Container(hit.Container); c != nil && c.Resources.Limits.MemoryBytes > 0 {
		text += "Its limit is " + bytesText(c.Resources.Limits.MemoryBytes) + ". "
	}
	return text + fmt.Sprintf("All pods of the node together may use %dMi", r.cfg.Allocatable.MemoryBytes>>20)
}

// podPIDs returns one pod's limit of processes and threads, or 0. A pod that reaches it leaves at least half for the other pods.
func (r *Runner) podPIDs() int64 { return min(r.cfg.PodPIDs, (r.cfg.AllocatablePIDs+1)/2) }

// WarnPodAt records a warning event about the pod that has the given address on the pod network. It reports whether there is one.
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

// oomScoreAdj returns a container's oom_score_adj by the kubelet's rules (GetContainerOOMScoreAdjust in pkg/kubelet/qos). In a pod of
// the QoS class Guaranteed it is -997, and in the class BestEffort 1000. Otherwise it falls from 999 to 3 as the memory request grows.
func oomScoreAdj(s *spec.PodSpec, c *spec.Container, capacityBytes int64) int {
	guaranteed, bestEffort := true, true
	for _, o := range s.AllContainers() {
		requests, limits := o.Resources.Requests, o.Resources.Limits
		guaranteed = guaranteed && requests == limits && limits.MilliCPU > 0 && limits.MemoryBytes > 0
		bestEffort = bestEffort && requests == limits && limits == spec.ResourceList{}
	}
	switch {
	case guaranteed:
		return -997
	case bestEffort:
		return 1000
	}
	request := c.Resources.Requests.MemoryBytes
	if c.Sidecar() { // a sidecar must not be killed before the containers that need it
		request = max(request, slices.MinFunc(s.Containers, func(a, b spec.Container) int {
			return cmp.Compare(a.Resources.Requests.MemoryBytes, b.Resources.Requests.MemoryBytes)
		}).Resources.Requests.MemoryBytes)
	}
	return int(min(max(1000-1000*request/max(capacityBytes, 1), 3), 999))
}
