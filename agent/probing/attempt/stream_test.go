package attempt

import (
	"context"
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// A socket that was disconnected with AF_UNSPEC gets no random sequence number for its next
// connection. It continues after the last one, also with another server (Linux 7.3, tcp_disconnect
// in net/ipv4/tcp.c).
func TestEachStreamHasANewSocket(t *testing.T) {
	listener, err := net.Listen("tcp4", "127.0.0.1:0")
	mustSucceed(t, err)
	defer listener.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	dialer := NewDialer()
	seen := map[uint64]bool{}
	for i := range 5 {
		stream, err := dialer.Dial(ctx, "tcp", listener.Addr().(*net.TCPAddr).AddrPort())
		mustSucceed(t, err)
		cookie, err := unix.GetsockoptUint64(stream.fd, unix.SOL_SOCKET, unix.SO_COOKIE)
		mustSucceed(t, err)
		if seen[cookie] {
			t.Errorf("connection %d has the socket of an earlier one", i)
		}
		seen[cookie] = true
		_, err = io.WriteString(stream, "ping")
		mustSucceed(t, err)
		server, err := listener.Accept()
		mustSucceed(t, err)
		mustSucceed(t, server.(*net.TCPConn).CloseWrite())
		stream.Linger()
		_, err = io.ReadAll(server)
		mustSucceed(t, err)
		server.Close()
	}
}

func mustSucceed(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// streamPair returns a Stream, and a function that accepts the server's side of it.
func streamPair(t *testing.T) (*Stream, func() *net.TCPConn) {
	t.Helper()
	listener, err := net.ListenTCP("tcp4", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)})
	mustSucceed(t, err)
	t.Cleanup(func() { listener.Close() })
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	t.Cleanup(cancel)
	stream, err := NewDialer().Dial(ctx, "tcp", listener.Addr().(*net.TCPAddr).AddrPort())
	mustSucceed(t, err)
	t.Cleanup(func() { stream.Close() })
	return stream, func() *net.TCPConn {
		server, err := listener.AcceptTCP()
		mustSucceed(t, err)
		t.Cleanup(func() { server.Close() })
		return server
	}
}

// connectedPair returns both sides of a connection on which the Stream has sent one byte.
func connectedPair(t *testing.T) (*Stream, *net.TCPConn) {
	t.Helper()
	stream, accept := streamPair(t)
	_, err := io.WriteString(stream, "a")
	mustSucceed(t, err)
	server := accept()
	_, err = server.Read(make([]byte, 1))
	mustSucceed(t, err)
	return stream, server
}

// awaitSleep returns when a goroutine sleeps in a direction of the Stream.
func awaitSleep(s *Stream, d *direction) {
	for isAsleep := false; !isAsleep; {
		time.Sleep(100 * time.Microsecond)
		s.mu.Lock()
		isAsleep = d.isAsleep
		s.mu.Unlock()
	}
}

func tcpInfo(t *testing.T, s *Stream) *unix.TCPInfo {
	t.Helper()
	info, err := unix.GetsockoptTCPInfo(s.fd, unix.IPPROTO_TCP, unix.TCP_INFO)
	mustSucceed(t, err)
	return info
}

// Without the last ACK of the handshake, a server that speaks first would see the connection 200 ms
// late.
func TestFirstReadCompletesTheTCPHandshake(t *testing.T) {
	stream, _ := streamPair(t)
	go stream.Read(make([]byte, 1))
	awaitSleep(stream, &stream.in)
	if sent := tcpInfo(t, stream).Segs_out; sent != 2 {
		t.Errorf("the Stream has sent %d packets, want SYN and ACK", sent)
	}
}

