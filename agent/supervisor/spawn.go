package supervisor

import (
	"os"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// Isolation selects the namespaces in which a node runs its containers.
type Isolation string

// The isolation levels, from strongest to weakest.
const (
	// IsolationFull requires an agent that runs as root. Each pod has UTS and IPC namespaces, and a
	// network namespace if the node has a pod network. Each container has PID and mount namespaces,
	// so all its processes die with it.
	IsolationFull Isolation = "full"
	// IsolationUser gives each container PID, mount and UTS namespaces inside a user namespace that
	// maps only the agent's user.
	IsolationUser Isolation = "user"
	// IsolationNone runs containers as plain processes. A container consists of its init process
	// and all descendants. If the init process is killed first, the descendants can be found only
	// by their environment variables (see KillPod).
	IsolationNone Isolation = "none"
)

// selfExe refers to the running binary, even if its file was replaced or deleted.
const selfExe = "/proc/self/exe"

// namespaces returns the attributes for starting a container's setup process. That process gets a
// new mount namespace and may change the mounts in it. With IsolationNone, it gets no new
// namespaces.
func (i Isolation) namespaces(c *StartConfig) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Setsid: true}
	switch i {
	case IsolationFull:
		attr.Cloneflags = unix.CLONE_NEWNS
	case IsolationUser:
		attr.Cloneflags = unix.CLONE_NEWUSER | unix.CLONE_NEWNS | unix.CLONE_NEWUTS
		attr.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN}
		uid, gid := os.Geteuid(), os.Getegid()
		if c.Image != nil { // map the agent's user to the container's user
			uid, gid = c.UID, c.GID
			attr.Cloneflags |= unix.CLONE_NEWIPC
			attr.AmbientCaps = append(attr.AmbientCaps, unix.CAP_DAC_OVERRIDE, unix.CAP_SETPCAP)
		}
		attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: uid, HostID: os.Geteuid(), Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{ContainerID: gid, HostID: os.Getegid(), Size: 1}}
	}
	return attr
}

// TryImageCommand returns arguments and process attributes for the supervisor binary. The resulting
// command checks whether this node can run containers from images. It prints a message only on
// failure.
//
// dir must be a new path in the data directory, and the caller must remove it afterwards. Pass a
// zero IDRange if pods have no user namespace.
func (i Isolation) TryImageCommand(dir string, ids IDRange) ([]string, *syscall.SysProcAttr) {
	return []string{"image", dir, string(i), strconv.Itoa(ids.First), strconv.Itoa(ids.Size)}, i.namespaces(&StartConfig{Image: &Image{}})
}

// detectIsolation returns the strongest isolation level that the kernel allows. It tests a level by
// running the "noop" subcommand in that level's namespaces.
func detectIsolation(self []string) Isolation {
	try := []Isolation{IsolationUser}
	if os.Geteuid() == 0 {
		try = []Isolation{IsolationFull, IsolationUser}
	}
	for _, i := range try {
		attr := &syscall.ProcAttr{Files: []uintptr{0, 1, 2}, Sys: i.namespaces(&StartConfig{})}
		attr.Sys.Cloneflags |= unix.CLONE_NEWPID
		if pid, err := syscall.ForkExec(selfExe, append(slices.Clip(self), "noop"), attr); err == nil && waitForExit(pid) {
			return i
		}
	}
	return IsolationNone
}

// waitForExit reaps a child and reports whether it succeeded.
func waitForExit(pid int) bool {
	for {
		var ws syscall.WaitStatus
		if _, err := syscall.Wait4(pid, &ws, 0, nil); err != syscall.EINTR && !ws.Stopped() {
			return err == nil && ws.ExitStatus() == 0
		}
	}
}

// tryNamespaces tests whether a container could run in this process's namespaces. It returns the
// exit status 0 if this process is PID 1 and can mount /proc.
func tryNamespaces() int {
	if os.Getpid() != 1 || stopPropagation() != nil || unix.Mount("proc", "/proc", "proc", noExecFlags, "") != nil {
		return 1
	}
	return 0
}
