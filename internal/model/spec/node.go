package spec

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// Node is a machine that runs an agent. It contains only the fields that users set. See also NodeInfo and NodeStatus.
type Node struct {
	Meta
	Unschedulable bool
	// Taints repel pods that do not tolerate them. A node has at most 64.
	Taints []Taint
}

// NodeInfo is the information that an agent reports about its node.
type NodeInfo struct {
	// Address is the IP address at which coordinators, witnesses and pods on other nodes reach the node.
	Address string
	// GuardAddress and GossipAddress are HOST:PORT.
	GuardAddress, GossipAddress string
	// HTTPAddress is the address at which the agent serves its metrics and health endpoints.
	HTTPAddress string
	Labels      map[string]string
	// Capacity is the node's total CPU and memory. Allocatable is the part that pods may use, after the reserve for the system is
	// subtracted.
	Allocatable ResourceList
	Capacity    ResourceList `json:",omitzero"`
	// MaxPods is at most 1000. It is 0 if the node only probes the targets of checks.
	MaxPods int32
	// Isolation is full, user or none.
	Isolation string
	// Images is ImagesRun, ImagesIgnore or ImagesRefuse.
	Images string
	// NoImages explains why the node can't run images and how to fix that. It is empty if the node can run images, or was
	// configured not to.
	NoImages string
	// StoredImages lists the node's images, sorted by name and limited by MaxNodeImages and MaxNodeImageBytes.
	StoredImages []NodeImage
	// NoSpaceFor lists the full references of images that recently could not be pulled because the disk was full. It has at most
	// MaxNoSpaceFor entries.
	NoSpaceFor []string
	// PrivilegedPods is true if the node accepts privileged pods (see PodSpec.Privilege) and lets pods mount any host path.
	PrivilegedPods bool
	// HostPathAllow lists the files and directory trees that pods may mount if PrivilegedPods is false.
	HostPathAllow []string
	// HostPolicy restricts the containers that run a host program.
	HostPolicy HostPolicy
	// MissingCapabilities lists the capabilities that the agent lacks, and so can't give to containers. The names have no CAP_ prefix.
	MissingCapabilities []string `json:",omitempty"`
	// CheckHandlers lists the handlers with which the node probes targets. It is empty if checks are turned off.
	CheckHandlers []CheckHandler
	// CheckVersion is the value of the constant check.Version in the agent's build.
	CheckVersion int32
	// CheckTrace is true if the node runs a traceroute to a check's target when the coordinator asks for one.
	CheckTrace bool `json:",omitempty"`
	// TestsPaths is true if the agent can run a PathTest for the coordinator. Such an agent also answers the large datagrams that other
	// nodes send in their tests.
	TestsPaths bool `json:",omitempty"`
	// Outpost is true for a node that only probes the targets of checks. It has no pods and never counts in a failover decision.
	Outpost bool
	// ReservedPorts has at most MaxReservedPorts ports in each list.
	ReservedPorts ReservedPorts
	// CannotStart is the reason why the node cannot start pods. It is normally empty.
	CannotStart string
	// NetworkUnavailable is the reason why pods on the node have no working pod network. It is normally empty.
	NetworkUnavailable string
	// ShuttingDown is true from the start of the machine's shutdown until its next agent connects.
	ShuttingDown bool
	// PodNet is the loopback /24 subnet from which the node's pods get their addresses, such as 127.77.3.0. It is empty if pods
	// use the node's address.
	PodNet string
	// Network is NetworkHostGW if the node is part of the cluster-wide pod network. Otherwise it is NetworkNone or empty.
	Network string
	// ServiceProxyUnavailable is the reason why the cluster IPs of Services do not work on the node. It is empty if they work.
	ServiceProxyUnavailable string
	BootID                  string
	// Volumes lists the claims that have data on this node. It maps a claim's UID to its "namespace/name", or to "" if the name is unknown.
	// It has at most MaxNodeVolumes entries.
	Volumes map[string]string
	Shared  SharedStorage `json:",omitzero"`
	// DataDirID is an ID that is generated when the agent's data directory is created.
	DataDirID string
	Version   string
	OS, Arch  string
	Kernel    string
}

// The values of NodeInfo.Images. They define how a node treats a container that specifies an image instead of a host program.
const (
	// ImagesRun means that the node pulls the image and runs the container from it.
	ImagesRun = "run"
	// ImagesIgnore means that the node ignores the image and runs the container's command on the host.
	ImagesIgnore = "ignore"
	// ImagesRefuse means that the node accepts only pods that run host programs and specify no image.
	ImagesRefuse = "refuse"
)

