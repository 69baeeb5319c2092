// Package container defines the interfaces through which the agent runs containers: [Runtime] for
// pods and containers, and [Images] for the image store. They play the same role as the CRI in
// Kubernetes. agent/container/process is the built-in runtime, and agent/container/containertest
// provides a fake and a conformance suite.
//
// A runtime identifies a pod by its UID and its epoch, a number that rises each time the pod is
// assigned to a node. It gives each container instance a new ID. A runtime has no policy: agent/pod
// decides which containers should run, and agent/runner calls the runtime.
package container

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"time"
)

// A runtime returns these errors wrapped, so test for them with errors.Is.
var (
	// ErrNotFound means that no such pod, container or image is known.
	ErrNotFound = errors.New("not found")
	// ErrNotRunning means that the container or its pod has exited.
	ErrNotRunning = errors.New("container is not running")
	// ErrCannotStart means that a command could not be executed, for example because the file or
	// the working directory is missing.
	ErrCannotStart = errors.New("cannot start")
	// ErrTimeout means that an exec timed out and was killed together with its children.
	ErrTimeout = errors.New("timed out")
	// ErrFenced means that a process can't start, because the node's lease has expired or is about
	// to expire. It applies only to fenced pods, which must never run twice and so may run only
	// under a valid lease.
	ErrFenced = errors.New("lease expired")
	// ErrCannotConnect means that a connection to a pod's port failed.
	ErrCannotConnect = errors.New("cannot connect")
	// ErrUnsupported means that the runtime does not support a feature on this machine. The
	// wrapping error names the feature.
	ErrUnsupported = errors.New("not supported by this runtime")
)

// Error adds a cause to one of the errors above.
type Error struct {
	Err   error
	Cause string
}

func (e *Error) Error() string { return e.Err.Error() + ": " + e.Cause }
func (e *Error) Unwrap() error { return e.Err }

// Runtime runs pods. All methods are safe for concurrent use and honor their context. Pods keep
// running after the Runtime is closed.
type Runtime interface {
	// Info returns the runtime's capabilities on this machine.
	Info(ctx context.Context) (Info, error)
	// Images returns the image store. It returns nil if the runtime cannot run images, and
	// Info.NoImages then explains why.
	Images() Images
	// Dirs returns the host paths of a pod's directories. They exist once EnsurePod has returned.
	Dirs(pod PodRef) Dirs
	// EnsurePod returns the sandbox for pod.PodRef, and creates the sandbox if necessary. If a
	// sandbox with the same UID and another epoch exists, the caller must remove that sandbox
	// first. A fenced pod (one that must never run twice) needs a valid lease of the node. Without
	// that lease, EnsurePod fails with ErrFenced.
	EnsurePod(ctx context.Context, pod PodConfig) (Pod, error)
	// StartContainer starts a new instance of a container in an existing sandbox. It fails with
	// ErrNotFound if the sandbox or the image is missing. It fails with ErrFenced if the pod may
	// run only under the node's lease, and the lease expires within a second. If the command cannot
	// be executed, it fails with ErrCannotStart and creates no instance.
	StartContainer(ctx context.Context, pod PodRef, c ContainerConfig) (Container, error)
	// StopContainer sends the stop signal, and kills the container when the grace period ends. It
	// waits until all processes of the container have exited. It returns immediately if the
	// container has already exited. A second call can shorten the grace period.
	StopContainer(ctx context.Context, id ContainerID, grace time.Duration) error
	// StopPod kills the pod's remaining processes, waits for them to exit, and deletes its sandbox.
	// It retains the pod's volumes and the log of each container's newest instance, for the next
	// EnsurePod. It returns nil for an unknown pod.
	StopPod(ctx context.Context, pod PodRef) error
	// RemovePod is like StopPod, but also deletes the volumes and logs, including those that an
	// earlier StopPod has retained.
	RemovePod(ctx context.Context, pod PodRef) error
	// Exec runs a command inside a running container and waits for it.
	Exec(ctx context.Context, id ContainerID, cmd ExecConfig) (ExecResult, error)
	// Interact runs a command in a running container with the caller's stdin, stdout and stderr. It
	// returns the exit code, or 128 plus the signal number. It delivers all output written before
	// the exit. Without a terminal, it also waits until background processes have closed the
	// output. Cancelling ctx kills the command and its descendants.
	Interact(ctx context.Context, id ContainerID, cmd Interaction) (exitCode int32, err error)
	// Dial connects to a TCP port of a pod. If the pod has a network namespace, Dial first tries
	// the loopback address in that namespace, and then the pod IP. It fails with ErrNotFound,
	// ErrNotRunning or ErrCannotConnect.
	Dial(ctx context.Context, pod PodRef, port int) (Conn, error)
	// List returns all pods with the newest instance of each container, whether running or exited.
	List(ctx context.Context) (List, error)
	// Changes returns a channel that is signalled when the result of List may have changed. A
	// signal stays pending until it is read, and may stand for several changes. Every call returns
	// the same channel, which is never closed.
	Changes() <-chan struct{}
	// Logs writes a container's output to w as plain lines, oldest first. With opts.Follow it
	// continues until ctx is done or the instance exits.
	Logs(ctx context.Context, id ContainerID, opts LogOptions, w io.Writer) error
	// DiskUsage measures everything that a pod has stored on the node's disk, except in host paths.
	// It also works for the data that StopPod has retained. It reads all of the pod's directories,
	// so it can be slow. It fails with ErrNotFound for an unknown pod.
	DiskUsage(ctx context.Context, pod PodRef) (DiskUsage, error)
	// WriteFiles atomically replaces the contents of a PodVolume with files. It writes nothing if
	// the contents are unchanged. It fails with ErrNotFound if the pod or volume does not exist.
	WriteFiles(ctx context.Context, pod PodRef, volume string, files []File) error
	// Usage returns a container's CPU and memory usage. It fails with ErrNotRunning if the
	// container has exited.
	Usage(ctx context.Context, id ContainerID) (Usage, error)
	// LimitHits returns the limits that a pod has hit. Each value is a positive number that changes
	// when the pod hits the limit again, so the caller can detect new hits. The result is empty for
	// an unknown pod. LimitHits does not block.
	LimitHits(pod PodRef) map[LimitHit]int64
	// Overhead returns the cumulative CPU time of the runtime's helper processes, such as
	// supervisors. The counter starts at an arbitrary value and never decreases while the runtime
	// is open.
	Overhead(ctx context.Context) (time.Duration, error)
	// Close releases the runtime's resources without stopping any pod.
	Close() error
}

