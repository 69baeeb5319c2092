package loadtest

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"strings"
	"time"

	"golang.org/x/sys/unix"
)

// selfCPUTime returns the user and system time of this process.
func selfCPUTime() time.Duration {
	var u unix.Rusage
	if unix.Getrusage(unix.RUSAGE_SELF, &u) != nil {
		return 0
	}
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}

// processCPUTime returns the CPU time of a process, including exited threads, with nanosecond resolution.
func processCPUTime(pid int) (time.Duration, error) {
	const scheduled = 2 // the kernel's CPUCLOCK_SCHED, which counts user and system time
	var t unix.Timespec
	if err := unix.ClockGettime(int32(^pid<<3|scheduled), &t); err != nil {
		return 0, fmt.Errorf("read the CPU time of process %d: %w", pid, err)
	}
	return time.Duration(t.Nano()), nil
}

// cpuBusyTime returns the non-idle time of a CPU since boot.
func cpuBusyTime(cpu int) (time.Duration, error) {
	b, err := os.ReadFile("/proc/stat")
	if err != nil {
		return 0, err
	}
	return parseBusyTime(string(b), cpu)
}

func parseBusyTime(stat string, cpu int) (time.Duration, error) {
	_, fields, _ := strings.Cut(stat, fmt.Sprintf("\ncpu%d ", cpu))
	var user, nice, system, idle, iowait, irq, softirq, steal int64
	if _, err := fmt.Sscan(fields, &user, &nice, &system, &idle, &iowait, &irq, &softirq, &steal); err != nil {
		return 0, fmt.Errorf("read cpu%d in /proc/stat: %w", cpu, err)
	}
	return time.Duration(user+nice+system+irq+softirq+steal) * (time.Second / ticksPerSecond), nil
}

// ticksPerSecond is the kernel's USER_HZ, which is 100 on every architecture that muster runs on.
const ticksPerSecond = 100

// procMemory is the memory usage of a process, in bytes. rss is the resident memory, and anon is the part of rss that is not
// backed by files.
type procMemory struct{ rss, anon int64 }

// selfMemory returns the memory usage of this process.
func selfMemory() (rss, anon int64) {
	m, _ := memoryOf(os.Getpid()) // a process can always read its own status
	return m.rss, m.anon
}

func memoryOf(pid int) (procMemory, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/status", pid))
	if err != nil {
		return procMemory{}, err
	}
	kib := func(key string) (n int64) {
		_, rest, _ := bytes.Cut(b, []byte("\n"+key+":"))
		_, _ = fmt.Fscan(bytes.NewReader(rest), &n) // n stays 0 for a zombie, whose status has no memory fields
		return n << 10
	}
	return procMemory{kib("VmRSS"), kib("RssAnon")}, nil
}

// Machine describes the machine that ran a test.
type Machine struct {
	CPU         string `json:"cpu"`
	CPUs        int    `json:"cpus"`
	MemoryBytes int64  `json:"memory_bytes"`
	Kernel      string `json:"kernel"`
	Arch        string `json:"arch"`
	Go          string `json:"go"`
	// LoadBefore and LoadAfter are the one-minute load averages at the start and end of the test. Unexpectedly high values
	// indicate that other programs were running.
	LoadBefore float64 `json:"load_before"`
	LoadAfter  float64 `json:"load_after"`
}

// thisMachine describes the local machine. The caller sets LoadAfter.
func thisMachine() Machine {
	m := Machine{CPU: "unknown", CPUs: runtime.NumCPU(), Arch: runtime.GOARCH, Go: runtime.Version(), LoadBefore: loadAverage()}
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

// trackUtilization starts to measure the CPUs that this process may use. The returned function reports how busy these CPUs have
// been since the start, from 0 to 1. The value includes the work of other processes.
func trackUtilization() (busy func() (float64, error), err error) {
	cpus, err := allowedCPUs()
	if err != nil {
		return nil, err
	}
	used := func() (sum time.Duration, err error) {
		for _, c := range cpus {
			one, err := cpuBusyTime(c)
			if err != nil {
				return 0, err
			}
			sum += one
		}
		return sum, nil
	}
	before, err := used()
	began := time.Now()
	return func() (float64, error) {
		after, err := used()
		return min(1, float64(after-before)/float64(time.Since(began))/float64(len(cpus))), err
	}, err
}

// loadAverage returns the one-minute load average, or 0 if it is unknown.
func loadAverage() (load float64) {
	b, _ := os.ReadFile("/proc/loadavg")
	_, _ = fmt.Sscan(string(b), &load)
	return load
}
