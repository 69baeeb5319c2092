package attempt

import (
	"context"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// This file lets checks (the monitoring of services that muster does not run) use the non-blocking
// sockets of socket.go. A check has its own rules for judging a response, so it gets the raw bytes
// and not a Result.

// Dialer opens Streams. It shares nothing with an Attempter, so its load can't delay one. It is
// safe for concurrent use.
type Dialer struct {
	sockets socketPool
	waiters waiterPool
	sources sourceFinder
}

// NewDialer returns a Dialer. Its sockets that wait for the server's FIN use at most about 1/16 of
// the process's limit of open files.
func NewDialer() *Dialer {
	var files unix.Rlimit
	_ = unix.Getrlimit(unix.RLIMIT_NOFILE, &files) // never fails
	return &Dialer{sockets: socketPool{limit: int(min(maxLingering, 1+files.Cur/16))}}
}

// Stream is a TCP or UDP connection that is cheaper than those of package net. It has a single
// deadline for reads and writes. It needs a second file descriptor to wait; see waiter. It is safe
// for concurrent use.
type Stream struct {
	dialer *Dialer
	to     netip.AddrPort
	isUDP  bool
	// reading and writing let one read and one write run at a time.
	reading, writing sync.Mutex

	// mu is held during each system call, so that no call uses a closed descriptor. It is released
	// during a wait.
	mu sync.Mutex
	// fd is negative after the close.
	fd       int
	ctx      context.Context
	deadline time.Time
	// stopWatching unregisters the callback that interrupts the waits at the end of ctx. A wait
	// sets it if it is nil.
	stopWatching func() bool
	// in is for reads and for the connect, and out is for writes.
	in, out direction
	// lowWater is the socket's SO_RCVLOWAT, or 0 for the default.
	lowWater int
	ack      ackState
	// hasWritten is true after the first write, and hasNoDelay after Nagle's algorithm was turned
	// off.
	hasWritten, hasNoDelay bool
	// holdsNext is true if the next write must be held. isHolding is true while the kernel holds
	// written data. See HoldNextWrite.
	holdsNext, isHolding bool
}

// ackState says which ACK the kernel delays because of deferACK. The server may be waiting for that
// ACK.
type ackState int

const (
	// ackNormal means that the socket sends ACKs like one of package net.
	ackNormal ackState = iota
	// ackOfHandshake means that the last ACK of the TCP handshake waits for the first write, or
	// else for 200 ms.
	ackOfHandshake
	// ackAfterRequest means that the first write has completed the handshake. No data has been read
	// yet, so no ACK is due.
	ackAfterRequest
	// ackOfResponse means that the ACK of the first response waits for the next write, or else for
	// 40 ms.
	ackOfResponse
)

// direction is the state of the reads or of the writes of a Stream.
type direction struct {
	// waiter is nil until it is needed.
	waiter *waiter
	// isAsleep is true while a goroutine sleeps in the waiter.
	isAsleep bool
}

// Dial opens a connection over "tcp" or "udp". ctx must have a deadline, and applies to later reads
// and writes too. If Dial returns errors.ErrUnsupported, the caller must connect with package net
// instead.
//
// Dial always opens a new socket, because a reused socket would continue the sequence numbers of
// its last connection. One target could then predict the sequence numbers for the next target.
// Also, a server without TCP timestamps would reject some SYNs as old.
func (d *Dialer) Dial(ctx context.Context, network string, to netip.AddrPort) (*Stream, error) {
	if to.Addr().Zone() != "" || ctx.Err() != nil {
		return nil, errors.ErrUnsupported
	}
	s := &Stream{dialer: d, to: to, isUDP: network == "udp", ctx: ctx, fd: -1}
	s.deadline, _ = ctx.Deadline()
	if err := s.connect(); err != nil {
		s.Close()
		return nil, err
	}
	return s, nil
}

func (s *Stream) connect() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.isUDP {
		return s.connectUDPLocked()
	}
	// A caller that tries several addresses cancels ctx after the connect. The callback would then
	// start a goroutine for nothing.
	defer s.unwatchContextLocked()
	return s.connectTCPLocked()
}

func (s *Stream) connectUDPLocked() (err error) {
	if s.fd, err = openSocket(s.to.Addr(), unix.SOCK_DGRAM); err != nil {
		return err
	}
	if connect(s.fd, s.to) != nil {
		// Package net may still succeed, because it allows broadcast addresses.
		return errors.ErrUnsupported
	}
	return nil
}

