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

// The init process is PID 1 of a container. It starts the command, forwards signals to it, reaps orphans, and reports the
// command's exit. On the first exec request, it starts the exec server, which runs additional commands in the container.
//
// The init process is forked in runSetup, and does not call execve(2) afterwards. It therefore has no working Go runtime, and it
// discards the memory that it has inherited. The functions marked nosplit run in this process. They must not allocate, lock,
// store pointers or use global variables.

// initPlan lists the system calls that a container's init process makes before it enters its main loop.
type initPlan struct {
	// flags are for clone(2).
	flags uintptr
	// confine lists the calls with which the init process isolates itself, before it forks.
	confine syscallList
	// command lists the system calls that execute the container's command after the fork.
	command syscallList
	// commandIsInit makes the container's command run as PID 1. muster's init process then runs as a child of the command, and only
	// starts the exec server.
	commandIsInit bool
	// report is a pipe through which the forked processes send a childFailure to the process that sets up the container. If the
	// command starts successfully, the pipe closes without any data.
	report  [2]int
	failure childFailure
}

// initState contains all data that the main loop of a container's init process uses. It lives in a separate mapping outside the Go heap.
type initState struct {
	// main is the PID of the container's command, or 0 if initPlan.commandIsInit is set.
	// server is the PID of the exec server, or 0 if none is running.
	main, server uintptr
	// program, argv and env are the arguments of execveat(2). They start the server that runs exec requests in the container.
	program, argv, env uintptr
	// events lists the polled descriptors: a signalfd and the control socket.
	events   [2]unix.PollFd
	signal   unix.SignalfdSiginfo
	exit     exitPacket
	pause    unix.Timespec
	zero     uint64 // used as both an empty C string and an empty signal set
	pageSize uintptr
	// garbage lists the address ranges that the init process frees after it is forked. They contain the parent's Go heap and
	// runtime data.
	garbage [32][2]uintptr
}

// exitPacket is the layout of a ctlExited packet. status is the command's wait status.
type exitPacket struct {
	kind   [4]byte
	status uint32
}

// newInitState allocates an initState in a new memory mapping. maps is the content of /proc/self/maps, read before this call. The
// init process later frees all anonymous memory that maps lists, so maps must not list the new mapping.
func newInitState(server *program, maps string) (*initState, error) {
	lists := slices.Concat(server.argv, []string{""}, server.env, []string{""}) // "" becomes a null pointer
	const word = int(unsafe.Sizeof(uintptr(0)))
	head := int(unsafe.Sizeof(initState{}))
	text := head + word*len(lists)
	memory, err := unix.Mmap(-1, 0, text+len(strings.Join(lists, "\x00")), unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANON)
	if err != nil {
		return nil, os.NewSyscallError("mmap", err)
	}
	pointers := unsafe.Slice((*uintptr)(unsafe.Pointer(&memory[head])), len(lists))
	for i, s := range lists {
		if s != "" {
			pointers[i] = address(&memory[text])
			text += copy(memory[text:], s) + 1
		}
	}
	signals, err := unix.Signalfd(-1, &unix.Sigset_t{Val: [16]uint64{allSignals}}, unix.SFD_CLOEXEC|unix.SFD_NONBLOCK)
	if err != nil {
		return nil, os.NewSyscallError("signalfd", err)
	}
	s := (*initState)(unsafe.Pointer(&memory[0]))
	*s = initState{
		program: uintptr(server.fd), argv: address(&pointers[0]), env: address(&pointers[len(server.argv)+1]),
		events: [2]unix.PollFd{{Fd: int32(signals), Events: unix.POLLIN}, {Fd: initCtlFD, Events: unix.POLLIN}},
		exit:   exitPacket{kind: [4]byte{ctlExited}}, pause: unix.Timespec{Nsec: 100e6}, pageSize: uintptr(os.Getpagesize()),
	}
	ranges := anonymousRanges(maps)
	// With glibc, exclude nothing from the fork, because the kernel writes the child's thread data into one of these ranges.
	if !isDynamic(maps) {
		ranges = excludeFromFork(ranges, address(server))
	}
	copy(s.garbage[:], ranges)
	return s, nil
}

// excludeFromFork speeds up fork by setting MADV_DONTFORK on the address ranges far above the Go heap. Those ranges contain the
// Go allocator's metadata. It returns the other ranges. The last argument is any address in the Go heap.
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

// anonymousRanges returns the writable, unnamed memory ranges in the text of /proc/self/maps. This excludes the main stack, which
// holds the command line.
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

// start forks the container's init process, and waits until the container's command is running or has failed to start.
func (p *initPlan) start(s *initState) error {
	errno := p.fork(s)
	runtime.KeepAlive(p)
	if errno != 0 {
		return os.NewSyscallError("start the init", errno)
	}
	unix.Close(p.report[1])
	f := &p.failure
	if n, _ := unix.Read(p.report[0], unsafe.Slice((*byte)(unsafe.Pointer(f)), unsafe.Sizeof(*f))); n > 0 {
		return errors.New(f.String())
	}
	return nil
}