// DiskUsage is a pod's use of the node's disk. It does not include memory volumes.
type DiskUsage struct {
	// Bytes is the pod's total disk space, and Inodes is its total number of inodes. Both include
	// the pod's Dirs, the logs of earlier instances, and deleted files that are still open.
	Bytes, Inodes int64
	// Volumes has the bytes of each PodVolume.
	Volumes map[string]int64
	// Instances has the bytes of each instance's logs, termination message and writable layer.
	// Without an image, the private /tmp counts as the writable layer.
	Instances map[ContainerID]int64
}

// Conn is a connection to a pod's port. CloseWrite closes only the sending side.
type Conn interface {
	io.ReadWriteCloser
	CloseWrite() error
}

// Info describes a runtime and its capabilities.
type Info struct {
	// Isolation is IsolationFull, IsolationUser or IsolationNone.
	Isolation string
	// Limits is true if CPU and memory limits are enforced.
	Limits bool
	// Fence describes how pods that must never run twice are killed when the node's lease expires.
	// It is "kernel" if the kernel itself kills them, and "best-effort" otherwise.
	Fence string
	// Note is an optional sentence that explains a limitation of this node to the user.
	Note string
	// NoImages explains why images cannot run on this node and how to fix that. It is empty if they
	// can run.
	NoImages string
}

// The values of Info.Isolation.
const (
	// IsolationFull gives each pod separate namespaces. It requires root.
	IsolationFull = "full"
	// IsolationUser uses user namespaces under a non-root agent. A container has only one user and
	// one group.
	IsolationUser = "user"
	// IsolationNone uses no namespaces. Containers see the host's files and cannot have volumes.
	IsolationNone = "none"
)

// Dirs lists a pod's directories on the host. All but Volumes are world-writable.
type Dirs struct {
	// Pod is the directory that the environment variable MUSTER_POD_DIR points to. It contains the
	// file "epoch", which stores the pod's epoch. A container that runs from an image sees the
	// directory at PodDirInImage.
	Pod string
	// Home and Tmp are $HOME and $TMPDIR for containers that run a host program instead of an
	// image.
	Home, Tmp string
	// Volumes has a subdirectory for each emptyDir volume, with the volume's name.
	Volumes string
}

