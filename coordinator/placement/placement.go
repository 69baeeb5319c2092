// Package placement is muster's scheduler. It chooses a node for each pod, or explains why no node
// fits. It does no I/O, and its results are deterministic and independent of the order of the
// nodes. Package leader writes the resulting bindings.
//
// Nodes are filtered (node.go, interpod.go) and then ranked (rank.go). Under most rules, placing a
// pod can only make a node's rank worse. Similar pods can therefore reuse one priority queue of
// nodes (scheduler.go). With pod affinity or topology spread, a rank can also improve. For pods
// with these rules, the scheduler scans the nodes instead (scan.go).
//
// images.go and standby.go avoid image pulls during a failover. reason.go explains why a pod does
// not fit.
//
// # The order of preferences
//
// The filters (taints, required affinity and anti-affinity, DoNotSchedule) follow Kubernetes. The
// tests compare every decision with a naive second implementation. Among the nodes that pass, the
// preferences are compared in this order:
//
//  1. The node has the images that it may be unable to pull: those with the policy Never, and then
//     the imported ones.
//  2. The node is not a last choice, for example because it flaps.
//  3. The fewest untolerated PreferNoSchedule taints.
//  4. The highest weight of preferred affinity.
//  5. The best spread for ScheduleAnyway.
//  6. muster's defaults: cached images, few replicas (see replicas.go), and low load.
//
// Kubernetes adds up weighted scores instead. The defaults could then outweigh the user's
// preferences, and a choice would be hard to explain.
//
// The affinity rules ignore the old instance of a pod that is being moved. Otherwise the pod's
// anti-affinity would conflict with the pod itself. Topology spread ignores the nodes that are not
// Ready. Otherwise a lost zone would remain the emptiest zone, and DoNotSchedule would block the
// pods that fail over from that zone. A NoExecute taint does not delete a pod. The leader moves the
// pod instead, with the same protection against running twice as in any other move.
//
// # spec.nodeName is one more filter
//
// In Kubernetes, spec.nodeName is the binding itself, and a pod that has it skips the scheduler. In
// muster, the binding is a separate record, because pods move. So nodeName is only a request, and
// the scheduler rejects all other nodes.
//
// The named node must pass every filter, and a pod that does not fit waits with a reason. The
// kubelet would fail such a pod, and a Deployment would then create failed pods in a loop. A cordon
// and a NoSchedule taint apply too, unless the pod tolerates them. Otherwise a manifest could
// ignore what the node's owner has decided, and the replacement of a drained pod would return at
// once.
//
// "muster get" still prints the node that the scheduler has chosen as spec.nodeName, because
// scripts read it there.
// The field status.muster.chosenNode then shows that the user did not request this node. So a user
// who applies that output again does not pin the pod to the node.
package placement

import (
	"cmp"
	"slices"

	"github.com/musterhq/muster/internal/model/spec"
)

// Need is a set of features that only some nodes provide.
type Need uint16

// The node features that a pod may need.
const (
	// Images means that the node accepts containers that specify an image. The node uses the image
	// only if it also has the feature RunImages.
	Images Need = 1 << iota
	// Mounts means that containers get mount namespaces.
	Mounts
	// Root means that the agent runs as root and can fully isolate pods.
	Root
	// Privilege means that the node allows privileged pod settings (see spec.PodSpec.Privilege).
	Privilege
	// ImageRoot means that a container may run as root if it specifies an image. Every node with
	// RunImages or Privilege has this feature.
	ImageRoot
	// RunImages means that the node runs containers from their images. Other nodes can only run a
	// container's command as a host program, so the container must specify a command.
	RunImages
	// NodeUsers means that containers can run in the node's user namespace.
	NodeUsers
	// OwnUsers means that containers can run in a user namespace other than the node's.
	OwnUsers
	// PodNetwork means that each pod gets a network namespace.
	PodNetwork
)

// MissingFeatures returns the features that pods may need but the node does not provide.
func MissingFeatures(f *spec.NodeInfo) (lacks Need) {
	for need, has := range map[Need]bool{
		Images: f.Images == spec.ImagesRun || f.Images == spec.ImagesIgnore, RunImages: f.Images == spec.ImagesRun,
		Mounts: f.Isolation != "none", Root: f.Isolation == "full",
		Privilege: f.PrivilegedPods, ImageRoot: f.PrivilegedPods || f.Images == spec.ImagesRun,
		NodeUsers: f.Isolation != "user", OwnUsers: f.Images == spec.ImagesRun, PodNetwork: f.Network == spec.NetworkHostGW,
	} {
		if !has {
			lacks |= need
		}
	}
	return lacks
}

