package attempt

import (
	"errors"
	"os"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/rawsock"
)

// maxIdleWaiters limits the waiters that are kept for reuse. This many are enough for one batch of
// attempts.
const maxIdleWaiters = 64

// waiter lets one goroutine sleep until one socket is ready. It is an epoll instance that Go's
// network poller watches, so the runtime wakes that goroutine directly.
//
// The runtime could watch the socket itself, as an os.File. But closing a file is a normal system
// call, which wakes an extra runtime thread; see socket.go. A waiter stays open for the next
// socket.
type waiter struct {
	file  *os.File
	raw   syscall.RawConn
	epoll int
	// events has the epoll events for which a socket is registered. It is 0 without a socket.
	events uint32
	// deadline is the file's read deadline.
	deadline time.Time

	// hasPolled belongs to the goroutine in sleep. poll is the method isAwake, stored so that sleep
	// allocates nothing.
	hasPolled bool
	poll      func(uintptr) bool
}

func newWaiter() (*waiter, error) {
	file, epoll, err := rawsock.OpenEpoll()
	if err != nil {
		return nil, err
	}
	w := &waiter{file: file, epoll: epoll}
	w.raw, _ = file.SyscallConn() // fails only for a nil file
	w.poll = w.isAwake
	return w, nil
}

// watch registers a socket for epoll events. With the events 0, it removes the socket.
func (w *waiter) watch(fd int, events uint32) error {
	op := unix.EPOLL_CTL_MOD
	switch {
	case events == w.events:
		return nil
	case events == 0:
		op = unix.EPOLL_CTL_DEL
	case w.events == 0:
		op = unix.EPOLL_CTL_ADD
	}
	if err := unix.EpollCtl(w.epoll, op, fd, &unix.EpollEvent{Events: events}); err != nil {
		return os.NewSyscallError("epoll_ctl", err)
	}
	w.events = events
	return nil
}

// setDeadline limits the current sleep and all later ones. The zero time means no limit.
func (w *waiter) setDeadline(t time.Time) {
	if !t.Equal(w.deadline) {
		w.deadline = t
		_ = w.file.SetReadDeadline(t) // fails only if the runtime can't watch the file, and sleep then fails too
	}
}

// sleep blocks until the socket is ready or the deadline passes. It may also return earlier.
func (w *waiter) sleep() error {
	w.hasPolled = false
	err := w.raw.Read(w.poll)
	if err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		return nil
	}
	// The runtime can't watch the file, because the kernel lacks memory for that.
	return os.NewSyscallError("epoll_ctl", unix.ENOMEM)
}

// isAwake is called once before the goroutine sleeps, and again after the runtime has woken it. The
// runtime ignores the events from before the first call, so that call must poll.
func (w *waiter) isAwake(uintptr) bool {
	if w.hasPolled {
		return true
	}
	w.hasPolled = true
	var event [1]unix.EpollEvent
	return ready(w.epoll, event[:]) > 0
}

// waiterPool keeps idle waiters. It is safe for concurrent use.
type waiterPool struct {
	mu   sync.Mutex
	idle []*waiter
}

func (p *waiterPool) take() (*waiter, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	last := len(p.idle) - 1
	if last < 0 {
		return newWaiter()
	}
	w := p.idle[last]
	p.idle = p.idle[:last]
	return w, nil
}

// put takes a waiter that has no socket.
func (p *waiterPool) put(w *waiter) {
	w.setDeadline(time.Time{}) // avoid a useless wake-up
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.idle) == maxIdleWaiters {
		w.file.Close()
		return
	}
	p.idle = append(p.idle, w)
}
