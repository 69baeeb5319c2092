package supervisor

import (
	"errors"
	"os"
	"runtime"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// IDRange maps the user and group IDs 0 to Size-1 of a user namespace to the host IDs starting at
// First.
type IDRange struct{ First, Size int }

func (r IDRange) podMap() []syscall.SysProcIDMap {
	return []syscall.SysProcIDMap{{ContainerID: 0, HostID: r.First, Size: r.Size}}
}

// hostPathMap returns the user and group ID mapping for hostPath mounts. In a mount's mapping, the
// ContainerID field is the ID on disk. The entries are:
//
//   - The host's root user maps to an ID outside the pod's range. Without this entry, the kernel
//     would deny writes to directories owned by root, even with mode 0777.
//   - Non-root users have the same ID on disk as in the container.
//   - The container's root user has the ID r.First on disk.
func (r IDRange) hostPathMap() []syscall.SysProcIDMap {
	return []syscall.SysProcIDMap{
		{ContainerID: 0, HostID: r.First + r.Size, Size: 1},
		{ContainerID: 1, HostID: r.First + 1, Size: r.Size - 1},
		{ContainerID: r.First, HostID: r.First, Size: 1},
	}
}

// mapped reports whether the container runs in its pod's user namespace.
func (c *StartConfig) mapped() bool { return c.Image != nil && c.Image.Users.Size > 0 }

// nodeID translates a container's user or group ID to the host's ID.
func (c *StartConfig) nodeID(id int) int {
	if c.mapped() {
		return c.Image.Users.First + id
	}
	return id
}

// userNamespaces returns descriptors of the pod's user namespaces: one for its processes
// (podUsersFD) and, if needed, one for hostPath mounts (hostPathUsersFD). Each namespace is created
// on first use. The method must run on the main thread.
func (p *pod) userNamespaces(c *StartConfig) ([]uintptr, error) {
	if !c.mapped() {
		return nil, nil
	}
	maps := [][]syscall.SysProcIDMap{c.Image.Users.podMap()}
	if slices.ContainsFunc(c.Mounts, func(m Mount) bool { return m.HostPath }) {
		maps = append(maps, c.Image.Users.hostPathMap())
	}
	for len(p.users) < len(maps) {
		fd, err := newUserNamespaceOf(c.Image.Users.owner(), p.self, maps[len(p.users)])
		if err != nil {
			return nil, err
		}
		p.users = append(p.users, uintptr(fd))
	}
	return p.users, nil
}

// owner returns the host UID that owns this supervisor's user namespaces. The UID is above the
// range r. It is computed from the supervisor's PID, so no other running pod has the same UID.
func (r IDRange) owner() int { return r.First + 2*r.Size + os.Getpid() }

// newUserNamespaceOf is like newUserNamespace, but the namespace belongs to the given user. The
// kernel has limits per user for some objects, such as inotify instances and watches. Objects that
// are created in a user namespace count against the limits of the namespace's owner. If the node's
// root user were the owner, a pod could use up that user's limits.
func newUserNamespaceOf(owner int, self []string, ids []syscall.SysProcIDMap) (fd int, err error) {
	const noSetuidFixup = 1 << 2 // SECBIT_NO_SETUID_FIXUP: keep the capabilities when the user changes
	done := make(chan struct{})
	go func() {
		defer close(done)
		// Only this thread changes its user. The goroutine never unlocks it, so Go terminates the
		// thread when the goroutine returns.
		runtime.LockOSThread()
		if err = os.NewSyscallError("keep capabilities", unix.Prctl(unix.PR_SET_SECUREBITS, noSetuidFixup, 0, 0, 0)); err != nil {
			return
		}
		if _, errno := raw(unix.SYS_SETRESUID, ^uintptr(0), uintptr(owner), ^uintptr(0), 0, 0); errno != 0 {
			err = os.NewSyscallError("switch to the owner of the user namespace", errno)
			return
		}
		// Changing the user has cleared the dumpable flag of the whole process. Set it again.
		unix.Prctl(unix.PR_SET_DUMPABLE, 1, 0, 0, 0)
		fd, err = newUserNamespace(self, ids)
	}()
	<-done
	return fd, err
}

// newUserNamespace returns a descriptor of a user namespace without processes.
func newUserNamespace(self []string, ids []syscall.SysProcIDMap) (int, error) {
	pid, lifeline, err := startHolder(holdArgv(self), &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWUSER, UidMappings: ids, GidMappings: ids, GidMappingsEnableSetgroups: true, Ptrace: true,
	})
	if err != nil {
		return -1, errors.New("create a user namespace: " + err.Error())
	}
	fd, err := unix.Open("/proc/"+strconv.Itoa(pid)+"/ns/user", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	unix.Close(lifeline)
	unix.Kill(pid, unix.SIGKILL)
	waitForExit(pid)
	return fd, os.NewSyscallError("open a user namespace", err)
}

// mapIDs makes a detached mount translate file owners through the given user namespace. Ownership
// on disk does not change.
func mapIDs(tree, users int) error {
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(users)}
	return unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attr)
}
