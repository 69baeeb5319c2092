package placement

import (
	"math/bits"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/model/spec"
)

// node is a Node together with its remaining capacity. The capacity never grows during a Round. For
// better CPU cache locality, the fields used by scheduler.scan come first.
type node struct {
	load       int64
	free       spec.ResourceList
	pods       int32
	index      int32 // position in the list of nodes sorted by name
	maxPods    int32
	lastChoice bool
	replicas   []replicas
	ports      map[spec.HostPort]bool
	Node
}

// addPod reserves resources and host ports for a pod.
func (n *node) addPod(requests spec.ResourceList, ports []spec.HostPort) {
	n.free.MilliCPU -= requests.MilliCPU
	n.free.MemoryBytes -= requests.MemoryBytes
	n.pods++
	for _, p := range ports {
		if n.ports == nil {
			n.ports = map[spec.HostPort]bool{}
		}
		n.ports[p] = true
	}
}

// usesAnyPort reports whether any of the host ports is taken on the node.
func (n *node) usesAnyPort(ports []spec.HostPort) bool {
	return slices.ContainsFunc(ports, func(p spec.HostPort) bool { return n.ports[p] })
}

// updateLoad recomputes load from the requested resources.
func (n *node) updateLoad() {
	n.load = n.share(n.Allocatable.MilliCPU-n.free.MilliCPU, n.Allocatable.MemoryBytes-n.free.MemoryBytes)
}

// share returns the size of a request relative to the node, in thousandths. It computes this for
// CPU and for memory, and returns the larger value.
func (n *node) share(milliCPU, memoryBytes int64) int64 {
	of := func(part, all int64) int64 {
		if all <= 0 {
			return 0
		}
		return part * 1000 / all
	}
	return max(of(milliCPU, n.Allocatable.MilliCPU), of(memoryBytes, n.Allocatable.MemoryBytes))
}

// filterStatic applies the filters that do not depend on other pods. It returns the first reason
// for rejecting the node, if any.
func (n *node) filterStatic(p *Pod) reason {
	switch {
	case p.NodeName != "" && p.NodeName != n.Name:
		return notNamed
	case n.NoPods:
		return noPods
	case p.VolumeNode != "" && p.VolumeNode != n.Name:
		return noVolume
	case p.Shared && n.SharedID == "":
		return noSharedDir
	case p.SharedID != "" && p.SharedID != n.SharedID:
		return otherSharedDir
	case !n.Ready:
		return notReady
	case n.ShuttingDown:
		return shuttingDown
	case n.CannotStart != "":
		return cannotStart
	case n.Cordoned && !tolerates(p.Tolerations, &spec.TaintUnschedulable):
		return cordoned
	case n.LacksNetwork && !p.HostNetwork:
		return noNetwork
	case n.NetworkUnavailable && !p.HostNetwork:
		return networkUnavailable
	case p.Needs&n.Lacks != 0:
		return missing[bits.TrailingZeros16(uint16(p.Needs&n.Lacks))]
	case n.Rights.Refusal(p.Rights) != "":
		return noRight
	case n.noSpaceFor(p) != "":
		return noImageSpace
	case !n.AnyHostPath && slices.ContainsFunc(p.HostPaths, n.forbidsHostPath):
		return noHostPath
	case len(p.HostPorts) > 0 && n.SharesNetwork && !p.HostNetwork:
		return noHostPorts
	case !selected(n.Labels, p.Selector):
		return notSelected
	case !p.accepts(n):
		return notMatched
	case n.untolerated(p) != nil:
		return tainted
	case n.hostRefusal(p) != "":
		return hostRefused
	case n.ReservedPorts.Conflict(p.HostPorts...) != "":
		return portReserved
	case p.NewVolumes > 0 && n.Volumes+p.NewVolumes > spec.MaxNodeVolumes:
		return tooManyVolumes
	}
	return fits
}

func (n *node) hostRefusal(p *Pod) string {
	return n.HostPolicy.Refusal(p.RunAs, n.Lacks&RunImages == 0)
}

// filterResources checks ExcludeNode, the pod limit, host ports, CPU and memory. It checks CPU or
// memory only if the pod requests that resource. For example, a pod without a CPU request fits on a
// node whose CPU is overcommitted.
func (n *node) filterResources(p *Pod) reason {
	switch {
	case p.ExcludeNode != "" && p.ExcludeNode == n.Name:
		return excluded
	case n.pods >= n.maxPods:
		return full
	case len(p.HostPorts) > 0 && n.usesAnyPort(p.HostPorts):
		return portTaken
	case p.Requests.MilliCPU > 0 && n.free.MilliCPU < p.Requests.MilliCPU:
		return noCPU
	case p.Requests.MemoryBytes > 0 && n.free.MemoryBytes < p.Requests.MemoryBytes:
		return noMemory
	}
	return fits
}

func selected(labels, selector map[string]string) bool {
	for k, v := range selector {
		if have, ok := labels[k]; !ok || have != v {
			return false
		}
	}
	return true
}

// accepts reports whether the node matches the pod's required node affinity.
func (p *Pod) accepts(n *node) bool {
	return p.Affinity == nil || p.Affinity.Node.Required == nil || p.Affinity.Node.Required.Matches(n.Name, n.Labels)
}

// forbidsHostPath reports whether a path is outside the node's allowed directories. It compares
// names only. The agent checks symlinks.
func (n *node) forbidsHostPath(mounted string) bool {
	return !slices.ContainsFunc(n.HostPaths, func(dir string) bool {
		return mounted == dir || dir == "/" || strings.HasPrefix(mounted, dir+"/")
	})
}

func tolerates(all []spec.Toleration, taint *spec.Taint) bool {
	for i := range all {
		if all[i].Tolerates(taint) {
			return true
		}
	}
	return false
}

// untolerated returns the first NoSchedule or NoExecute taint that the pod does not tolerate, or
// nil.
func (n *node) untolerated(p *Pod) *spec.Taint {
	for i := range n.Taints {
		if t := &n.Taints[i]; t.Effect != spec.PreferNoSchedule && !tolerates(p.Tolerations, t) {
			return t
		}
	}
	return nil
}

// preference is the part of a score that depends only on the node's taints and labels.
type preference struct {
	// softTaints counts the PreferNoSchedule taints that the pod does not tolerate.
	softTaints int32
	// weight is the total weight of the preferred node affinity terms that the node matches.
	weight int32
}

func (n *node) preference(p *Pod) (out preference) {
	for i := range n.Taints {
		if t := &n.Taints[i]; t.Effect == spec.PreferNoSchedule && !tolerates(p.Tolerations, t) {
			out.softTaints++
		}
	}
	if p.Affinity != nil {
		for i := range p.Affinity.Node.Preferred {
			if t := &p.Affinity.Node.Preferred[i]; t.Term.Matches(n.Name, n.Labels) {
				out.weight += t.Weight
			}
		}
	}
	return out
}
