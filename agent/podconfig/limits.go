package podconfig

import (
	"cmp"
	"slices"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/internal/model/spec"
)

// PodPIDLimit returns the limit of processes and threads for one pod, or 0 for no limit. It is at
// most half of the limit for all pods, so that one pod can't use up the PIDs of the others.
func (n *Node) PodPIDLimit() int64 { return min(n.PodPIDs, (n.AllocatablePIDs+1)/2) }

// podLimits returns the resource limits for the pod's cgroup.
func podLimits(s *spec.PodSpec, pids int64) container.Limits {
	memory := func(l spec.ResourceList) int64 { return l.MemoryBytes }
	cpu := func(l spec.ResourceList) int64 { return l.MilliCPU }
	return container.Limits{MilliCPU: podLimit(s, cpu), CPURequest: s.Requests().MilliCPU, MemoryBytes: podLimit(s, memory), PIDs: pids}
}

// podLimit returns the pod's limit for one resource. It returns 0 (unlimited) if any container has
// no limit.
func podLimit(s *spec.PodSpec, of func(spec.ResourceList) int64) int64 {
	limit := func(c *spec.Container) int64 { return of(c.Resources.Limits) }
	if slices.ContainsFunc(s.AllContainers(), func(c *spec.Container) bool { return limit(c) == 0 }) {
		return 0
	}
	return s.Peak(limit)
}

// oomScoreAdj returns a container's oom_score_adj by the kubelet's rules
// (GetContainerOOMScoreAdjust in pkg/kubelet/qos). In a pod of the QoS class Guaranteed it is -997,
// and in the class BestEffort 1000. Otherwise it falls from 999 to 3 as the memory request grows.
func oomScoreAdj(s *spec.PodSpec, c *spec.Container, capacityBytes int64) int {
	switch s.QOSClass() {
	case spec.QOSGuaranteed:
		return -997
	case spec.QOSBestEffort:
		return 1000
	}
	request := c.Resources.Requests.MemoryBytes
	// The OOM killer must not kill a sidecar before the containers that need it. So treat the
	// sidecar's memory request as at least the smallest request of the regular containers.
	if c.Sidecar() {
		request = max(request, slices.MinFunc(s.Containers, func(a, b spec.Container) int {
			return cmp.Compare(a.Resources.Requests.MemoryBytes, b.Resources.Requests.MemoryBytes)
		}).Resources.Requests.MemoryBytes)
	}
	return int(min(max(1000-1000*request/max(capacityBytes, 1), 3), 999))
}
