package supervisor

import (
	"errors"
	"os"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// The init process starts a container's main process and its execs, and reports their exits. It has
// the container's user, privileges, limits and mounts, and its children inherit them. But the
// container can't see it: only its children are in the container's PID namespace.
//
// The init process is forked in runSetup, and does not call execve(2) afterwards. It therefore has
// no working Go runtime, and it discards the memory that it has inherited. The functions marked
// nosplit run in this process and its children. They must not allocate, lock, store pointers or use
// global variables.

// initPlan lists the system calls that start a container. The init process forks its first child
// while it still has privileges, because only a process in the container's PID namespace can mount
// the container's /proc.
type initPlan struct {
	// flags has the flags for the clone(2) call that creates the init process.
	flags uintptr
	// enter lists the calls that the init process makes before it forks its first child.
	enter syscallList
	// mounts lists the calls with which the first child of the init process mounts /proc.
	mounts syscallList
	// confine lists the calls that drop privileges. Both the init process and its first child make
	// them.
	confine syscallList
	// pause lists the calls that turn the first child into the pause process, which is PID 1 of a
	// container without an image (see becomePause). awaitPause lists the calls with which the init
	// process waits for the pause process, before it forks the main process. Both lists are empty
	// if the first child is the main process itself.
	pause, awaitPause syscallList
	// pauseReady is a pipe that the pause process closes after it has mounted /proc.
	pauseReady [2]int
	// command lists the calls that the container's main process makes before it executes
	// commandFile.
	command     syscallList
	commandFile int
	// null is a descriptor of the container's /dev/null.
	null int
	// held contains the write end of the command's stdin, if stdin is a pipe. The init process
	// keeps it open, so that the command never reads EOF.
	held []int
	// report is a pipe through which the forked processes send a childFailure to the process that
	// sets up the container. If the command starts successfully, the pipe closes without any data.
	report  [2]int
	failure childFailure
}

// initState contains all data that the main loop of a container's init process uses. It lives in a
// separate mapping outside the Go heap.
type initState struct {
	// children has the PID of each child. The array index is the descriptor of the socket on which
	// the child's exit is reported.
	// For the main process, the index is initCtlFD.
	children [4 * maxExecs]int32
	// signalTo is the PID to which signals are forwarded.
	signalTo uintptr
	// null is a descriptor of the container's /dev/null.
	null int32
	// subreaper is true if the container has no PID namespace, so that its orphans become children
	// of the init process.
	subreaper bool
	// needsReapers is true if each exec runs below a reaper (see reaper.go).
	needsReapers bool
	// ignoreAction is the action SIG_IGN.
	ignoreAction signalAction
	// events lists the polled descriptors: a signalfd and the control socket.
	events [2]unix.PollFd
	signal unix.SignalfdSiginfo
	// message, vector, kind and request are the buffers for recvmsg(2). The type of a ctlExec
	// packet is stored in kind, and its file descriptors in request.
	message unix.Msghdr
	vector  unix.Iovec
	kind    byte
	request struct {
		header unix.Cmsghdr
		files  execFiles
	}
	result resultPacket
	// title has the addresses of the first and last byte of this process's command line, which ps
	// shows.
	title     [2]uintptr
	noSignals uint64
	pageSize  uintptr
	// garbage lists the address ranges that the init process frees after it is forked. They contain
	// the parent's Go heap and runtime data.
	garbage [32][2]uintptr
	// entries is a buffer for reading /proc.
	entries [1 << 10]byte
}

// newInitState allocates an initState in a new memory mapping. maps is the content of
// /proc/self/maps, read before this call. The init process later frees all anonymous memory that
// maps lists, so maps must not list the new mapping.
func newInitState(maps string, null int) (*initState, error) {
	memory, err := unix.Mmap(-1, 0, int(unsafe.Sizeof(initState{})), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	signals, err := unix.Signalfd(-1, &unix.Sigset_t{Val: [16]uint64{allSignals}}, unix.SFD_CLOEXEC|unix.SFD_NONBLOCK)
	if err != nil {
		return nil, os.NewSyscallError("signalfd", err)
	}
	s := (*initState)(unsafe.Pointer(&memory[0]))
	// Go does not copy the arguments. The strings in os.Args therefore point to the memory that the
	// kernel shows as the command line.
	last := os.Args[len(os.Args)-1]
	*s = initState{
		null: int32(null), pageSize: uintptr(os.Getpagesize()),
		events:  [2]unix.PollFd{{Fd: int32(signals), Events: unix.POLLIN}, {Fd: initCtlFD, Events: unix.POLLIN}},
		message: unix.Msghdr{Iov: &s.vector, Iovlen: 1, Control: (*byte)(unsafe.Pointer(&s.request))},
		vector:  unix.Iovec{Base: &s.kind, Len: 1},
		title:   [2]uintptr{address(unsafe.StringData(os.Args[0])), address(unsafe.StringData(last)) + uintptr(len(last))},
	}
	s.ignoreAction.handler = ignoreHandler
	ranges := anonymousRanges(maps)
	// In a binary that uses glibc, the kernel writes the child's thread data into one of these
	// ranges. The child of such a binary must therefore inherit all ranges.
	if !isDynamic(maps) {
		ranges = excludeFromFork(ranges, address(unsafe.StringData(maps)))
	}
	copy(s.garbage[:], ranges)
	return s, nil
}

// excludeFromFork speeds up fork by setting MADV_DONTFORK on the address ranges far above the Go
// heap. Those ranges contain the Go allocator's metadata. It returns the other ranges. The
// parameter heap is any address in the Go heap.
func excludeFromFork(ranges [][2]uintptr, heap uintptr) [][2]uintptr {
	const maxHeap = 1 << 30
	return slices.DeleteFunc(ranges, func(r [2]uintptr) bool {
		if r[0] < heap+maxHeap {
			return false
		}
		_, errno := raw(unix.SYS_MADVISE, r[0], r[1]-r[0], unix.MADV_DONTFORK, 0, 0)
		return errno == 0
	})
}

// isDynamic reports whether /proc/self/maps shows a dynamic loader, as in a build with cgo.
func isDynamic(maps string) bool { return strings.Contains(maps, "/ld-") }

// anonymousRanges returns the writable, unnamed memory ranges in the text of /proc/self/maps. This
// excludes the main stack, which holds the command line.
func anonymousRanges(maps string) (all [][2]uintptr) {
	for line := range strings.Lines(maps) {
		if f := strings.Fields(line); len(f) == 5 && f[1] == "rw-p" {
			from, to, _ := strings.Cut(f[0], "-")
			start, _ := strconv.ParseUint(from, 16, 64)
			end, _ := strconv.ParseUint(to, 16, 64)
			all = append(all, [2]uintptr{uintptr(start), uintptr(end)})
		}
	}
	return all
}

// start forks the container's init process, and waits until the container's command is running or
// has failed to start.
func (p *initPlan) start(s *initState) error {
	errno := p.fork(s)
	runtime.KeepAlive(p)
	if errno != 0 {
		return os.NewSyscallError("start the init", errno)
	}
	unix.Close(p.report[1])
	unix.Close(p.pauseReady[1])
	f := &p.failure
	if n, _ := unix.Read(p.report[0], bytesOf(f)); n > 0 {
		return errors.New(f.String())
	}
	return nil
}

// fork creates the container's init process. It returns only in the parent; the child runs its main
// loop forever.
//
//go:nosplit
//go:norace
//go:noinline
func (p *initPlan) fork(s *initState) syscall.Errno {
	if pid, errno := raw(unix.SYS_CLONE, p.flags|uintptr(unix.SIGCHLD), 0, 0, 0, 0); pid != 0 {
		return errno
	}
	p.run(&p.enter)
	pid := p.forkChild(s)
	if pid == 0 {
		p.run(&p.mounts)
	}
	p.run(&p.confine)
	if len(p.pause.calls) > 0 && pid != 0 {
		p.run(&p.awaitPause)
		pid = p.forkChild(s)
	} else if len(p.pause.calls) > 0 {
		s.becomePause()
		p.run(&p.pause)
		s.serve()
	}
	if pid == 0 {
		p.run(&p.command)
		s.execute(uintptr(p.commandFile), initCtlFD)
	}
	s.signalTo = pid
	s.children[initCtlFD] = int32(pid)
	raw(unix.SYS_CLOSE, uintptr(p.commandFile), 0, 0, 0, 0)
	raw(unix.SYS_CLOSE, uintptr(p.report[1]), 0, 0, 0, 0)
	s.serve()
	return 0
}

//go:nosplit
//go:norace
func (p *initPlan) forkChild(s *initState) uintptr {
	pid, errno := s.forkHidden()
	if errno != 0 {
		p.fail("start the command", errno)
	}
	return pid
}

// forkHidden forks a child whose command line appears empty. The container can see the child
// immediately, and "pgrep -f" must not match it. If the last byte of a command line is not zero,
// the kernel shows only the text before the first zero byte. So forkHidden sets the first byte to
// zero and the last byte to a space, and the parent restores both after the fork.
//
//go:nosplit
//go:norace
func (s *initState) forkHidden() (uintptr, syscall.Errno) {
	first, last := at[byte](s.title[0]), at[byte](s.title[1])
	saved := *first
	*first, *last = 0, ' '
	pid, errno := raw(unix.SYS_CLONE, uintptr(unix.SIGCHLD), 0, 0, 0, 0)
	if pid != 0 {
		*first, *last = saved, 0
	}
	return pid, errno
}

// becomePause prepares the first child to be PID 1 of a container without an image. That process
// reaps orphans and forwards signals to the main process, so that a program of the host behaves as
// it does on the host.
//
//go:nosplit
//go:norace
func (s *initState) becomePause() {
	const mainPID = 2
	s.signalTo = mainPID
	s.events[1].Fd = -1
	const title = pausePath + "\x00"
	for i := range len(title) {
		*at[byte](s.title[0] + uintptr(i)) = title[i]
	}
}

// run executes the system calls, and exits the process if one fails.
//
//go:nosplit
//go:norace
func (p *initPlan) run(c *syscallList) {
	for i := range c.calls {
		call := &c.calls[i]
		if _, errno := raw(call.trap, call.args[0], call.args[1], call.args[2], call.args[3], call.args[4]); errno != 0 && call.op != "" {
			p.fail(call.op, errno)
		}
	}
}

//go:nosplit
//go:norace
func (p *initPlan) fail(op string, errno syscall.Errno) {
	p.failure.errno = errno
	for i := range min(len(op), len(p.failure.op)) {
		p.failure.op[i] = op[i]
	}
	raw(unix.SYS_WRITE, uintptr(p.report[1]), uintptr(unsafe.Pointer(&p.failure)), unsafe.Sizeof(p.failure), 0, 0)
	raw(unix.SYS_EXIT_GROUP, 1, 0, 0, 0, 0)
}

// discardGarbage frees the Go memory that the init process inherited when it was forked. It keeps
// the pages around the current stack frame.
//
//go:nosplit
//go:norace
func (s *initState) discardGarbage() {
	var local byte
	page := uintptr(unsafe.Pointer(&local)) &^ (s.pageSize - 1)
	for i := range s.garbage {
		start, end := s.garbage[i][0], s.garbage[i][1]
		if below := min(end, page-s.pageSize); start < below {
			raw(unix.SYS_MADVISE, start, below-start, unix.MADV_DONTNEED, 0, 0)
		}
		if above := max(start, page+2*s.pageSize); above < end {
			raw(unix.SYS_MADVISE, above, end-above, unix.MADV_DONTNEED, 0, 0)
		}
	}
}

// serve is the main loop of the init process and the pause process. It does not return.
//
//go:nosplit
//go:norace
func (s *initState) serve() {
	s.discardGarbage()
	for {
		raw(unix.SYS_PPOLL, address(&s.events), uintptr(len(s.events)), 0, 0, 0)
		if s.events[0].Revents != 0 {
			s.handleSignal()
		}
		if s.events[1].Revents != 0 {
			s.handleRequest()
		}
	}
}

//go:nosplit
//go:norace
func (s *initState) handleSignal() {
	switch _, errno := raw(unix.SYS_READ, uintptr(s.events[0].Fd), address(&s.signal), unsafe.Sizeof(s.signal), 0, 0); {
	case errno != 0:
	case s.signal.Signo == uint32(unix.SIGCHLD):
		s.reap()
	default:
		raw(unix.SYS_KILL, s.signalTo, uintptr(s.signal.Signo), 0, 0, 0)
	}
}

// anyChild is the argument -1 of wait4(2).
const anyChild = ^uintptr(0)

// stoppedStatus is the low byte of the wait status of a child that a signal has suspended.
const stoppedStatus = 0x7f

// reap reports the exits of children. When the main process has exited, the init process exits too.
//
//go:nosplit
//go:norace
func (s *initState) reap() {
	for {
		pid, errno := raw(unix.SYS_WAIT4, anyChild, address(&s.result.value), unix.WNOHANG|unix.WUNTRACED, address(&s.result.usage), 0)
		if errno != 0 || pid == 0 {
			return
		}
		if byte(s.result.value) == stoppedStatus {
			// A reaper can't ignore SIGSTOP. It must continue, or its exec would never report a
			// result.
			if s.needsReapers && pid != s.signalTo {
				raw(unix.SYS_KILL, pid, uintptr(unix.SIGCONT), 0, 0, 0)
			}
			continue
		}
		for socket := range uintptr(len(s.children)) {
			if s.children[socket] != int32(pid) {
				continue
			}
			s.send(socket, ctlExited, s.result.value)
			if socket == initCtlFD {
				raw(unix.SYS_EXIT_GROUP, 0, 0, 0, 0, 0)
			}
			s.children[socket] = 0
			hangUp(socket)
		}
	}
}

// handleRequest receives a ctlExec packet and starts its command.
//
//go:nosplit
//go:norace
func (s *initState) handleRequest() {
	s.forgetEndedExecs()
	f := &s.request.files
	*f = execFiles{-1, -1, -1, -1, -1}
	s.message.Controllen = uint64(unsafe.Sizeof(s.request))
	// A result of 0 means that the supervisor has exited. The container must then end too.
	if n, _ := raw(unix.SYS_RECVMSG, initCtlFD, address(&s.message), unix.MSG_CMSG_CLOEXEC, 0, 0); n == 0 {
		for s.subreaper {
			if !s.killChildren() {
				break
			}
		}
		raw(unix.SYS_EXIT_GROUP, 1, 0, 0, 0, 0)
	}
	socket := uintptr(f.socket)
	pid := uintptr(0)
	errno := unix.EMFILE
	if socket < uintptr(len(s.children)) {
		pid, errno = s.forkHidden()
		if errno == 0 {
			s.children[socket] = int32(pid)
		}
	}
	if errno != 0 {
		s.send(socket, ctlBadCommand, uint32(errno))
		hangUp(socket)
	} else if pid == 0 {
		if s.needsReapers {
			s.forkBelowReaper(socket)
		}
		if f.stdin < 0 {
			f.stdin = s.null
		}
		for to, from := range [...]int32{f.stdin, f.stdout, f.stderr} {
			_, errno = raw(unix.SYS_DUP3, uintptr(from), uintptr(to), 0, 0, 0)
			s.check(socket, ctlBadCommand, errno)
		}
		s.execute(uintptr(f.command), socket)
	}
	for _, fd := range [...]int32{f.command, f.stdin, f.stdout, f.stderr} {
		raw(unix.SYS_CLOSE, uintptr(fd), 0, 0, 0, 0)
	}
}

// forgetEndedExecs closes the sockets that the supervisor has closed. A reaper lives as long as a
// daemon of its exec, so such sockets would otherwise fill s.children.
//
//go:nosplit
//go:norace
func (s *initState) forgetEndedExecs() {
	for socket := uintptr(initCtlFD + 1); socket < uintptr(len(s.children)); socket++ {
		if s.children[socket] == 0 {
			continue
		}
		// The supervisor never writes to this socket, so a read fails with EAGAIN while the other
		// end is open.
		if _, errno := raw(unix.SYS_RECVFROM, socket, 0, 0, unix.MSG_DONTWAIT, 0); errno != unix.EAGAIN {
			s.children[socket] = 0
			hangUp(socket)
		}
	}
}

// killChildren kills the children of the init process and their process groups, and reports whether
// it has killed any. The init process then adopts the children of the killed processes, so repeated
// calls kill all descendants. killChildren starts no process or thread. It therefore works even if
// the pod has reached its limit of processes, where a Go program could not start.
//
//go:nosplit
//go:norace
func (s *initState) killChildren() (killed bool) {
	dir, _ := raw(unix.SYS_OPENAT, atCWD, address(unsafe.StringData("/proc\x00")), unix.O_DIRECTORY, 0, 0)
	for start := address(&s.entries); ; {
		size, errno := raw(unix.SYS_GETDENTS64, dir, start, uintptr(len(s.entries)), 0, 0)
		if errno != 0 || size == 0 {
			break
		}
		for p := start; p < start+size; p += uintptr(at[unix.Dirent](p).Reclen) {
			var pid uintptr
			for c := address(&at[unix.Dirent](p).Name); '0' <= *at[byte](c) && *at[byte](c) <= '9'; c++ {
				pid = 10*pid + uintptr(*at[byte](c)-'0')
			}
			// waitid(2) succeeds only if pid is a child of this process. It fails for 0, the value
			// for entries that are not processes.
			// Killing the child is safe, because its PID can't be reused before it is reaped.
			if _, errno := raw(unix.SYS_WAITID, unix.P_PID, pid, 0, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, 0); errno == 0 {
				raw(unix.SYS_KILL, -pid, uintptr(unix.SIGKILL), 0, 0, 0)
				_, errno = raw(unix.SYS_KILL, pid, uintptr(unix.SIGKILL), 0, 0, 0)
				killed = killed || errno == 0
			}
		}
	}
	raw(unix.SYS_CLOSE, dir, 0, 0, 0, 0)
	// Reap the killed children. Only the first call blocks, and the later calls reap the children
	// that have already exited.
	for options := uintptr(0); killed; options = unix.WNOHANG {
		if pid, errno := raw(unix.SYS_WAIT4, anyChild, 0, options, 0, 0); errno != 0 || pid == 0 {
			break
		}
	}
	return killed
}

//go:nosplit
//go:norace
func (s *initState) send(socket uintptr, kind byte, value uint32) syscall.Errno {
	s.result.kind, s.result.value = kind, value
	_, errno := raw(unix.SYS_SENDTO, socket, address(&s.result), unsafe.Sizeof(s.result), unix.MSG_NOSIGNAL, 0)
	return errno
}

// hangUp shuts down and closes the socket of an exec. Closing alone is not enough, because a child
// that is still starting may have a copy of the descriptor. The supervisor would then not see the
// end of the connection.
//
//go:nosplit
//go:norace
func hangUp(socket uintptr) {
	raw(unix.SYS_SHUTDOWN, socket, unix.SHUT_WR, 0, 0, 0)
	raw(unix.SYS_CLOSE, socket, 0, 0, 0, 0)
}

//go:nosplit
//go:norace
func raw(trap, a1, a2, a3, a4, a5 uintptr) (uintptr, syscall.Errno) {
	result, _, errno := syscall.RawSyscall6(trap, a1, a2, a3, a4, a5, 0)
	return result, errno
}

//go:nosplit
func address[T any](p *T) uintptr { return uintptr(unsafe.Pointer(p)) }

// at converts an address to a pointer. Use it only for memory outside the Go heap.
//
//go:nosplit
func at[T any](address uintptr) *T { return (*T)(unsafe.Add(nil, address)) }

func bytesOf[T any](p *T) []byte { return unsafe.Slice((*byte)(unsafe.Pointer(p)), unsafe.Sizeof(*p)) }
