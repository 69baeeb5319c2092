// Package cgroup creates cgroups for pods and containers, sets their limits, reads their usage, and
// kills their processes. It supports cgroup v1, v2 and hybrid machines.
//
// A [Manager] owns one agent's root cgroup, by default /muster/HASH. HASH is derived from the
// agent's data directory, so several agents can share a machine. Each pod has the [Group]
// /muster/HASH/UID-EPOCH, with one child per container. Processes must go into the containers'
// groups, because cgroup v2 allows them only in leaves. agent/supervisor puts them there.
//
// The library opencontainers/cgroups writes the limits and lists the processes.
// docs/design/decisions/0001-libraries.md explains why the rest is muster's own code.
// agent/supervisor must not import this package, because the supervisor's binary must stay small.
package cgroup

import (
	"cmp"
	"errors"
	"fmt"
	"hash/fnv"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/proc"
)

var (
	// ErrUnavailable means that the machine lacks a controller, or that this user may not use it.
	ErrUnavailable = errors.New("not available")
	// ErrBusy means that a group still had processes when a timeout expired.
	ErrBusy = errors.New("still present")
)

// The controllers that muster uses. In cgroup v2, every group has the features of cpuacct and
// freezer built in.
const (
	CPU     = "cpu"
	CPUAcct = "cpuacct"
	Memory  = "memory"
	PIDs    = "pids"
	Freezer = "freezer"
)

var controllers = []string{CPU, CPUAcct, Memory, PIDs, Freezer}

// DefaultParent is the cgroup in which each agent on a machine creates its own root cgroup.
const DefaultParent = "/muster"

// Config selects the location of an agent's cgroups.
type Config struct {
	// DataDir is the absolute path of the agent's data directory. The agent's root cgroup is named
	// after a hash of this path.
	DataDir string
	// Parent is the cgroup in which the agent's root cgroup is created. The path starts with a
	// slash, but is relative to the cgroup mount points. The default is DefaultParent. A non-root
	// agent needs a cgroup that is delegated to its user.
	Parent string
	// Mountinfo is the path of the mount table. The default is /proc/self/mountinfo.
	Mountinfo string
}

// Controller describes the availability of one cgroup controller.
type Controller struct {
	Name string
	// Version is the cgroup version, or 0 if the controller is unavailable.
	Version int
	// Reason explains why the controller is unavailable.
	Reason string
}

// Manager manages the cgroups of one agent. It is safe for concurrent use.
type Manager struct {
	root   Group
	parent Group
	found  []Controller
	// v1 maps each cgroup v1 controller to its mount point. v2 is the mount point of cgroup v2.
	// parentPath is Config.Parent.
	v1             map[string]string
	v2, parentPath string
}

// New detects the mounted cgroup hierarchies, and creates the agent's root cgroup in each writable
// hierarchy. It succeeds even if cgroups are unavailable. In that case, the methods Available and
// MakePod return ErrUnavailable.
func New(cfg Config) (*Manager, error) {
	if !filepath.IsAbs(cfg.DataDir) {
		return nil, fmt.Errorf("data directory %q of cgroups is not an absolute path", cfg.DataDir)
	}
	cfg.Parent = cmp.Or(cfg.Parent, DefaultParent)
	if !filepath.IsAbs(cfg.Parent) || filepath.Clean(cfg.Parent) != cfg.Parent || cfg.Parent == "/" {
		return nil, fmt.Errorf("parent %q of cgroups is not a clean absolute path below /", cfg.Parent)
	}
	mounts, err := proc.ReadMounts(cmp.Or(cfg.Mountinfo, proc.Mountinfo))
	if err != nil {
		return nil, fmt.Errorf("read mount table: %w", err)
	}
	hash := fnv.New64a()
	hash.Write([]byte(filepath.Clean(cfg.DataDir)))
	root := filepath.Join(cfg.Parent, fmt.Sprintf("%016x", hash.Sum64()))
	v1, v2 := hierarchies(mounts)

	m := &Manager{root: Group{Dirs: map[string]string{}}, parent: Group{Dirs: map[string]string{}}, v1: v1, v2: v2, parentPath: cfg.Parent}
	usableV2, reasonsV2 := makeRootV2(v2, root)
	if usableV2 != nil {
		m.root.Unified = filepath.Join(v2, root)
		m.parent.Unified = filepath.Join(v2, cfg.Parent)
	}
	for _, name := range controllers {
		c := Controller{Name: name}
		switch mount := v1[name]; {
		case mount != "" && !m.hasV2Builtin(name):
			if err := makeRoot(mount, root); err != nil {
				c.Reason = unavailableReason(name, mount, err)
				break
			}
			c.Version = 1
			m.root.Dirs[name], m.parent.Dirs[name] = filepath.Join(mount, root), filepath.Join(mount, cfg.Parent)
		case slices.Contains(usableV2, name):
			c.Version = 2
			m.root.Dirs[name], m.parent.Dirs[name] = m.root.Unified, m.parent.Unified
		case v2 == "":
			c.Reason = "no " + name + " cgroups are mounted"
		case reasonsV2[name] != "":
			c.Reason = reasonsV2[name]
		default:
			c.Reason = fmt.Sprintf("%s does not offer the controller %s", v2, name)
		}
		m.found = append(m.found, c)
	}
	return m, nil
}

