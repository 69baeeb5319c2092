package supervisor

import (
	"cmp"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// command is a program to run in a container: its main process, a probe, a hook or "muster exec".
type command struct {
	argv, env []string
	dir       string
	// tty makes stdin the controlling terminal.
	tty bool
	// timerSlack is how long the kernel may delay the command's timers, in nanoseconds
	// (PR_SET_TIMERSLACK).
	timerSlack int
}

// commandHeader is the start of the file that passes a command to a child of the init process.
// Three lists of pointers follow the header, and each list ends with 0. The strings come last. In
// the file, a pointer is stored as an offset from the file's start.
type commandHeader struct {
	tty, timerSlack uintptr
	// strings is the offset of the first string. Every word between the field dir and this offset
	// is a pointer.
	strings uintptr
	// dir points to the path of the working directory. argv points to the list of arguments, and
	// env to the list of environment variables.
	// files points to the list of paths at which to look for the program, in order.
	dir, argv, env, files uintptr
}

const wordSize = unsafe.Sizeof(uintptr(0))

// file returns a memfd that contains the command. The caller must close it.
func (c *command) file() (int, error) {
	if len(c.argv) == 0 {
		return -1, errors.New("no command")
	}
	all := [][]string{c.argv, c.env, c.searchPath()}
	const head = unsafe.Sizeof(commandHeader{})
	h := commandHeader{timerSlack: uintptr(c.timerSlack), strings: head + wordSize*uintptr(len(all[0])+len(all[1])+len(all[2])+len(all))}
	h.dir = h.strings
	if c.tty {
		h.tty = 1
	}
	lists := []uintptr(nil)
	text := []byte(cmp.Or(c.dir, "/") + "\x00")
	for i, start := range []*uintptr{&h.argv, &h.env, &h.files} {
		*start = head + wordSize*uintptr(len(lists))
		for _, s := range all[i] {
			if strings.ContainsRune(s, 0) {
				return -1, errors.New("exec " + strconv.Quote(c.argv[0]) + ": an argument or a variable has a zero byte")
			}
			lists = append(lists, h.strings+uintptr(len(text)))
			text = append(append(text, s...), 0)
		}
		lists = append(lists, 0)
	}
	return memoryFile(slices.Concat(bytesOf(&h), unsafe.Slice((*byte)(unsafe.Pointer(&lists[0])), h.strings-head), text))
}

// searchPath returns the candidate files for the command, in PATH order. The kernel resolves
// relative paths against c.dir.
func (c *command) searchPath() (files []string) {
	if strings.Contains(c.argv[0], "/") {
		return c.argv[:1]
	}
	for _, e := range c.env {
		if path, ok := strings.CutPrefix(e, "PATH="); ok {
			files = filepath.SplitList(path)
		}
	}
	for i, dir := range files {
		if !filepath.IsAbs(dir) {
			dir = filepath.Join(cmp.Or(c.dir, "/"), dir)
		}
		files[i] = filepath.Join(dir, c.argv[0])
	}
	return files
}

// startError converts a ctlBadDir or ctlBadCommand packet to an error.
func (c *command) startError(p *controlPacket) error {
	errno := syscall.Errno(p.result().value)
	notFound := errno == unix.ENOENT || errno == unix.EACCES || errno == unix.ENOTDIR
	switch {
	case p.kind == ctlBadDir:
		return newError(CodeCannotStart, "working directory "+c.dir+": "+errno.Error())
	case !strings.Contains(c.argv[0], "/") && notFound:
		return newError(CodeCannotStart, "exec "+strconv.Quote(c.argv[0])+": executable file not found in $PATH")
	}
	return newError(CodeCannotStart, "exec "+strconv.Quote(c.argv[0])+": "+errno.Error())
}

// execute replaces the calling process with the command in the given file, and never returns. It
// first sends the packet ctlMain to the socket, which gives the supervisor the command's PID. If
// the command can't start, it also sends the cause and exits. If the supervisor has closed the
// socket, the command does not start. See init.go for the rules of nosplit functions.
//
//go:nosplit
//go:norace
func (s *initState) execute(file, socket uintptr) {
	size, _ := raw(unix.SYS_LSEEK, file, 0, unix.SEEK_END, 0, 0)
	base, errno := raw(unix.SYS_MMAP, 0, size, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE, file)
	s.check(socket, ctlBadCommand, errno)
	c := at[commandHeader](base)
	for p := address(&c.dir); p < base+c.strings; p += wordSize {
		if pointer := at[uintptr](p); *pointer != 0 {
			*pointer += base
		}
	}
	raw(unix.SYS_SETSID, 0, 0, 0, 0, 0)
	s.check(socket, ctlBadCommand, s.send(socket, ctlMain, 0))
	if c.tty != 0 {
		_, errno = raw(unix.SYS_IOCTL, 0, unix.TIOCSCTTY, 0, 0, 0)
		s.check(socket, ctlBadCommand, errno)
	}
	_, errno = raw(unix.SYS_CHDIR, c.dir, 0, 0, 0, 0)
	// The container's user may lack the permission to enter the working directory (EACCES). Ignore
	// that error if tryWorkingDir has already entered the directory as the root user. The current
	// directory shows whether it has: after a success, the current directory is not "/".
	if errno != unix.EACCES || inRoot() {
		s.check(socket, ctlBadDir, errno)
	}
	raw(unix.SYS_PRCTL, unix.PR_SET_TIMERSLACK, c.timerSlack, 0, 0, 0)
	raw(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, address(&s.noSignals), 0, signalSetSize, 0)
	cause := unix.ENOENT
	for p := c.files; *at[uintptr](p) != 0; p += wordSize {
		path := *at[uintptr](p)
		// Search with access(2), because a failing execve(2) costs more.
		_, errno = raw(unix.SYS_FACCESSAT, atCWD, path, unix.F_OK, 0, 0)
		if errno == unix.ENOENT {
			continue
		}
		_, cause = raw(unix.SYS_EXECVE, path, c.argv, c.env, 0, 0)
		switch cause {
		case unix.ENOEXEC:
			exitUnusable(path, ": exec format error\n")
		case unix.EPERM: // the file needs a capability that the container lacks
			exitUnusable(path, ": operation not permitted\n")
		case unix.ENOENT: // the file exists, so its interpreter is missing
			exitUnusable(path, ": no such file or directory\n")
		}
	}
	s.check(socket, ctlBadCommand, cause)
}

// inRoot reports whether the working directory is "/". It calls getcwd(2) with a buffer that is too
// small for any other path.
//
//go:nosplit
//go:norace
func inRoot() bool {
	var path [len("/\x00")]byte
	_, errno := raw(unix.SYS_GETCWD, uintptr(unsafe.Pointer(&path)), uintptr(len(path)), 0, 0, 0)
	return errno != unix.ERANGE
}

// atCWD is AT_FDCWD as an argument of a system call.
const atCWD = ^uintptr(-unix.AT_FDCWD - 1)

// check does nothing if errno is 0. Otherwise it sends errno to the socket, in a packet of the
// given kind, and exits the process.
//
//go:nosplit
//go:norace
func (s *initState) check(socket uintptr, kind byte, errno syscall.Errno) {
	if errno != 0 {
		s.send(socket, kind, uint32(errno))
		raw(unix.SYS_EXIT_GROUP, 1, 0, 0, 0, 0)
	}
}

// exitUnusable handles a command whose file exists, but can't be executed in this container. It
// prints the cause and exits with 1. The supervisor then sees a command that started and failed,
// and not a start error. runc 1.1 behaves in the same way.
//
//go:nosplit
//go:norace
func exitUnusable(path uintptr, cause string) {
	end := path
	for *at[byte](end) != 0 {
		end++
	}
	const prefix = "exec "
	raw(unix.SYS_WRITE, 2, address(unsafe.StringData(prefix)), uintptr(len(prefix)), 0, 0)
	raw(unix.SYS_WRITE, 2, path, end-path, 0, 0)
	raw(unix.SYS_WRITE, 2, address(unsafe.StringData(cause)), uintptr(len(cause)), 0, 0)
	raw(unix.SYS_EXIT_GROUP, 1, 0, 0, 0, 0)
}

// memoryFile returns a memfd with the given content.
func memoryFile(b []byte) (int, error) {
	fd, err := unix.MemfdCreate("muster", unix.MFD_CLOEXEC)
	if err != nil {
		return -1, os.NewSyscallError("memfd_create", err)
	}
	for len(b) > 0 {
		n, err := unix.Write(fd, b)
		if err != nil {
			unix.Close(fd)
			return -1, os.NewSyscallError("write", err)
		}
		b = b[n:]
	}
	return fd, nil
}