// fork creates the container's init process. It returns only in the parent; the child runs its main loop forever.
//
//go:nosplit
//go:norace
//go:noinline
func (p *initPlan) fork(s *initState) syscall.Errno {
	if pid, errno := raw(unix.SYS_CLONE, p.flags|uintptr(unix.SIGCHLD), 0, 0, 0, 0); pid != 0 {
		return errno
	}
	p.run(&p.confine)
	pid, errno := raw(unix.SYS_CLONE, uintptr(unix.SIGCHLD), 0, 0, 0, 0)
	if errno != 0 {
		p.fail("start the command", errno)
	}
	if s.main = pid; (pid == 0) != p.commandIsInit {
		p.run(&p.command) // does not return
	}
	raw(unix.SYS_CLOSE, uintptr(p.report[1]), 0, 0, 0, 0)
	s.discardGarbage()
	for {
		s.handleEvent()
	}
}

// run executes the system calls, and exits the process if one fails.
//
//go:nosplit
//go:norace
func (p *initPlan) run(c *syscallList) {
	for i := 0; i < len(c.calls); i++ {
		call := &c.calls[i]
		if call.trap == failTrap {
			p.fail(call.op, 0)
		}
		switch _, errno := raw(call.trap, call.args[0], call.args[1], call.args[2], call.args[3], call.args[4]); {
		case errno == 0, errno == call.tolerate:
		case call.condition:
			i++
		default:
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

// discardGarbage frees the Go memory that the init process inherited when it was forked. It keeps the pages around the current
// stack frame.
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

// handleEvent waits for a signal and handles it. If no exec server is running, it also watches the control socket, and starts the
// exec server when a packet arrives.
//
//go:nosplit
//go:norace
func (s *initState) handleEvent() {
	events := uintptr(1)
	if s.events[1].Revents = 0; s.server == 0 {
		events = 2
	}
	raw(unix.SYS_PPOLL, uintptr(unsafe.Pointer(&s.events)), events, 0, 0, 0)
	_, errno := raw(unix.SYS_READ, uintptr(s.events[0].Fd), uintptr(unsafe.Pointer(&s.signal)), unsafe.Sizeof(s.signal), 0, 0)
	switch {
	case errno == 0 && s.signal.Signo == uint32(unix.SIGCHLD):
		s.reap()
	case errno == 0 && s.main != 0:
		raw(unix.SYS_KILL, s.main, uintptr(s.signal.Signo), 0, 0, 0)
	}
	if s.events[1].Revents != 0 {
		s.startServer()
	}
}

//go:nosplit
//go:norace
func (s *initState) reap() {
	const anyChild = ^uintptr(0)
	for {
		switch pid, errno := raw(unix.SYS_WAIT4, anyChild, uintptr(unsafe.Pointer(&s.exit.status)), unix.WNOHANG, 0, 0); {
		case errno != 0 || pid == 0:
			return
		case pid == s.main:
			raw(unix.SYS_WRITE, initCtlFD, uintptr(unsafe.Pointer(&s.exit)), unsafe.Sizeof(s.exit), 0, 0)
			raw(unix.SYS_EXIT_GROUP, 0, 0, 0, 0, 0)
		case pid == s.server:
			s.serverFailed()
		}
	}
}

//go:nosplit
//go:norace
func (s *initState) startServer() {
	pid, errno := raw(unix.SYS_CLONE, uintptr(unix.SIGCHLD), 0, 0, 0, 0)
	if s.server = pid; errno != 0 {
		s.serverFailed()
	} else if pid == 0 {
		zero := uintptr(unsafe.Pointer(&s.zero))
		raw(unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, zero, 0, signalSetSize, 0)
		raw(unix.SYS_DUP3, 0, 1, 0, 0, 0) // keep the exec server's output out of the container's log
		raw(unix.SYS_DUP3, 0, 2, 0, 0, 0)
		raw(unix.SYS_EXECVEAT, s.program, zero, s.argv, s.env, unix.AT_EMPTY_PATH)
		raw(unix.SYS_EXIT_GROUP, 1, 0, 0, 0, 0)
	}
}

// serverFailed records that the exec server is not running, and sleeps briefly before it can be started again. The pause avoids a
// busy loop in a container that has reached its memory or PID limit.
//
//go:nosplit
//go:norace
func (s *initState) serverFailed() {
	s.server = 0
	raw(unix.SYS_NANOSLEEP, uintptr(unsafe.Pointer(&s.pause)), 0, 0, 0, 0)
}

//go:nosplit
//go:norace
func raw(trap, a1, a2, a3, a4, a5 uintptr) (uintptr, syscall.Errno) {
	result, _, errno := syscall.RawSyscall6(trap, a1, a2, a3, a4, a5, 0)
	return result, errno
}

func address[T any](p *T) uintptr { return uintptr(unsafe.Pointer(p)) }
