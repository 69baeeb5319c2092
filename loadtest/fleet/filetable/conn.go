package filetable

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"sync"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

const (
	// maxBuffered is the number of bytes in a connection's buffer at which its writer must wait. It
	// applies to each direction.
	maxBuffered = 64 << 10
	// keepaliveSeconds is the idle time and the interval of TCP keepalives. It is the default of
	// net.Dialer.
	keepaliveSeconds = 15
	// noSocket is the descriptor of a connection whose socket is not open.
	noSocket = -1
)

// Dialer opens connections in a Table.
type Dialer struct {
	Table *Table
	// From is the IPv4 source address. If it is zero, the kernel chooses one.
	From netip.Addr
}

// DialContext opens a TCP connection to an IPv4 address and port. The connection has no deadlines.
func (d Dialer) DialContext(ctx context.Context, _, address string) (net.Conn, error) {
	to, err := netip.ParseAddrPort(address)
	if err != nil || !to.Addr().Is4() {
		return nil, fmt.Errorf("dial %s: want an IPv4 address and a port", address)
	}
	c := &conn{table: d.Table, from: cmp.Or(d.From, netip.IPv4Unspecified()), to: to, fd: noSocket}
	c.changed.L = &c.mu
	if !d.Table.submit(c) {
		return nil, net.ErrClosed
	}
	stop := context.AfterFunc(ctx, func() { c.Close() })
	c.mu.Lock()
	defer c.mu.Unlock()
	for !c.connected && c.err == nil {
		c.changed.Wait()
	}
	if !stop() {
		return nil, ctx.Err()
	}
	if !c.connected {
		return nil, fmt.Errorf("dial %s: %w", address, c.err)
	}
	return c, nil
}

// conn is a connection whose socket belongs to the thread of a Table.
type conn struct {
	table *Table
	from  netip.Addr
	to    netip.AddrPort

	mu sync.Mutex
	// changed is signaled when one of the fields below changes.
	changed sync.Cond
	fd      int
	// watched has the events for which the thread waits.
	watched          uint32
	connected        bool
	received, unsent bytes.Buffer
	// err is why the connection has ended, or nil.
	err error
}

func (c *conn) Read(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.received.Len() == 0 {
		if c.err != nil {
			return 0, c.err
		}
		c.changed.Wait()
	}
	if c.received.Len() >= maxBuffered { // the thread has stopped reading
		c.table.submit(c)
	}
	return c.received.Read(p)
}

func (c *conn) Write(p []byte) (int, error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	for c.unsent.Len() >= maxBuffered && c.err == nil {
		c.changed.Wait()
	}
	if c.err != nil {
		return 0, c.err
	}
	if c.unsent.Len() == 0 { // otherwise the thread already knows
		c.table.submit(c)
	}
	return c.unsent.Write(p)
}

// Close ends the connection. It drops the written data that does not fit into the kernel's buffer.
func (c *conn) Close() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err == nil {
		c.err = net.ErrClosed
		c.changed.Broadcast()
		c.table.submit(c)
	}
	return nil
}

// LocalAddr returns Dialer.From, without a port.
func (c *conn) LocalAddr() net.Addr  { return &net.TCPAddr{IP: c.from.AsSlice()} }
func (c *conn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(c.to) }

func (c *conn) SetDeadline(time.Time) error      { return os.ErrNoDeadline }
func (c *conn) SetReadDeadline(time.Time) error  { return os.ErrNoDeadline }
func (c *conn) SetWriteDeadline(time.Time) error { return os.ErrNoDeadline }

// serve makes the system calls that the connection needs now. events are the socket's events from
// epoll, or 0. Only the Table's thread may call serve and the methods below it.
func (c *conn) serve(events uint32) {
	c.mu.Lock()
	defer c.mu.Unlock()
	defer c.changed.Broadcast()
	var err error
	if c.fd != noSocket {
		err = c.exchangeLocked(events)
	} else if c.err == nil {
		err = c.connectLocked()
	}
	if err != nil || c.err != nil {
		c.endLocked(err)
	}
}

