package supervisor

import (
	"bytes"
	"encoding/binary"
	"errors"
	"io"
	"time"
)

// Version is the protocol version of this build. Every frame carries its sender's version.
//
// Supervisors keep running across agent upgrades, so new versions may only add to the protocol. Message types and fields keep
// their numbers, unknown fields are skipped, and unknown requests fail with CodeUnsupported. An agent works with supervisors up
// to two versions older or newer, and must not use features that they lack. A supervisor accepts any agent.
const Version = 2

// ImageVersion is the first version that supports StartConfig.Image. An older supervisor would run the command on the host's files.
const ImageVersion = 2

// OldestVersion is the oldest supervisor version that this build supports.
const OldestVersion = max(1, Version-2)

// MaxFrame is the maximum size of a message body in bytes. It is twice the 2 MiB of arguments that execve accepts. A larger frame
// closes the connection.
const MaxFrame = 4 << 20

// A frame header consists of the body's length (4 bytes, little endian), the sender's version, and the message type. The body is
// a sequence of fields, each with a tag byte, a uvarint length, and the value.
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

// Error is an error response from a supervisor or an exec server.
type Error struct {
	Code int
	Text string
}

func (e *Error) Error() string { return e.Text }

func newError(code int, text string) *Error { return &Error{Code: code, Text: text} }

// errFrame means that a frame is too large or cannot be decoded.
var errFrame = errors.New("malformed message")

// body builds the fields of a message. Zero values are left out.
type body struct{ b []byte }

func (w *body) raw(tag byte, v []byte) {
	w.b = append(w.b, tag)
	w.b = binary.AppendUvarint(w.b, uint64(len(v)))
	w.b = append(w.b, v...)
}

func (w *body) bytes(tag byte, v []byte) {
	if len(v) > 0 {
		w.raw(tag, v)
	}
}

func (w *body) str(tag byte, v string) {
	if v != "" {
		w.b = append(w.b, tag)
		w.b = binary.AppendUvarint(w.b, uint64(len(v)))
		w.b = append(w.b, v...)
	}
}

// strs keeps empty elements: an argument may be empty.
func (w *body) strs(tag byte, vs []string) {
	for _, v := range vs {
		w.raw(tag, []byte(v))
	}
}

func (w *body) int(tag byte, v int64) {
	if v != 0 {
		var buf [binary.MaxVarintLen64]byte
		w.raw(tag, binary.AppendVarint(buf[:0], v))
	}
}

func (w *body) bool(tag byte, v bool) {
	if v {
		w.int(tag, 1)
	}
}

func (w *body) time(tag byte, t time.Time) {
	if !t.IsZero() {
		w.int(tag, t.UnixNano())
	}
}

func (w *body) nested(tag byte, fill func(*body)) {
	in := body{b: make([]byte, 0, 192)} // room for a container's record or a mount
	fill(&in)
	w.raw(tag, in.b)
}

// fields reads a body: for f.next() { switch f.tag … }.
type fields struct {
	rest []byte
	tag  byte
	val  []byte
	err  error
}

func (f *fields) next() bool {
	if f.err != nil || len(f.rest) == 0 {
		return false
	}
	n, k := binary.Uvarint(f.rest[1:])
	if k <= 0 || n > uint64(len(f.rest)-1-k) {
		f.err = errFrame
		return false
	}
	f.tag = f.rest[0]
	f.val = f.rest[1+k : 1+k+int(n)]
	f.rest = f.rest[1+k+int(n):]
	return true
}

func (f *fields) str() string { return string(f.val) }

func (f *fields) int() int64 {
	v, k := binary.Varint(f.val)
	if k != len(f.val) || k == 0 {
		f.err = errFrame
	}
	return v
}

func (f *fields) bool() bool { return f.int() != 0 }

func (f *fields) time() time.Time { return time.Unix(0, f.int()) }

// frame is a received message.
type frame struct {
	version, kind byte
	body          []byte
}

// appendFrame puts header and body behind b.
func appendFrame(b []byte, kind byte, body []byte) []byte {
	b = binary.LittleEndian.AppendUint32(b, uint32(len(body)))
	b = append(b, Version, kind)
	return append(b, body...)
}