// Limits of the image lists in NodeInfo. They are needed because the coordinator keeps every NodeInfo in memory. With 5,000
// nodes, the image names take up to 80 MiB.
const (
	MaxNodeImages     = 128
	MaxNodeImageBytes = 16 << 10 // total length of the names in StoredImages
	MaxNoSpaceFor     = 16
)

// NodeImage is an image that is stored on a node, as in status.images of a Kubernetes node.
type NodeImage struct {
	// Names lists the image's full references, by digest and by tag.
	Names     []string
	SizeBytes int64
}

// MaxStandbyImages limits the number of images that a node pulls in advance. It is half of MaxNodeImages, which leaves the other
// half for the images of the node's own pods.
const MaxStandbyImages = MaxNodeImages / 2

// StandbyImage is an image that a node pulls in advance, to prepare for the failover of another node's pod.
type StandbyImage struct {
	// Name is the full image reference, as returned by NormalizeImage.
	Name string
	// ImageID is the ID of the image that the pod uses on its current node. It is set only for the pull policy Always, because a
	// later pull of the same tag may return a different image.
	ImageID string
	// PullSecrets are the image pull secrets of the pod that needs the image.
	PullSecrets []ConfigKey
}

// Verdict is the leader's assessment of a node's health.
type Verdict string

// The node verdicts. docs/failover.md describes them.
const (
	VerdictReady       Verdict = "Ready"
	VerdictUnreachable Verdict = "Unreachable"
	VerdictAgentDown   Verdict = "AgentDown"
	VerdictLost        Verdict = "Lost"
	VerdictPartitioned Verdict = "Partitioned"
)

// Renews reports whether a node with this verdict renews its lease. Its agent then runs the pods and reports on them.
func (v Verdict) Renews() bool { return v == VerdictReady || v == VerdictPartitioned }

// UnreachableReason is the reason why a node has the verdict Unreachable.
type UnreachableReason string

const (
	// SessionDown means that the agent's session is closed.
	SessionDown UnreachableReason = "SessionDown"
	// RenewalsLate means that the session is open, but the node's lease renewals are late.
	RenewalsLate UnreachableReason = "RenewalsLate"
	// CutOff means that a check has reached the node, but its lease renewals do not reach the coordinator.
	CutOff UnreachableReason = "CutOff"
)

// NodeStatus is the leader's record of a node's health. It is written only when it changes.
type NodeStatus struct {
	Verdict Verdict
	// Since is when the verdict was reached.
	Since time.Time
	// Cause briefly explains the verdict to people. Code must not depend on its text.
	Cause string
	// UnreachableReason is empty unless Verdict is VerdictUnreachable.
	UnreachableReason UnreachableReason
	// PodsNotReady means that the node's pods must be shown as Ready=False with the reason NodeUnreachable.
	PodsNotReady bool
	// Member is the node's state in the gossip: alive, dead or left.
	Member string
	// Frozen is true if failover is paused, and the loss of this node was one of the causes. A new leader reads this field to
	// continue the pause.
	Frozen bool
	// Paths is nil until the node's paths have been tested.
	Paths *NodePaths `json:",omitempty"`
	// Partition describes the evidence for the verdict Partitioned, and PartitionTime is when the node got that verdict. If the agent then
	// disconnects, the node gets another verdict, but both fields keep their values.
	Partition     string    `json:",omitempty"`
	PartitionTime time.Time `json:",omitzero"`
}

// Binding is the record that assigns a pod to a node. The epoch of a binding is the store revision at which the record was
// written, so the struct has no field for it.
type Binding struct {
	UID, Node string
	// Class is the pod's failover class. It is fixed for the lifetime of the binding.
	Class FailoverClass
	// Cause is CauseScheduled, CauseRestored, or the ID of the failover that moved the pod to this node.
	Cause string
	// DataDirID identifies the agent's data directory at the time of binding; see NodeInfo.DataDirID.
	DataDirID string
	// Owner is the UID of the pod's owner if the owner's pods are interchangeable (see OwnerRules). Otherwise it is empty.
	Owner string
	// SharedClaims is true if the pod has at least one claim, and all of its claims have the class StorageShared.
	SharedClaims bool
	// WritesShared is true if the pod may write to a shared claim. It is false for the class Fast.
	WritesShared bool
	// LateWrites is true if the node's kernel may still write to a shared claim after the fence has killed the pod. See
	// SharedStorage.LateWrites.
	LateWrites bool
}

const (
	// CauseScheduled is the Cause of a pod's first binding.
	CauseScheduled = "scheduled"
	// CauseRestored is the Cause of a binding that was written after the store was restored from a snapshot. It replaces the binding from
	// the snapshot, and keeps the pod on the same node.
	CauseRestored = "restored"
)

