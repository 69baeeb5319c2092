// Package placement says where a pod fits, and why not elsewhere. It is pure: nodes and pods in, bindings and
// explanations out, the same ones for the same input, in whatever order the nodes came. Whether a pod may move is failover's
// question, and writing the binding the leader's work.
//
// Rules that only get stricter while pods are placed (resources, taints, anti-affinity) are looked up in an index of the
// nodes, best first; see index.go. Rules that also ease (affinity to pods, topology spread) and wishes that change are
// looked at on every node; see near.go. images.go and standby.go keep pulls out of a failover.
package placement

import (
	"cmp"

	"github.com/musterhq/muster/internal/spec"
)

// Need is a set of what only some nodes give.
type Need uint8

// What only some nodes give.
const (
	// Images: the node runs images, or ignores them.
	Images Need = 1 << iota
	// Mounts: the kernel gives containers mount namespaces.
	Mounts
	// Root: the agent is root, and so keeps pods apart by namespaces of their own.
	Root
	// Privilege: pods may have what spec.PodSpec.Privilege names.
	Privilege
	// ImageRoot: containers with an image may be root. The node runs images, or gives Privilege.
	ImageRoot
	// RunImages: the node runs images. A container without a command needs that.
	RunImages
)

// Node is a node as placement sees it.
type Node struct {
	Name   string
	Labels map[string]string
	// Ready is the verdict; Cordoned the user's word, which counts as the taint spec.TaintUnschedulable.
	Ready, Cordoned bool
	// CannotStart says why no pod can start there; empty when pods can.
	CannotStart string
	Taints      []spec.Taint
	// LastChoice is a node that takes pods only when no other fits: one that was lost too often of late, or was kept out.
	LastChoice bool
	// Lacks is what pods may need and do not get here.
	Lacks Need
	// NoImages is the reason why it can't run images; empty if it can, or if a setting turns them off.
	NoImages string
	// Images are stored there. NoSpaceFor are those that recently did not fit on its disk.
	Images     []spec.NodeImage
	NoSpaceFor []string
	// AnyHostPath is a node on which pods may mount any path of it; else those at and below HostPaths.
	AnyHostPath bool
	HostPaths   []string
	// LacksNetwork is a node of the flat network that has not been given its part of it.
	LacksNetwork bool
	// SharesNetwork is a node whose pods have no network of their own, so that no port of it can be made to lead to theirs.
	SharesNetwork bool
	Allocatable   spec.ResourceList
	// MaxPods bounds the pods of the node.
	MaxPods int
	// Bound is what is bound here already.
	Bound []Bound
}

// Bound is a pod that has its place.
type Bound struct {
	Requests spec.ResourceList
	// Owner is the uid of its workload, empty for a bare pod.
	Owner string
	// HostPorts are the node's ports that it holds.
	HostPorts []spec.HostPort
	Namespace string
	Labels    map[string]string
	// Affinity is what it wants of the pods near it; nil for nothing.
	Affinity *spec.Affinity
	// Terminating is a pod that is being deleted: it is not counted where pods are spread.
	Terminating bool
}

// Pod is a pod that needs a place.
type Pod struct {
	Name     spec.ObjectName
	Labels   map[string]string
	Requests spec.ResourceList
	Owner    string
	Selector map[string]string
	Needs    Need
	// Privilege is the path of the first thing that it needs Privilege or ImageRoot for.
	Privilege string
	// HostPaths are the paths of the node that it mounts.
	HostPaths []string
	// HostNetwork is whether it has the node's network.
	HostNetwork bool
	// HostPorts are the node's ports that it holds.
	HostPorts []spec.HostPort
	// Affinity is where it wants to be; nil for anywhere.
	Affinity    *spec.Affinity
	Tolerations []spec.Toleration
	Spread      []spec.SpreadConstraint
	// Images are the full references of its images, sorted. NeverPull is set if one of them has the pull policy Never.
	Images    []string
	NeverPull bool
	// Moving is set for a pod that ran on another node, so a pull would prolong its downtime.
	Moving bool
	// ExcludeNode is a node that it must not go to; empty for none.
	ExcludeNode string
}

// PodOf is what placement needs to know of a pod. It shares what it has with p.
func PodOf(p *spec.Pod) Pod {
	s := &p.Spec
	out := Pod{
		Name: p.Key(), Labels: p.Labels, Requests: s.Requests(), Selector: s.NodeSelector, HostNetwork: s.HostNetwork, HostPorts: s.HostPorts(),
		Privilege: cmp.Or(s.Privilege(true), s.Privilege(false)), HostPaths: s.HostPaths(), Affinity: affinityOf(s), Tolerations: s.Tolerations, Spread: s.TopologySpreadConstraints,
	}
	privilege := Privilege
	if s.Privilege(true) == "" {
		privilege = ImageRoot
	}
	for need, has := range map[Need]bool{
		Images: s.HasImage(), Mounts: s.NeedsMounts(), Root: s.NeedsRoot() != "", privilege: out.Privilege != "",
	} {
		if has {
			out.Needs |= need
		}
	}
	out.setImages(s)
	if p.Owner != nil {
		out.Owner = p.Owner.UID
	}
	return out
}

// BoundOf is what placement needs to know of a pod that has its place. It shares what it has with p.
func BoundOf(p *spec.Pod) Bound {
	b := Bound{
		Requests: p.Spec.Requests(), HostPorts: p.Spec.HostPorts(), Namespace: p.Namespace, Labels: p.Labels, Affinity: affinityOf(&p.Spec),
		Terminating: p.Deleting(),
	}
	if p.Owner != nil {
		b.Owner = p.Owner.UID
	}
	return b
}

func affinityOf(s *spec.PodSpec) *spec.Affinity {
	a := &s.Affinity
	if a.Node.Required == nil && len(a.Node.Preferred)+len(a.Pod.Required)+len(a.Pod.Preferred)+len(a.PodAnti.Required)+len(a.PodAnti.Preferred) == 0 {
		return nil
	}
	return a
}

// Result is where a pod goes: Node is empty when it fits nowhere, and Why then says why.
type Result struct {
	Pod  spec.ObjectName
	Node string
	Why  string
}

// Place gives each pod its place, one after the other in the order given, each counted against what the next ones find.
// Names of nodes must differ.
func Place(nodes []Node, pods []Pod) []Result {
	r := NewRound(nodes, pods)
	results := make([]Result, 0, len(pods))
	for i := range pods {
		results = append(results, r.Place(&pods[i]))
	}
	return results
}

// Round is Place for a caller who decides from pod to pod whether it is to have a place yet.
type Round struct{ scheduler *scheduler }

// NewRound begins to place some of pods. Names of nodes must differ.
func NewRound(nodes []Node, pods []Pod) *Round { return &Round{newScheduler(nodes, pods)} }

// Place gives one of the round's pods its place, which the next ones find taken.
func (r *Round) Place(p *Pod) Result { return r.scheduler.place(p) }

// Refusal is why a pod does not fit a node; Why is empty where it fits.
type Refusal struct{ Node, Why string }

// Explain says of each node, by name, why a pod does not fit it now.
func Explain(nodes []Node, pod Pod) []Refusal {
	f := newScheduler(nodes, []Pod{pod})
	s := f.search(&pod)
	s.updateSpreadMinima()
	out := make([]Refusal, 0, len(f.nodes))
	for _, n := range f.nodes {
		r := Refusal{Node: n.Name}
		if why := f.filter(s, &pod, n); why != fits {
			r.Why = why.text(n, &pod)
		}
		out = append(out, r)
	}
	return out
}