func writeFrame(w io.Writer, kind byte, body []byte) error {
	_, err := w.Write(appendFrame(make([]byte, 0, headerSize+len(body)), kind, body))
	return err
}

// readFrame reads exactly one frame. It must not read ahead, because the connection may then be passed to an exec server.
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
	var w body
	w.int(1, int64(e.Code))
	w.str(2, e.Text)
	return w.b
}

func decodeError(b []byte) error {
	e := &Error{Code: CodeOther}
	f := fields{rest: b}
	for f.next() {
		switch f.tag {
		case 1:
			e.Code = int(f.int())
		case 2:
			e.Text = f.str()
		}
	}
	if f.err != nil {
		return f.err
	}
	return e
}

// StartConfig describes a container instance to start.
type StartConfig struct {
	// Name is the container's name. Instance has the form "ATTEMPT-RANDOM", where ATTEMPT is the value of Attempt.
	Name, Instance string
	Attempt        int32
	Argv, Env      []string
	WorkingDir     string
	// UID and GID are -1 to run as the supervisor's user.
	UID, GID int
	Mounts   []Mount
	// Groups are supplemental groups.
	Groups []int64
	// ReadOnlyRoot makes everything read-only except Mounts, the pod's directory and, without an image, /tmp.
	ReadOnlyRoot bool
	// NoNewPrivileges prevents setuid programs from gaining privileges.
	NoNewPrivileges bool
	// DropCapabilities are removed from the bounding set. AmbientCapabilities are granted to non-root processes. Bit n of each
	// mask represents capability number n.
	DropCapabilities, AmbientCapabilities uint64
	// Seccomp is an optional seccomp filter, encoded as an array of struct sock_filter.
	Seccomp []byte
	// Cgroups lists the container's cgroup.procs files, one per hierarchy. OOMCount is the path of the cgroup file with the
	// "oom_kill" counter, if there is one.
	Cgroups  []string
	OOMCount string
	// Hidden lists host directories that must not be visible through any of the container's mounts.
	Hidden []string
	// Image is the container's root file system. If it is nil, the container uses the host's files.
	Image *Image
	// StopSignal is the signal that Stop sends first; 0 means SIGTERM.
	StopSignal int
	// TerminationLog is the container path at which TerminationFile is mounted, or empty for none. FallbackToLogs is copied to
	// the ContainerRecord.
	TerminationLog string
	FallbackToLogs bool
}

// Image describes how to mount an unpacked image as a container's root.
type Image struct {
	// ID is copied to ContainerRecord.Image.
	ID string
	// Layers names one or more directories in LayerDir, starting with the top layer.
	LayerDir string
	Layers   []string
	// Volumes are paths that stay writable under a read-only root.
	Volumes []string
	// PodDir is the container path at which the pod's WorkDir is mounted.
	PodDir string
	// Users is the ID range of the pod's user namespace, or zero for none. It requires IsolationFull, and must be the same for
	// all containers of the pod.
	Users IDRange
}

func (i *Image) encode(w *body) {
	w.str(1, i.ID)
	w.str(2, i.LayerDir)
	w.strs(3, i.Layers)
	w.strs(4, i.Volumes)
	w.str(5, i.PodDir)
	w.int(6, int64(i.Users.First))
	w.int(7, int64(i.Users.Size))
}

func (i *Image) decode(b []byte) error {
	f := fields{rest: b}
	for f.next() {
		switch f.tag {
		case 1:
			i.ID = f.str()
		case 2:
			i.LayerDir = f.str()
		case 3:
			i.Layers = append(i.Layers, f.str())
		case 4:
			i.Volumes = append(i.Volumes, f.str())
		case 5:
			i.PodDir = f.str()
		case 6:
			i.Users.First = int(f.int())
		case 7:
			i.Users.Size = int(f.int())
		}
	}
	return f.err
}

// Mount is a bind mount of a host file or directory.
type Mount struct {
	Source, Target string
	// Within, if set, is an ancestor of Source. Symlinks in Source must not escape from it.
	Within string
	// SubPath selects a path below Source. It must not escape from Source, and is created if it is missing.
	SubPath  string
	ReadOnly bool
	// HostPath means that Source belongs to the node, not to the pod.
	HostPath bool
}

