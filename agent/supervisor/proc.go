package supervisor

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"math"
	"os"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// Stat contains selected fields of /proc/PID/stat.
type Stat struct {
	PID, PPID, Session int
	// State is the state letter from proc_pid_stat(5), such as R, S, T or Z.
	State byte
	// StartTime is in clock ticks since boot.
	StartTime uint64
	// CPU is the user and system time of the process.
	CPU time.Duration
	// WaitedCPU is the total CPU time of the process's descendants that have been reaped.
	WaitedCPU time.Duration

	// hasEnviron is true if the process has a nonempty environment. It is also true during execve, when the new environment is
	// not visible yet.
	hasEnviron bool
}

// clockTick is the unit of times in /proc: USER_HZ is 100 on every architecture that Go runs on.
const clockTick = 10 * time.Millisecond

// Dead reports whether the process has exited. A zombie counts as dead.
func (s Stat) Dead() bool { return s.State == 'Z' || s.State == 'X' }

// Stopped reports whether a signal or a debugger has suspended the process.
func (s Stat) Stopped() bool { return s.State == 'T' || s.State == 't' }

var errNoStat = errors.New("unexpected form of /proc/PID/stat")

// ReadStat reads /proc/PID/stat.
func ReadStat(pid int) (Stat, error) {
	var buf [1024]byte
	n, err := readSmall("/proc/"+strconv.Itoa(pid)+"/stat", buf[:])
	if err != nil {
		return Stat{}, err
	}
	return parseStat(buf[:n])
}

// parseStat parses /proc/PID/stat. It splits fields after the last ')', because the process name may contain any character.
func parseStat(b []byte) (Stat, error) {
	open, end := bytes.IndexByte(b, '('), bytes.LastIndexByte(b, ')')
	if open < 1 || end < 0 || end+2 > len(b) {
		return Stat{}, errNoStat
	}
	pid, err := strconv.Atoi(string(bytes.TrimSpace(b[:open])))
	f := strings.Fields(string(b[end+1:]))
	if err != nil || len(f) < 20 {
		return Stat{}, errNoStat
	}
	s := Stat{PID: pid, State: f[0][0]}
	var e1, e2, e3 error
	s.PPID, e1 = strconv.Atoi(f[1])
	s.Session, e2 = strconv.Atoi(f[3])
	s.StartTime, e3 = strconv.ParseUint(f[19], 10, 64)
	if err := errors.Join(e1, e2, e3); err != nil {
		return Stat{}, errNoStat
	}
	var ticks [4]int64 // utime, stime, cutime, cstime
	for i := range ticks {
		if ticks[i], err = strconv.ParseInt(f[11+i], 10, 64); err != nil {
			return Stat{}, errNoStat
		}
	}
	s.CPU, s.WaitedCPU = time.Duration(ticks[0]+ticks[1])*clockTick, time.Duration(ticks[2]+ticks[3])*clockTick
	const (
		flags, codeStart, envStart, envEnd = 9 - 3, 26 - 3, 50 - 3, 51 - 3 // field numbers from proc_pid_stat(5); f starts at field 3

		exiting, kernelThread = 0x4, 0x200000 // PF_EXITING, PF_KTHREAD
	)
	if len(f) > envEnd && !s.Dead() {
		bits, err := strconv.ParseUint(f[flags], 10, 64)
		// During execve, the environment may wrongly appear empty. f[codeStart] reveals this case: it is 0 until execve completes.
		s.hasEnviron = err == nil && bits&(exiting|kernelThread) == 0 && (f[envEnd] == "0" || f[codeStart] == "0" || f[envStart] != f[envEnd])
	}
	return s, nil
}

// readSmall reads a small /proc or cgroup file into buf with a single read call.
func readSmall(path string, buf []byte) (int, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return 0, err
	}
	defer unix.Close(fd)
	return unix.Read(fd, buf)
}

// readText reads a whole file. Unlike os.ReadFile it does not initialize Go's network poller, which saves time in a short-lived process.
func readText(path string) (string, error) {
	fd, err := unix.Open(path, unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return "", &os.PathError{Op: "open", Path: path, Err: err}
	}
	defer unix.Close(fd)
	for b := make([]byte, 0, 4096); ; b = slices.Grow(b, 1) {
		n, err := unix.Read(fd, b[len(b):cap(b)])
		if n <= 0 {
			return string(b), err
		}
		b = b[:len(b)+n]
	}
}

// BootID returns the kernel's boot ID, or "unknown" if it cannot be read.
var BootID = sync.OnceValue(func() string {
	var buf [64]byte
	n, err := readSmall("/proc/sys/kernel/random/boot_id", buf[:])
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(buf[:n]))
})

// CloseInheritedOnExec marks all file descriptors above stderr close-on-exec, so that inherited descriptors do not leak to child
// processes. Call it before starting any child.
func CloseInheritedOnExec() {
	if unix.CloseRange(3, math.MaxInt32, unix.CLOSE_RANGE_CLOEXEC) == nil { // since Linux 5.11
		return
	}
	for _, fd := range numericEntries("/proc/self/fd") {
		if fd > 2 {
			unix.CloseOnExec(fd)
		}
	}
}