// Stop is a stored request to stop a pod. The pod's agent confirms the stop by setting ReportedStatus.Stopped.
type Stop struct {
	Epoch int64
	// Reason appears in events. It is drain, move, taint, shutdown, cannot-start or Partitioned.
	Reason string
}

// ReportedStatus is the status that an agent reported for one binding of a pod.
type ReportedStatus struct {
	UID   string
	Epoch int64
	// Stopped means that the pod has no running process under this binding, and will never start one. It never reverts to false.
	Stopped bool
	Status  PodStatus
}

// LocalPod is a pod that an agent reports as present on its node. After the store is restored from a backup, the coordinator
// compares the reported pods with its bindings.
type LocalPod struct {
	UID   string
	Epoch int64
	// Live means that the pod is running and may keep running. It is false if the pod is being stopped, or if the pod is fenced
	// and its lease deadline has passed.
	Live bool
	// Final means that the pod has finished. None of its containers is running or will restart.
	Final bool
}

// LeaseState is the state of a node's lease: open, being sealed, or sealed. A sealed lease cannot be renewed.
type LeaseState string

// The states of a lease record.
const (
	LeaseOpen    LeaseState = "open"
	LeaseSealing LeaseState = "sealing"
	LeaseSealed  LeaseState = "sealed"
)

// NodeLease is the stored state of a node's lease. It is written when a session opens and during sealing, but not on renewals.
type NodeLease struct {
	State LeaseState
	// Grantor identifies the coordinator process that acknowledges renewals. It changes when the coordinator restarts.
	Grantor string
	// Session is the agent's session number.
	Session int64
	// DataDirID is the ID that was generated when the agent's data directory was created.
	DataDirID string
	// Boot is the boot ID of the agent's machine.
	Boot string
	// Directory and Machine distinguish the agent's data directory from a copy of it. See fence.Incarnation.
	Directory, Machine string
	// TTL is how long the lease stays valid after an acknowledged renewal.
	TTL time.Duration
	// Certainty is unused, and always zero.
	Certainty time.Duration
	// Remaining is how long the leader must wait for the lease to expire. The wait starts when the leader sees that the lease is sealed.
	Remaining time.Duration
	// Quarantined means that the coordinator rejects new sessions from the node, so that the node's pods have time to move. The
	// quarantine ends 5 s after the lease expires.
	Quarantined bool
}

// Failover records the move of a pod to another node.
type Failover struct {
	ID string
	// Cause is what triggered the move: Lost, AgentDown (for longer than --agent-grace), or a Stop.Reason.
	Cause    string
	Class    FailoverClass
	Pod      ObjectName
	PodUID   string
	From, To string
	Time     time.Time
	Epoch    int64
	Phases   FailoverPhases
}

// FailoverPhases contains the duration of each phase of a failover. The duration is negative if the failover did not reach that phase.
type FailoverPhases struct {
	Detect, Confirm, Fence, Place, Deliver, Start, Ready time.Duration
}

// The values of NodeInfo.Network.
const (
	NetworkHostGW = "host-gw"
	NetworkNone   = "none"
)

// NodeNetwork is the part of the pod network that is allocated to a node. The allocation lasts until the node is deleted.
type NodeNetwork struct {
	// PodCIDR does not overlap with that of any other node.
	PodCIDR netip.Prefix
}

// NetworkNode is the route to one node's pods. The pods in PodCIDR are reachable through the node's Address.
type NetworkNode struct {
	Node    string
	Address netip.Addr
	PodCIDR netip.Prefix
}

// Leadership is the record that identifies the current leader.
type Leadership struct {
	// Owner identifies one term of leadership. It consists of the coordinator's name, a slash and a random ID.
	Owner string
	// Home identifies the coordinator's data directory. The value changes when the machine reboots, and a copy of the directory has a
	// different value.
	Home string
}

// Blob is an opaque record whose format is defined by the package that writes it.
type Blob struct {
	Data []byte
}

// CheckHandler names the code that probes a target. Nodes report which handlers they have.
type CheckHandler string

// LabelHostname is Kubernetes' label for the name of a node. Its value is the result of HostnameLabel.
const LabelHostname = "kubernetes.io/hostname"

// HostnameLabel returns a node's name as a label value. A name of over 63 characters is shortened, and ends in its hash.
func HostnameLabel(node string) string {
	if validation.IsQualifiedName(node) {
		return node
	}
	return fmt.Sprintf("%.54s-%.4x", node, sha256.Sum256([]byte(node)))
}
