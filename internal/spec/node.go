package spec

import (
	"net/netip"
	"time"
)

// Node is a machine with an agent, as the coordinator knows it. All of it is the user's.
type Node struct {
	Meta
	Unschedulable bool
	// Taints keep pods off that do not tolerate them; at most 64.
	Taints []Taint
}

// NodeInfo is what an agent says of its node.
type NodeInfo struct {
	// Address is where pods of other nodes, coordinators and witnesses reach the node.
	Address string
	// GuardAddress and GossipAddress are HOST:PORT.
	GuardAddress, GossipAddress string
	// HTTPAddress serves metrics and health.
	HTTPAddress string
	Labels      map[string]string
	Allocatable ResourceList
	// MaxPods is at most 1000.
	MaxPods int32
	// Runtimes is "process" for now.
	Runtimes []string
	// Isolation is full, user or none.
	Isolation string
	// Images is ImagesRun, ImagesIgnore or ImagesRefuse.
	Images string
	// NoImages is the reason why the node can't run images, with the remedy; empty if it can, or if a setting turns them off.
	NoImages string
	// StoredImages are the node's images, by name, within MaxNodeImages and MaxNodeImageBytes.
	StoredImages []NodeImage
	// NoSpaceFor are the full references of images whose pull recently failed on a full disk; at most MaxNoSpaceFor.
	NoSpaceFor []string
	// PrivilegedPods is whether pods may ask for what PodSpec.Privilege names, and mount any path of the node.
	PrivilegedPods bool
	// HostPathAllow are the paths that pods may mount, with what is below them, where PrivilegedPods is not.
	HostPathAllow []string
	// CannotStart says why no pod can start on the node; empty when pods can.
	CannotStart string
	// PodNet is the 127.77.NODE.0 network of the node; empty where pods use the node's address.
	PodNet string
	// Network is host-gw where pods have addresses in the cluster's flat network; none or empty where they don't.
	Network string
	// ServiceProxy is ServiceProxyReady, or the reason why virtual addresses do not work on the node. Older agents leave it empty.
	ServiceProxy string
	BootID       string
	// Instance is made with the data directory.
	Instance string
	Version  string
	OS, Arch string
	Kernel   string
}

// What a node does with a container's image.
const (
	// ImagesRun pulls the image and runs the container in it.
	ImagesRun = "run"
	// ImagesIgnore runs the container's command on the host.
	ImagesIgnore = "ignore"
	// ImagesRefuse keeps the pod off the node.
	ImagesRefuse = "refuse"
)

// Limits of the images in NodeInfo. The coordinator keeps the facts of all nodes in memory: 80 MiB of names at most for 5,000 nodes.
const (
	MaxNodeImages     = 128
	MaxNodeImageBytes = 16 << 10
	MaxNoSpaceFor     = 16
)

// NodeImage is an image that is stored on a node, as in status.images of a Kubernetes node.
type NodeImage struct {
	// Names are its full references, by digest and by tag.
	Names     []string
	SizeBytes int64
}

// MaxStandbyImages limits the images that one node pulls ahead. The other half of MaxNodeImages is for its own pods.
const MaxStandbyImages = MaxNodeImages / 2

// StandbyImage is an image that a node keeps for a pod on another node.
type StandbyImage struct {
	// Name is the full reference.
	Name string
	// ImageID is the pod's imageID if its pull policy is Always, since such a tag is expected to change.
	ImageID string
	// PullSecrets are the pod's.
	PullSecrets []ConfigKey
}

// Verdict is what the leader believes of a node.
type Verdict string

// The verdicts of fence and failover; see docs/failover.md.
const (
	VerdictReady       Verdict = "Ready"
	VerdictUnreachable Verdict = "Unreachable"
	VerdictAgentDown   Verdict = "AgentDown"
	VerdictLost        Verdict = "Lost"
)

// NodeStatus is what the leader writes of a node: one write a change.
type NodeStatus struct {
	Verdict Verdict
	// Since is when the verdict was reached.
	Since time.Time
	// Cause says in a few words what led to the verdict.
	Cause string
	// PodsNotReady tells every reader to show the node's pods Ready=False, reason NodeUnreachable.
	PodsNotReady bool
	// Member is the gossip's word: alive, dead, left.
	Member string
	// Frozen is whether its loss is one of those for which failover is frozen: the next leader goes on from there.
	Frozen bool
}

// Binding is the stored fact "this pod on this node". Its epoch is the store revision at which it was written; the
// epoch is not part of the value.
type Binding struct {
	UID, Node string
	// Class holds for the binding's life.
	Class FailoverClass
	// Cause says why the pod was bound here: scheduled, or the failover's id after a move.
	Cause string
	// Instance is that of the node's agent when the pod was bound, Owner the uid of the pod's owner. Both are empty in records of
	// older versions.
	Instance, Owner string
}

// CauseScheduled is the Cause of a pod's first binding.
const CauseScheduled = "scheduled"

// Stop asks the holder of a binding to stop the pod and say so.
type Stop struct {
	Epoch int64
	// Reason is drain, delete, replace, move, taint, cannot-start: for events.
	Reason string
}

// ReportedStatus is a pod's status with the epoch it speaks for.
type ReportedStatus struct {
	UID   string
	Epoch int64
	// Stopped is final: no process of that epoch lives, none will start.
	Stopped bool
	Status  PodStatus
}

// LeaseState is where a node's lease stands.
type LeaseState string

// The states of a lease record.
const (
	LeaseOpen    LeaseState = "open"
	LeaseSealing LeaseState = "sealing"
	LeaseSealed  LeaseState = "sealed"
)

// NodeLease is the record of a node's claim. It is written once a session, never by a renewal.
type NodeLease struct {
	State LeaseState
	// Grantor is one run of a coordinator, never its name.
	Grantor string
	// Session is the agent's session number.
	Session int64
	// Instance and Boot are the agent's; Directory and Machine identify its data directory: see fence.Life.
	Instance, Boot, Directory, Machine string
	// TTL is T; Certainty is S.
	TTL, Certainty time.Duration
	// Remaining is what a sealed lease still has to wait, from the moment it is seen sealed.
	Remaining time.Duration
	// Quarantined refuses every open until its wait and 5 s for the moves are over.
	Quarantined bool
}

// Failover is the record of one pod's move, by phase.
type Failover struct {
	ID string
	// Cause is the verdict that led to it, or what did: Lost, AgentDown, drain, move, taint.
	Cause    string
	Class    FailoverClass
	Pod      ObjectName
	PodUID   string
	From, To string
	Time     time.Time
	Epoch    int64
	Phases   FailoverPhases
}

// FailoverPhases are how long each phase took; negative means not reached.
type FailoverPhases struct {
	Detect, Confirm, Fence, Place, Deliver, Start, Ready time.Duration
}

// NetworkHostGW and NetworkNone are what a node's Network may be.
const (
	NetworkHostGW = "host-gw"
	NetworkNone   = "none"
)

// NodeNetwork is what a node has been given of the pod network. It keeps it for as long as it is known.
type NodeNetwork struct {
	// PodCIDR overlaps with no other node's.
	PodCIDR netip.Prefix
}

// NetworkNode is a node of the flat pod network as the others see it: its pods are behind its address.
type NetworkNode struct {
	Node    string
	Address netip.Addr
	PodCIDR netip.Prefix
}

// Leadership is the record of the leader.
type Leadership struct {
	// Owner is the run of a coordinator.
	Owner string
}

// Blob is a record that only its writer understands.
type Blob struct {
	Data []byte
}
