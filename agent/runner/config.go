// Package runner runs the pods of a node: it takes assignments, feeds facts and verdicts to every pod's machine
// (agent/pod), and does what the machines ask for through the container runtime. It decides nothing about a pod by
// itself.
//
// What it holds is on disk, so that after a restart of the agent pods go on without a coordinator, and final states are
// kept until an assignment set without them has come. Facts come from listing the runtime once a second; its change
// hints only make that sooner. Each pod's actions are its own: a call that hangs for one pod holds no other.
package runner

import (
	"context"
	"errors"
	"log/slog"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/prober"
	"github.com/musterhq/muster/internal/spec"
)

// The times and bounds of a runner.
const (
	// listInterval is how often the runtime is asked what is there without a hint of it; minListGap is the least time between two
	// askings.
	listInterval = 5 * time.Second
	minListGap   = 20 * time.Millisecond
	// retryInterval is how long what has to wait for something outside waits, before it looks again.
	retryInterval = time.Second
	// resyncInterval is how often a pod is decided about of which there are no news.
	resyncInterval = 4 * time.Second
	// minRecheck is the least time between two decisions about a pod without news.
	minRecheck = 10 * time.Millisecond
	// firstListWait is how long All waits for the first full listing.
	firstListWait = 2 * time.Second
	// listTimeout bounds one asking.
	listTimeout = 10 * time.Second
	// callTimeout bounds a call of the runtime; a stop has its grace on top.
	callTimeout = 30 * time.Second
	// maxStarts is how many sandboxes and containers are being made at once. One that takes longer than slowStart is no
	// longer counted, so that stuck ones hold no other.
	maxStarts = 16
	slowStart = 2 * time.Second
	// maxWriters is how many state files are written at once.
	maxWriters = 8
	// resendAfter is how long a status may go without an acknowledgement before it is said again.
	resendAfter = 10 * time.Second
	// storageInterval is how often disk use with a limit is measured; it is longer where measuring takes long, so that no
	// more than a twentieth of the time goes to it.
	storageInterval = 10 * time.Second
	// maxEntries bounds the pods that are held, finished and stopping ones included. More are refused.
	maxEntries = 2 * container.MaxPods
)

// The errors of a runner.
var (
	// ErrNotFound means that no such pod or container is here.
	ErrNotFound = errors.New("not found on this node")
	// ErrNotStarted means that the container has not run yet, or not before.
	ErrNotStarted = errors.New("no such instance of the container yet")
)

// Config is what a runner is told.
type Config struct {
	// StateDir is where pods are kept, made if absent: DATA/state/pods.
	StateDir string
	// Node is the node's name, HostIP its address until SetHostIP.
	Node, HostIP string
	// Path is the PATH of containers without an image: the agent's.
	Path string
	// RunAsUID and RunAsGID are whom containers without an image run as; both -1 for the agent's own user.
	RunAsUID, RunAsGID int
	// AllowPrivileged runs pods that ask for what spec.PodSpec.Privilege names, and lets pods mount any hostPath; without it only
	// those below HostPathAllow.
	AllowPrivileged bool
	HostPathAllow   []string
	// MusterDirs returns the directories of muster on this machine. Without AllowPrivileged no pod runs as an owner of one, mounts one, or
	// sees one. Nil: there are none.
	MusterDirs func() []string
	// RefuseImages, if set, is the reason why no container with an image starts. Such a pod may be bound from before the agent's restart.
	RefuseImages string
	// Isolation is the runtime's; with "none" mounts that need a mount namespace are refused.
	Isolation string
	// PodNetwork gives pods network namespaces of their own.
	PodNetwork bool
	// HostAddress is whether pods without a network of their own have the node's address.
	HostAddress bool
	// Limits is whether the runtime holds containers to their limits.
	Limits bool
	// Allocatable is what pods may request of the node: what a container without a limit is told that its limit is.
	Allocatable spec.ResourceList
	// PodPIDs bounds the processes and threads of a pod; 0 means no bound.
	PodPIDs int64
	// ProbeCPUWarning is how much of its CPU limit, in percent, a container's probes may take before an event says so; 0
	// means that none does.
	ProbeCPUWarning int
	// DNS returns where the agent answers for the cluster's names, HOST:PORT, empty while it does not; nil where it never does.
	DNS func() string
	// Resolv returns what a pod's /etc/resolv.conf has to say, empty for what the node's own says; it may be nil.
	Resolv func(*spec.Pod) string
	// ServiceLinks returns the variables that describe the Services of a namespace, as "NAME=value". known is false until a coordinator
	// has sent them. It must not block, and may be nil.
	ServiceLinks func(namespace string) (links []string, known bool)
}