func (s *Stream) connectTCPLocked() (err error) {
	// Take the waiter now. If the node lacked a descriptor in a later read, a client library could
	// report that as a fault of the server.
	if s.in.waiter, err = s.dialer.waiters.take(); err != nil {
		return err
	}
	if s.fd, err = openSocket(s.to.Addr(), unix.SOCK_STREAM); err != nil {
		return err
	}
	deferACK(s.fd)
	s.ack = ackOfHandshake
	switch err := startConnect(s.fd, s.to); {
	case errors.Is(err, unix.EADDRNOTAVAIL):
		// Package net retries a connect that fails with this error.
		return errors.ErrUnsupported
	case err != nil:
		return err
	}
	for {
		if err := connectResult(s.fd, s.to); !errors.Is(err, unix.EINPROGRESS) {
			return err
		}
		if err := s.awaitLocked(&s.in, unix.EPOLLOUT, s.deadline); err != nil {
			return err
		}
		if err := s.expiredLocked(); err != nil {
			return err
		}
	}
}

// expiredLocked returns an error after the close, the deadline, or the end of the context.
func (s *Stream) expiredLocked() error {
	switch {
	case s.fd < 0:
		return net.ErrClosed
	case time.Until(s.deadline) <= 0:
		return os.ErrDeadlineExceeded
	}
	return s.ctx.Err()
}

// awaitLocked releases mu until the socket has one of the epoll events, until the given time, or
// until an interrupt. It may also return earlier, so the caller must check again what it waits for.
// It fails only for a lack of resources.
func (s *Stream) awaitLocked(d *direction, events uint32, until time.Time) (err error) {
	if d.waiter == nil {
		if d.waiter, err = s.dialer.waiters.take(); err != nil {
			return err
		}
	}
	w := d.waiter
	if err := w.watch(s.fd, events); err != nil {
		return err
	}
	if s.stopWatching == nil {
		s.stopWatching = context.AfterFunc(s.ctx, s.interrupt)
	}
	w.setDeadline(until)
	d.isAsleep = true
	s.mu.Unlock()
	err = w.sleep()
	s.mu.Lock()
	d.isAsleep = false
	if s.fd < 0 {
		s.releaseWaiterLocked(d)
	}
	return err
}

func (s *Stream) interrupt() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.interruptLocked()
}

// interruptLocked wakes the goroutines that wait for the socket.
func (s *Stream) interruptLocked() {
	for _, d := range []*direction{&s.in, &s.out} {
		if d.isAsleep {
			d.waiter.setDeadline(time.Unix(1, 0))
		}
	}
}

// releaseWaiterLocked removes the socket from a waiter, and returns the waiter to the pool. If a
// goroutine sleeps in the waiter, that goroutine returns it later.
func (s *Stream) releaseWaiterLocked(d *direction) {
	if d.waiter == nil {
		return
	}
	_ = d.waiter.watch(s.fd, 0) // cannot fail for a registered socket
	if !d.isAsleep {
		s.dialer.waiters.put(d.waiter)
		d.waiter = nil
	}
}

// Read implements net.Conn. With UDP, it returns one datagram, which may be empty.
func (s *Stream) Read(p []byte) (int, error) { return s.read(p, 0) }

// errNoData means that nothing has arrived during a short wait.
var errNoData = errors.New("no data has arrived")

// read returns the data that has arrived. If there is none and lowWater is 0, it waits for the
// first byte. Otherwise it waits for lowWater bytes or the end of the connection, but only for
// lowWaterTime. It then returns what has arrived, or errNoData.
func (s *Stream) read(p []byte, lowWater int) (int, error) {
	s.reading.Lock()
	defer s.reading.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	for hasWaited := false; ; hasWaited = true {
		if err := s.expiredLocked(); err != nil {
			return 0, err
		}
		s.flushLocked()
		n, err := read(s.fd, p)
		if n > 0 && s.ack == ackAfterRequest {
			s.ack = ackOfResponse
		}
		switch {
		case n == 0 && len(p) > 0 && !s.isUDP:
			return 0, io.EOF
		case err == nil:
			return n, nil
		case !errors.Is(err, unix.EAGAIN):
			return 0, s.opError("read", err)
		case hasWaited && lowWater > 0:
			return 0, errNoData
		}
		if err := s.awaitDataLocked(lowWater); err != nil {
			return 0, err
		}
	}
}

// awaitDataLocked makes one wait of the method read.
func (s *Stream) awaitDataLocked(lowWater int) error {
	if s.ack == ackOfHandshake || s.ack == ackOfResponse {
		stopDeferringACKs(s.fd)
		s.ack = ackNormal
	}
	if lowWater != s.lowWater {
		setLowWater(s.fd, max(1, lowWater))
		s.lowWater = lowWater
	}
	until := s.deadline
	if lowWater > 0 && time.Until(until) > lowWaterTime {
		until = time.Now().Add(lowWaterTime)
	}
	return s.awaitLocked(&s.in, unix.EPOLLIN, until)
}

// flushLocked sends the data of a held write.
func (s *Stream) flushLocked() {
	if s.isHolding {
		// Setting this option sends the queued data, even if the option is already on.
		enable(s.fd, unix.TCP_NODELAY)
		s.isHolding = false
	}
}

