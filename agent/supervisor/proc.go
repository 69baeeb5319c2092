package supervisor

import (
	"bytes"
	"context"
	"iter"
	"math"
	"os"
	"slices"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/proc"
)

// CloseInheritedOnExec marks all file descriptors above stderr close-on-exec, so that inherited
// descriptors do not leak to child processes. Call it before starting any child.
func CloseInheritedOnExec() {
	if unix.CloseRange(3, math.MaxInt32, unix.CLOSE_RANGE_CLOEXEC) == nil { // since Linux 5.11
		return
	}
	for _, fd := range proc.Numbered("/proc/self/fd") {
		if fd > 2 {
			unix.CloseOnExec(fd)
		}
	}
}

// descendants searches the given list of processes. It returns the PIDs of the live processes that
// are in the set named marked, or that descend from a process in that set. It also adds these
// descendants to the set.
func descendants(all []proc.Stat, marked map[int]bool) (pids []int) {
	for grown := true; grown; {
		grown = false
		for _, s := range all {
			if marked[s.PPID] && !marked[s.PID] {
				marked[s.PID] = true
				grown = true
			}
		}
	}
	for _, s := range all {
		if marked[s.PID] && s.PID != os.Getpid() && !s.Dead() {
			pids = append(pids, s.PID)
		}
	}
	return pids
}

// killUntilNone repeatedly calls the function find, and kills the processes that find returns. It
// reports whether all were gone within the time limit. It requires two empty results in a row,
// because a single call can miss a process that is forking.
func killUntilNone(limit time.Duration, find func() iter.Seq[int]) bool {
	end := time.Now().Add(limit)
	wait := time.Millisecond
	none := 0
	for {
		found := false
		for pid := range find() {
			found = true
			unix.Kill(pid, unix.SIGKILL)
		}
		if found {
			none = 0
		} else {
			none++
			if none == 2 {
				return true
			}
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

// maxEnviron limits how many bytes findByEnv reads from a process's environment.
const maxEnviron = 256 << 10

// findByEnv yields the live processes among pids whose /proc/PID/environ contains any of the given
// NAME=VALUE entries. It cannot find processes that have replaced their environment, or processes
// that the caller may not inspect.
//
// A process has no environment while it is in execve. This usually lasts microseconds, but longer
// if the process waits for CPU or disk. findByEnv first yields all other matches, and then checks
// such a process again until the timeout expires.
func findByEnv(pids []int, timeout time.Duration, want ...string) iter.Seq[int] {
	return func(yield func(int) bool) {
		buf := make([]byte, maxEnviron)
		self := os.Getpid()
		pending := slices.Clone(pids)
		end := time.Now().Add(timeout)
		for wait := 100 * time.Microsecond; ; wait *= 2 {
			again := pending[:0]
			for _, pid := range pending {
				if pid == self {
					continue
				}
				has, sure := environHas(pid, want, buf)
				if !sure {
					again = append(again, pid)
				} else if has {
					if s, err := proc.ReadStat(pid); err == nil && !s.Dead() && !yield(pid) {
						return
					}
				}
			}
			pending = again
			if len(pending) == 0 || time.Now().After(end) {
				return
			}
			time.Sleep(wait)
		}
	}
}

// environHas reports whether a process's environment contains any of the given entries. The second
// result is false if the answer is not known yet and the caller should try again.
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
	// An empty file has two possible causes: the process is in execve, or its environment is really
	// empty.
	if n == 0 {
		s, err := proc.ReadStat(pid)
		return false, err != nil || !s.HasEnviron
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

// The supervisor sets these environment variables in the processes of a container. A manifest
// cannot override them.
const (
	EnvPodUID = "MUSTER_POD_UID"
	EnvPodDir = "MUSTER_POD_DIR"
	// EnvSandbox is used to find a pod's processes in containers that run from an image. EnvPodDir
	// cannot be used there, because it has the same value in all such containers.
	EnvSandbox = "MUSTER_SANDBOX"
)

// KillPod kills all processes of a pod. It recognizes them by the environment variables EnvPodDir
// and EnvSandbox. It returns false if the time limit passes or ctx is done before all the processes
// are gone.
func KillPod(ctx context.Context, pod PodRecord, limit time.Duration) bool {
	return killUntilNone(limit, func() iter.Seq[int] {
		if ctx.Err() != nil {
			return func(func(int) bool) {} // stop searching
		}
		return findByEnv(proc.PIDs(), limit/10, EnvPodDir+"="+pod.WorkDir, EnvSandbox+"="+pod.WorkDir)
	}) && ctx.Err() == nil
}
