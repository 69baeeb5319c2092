package spec

import (
	"crypto/sha256"
	"errors"
	"fmt"
	"net/netip"
	"time"

	"github.com/musterhq/muster/internal/model/validation"
)

// Node is a machine that runs an agent. It contains only the fields that users set. See also
// NodeInfo and NodeStatus.
type Node struct {
	Meta
	Unschedulable bool
	// Taints repel pods that do not tolerate them. A node has at most 64.
	Taints []Taint
	// DrainEndTime is when the planned work on the node's machine ends. Until then, neither the
	// node nor a coordinator at its address raises an alert. It is zero unless the node is
	// Unschedulable. It stays after it has passed, so that a drain never renews itself.
	DrainEndTime time.Time `json:",omitzero"`
	// LastCordon is the latest time in which the node was Unschedulable, or nil.
	LastCordon *NodeCordon `json:",omitempty"`
}

const (
	// DefaultDrainTime is how long a machine may be away after its drain. It is enough for an
	// upgrade of the system and a slow reboot.
	DefaultDrainTime = 30 * time.Minute
	// MaxDrainTime limits a drain, so that a mistyped duration can't hide a machine for good.
	MaxDrainTime = 30 * 24 * time.Hour
)

// ValidateDrainTime returns an error unless a drain may last for d.
func ValidateDrainTime(d time.Duration) error {
	if d < time.Second || d > MaxDrainTime {
		return errors.New("must be from 1s to 720h (30 days)")
	}
	return nil
}

// Each agent reports these values of NodeInfo.NetworkUnavailable before its first test of the pod
// network. They must not change, because only the text distinguishes them from failures.
const (
	NetworkLacksCIDR = "this node has no pod CIDR yet"
	NetworkUntested  = "the pod network has not been tested yet"
)

// NodeInfo is the information that an agent reports about its node.
type NodeInfo struct {
	// Address is the IP address at which coordinators, other nodes and the pods on other nodes
	// reach this node.
	Address string
	// GuardAddress is the HOST:PORT of the node's guard. GossipAddress is the
	// HOST:PORT at which the agent takes part in the gossip protocol.
	GuardAddress, GossipAddress string
	// HTTPAddress is the address at which the agent serves its metrics and health endpoints.
	HTTPAddress string
	Labels      map[string]string
	// Allocatable is the CPU and memory that pods may use. It is Capacity minus the amount that is
	// reserved for the system.
	Allocatable ResourceList
	// Capacity is the node's total CPU and memory.
	Capacity ResourceList `json:",omitzero"`
	// MaxPods limits the number of pods on the node, and is at most 1000. It is 0 if the node runs
	// no pods, and only probes the targets of checks.
	MaxPods int32
	// Isolation is how strongly the node separates pods from each other: "full", "user" or "none".
	// docs/reference/pods.md describes the levels.
	Isolation string
	// Images defines how the node treats a container that specifies an image. It is ImagesRun,
	// ImagesIgnore or ImagesRefuse.
	Images string
	// NoImages explains why the node can't run images and how to fix that. It is empty if the node
	// can run images, or was configured not to.
	NoImages string
	// StoredImages lists the node's images, sorted by name and limited by MaxNodeImages and
	// MaxNodeImageBytes.
	StoredImages []NodeImage
	// NoSpaceFor lists the full references of images that recently could not be pulled because the
	// disk was full. It has at most MaxNoSpaceFor entries.
	NoSpaceFor []string
	// PrivilegedPods is true if the node accepts privileged pods (see PodSpec.Privilege) and lets
	// pods mount any host path.
	PrivilegedPods bool
	// HostPathAllow lists the files and directory trees that pods may mount if PrivilegedPods is
	// false.
	HostPathAllow []string
	// HostPolicy restricts the containers that run a host program.
	HostPolicy HostPolicy
	// MissingCapabilities lists the capabilities that the agent lacks, and so can't give to
	// containers. The names have no CAP_ prefix.
	MissingCapabilities []string `json:",omitempty"`
	// CheckHandlers lists the protocols, such as HTTP, with which the node can probe the targets of
	// checks. It is empty if checks are turned off on this node.
	CheckHandlers []CheckHandler
	// CheckVersion tells the coordinator which settings of checks the agent understands. It is
	// the constant check.Version of the agent's build.
	CheckVersion int32
	// CheckTrace is true if the node runs a traceroute to a check's target when the coordinator
	// asks for one.
	CheckTrace bool `json:",omitempty"`
	// Capability says what the agent's build can do.
	Capability Capability `json:",omitempty"`
	// Outpost is true if the node only probes the targets of checks. Such a node runs no pods, and
	// the leader ignores it when deciding about the failover of other nodes.
	Outpost bool
	// Ephemeral is true if the node has joined with an ephemeral token, which is for machines that
	// come and go. The coordinator sets it, and ignores what the agent reports.
	Ephemeral bool `json:",omitempty"`
	// ReservedPorts lists the node's ports that pods and Services can't use. Each of its lists has
	// at most MaxReservedPorts ports.
	ReservedPorts ReservedPorts
	// CannotStart is the reason why the node cannot start pods. It is normally empty.
	CannotStart string
	// NetworkUnavailable is the reason why pods on the node have no working pod network. It is
	// normally empty.
	NetworkUnavailable string
	// ForwardingFails is true if the cause of NetworkUnavailable is that the node does not forward
	// the packets of pods. An agent of version 0.1.0 never sets it.
	ForwardingFails bool `json:",omitempty"`
	// OnlyDNSFails is true if the only cause of NetworkUnavailable is that pods get no answer from
	// the node's DNS server.
	OnlyDNSFails bool `json:",omitempty"`
	// ShuttingDown is true once the machine has begun to shut down. It stays true until a newly
	// started agent of this node connects.
	ShuttingDown bool
	// PodNet is the loopback /24 subnet from which the node's pods get their addresses, such as
	// 127.77.3.0. It is empty if pods use the node's address.
	PodNet string
	// Network is NetworkHostGW if the node is part of the cluster-wide pod network. Otherwise it is
	// NetworkNone or empty.
	Network string
	// ServiceProxyUnavailable is the reason why the cluster IPs of Services do not work on the
	// node. It is empty if they work.
	ServiceProxyUnavailable string
	BootID                  string
	// Volumes lists the claims that have data on this node. It maps a claim's UID to its
	// "namespace/name", or to "" if the name is unknown.
	// It has at most MaxNodeVolumes entries.
	Volumes map[string]string
	Shared  SharedStorage `json:",omitzero"`
	// DataDirID is an ID that is generated when the agent's data directory is created.
	DataDirID string
	Version   string
	OS, Arch  string
	Kernel    string
}

