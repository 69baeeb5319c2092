package supervisor

import (
	"os"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// Isolation says what keeps a container's processes apart and together.
type Isolation string

// The isolations.
const (
	// IsolationFull is root's: UTS, IPC and, where there is a pod network, network namespaces of the pod, PID and mount
	// namespaces of each container. Whatever a container starts dies with it.
	IsolationFull Isolation = "full"
	// IsolationUser is PID, mount and UTS namespaces of each container, through a user namespace that maps the user to
	// itself.
	IsolationUser Isolation = "user"
	// IsolationNone is plain processes. A container's descendants are found through their parents; only a process whose
	// init has been killed first can escape, and is then found by MUSTER_POD_UID in its environment if it kept that.
	IsolationNone Isolation = "none"
)

// selfExe is this very binary, whatever has become of its path.
const selfExe = "/proc/self/exe"

// namespaces returns the attributes of a process that sets up the container: a mount namespace, and the rights to change it.
func (i Isolation) namespaces(c *StartConfig) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Setsid: true}
	switch i {
	case IsolationFull:
		attr.Cloneflags = unix.CLONE_NEWNS
	case IsolationUser:
		attr.Cloneflags = unix.CLONE_NEWUSER | unix.CLONE_NEWNS | unix.CLONE_NEWUTS
		attr.AmbientCaps = []uintptr{unix.CAP_SYS_ADMIN}
		uid, gid := os.Geteuid(), os.Getegid()
		if c.Image != nil { // the agent's user appears as the user that the image wants
			uid, gid = c.UID, c.GID
			attr.Cloneflags |= unix.CLONE_NEWIPC
			attr.AmbientCaps = append(attr.AmbientCaps, unix.CAP_DAC_OVERRIDE, unix.CAP_SETPCAP)
		}
		attr.UidMappings = []syscall.SysProcIDMap{{ContainerID: uid, HostID: os.Geteuid(), Size: 1}}
		attr.GidMappings = []syscall.SysProcIDMap{{ContainerID: gid, HostID: os.Getegid(), Size: 1}}
	}
	return attr
}

// TryImageCommand returns the arguments and attributes with which the tiny binary tests whether images can run. It prints nothing if
// they can, and otherwise the reason. dir must be new and in the data directory; the caller removes it. ids is zero without a user
// namespace.
func (i Isolation) TryImageCommand(dir string, ids IDRange) ([]string, *syscall.SysProcAttr) {
	return []string{"image", dir, string(i), strconv.Itoa(ids.First), strconv.Itoa(ids.Size)}, i.namespaces(&StartConfig{Image: &Image{}})
}

// detectIsolation tries what the kernel allows, best first, by starting this binary as "noop" in such a world.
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

// noop succeeds where a container could run: as PID 1 with a /proc of its own.
func noop() int {
	if os.Getpid() != 1 || stopPropagation() != nil || unix.Mount("proc", "/proc", "proc", noExecFlags, "") != nil {
		return 1
	}
	return 0
}