// PodDirInImage is the value of the environment variable MUSTER_POD_DIR in a container that runs
// from an image.
const PodDirInImage = "/dev/muster"

// FirstMappedID is the host ID of the root user in a pod's user namespace. The namespace uses
// spec.UserNamespaceIDs host IDs, starting at this one. Neither useradd nor systemd assigns IDs in
// that range. The range is the same on all nodes, so files on shared storage keep their owner when
// a pod moves.
const FirstMappedID = 2_000_000_000

// PodRef identifies one assignment of a pod to a node. The pod keeps its UID when it moves, but
// each assignment has a new, higher Epoch.
type PodRef struct {
	UID   string `json:"UID"`
	Epoch int64  `json:"Epoch"`
}

// PodConfig describes a sandbox to create.
type PodConfig struct {
	PodRef
	Namespace, Name string
	Hostname        string
	// IP is the pod's address.
	IP string
	// FenceSlot is set for a fenced pod, which is killed when the node's lease expires. It is the
	// pod's index, from 1 to 1023, in the shared memory that stores the lease deadlines. It is 0
	// for other pods.
	FenceSlot int
	// Grace is the pod's termination grace period. A pod that is stopped because the node's lease
	// expires gets at most 500 ms.
	Grace time.Duration
	// OwnNetwork creates a network namespace for the pod. Otherwise the pod shares the node's
	// network.
	OwnNetwork bool
	// HostPID is true if the pod uses the node's PID namespace. HostIPC is true if the pod uses the
	// node's IPC namespace.
	HostPID, HostIPC bool
	// Sysctls lists kernel parameters, which are set in the given order. Each has the form
	// "net.ipv4.NAME=VALUE" or "kernel.shm_rmid_forced=VALUE". The first form needs a pod with its
	// own network namespace, and the second a pod with its own IPC namespace.
	Sysctls []string
	// SharePID puts all containers into one PID namespace.
	SharePID bool
	// UserNamespace gives the pod a user namespace, so that root in a container is unprivileged on
	// the node. It applies only to containers that run from an image. The option requires
	// IsolationFull and cannot be combined with HostPID.
	UserNamespace bool
	// Resolv is the content of the pod's /etc/resolv.conf.
	Resolv string
	// Volumes are directories that containers mount by name.
	Volumes []PodVolume
	// Inherit is true if the new sandbox may take over the volumes and logs that Runtime.StopPod
	// has retained from an earlier assignment of the pod (an earlier epoch). If Inherit is false,
	// the sandbox takes over only the data that was retained for the same PodRef.
	Inherit bool
	// Limits apply to the pod's cgroup. Each limit is the sum of the containers' limits. It is zero
	// if any container lacks that limit.
	Limits Limits
}

// File is a file that WriteFiles stores in a volume.
type File struct {
	// Path is relative to the volume. It is in the form that path.Clean returns, and does not begin
	// with "..".
	Path string
	Data []byte
	// Mode has permission bits only.
	Mode fs.FileMode
}

// PodVolume is a directory that exists until Runtime.RemovePod, like an emptyDir. By default it
// starts with mode 0777. If the pod gets a new sandbox, the volume keeps its content, owner and
// mode.
type PodVolume struct {
	Name string
	// Files is true if the volume is written only by Runtime.WriteFiles. It is then empty in each
	// new sandbox.
	Files bool
	// Sticky adds the sticky bit to the volume's mode. This matches the kubelet, whose volumes on a
	// tmpfs have that bit.
	Sticky bool
	// Memory is true if the volume is stored in memory, on a tmpfs. A reboot empties it.
	Memory bool
	// SizeLimit is in bytes, and 0 means unlimited. The kernel enforces it for a memory volume. For
	// a disk volume, the caller must poll Runtime.DiskUsage.
	SizeLimit int64
	// GID is the group that owns the volume and new files in it. With -1, each file gets the group
	// of its creator.
	GID int
}

// Limits are the resource settings of a cgroup. Zero means unlimited.
type Limits struct {
	// MilliCPU is the CPU limit in thousandths of a core.
	MilliCPU int64
	// CPURequest is the CPU request in thousandths of a core. It determines the cgroup's CPU
	// weight.
	CPURequest int64
	// MemoryBytes is the memory limit.
	MemoryBytes int64
	// PIDs limits the number of processes and threads.
	PIDs int64
}

