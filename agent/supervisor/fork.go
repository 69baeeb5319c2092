package supervisor

import (
	"errors"
	"os"
	"runtime"
	"syscall"
	"unsafe"

	"golang.org/x/sys/unix"
)

// childCalls are the system calls that a child makes between fork and exec. Only then does a Go program have a single thread, which
// is needed to join a user namespace and to confine a whole process. syscall.ForkExec has no place for such calls.
type childCalls struct {
	calls []childCall
	// memory keeps the arguments on the heap, where they don't move.
	memory []unsafe.Pointer
}

type childCall struct {
	what string
	trap uintptr
	args [6]uintptr
}

// newChildCalls begins with the calls that reset all signals: Go's handlers can't run in the child, and what an ancestor has ignored or
// blocked must not reach a container.
func newChildCalls() *childCalls {
	c := &childCalls{calls: make([]childCall, 0, 160)}
	const setSize = 8
	zero := unsafe.Pointer(new([4]uint64)) // a struct sigaction with SIG_DFL, and an empty signal set
	for s := syscall.Signal(1); s <= 8*setSize; s++ {
		if s != unix.SIGKILL && s != unix.SIGSTOP {
			c.add("reset signals", unix.SYS_RT_SIGACTION, int(s), zero, 0, setSize)
		}
	}
	c.add("unblock signals", unix.SYS_RT_SIGPROCMASK, unix.SIG_SETMASK, zero, 0, setSize)
	return c
}

// add appends a call; what names it in the error if it fails. An argument is an int, a string, a []string or an unsafe.Pointer.
func (c *childCalls) add(what string, trap uintptr, args ...any) {
	call := childCall{what: what, trap: trap}
	for i, arg := range args {
		var p unsafe.Pointer
		switch v := arg.(type) {
		case int:
			call.args[i] = uintptr(v)
			continue
		case string:
			p = cString(v)
		case []string:
			list := make([]unsafe.Pointer, len(v)+1)
			for j, s := range v {
				list[j] = cString(s)
			}
			p = unsafe.Pointer(&list[0])
		default:
			p = v.(unsafe.Pointer)
		}
		c.memory = append(c.memory, p)
		call.args[i] = uintptr(p)
	}
	c.calls = append(c.calls, call)
}

func cString(s string) unsafe.Pointer { return unsafe.Pointer(unsafe.StringData(s + "\x00")) }

// childFailure is what a child reports when a call fails.
type childFailure struct {
	index int
	errno syscall.Errno
}

// run forks a child with the flags of clone(2). It returns when the last call, an exec, has succeeded, or when a call has failed.
func (c *childCalls) run(flags uintptr) error {
	var pipe [2]int
	if err := unix.Pipe2(pipe[:], unix.O_CLOEXEC); err != nil {
		return os.NewSyscallError("pipe", err)
	}
	report := os.NewFile(uintptr(pipe[0]), "report")
	defer report.Close()
	var failure childFailure
	errno := forkAndCall(flags|uintptr(unix.SIGCHLD), c.calls, uintptr(pipe[1]), &failure)
	runtime.KeepAlive(c)
	unix.Close(pipe[1])
	if errno != 0 {
		return os.NewSyscallError("clone", errno)
	}
	if n, _ := report.Read(unsafe.Slice((*byte)(unsafe.Pointer(&failure)), unsafe.Sizeof(failure))); n > 0 {
		return errors.New(c.calls[failure.index].what + ": " + failure.errno.Error())
	}
	return nil
}

// forkAndCall returns in the parent only. The child has no working Go runtime: it must not allocate, lock or grow its stack.
//
//go:nosplit
//go:norace
//go:noinline
func forkAndCall(flags uintptr, calls []childCall, report uintptr, failure *childFailure) syscall.Errno {
	if pid, _, errno := syscall.RawSyscall6(unix.SYS_CLONE, flags, 0, 0, 0, 0, 0); pid != 0 || errno != 0 {
		return errno
	}
	for i := range calls {
		a := &calls[i].args
		if _, _, errno := syscall.RawSyscall6(calls[i].trap, a[0], a[1], a[2], a[3], a[4], a[5]); errno != 0 {
			failure.index, failure.errno = i, errno
			break
		}
	}
	syscall.RawSyscall6(unix.SYS_WRITE, report, uintptr(unsafe.Pointer(failure)), unsafe.Sizeof(*failure), 0, 0, 0)
	for {
		syscall.RawSyscall6(unix.SYS_EXIT_GROUP, 1, 0, 0, 0, 0, 0)
	}
}
