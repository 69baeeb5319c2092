package supervisor

import (
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/sys/proc"
)

// The file names in a pod's directory. The package comment describes the layout.
const (
	PodFile         = "pod"
	SupervisorFile  = "supervisor"
	LockFile        = "lock"
	SocketFile      = "sock"
	FencedFile      = "fenced"
	WorkDir         = "work"
	VolumesDir      = "volumes"
	ContainersDir   = "c"
	StateFile       = "state"
	LogFile         = "log"
	OldLogFile      = "log.1"
	TerminationFile = "termination-log"
	tmpDir          = "tmp"
	upperDir        = "upper"
)

// maxRecord limits the size in bytes of a stored PodRecord, ProcessRecord or ContainerRecord.
const maxRecord = 64 << 10

// PodRecord is a supervisor's configuration. The agent writes it to PodFile.
type PodRecord struct {
	UID             string
	Epoch           int64
	Namespace, Name string
	Hostname, IP    string
	// FenceSlot is the index of the pod's lease deadline in the node's [MappedPage], or 0 if the
	// pod may keep running after the node's lease has expired.
	FenceSlot int
	// Grace is the pod's termination grace period. If the pod must stop because the node's lease
	// expires, the period is limited to fence.MaxTermLead.
	Grace     time.Duration
	Created   time.Time
	Isolation Isolation
	// WorkDir is the host path of MUSTER_POD_DIR. KillPod uses it to identify the pod's processes.
	// The pod's UID is not enough for that, because other instances of the pod have the same UID.
	WorkDir string
	// OwnNetwork creates a network namespace for the pod. It applies only with IsolationFull.
	OwnNetwork bool
	// HostIPC keeps the pod in the host's IPC namespace. It applies only with IsolationFull.
	HostIPC bool
	// HostPID runs the containers in the host's PID namespace.
	HostPID bool
	// SharePID runs the containers in one shared PID namespace. It does not work with
	// IsolationUser.
	SharePID bool
	// UserNamespace gives the pod a user namespace for the containers that run from an image. The
	// root user of that namespace owns the volumes.
	UserNamespace bool
	// Memory lists the pod's tmpfs directories. The supervisor mounts them, and they disappear when
	// it exits.
	Memory []MemoryDir
	// Sysctls are kernel parameters of the pod's own namespaces, each as "NAME=VALUE" with dots in
	// NAME. They apply only with IsolationFull.
	Sysctls []string
}

// pidNamespace selects the PID namespace of a container's processes.
type pidNamespace int

const (
	pidsOfContainer pidNamespace = iota // the kernel kills all processes when the container's PID 1 dies
	pidsOfPod                           // the kernel kills all processes when the pod's PID 1 dies
	pidsOfNode                          // processes must be found through /proc and killed individually
)

func (p *PodRecord) pids() pidNamespace {
	switch {
	case p.Isolation == IsolationNone || p.HostPID:
		return pidsOfNode
	case p.SharePID:
		return pidsOfPod
	}
	return pidsOfContainer
}

// Contained reports whether the kernel kills all processes of the pod when the supervisor dies. If
// not, the caller must use KillPod to clean up.
func (p *PodRecord) Contained() bool { return p.pids() != pidsOfNode }

func (p *PodRecord) fenceKind() string {
	if p.Contained() {
		return FenceKernel
	}
	return FenceBestEffort
}

// MemoryDir is a tmpfs that all containers of a pod share.
type MemoryDir struct {
	// Path is relative to the pod's directory, and must not contain a comma or colon.
	Path string
	// Size is the limit in bytes. Zero means half of the machine's memory.
	Size int64
}

// ProcessRecord identifies one process, even if its PID is reused later. It is used for muster's
// own processes: a pod's supervisor, and a node's agent and guard.
type ProcessRecord struct {
	PID int
	// StartTime is in clock ticks since the boot (field 22 of /proc/PID/stat).
	StartTime uint64
	BootID    string
	// Fence is the way in which the pod is killed when the node's lease expires: FenceKernel or
	// FenceBestEffort. It is empty if the pod may keep running without a lease.
	Fence string
	// Version is the supervisor's protocol version.
	Version int
}