// numericEntries returns the entries of dir that are numbers, such as the PIDs in /proc.
func numericEntries(dir string) []int {
	d, err := os.Open(dir)
	if err != nil {
		return nil
	}
	defer d.Close()
	names, _ := d.Readdirnames(-1)
	out := make([]int, 0, len(names))
	for _, n := range names {
		if number, err := strconv.Atoi(n); err == nil {
			out = append(out, number)
		}
	}
	return out
}

// Stats returns the Stat of every process in /proc.
func Stats() []Stat {
	var all []Stat
	for _, pid := range numericEntries("/proc") {
		if s, err := ReadStat(pid); err == nil {
			all = append(all, s)
		}
	}
	return all
}

// descendants returns the live descendants of root, excluding the calling process.
func descendants(root int) iter.Seq[int] {
	all := Stats()
	below := map[int]bool{root: true}
	for grown := true; grown; {
		grown = false
		for _, s := range all {
			if below[s.PPID] && !below[s.PID] {
				below[s.PID], grown = true, true
			}
		}
	}
	var out []int
	for _, s := range all {
		if below[s.PID] && s.PID != root && s.PID != os.Getpid() && !s.Dead() {
			out = append(out, s.PID)
		}
	}
	return slices.Values(out)
}

// killUntilNone repeatedly calls find and kills the processes that it returns. It reports whether all were gone within the time
// limit. It requires two empty results in a row, because a single call can miss a process that is forking.
func killUntilNone(limit time.Duration, find func() iter.Seq[int]) bool {
	for end, wait, none := time.Now().Add(limit), time.Millisecond, 0; ; {
		found := false
		for pid := range find() {
			found = true
			unix.Kill(pid, unix.SIGKILL)
		}
		if found {
			none = 0
		} else if none++; none == 2 {
			return true
		}
		if time.Now().After(end) {
			return false
		}
		if found {
			time.Sleep(wait)
			wait = min(2*wait, 50*time.Millisecond)
		}
	}
}

// maxEnviron limits how many bytes FindByEnv reads from a process's environment.
const maxEnviron = 256 << 10

// FindByEnv yields the live processes whose /proc/PID/environ contains any of the given NAME=VALUE entries. It cannot find
// processes that have replaced their environment, or processes that the caller may not inspect.
//
// A process has no environment while it is in execve. This usually lasts microseconds, but longer if the process waits for CPU or
// disk. FindByEnv first yields all other matches, and then checks such a process again until the timeout expires.
func FindByEnv(timeout time.Duration, want ...string) iter.Seq[int] {
	return func(yield func(int) bool) {
		buf := make([]byte, maxEnviron)
		self := os.Getpid()
		pending := numericEntries("/proc")
		for end, wait := time.Now().Add(timeout), 100*time.Microsecond; ; wait *= 2 {
			again := pending[:0]
			for _, pid := range pending {
				if pid == self {
					continue
				}
				has, sure := environHas(pid, want, buf)
				if !sure {
					again = append(again, pid)
				} else if has {
					if s, err := ReadStat(pid); err == nil && !s.Dead() && !yield(pid) {
						return
					}
				}
			}
			if pending = again; len(pending) == 0 || time.Now().After(end) {
				return
			}
			time.Sleep(wait)
		}
	}
}

// environHas reports whether a process's environment contains any of the given entries. The second result is false if the answer
// is not known yet and the caller should try again.
func environHas(pid int, want []string, buf []byte) (has, sure bool) {
	fd, err := unix.Open("/proc/"+strconv.Itoa(pid)+"/environ", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	if err != nil {
		return false, true
	}
	defer unix.Close(fd)
	n := 0
	for n < len(buf) {
		k, err := unix.Read(fd, buf[n:])
		if err != nil || k <= 0 {
			break
		}
		n += k
	}
	if n == 0 { // the process is in execve, or its environment is really empty
		s, err := ReadStat(pid)
		return false, err != nil || !s.hasEnviron
	}
	for rest := buf[:n]; len(rest) > 0; {
		var entry []byte
		entry, rest, _ = bytes.Cut(rest, []byte{0})
		if slices.ContainsFunc(want, func(w string) bool { return w == string(entry) }) {
			return true, true
		}
	}
	return false, true
}

// The supervisor sets these environment variables in the processes of a container. A manifest cannot override them.
const (
	EnvPodUID = "MUSTER_POD_UID"
	EnvPodDir = "MUSTER_POD_DIR"
	// EnvSandbox is used to find a pod's processes in containers that run from an image. EnvPodDir cannot be used there, because
	// it has the same value in all such containers.
	EnvSandbox = "MUSTER_SANDBOX"
)

// KillPod kills all processes of a pod. It recognizes them by the environment variables EnvPodDir and EnvSandbox. It returns
// false if the time limit passes or ctx is done before all the processes are gone.
func KillPod(ctx context.Context, pod PodRecord, limit time.Duration) bool {
	return killUntilNone(limit, func() iter.Seq[int] {
		if ctx.Err() != nil {
			return func(func(int) bool) {} // stop searching
		}
		return FindByEnv(limit/10, EnvPodDir+"="+pod.WorkDir, EnvSandbox+"="+pod.WorkDir)
	}) && ctx.Err() == nil
}