// The values of NodeInfo.Images. They define how a node treats a container that specifies an image
// instead of a host program.
const (
	// ImagesRun means that the node pulls the image and runs the container from it.
	ImagesRun = "run"
	// ImagesIgnore means that the node ignores the image and runs the container's command on the
	// host.
	ImagesIgnore = "ignore"
	// ImagesRefuse means that the node accepts only pods that run host programs and specify no
	// image.
	ImagesRefuse = "refuse"
)

// These constants limit the image lists in NodeInfo, because the coordinator keeps every NodeInfo
// in memory. With 5,000 nodes and 16 KiB per node, the image names take up to 80 MiB.
const (
	MaxNodeImages     = 128
	MaxNodeImageBytes = 16 << 10 // total length of the names in StoredImages
	MaxNoSpaceFor     = 16
)

// NodeImage is an image that is stored on a node, as in status.images of a Kubernetes node.
type NodeImage struct {
	// Names lists the image's full references, by digest and by tag.
	Names []string
	// ImportedNames lists the entries of Names that came from an archive, so that a registry may
	// not know them.
	ImportedNames []string
	SizeBytes     int64
}

// MaxStandbyImages limits the number of images that a node pulls in advance. It is half of
// MaxNodeImages, which leaves the other half for the images of the node's own pods.
const MaxStandbyImages = MaxNodeImages / 2

// StandbyImage is an image that a node pulls in advance, to prepare for the failover of another
// node's pod.
type StandbyImage struct {
	// Name is the full image reference, as returned by NormalizeImage.
	Name string
	// ImageID is the ID of the image that the pod uses on its current node. It is set only for the
	// pull policy Always, because a later pull of the same tag may return a different image.
	ImageID string
	// PullSecrets are the image pull secrets of the pod that needs the image.
	PullSecrets []ConfigKey
}

// Verdict is the leader's assessment of a node's health.
type Verdict string

// The node verdicts. docs/reference/failover.md describes them.
const (
	VerdictReady       Verdict = "Ready"
	VerdictUnreachable Verdict = "Unreachable"
	VerdictAgentDown   Verdict = "AgentDown"
	VerdictLost        Verdict = "Lost"
	VerdictPartitioned Verdict = "Partitioned"
)

// Renews reports whether a node with this verdict still renews its lease, which works as the node's
// heartbeat. The agent of such a node runs its pods and reports their status.
func (v Verdict) Renews() bool { return v == VerdictReady || v == VerdictPartitioned }

// UnreachableReason is the reason why a node has the verdict Unreachable.
type UnreachableReason string