// Node describes a node to the scheduler.
type Node struct {
	Name   string
	Labels map[string]string
	// Ready is true if the node's verdict is Ready.
	Ready bool
	// Cordoned has the same effect as the taint spec.TaintUnschedulable.
	Cordoned bool
	// NoPods means that the node never accepts a pod.
	NoPods bool
	// CannotStart explains why the node cannot start any pod. It is normally empty.
	CannotStart string
	Taints      []spec.Taint
	// Unreliable is true if the node has recently failed several times, or if the leader has had to
	// seal its lease (refuse further renewals) several times. Such a node gets a pod only if no
	// other node fits.
	Unreliable bool
	// Lacks is the set of features that the node does not provide.
	Lacks Need
	// NoImages explains why the node cannot run containers from images. It is empty if the node
	// can. It is also empty if images were disabled on purpose, with the agent's --images flag.
	NoImages string
	// Images lists the node's stored images.
	Images []spec.NodeImage
	// ReportsImports is false if the node's agent is too old to tell imported images from pulled
	// ones.
	ReportsImports bool
	// NoSpaceFor lists the images that recently did not fit on the node's disk.
	NoSpaceFor []string
	// AnyHostPath is true if the node allows all hostPath volumes.
	AnyHostPath bool
	// HostPaths lists the directories that pods may mount if AnyHostPath is false. Paths below them
	// are allowed too.
	HostPaths []string
	// HostPolicy restricts the containers that run a host program.
	HostPolicy spec.HostPolicy
	// Rights describes the extra rights, such as Linux capabilities, that the node can give to
	// containers.
	Rights spec.NodeRights
	// ReservedPorts are not available as host ports.
	ReservedPorts spec.ReservedPorts
	// LacksNetwork is true if the node uses the pod network but has no pod CIDR yet.
	LacksNetwork bool
	// NetworkUnavailable is true if the pod network does not work on the node.
	NetworkUnavailable bool
	// ShuttingDown is true if the machine is shutting down.
	ShuttingDown bool
	// SharesNetwork is true if pods use the node's network namespace, so host ports cannot be
	// forwarded to them.
	SharesNetwork bool
	Allocatable   spec.ResourceList
	MaxPods       int
	// Volumes is the number of PersistentVolumeClaims whose data is on the node.
	Volumes int
	// SharedID identifies the node's shared directory. It is empty if the node has none.
	SharedID string
	// Bound lists the pods that are already on the node.
	Bound []Bound
}

// Bound describes a pod that already has a node.
type Bound struct {
	Requests spec.ResourceList
	// Owner is the UID of the pod's workload, or empty for a bare pod.
	Owner string
	// Template is as in Pod.
	Template  string
	HostPorts []spec.HostPort
	Namespace string
	Labels    map[string]string
	// Affinity may be nil. The pod affinity and anti-affinity of a bound pod also affect where new
	// pods are placed.
	Affinity *spec.Affinity
	// Terminating is true if the pod is being deleted. Topology spread ignores such pods, and they
	// don't count as replicas.
	Terminating bool
	// Leaving is true if the pod is stopping for a move, so it does not count as a replica on this
	// node. BoundOf does not set it.
	Leaving bool
}

// Pod describes a pod that needs a node.
type Pod struct {
	Name     spec.ObjectName
	Labels   map[string]string
	Requests spec.ResourceList
	Owner    string
	// Template is the hash of the template for a Deployment's pod, and otherwise "".
	Template string
	Selector map[string]string
	// NodeName is the only node that the pod accepts, or "".
	NodeName string
	// VolumeNode is the only node that can provide the pod's PersistentVolumeClaims, or "". The
	// function PodOf does not set it.
	VolumeNode string
	// NewVolumes is the number of the pod's PersistentVolumeClaims that have no node yet. The
	// function PodOf does not set it.
	NewVolumes int
	// Shared is true if the pod has a PersistentVolumeClaim in a directory that several nodes
	// share. SharedID identifies the directory that has the claim's data, or is "" if any shared
	// directory is acceptable. The function PodOf sets neither field.
	Shared   bool
	SharedID string
	Needs    Need
	// Privilege is the path of the first manifest field that needs a privilege, such as running as
	// root. It is used to explain why the pod does not fit.
	Privilege string
	// HostPaths lists the paths of the pod's hostPath volumes.
	HostPaths   []string
	HostNetwork bool
	HostPorts   []spec.HostPort
	// RunAs lists the users and groups that the containers run as. The scheduler checks them
	// against the HostPolicy of each node.
	RunAs []spec.RunAs
	// Rights lists the extra rights, such as Linux capabilities, that the manifest requests.
	Rights []spec.Right
	// Affinity is nil if the pod has no affinity rules.
	Affinity    *spec.Affinity
	Tolerations []spec.Toleration
	Spread      []spec.SpreadConstraint
	// Images contains the sorted, normalized image references.
	Images []string
	// LocalImages contains the entries of Images for which a node's copy is enough, because the
	// pull policy is not Always.
	LocalImages []string
	// NeverPull is true if any container has the pull policy Never.
	NeverPull bool
	// Moving is true if the pod ran on another node before. An image pull would make the downtime
	// of such a pod longer.
	Moving bool
	// ExcludeNode is the name of a node on which the pod must not be placed, or "". Usually it is
	// the node that the pod is leaving.
	ExcludeNode string
}