// ContainerRecord is the state of one container instance.
type ContainerRecord struct {
	// Name is the container's name.
	Name string
	// Instance is the instance's ID, as in [StartConfig].
	Instance string
	Attempt  int32
	Running  bool
	// PID identifies the container's init process in the supervisor's PID namespace. It is 0 after
	// that process has exited, and is not stored on disk.
	PID               int
	Started, Finished time.Time
	// ExitCode is 128 + Signal if a signal killed the command.
	ExitCode, Signal int32
	// Reason is one of the Reason constants, or empty while the instance is running.
	Reason string
	// DroppedLines counts the lines of output that could not be written.
	DroppedLines int64
	// LogThrottled is when the container's output last had to wait for the pod's LogRate, or zero.
	// It is updated at most once per minute, and is not stored on disk.
	LogThrottled time.Time
	// Change is the value of the counter State.Changes just after this instance started. A State
	// with a lower counter is older than the start, so it may not list this instance yet. Only the
	// response to [Client.Start] sets this field.
	Change int64
	// Image is the image ID, or empty for a host command.
	Image string
	// FallbackToLogs applies if the container fails without writing a termination message. If it is
	// true, the end of the log is used as the message.
	FallbackToLogs bool
}

// The termination reasons of a container.
const (
	ReasonCompleted      = "Completed"
	ReasonError          = "Error"
	ReasonOOMKilled      = "OOMKilled"
	ReasonLeaseExpired   = "LeaseExpired"
	ReasonSupervisorDied = "SupervisorDied"
)

// A fenced pod must never run twice, so it is killed when the node's lease expires. These constants
// name the ways of killing it.
const (
	// FenceKernel means that the kernel kills all processes of the pod.
	FenceKernel = "kernel"
	// FenceBestEffort means that processes may survive the supervisor, and must be found and killed
	// one by one. The node's guard, a small process that outlives the agent, does that.
	FenceBestEffort = "best-effort"
)

// InstanceDir returns an instance's directory, relative to the pod's directory.
func InstanceDir(name, instance string) string {
	return filepath.Join(ContainersDir, name+"_"+instance)
}

// record is a parsed file with one NAME=VALUE line per field, in any order. Readers ignore unknown
// names.
type record map[string]string

func readRecord(path string) (record, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	b, err := io.ReadAll(io.LimitReader(f, maxRecord+1))
	if err != nil {
		return nil, err
	}
	if len(b) > maxRecord {
		return nil, errors.New(path + ": record is too large")
	}
	r := record{}
	for line := range strings.Lines(string(b)) {
		if k, v, ok := strings.Cut(strings.TrimSuffix(line, "\n"), "="); ok {
			r[k] = v
		}
	}
	if r["end"] != "." {
		return nil, errors.New(path + ": record is incomplete")
	}
	return r, nil
}

func (r record) int(key string) int64 {
	v, _ := strconv.ParseInt(r[key], 10, 64)
	return v
}

func (r record) time(key string) time.Time {
	if v := r.int(key); v != 0 {
		return time.Unix(0, v)
	}
	return time.Time{}
}

// recordWriter builds a file of NAME=VALUE lines. It replaces newlines in values with spaces.
type recordWriter struct{ b []byte }

func (l *recordWriter) str(key, v string) {
	l.b = append(l.b, key...)
	l.b = append(l.b, '=')
	l.b = append(l.b, strings.ReplaceAll(v, "\n", " ")...)
	l.b = append(l.b, '\n')
}

func (l *recordWriter) int(key string, v int64) { l.str(key, strconv.FormatInt(v, 10)) }

func (l *recordWriter) bool(key string, v bool) {
	if v {
		l.int(key, 1)
	}
}

func (l *recordWriter) time(key string, t time.Time) {
	if !t.IsZero() {
		l.int(key, t.UnixNano())
	}
}