const (
	// SessionDown means that the agent has no session, which is its gRPC connection to the leader.
	SessionDown UnreachableReason = "SessionDown"
	// RenewalsLate means that the agent is connected to the leader, but its lease renewals
	// (heartbeats) are late.
	RenewalsLate UnreachableReason = "RenewalsLate"
	// CutOff means that the node has answered a network test, but its lease renewals (heartbeats)
	// do not reach the coordinator.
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
	// PodsNotReady means that the node's pods must be shown as Ready=False with the reason
	// NodeUnreachable.
	PodsNotReady bool
	// Member is the node's state in the gossip: alive, dead or left.
	Member string
	// Frozen is true if the leader has paused all failovers, and the loss of this node was one of
	// the causes. The leader pauses them when it may be at fault itself. A new leader reads this
	// field to continue the pause.
	Frozen bool
	// Paths contains the results of the tests of whether other machines can reach the node's ports.
	// It is nil before the first test.
	Paths *NodePaths `json:",omitempty"`
	// Partition describes the evidence for the verdict Partitioned, which means that the node
	// renews its lease but other nodes can't reach it.
	// If the agent then disconnects, the node gets another verdict, but Partition keeps its value.
	Partition string `json:",omitempty"`
	// PartitionTime is when the node got the verdict Partitioned. Like Partition, it keeps its
	// value if the agent then disconnects.
	PartitionTime time.Time `json:",omitzero"`
	// Troubles has the latest ended trouble with each verdict, oldest first, and then the one that
	// lasts. See TroublesAfter.
	Troubles []NodeTrouble `json:",omitempty"`
}

// ServesHostNetwork reports whether other nodes can't reach the node's pod network, but still reach
// its own address. Partition and PodsNotReady then don't apply to pods with hostNetwork. It returns
// false if s is nil.
func (s *NodeStatus) ServesHostNetwork() bool {
	if s == nil || s.Partition == "" || s.Paths == nil {
		return false
	}
	machineRuns := s.Verdict == VerdictPartitioned || s.Verdict == VerdictAgentDown
	return machineRuns && s.Paths.HostReached
}

// Binding is the record that assigns a pod to a node. Each binding has a version number, its epoch,
// which is higher than that of the pod's earlier bindings. The struct has no field for the epoch,
// because the epoch is the store revision at which the record was written.
type Binding struct {
	UID, Node string
	// Class defines what happens to the pod when the node is lost. It does not change while this
	// binding exists.
	Class FailoverClass
	// Cause is CauseScheduled, CauseRestored, or the ID of the failover that moved the pod to this
	// node.
	Cause string
	// DataDirID identifies the data directory that the node's agent had when the pod was assigned
	// to the node; see NodeInfo.DataDirID.
	DataDirID string
	// Owner is the UID of the pod's owner if the owner's pods are interchangeable (see OwnerRules).
	// Otherwise it is empty.
	Owner string
	// SharedClaims is true if the pod has at least one claim, and all of its claims have the class
	// StorageShared.
	SharedClaims bool
	// WritesShared is true if the pod may write to a claim of the storage class StorageShared. It
	// is always false for a pod of the failover class Fast.
	WritesShared bool
	// LateWrites is true if the node's kernel may still send cached writes to a shared claim after
	// the pod has been killed for a failover. See SharedStorage.LateWrites.
	LateWrites bool
}

const (
	// CauseScheduled is the value of Binding.Cause when a pod is assigned to a node for the first
	// time.
	CauseScheduled = "scheduled"
	// CauseRestored is the value of Binding.Cause after the store was restored from a snapshot. The
	// coordinator then replaces the Binding from the snapshot with a new Binding that keeps the pod
	// on the same node.
	CauseRestored = "restored"
)

// Stop is a stored request to stop a pod. The pod's agent confirms the stop by setting
// ReportedStatus.Stopped.
type Stop struct {
	Epoch int64
	// Reason says why the pod must stop, and appears in events. It is "drain", "move", "taint",
	// "shutdown", "cannot-start" or "Partitioned".
	Reason string
}

// ReportedStatus is the status that an agent reported for a pod. Epoch identifies the Binding (the
// assignment of the pod to a node) that the status belongs to.
type ReportedStatus struct {
	UID   string
	Epoch int64
	// Stopped is true if the pod has no running process on its node, and will never start one
	// unless the pod is assigned to a node again. Stopped never reverts to false.
	Stopped bool
	Status  PodStatus
}

// LocalPod is a pod that an agent reports as present on its node. After the store is restored from
// a backup, the coordinator compares the reported pods with the stored assignments of pods to
// nodes.
type LocalPod struct {
	UID   string
	Epoch int64
	// Live is true if the pod is running and may keep running. It is false if the pod is being
	// stopped. A fenced pod (one that must never run twice) may run only until the deadline of its
	// node's lease, so Live is also false after that deadline.
	Live bool
	// Final means that the pod has finished. None of its containers is running or will restart.
	Final bool
}