// PodOf converts an unbound pod to the scheduler's Pod type. The result shares maps and slices with
// p.
func PodOf(p *spec.Pod) Pod {
	s := p.Spec
	out := Pod{
		Name: p.Key(), Labels: p.Labels, Requests: s.Requests(), Selector: s.NodeSelector, HostNetwork: s.HostNetwork, HostPorts: s.HostPorts(),
		Privilege: cmp.Or(s.Privilege(true), s.Privilege(false)), HostPaths: s.HostPaths(), Affinity: affinityOf(s), Tolerations: s.Tolerations,
		Spread: s.TopologySpreadConstraints, RunAs: s.RunAs(), Rights: s.Rights(), NodeName: s.NodeName,
	}
	privilege := Privilege
	if s.Privilege(true) == "" {
		privilege = ImageRoot
	}
	for need, has := range map[Need]bool{
		Images: s.HasImage(), Mounts: s.NeedsMounts(), Root: s.NeedsRoot() != "", privilege: out.Privilege != "",
		NodeUsers: s.NodeUsers(), OwnUsers: s.OwnUsers(), PodNetwork: slices.ContainsFunc(s.Security.Sysctls, spec.Sysctl.OfNetwork),
	} {
		if has {
			out.Needs |= need
		}
	}
	out.setImages(s)
	if p.Owner != nil {
		out.Owner = p.Owner.UID
		out.Template = templateOf(p)
	}
	return out
}

// BoundOf converts a bound pod to the scheduler's Bound type. The result shares maps and slices
// with p.
func BoundOf(p *spec.Pod) Bound {
	b := Bound{
		Requests: p.Spec.Requests(), HostPorts: p.Spec.HostPorts(), Namespace: p.Namespace, Labels: p.Labels, Affinity: affinityOf(p.Spec),
		Terminating: p.Deleting(),
	}
	if p.Owner != nil {
		b.Owner = p.Owner.UID
		b.Template = templateOf(p)
	}
	return b
}

func affinityOf(s *spec.PodSpec) *spec.Affinity {
	a := &s.Affinity
	if a.Node.Required == nil && len(a.Node.Preferred) == 0 && !hasInterPodTerms(a) {
		return nil
	}
	return a
}

// Result is the node chosen for a pod. If no node fits, Node is empty and Why has the explanation.
type Result struct {
	Pod  spec.ObjectName
	Node string
	Why  string
}

// Place chooses a node for each pod in the given order, taking the earlier choices into account.
// Node names must be unique.
func Place(nodes []Node, pods []Pod) []Result {
	r := NewRound(nodes, pods)
	results := make([]Result, 0, len(pods))
	for i := range pods {
		results = append(results, r.Place(&pods[i]))
	}
	return results
}

// Round places pods one at a time, so that the caller can skip some of them.
type Round struct{ scheduler *scheduler }

// NewRound returns a Round that can place the given pods on the given nodes. Node names must be
// unique.
func NewRound(nodes []Node, pods []Pod) *Round { return &Round{newScheduler(nodes, pods)} }

// Place chooses a node for p and reserves the pod's resources on that node for the rest of the
// round. The pod must have been passed to NewRound, possibly with another VolumeNode.
func (r *Round) Place(p *Pod) Result { return r.scheduler.place(p) }

// Refusal explains why a pod does not fit on a node. Why is empty if the pod fits.
type Refusal struct{ Node, Why string }

// Explain checks the pod against every node, and returns the reasons why it does not fit. The
// result has one entry per node, sorted by node name.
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
