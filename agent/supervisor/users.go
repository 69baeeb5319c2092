package supervisor

import (
	"errors"
	"os"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// IDRange maps the user and group ids 0 to Size-1 of a user namespace to the node's ids from First on.
type IDRange struct{ First, Size int }

func (r IDRange) podMap() []syscall.SysProcIDMap {
	return []syscall.SysProcIDMap{{ContainerID: 0, HostID: r.First, Size: r.Size}}
}

// hostPathMap is the id mapping of a hostPath mount: ContainerID is the id on disk. Every user but root has the same id on disk as
// in the container. The container's root is First on disk. The node's root gets an id outside the pod's namespace: without any id,
// the kernel would refuse to write even in its directories of mode 0777.
func (r IDRange) hostPathMap() []syscall.SysProcIDMap {
	return []syscall.SysProcIDMap{
		{ContainerID: 0, HostID: r.First + r.Size, Size: 1},
		{ContainerID: 1, HostID: r.First + 1, Size: r.Size - 1},
		{ContainerID: r.First, HostID: r.First, Size: 1},
	}
}

// mapped reports whether the container runs in its pod's user namespace.
func (c *StartConfig) mapped() bool { return c.Image != nil && c.Image.Users.Size > 0 }

// nodeID returns the node's id for a user or group of the container.
func (c *StartConfig) nodeID(id int) int {
	if c.mapped() {
		return c.Image.Users.First + id
	}
	return id
}

// userNamespaces returns the descriptors podUsersFD and hostPathUsersFD for a container's setup. It creates each namespace when it
// is first needed, and runs on the main thread.
func (p *pod) userNamespaces(c *StartConfig) ([]uintptr, error) {
	if !c.mapped() {
		return nil, nil
	}
	maps := [][]syscall.SysProcIDMap{c.Image.Users.podMap()}
	if slices.ContainsFunc(c.Mounts, func(m Mount) bool { return m.HostPath }) {
		maps = append(maps, c.Image.Users.hostPathMap())
	}
	for len(p.users) < len(maps) {
		fd, err := newUserNamespace(p.self, maps[len(p.users)])
		if err != nil {
			return nil, err
		}
		p.users = append(p.users, uintptr(fd))
	}
	return p.users, nil
}

// newUserNamespace returns a descriptor of a user namespace without processes.
func newUserNamespace(self []string, ids []syscall.SysProcIDMap) (int, error) {
	pid, life, err := startHolder(self, &syscall.SysProcAttr{
		Cloneflags: unix.CLONE_NEWUSER, UidMappings: ids, GidMappings: ids, GidMappingsEnableSetgroups: true, Ptrace: true,
	})
	if err != nil {
		return -1, errors.New("create a user namespace: " + err.Error())
	}
	fd, err := unix.Open("/proc/"+strconv.Itoa(pid)+"/ns/user", unix.O_RDONLY|unix.O_CLOEXEC, 0)
	unix.Close(life)
	unix.Kill(pid, unix.SIGKILL)
	waitForExit(pid)
	return fd, os.NewSyscallError("open a user namespace", err)
}

// mapIDs shows the files of a detached tree with the ids of a user namespace. Nothing changes on disk.
func mapIDs(tree, users int) error {
	attr := unix.MountAttr{Attr_set: unix.MOUNT_ATTR_IDMAP, Userns_fd: uint64(users)}
	return unix.MountSetattr(tree, "", unix.AT_EMPTY_PATH, &attr)
}