// Deps are the parts that a runner works with.
type Deps struct {
	Runtime   container.Runtime
	Addresses Addresses
	// Ports is nil where pods share the node's network; then pods with host ports are refused.
	PublishPorts func(uid string, ports []spec.Port) error
	// Lease may be nil; then fenced pods are refused.
	Lease   Lease
	Prober  Prober
	Reports *Reports
	Events  Events
	// ProbeUsage returns what a probe has spent since it was set; it must not block, nor call the runner back. It is needed where
	// ProbeCPUWarning is set.
	ProbeUsage func(spec.ProbeID) (cpu time.Duration, attempts int)
	// Attempts returns the newest n attempts of a probe, oldest first, and Memory what a container was last seen to take of memory and
	// when, 0 when that is not known. They must not block, nor call the runner back. Nil: nothing is kept of that.
	Attempts func(id spec.ProbeID, n int) []spec.Attempt
	Memory   func(uid, container string) (memory int64, at time.Time)
	// Failed is called when a pod or container could not be started, and when a pull found the disk full. It must not block.
	// May be nil.
	Failed func()
	// HTTPHook makes the GET of a container's hook at a pod's address; agent/probe does. Nil: such hooks fail.
	HTTPHook func(ctx context.Context, a *spec.HTTPAction, address string, ports []spec.Port) error
	Log      *slog.Logger
}

// Addresses gives pods their addresses; agent/network does.
type Addresses interface {
	Allocate(uid string) (string, error)
	Claim(uid, address string) bool
	Release(uid string)
}

// Lease is what a runner needs of agent/lease.
type Lease interface {
	// Slot returns the fence page's slot of a fenced binding, the same at every call. It may wait a second for the binding's
	// time. lease.ErrNotAssigned means that it is not assigned now: it is asked for again soon.
	Slot(ctx context.Context, uid string, epoch int64) (int, error)
	// Adopt says that a pod which ran before this agent has a slot.
	Adopt(uid string, epoch int64, slot int)
	// Live tells whether the deadline of a binding has not passed.
	Live(uid string, epoch int64) bool
	// Release gives the slot back; no process of the binding is left, and none will be.
	Release(uid string, epoch int64)
}

// Prober attempts probes. Its methods must not block and must not call the runner back.
type Prober interface {
	// Set adds a row, or replaces the one of the same ID. A new Instance resets what was counted.
	Set(prober.Row)
	// Remove ends a row; unknown ones are no error.
	Remove(spec.ProbeID)
	// Trigger attempts the probe at once, unless its gates are shut, and starts its period anew.
	Trigger(spec.ProbeID)
}

// Events takes events; internal/event's Recorder does.
type Events interface {
	Record(ref spec.ObjectRef, kind, reason, message string)
}

// Assignment is one pod that this node is to run.
type Assignment struct {
	Pod   *spec.Pod
	Epoch int64
	Class spec.FailoverClass
	// Stop asks to stop it for good and to say Stopped; StopReason says why.
	Stop       bool
	StopReason string
	// Restarts are the restart counts it comes with from another node, by container; may be nil.
	Restarts map[string]int32
	// LimitRestarts: the restart guard of its owner is on.
	LimitRestarts bool
	// Finished: it has finished under this epoch, so that where nothing of it is held nothing starts.
	Finished bool
	// MayHaveStarted is set for a pod with restartPolicy Never that must not start again, even if local state is gone.
	MayHaveStarted bool
	// Failover means that the pod has moved here from another node.
	Failover bool
}

// Assignments is what this node is to run, or how that has changed.
type Assignments struct {
	// Session is the number of the session that said so; those of older sessions are ignored.
	Session int64
	// Full means that whatever else runs is to be stopped.
	Full bool
	// SpareOthers lets what else runs, and is not fenced, run on until a set without it.
	SpareOthers bool
	Assigned    []Assignment
	Removed     []container.PodRef
}