func (c *StartConfig) encode(w *body) {
	w.str(1, c.Name)
	w.str(2, c.Instance)
	w.int(3, int64(c.Attempt))
	w.strs(4, c.Argv)
	w.strs(5, c.Env)
	w.str(6, c.WorkingDir)
	w.int(7, int64(c.UID)+1)
	w.int(8, int64(c.GID)+1)
	for _, m := range c.Mounts {
		w.nested(9, func(w *body) {
			w.str(1, m.Source)
			w.str(2, m.Target)
			w.bool(3, m.ReadOnly)
			w.str(4, m.SubPath)
			w.str(5, m.Within)
			w.bool(6, m.HostPath)
		})
	}
	for _, g := range c.Groups {
		w.raw(10, binary.AppendVarint(nil, g))
	}
	w.bool(11, c.ReadOnlyRoot)
	w.bool(12, c.NoNewPrivileges)
	w.strs(13, c.Cgroups)
	w.str(14, c.OOMCount)
	w.int(15, int64(c.DropCapabilities))
	w.int(16, int64(c.AmbientCapabilities))
	w.bytes(17, c.Seccomp)
	w.strs(18, c.Hidden)
	if c.Image != nil {
		w.nested(19, c.Image.encode)
	}
	w.int(20, int64(c.StopSignal))
	w.str(21, c.TerminationLog)
	w.bool(22, c.FallbackToLogs)
}

func (c *StartConfig) decode(b []byte) error {
	c.UID, c.GID = -1, -1
	f := fields{rest: b}
	for f.next() {
		switch f.tag {
		case 1:
			c.Name = f.str()
		case 2:
			c.Instance = f.str()
		case 3:
			c.Attempt = int32(f.int())
		case 4:
			c.Argv = append(c.Argv, f.str())
		case 5:
			c.Env = append(c.Env, f.str())
		case 6:
			c.WorkingDir = f.str()
		case 7:
			c.UID = int(f.int()) - 1
		case 8:
			c.GID = int(f.int()) - 1
		case 9:
			var m Mount
			in := fields{rest: f.val}
			for in.next() {
				switch in.tag {
				case 1:
					m.Source = in.str()
				case 2:
					m.Target = in.str()
				case 3:
					m.ReadOnly = in.bool()
				case 4:
					m.SubPath = in.str()
				case 5:
					m.Within = in.str()
				case 6:
					m.HostPath = in.bool()
				}
			}
			if in.err != nil {
				return in.err
			}
			c.Mounts = append(c.Mounts, m)
		case 10:
			c.Groups = append(c.Groups, f.int())
		case 11:
			c.ReadOnlyRoot = f.bool()
		case 12:
			c.NoNewPrivileges = f.bool()
		case 13:
			c.Cgroups = append(c.Cgroups, f.str())
		case 14:
			c.OOMCount = f.str()
		case 15:
			c.DropCapabilities = uint64(f.int())
		case 16:
			c.AmbientCapabilities = uint64(f.int())
		case 17:
			c.Seccomp = bytes.Clone(f.val)
		case 18:
			c.Hidden = append(c.Hidden, f.str())
		case 19:
			c.Image = &Image{}
			f.err = c.Image.decode(f.val)
		case 20:
			c.StopSignal = int(f.int())
		case 21:
			c.TerminationLog = f.str()
		case 22:
			c.FallbackToLogs = f.bool()
		}
	}
	return f.err
}

// ExecRequest is a command to run in a container.
type ExecRequest struct {
	Argv, Env []string
	// Timeout limits the command's run time. If it is 0, the command may run until the connection closes.
	Timeout time.Duration
	// OutputLimit truncates stdout and stderr to this many bytes each. It is capped at MaxOutput.
	OutputLimit int
	// TTY makes the terminal passed to Interact the command's controlling terminal.
	TTY bool
}

// MaxOutput is the largest effective OutputLimit.
const MaxOutput = 1 << 20

// ExecReply is the result of a command.
type ExecReply struct {
	// ExitCode is 128 plus the signal number if a signal killed the command.
	ExitCode       int32
	Stdout, Stderr []byte
	Duration, CPU  time.Duration
}

