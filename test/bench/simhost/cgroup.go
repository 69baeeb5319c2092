package simhost

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/proc"
)

// cgroupPrefix is the name prefix of a host's cgroup. It is followed by the PID of the process that
// created the host.
const cgroupPrefix = "muster-host-"

// hierarchy is a mounted cgroup hierarchy.
type hierarchy struct {
	// mount is the path of the mount point.
	mount string
	// own is the directory of this process's cgroup. It is empty if that cgroup is not visible
	// under the mount point.
	own string
	// options lists the controllers of a v1 hierarchy. It is empty for v2.
	options string
}

// hierarchies lists the mounted cgroup hierarchies.
func hierarchies() (found []hierarchy, err error) {
	mounts, err := proc.ReadMounts(proc.Mountinfo)
	for _, g := range proc.Cgroups() {
		h := hierarchy{options: g.Controllers}
		for _, m := range mounts {
			if !h.matches(m) {
				continue
			}
			h.mount, h.own = m.Point, ""
			if below, ok := strings.CutPrefix(g.Path, strings.TrimSuffix(m.Root, "/")); ok {
				h.own = filepath.Join(h.mount, below)
			}
		}
		if h.mount != "" {
			found = append(found, h)
		}
	}
	return found, err
}

// matches reports whether a mount belongs to h.
func (h hierarchy) matches(m proc.Mount) bool {
	if h.options == "" {
		return m.Type == "cgroup2"
	}
	missing := func(option string) bool { return !slices.Contains(m.Options, option) }
	return m.Type == "cgroup" && !slices.ContainsFunc(strings.Split(h.options, ","), missing)
}

// cgroups lists the cgroups of a host, one per hierarchy.
type cgroups []hostCgroup

type hostCgroup struct {
	hierarchy
	dir string
}

// Cgroups returns the directories of a running host's cgroups, one per hierarchy. The host sees
// them as its root cgroups. The result is empty if this process is not allowed to create cgroups.
func (n *Net) Cgroups(name string) (dirs []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	for _, g := range n.host(name).groups {
		dirs = append(dirs, g.dir)
	}
	return dirs
}

// createCgroups creates a host's cgroups as children of this process's cgroups.
func createCgroups(name string) (all cgroups, err error) {
	found, err := hierarchies()
	if err != nil {
		return nil, err
	}
	for _, h := range found {
		if h.own == "" {
			continue
		}
		g := hostCgroup{h, filepath.Join(h.own, name)}
		if err := os.Mkdir(g.dir, 0o755); err != nil {
			return nil, errors.Join(err, all.remove())
		}
		all = append(all, g)
		for _, file := range []string{"cpuset.cpus", "cpuset.mems"} { // a v1 cpuset rejects processes until both files are written
			b, err := os.ReadFile(filepath.Join(h.own, file))
			if err != nil || h.options == "" {
				continue
			}
			if err := os.WriteFile(filepath.Join(g.dir, file), b, 0); err != nil {
				return nil, errors.Join(err, all.remove())
			}
		}
	}
	return all, nil
}

// join configures cmd to start in these cgroups, with a new cgroup namespace. The caller must start
// cmd on the current thread and then call the returned function. The thread must not be reused.
func (all cgroups) join(cmd *exec.Cmd) (release func(), err error) {
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{}
	}
	cmd.SysProcAttr.Unshareflags |= unix.CLONE_NEWCGROUP
	release = func() {}
	for _, g := range all {
		if g.options != "" {
			// In cgroup v1, a child process inherits the cgroup of the thread that starts it.
			if err := os.WriteFile(filepath.Join(g.dir, "tasks"), []byte("0"), 0); err != nil {
				return release, err
			}
			continue
		}
		dir, err := os.Open(g.dir)
		if err != nil {
			return release, err
		}
		cmd.SysProcAttr.UseCgroupFD, cmd.SysProcAttr.CgroupFD = true, int(dir.Fd())
		release = func() { dir.Close() }
	}
	return release, nil
}

// remove waits until the cgroups are empty and removes them recursively.
func (all cgroups) remove() error {
	deadline := time.Now().Add(exitTimeout)
	var errs []error
	for _, g := range all {
		errs = append(errs, removeCgroup(g.dir, deadline))
	}
	return errors.Join(errs...)
}

// removeCgroup removes a cgroup recursively. It retries until the deadline, because exited
// processes can briefly keep a cgroup busy.
func removeCgroup(dir string, deadline time.Time) error {
	entries, err := os.ReadDir(dir)
	if err != nil && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	for _, e := range entries {
		if e.IsDir() {
			if err := removeCgroup(filepath.Join(dir, e.Name()), deadline); err != nil {
				return err
			}
		}
	}
	for {
		switch err := unix.Rmdir(dir); {
		case err == nil, errors.Is(err, os.ErrNotExist):
			return nil
		case !errors.Is(err, unix.EBUSY), time.Now().After(deadline):
			return fmt.Errorf("remove %s: %w", dir, err)
		}
		time.Sleep(time.Millisecond)
	}
}

// Sweep removes the cgroups of simulated hosts that were left behind by a dead process. The kernel
// frees all other resources of such hosts. New calls Sweep.
func Sweep() error {
	found, err := hierarchies()
	if err != nil {
		return err
	}
	deadline := time.Now().Add(exitTimeout)
	var errs []error
	for _, h := range found {
		if h.own == "" {
			continue
		}
		left, err := filepath.Glob(filepath.Join(h.own, cgroupPrefix+"*"))
		errs = append(errs, err)
		for _, dir := range left {
			creator, _, _ := strings.Cut(strings.TrimPrefix(filepath.Base(dir), cgroupPrefix), "-")
			pid, err := strconv.Atoi(creator)
			if err == nil && errors.Is(unix.Kill(pid, 0), unix.ESRCH) {
				errs = append(errs, removeCgroup(dir, deadline))
			}
		}
	}
	return errors.Join(errs...)
}

// remountCgroups remounts each hierarchy so that this process's cgroup appears as the root.
func remountCgroups() error {
	found, err := hierarchies()
	if err != nil {
		return err
	}
	for _, h := range found {
		kind := "cgroup"
		options := h.options
		switch {
		case options == "":
			kind = "cgroup2"
		case strings.HasPrefix(options, "name="):
			options = "none," + options
		}
		// Unmount first, because the kernel refuses to mount the same file system twice at one
		// path.
		if err := unix.Unmount(h.mount, unix.MNT_DETACH); err != nil {
			return fmt.Errorf("unmount %s: %w", h.mount, err)
		}
		if err := unix.Mount("cgroup", h.mount, kind, unix.MS_NOSUID|unix.MS_NODEV|unix.MS_NOEXEC, options); err != nil {
			return fmt.Errorf("mount %s: %w", h.mount, err)
		}
	}
	return nil
}