// LeaseState is the state of a node's lease, which is the node's time-limited right to run pods
// that must never run twice. Before the leader moves such pods, it seals the lease, which means
// that the lease can no longer be renewed.
type LeaseState string

// LeaseOpen means that the agent can renew the lease. LeaseSealing means that the leader has
// requested an end to the renewals. LeaseSealed confirms that no further renewal will be
// acknowledged.
const (
	LeaseOpen    LeaseState = "open"
	LeaseSealing LeaseState = "sealing"
	LeaseSealed  LeaseState = "sealed"
)

// NodeLease is the stored state of a node's lease, which is the node's time-limited right to run
// pods that must never run twice. The record is written when the agent connects, and when the
// leader seals the lease (refuses further renewals). A renewal does not write it.
type NodeLease struct {
	State LeaseState
	// Grantor identifies the coordinator process that acknowledges renewals. It changes when the
	// coordinator restarts.
	Grantor string
	// Session is the number of the agent's session, which is its connection to the leader.
	Session int64
	// DataDirID is the ID that was generated when the agent's data directory was created.
	DataDirID string
	// Boot is the boot ID of the agent's machine.
	Boot string
	// Directory and Machine are IDs that differ between the agent's data directory and any copy of
	// that directory. Directory is valid only until the machine reboots, while Machine survives
	// reboots. See fence.Incarnation.
	Directory, Machine string
	// TTL is how long the lease stays valid after an acknowledged renewal.
	TTL time.Duration
	// Certainty is unused, and always zero.
	Certainty time.Duration
	// Remaining is how long the leader must wait for the lease to expire before it moves the node's
	// pods that must never run twice. The wait starts when the leader sees the state LeaseSealed,
	// in which the lease can't be renewed.
	Remaining time.Duration
	// Quarantined is true if the coordinator refuses new connections from the node's agent. A new
	// connection would reopen the lease before the node's pods have moved. The quarantine ends 5 s
	// after the lease expires.
	Quarantined bool
}

// Failover records the move of a pod to another node.
type Failover struct {
	ID string
	// Cause is what triggered the move. It is "Lost" if the node was lost, and "AgentDown" if the
	// node's agent was down for longer than --agent-grace. Otherwise it is a value of Stop.Reason,
	// such as "drain".
	Cause    string
	Class    FailoverClass
	Pod      ObjectName
	PodUID   string
	From, To string
	Time     time.Time
	Epoch    int64
	Phases   FailoverPhases
}

// FollowsLoss reports whether the pod has moved because its node stopped being Ready at the given
// time. A node that shuts down moves its pods shortly before its verdict changes, so the moves from
// the minute before that time count too.
func (f *Failover) FollowsLoss(lost time.Time) bool {
	planned := f.Cause == "drain" || f.Cause == "move"
	judged := f.Time.Add(f.Phases.Detect + f.Phases.Confirm)
	return !planned && lost.Sub(judged) < time.Minute
}

// FailoverPhases contains the duration of each phase of a failover. The duration is negative if the
// failover did not reach that phase.
type FailoverPhases struct {
	Detect, Confirm, Fence, Place, Deliver, Start, Ready time.Duration
}

// The values of NodeInfo.Network.
const (
	NetworkHostGW = "host-gw"
	NetworkNone   = "none"
)

// NodeNetwork is the part of the pod network that is allocated to a node. The allocation lasts
// until the node is deleted.
type NodeNetwork struct {
	// PodCIDR does not overlap with that of any other node.
	PodCIDR netip.Prefix
}

// NetworkNode is the route to one node's pods. The pods in PodCIDR are reachable through the node's
// Address.
type NetworkNode struct {
	Node    string
	Address netip.Addr
	PodCIDR netip.Prefix
}

// Leadership is the record that identifies the current leader.
type Leadership struct {
	// Owner identifies one period in which a coordinator is the leader. It consists of the
	// coordinator's name, a slash and a random ID.
	Owner string
	// Home identifies the coordinator's data directory. The value changes when the machine reboots,
	// and a copy of the directory has a different value.
	Home string
}

// Blob is an opaque record whose format is defined by the package that writes it.
type Blob struct {
	Data []byte `json:"Data"`
}

// CheckHandler names the code that probes the targets of checks with one protocol, such as HTTP.
// Each node reports which handlers it has.
type CheckHandler string

// LabelHostname is Kubernetes' label for the name of a node. Its value is the result of
// HostnameLabel.
const LabelHostname = "kubernetes.io/hostname"

// HostnameLabel returns a node's name as a label value. A name of over 63 characters is shortened,
// and ends in its hash.
func HostnameLabel(node string) string {
	if validation.IsQualifiedName(node) {
		return node
	}
	return fmt.Sprintf("%.54s-%.4x", node, sha256.Sum256([]byte(node)))
}
