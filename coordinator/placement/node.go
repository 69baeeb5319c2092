package placement

import (
	"math/bits"
	"slices"
	"strings"

	"github.com/musterhq/muster/internal/spec"
)

// node is a Node with what is left of it. What it has only grows while pods are placed. What a scan reads comes first, so
// that it is close together in memory.
type node struct {
	load       int64
	free       spec.ResourceList
	pods       int32
	index      int32 // by name
	maxPods    int32 // MaxPods
	lastChoice bool  // LastChoice
	owned      []owned
	ports      map[spec.HostPort]bool
	Node
}

// owned is how many pods of an owner, by its number, are on a node.
type owned struct{ owner, pods int32 }

// addPod counts a pod in. Owner is the number of its owner, or none.
func (n *node) addPod(requests spec.ResourceList, owner int32, ports []spec.HostPort) {
	n.free.MilliCPU -= requests.MilliCPU
	n.free.MemoryBytes -= requests.MemoryBytes
	n.pods++
	for _, p := range ports {
		if n.ports == nil {
			n.ports = map[spec.HostPort]bool{}
		}
		n.ports[p] = true
	}
	if owner == none {
		return
	}
	for i := range n.owned {
		if n.owned[i].owner == owner {
			n.owned[i].pods++
			return
		}
	}
	n.owned = append(n.owned, owned{owner, 1})
}

func (n *node) podsOf(owner int32) int32 {
	for _, o := range n.owned {
		if o.owner == owner {
			return o.pods
		}
	}
	return 0
}

// usesAnyPort tells whether a pod here has one of the ports.
func (n *node) usesAnyPort(ports []spec.HostPort) bool {
	return slices.ContainsFunc(ports, func(p spec.HostPort) bool { return n.ports[p] })
}

// updateLoad notes the load.
func (n *node) updateLoad() {
	n.load = n.share(n.Allocatable.MilliCPU-n.free.MilliCPU, n.Allocatable.MemoryBytes-n.free.MemoryBytes)
}

// share returns the larger of two requests as a share of the node, in thousandths.
func (n *node) share(milliCPU, memoryBytes int64) int64 {
	of := func(part, all int64) int64 {
		if all <= 0 {
			return 0
		}
		return part * 1000 / all
	}
	return max(of(milliCPU, n.Allocatable.MilliCPU), of(memoryBytes, n.Allocatable.MemoryBytes))
}

// filterStatic says why a pod does not fit, of what does not change while pods are placed.
func (n *node) filterStatic(p *Pod) reason {
	switch {
	case !n.Ready:
		return notReady
	case n.CannotStart != "":
		return cannotStart
	case n.Cordoned && !tolerates(p.Tolerations, &spec.TaintUnschedulable):
		return cordoned
	case n.LacksNetwork && !p.HostNetwork:
		return noNetwork
	case p.Needs&n.Lacks != 0:
		return missing[bits.TrailingZeros8(uint8(p.Needs&n.Lacks))]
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
	}
	return fits
}

// filterResources says why a pod does not fit, of what pods take from each other. A pod that asks for nothing of a resource fits
// where it is overcommitted.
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

// accepts tells whether the pod's required node affinity matches the node.
func (p *Pod) accepts(n *node) bool {
	return p.Affinity == nil || p.Affinity.Node.Required == nil || p.Affinity.Node.Required.Matches(n.Name, n.Labels)
}

// forbidsHostPath tells whether pods may not mount a path of the node, as far as names go: the node itself follows links.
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

// untolerated is the first taint that keeps the pod off, nil for none.
func (n *node) untolerated(p *Pod) *spec.Taint {
	for i := range n.Taints {
		if t := &n.Taints[i]; t.Effect != spec.PreferNoSchedule && !tolerates(p.Tolerations, t) {
			return t
		}
	}
	return nil
}

// preference is how much of what is preferred about a node is so, whatever pods are near.
type preference struct {
	// softTaints are its PreferNoSchedule taints that the pod does not tolerate.
	softTaints int32
	// weight has the weights of the preferred node affinity that matches.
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