func (l *recordWriter) write(path string) error {
	l.str("end", ".")
	return atomicfile.Write(path, l.b, 0o600)
}

// Write atomically writes the record to PodFile in dir.
func (p *PodRecord) Write(dir string) error {
	var l recordWriter
	l.str("uid", p.UID)
	l.int("epoch", p.Epoch)
	l.str("namespace", p.Namespace)
	l.str("name", p.Name)
	l.str("hostname", p.Hostname)
	l.str("ip", p.IP)
	l.int("slot", int64(p.FenceSlot))
	l.int("grace", int64(p.Grace))
	l.time("created", p.Created)
	l.str("isolation", string(p.Isolation))
	l.str("workdir", p.WorkDir)
	l.bool("ownnetwork", p.OwnNetwork)
	l.bool("hostipc", p.HostIPC)
	l.bool("hostpid", p.HostPID)
	l.bool("sharepid", p.SharePID)
	l.bool("usernamespace", p.UserNamespace)
	for i, s := range p.Sysctls {
		l.str("sysctl"+strconv.Itoa(i), s)
	}
	for i, m := range p.Memory {
		l.str("memory"+strconv.Itoa(i), m.Path+":"+strconv.FormatInt(m.Size, 10))
	}
	return l.write(filepath.Join(dir, PodFile))
}

// ReadPodRecord reads PodFile in dir.
func ReadPodRecord(dir string) (PodRecord, error) {
	r, err := readRecord(filepath.Join(dir, PodFile))
	if err != nil {
		return PodRecord{}, err
	}
	p := PodRecord{
		UID: r["uid"], Epoch: r.int("epoch"), Namespace: r["namespace"], Name: r["name"], Hostname: r["hostname"], IP: r["ip"],
		FenceSlot: int(r.int("slot")), Grace: time.Duration(r.int("grace")), Created: r.time("created"),
		Isolation: Isolation(r["isolation"]), WorkDir: r["workdir"], OwnNetwork: r.int("ownnetwork") != 0, HostIPC: r.int("hostipc") != 0,
		HostPID: r.int("hostpid") != 0, SharePID: r.int("sharepid") != 0, UserNamespace: r.int("usernamespace") != 0,
	}
	for i := 0; r["sysctl"+strconv.Itoa(i)] != ""; i++ {
		p.Sysctls = append(p.Sysctls, r["sysctl"+strconv.Itoa(i)])
	}
	for i := 0; ; i++ {
		path, size, ok := strings.Cut(r["memory"+strconv.Itoa(i)], ":")
		if !ok {
			return p, nil
		}
		m := MemoryDir{Path: path}
		if m.Size, err = strconv.ParseInt(size, 10, 64); err != nil {
			return PodRecord{}, errors.New("memory " + path + ": want a size")
		}
		p.Memory = append(p.Memory, m)
	}
}

// Write atomically writes the record to path.
func (s *ProcessRecord) Write(path string) error {
	var l recordWriter
	l.int("pid", int64(s.PID))
	l.int("start", int64(s.StartTime))
	l.str("boot", s.BootID)
	l.str("fence", s.Fence)
	l.int("version", int64(s.Version))
	return l.write(path)
}

// ReadSupervisorRecord reads SupervisorFile in dir.
func ReadSupervisorRecord(dir string) (ProcessRecord, error) {
	return ReadProcessRecord(filepath.Join(dir, SupervisorFile))
}

// ReadProcessRecord reads the ProcessRecord at path.
func ReadProcessRecord(path string) (ProcessRecord, error) {
	r, err := readRecord(path)
	if err != nil {
		return ProcessRecord{}, err
	}
	return ProcessRecord{
		PID: int(r.int("pid")), StartTime: uint64(r.int("start")), BootID: r["boot"], Fence: r["fence"], Version: int(r.int("version")),
	}, nil
}

