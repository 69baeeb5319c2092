package supervisor

import (
	"math"
	"slices"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// syscallList are system calls that are prepared before a fork and made after it. Only then does a Go program have a single thread,
// which is needed to join a user namespace and to confine a whole process. syscall.ForkExec has no place for such calls.
type syscallList struct {
	calls []plannedSyscall
	// memory keeps the arguments on the heap, where they don't move.
	memory []unsafe.Pointer
}

type plannedSyscall struct {
	op   string
	trap uintptr
	args [5]uintptr
	// tolerate is an error that counts as success. If a condition fails, the next call is skipped.
	tolerate  syscall.Errno
	condition bool
}

// failTrap is a trap that always fails.
const failTrap = ^uintptr(0)

// The kernel's signal set has one bit for each of 64 signals.
const (
	signalSetSize = 8
	allSignals    = ^uint64(0)
)

// add appends a call; what names it in the error if it fails. An argument is an int, a string or an unsafe.Pointer.
func (c *syscallList) add(op string, trap uintptr, args ...any) *plannedSyscall {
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
	return &c.calls[len(c.calls)-1]
}

func cString(s string) unsafe.Pointer { return unsafe.Pointer(unsafe.StringData(s + "\x00")) }

func cStrings(all []string) unsafe.Pointer {
	list := make([]unsafe.Pointer, len(all)+1)
	for i, s := range all {
		list[i] = cString(s)
	}
	return unsafe.Pointer(&list[0])
}

func (c *syscallList) blockSignals(set uint64) {
	c.add("set the signal mask", unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, unsafe.Pointer(&set), 0, signalSetSize)
}

// resetSignals restores the default action of all signals: Go's handlers can't run after a fork, and a container must not inherit
// an ignored signal.
func (c *syscallList) resetSignals() {
	defaultAction := unsafe.Pointer(new([4]uint64)) // a struct sigaction
	for s := syscall.Signal(1); s <= 8*signalSetSize; s++ {
		if s != unix.SIGKILL && s != unix.SIGSTOP {
			c.add("reset signals", unix.SYS_RT_SIGACTION, int(s), defaultAction, 0, signalSetSize)
		}
	}
}

// closeOthers closes all descriptors except the standard streams and keep.
func (c *syscallList) closeOthers(keep ...int) {
	slices.Sort(keep)
	next := unix.Stderr + 1
	for _, fd := range append(keep, math.MaxInt32) {
		if next < fd {
			c.add("close descriptors", unix.SYS_CLOSE_RANGE, next, fd-1)
		}
		next = fd + 1
	}
}

// childFailure is what a child reports when a call fails.
type childFailure struct {
	errno syscall.Errno
	op    [512]byte
}

func (f *childFailure) String() string {
	if f.errno == 0 {
		return unix.ByteSliceToString(f.op[:])
	}
	return unix.ByteSliceToString(f.op[:]) + ": " + f.errno.Error()
}
