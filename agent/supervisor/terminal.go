package supervisor

import (
	"errors"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// This file creates the standard streams of a container with StartConfig.Stdin or StartConfig.TTY.
// A terminal must come from the container's own /dev/pts, so the setup process opens it. In that
// case, the stdout of the setup process is a socket. The process sends the terminal's master side
// to the supervisor through this socket.

// openInput replaces the standard streams of the setup process, which the container inherits. At
// the time of the call, stdin must be the container's /dev/null. openInput saves a copy of that
// descriptor in plan.null, for execs that have no input.
func (c *initConfig) openInput(plan *initPlan) (err error) {
	if plan.null, err = unix.FcntlInt(uintptr(unix.Stdin), unix.F_DUPFD_CLOEXEC, 0); err != nil {
		return os.NewSyscallError("dup", err)
	}
	switch {
	case c.TTY:
		if err := c.openTerminal(); err != nil {
			return errors.New("open a terminal: " + err.Error())
		}
	case c.Stdin:
		var pipe [2]int
		if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
			return os.NewSyscallError("pipe", err)
		}
		plan.held = []int{pipe[1]}
		if err := unix.Dup3(pipe[0], unix.Stdin, 0); err != nil {
			return os.NewSyscallError("dup", err)
		}
	default:
		return nil
	}
	plan.enter.add("set the owner of the input", unix.SYS_FCHOWN, unix.Stdin, c.nodeID(c.UID), -1)
	return nil
}

func (c *initConfig) openTerminal() error {
	path := "/dev/ptmx"
	how := &unix.OpenHow{Flags: unix.O_RDWR | unix.O_NOCTTY | unix.O_CLOEXEC}
	// This process is still privileged. Do not follow symlinks, because a symlink in a volume could
	// make it open another file.
	if c.Image != nil {
		path = "/dev/pts/ptmx"
		how.Resolve = unix.RESOLVE_NO_SYMLINKS
	}
	master, err := unix.Openat2(unix.AT_FDCWD, path, how)
	if err != nil {
		return err
	}
	defer unix.Close(master)
	if err := unix.IoctlSetPointerInt(master, unix.TIOCSPTLCK, 0); err != nil {
		return err
	}
	peer, errno := raw(unix.SYS_IOCTL, uintptr(master), unix.TIOCGPTPEER, uintptr(how.Flags), 0, 0)
	if errno != 0 {
		return errno
	}
	if c.Image != nil {
		mountConsole(int(peer))
	}
	return errors.Join(unix.Sendmsg(unix.Stdout, []byte{0}, unix.UnixRights(master), nil, 0),
		unix.Dup3(int(peer), unix.Stdin, 0), unix.Dup3(int(peer), unix.Stdout, 0), unix.Dup3(int(peer), unix.Stderr, 0))
}

// mountConsole mounts a terminal on /dev/console, as runc does. It ignores errors, because a volume
// may already use that path.
func mountConsole(terminal int) {
	how := &unix.OpenHow{Flags: unix.O_CREAT | unix.O_EXCL | unix.O_CLOEXEC, Resolve: unix.RESOLVE_NO_SYMLINKS}
	target, _ := unix.Openat2(unix.AT_FDCWD, "/dev/console", how)
	tree, _ := unix.OpenTree(terminal, "", unix.OPEN_TREE_CLONE|unix.AT_EMPTY_PATH|unix.O_CLOEXEC)
	unix.MoveMount(tree, "", target, "", unix.MOVE_MOUNT_F_EMPTY_PATH|unix.MOVE_MOUNT_T_EMPTY_PATH)
}

// outputPair returns the supervisor's end and the setup process's end of an output stream.
func outputPair(terminal bool) (fds [2]int, err error) {
	if terminal {
		return unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	}
	err = unix.Pipe2(fds[:], unix.O_CLOEXEC)
	return fds, err
}

// receiveTerminal receives the master side of a terminal from the setup process, and closes the
// socket. If the setup fails before it sends a terminal, receiveTerminal returns the open socket
// instead.
func receiveTerminal(socket *os.File) *os.File {
	socket.SetReadDeadline(time.Now().Add(startTimeout))
	fds, err := receiveFiles(socket, 1)
	if err != nil {
		return socket
	}
	socket.Close()
	unix.SetNonblock(fds[0], true)
	return os.NewFile(uintptr(fds[0]), "terminal")
}