func (r *ExecRequest) encode(w *body) {
	w.strs(1, r.Argv)
	w.strs(2, r.Env)
	w.int(3, int64(r.Timeout))
	w.int(4, int64(r.OutputLimit))
	w.bool(5, r.TTY)
}

func (r *ExecRequest) decode(b []byte) error {
	f := fields{rest: b}
	for f.next() {
		switch f.tag {
		case 1:
			r.Argv = append(r.Argv, f.str())
		case 2:
			r.Env = append(r.Env, f.str())
		case 3:
			r.Timeout = time.Duration(f.int())
		case 4:
			r.OutputLimit = int(f.int())
		case 5:
			r.TTY = f.int() != 0
		}
	}
	r.OutputLimit = min(max(r.OutputLimit, 0), MaxOutput)
	return f.err
}

func (r *ExecReply) encode(w *body) {
	w.int(1, int64(r.ExitCode))
	w.bytes(2, r.Stdout)
	w.bytes(3, r.Stderr)
	w.int(4, int64(r.Duration))
	w.int(5, int64(r.CPU))
}

func (r *ExecReply) decode(b []byte) error {
	f := fields{rest: b}
	for f.next() {
		switch f.tag {
		case 1:
			r.ExitCode = int32(f.int())
		case 2:
			r.Stdout = f.val
		case 3:
			r.Stderr = f.val
		case 4:
			r.Duration = time.Duration(f.int())
		case 5:
			r.CPU = time.Duration(f.int())
		}
	}
	return f.err
}

// State is a pod's state as reported by its supervisor.
type State struct {
	// Version is the supervisor's protocol version.
	Version int
	// Fence is FenceKernel or FenceBestEffort for a fenced pod, and empty otherwise.
	Fence string
	// Fenced is true once the pod is being stopped because its lease expired. No container can start after that.
	Fenced bool
	// Containers has the newest instance of each container.
	Containers []ContainerRecord
	// Changes increases with every state change, so it orders states by age. Older supervisors always report 0.
	Changes int64
}

func (s *State) encode(w *body) {
	w.str(1, s.Fence)
	w.bool(2, s.Fenced)
	for i := range s.Containers {
		w.nested(3, s.Containers[i].encode)
	}
	w.int(4, s.Changes)
}

func (s *State) decode(b []byte) error {
	f := fields{rest: b}
	for f.next() {
		switch f.tag {
		case 1:
			s.Fence = f.str()
		case 2:
			s.Fenced = f.bool()
		case 3:
			var c ContainerRecord
			if err := c.decode(f.val); err != nil {
				return err
			}
			s.Containers = append(s.Containers, c)
		case 4:
			s.Changes = f.int()
		}
	}
	return f.err
}

func (c *ContainerRecord) encode(w *body) {
	w.str(1, c.Name)
	w.str(2, c.Instance)
	w.int(3, int64(c.Attempt))
	w.bool(4, c.Running)
	w.time(5, c.Started)
	w.time(6, c.Finished)
	w.int(7, int64(c.ExitCode))
	w.int(8, int64(c.Signal))
	w.str(9, c.Reason)
	w.int(10, c.DroppedLines)
	w.int(11, int64(c.PID))
	w.int(12, c.Change)
	w.str(13, c.Image)
	w.bool(14, c.FallbackToLogs)
}

func (c *ContainerRecord) decode(b []byte) error {
	f := fields{rest: b}
	for f.next() {
		switch f.tag {
		case 1:
			c.Name = f.str()
		case 2:
			c.Instance = f.str()
		case 3:
			c.Attempt = int32(f.int())
		case 4:
			c.Running = f.bool()
		case 5:
			c.Started = f.time()
		case 6:
			c.Finished = f.time()
		case 7:
			c.ExitCode = int32(f.int())
		case 8:
			c.Signal = int32(f.int())
		case 9:
			c.Reason = f.str()
		case 10:
			c.DroppedLines = f.int()
		case 11:
			c.PID = int(f.int())
		case 12:
			c.Change = f.int()
		case 13:
			c.Image = f.str()
		case 14:
			c.FallbackToLogs = f.bool()
		}
	}
	return f.err
}