// LimitHit identifies a limit that a pod has hit.
type LimitHit struct {
	// Container is empty if the hit concerns the whole pod.
	Container string
	// Reason is spec.ReasonOOMKilled, ReasonPIDLimitReached or ReasonLogThrottled.
	Reason string
}

// ContainerID names one instance of one container: "process://POD_UID/NAME/ATTEMPT-RANDOM".
type ContainerID string

// ContainerConfig describes a container instance to start. The caller has already expanded all
// $(VAR) references.
type ContainerConfig struct {
	Name string
	// Attempt is the number of restarts before this instance.
	Attempt int32
	// Image is the ID of a stored image, or empty to run a host program. The runtime does not apply
	// the image's defaults (ImageConfig), so the caller must do that.
	Image string
	// ImageVolumes lists absolute paths in the image that stay writable even if ReadOnlyRoot is
	// true.
	ImageVolumes []string
	// Hosts, if not empty, replaces the content of the pod's /etc/hosts, which all its containers
	// share.
	Hosts string
	// StopSignal is the number of the signal that stops the container; 0 means SIGTERM.
	StopSignal int
	// TerminationMessagePath is the file to which the container can write its termination message
	// (Container.Message). It is optional, and is ignored with IsolationNone.
	TerminationMessagePath string
	// FallbackToLogs uses the end of the log as the termination message if a container fails
	// without writing a message.
	FallbackToLogs bool
	Argv           []string
	// Stdin makes the command's standard input a pipe that stays open and empty, instead of
	// /dev/null. TTY makes all three standard streams a terminal, whose output is logged as stdout.
	Stdin, TTY bool
	// Env is the complete environment, as "NAME=value" entries.
	Env []string
	// WorkingDir is the absolute path of the working directory. If the container's image lacks the
	// directory, the runtime creates it.
	WorkingDir string
	// UID and GID select the container's user and group.
	//
	// For a host program, both may be -1, which selects the agent's user.
	//
	// For an image, they are the IDs inside the container. With IsolationUser, they are the only
	// valid IDs, so Groups is ignored.
	UID, GID int
	// Mounts lists the container's volumes and host paths. With IsolationNone, Source must equal
	// Target and ReadOnly is ignored.
	// With the other isolation levels, the container has a private /tmp. A mount whose Target is
	// inside /tmp is still visible.
	Mounts []Mount
	// Groups are supplemental groups.
	Groups []int
	Limits Limits
	// OOMScoreAdj is the oom_score_adj of all processes in the container, from -1000 to 1000. If
	// the agent lacks the permission to set such a low value, the processes keep the agent's own
	// value.
	OOMScoreAdj int
	// AddCapabilities and DropCapabilities change the runtime's default set. Entries are names
	// without the CAP_ prefix, or "ALL".
	AddCapabilities, DropCapabilities []string
	// ReadOnlyRoot makes the container's file system read-only, except for Mounts and Dirs.Pod. If
	// the container runs a host program, /tmp also stays writable.
	ReadOnlyRoot bool
	// Hidden lists host directories that the container must not see, even if it mounts one of their
	// ancestors.
	Hidden []string
	// NoNewPrivileges prevents setuid programs from gaining privileges.
	NoNewPrivileges bool
	// SeccompDefault applies the runtime's default seccomp profile.
	SeccompDefault bool
}

// Mount makes a host path or a volume available at the absolute container path Target.
type Mount struct {
	// Source is an absolute host path. It is empty if Volume is set.
	Source string
	// Claim is true if Source is the directory of a PersistentVolumeClaim. The container sees this
	// directory even if it is inside a directory in ContainerConfig.Hidden. Device files in the
	// mount can't be opened.
	Claim bool
	// Within, if set, is a directory that contains Source. Symlinks in Source must not lead out of
	// that directory.
	Within string
	// Volume is the name of one of the pod's volumes.
	Volume string
	// SubPath selects a path inside Source or Volume. The path is created if it is missing.
	// Symlinks in the path must not lead out of Source or Volume.
	SubPath string
	// Empty mounts an empty directory in place of Volume. SubPath must not be set.
	Empty    bool
	Target   string
	ReadOnly bool
}

