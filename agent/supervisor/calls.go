package supervisor

import (
	"math"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// syscallList is a list of system calls that is prepared before a fork and executed in the child.
// Some calls work only in a process with a single thread, such as those that join a user namespace
// or drop the privileges of the whole process. A Go program has a single thread only after a fork,
// and syscall.ForkExec has no hook for making calls at that point.
type syscallList struct {
	calls []plannedSyscall
	// memory keeps the pointer arguments of the system calls alive. Their data stays on the heap,
	// where it is neither freed nor moved.
	memory []unsafe.Pointer
}

type plannedSyscall struct {
	// op describes the call in error messages. If op is empty, a failure of the call is ignored.
	op   string
	trap uintptr
	args [5]uintptr
}

// The kernel's signal set has one bit for each of 64 signals.
const (
	signalSetSize = 8
	allSignals    = ^uint64(0)
)

// signalAction is the kernel's struct sigaction. The zero value selects a signal's default action.
type signalAction struct {
	handler uintptr
	_       [3]uint64
}

// ignoreHandler is SIG_IGN.
const ignoreHandler = 1

// add appends a system call. op describes it in error messages. Each argument must be an int, a
// string or an unsafe.Pointer.
func (c *syscallList) add(op string, trap uintptr, args ...any) {
	call := plannedSyscall{op: op, trap: trap}
	for i, arg := range args {
		var p unsafe.Pointer
		switch v := arg.(type) {
		case int:
			call.args[i] = uintptr(v)
			continue
		case string:
			p = cString(v)
		default:
			p = v.(unsafe.Pointer)
		}
		c.memory = append(c.memory, p)
		call.args[i] = uintptr(p)
	}
	c.calls = append(c.calls, call)
}

// try appends a system call whose failure is ignored.
func (c *syscallList) try(trap uintptr, args ...any) { c.add("", trap, args...) }

func cString(s string) unsafe.Pointer { return unsafe.Pointer(unsafe.StringData(s + "\x00")) }

func (c *syscallList) blockSignals(set uint64) {
	c.add("set the signal mask", unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, unsafe.Pointer(&set), 0, signalSetSize)
}

// resetSignals adds the system calls that restore the default action of all signals. This is
// necessary for two reasons. Go's signal handlers can't run after a fork, and a container must not
// start with an ignored signal.
func (c *syscallList) resetSignals() {
	defaultAction := unsafe.Pointer(new(signalAction))
	for s := syscall.Signal(1); s <= 8*signalSetSize; s++ {
		if s != unix.SIGKILL && s != unix.SIGSTOP {
			c.add("reset signals", unix.SYS_RT_SIGACTION, int(s), defaultAction, 0, signalSetSize)
		}
	}
}

// closeOthers adds the calls that close all file descriptors, except for the standard streams and
// the given descriptors.
func (c *syscallList) closeOthers(keep ...int) {
	slices.Sort(keep)
	next := unix.Stderr + 1
	for _, fd := range append(keep, math.MaxInt32) {
		if next < fd {
			c.add("close descriptors", unix.SYS_CLOSE_RANGE, next, fd-1)
		}
		next = max(next, fd+1)
	}
}

// childFailure is the message that the forked child sends to its parent when a system call fails.
type childFailure struct {
	errno syscall.Errno
	op    [512]byte
}

func (f *childFailure) String() string {
	return unix.ByteSliceToString(f.op[:]) + ": " + f.errno.Error()
}
