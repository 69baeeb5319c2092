// Package filetable lets one process have more TCP connections than its limit of open files allows.
//
// Linux applies that limit to each table of file descriptors, and a thread can have a table of its
// own. A Table is such a thread. Only that thread can use its sockets, so it makes all system calls
// for them, and exchanges the data with other goroutines through buffers.
// The peer sees ordinary connections.
package filetable

import (
	"encoding/binary"
	"errors"
	"fmt"
	"net"
	"os"
	"runtime"
	"sync"
	"time"

	"golang.org/x/sys/unix"
)

// maxEvents limits the sockets that the thread reads before it serves the waiting writes again.
const maxEvents = 256

// Table is a thread with its own table of file descriptors. It is safe for concurrent use.
type Table struct {
	// wakeup is an eventfd that interrupts the thread's wait. It has the same number in both
	// tables.
	wakeup int
	ended  chan struct{}

	// Only the thread uses these fields. sockets has the open connections, by file descriptor.
	epoll   int
	sockets map[int32]*conn
	buffer  [maxBuffered]byte

	mu sync.Mutex
	// pending has the connections with new work for the thread.
	pending []*conn
	// sleeping is true while the thread waits for its sockets, and has not been woken.
	sleeping bool
	closed   bool
}

// Open starts the thread. The caller must close the Table.
//
// The new table begins as a copy, so each file that is open now stays open until Close. Call Open
// before the process has any connection.
func Open() (*Table, error) {
	// The Go runtime uses the descriptors of its network poller on every thread, so the copy must
	// have them. The first timer opens them.
	time.AfterFunc(time.Hour, func() {}).Stop()
	wakeup, err := unix.Eventfd(0, unix.EFD_CLOEXEC|unix.EFD_NONBLOCK)
	if err != nil {
		return nil, os.NewSyscallError("eventfd", err)
	}
	t := &Table{wakeup: wakeup, ended: make(chan struct{}), sockets: map[int32]*conn{}}
	started := make(chan error)
	go func() {
		defer close(t.ended)
		// The goroutine never unlocks its thread. So no other goroutine runs with this table, and
		// the thread ends with the goroutine.
		runtime.LockOSThread()
		err := t.unshare()
		started <- err
		if err == nil {
			t.run()
		}
	}()
	if err := <-started; err != nil {
		unix.Close(wakeup)
		return nil, fmt.Errorf("create a table of file descriptors: %w", err)
	}
	return t, nil
}

// Close breaks all connections, and waits for the thread. Call it only once.
func (t *Table) Close() {
	t.mu.Lock()
	t.closed = true
	t.wakeLocked()
	t.mu.Unlock()
	<-t.ended
	unix.Close(t.wakeup)
}

func (t *Table) unshare() (err error) {
	if err := unix.Unshare(unix.CLONE_FILES); err != nil {
		return os.NewSyscallError("unshare", err)
	}
	if t.epoll, err = unix.EpollCreate1(unix.EPOLL_CLOEXEC); err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	return t.watch(unix.EPOLL_CTL_ADD, t.wakeup, unix.EPOLLIN)
}

func (t *Table) watch(operation, fd int, events uint32) error {
	event := &unix.EpollEvent{Events: events, Fd: int32(fd)} //nolint:gosec // a descriptor has 32 bits
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(t.epoll, operation, fd, event))
}

// submit asks the thread to serve a connection. It reports whether the Table is still open.
func (t *Table) submit(c *conn) bool {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.closed {
		return false
	}
	t.pending = append(t.pending, c)
	t.wakeLocked()
	return true
}

func (t *Table) wakeLocked() {
	if t.sleeping {
		t.sleeping = false
		// The write fails only if the counter overflows, and the thread resets it each time.
		_, _ = transfer(unix.SYS_WRITE, t.wakeup, binary.NativeEndian.AppendUint64(nil, 1))
	}
}

// run serves the connections until the Table is closed.
func (t *Table) run() {
	events := make([]unix.EpollEvent, maxEvents)
	for {
		t.mu.Lock()
		pending := t.pending
		t.pending = nil
		closed := t.closed
		t.mu.Unlock()
		for _, c := range pending {
			c.serve(0)
		}
		if closed {
			break
		}
		for _, event := range t.wait(events) {
			if c := t.sockets[event.Fd]; c != nil {
				c.serve(event.Events)
			} else {
				_, _ = transfer(unix.SYS_READ, t.wakeup, t.buffer[:]) // resets the counter
			}
		}
	}
	for _, c := range t.sockets {
		c.mu.Lock()
		c.endLocked(net.ErrClosed)
		c.mu.Unlock()
	}
}

// wait returns the sockets that are ready. It blocks only if the thread has no other work.
func (t *Table) wait(events []unix.EpollEvent) []unix.EpollEvent {
	timeout := 0
	t.mu.Lock()
	if len(t.pending) == 0 && !t.closed {
		t.sleeping = true
		timeout = -1
	}
	t.mu.Unlock()
	n, err := unix.EpollWait(t.epoll, events, timeout)
	if err != nil && !errors.Is(err, unix.EINTR) {
		panic(os.NewSyscallError("epoll_wait", err)) // all other errors mean invalid arguments
	}
	t.mu.Lock()
	t.sleeping = false
	t.mu.Unlock()
	return events[:max(0, n)]
}