// Pod is a sandbox and its containers.
type Pod struct {
	PodRef
	Namespace, Name string
	IP              string
	FenceSlot       int
	CreatedAt       time.Time
	// OwnNetwork is true if the pod has its own network namespace.
	OwnNetwork bool
	// Fence is set if the pod is killed when the node's lease expires. It is then "kernel" or
	// "best-effort"; see Info.Fence.
	Fence string
	// Dead is true if the pod's supervisor (the parent process of its containers) has died and all
	// containers have been killed. The pod can then only be stopped or removed.
	Dead bool
	// DeadReason is LeaseExpired or SupervisorDied if Dead is set.
	DeadReason string
	// Containers has the newest instance of each container.
	Containers []Container
}

// Container is one instance of a container.
type Container struct {
	ID      ContainerID
	Name    string
	Attempt int32
	// Running is false once all processes of the instance have exited.
	Running    bool
	StartedAt  time.Time
	FinishedAt time.Time
	// ExitCode and Signal are valid after the instance has exited. If a signal killed it, ExitCode
	// is 128 + Signal.
	ExitCode, Signal int32
	// Reason is Completed, Error, OOMKilled, LeaseExpired or SupervisorDied.
	Reason string
	// Message is the termination message. It is valid UTF-8 of at most 4096 bytes.
	Message string
}

// ExecConfig is a command to run in a container.
type ExecConfig struct {
	Argv []string
	// Env is added to the container's own environment.
	Env []string
	// Timeout is the time after which the command and its children are killed. Zero means no
	// timeout.
	Timeout time.Duration
	// OutputLimit truncates stdout and stderr to this many bytes each. The default is 10240.
	OutputLimit int
}

// ExecResult is the result of a command. It omits output that child processes write after the
// command has exited.
type ExecResult struct {
	// ExitCode is 128 plus the signal number if a signal killed the command.
	ExitCode       int32
	Stdout, Stderr []byte
	Duration       time.Duration
	// CPU is the user and system time of the command and its reaped children, or -1 if unknown.
	CPU time.Duration
}

// Interaction is a command whose standard streams are connected to the caller.
type Interaction struct {
	Argv []string
	// Env is added to the container's own environment.
	Env []string
	// TTY allocates a terminal for the command. All output then goes to Stdout.
	TTY bool
	// Stdin is the command's input, and may be nil. If a Read call is still blocked when the
	// command exits, the call is not interrupted. Any data that it returns later is discarded.
	Stdin io.Reader
	// Stdout and Stderr receive the command's output. One goroutine writes to each. If a Write call
	// blocks, the command blocks too.
	Stdout, Stderr io.Writer
	// Sizes delivers changes of the terminal size, and may be nil. A size that is already queued is
	// applied before the command starts.
	Sizes <-chan TerminalSize
}

// TerminalSize is the size of a terminal in characters.
type TerminalSize struct{ Columns, Rows uint16 }

// Usage is a sample of a container's resource usage.
type Usage struct {
	// At is the time of the sample.
	At time.Time
	// CPU is the container's cumulative user and system time, or -1 if unknown. It includes exited
	// processes and commands run by Exec. Only the difference between two samples of the same
	// instance is meaningful.
	CPU time.Duration
	// MemoryBytes is the working set (all memory except inactive file cache), or -1 if unknown.
	MemoryBytes int64
}

// List is the result of Runtime.List. Complete is false if a pod could not be queried, for example
// because its supervisor is suspended. A pod or container that is missing from the list may then
// still exist.
type List struct {
	Pods     []Pod
	Complete bool
	// Retained lists the pods that have no sandbox, but still have volumes or logs. See
	// Runtime.StopPod.
	Retained []PodRef
}

// LogOptions selects the lines that Logs writes, and their format.
type LogOptions struct {
	// Follow streams new lines as they are written.
	Follow bool
	// Tail limits the output to this many of the most recent lines. A negative value means all
	// lines.
	Tail int
	// Since, if not zero, omits lines written before this time.
	Since time.Time
	// Timestamps prefixes each line with its time in RFC 3339 format.
	Timestamps bool
}

const (
	// MaxPods is the maximum number of pods on a node.
	MaxPods = 1000
	// MaxContainers is the maximum number of containers in a pod.
	MaxContainers = 64
)