func (c *conn) connectLocked() error {
	fd, err := unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		return os.NewSyscallError("socket", err)
	}
	c.fd = fd
	c.table.sockets[int32(fd)] = c //nolint:gosec // a descriptor has 32 bits
	err = errors.Join(
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_NODELAY, 1),
		unix.SetsockoptInt(fd, unix.SOL_SOCKET, unix.SO_KEEPALIVE, 1),
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPIDLE, keepaliveSeconds),
		unix.SetsockoptInt(fd, unix.IPPROTO_TCP, unix.TCP_KEEPINTVL, keepaliveSeconds),
		unix.Bind(fd, &unix.SockaddrInet4{Addr: c.from.As4()}),
	)
	if err != nil {
		return fmt.Errorf("prepare the socket: %w", err)
	}
	err = unix.Connect(fd, &unix.SockaddrInet4{Addr: c.to.Addr().As4(), Port: int(c.to.Port())})
	if err != nil && !errors.Is(err, unix.EINPROGRESS) {
		return os.NewSyscallError("connect", err)
	}
	c.watched = unix.EPOLLOUT
	return c.table.watch(unix.EPOLL_CTL_ADD, fd, c.watched)
}

// exchangeLocked moves data between the socket and the buffers, and chooses the events to wait for
// next.
func (c *conn) exchangeLocked(events uint32) error {
	// After an error, a read returns the remaining data and then that error. This includes the
	// error of a failed connect.
	const failed = unix.EPOLLERR | unix.EPOLLHUP
	if events&(unix.EPOLLIN|failed) != 0 {
		if err := c.receiveLocked(); err != nil {
			return err
		}
	}
	c.connected = c.connected || events == unix.EPOLLOUT
	if !c.connected {
		return nil
	}
	if c.unsent.Len() > 0 {
		n, err := transfer(unix.SYS_WRITE, c.fd, c.unsent.Bytes())
		if err != nil && !errors.Is(err, unix.EAGAIN) {
			return os.NewSyscallError("write", err)
		}
		c.unsent.Next(n)
	}
	var wanted uint32
	if c.received.Len() < maxBuffered {
		wanted |= unix.EPOLLIN
	}
	if c.unsent.Len() > 0 {
		wanted |= unix.EPOLLOUT
	}
	if wanted == c.watched {
		return nil
	}
	c.watched = wanted
	return c.table.watch(unix.EPOLL_CTL_MOD, c.fd, wanted)
}

func (c *conn) receiveLocked() error {
	n, err := transfer(unix.SYS_READ, c.fd, c.table.buffer[:])
	switch {
	case errors.Is(err, unix.EAGAIN):
		return nil
	case err != nil:
		return os.NewSyscallError("read", err)
	case n == 0:
		return io.EOF
	}
	c.received.Write(c.table.buffer[:n])
	return nil
}

// endLocked closes the socket. The cause counts only if the connection has not ended before.
func (c *conn) endLocked(cause error) {
	c.err = cmp.Or(c.err, cause)
	c.changed.Broadcast()
	if c.fd != noSocket {
		delete(c.table.sockets, int32(c.fd)) //nolint:gosec // a descriptor has 32 bits
		unix.Close(c.fd)
		c.fd = noSocket
	}
}

// transfer reads or writes a descriptor that never blocks. p must not be empty.
//
// It hides the call from Go's scheduler. Otherwise a slow call would cost the thread its processor,
// and all its connections would wait behind the other goroutines.
func transfer(call uintptr, fd int, p []byte) (int, error) {
	n, _, errno := unix.RawSyscall(call, uintptr(fd), uintptr(unsafe.Pointer(&p[0])), uintptr(len(p)))
	if errno != 0 {
		return 0, errno
	}
	return int(n), nil
}