// builtinV2Files maps cgroup v1 controllers to the v2 files that provide the same feature. On a
// machine with both versions, the v2 files are preferred. Using the v1 controller would need
// another cgroup per pod, which slows down the pod's start.
var builtinV2Files = map[string]string{CPUAcct: "cpu.stat", Freezer: "cgroup.freeze"}

// hasV2Builtin reports whether cgroup v2 can replace the named v1 controller on this machine. See
// builtinV2Files.
func (m *Manager) hasV2Builtin(name string) bool {
	file := builtinV2Files[name]
	if file == "" || m.root.Unified == "" {
		return false
	}
	_, err := os.Stat(filepath.Join(m.root.Unified, file))
	return err == nil
}

// hierarchies returns the mount point of each v1 controller and of the v2 hierarchy. If a hierarchy
// is mounted several times, its last mount under /sys/fs/cgroup is used. If it has no mount there,
// its last mount elsewhere is used.
func hierarchies(mounts []proc.Mount) (v1 map[string]string, v2 string) {
	const usual = "/sys/fs/cgroup"
	better := func(old, point string) string {
		if strings.HasPrefix(old, usual) && !strings.HasPrefix(point, usual) {
			return old
		}
		return point
	}
	v1 = map[string]string{}
	for _, m := range mounts {
		switch m.Type {
		case "cgroup2":
			v2 = better(v2, m.Point)
		case "cgroup":
			for _, option := range m.Options {
				if slices.Contains(controllers, option) {
					v1[option] = better(v1[option], m.Point)
				}
			}
		}
	}
	return v1, v2
}

// makeRoot creates the agent's root cgroup and its parents. It retries, because another agent may
// concurrently remove the empty parent.
func makeRoot(mount, root string) (err error) {
	if _, err := os.Stat(mount); err != nil {
		return err
	}
	for range 10 {
		if err = os.MkdirAll(filepath.Join(mount, root), 0o755); !errors.Is(err, fs.ErrNotExist) {
			break
		}
	}
	return err
}

// makeRootV2 creates the agent's root cgroup in the v2 hierarchy, and enables the controllers in
// that cgroup and its ancestors.
// It returns the usable controllers, or nil if the cgroup cannot be created.
func makeRootV2(mount, root string) (usable []string, reasons map[string]string) {
	reasons = map[string]string{}
	if mount == "" {
		return nil, reasons
	}
	offered, err := os.ReadFile(filepath.Join(mount, "cgroup.controllers"))
	if err == nil {
		err = makeRoot(mount, root)
	}
	if err != nil {
		for _, name := range controllers {
			reasons[name] = unavailableReason(name, mount, err)
		}
		return nil, reasons
	}
	usable = []string{CPUAcct, Freezer}
next:
	for _, name := range []string{CPU, Memory, PIDs} {
		if !slices.Contains(strings.Fields(string(offered)), name) {
			continue
		}
		dir := mount
		for _, step := range append(strings.Split(root[1:], "/"), "") {
			if err := write(dir, "cgroup.subtree_control", "+"+name); err != nil {
				reasons[name] = unavailableReason(name, dir, err)
				continue next
			}
			dir = filepath.Join(dir, step)
		}
		usable = append(usable, name)
	}
	return usable, reasons
}

// unavailableReason explains to the user why a controller cannot be used in dir.
func unavailableReason(name, dir string, err error) string {
	switch {
	case errors.Is(err, unix.EROFS):
		return fmt.Sprintf("%s for %s is read-only", dir, name)
	case errors.Is(err, fs.ErrPermission):
		return fmt.Sprintf("%s for %s is not delegated to user %d", dir, name, os.Geteuid())
	case errors.Is(err, unix.EBUSY):
		return fmt.Sprintf("%s contains processes, so %s cannot be enabled for its children", dir, name)
	}
	return fmt.Sprintf("%s for %s: %v", dir, name, err)
}

