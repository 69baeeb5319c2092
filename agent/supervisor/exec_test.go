package supervisor

import (
	"net"
	"os"
	"runtime"
	"testing"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

func TestStalledSupervisorReportsNoFalseTimeout(t *testing.T) {
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(1))
	const timeout = time.Second
	var out capture
	if err := out.open(0); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(out.r)
	defer unix.Close(out.w)
	pair, err := controlPair()
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[1])
	run := execProcess{in: new(instance), socket: pair[0], timeout: timeout, start: time.Now()}
	var ends [2]int
	if err := unix.Pipe2(ends[:], unix.O_CLOEXEC); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(ends[0])
	defer unix.Close(ends[1])
	run.conn = ends[0]
	over, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_CLOEXEC)
	if err == nil {
		err = unix.TimerfdSettime(over, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(int64(timeout + timeout/10))}, nil)
	}
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(over)
	away := make(chan struct{})
	defer func() { <-away }()
	time.AfterFunc(outputPollDelay/4, func() { // by this time, execProcess.wait is polling for the command's exit
		defer close(away)
		// Stall the supervisor. With GOMAXPROCS=1, no other goroutine can run while a raw system
		// call blocks.
		new(initState).send(uintptr(pair[1]), ctlExited, 0)
		raw(unix.SYS_SHUTDOWN, uintptr(pair[1]), unix.SHUT_WR, 0, 0, 0)
		var times uint64
		unix.RawSyscall(unix.SYS_READ, uintptr(over), uintptr(unsafe.Pointer(&times)), unsafe.Sizeof(times))
	})
	if reply, err := run.wait(&out); err != nil || reply.ExitCode != 0 {
		t.Errorf("got %+v, %v", reply, err)
	}
}

// A child process has copies of all descriptors between fork and execve, and close(2) ends a
// connection only with the last copy.
func TestCloseReachesTheSupervisorDespiteACopyOfTheDescriptor(t *testing.T) {
	fds, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer unix.Close(fds[1])
	copied := os.NewFile(uintptr(fds[0]), "copy")
	defer copied.Close()
	conn, err := net.FileConn(copied)
	if err != nil {
		t.Fatal(err)
	}
	if err := (&ExecConn{conn: conn.(*net.UnixConn)}).Close(); err != nil {
		t.Fatal(err)
	}
	if n, err := unix.Poll([]unix.PollFd{{Fd: int32(fds[1]), Events: unix.POLLRDHUP}}, 0); n != 1 {
		t.Errorf("the server's end reports no hangup: %v", err)
	}
}