func TestAnotherGoroutineEndsAReadAndAWrite(t *testing.T) {
	for name, tc := range map[string]struct {
		end  func(*Stream, context.CancelFunc)
		want error
	}{
		"close":    {func(s *Stream, _ context.CancelFunc) { s.Close() }, net.ErrClosed},
		"linger":   {func(s *Stream, _ context.CancelFunc) { s.Linger() }, net.ErrClosed},
		"deadline": {func(s *Stream, _ context.CancelFunc) { s.SetDeadline(time.Now().Add(time.Millisecond)) }, os.ErrDeadlineExceeded},
		"cancel":   {func(_ *Stream, cancel context.CancelFunc) { cancel() }, context.Canceled},
	} {
		t.Run(name, func(t *testing.T) {
			stream, _ := connectedPair(t)
			ctx, cancel := context.WithCancel(t.Context())
			defer cancel()
			stream.SetContext(ctx)
			results := make(chan error)
			go func() {
				_, err := stream.Read(make([]byte, 1))
				results <- err
			}()
			go func() {
				var err error
				for block := make([]byte, 1<<20); err == nil; {
					_, err = stream.Write(block)
				}
				results <- err
			}()
			awaitSleep(stream, &stream.in)
			awaitSleep(stream, &stream.out)
			start := time.Now()
			tc.end(stream, cancel)
			for range 2 {
				if err := <-results; !errors.Is(err, tc.want) || time.Since(start) > 30*time.Second {
					t.Errorf("got %v after %v, want %v", err, time.Since(start), tc.want)
				}
			}
			stream.Close()
			idle := stream.dialer.waiters.idle
			if len(idle) != 2 || idle[0].events != 0 || idle[1].events != 0 {
				t.Errorf("want two idle waiters without a socket, got %+v", idle)
			}
		})
	}
}

func TestHeldWriteLeavesWithTheNextOperation(t *testing.T) {
	for name, next := range map[string]func(*Stream){
		"write": func(s *Stream) { io.WriteString(s, "more") },
		"FIN":   func(s *Stream) { s.CloseWrite() },
		"read":  func(s *Stream) { s.Read(make([]byte, 1)) },
	} {
		t.Run(name, func(t *testing.T) {
			stream, server := connectedPair(t)
			_, err := io.WriteString(server, "b")
			mustSucceed(t, err)
			stream.HoldNextWrite()
			_, err = io.WriteString(stream, "held")
			mustSucceed(t, err)
			next(stream)
			if info := tcpInfo(t, stream); info.Notsent_bytes != 0 {
				t.Errorf("%d bytes are still held", info.Notsent_bytes)
			}
		})
	}
}

func TestHeldWriteSharesAPacket(t *testing.T) {
	// Linux also sends held data after 200 ms, so a stalled try is repeated.
	for range 10 {
		stream, _ := connectedPair(t)
		stream.HoldNextWrite()
		io.WriteString(stream, "held")
		io.WriteString(stream, "more")
		if tcpInfo(t, stream).Data_segs_out == 2 {
			return
		}
	}
	t.Error("each write has its own packet")
}

func TestHeldWriteArrivesBeforeAReset(t *testing.T) {
	stream, server := connectedPair(t)
	_, err := io.WriteString(server, "unread")
	mustSucceed(t, err)
	stream.HoldNextWrite()
	io.WriteString(stream, "alert")
	stream.Close()
	if got, _ := io.ReadAll(server); string(got) != "alert" {
		t.Errorf("the server got %q", got)
	}
}

// With TCP_DEFER_ACCEPT, the first write of a client counts as a quick reply. Linux then delays the
// ACKs of the server's first response by 40 ms, which it does not do for a normal socket (Linux
// 7.3, tcp_event_data_sent in net/ipv4/tcp_output.c). A server with Nagle's algorithm sends the
// rest of its response only after that ACK.
func TestPartOfTheFirstResponseIsAcknowledgedBeforeAWait(t *testing.T) {
	stream, server := connectedPair(t)
	_, err := io.WriteString(server, "b")
	mustSucceed(t, err)
	go io.ReadFull(stream, make([]byte, 2))
	awaitSleepWithoutData(stream)
	if sent := tcpInfo(t, stream).Segs_out; sent < 3 {
		t.Errorf("the Stream has sent %d packets, want the SYN, the request and an ACK", sent)
	}
}

func TestSocketOfAServerThatHasClosedNeedsNoTimer(t *testing.T) {
	stream, server := connectedPair(t)
	mustSucceed(t, server.CloseWrite())
	_, err := io.ReadAll(stream)
	mustSucceed(t, err)
	stream.Linger()
	pool := &stream.dialer.sockets
	pool.mu.Lock()
	defer pool.mu.Unlock()
	if pool.scheduled {
		t.Error("the socket lingers")
	}
}
