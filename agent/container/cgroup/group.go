package cgroup

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/opencontainers/cgroups"
	"github.com/opencontainers/cgroups/fs"
	"github.com/opencontainers/cgroups/fs2"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/proc"
)

// Group is one cgroup across all hierarchies. It contains only paths, so the cgroup need not exist.
type Group struct {
	// Dirs maps each available cgroup controller to the group's directory. All cgroup v2
	// controllers map to Group.Unified.
	Dirs map[string]string
	// Unified is the group's directory in the v2 hierarchy, or empty if there is none.
	Unified string
}

// Limits are a group's resource settings. Zero means unlimited. The fields must match those of
// container.Limits.
type Limits struct {
	// MilliCPU is the CPU limit in thousandths of a core. It becomes a quota of at least 1 ms per
	// 100 ms.
	MilliCPU int64
	// CPURequest is the CPU request in thousandths of a core. It determines the group's CPU weight,
	// and defaults to MilliCPU. It is ignored if the cpu controller is unavailable.
	CPURequest int64
	// MemoryBytes is the memory limit. Setting it also disables swap.
	MemoryBytes int64
	// PIDs limits the number of processes and threads.
	PIDs int64
}

// Child returns the named child of g. The child's cgroup does not have to exist.
func (g Group) Child(name string) Group {
	child := Group{Dirs: make(map[string]string, len(g.Dirs))}
	for c, dir := range g.Dirs {
		child.Dirs[c] = filepath.Join(dir, name)
	}
	if g.Unified != "" {
		child.Unified = filepath.Join(g.Unified, name)
	}
	return child
}

// uniqueDirs returns the group's directories without duplicates.
func (g Group) uniqueDirs() (dirs []string) {
	for _, c := range controllers {
		if dir := g.Dirs[c]; dir != "" && !slices.Contains(dirs, dir) {
			dirs = append(dirs, dir)
		}
	}
	if g.Unified != "" && !slices.Contains(dirs, g.Unified) {
		dirs = append(dirs, g.Unified)
	}
	return dirs
}

// MakeChild creates the named child of g if necessary and sets its limits. A newly created child is
// removed on failure.
func (g Group) MakeChild(name string, limits Limits) (Group, error) {
	if name == "" || name == "." || name == ".." || strings.ContainsAny(name, "/\n\x00") || len(name) > 255 {
		return Group{}, fmt.Errorf("create cgroup %q: invalid name", name)
	}
	child := g.Child(name)
	var made []string
	err := func() error {
		all := child.uniqueDirs()
		for _, dir := range all {
			if err := os.Mkdir(dir, 0o755); err == nil {
				made = append(made, dir)
			} else if !errors.Is(err, os.ErrExist) {
				return err
			}
		}
		return child.limit(limits, len(made) == len(all))
	}()
	if err != nil {
		for _, dir := range made {
			err = errors.Join(err, unix.Rmdir(dir))
		}
		return Group{}, fmt.Errorf("create cgroup %s: %w", name, err)
	}
	return child, nil
}

// Shares converts a CPU request to v1 shares (2 to 262144), as Kubernetes does.
func Shares(milliCPU int64) int64 {
	return min(max(min(milliCPU, math.MaxInt64/1024)*1024/1000, 2), 262144)
}

// Weight converts v1 shares to a v2 weight (1 to 10000), as Kubernetes does.
func Weight(shares int64) int64 { return 1 + (shares-2)*9999/262142 }

const periodMicros = 100_000

// quota converts a CPU limit to the microseconds of CPU time allowed in every 100 ms.
func quota(milliCPU int64) int64 {
	return max(min(milliCPU, math.MaxInt64/periodMicros)*periodMicros/1000, 1000)
}

// Limit applies the limits in l to the group. A field that is zero removes the corresponding limit.
// Limit fails with ErrUnavailable if a nonzero limit needs a controller that is unavailable.
func (g Group) Limit(l Limits) error { return g.limit(l, false) }

