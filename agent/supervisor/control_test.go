package supervisor

import (
	"errors"
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestSupervisorReceivesNoDescriptorFromAContainer(t *testing.T) {
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_SEQPACKET|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	own := os.NewFile(uintptr(pair[0]), "control")
	defer own.Close()
	defer unix.Close(pair[1])
	conn, err := own.SyscallConn()
	err = errors.Join(err, unix.SetsockoptInt(pair[0], unix.SOL_SOCKET, unix.SO_PASSCRED, 1),
		unix.Sendmsg(pair[1], []byte{ctlMain}, unix.UnixRights(unix.Stdin), nil, 0))
	if err != nil {
		t.Fatal(err)
	}
	if p, err := readControl(conn, make([]byte, 1)); err != nil || p.fd >= 0 || p.sender != os.Getpid() {
		t.Errorf("got %+v, %v; want this process as the sender, and no descriptor", p, err)
	}
}
