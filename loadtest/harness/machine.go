package harness

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// SelfCPUTime returns the user and system time of this process.
func SelfCPUTime() time.Duration {
	var u unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// Usage is the total CPU time and the current memory of a process. Unknown values are negative.
type Usage struct {
	// CPU includes exited threads.
	CPU time.Duration
	// RSS is the resident memory in bytes, and Anon is the part of RSS that is not backed by files.
	RSS, Anon int64
}

// CPUSince returns the CPU time used since an earlier reading, or -1 if it is unknown.
func (u Usage) CPUSince(before Usage) time.Duration {
	if u.CPU < 0 || before.CPU < 0 {
		return -1
	}
	return u.CPU - before.CPU
}

// ProcessUsage reads the usage of a process from the kernel. The CPU time has nanosecond
// resolution.
func ProcessUsage(pid int) (Usage, error) {
	const scheduled = 2 // the kernel's CPUCLOCK_SCHED, which counts user and system time
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|scheduled), &t); err != nil {
		return Usage{}, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	kib := func(key string) (n int64) {
		_, rest, _ := bytes.Cut(b, []byte("\n"+key+":"))
		_, _ = fmt.Fscan(bytes.NewReader(rest), &n) // n stays 0 for a zombie, whose status has no memory fields
		return n << 10
	}
	return Usage{time.Duration(t.Nano()), kib("VmRSS"), kib("RssAnon")}, err
}

// Machine describes the machine that ran a test.
type Machine struct {
	CPU         string `json:"cpu"`
	CPUs        int    `json:"cpus"`
	MemoryBytes int64  `json:"memory_bytes"`
	Kernel      string `json:"kernel"`
	Arch        string `json:"arch"`
	Go          string `json:"go"`
	// LoadBefore and LoadAfter are the one-minute load averages at the start and end of the test.
	// Unexpectedly high values indicate that other programs were running.
	LoadBefore float64 `json:"load_before"`
	LoadAfter  float64 `json:"load_after"`
}

// ThisMachine describes the local machine. The caller sets LoadAfter.
func ThisMachine() Machine {
	m := Machine{CPU: "unknown", CPUs: runtime.NumCPU(), Arch: runtime.GOARCH, Go: runtime.Version(), LoadBefore: LoadAverage()}
	if b, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		for line := range strings.Lines(string(b)) {
			if name, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(name) == "model name" {
				m.CPU = strings.TrimSpace(value)
				break
			}
		}
	}
	var uts unix.Utsname
	if unix.Uname(&uts) == nil {
		m.Kernel = unix.ByteSliceToString(uts.Release[:])
	}
	var info unix.Sysinfo_t
	if unix.Sysinfo(&info) == nil {
		m.MemoryBytes = int64(info.Totalram) * int64(info.Unit)
	}
	return m
}

// LoadAverage returns the one-minute load average, or 0 if it is unknown.
func LoadAverage() (load float64) {
	b, _ := os.ReadFile("/proc/loadavg")
	_, _ = fmt.Sscan(string(b), &load)
	return load
}

// AllowedCPUs returns the CPUs that a process may run on. The ID 0 means the caller.
func AllowedCPUs(pid int) ([]int, error) {
	var set unix.CPUSet
	if err := unix.SchedGetaffinity(pid, &set); err != nil {
		return nil, fmt.Errorf("get CPU affinity: %w", err)
	}
	var cpus []int
	for i := range len(set) * 64 {
		if set.IsSet(i) {
			cpus = append(cpus, i)
		}
	}
	return cpus, nil
}

// SplitCPUs divides the CPUs that this process may run on. The last n CPUs are for the measured
// process, and the others are for the rest of the test. If n is 0, both lists are empty, which
// disables pinning. The list "measured" may be empty, but is never nil.
func SplitCPUs(n int) (measured, others []int, err error) {
	cpus, err := AllowedCPUs(0)
	switch {
	case err != nil || n == 0:
		return []int{}, nil, err
	case n < 0 || n > len(cpus):
		return []int{}, nil, fmt.Errorf("cores %d: must be 0 to %d, the number of available CPUs", n, len(cpus))
	}
	return cpus[len(cpus)-n:], cpus[:len(cpus)-n], nil
}