// Controllers returns the availability of cpu, cpuacct, memory, pids and freezer.
func (m *Manager) Controllers() []Controller { return slices.Clone(m.found) }

// Available returns nil if the controller can be used. Otherwise it returns ErrUnavailable with the
// reason.
func (m *Manager) Available(controller string) error {
	for _, c := range m.found {
		if c.Name == controller && c.Version == 0 {
			return fmt.Errorf("cgroups: %w: %s", ErrUnavailable, c.Reason)
		}
	}
	return nil
}

// Usable reports whether the manager can create groups in at least one hierarchy.
func (m *Manager) Usable() bool { return len(m.root.uniqueDirs()) > 0 }

// PodName returns the name of a pod's group.
func PodName(uid string, epoch int64) string { return uid + "-" + strconv.FormatInt(epoch, 10) }

// Pod returns the group of a pod. The name must be a result of PodName. The group need not exist.
func (m *Manager) Pod(name string) Group { return m.root.Child(name) }

// MakePod creates a pod's group if necessary and sets its limits. It fails with ErrUnavailable if
// cgroups or a required controller are unavailable. A newly created group is removed on failure.
func (m *Manager) MakePod(name string, limits Limits) (Group, error) {
	if !m.Usable() {
		return Group{}, fmt.Errorf("create cgroup %s: %w", name, m.Available(Freezer))
	}
	g, err := m.root.MakeChild(name, limits)
	if err != nil {
		return Group{}, err
	}
	for c, dir := range g.Dirs {
		if dir != g.Unified || c == CPUAcct || c == Freezer {
			continue
		}
		if err := write(dir, "cgroup.subtree_control", "+"+c); err != nil {
			return Group{}, errors.Join(fmt.Errorf("create cgroup %s: %w", name, err), g.Remove(0))
		}
	}
	return g, nil
}

// List returns the sorted names of all pod groups, including those left by an earlier agent.
func (m *Manager) List() ([]string, error) {
	names := map[string]bool{}
	for _, dir := range m.root.uniqueDirs() {
		children, err := childNames(dir)
		if err != nil {
			return nil, fmt.Errorf("list cgroups: %w", err)
		}
		for _, name := range children {
			names[name] = true
		}
	}
	return slices.Sorted(maps.Keys(names)), nil
}

// Sweep removes each pod group for which wanted(name) is false. It kills the group's processes
// first. The timeout applies separately to each kill and each removal. Sweep continues after an
// error.
func (m *Manager) Sweep(wanted func(name string) bool, timeout time.Duration) (removed []string, err error) {
	names, err := m.List()
	if err != nil {
		return nil, err
	}
	var errs []error
	for _, name := range names {
		if wanted(name) {
			continue
		}
		g := m.Pod(name)
		if err := errors.Join(g.Kill(timeout), g.Remove(timeout)); err != nil {
			errs = append(errs, err)
			continue
		}
		removed = append(removed, name)
	}
	return removed, errors.Join(errs...)
}

// Close removes the agent's root cgroup and its parent if they are empty. The Manager must not be
// used afterwards.
func (m *Manager) Close() {
	for _, dir := range append(m.root.uniqueDirs(), m.parent.uniqueDirs()...) {
		unix.Rmdir(dir) //nolint:errcheck // fails if the group is not empty
	}
}

// childNames returns the names of a group's children, or nil if the group does not exist.
func childNames(dir string) (names []string, err error) {
	entries, err := os.ReadDir(dir)
	if err != nil && !isGone(err) {
		return nil, err
	}
	for _, e := range entries {
		if e.IsDir() {
			names = append(names, e.Name())
		}
	}
	return names, nil
}

// isGone reports whether err means that the group was removed. This includes ENODEV, which the
// kernel returns while it removes a group.
func isGone(err error) bool { return errors.Is(err, fs.ErrNotExist) || errors.Is(err, unix.ENODEV) }

// write writes a cgroup file with plain system calls. Package os would try to register the
// file with Go's poller, which would double the cost.
func write(dir, file, value string) error {
	path := dir + "/" + file
	fd, err := proc.Open(path, unix.O_WRONLY|unix.O_TRUNC)
	if err != nil {
		return err
	}
	_, err = unix.Write(fd, []byte(value))
	if err = errors.Join(err, unix.Close(fd)); err != nil {
		return fmt.Errorf("write %q to %s: %w", value, path, err)
	}
	return nil
}

// maxFile limits the size of a cgroup file, in bytes. Reading a larger file fails. The largest,
// memory.stat, has about 3 KiB.
const maxFile = 64 << 10