// limit implements Limit. isNew means that the group was just created, so there are no old limits
// to remove.
func (g Group) limit(l Limits, isNew bool) error {
	for _, wanted := range []struct {
		controller, text string
		value            int64
	}{{CPU, "a CPU limit", l.MilliCPU}, {Memory, "a memory limit", l.MemoryBytes}, {PIDs, "a limit of processes", l.PIDs}} {
		if wanted.value < 0 {
			return fmt.Errorf("%s of %d is negative", wanted.text, wanted.value)
		}
		if wanted.value > 0 && g.Dirs[wanted.controller] == "" {
			return fmt.Errorf("%s needs the cgroup controller %s: %w", wanted.text, wanted.controller, ErrUnavailable)
		}
	}
	// A failure of one controller must not keep the others from getting their limits.
	return errors.Join(g.limitCPU(l, isNew), g.limitMemory(l.MemoryBytes, isNew), g.limitPIDs(l.PIDs, isNew))
}

// noLimit is the value that removes a limit in cgroups.Resources. There, the value 0 leaves the
// limit unchanged.
const noLimit = -1

// limitCPU sets the group's CPU weight and quota.
func (g Group) limitCPU(l Limits, isNew bool) error {
	// Set both the v1 shares and the v2 weight. With only the shares, the cgroups library would
	// compute the weight itself, and its result differs from that of the function Weight.
	shares := Shares(cmp.Or(l.CPURequest, l.MilliCPU))
	r := &cgroups.Resources{CpuShares: uint64(shares), CpuWeight: uint64(Weight(shares))}
	if l.MilliCPU > 0 {
		r.CpuPeriod = periodMicros
		r.CpuQuota = quota(l.MilliCPU)
	} else if !isNew {
		r.CpuPeriod = periodMicros
		r.CpuQuota = noLimit
	}
	return g.set(CPU, new(fs.CpuGroup).Set, r)
}

// limitMemory sets the group's memory limit, and disables swap for a group that has a limit.
func (g Group) limitMemory(bytes int64, isNew bool) error {
	dir := g.Dirs[Memory]
	nothingToChange := isNew && bytes == 0
	if dir == "" || nothingToChange {
		return nil
	}
	// MemorySwap limits the sum of memory and swap. If it equals Memory, no swap is left.
	r := &cgroups.Resources{Memory: cmp.Or(bytes, noLimit)}
	// The swap files do not exist if the kernel has no swap accounting. The cgroups library
	// tolerates missing swap files only with cgroup v2. So with v1, set the swap limit only if its
	// file exists.
	if dir == g.Unified || cgroups.PathExists(filepath.Join(dir, "memory.memsw.limit_in_bytes")) {
		r.MemorySwap = r.Memory
	}
	return g.set(Memory, new(fs.MemoryGroup).Set, r)
}

// limitPIDs sets the group's limit of processes and threads.
func (g Group) limitPIDs(pids int64, isNew bool) error {
	if isNew && pids == 0 {
		return nil
	}
	return g.set(PIDs, new(fs.PidsGroup).Set, &cgroups.Resources{PidsLimit: new(cmp.Or(pids, noLimit))})
}

// set writes the settings in r to the files of one controller. It does nothing if the controller is
// unavailable.
//
// The library's managers use one cgroup version for all controllers, but a hybrid machine can have
// controllers of both versions. So set chooses the version for each controller. setV1 is the
// library's function for the controller in cgroup v1.
func (g Group) set(controller string, setV1 func(dir string, r *cgroups.Resources) error, r *cgroups.Resources) error {
	dir := g.Dirs[controller]
	if dir == "" {
		return nil
	}
	if dir != g.Unified {
		return setV1(dir, r)
	}
	v2, err := fs2.NewManager(&cgroups.Cgroup{}, dir)
	if err != nil {
		return err
	}
	return v2.Set(r)
}

// Unlimit removes the CPU limits of the group and of the named children. If no names are given, it
// does this for all children.
// Use it when killing processes, because they need CPU time to exit.
func (g Group) Unlimit(children ...string) error {
	dir := g.Dirs[CPU]
	if dir == "" {
		return nil
	}
	file, none := "cpu.cfs_quota_us", "-1"
	if dir == g.Unified {
		file, none = "cpu.max", "max"
	}
	var err error
	if len(children) == 0 {
		children, err = childNames(dir)
	}
	for _, name := range append([]string{"."}, children...) {
		if limit, _ := proc.Read(filepath.Join(dir, name, file), make([]byte, 64), maxFile); strings.HasPrefix(string(limit), none) {
			// The group is already unlimited. Skip the write, which makes the kernel check every
			// cgroup on the machine.
			continue
		}
		if failed := write(filepath.Join(dir, name), file, none); !isGone(failed) {
			err = errors.Join(err, failed)
		}
	}
	return err
}

