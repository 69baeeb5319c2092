package supervisor

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestSupervisorReceivesNoDescriptorFromAContainer(t *testing.T) {
	pair, err := controlPair()
	var pipe [2]int
	if err = errors.Join(err, unix.Pipe2(pipe[:], unix.O_CLOEXEC|unix.O_NONBLOCK)); err != nil {
		t.Fatal(err)
	}
	defer unix.Close(pair[0])
	defer unix.Close(pair[1])
	defer unix.Close(pipe[0])
	if err := errors.Join(unix.Sendmsg(pair[1], []byte{ctlMain}, unix.UnixRights(pipe[1]), nil, 0), unix.Close(pipe[1])); err != nil {
		t.Fatal(err)
	}
	if p, err := readControl(pair[0], make([]byte, 1)); err != nil || p.sender != os.Getpid() {
		t.Errorf("got %+v, %v; want this process as the sender", p, err)
	}
	if n, err := unix.Poll([]unix.PollFd{{Fd: int32(pipe[0])}}, 10_000); n != 1 && !errors.Is(err, unix.EINTR) {
		t.Errorf("the descriptor that was sent is still open: %v", err)
	}
}
