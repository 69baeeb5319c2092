// Package runner runs the pods that are assigned to a node.
//
// It keeps one state machine (agent/pod) per pod, and feeds it with assignments, runtime state and
// probe reports. It executes the resulting actions through the container runtime. Actions run in
// separate goroutines, so a stuck pod does not block others. The runner gets the runtime's list of
// pods every five seconds, and whenever the runtime signals a change.
//
// Each pod's state is saved on disk, so a restarted agent can manage its pods without a
// coordinator. The state of a stopped pod is kept until the pod is no longer assigned. A restart
// after a liveness failure may need the coordinator's permission. While no coordinator is
// connected, the runner gives that permission itself (limiter.go).
//
// runner.go has the main loops, assign.go the input, status.go the output, actions.go the runtime
// calls and state.go the persistence.
// probes.go passes the pods' probes to the prober, volumes.go writes the files of volumes, and
// claims.go maintains claims. access.go serves requests such as logs and exec. storage.go enforces
// storage limits, and pressure.go evicts pods from a full disk. Package podconfig turns a pod's
// spec into its configuration for the runtime.
package runner

import (
	"context"
	"errors"
	"log/slog"
	"net/netip"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/agent/probing/prober"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
)

const (
	// listInterval is how often the runner asks the runtime for its list of pods, even if the
	// runtime signals no change.
	listInterval = 5 * time.Second
	// minListGap is the minimum pause between two requests for the runtime's list of pods.
	minListGap = 20 * time.Millisecond
	// retryInterval is the pause before retrying a failed write of a state file. It is also the
	// polling interval of a pod that waits for an older pod with the same UID or name to stop.
	retryInterval = time.Second
	// resyncInterval limits how often the state machine of an unchanged pod runs. A new list of
	// pods from the runtime runs that state machine only if it has not run for this long.
	resyncInterval = 4 * time.Second
	// minRecheck is the minimum delay before a timer runs a pod's state machine again. It prevents
	// busy loops.
	minRecheck = 10 * time.Millisecond
	// firstListWait is how long Runner.All and Runner.LocalPods wait for the first complete list of
	// pods from the runtime.
	firstListWait = 2 * time.Second
	// listTimeout is the timeout for getting the list of pods from the runtime.
	listTimeout = 10 * time.Second
	// callTimeout limits the time to create or remove a sandbox, or to start or stop a container.
	// When a container is stopped, its grace period is added to the timeout.
	callTimeout = 30 * time.Second
	// maxStarts is the maximum number of sandboxes, and of containers, that start at the same time.
	maxStarts = 16
	// slowStart is how long a starting sandbox or container counts toward maxStarts. Slow ones
	// therefore cannot block the others.
	slowStart = 2 * time.Second
	// maxWriters limits concurrent writes of state files.
	maxWriters = 8
	// resendAfter is the time after which a pod's status is sent again if the coordinator has not
	// acknowledged it.
	resendAfter = 10 * time.Second
	// spaceInterval is how often the runner reads the disk's free space while the node has pods.
	spaceInterval = 100 * time.Millisecond
	// storageInterval is the pause between measurements of a pod's disk usage, unless the free
	// space shrinks quickly.
	storageInterval = 10 * time.Second
	// limitHitInterval is how often the runner checks whether pods have hit their limit for memory,
	// processes or log output.
	limitHitInterval = 3 * time.Second
	// maxEntries limits the tracked pods, including finished and stopping ones. Further assignments
	// are refused.
	maxEntries = 2 * container.MaxPods
)

var (
	// ErrNotFound means that the pod or container is not on this node.
	ErrNotFound = errors.New("not found on this node")
	// ErrNotStarted means that the requested instance of a container, current or previous, does not
	// exist yet.
	ErrNotStarted = errors.New("the requested instance has not run on this node")
)

// Config contains the node's settings and capabilities.
type Config struct {
	podconfig.Node
	// StateDir is the directory of the pod state files. New creates it if necessary.
	StateDir string
	// HostIP is the node's initial address; see SetHostIP.
	HostIP string
	// AllowCloudMetadata lets probes and hooks connect to the metadata services of cloud providers
	// (spec.MetadataServices). The setting matters only for pods that have their own network
	// namespace.
	AllowCloudMetadata bool
	// TrustPodPorts lets failed probes keep their answers although the pod shares the node's
	// network.
	// A pod's author can then read the error pages of the node's servers, so it is only for "muster
	// dev".
	TrustPodPorts bool
	// HostAddress means that all pods use the node's IP address.
	HostAddress bool
	// Limits means that the runtime enforces CPU and memory limits.
	Limits bool
	// ProbeCPUWarning is the percentage of a container's CPU limit that its probes may use before a
	// warning. Zero disables the warning.
	ProbeCPUWarning int
	// ServiceLinks returns the environment variables that describe the Services of a namespace, as
	// "NAME=value". Its second result is false until a coordinator has sent the Services. The
	// function must not block, and may be nil.
	ServiceLinks func(namespace string) (links []string, known bool)
}

