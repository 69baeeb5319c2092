package supervisor

import (
	"encoding/binary"
	"errors"
	"io"
	"time"
)

// Version is the protocol version of this build. Every frame carries its sender's version.
//
// Supervisors keep running across agent upgrades, so new versions may only add to the protocol.
// Message types and fields keep their numbers, unknown fields are skipped, and unknown requests
// fail with CodeUnsupported. An agent works with supervisors up to two versions older or newer, and
// must not use features that they lack. A supervisor accepts any agent.
const Version = 3

// OldestVersion is the oldest supervisor version that this build supports. Versions 1 and 2 were
// never released.
const OldestVersion = max(3, Version-2)

// MaxFrame is the maximum size of a message body in bytes. It is twice the 2 MiB of arguments that
// execve accepts. A larger frame closes the connection.
const MaxFrame = 4 << 20

// headerSize is the size of a frame's header: the body's length (4 bytes, little endian), the
// sender's version, and the message type. codec.go describes the body.
const headerSize = 6

// The message types. Never reuse a number.
const (
	reqState  = 1
	reqStart  = 2
	reqStop   = 3
	reqRemove = 4
	reqAttach = 5
	reqExec   = 6
	reqWatch  = 7
	// reqInteract is like reqExec, but the client supplies the command's standard streams.
	reqInteract = 8

	msgOK      = 64
	msgError   = 65
	msgChanged = 66
)

// The values of Error.Code.
const (
	CodeOther       = 1
	CodeNotFound    = 2
	CodeNotRunning  = 3
	CodeCannotStart = 4
	CodeTimeout     = 5
	CodeFenced      = 6
	CodeUnsupported = 7
)

// Error is an error response from a supervisor.
type Error struct {
	Code int
	Text string
}

func (e *Error) Error() string { return e.Text }

func (e *Error) fields() []any { return []any{1: &e.Code, 2: &e.Text} }

func newError(code int, text string) *Error { return &Error{Code: code, Text: text} }

// errFrame means that a frame is too large or cannot be decoded.
var errFrame = errors.New("malformed message")

type frame struct {
	version, kind byte
	body          []byte
}

// appendFrame appends a frame with the given message type and body to b.
func appendFrame(b []byte, kind byte, body []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(len(body)))
	b = append(b, Version, kind)
	return append(b, body...)
}

func writeFrame(w io.Writer, kind byte, body []byte) error {
	_, err := w.Write(appendFrame(make([]byte, 0, headerSize+len(body)), kind, body))
	return err
}

// readFrame reads exactly one frame. It must not read ahead, because the connection may be passed
// to another process afterwards.
func readFrame(r io.Reader) (frame, error) {
	var h [headerSize]byte
	if _, err := io.ReadFull(r, h[:]); err != nil {
		return frame{}, err
	}
	n := binary.LittleEndian.Uint32(h[:4])
	if n > MaxFrame {
		return frame{}, errFrame
	}
	f := frame{version: h[4], kind: h[5]}
	if n > 0 {
		f.body = make([]byte, n)
		if _, err := io.ReadFull(r, f.body); err != nil {
			return frame{}, err
		}
	}
	return f, nil
}

func errorBody(err error) []byte {
	e := &Error{}
	if !errors.As(err, &e) {
		e = newError(CodeOther, err.Error())
	}
	return marshal(e)
}

func decodeError(b []byte) error {
	e := &Error{Code: CodeOther}
	if err := unmarshal(b, e); err != nil {
		return err
	}
	return e
}

// StartConfig describes a container instance to start.
type StartConfig struct {
	// Name is the container's name.
	Name string
	// Instance is the instance's ID. It consists of the restart count (Attempt), "-" and a random
	// suffix.
	Instance   string
	Attempt    int32
	Argv, Env  []string
	WorkingDir string
	// UID is the ID of the container's user, and GID is the ID of its group. The value -1 selects
	// the supervisor's own ID.
	UID, GID int
	Mounts   []Mount
	// Groups are supplemental groups.
	Groups []int64
	// ReadOnlyRoot makes the container's file system read-only. It does not affect Mounts or the
	// pod's directory. If Image is nil, /tmp also stays writable.
	ReadOnlyRoot bool
	// NoNewPrivileges prevents setuid programs from gaining privileges.
	NoNewPrivileges bool
	// DropCapabilities are removed from the bounding set. Bit n represents capability number n.
	DropCapabilities uint64
	// AmbientCapabilities are granted to non-root processes. Bit n represents capability number n.
	AmbientCapabilities uint64
	// Seccomp is an optional seccomp filter, encoded as an array of struct sock_filter.
	Seccomp []byte
	// Cgroups lists the container's cgroup.procs files, one per hierarchy.
	Cgroups []string
	// OOMCount is the path of the cgroup file with the "oom_kill" counter, if there is one.
	OOMCount string
	// Hidden lists host directories that must not be visible through any of the container's mounts.
	Hidden []string
	// Image is the container's root file system. If it is nil, the container uses the host's files.
	Image *Image
	// StopSignal is the signal that Stop sends first; 0 means SIGTERM.
	StopSignal int
	// TerminationLog is the path in the container at which TerminationFile is mounted. If it is
	// empty, the file is not mounted.
	TerminationLog string
	// FallbackToLogs uses the end of the log as the termination message, if the container fails
	// without writing such a message.
	FallbackToLogs bool
	// OOMScoreAdj is the oom_score_adj of the container's processes.
	OOMScoreAdj int
	// Stdin is true if the main process's standard input is an open, empty pipe instead of
	// /dev/null. TTY is true if all three standard streams of the main process are a terminal.
	Stdin, TTY bool
}