// Usage returns the cumulative CPU time and the working set of the group and its descendants. The
// working set is all memory except inactive file cache. A value is -1 if its controller is
// unavailable, and both are -1 after an error.
func (g Group) Usage() (cpu time.Duration, memoryBytes int64, err error) {
	cpu, memoryBytes = -1, -1
	var errs []error
	number := func(dir, file, key string) int64 {
		v, err := readInt(dir, file, key)
		errs = append(errs, err)
		return v
	}
	switch dir := g.Dirs[CPUAcct]; {
	case dir == "":
	case dir == g.Unified:
		cpu = time.Duration(number(dir, "cpu.stat", "usage_usec")) * time.Microsecond
	default:
		cpu = time.Duration(number(dir, "cpuacct.usage", ""))
	}
	switch dir := g.Dirs[Memory]; {
	case dir == "":
	case dir == g.Unified:
		memoryBytes = max(number(dir, "memory.current", "")-number(dir, "memory.stat", "inactive_file"), 0)
	default:
		memoryBytes = max(number(dir, "memory.usage_in_bytes", "")-number(dir, "memory.stat", "total_inactive_file"), 0)
	}
	if err := errors.Join(errs...); err != nil {
		return -1, -1, err
	}
	return cpu, memoryBytes, nil
}

// OOMFile returns the path of the file with the group's oom_kill counter, or "" if the memory
// controller is unavailable.
// With cgroup v1 the counter excludes the group's children.
func (g Group) OOMFile() string {
	switch dir := g.Dirs[Memory]; dir {
	case "":
		return ""
	case g.Unified:
		return filepath.Join(dir, "memory.events")
	default:
		return filepath.Join(dir, "memory.oom_control")
	}
}

// SetOOMGroup makes the kernel kill all processes of the group when it kills one for lack of
// memory. It does nothing with cgroup v1, and before Linux 4.19.
func (g Group) SetOOMGroup() error {
	if g.Unified == "" || g.Dirs[Memory] != g.Unified {
		return nil
	}
	if err := write(g.Unified, "memory.oom.group", "1"); !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return nil
}

// OOMKills returns the counter in OOMFile, or 0 if it is unavailable.
func (g Group) OOMKills() int64 {
	dir, file := filepath.Split(g.OOMFile())
	return readOr(0, dir, file, "oom_kill")
}

// RefusedForks returns how often a PID limit has prevented a new process or thread, or 0 if that is
// unknown. With cgroup v2 on Linux 6.11 and later, the kernel counts such an event in the group
// that has the limit, and in that group's ancestors.
// Otherwise the kernel counts it in the group of the process that tried to fork.
func (g Group) RefusedForks() int64 { return readOr(0, g.Dirs[PIDs], "pids.events", "max") }

// readOr is like readInt, but returns fallback if dir is empty or the file is missing. It also
// returns fallback if the value is not a number, such as "max".
func readOr(fallback int64, dir, file, key string) int64 {
	if n, err := readInt(dir, file, key); err == nil && dir != "" {
		return n
	}
	return fallback
}

// ProcsFiles returns the group's cgroup.procs file in each hierarchy. A process joins the group by
// writing "0" to all of them.
func (g Group) ProcsFiles() (files []string) {
	for _, dir := range g.uniqueDirs() {
		files = append(files, filepath.Join(dir, "cgroup.procs"))
	}
	return files
}

// readInt reads the integer that follows key in a cgroup file. If key is empty, the whole file is
// the integer.
func readInt(dir, file, key string) (int64, error) {
	var room [4096]byte
	path := dir + "/" + file
	text, err := proc.Read(path, room[:], maxFile)
	if err != nil {
		return -1, err
	}
	value := text
	found := key == ""
	for !found && len(text) > 0 {
		var line []byte
		line, text, _ = bytes.Cut(text, []byte("\n"))
		if len(line) > len(key) && line[len(key)] == ' ' && string(line[:len(key)]) == key {
			value = line[len(key)+1:]
			found = true
		}
	}
	if !found {
		return -1, fmt.Errorf("%s has no %s", path, key)
	}
	n, err := strconv.ParseInt(string(bytes.TrimSpace(value)), 10, 64)
	if err != nil {
		return -1, fmt.Errorf("%s: %w", path, err)
	}
	return n, nil
}
