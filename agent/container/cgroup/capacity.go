package cgroup

import (
	"math"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

const unlimited = math.MaxInt64

// Capacity returns the memory in bytes and the number of processes and threads that the agent and its pods can have. These are the
// machine's, unless a cgroup around the agent or around its pods has a lower limit.
func (m *Manager) Capacity() (memoryBytes, pids int64) {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // fails only for an invalid pointer
	memoryBytes = min(int64(info.Totalram)*int64(info.Unit), m.lowestLimit(Memory, "memory.max", ""),
		m.lowestLimit(Memory, "memory.stat", "hierarchical_memory_limit"))
	return memoryBytes, min(readOr(unlimited, "/proc/sys/kernel", "pid_max", ""), readOr(unlimited, "/proc/sys/kernel", "threads-max", ""),
		m.lowestLimit(PIDs, "pids.max", ""))
}

// lowestLimit returns the lowest value of a controller's file in this process's cgroup, in Config.Parent, and in their ancestors.
func (m *Manager) lowestLimit(controller, file, key string) int64 {
	text, _ := readFile("/proc/self/cgroup", nil) // the file is missing if the kernel has no cgroups
	mount, own := m.v2, ""
	for line := range strings.Lines(string(text)) {
		f := strings.SplitN(strings.TrimSpace(line), ":", 3) // hierarchy, v1 controllers, path
		if v1 := m.v1[controller]; len(f) == 3 && v1 != "" && slices.Contains(strings.Split(f[1], ","), controller) {
			mount, own = v1, f[2]
			break
		}
		if len(f) == 3 && f[1] == "" {
			own = f[2]
		}
	}
	lowest := readOr(unlimited, mount, file, key)
	for _, path := range []string{own, m.parentPath} {
		for path = filepath.Join("/", path); path != "/"; path = filepath.Dir(path) {
			lowest = min(lowest, readOr(unlimited, mount+path, file, key))
		}
	}
	return lowest
}

// LimitPods sets the limits that all pods share, as Group.Limit does. It skips the limits whose controller is unavailable.
func (m *Manager) LimitPods(l Limits) error { return m.root.Limit(m.Enforceable(l)) }

// Enforceable returns a copy of l in which a limit is zero if its controller is unavailable.
func (m *Manager) Enforceable(l Limits) Limits {
	for controller, value := range map[string]*int64{CPU: &l.MilliCPU, Memory: &l.MemoryBytes, PIDs: &l.PIDs} {
		if m.Available(controller) != nil {
			*value = 0
		}
	}
	return l
}