// Deps are the other parts of the agent that a Runner uses.
type Deps struct {
	Runtime   container.Runtime
	Addresses Addresses
	// PublishPorts forwards host ports to a pod until the pod's address is released. It fails if
	// another pod uses one of the ports. If PublishPorts is nil, pods with host ports are refused.
	PublishPorts func(uid string, ports []spec.Port) error
	// ReservedPorts returns the ports that are in use on the node now. A pod that has one of them
	// as a host port does not start. The function is optional, and may call the Runner.
	ReservedPorts func() *spec.ReservedPorts
	// AllowsProbeHost reports whether the probes and hooks of a pod with its own network may
	// connect to a loopback address of the node. It is required if Config.PodNetwork is true.
	AllowsProbeHost func(netip.Addr) bool
	// Lease is the node's time-limited right to run pods that must never run twice (failover class
	// "fenced"). If Lease is nil, the Runner refuses such pods.
	Lease        Lease
	Prober       Prober
	ProbeReports *ProbeReports
	Events       Events
	// ProbeUsage returns the total CPU time that a probe has used, and the number of attempts that
	// were measured. It is required if ProbeCPUWarning is set, and must not block or call the
	// runner.
	ProbeUsage func(spec.ProbeID) (cpu time.Duration, attempts int)
	// Attempts returns a probe's last n attempts, oldest first. The Runner saves them to explain
	// why the probe killed a container. The function is optional, and must not block or call the
	// Runner.
	Attempts func(id spec.ProbeID, n int) []spec.Attempt
	// Memory returns a container's last measured memory use, or 0 if that is unknown. It is
	// optional, and must not block or call the runner.
	Memory func(uid, container string) (memory int64, at time.Time)
	// Failed is called when a sandbox or container fails to start, or the disk is almost full. It
	// is optional and must not block.
	Failed func()
	// Space returns the capacity of the pods' file system, or zero values if it is unknown.
	Space func() datadir.Space
	// CollectImages deletes unused images if the disk is almost full. If an image pull may be the
	// reason why the disk is full, CollectImages deletes nothing and returns true. The function is
	// optional.
	CollectImages func() (postponed bool)
	// HTTPHook sends the request of an httpGet lifecycle hook. If it is nil, such hooks fail.
	HTTPHook func(ctx context.Context, a *spec.HTTPAction, address string, ports []spec.Port, dial attempt.DialFunc) error
	Log      *slog.Logger
	// FlushShared blocks until the kernel has written all cached data to the directory that the
	// nodes share. It is needed only for pods that have a PersistentVolumeClaim in that directory.
	FlushShared func()
}

// Addresses allocates pod IP addresses. It is implemented by network.Allocator.
type Addresses interface {
	Allocate(uid string) (string, error)
	Claim(uid, address string) bool
	Release(uid string)
}

// Lease is the part of lease.Lease that a runner uses. See there for the methods.
type Lease interface {
	Slot(ctx context.Context, uid string, epoch int64) (int, error)
	Adopt(uid string, epoch int64, slot int)
	Live(uid string, epoch int64) bool
	Release(uid string, epoch int64)
}

// Prober is the part of prober.Prober that a runner uses. Its methods must not block or call the
// runner.
type Prober interface {
	Set(prober.Target)
	Remove(spec.ProbeID)
	Trigger(spec.ProbeID)
}

// Events records events. It is implemented by event.Recorder.
type Events interface {
	Record(ref spec.ObjectRef, kind, reason, message string)
}

// Assignment is one pod that the coordinator has assigned to this node.
type Assignment struct {
	Pod   *spec.Pod
	Epoch int64
	Class spec.FailoverClass
	// Stop tells the node to stop the pod permanently and report it as stopped.
	Stop bool
	// StopReason explains in the log why the pod must stop.
	StopReason string
	// Restarts has each container's restart count from earlier nodes. It may be nil.
	Restarts map[string]int32
	// LimitRestarts is true if the pod needs the coordinator's permission to restart after a
	// liveness failure. This keeps the pods of a Deployment from restarting all at once.
	LimitRestarts bool
	// Finished is true if the pod has already run to completion under this assignment. The pod must
	// not start again, even if the node has lost its state files.
	Finished bool
	// MayHaveStarted means that the pod has restartPolicy Never and may already have run. It must
	// not start again, even if the node has lost its state files.
	MayHaveStarted bool
	// Failover means that the pod has moved here from another node.
	Failover bool
	// Restored is true if the pod got a new Epoch only because the cluster's store was restored
	// from a snapshot. The pod has not moved, so it keeps the volumes that it already has on this
	// node.
	Restored bool
	// StartTime is the time from which the pod's activeDeadlineSeconds counts. The pod may have
	// been on another node then.
	// StartTime is zero if the deadline has not begun to count.
	StartTime time.Time
	// Volumes identifies the directories of the pod's PersistentVolumeClaims.
	Volumes []spec.AssignedVolume
	// Unreadable is set if the assignment has a value that this agent can't read, such as one from
	// a newer coordinator. Pod and Class are then incomplete. The runner does not start or change
	// such a pod, but it stops the pod on request.
	Unreadable error
}

// Assignments is either the complete list of a node's pods or a change to that list.
type Assignments struct {
	// Session is the number of the connection to the coordinator that delivered the assignments.
	// Later connections have higher numbers.
	Session int64
	// Full means that Assigned lists all of the node's pods, so any other pods must stop.
	Full bool
	// SpareOthers keeps pods running that are not in Assigned, even if Full is set. It does not
	// apply to pods that must never run twice (failover class "fenced"). The unlisted pods stop
	// when later assignments arrive without SpareOthers.
	SpareOthers bool
	// RetainData keeps the volumes and logs of pods that are not assigned, until later assignments
	// arrive without RetainData.
	RetainData bool
	// ReleasedVolumes has the UIDs of all deleted PersistentVolumeClaims whose data the node must
	// delete.
	ReleasedVolumes []string
	Assigned        []Assignment
	Removed         []container.PodRef
}
