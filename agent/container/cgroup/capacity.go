package cgroup

import (
	"math"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/proc"
)

const unlimited = math.MaxInt64

// Capacity returns how many bytes of memory, and how many processes and threads, the agent and its
// pods can use. These are normally the values of the machine. If a cgroup that contains the agent
// or its pods has a lower limit, Capacity returns that limit.
func (m *Manager) Capacity() (memoryBytes, pids int64) {
	var info unix.Sysinfo_t
	_ = unix.Sysinfo(&info) // fails only for an invalid pointer
	memoryBytes = min(int64(info.Totalram)*int64(info.Unit), m.lowestLimit(Memory, "memory.max", ""),
		m.lowestLimit(Memory, "memory.stat", "hierarchical_memory_limit"))
	pids = min(readOr(unlimited, "/proc/sys/kernel", "pid_max", ""), readOr(unlimited, "/proc/sys/kernel", "threads-max", ""),
		m.lowestLimit(PIDs, "pids.max", ""))
	return memoryBytes, pids
}

// lowestLimit returns the lowest value of a controller's file in this process's cgroup, in
// Config.Parent, and in their ancestors.
func (m *Manager) lowestLimit(controller, file, key string) int64 {
	mount := m.v2
	own := ""
	for _, g := range proc.Cgroups() {
		if v1 := m.v1[controller]; v1 != "" && slices.Contains(strings.Split(g.Controllers, ","), controller) {
			mount, own = v1, g.Path
			break
		}
		if g.Controllers == "" {
			own = g.Path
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

// LimitPods sets the limits that all pods share, as Group.Limit does. It skips the limits whose
// controller is unavailable.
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