func (c *StartConfig) fields() []any {
	return []any{
		1: &c.Name, 2: &c.Instance, 3: &c.Attempt, 4: &c.Argv, 5: &c.Env,
		6: &c.WorkingDir, 7: (*optionalID)(&c.UID), 8: (*optionalID)(&c.GID), 9: &c.Mounts, 10: &c.Groups,
		11: &c.ReadOnlyRoot, 12: &c.NoNewPrivileges, 13: &c.Cgroups, 14: &c.OOMCount, 15: &c.DropCapabilities,
		16: &c.AmbientCapabilities, 17: &c.Seccomp, 18: &c.Hidden, 19: &c.Image, 20: &c.StopSignal,
		21: &c.TerminationLog, 22: &c.FallbackToLogs, 23: &c.OOMScoreAdj, 24: &c.Stdin, 25: &c.TTY,
	}
}

// Image describes how to mount an unpacked image as a container's root.
type Image struct {
	// ID is copied to ContainerRecord.Image.
	ID string
	// LayerDir contains one subdirectory per layer.
	LayerDir string
	// Layers lists the subdirectories of LayerDir that form this image, top layer first. It must
	// not be empty.
	Layers []string
	// Volumes lists the paths that stay writable even if the container's root file system is
	// read-only.
	Volumes []string
	// PodDir is the container path at which the pod's WorkDir is mounted.
	PodDir string
	// Users is the ID range of the pod's user namespace. It is zero if the pod has no user
	// namespace. A nonzero range requires IsolationFull, and must be the same for all containers of
	// the pod.
	Users IDRange
	// AppArmor names a loaded profile for the container's processes, or is empty.
	AppArmor string
}

func (i *Image) fields() []any {
	return []any{1: &i.ID, 2: &i.LayerDir, 3: &i.Layers, 4: &i.Volumes, 5: &i.PodDir, 6: &i.Users.First, 7: &i.Users.Size, 8: &i.AppArmor}
}

// Mount is a bind mount of a host file or directory.
type Mount struct {
	Source, Target string
	// Within is empty, or the path of a directory that contains Source. The mount fails if a
	// symlink in Source leads out of that directory.
	Within string
	// SubPath selects a path below Source. It must not escape from Source, and is created if it is
	// missing.
	SubPath  string
	ReadOnly bool
	// HostPath means that Source belongs to the node, not to the pod.
	HostPath bool
	// Claim means that Source is the data of a volume claim. HostPath is then true too. The data is
	// inside one of muster's directories, but it is not hidden from the container.
	Claim bool
	// NoExec forbids executing the files of the mount, and also sets nosuid.
	NoExec bool
}

func (m *Mount) fields() []any {
	return []any{1: &m.Source, 2: &m.Target, 3: &m.ReadOnly, 4: &m.SubPath, 5: &m.Within, 6: &m.HostPath, 7: &m.NoExec, 8: &m.Claim}
}

// instanceRequest is the body of reqStop and reqAttach. Only reqStop uses grace.
type instanceRequest struct {
	name, instance string
	grace          time.Duration
}

func (r *instanceRequest) fields() []any { return []any{1: &r.name, 2: &r.instance, 3: &r.grace} }

// ExecRequest is a command to run in a container.
type ExecRequest struct {
	Argv, Env []string
	// Timeout limits the command's run time. If it is 0, the command may run until the connection
	// closes.
	Timeout time.Duration
	// OutputLimit truncates stdout and stderr to this many bytes each. It is capped at MaxOutput.
	OutputLimit int
	// TTY means that the streams passed to Interact are a terminal. That terminal becomes the
	// command's controlling terminal.
	TTY bool
}

func (r *ExecRequest) fields() []any {
	return []any{1: &r.Argv, 2: &r.Env, 3: &r.Timeout, 4: &r.OutputLimit, 5: &r.TTY}
}

// MaxOutput is the upper bound for ExecRequest.OutputLimit. Larger limits are reduced to this
// value.
const MaxOutput = 1 << 20

// ExecReply is the result of a command.
type ExecReply struct {
	// ExitCode is 128 plus the signal number if a signal killed the command.
	ExitCode       int32
	Stdout, Stderr []byte
	Duration, CPU  time.Duration
}

func (r *ExecReply) fields() []any {
	return []any{1: &r.ExitCode, 2: &r.Stdout, 3: &r.Stderr, 4: &r.Duration, 5: &r.CPU}
}

// State is a pod's state as reported by its supervisor.
type State struct {
	// Fence is the way in which the pod is killed when the node's lease expires: FenceKernel or
	// FenceBestEffort. It is empty if the pod may keep running without a lease.
	Fence string
	// Fenced is true once the pod is being stopped because its lease expired. No container can
	// start after that.
	Fenced bool
	// Containers has the newest instance of each container.
	Containers []ContainerRecord
	// Changes counts the changes of the pod's state, so a newer State has a higher value.
	Changes int64
}

func (s *State) fields() []any {
	return []any{1: &s.Fence, 2: &s.Fenced, 3: &s.Containers, 4: &s.Changes}
}

func (c *ContainerRecord) fields() []any {
	return []any{
		1: &c.Name, 2: &c.Instance, 3: &c.Attempt, 4: &c.Running, 5: &c.Started,
		6: &c.Finished, 7: &c.ExitCode, 8: &c.Signal, 9: &c.Reason, 10: &c.DroppedLines,
		11: &c.PID, 12: &c.Change, 13: &c.Image, 14: &c.FallbackToLogs, 15: &c.LogThrottled,
	}
}
