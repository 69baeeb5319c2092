package attempt

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// This file lets checks (the monitoring of services that muster does not run) use the non-blocking sockets and the poller of fast.go. A
// check has its own rules for judging a response, so it gets the raw bytes and not a Result.

// Dialer opens Streams. It has its own poller and sockets, so its load can't delay an Attempter. It is safe for concurrent use.
type Dialer struct {
	sockets socketPool
	poller  poller
}

// NewDialer returns a Dialer. Its sockets that wait for the server's FIN use at most about 1/16 of the process's limit of open files.
func NewDialer() *Dialer {
	var files unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &files) // never fails
	return &Dialer{
		sockets: socketPool{limit: int(min(maxLingering, 1+files.Cur/16))},
		// A Stream calls sweepNow when its context ends. The poller therefore does not need to check for canceled Streams at short intervals.
		poller: poller{interval: time.Hour},
	}
}

// Stream is a TCP connection that is cheaper than a net.TCPConn. Only one goroutine at a time may call its methods, including Close. It has
// a single deadline for reads and writes, and its errors do not include the addresses.
type Stream struct {
	conn
	dialer *Dialer
}

// Dial opens a TCP connection. ctx must have a deadline, and applies to later reads and writes too. If Dial returns
// errors.ErrUnsupported, the caller must connect with package net instead.
//
// The caller's first operation must be a write or a close, not a read. The last ACK of the TCP handshake is sent together with that
// operation. Otherwise the server may not see the connection for 200 ms; see deferACK.
func (d *Dialer) Dial(ctx context.Context, to netip.AddrPort) (*Stream, error) {
	if to.Addr().Zone() != "" || ctx.Err() != nil || d.poller.open() != nil {
		return nil, errors.ErrUnsupported
	}
	s := &Stream{conn{to: to, ctx: ctx, socket: socket{fd: -1}, resume: make(chan struct{}, 1)}, d}
	s.deadline, _ = ctx.Deadline()
	if err := s.connect(); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

// connect always opens a new socket, because a reused socket would continue the sequence numbers of its last connection. One target could
// then predict the sequence numbers for the next target. Also, a server without TCP timestamps would reject some SYNs as old.
func (s *Stream) connect() error {
	next := s.dial()
	for next == wait {
		if err := s.await(unix.EPOLLOUT); err != nil {
			return err
		}
		next = s.finishConnect()
	}
	if next == fallBack {
		return errors.ErrUnsupported
	}
	return s.err
}

// await blocks until the socket has one of the given epoll events, the Stream's deadline passes, or its context ends.
func (s *Stream) await(events uint32) error {
	s.awaited = events
	s.next = wait
	if err := s.dialer.poller.add(&s.conn); err != nil {
		return err
	}
	select {
	case <-s.resume:
	case <-s.ctx.Done():
		s.dialer.poller.sweepNow()
		<-s.resume
	}
	return s.expired()
}

// expired returns an error after the deadline or the end of the context.
func (s *Stream) expired() error {
	if time.Until(s.deadline) <= 0 {
		return os.ErrDeadlineExceeded
	}
	return s.ctx.Err()
}

// transfer reads or writes once, as soon as the socket is ready for it.
func (s *Stream) transfer(call func(int, []byte) (int, error), p []byte, events uint32) (int, error) {
	err := s.expired()
	for err == nil {
		if n, err := call(s.fd, p); !errors.Is(err, unix.EAGAIN) {
			return max(0, n), err
		}
		err = s.await(events)
	}
	return 0, err
}

func (s *Stream) Read(p []byte) (int, error) {
	n, err := s.transfer(read, p, unix.EPOLLIN)
	if n == 0 && err == nil && len(p) > 0 {
		return 0, io.EOF
	}
	return n, err
}

func (s *Stream) Write(p []byte) (sent int, err error) {
	// Turn off Nagle's algorithm for every write after the first. It would delay this write until the earlier data is acknowledged.
	if s.sent > 0 {
		enable(s.fd, unix.TCP_NODELAY)
	}
	for sent < len(p) && err == nil {
		var n int
		n, err = s.transfer(write, p[sent:], unix.EPOLLOUT)
		sent += n
	}
	s.sent += sent
	return sent, err
}

// CloseWrite sends FIN.
func (s *Stream) CloseWrite() error { return shutdown(s.fd) }

// Close closes the socket at once. Unread data causes a reset.
func (s *Stream) Close() error {
	if s.fd >= 0 {
		closeSocket(s.fd)
	}
	s.fd = -1
	return nil
}

// Linger closes a TCP connection without a reset, and does not wait for the server; see close.go.
func (s *Stream) Linger() {
	s.dialer.sockets.put(s.socket, false, false)
	s.fd = -1
}

// SetContext replaces the context that was passed to Dial. It does not change the Stream's deadline.
func (s *Stream) SetContext(ctx context.Context) { s.ctx = ctx }

// SetDeadline limits later reads and writes. The time must not be zero.
func (s *Stream) SetDeadline(t time.Time) error {
	s.deadline = t
	return nil
}

// SetReadDeadline is the same as SetDeadline.
func (s *Stream) SetReadDeadline(t time.Time) error { return s.SetDeadline(t) }

// SetWriteDeadline does nothing. crypto/tls sets a write deadline in the past after it has sent close_notify. A Stream has a single
// deadline for reads and writes, so applying that deadline would make reads fail too.
func (s *Stream) SetWriteDeadline(time.Time) error { return nil }

// LocalAddr implements net.Conn.
func (s *Stream) LocalAddr() net.Addr { return net.TCPAddrFromAddrPort(localAddr(s.fd)) }

// RemoteAddr implements net.Conn.
func (s *Stream) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(s.to) }