// Alive reports whether a process with this boot ID, PID and start time exists and is not a zombie.
func (s *ProcessRecord) Alive() bool {
	if s.PID <= 0 || s.BootID != proc.BootID() {
		return false
	}
	st, err := proc.ReadStat(s.PID)
	return err == nil && st.StartTime == s.StartTime && !st.MainThreadExited()
}

// Write appends the record to the instance's StateFile. Appending is much cheaper than replacing
// the file. If a field occurs more than once, readers use its last value.
//
// Write is called when the container starts and when it exits. Both records together fit in one
// disk block, so readers never see a partial write.
func (c *ContainerRecord) Write(podDir string) error {
	var l recordWriter
	l.str("name", c.Name)
	l.str("instance", c.Instance)
	l.int("attempt", int64(c.Attempt))
	if c.Running {
		l.int("running", 1)
	} else {
		l.int("running", 0)
	}
	l.time("started", c.Started)
	l.time("finished", c.Finished)
	l.int("exit", int64(c.ExitCode))
	l.int("signal", int64(c.Signal))
	l.str("reason", c.Reason)
	l.int("dropped", c.DroppedLines)
	l.str("image", c.Image)
	l.bool("fallbacktologs", c.FallbackToLogs)
	l.str("end", ".")
	f, err := os.OpenFile(filepath.Join(podDir, InstanceDir(c.Name, c.Instance), StateFile), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		return err
	}
	_, err = f.Write(l.b)
	return errors.Join(err, f.Close())
}

// ReadContainerRecords reads the newest instance of each container from a pod's directory, ordered
// by name. It works without a running supervisor.
func ReadContainerRecords(podDir string) ([]ContainerRecord, error) {
	entries, err := os.ReadDir(filepath.Join(podDir, ContainersDir))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	var all []ContainerRecord
	var last record
	for _, e := range entries {
		r, err := readRecord(filepath.Join(podDir, ContainersDir, e.Name(), StateFile))
		if err != nil {
			continue // the instance never started
		}
		c := ContainerRecord{
			Name: r["name"], Instance: r["instance"], Attempt: int32(r.int("attempt")), Running: r.int("running") != 0,
			Started: r.time("started"), Finished: r.time("finished"), ExitCode: int32(r.int("exit")), Signal: int32(r.int("signal")),
			Reason: r["reason"], DroppedLines: r.int("dropped"), Image: r["image"], FallbackToLogs: r.int("fallbacktologs") != 0,
		}
		switch n := len(all); {
		case n == 0 || all[n-1].Name != c.Name:
			all = append(all, c)
		case r.newerThan(last):
			all[n-1] = c
		default:
			continue
		}
		last = r
	}
	return all, nil
}

// newerThan reports whether instance r started after instance o of the same container. It compares
// the restart counts first, because the clock may have been set back. It compares the start times
// only if the counts are equal.
func (r record) newerThan(o record) bool {
	if a, b := r.int("attempt"), o.int("attempt"); a != b {
		return a > b
	}
	return r.time("started").After(o.time("started"))
}

// Stopped reports whether the process exists and is suspended.
func (s *ProcessRecord) Stopped() bool {
	st, err := proc.ReadStat(s.PID)
	return err == nil && st.StartTime == s.StartTime && s.BootID == proc.BootID() && st.Stopped()
}

// Kill sends SIGKILL to the process. It does nothing if the process has exited, even if its PID was
// reused.
func (s *ProcessRecord) Kill() error {
	fd, err := unix.PidfdOpen(s.PID, 0)
	if err == unix.ESRCH {
		return nil
	}
	if err != nil {
		return os.NewSyscallError("pidfd_open", err)
	}
	defer unix.Close(fd)
	// Check only after opening the pidfd. Otherwise, a new process could reuse the PID between the
	// two steps and be killed.
	if !s.Alive() {
		return nil
	}
	if err := unix.PidfdSendSignal(fd, unix.SIGKILL, nil, 0); err != nil && err != unix.ESRCH {
		return os.NewSyscallError("pidfd_send_signal", err)
	}
	return nil
}
