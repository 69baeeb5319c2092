package attempt

import (
	"context"
	"io"
	"net"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A socket that was disconnected with AF_UNSPEC gets no random sequence number for its next connection. It continues after the last
// one, also with another server (Linux 7.3, tcp_disconnect in net/ipv4/tcp.c).
func TestEachStreamHasANewSocket(t *testing.T) {
	check := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	listener, err := net.Listen("tcp4", "127.0.0.1:0")
	check(err)
	defer listener.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dialer := NewDialer()
	seen := map[uint64]bool{}
	for i := range 5 {
		stream, err := dialer.Dial(ctx, listener.Addr().(*net.TCPAddr).AddrPort())
		check(err)
		cookie, err := unix.GetsockoptUint64(stream.fd, unix.SOL_SOCKET, unix.SO_COOKIE)
		check(err)
		if seen[cookie] {
			t.Errorf("connection %d has the socket of an earlier one", i)
		}
		seen[cookie] = true
		_, err = io.WriteString(stream, "ping")
		check(err)
		server, err := listener.Accept()
		check(err)
		check(server.(*net.TCPConn).CloseWrite())
		stream.Linger()
		_, err = io.ReadAll(server)
		check(err)
		server.Close()
	}
}
