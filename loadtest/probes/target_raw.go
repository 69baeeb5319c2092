package probes

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// MaxBody is the largest response body of a target, in bytes. Probes don't read more than this.
	MaxBody = 10240
	// maxRequest limits the size of a request header in bytes. The server closes the connection if
	// a header is longer.
	maxRequest = 16 << 10
	// maxIdle is the longest time that rawServer waits for connections before it checks for
	// cancellation.
	maxIdle = 100 * time.Millisecond
)

// rawServer answers probes on a single thread, using epoll. It is minimal, because it must use much
// less CPU than the prober under test. For HTTP, it reads the request header, responds, and closes
// the connection. For TCP, it closes the connection immediately.
type rawServer struct {
	kind        string
	port        int
	connections *atomic.Int64
	response    []byte
	delay       time.Duration
	listen      int
	epoll       int
	// heads maps a file descriptor to the part of the request header that has arrived so far.
	heads map[int][]byte
	// waiting lists the connections whose response is delayed. The connection that must be answered
	// first is at the front.
	waiting []delayedConn
	buf     [maxRequest]byte
}

type delayedConn struct {
	fd int
	at time.Time
}

func listenRaw(t Target, connections *atomic.Int64) (_ *rawServer, err error) {
	status := "200 OK"
	if t.Kind == KindFailing {
		status = "500 Internal Server Error"
	}
	r := &rawServer{kind: t.Kind, connections: connections, heads: map[int][]byte{}, listen: -1, epoll: -1}
	r.response = fmt.Appendf(nil, "HTTP/1.1 %s\r\nContent-Type: text/plain\r\nContent-Length: %d\r\nConnection: close\r\n\r\n%s",
		status, t.Body, t.body())
	if t.Kind == KindSlow {
		r.delay = t.Delay
	}
	defer func() {
		if err != nil {
			r.close()
		}
	}()
	if r.listen, err = unix.Socket(unix.AF_INET, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0); err != nil {
		return nil, err
	}
	if err := unix.SetsockoptInt(r.listen, unix.SOL_SOCKET, unix.SO_REUSEADDR, 1); err != nil {
		return nil, err
	}
	if err := unix.BindToDevice(r.listen, "lo"); err != nil {
		return nil, fmt.Errorf("bind to device lo: %w", err)
	}
	if err := unix.Bind(r.listen, &unix.SockaddrInet4{Port: t.Port}); err != nil {
		return nil, err
	}
	if err := unix.Listen(r.listen, 1<<16-1); err != nil { // the kernel caps the backlog at somaxconn
		return nil, err
	}
	at, err := unix.Getsockname(r.listen)
	if err != nil {
		return nil, err
	}
	r.port = at.(*unix.SockaddrInet4).Port
	if r.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return nil, err
	}
	return r, r.watch(r.listen)
}

func (r *rawServer) watch(fd int) error {
	return unix.EpollCtl(r.epoll, unix.EPOLL_CTL_ADD, fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(fd)})
}

func (r *rawServer) close() {
	for _, fd := range []int{r.listen, r.epoll} {
		if fd >= 0 {
			unix.Close(fd)
		}
	}
}

// run serves until ctx is canceled. Remaining connections stay open until the process exits.
func (r *rawServer) run(ctx context.Context) error {
	runtime.LockOSThread()
	defer runtime.UnlockOSThread()
	defer r.close()
	events := make([]unix.EpollEvent, 256)
	for ctx.Err() == nil {
		n, err := unix.EpollWait(r.epoll, events, r.waitMillis())
		if err != nil && !errors.Is(err, unix.EINTR) {
			return fmt.Errorf("wait for connections: %w", err)
		}
		for i := range max(n, 0) {
			if fd := int(events[i].Fd); fd == r.listen {
				r.accept()
			} else {
				r.read(fd)
			}
		}
		r.sendDelayed()
	}
	return nil
}

// waitMillis returns the timeout for the next epoll_wait.
func (r *rawServer) waitMillis() int {
	wait := maxIdle
	if len(r.waiting) > 0 {
		wait = min(wait, max(0, time.Until(r.waiting[0].at))+time.Millisecond)
	}
	return int(wait.Milliseconds())
}

func (r *rawServer) accept() {
	for {
		fd, _, err := unix.Accept4(r.listen, unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC)
		if err != nil {
			// The error is usually EAGAIN: no more connections are waiting. After any other error,
			// epoll reports the listener again, so the accept is retried.
			return
		}
		r.connections.Add(1)
		if r.kind == KindTCP || r.watch(fd) != nil {
			unix.Close(fd)
		}
	}
}

// read reads the available part of a request, and responds if the header is complete.
func (r *rawServer) read(fd int) {
	n, err := unix.Read(fd, r.buf[:])
	if errors.Is(err, unix.EAGAIN) {
		return
	}
	if err != nil || n <= 0 {
		r.hangUp(fd)
		return
	}
	head := r.buf[:n]
	if begun := r.heads[fd]; begun != nil {
		head = append(begun, head...)
	}
	switch {
	case bytes.Contains(head, []byte("\r\n\r\n")):
		if r.delay > 0 {
			_ = unix.EpollCtl(r.epoll, unix.EPOLL_CTL_DEL, fd, nil)
			delete(r.heads, fd)
			r.waiting = append(r.waiting, delayedConn{fd, time.Now().Add(r.delay)})
			return
		}
		_, _ = unix.Write(fd, r.response) // the client may have disconnected
		r.hangUp(fd)
	case len(head) > maxRequest:
		r.hangUp(fd)
	default:
		r.heads[fd] = bytes.Clone(head)
	}
}

func (r *rawServer) hangUp(fd int) {
	delete(r.heads, fd)
	unix.Close(fd)
}

// sendDelayed sends the delayed responses that are due.
func (r *rawServer) sendDelayed() {
	now := time.Now()
	for len(r.waiting) > 0 && !r.waiting[0].at.After(now) {
		_, _ = unix.Write(r.waiting[0].fd, r.response)
		r.hangUp(r.waiting[0].fd)
		r.waiting = r.waiting[1:]
	}
}
