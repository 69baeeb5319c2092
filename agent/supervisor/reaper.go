package supervisor

import (
	"errors"
	"io"
	"math"
	"os"

	"golang.org/x/sys/unix"
)

// When a process exits, the kernel gives its children to the nearest subreaper in its PID
// namespace, or else to PID 1. In an image, PID 1 is the user's server. It may never reap such a
// child, or it may take the child's death for a crash of its own worker.
//
// So each exec in such a container has a reaper: a child of the init process that is the parent of
// the command and adopts its orphans.
// The reaper exits after the last of them. It inherits the command's rights, a hidden name and
// protected memory from the init process (see planStart). The rules in init.go for nosplit
// functions apply.

// needsReapers reports whether the container's command is PID 1. Any other PID 1 belongs to muster
// or to the node, and reaps orphans.
func (c *initConfig) needsReapers() bool {
	return c.Image != nil && c.pids == pidsOfContainer
}

// forkBelowReaper turns the calling process into a reaper. It returns only in the reaper's child,
// which must execute the command.
//
//go:nosplit
//go:norace
func (s *initState) forkBelowReaper(socket uintptr) {
	_, errno := raw(unix.SYS_PRCTL, unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
	s.check(socket, ctlBadCommand, errno)
	s.check(socket, ctlBadCommand, s.send(socket, ctlReaper, 0))
	command, errno := raw(unix.SYS_CLONE, uintptr(unix.SIGCHLD), 0, 0, 0, 0)
	s.check(socket, ctlBadCommand, errno)
	if command == 0 {
		return
	}
	raw(unix.SYS_CLOSE_RANGE, 0, socket-1, 0, 0, 0)
	raw(unix.SYS_CLOSE_RANGE, socket+1, math.MaxInt32, 0, 0, 0)
	s.ignoreSignals()
	s.reapExec(command, socket)
	raw(unix.SYS_EXIT_GROUP, 0, 0, 0, 0, 0)
}

// ignoreSignals ignores and then unblocks all signals. A blocked signal would stay in a queue,
// which counts toward a limit of the user.
//
//go:nosplit
//go:norace
func (s *initState) ignoreSignals() {
	for signal := uintptr(1); signal <= 8*signalSetSize; signal++ {
		// SIGCHLD has no effect by default. With SIG_IGN, the kernel would discard the command's
		// exit status.
		if signal != uintptr(unix.SIGCHLD) {
			raw(unix.SYS_RT_SIGACTION, signal, address(&s.ignoreAction), 0, signalSetSize, 0)
		}
	}
	raw(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, address(&s.noSignals), 0, signalSetSize, 0)
}

// reapExec reaps children until none is left, and reports the exit of the command.
//
//go:nosplit
//go:norace
func (s *initState) reapExec(command, socket uintptr) {
	for {
		pid, errno := raw(unix.SYS_WAIT4, anyChild, address(&s.result.value), unix.WALL, address(&s.result.usage), 0)
		if errno == unix.ECHILD {
			return
		}
		if pid != command {
			continue
		}
		s.send(socket, ctlExited, s.result.value)
		// The exec ends when its socket is shut down. Usually the init process does that after the
		// reaper's exit, so the next exec never sees this reaper. If the command has left processes
		// behind, the result must not wait for them.
		if _, errno := raw(unix.SYS_WAITID, unix.P_ALL, 0, 0, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT|unix.WALL, 0); errno == 0 {
			hangUp(socket)
		}
	}
}

// mayInspectReapers reports whether the container may open /proc/PID/exe of a reaper. That needs
// CAP_SYS_PTRACE in the user namespace in which the setup process has started, so the capability
// does not count in the pod's own user namespace.
func (c *initConfig) mayInspectReapers() bool {
	return c.needsReapers() && !c.mapped() && c.DropCapabilities&(1<<unix.CAP_SYS_PTRACE) == 0
}

// protectedSelf returns the running binary in a form that the container can't change, for the setup
// process and its forks. It returns nil if they run the node's file. The caller must close the
// result. Don't call it on the main thread, which may have left the mount namespace of the binary.
func (c *initConfig) protectedSelf() (*os.File, error) {
	if c.mayInspectReapers() {
		return sealedSelf()
	}
	imageHasNodesRoot := c.Image != nil && c.isolation == IsolationFull && !c.mapped()
	if !imageHasNodesRoot {
		return nil, nil
	}
	tree, err := readOnlyTree(selfExe)
	if err != nil {
		return nil, err
	}
	return os.NewFile(uintptr(tree), "supervisor"), nil
}

// sealedSelf returns a copy of the running binary in memory, which can be executed but not changed.
// The caller must close it.
func sealedSelf() (*os.File, error) {
	self, err := os.Open(selfExe)
	if err != nil {
		return nil, err
	}
	defer self.Close()
	const flags = unix.MFD_CLOEXEC | unix.MFD_ALLOW_SEALING
	fd, err := unix.MemfdCreate("-", flags|unix.MFD_EXEC)
	// Linux before 6.3 lacks MFD_EXEC, and makes each such file executable.
	if errors.Is(err, unix.EINVAL) {
		fd, err = unix.MemfdCreate("-", flags)
	}
	if errors.Is(err, unix.EACCES) {
		return nil, errors.New("the sysctl vm.memfd_noexec forbids a copy in memory: set it to 1, or remove the capability SYS_PTRACE")
	}
	if err != nil {
		return nil, os.NewSyscallError("memfd_create", err)
	}
	sealed := os.NewFile(uintptr(fd), "memfd")
	_, err = io.Copy(sealed, self)
	if err == nil {
		_, err = unix.FcntlInt(uintptr(fd), unix.F_ADD_SEALS, unix.F_SEAL_WRITE|unix.F_SEAL_GROW|unix.F_SEAL_SHRINK|unix.F_SEAL_SEAL)
	}
	if err != nil {
		sealed.Close()
		return nil, err
	}
	return sealed, nil
}
