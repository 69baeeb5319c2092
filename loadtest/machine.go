package loadtest

import (
	"bytes"
	"fmt"
	"os"
	"runtime"
	"strconv"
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

// processorTimeOf is what another process has used so far, to 10 ms.
func processorTimeOf(pid int) (time.Duration, error) {
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if err != nil {
		return 0, err
	}
	_, rest, _ := strings.Cut(string(b), ") ")
	fields := strings.Fields(rest) // from the third on: utime and stime are the 14th and the 15th
	if len(fields) < 13 {
		return 0, fmt.Errorf("/proc/%d/stat has %d fields", pid, len(fields)+2)
	}
	var ticks int64
	for _, f := range fields[11:13] {
		n, err := strconv.ParseInt(f, 10, 64)
		if err != nil {
			return 0, fmt.Errorf("/proc/%d/stat: %w", pid, err)
		}
		ticks += n
	}
	return time.Duration(ticks) * time.Second / ticksPerSecond, nil
}

// ticksPerSecond is the kernel's USER_HZ, which is 100 on every architecture that muster runs on.
const ticksPerSecond = 100

// procMemory is the resident memory of a process and its anonymous part, in bytes.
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
	kib := func(key string) int64 {
		_, rest, _ := bytes.Cut(b, []byte("\n"+key+":"))
		fields := bytes.Fields(rest[:min(len(rest), 32)])
		if len(fields) == 0 {
			return 0
		}
		n, err := strconv.ParseInt(string(fields[0]), 10, 64)
		if err != nil {
			return 0
		}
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

// trackUtilization returns a function that computes the utilization of the allowed CPUs since this call, from 0 to 1. It includes
// all processes.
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
func loadAverage() float64 {
	b, err := os.ReadFile("/proc/loadavg")
	if err != nil {
		return 0
	}
	first, _, _ := strings.Cut(string(b), " ")
	f, err := strconv.ParseFloat(first, 64)
	if err != nil {
		return 0
	}
	return f
}
