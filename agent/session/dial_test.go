package session

import (
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

// grpc-go 1.85.1 sets TCP_USER_TIMEOUT of a *net.TCPConn to its ping timeout, and leaves other
// types alone (internal/syscall, gRFC A18).
func TestDeadMachineIsNoticedSoonerThanASlowCoordinator(t *testing.T) {
	listener, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer listener.Close()
	conn, err := dial(t.Context(), listener.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	raw, _ := conn.(struct{ net.Conn }).Conn.(*net.TCPConn).SyscallConn()
	var timeout int
	_ = raw.Control(func(fd uintptr) { timeout, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT) })
	if timeout != int(ackTimeout.Milliseconds()) {
		t.Errorf("the kernel waits %d ms (%v), want %v", timeout, err, ackTimeout)
	}
}