// HoldNextWrite makes the data of the next write share a TCP packet with the write or the FIN after
// it. A read or a close also sends the data. The caller must start one of these operations soon.
// Otherwise Linux sends the data after 200 ms or more.
func (s *Stream) HoldNextWrite() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.holdsNext = true
}

// Write implements net.Conn.
func (s *Stream) Write(p []byte) (sent int, _ error) {
	s.writing.Lock()
	defer s.writing.Unlock()
	s.mu.Lock()
	defer s.mu.Unlock()
	// Writes rarely wait, so they keep no waiter.
	defer s.releaseWaiterLocked(&s.out)
	holds := s.holdsNext
	s.holdsNext = false
	for sent < len(p) {
		if err := s.expiredLocked(); err != nil {
			return sent, err
		}
		n, err := s.sendLocked(p[sent:], holds)
		if errors.Is(err, unix.EAGAIN) {
			err = s.awaitLocked(&s.out, unix.EPOLLOUT, s.deadline)
		}
		if err != nil {
			return sent, err
		}
		sent += n
	}
	return sent, nil
}

// sendLocked writes once, without blocking.
func (s *Stream) sendLocked(p []byte, holds bool) (int, error) {
	// Turn off Nagle's algorithm before the second write. It would delay that write until the
	// earlier data is acknowledged.
	if s.hasWritten && !s.hasNoDelay && !s.isUDP {
		enable(s.fd, unix.TCP_NODELAY)
		s.hasNoDelay = true
	}
	flags := 0
	if holds {
		flags = unix.MSG_MORE
	}
	n, err := send(s.fd, p, flags)
	if err != nil {
		return 0, s.opError("write", err)
	}
	s.hasWritten = true
	s.isHolding = holds
	switch s.ack {
	case ackOfHandshake:
		s.ack = ackAfterRequest
	case ackOfResponse:
		s.ack = ackNormal
	case ackNormal, ackAfterRequest:
	}
	return n, nil
}

// opError gives the error of a system call the form of package net. The HTTP/2 client depends on
// that form.
func (s *Stream) opError(op string, err error) error {
	to := s.RemoteAddr()
	return &net.OpError{Op: op, Net: to.Network(), Addr: to, Err: os.NewSyscallError(op, err)}
}

// CloseWrite sends FIN.
func (s *Stream) CloseWrite() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.fd < 0 {
		return net.ErrClosed
	}
	s.isHolding = false
	return shutdown(s.fd)
}

// Close closes the socket at once, and ends the reads and writes of other goroutines. Unread data
// causes a reset.
func (s *Stream) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	// A reset would drop the held data, which may be a TLS alert.
	if s.fd >= 0 {
		s.flushLocked()
	}
	if fd := s.detachLocked(); fd >= 0 {
		closeSocket(fd)
	}
	return nil
}

// Linger is like Close, but closes a TCP connection without a reset. It does not wait for the
// server; see close.go.
func (s *Stream) Linger() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if fd := s.detachLocked(); fd >= 0 {
		s.dialer.sockets.put(socket{fd: fd}, false, false)
	}
}

// detachLocked ends the Stream, and returns its socket. The result is negative if the Stream has
// already ended.
func (s *Stream) detachLocked() (fd int) {
	s.unwatchContextLocked()
	s.interruptLocked()
	s.releaseWaiterLocked(&s.in)
	s.releaseWaiterLocked(&s.out)
	fd = s.fd
	s.fd = -1
	return fd
}

func (s *Stream) unwatchContextLocked() {
	if s.stopWatching != nil {
		s.stopWatching()
		s.stopWatching = nil
	}
}

// SetContext replaces the context that was passed to Dial. It does not change the Stream's
// deadline.
func (s *Stream) SetContext(ctx context.Context) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.unwatchContextLocked()
	s.ctx = ctx
	s.interruptLocked()
}

// SetDeadline limits the current and later reads and writes. The time must not be zero.
func (s *Stream) SetDeadline(t time.Time) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.deadline = t
	s.interruptLocked()
	return nil
}

// SetReadDeadline is the same as SetDeadline.
func (s *Stream) SetReadDeadline(t time.Time) error { return s.SetDeadline(t) }

// SetWriteDeadline does nothing. crypto/tls sets a write deadline in the past after it has sent
// close_notify. A Stream has a single deadline for reads and writes, so applying that deadline
// would make reads fail too.
func (s *Stream) SetWriteDeadline(time.Time) error { return nil }

// LocalAddr implements net.Conn.
func (s *Stream) LocalAddr() net.Addr {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.netAddr(localAddr(s.fd))
}

// RemoteAddr implements net.Conn.
func (s *Stream) RemoteAddr() net.Addr { return s.netAddr(s.to) }

func (s *Stream) netAddr(at netip.AddrPort) net.Addr {
	if s.isUDP {
		return net.UDPAddrFromAddrPort(at)
	}
	return net.TCPAddrFromAddrPort(at)
}
