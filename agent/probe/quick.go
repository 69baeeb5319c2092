package probe

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/netip"
	"os"
	"runtime/debug"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/spec"
)

// This file makes the common attempts, a connection or a GET without TLS to an IP address, with as little work as it can: a
// socket, one write, a read, a close. None has a goroutine or a timer. What can be done at once is done by the caller; one
// goroutine serves all those that have to wait, and is there only while there are any.

const (
	// bufferSize is what an answer's head and the kept part of its body have to fit.
	bufferSize = 16 << 10
	// sweepInterval is how often attempts that wait are looked at for the end of their context, or of their time where that comes sooner.
	sweepInterval = 50 * time.Millisecond
	// maxEvents is how many sockets are asked for at a time.
	maxEvents = 64
	// maxSpare is how many sockets are kept to be connected again.
	maxSpare = 128
)

// Progress says how an attempt has begun.
type Progress uint8

const (
	// NotStarted attempts are for Attempt to make: nothing has been done.
	NotStarted Progress = iota
	// Pending attempts call Done once.
	Pending
	// Finished are attempts whose answer is there; Done is not called.
	Finished
)

// Callback is told the answer of an attempt that was under way.
type Callback interface {
	Done(a Result)
}

// codePath is how a question is asked.
type codePath uint8

const (
	undecided codePath = iota
	// standardPath is by net and net/http, quick by this file.
	standardPath
	fastPath
)

// target is where a question goes that can be asked quickly; false for others.
func (q *Request) target() (netip.AddrPort, bool) {
	if q.path == standardPath {
		return netip.AddrPort{}, false
	}
	var host string
	var at spec.PortRef
	switch p := q.Probe; {
	case p.TCP != nil:
		host, at = hostOf(p.TCP.Host, q.Address), p.TCP.Port
	case p.HTTP != nil && p.HTTP.Protocol == "":
		host, at = hostOf(p.HTTP.Host, q.Address), p.HTTP.Port
	default:
		return netip.AddrPort{}, false
	}
	port, err := resolvePort(at, q.Ports)
	if err != nil {
		return netip.AddrPort{}, false
	}
	to, ok := address(host, port)
	if ok && q.path == undecided {
		q.path = q.choosePath(host, to)
	}
	return to, ok && q.path == fastPath
}

// choosePath says how to ask, and keeps the request where it is not the usual one.
func (q *Request) choosePath(host string, to netip.AddrPort) codePath {
	if q.Probe.HTTP == nil || isSimpleGet(q.Probe.HTTP, host, to) {
		return fastPath
	}
	req, err := request(context.Background(), q.Probe.HTTP, host, int(to.Port()))
	if err != nil || req.URL.Scheme != "http" {
		return standardPath
	}
	all, ok := serialize(req)
	if !ok {
		return standardPath
	}
	q.raw = string(all)
	return fastPath
}

// isSimpleGet tells whether a GET is one that sends knows how to write, as most are.
func isSimpleGet(a *spec.HTTPAction, host string, to netip.AddrPort) bool {
	var text [64]byte
	if !strings.EqualFold(a.Scheme, "http") || len(a.Headers) > 0 || string(to.Addr().AppendTo(text[:0])) != host ||
		!strings.HasPrefix(a.Path, "/") || strings.HasPrefix(a.Path, "//") {
		return false
	}
	for _, c := range []byte(a.Path) {
		if (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '/' || c > '9') && c != '-' && c != '_' && c != '.' {
			return false
		}
	}
	return true
}

// appendRequest appends what is sent: the request that was kept, or the usual one, of which nothing has to be. Where a connection is all, it
// is nothing.
func (q *Request) appendRequest(b []byte, to netip.AddrPort) []byte {
	if q.Probe.HTTP == nil || q.raw != "" {
		return append(b, q.raw...)
	}
	b = append(append(b, "GET "...), q.Probe.HTTP.Path...)
	b = to.AppendTo(append(b, " HTTP/1.1\r\nHost: "...))
	return append(b, "\r\nUser-Agent: "+UserAgent+"\r\nAccept: */*\r\n"+connectionClose...)
}

// address is where an attempt goes, where no name has to be looked up for it.
func address(host string, port int) (netip.AddrPort, bool) {
	ip, err := netip.ParseAddr(host)
	if err != nil || ip.Zone() != "" {
		return netip.AddrPort{}, false
	}
	return netip.AddrPortFrom(ip.Unmap(), uint16(port)), true
}

// Begin begins an attempt without waiting for anything, if it is of a common kind; done may be told of its end before Begin returns.
// The attempt takes at most the probe's timeout; the end of ctx ends it within 50 ms.
func (a *Attempter) Begin(ctx context.Context, q *Request, done Callback) (Result, Progress) {
	to, ok := q.target()
	if !ok || a.noFastPath || ctx.Err() != nil {
		return Result{}, NotStarted
	}
	c := conns.Get().(*conn)
	c.q, c.to, c.ctx, c.done, c.deadline = q, to, ctx, done, time.Now().Add(q.Probe.Timeout)
	c.socket = a.poller.takeSocket(to)
	switch c.advance(nil) {
	case finished:
		result := c.result
		a.poller.recycleSocket(c)
		c.release()
		return result, Finished
	case fallBack:
		c.release()
		return Result{}, NotStarted
	}
	if err := a.poller.add(c); err != nil {
		c.release()
		return errored(err), Finished
	}
	return Result{}, Pending
}

// attemptFast makes an attempt by Begin, and waits for its end; false where it has to be made in another way.
func (a *Attempter) attemptFast(ctx context.Context, q *Request) (Result, bool) {
	done := make(resultChan, 1)
	switch result, begun := a.Begin(ctx, q, done); begun {
	case Finished:
		return result, true
	case Pending:
		return <-done, true
	}
	return Result{}, false
}

type resultChan chan Result

func (c resultChan) Done(a Result) { c <- a }

// conn is a quick attempt that has been begun.
type conn struct {
	q        *Request
	to       netip.AddrPort
	ctx      context.Context
	done     Callback
	deadline time.Time

	socket
	// request is what is to be sent; empty where a connection is all.
	request []byte
	// connected: the request has begun to be sent.
	connected bool
	// peerClosed reports whether the peer has closed its side of the connection.
	peerClosed bool
	sent       int
	// read is what has been read so far of an answer that has not come whole.
	read []byte
	// err is what has ended the writing or the reading.
	err error
	// result is there once the attempt is over.
	result Result

	// slot is where it waits, and next what it needs; both are the serving goroutine's once it waits.
	slot int32
	next stage
}

// socket is a TCP socket.
type socket struct {
	// fd is negative where there is none.
	fd int
	// watched: the epoll instance knows it, and says nothing of it until it is asked to.
	watched bool
}

var conns = sync.Pool{New: func() any { return &conn{} }}

// release closes what is open and gives the conn back: nobody may have it any more.
func (c *conn) release() {
	if c.fd >= 0 {
		closeSocket(c.fd)
	}
	*c = conn{request: c.request[:0]}
	conns.Put(c)
}

// stage is what an attempt needs next.
type stage uint8

const (
	// wait: it waits for the peer.
	wait stage = iota
	// finished: it has its answer.
	finished
	// fallBack: net/http has to go on with it.
	fallBack
)

// advance begins, or goes on where there is room to read to. One that panics could not be made: a bug in reading an answer ends no
// agent (5.1.5).
func (c *conn) advance(buf []byte) (next stage) {
	defer func() {
		if r := recover(); r != nil {
			c.result = errored(fmt.Errorf("a bug in muster: panic: %v\n%s", r, debug.Stack()))
			next = finished
		}
	}()
	if buf == nil {
		return c.begin()
	}
	return c.step(buf)
}

// begin opens the connection and sends the request, as far as that goes without waiting.
func (c *conn) begin() stage {
	c.request = c.q.appendRequest(c.request, c.to)
	if c.fd < 0 {
		if err := c.open(); err != nil {
			return c.dialFailed(err)
		}
	}
	switch err := connect(c.fd, c.to); {
	case err == nil, errors.Is(err, unix.EINPROGRESS), errors.Is(err, unix.EINTR):
		return c.finishConnect() // on this machine it stands by now
	case errors.Is(err, unix.EADDRNOTAVAIL):
		return fallBack // net tries again
	default:
		return c.dialFailed(os.NewSyscallError("connect", err))
	}
}

func (c *conn) open() (err error) {
	family := unix.AF_INET
	if c.to.Addr().Is6() {
		family = unix.AF_INET6
	}
	c.fd, err = unix.Socket(family, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	return os.NewSyscallError("socket", err)
}

// dialFailed is what becomes of an attempt that has no connection, in net's words.
func (c *conn) dialFailed(err error) stage {
	err = &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(c.to), Err: err}
	if c.q.Probe.HTTP != nil {
		return c.getFailed(err)
	}
	c.result = failed(err.Error())
	return finished
}

// getFailed is what becomes of a GET that was not answered, in net/http's words.
func (c *conn) getFailed(err error) stage {
	why := ""
	if errors.Is(err, context.DeadlineExceeded) {
		err = context.DeadlineExceeded
		if c.head().size > 0 {
			why = "the body stalled: "
		}
	}
	c.result = failed(fmt.Sprintf("Get %q: %s%v", target(c.q.Probe.HTTP, hostOf(c.q.Probe.HTTP.Host, c.q.Address), int(c.to.Port())), why, err))
	return finished
}

// head is that of the answer, as far as it was understood: its size is 0 while it has not come whole.
func (c *conn) head() (h head) {
	h.parse(c.read)
	return h
}

// finishConnect goes on as far as the connection stands.
func (c *conn) finishConnect() stage {
	if len(c.request) > 0 {
		return c.write()
	}
	events := pollConnect(c.fd)
	if events == 0 {
		return wait
	}
	if events&(unix.POLLERR|unix.POLLHUP) != 0 {
		if n, err := unix.GetsockoptInt(c.fd, unix.SOL_SOCKET, unix.SO_ERROR); err == nil && n != 0 {
			return c.dialFailed(os.NewSyscallError("connect", syscall.Errno(n)))
		}
	}
	if c.selfConnected() { // nobody listens
		return c.dialFailed(os.NewSyscallError("connect", syscall.ECONNREFUSED))
	}
	c.result = Result{Outcome: spec.OutcomeSuccess, CPU: -1}
	return finished
}

// selfConnected tells whether the socket is connected to itself: without anybody who listens, the port that was chosen for this end was
// the very one it connects to.
func (c *conn) selfConnected() bool {
	to := c.to
	if to.Port() < 1024 { // never chosen
		return false
	}
	own, err := unix.Getsockname(c.fd)
	if err != nil {
		return false
	}
	switch own := own.(type) {
	case *unix.SockaddrInet4:
		return own.Port == int(to.Port()) && netip.AddrFrom4(own.Addr) == to.Addr()
	case *unix.SockaddrInet6:
		return own.Port == int(to.Port()) && netip.AddrFrom16(own.Addr) == to.Addr()
	}
	return false
}

// write sends what is left of the request. The first byte that is taken says that the connection stands.
func (c *conn) write() stage {
	for c.sent < len(c.request) {
		switch n, err := write(c.fd, c.request[c.sent:]); {
		case errors.Is(err, unix.EINTR):
		case errors.Is(err, unix.EAGAIN):
			return wait
		case err != nil && !c.connected:
			return c.dialFailed(os.NewSyscallError("connect", err))
		case err != nil:
			c.err = err
			return fallBack
		default:
			c.connected = true
			c.sent += n
		}
	}
	return wait
}

// step goes on with an attempt whose socket is ready; room is where it may read to.
func (c *conn) step(buf []byte) stage {
	if len(c.request) == 0 || c.sent < len(c.request) {
		if next := c.finishConnect(); next != wait || c.sent < len(c.request) {
			return next
		}
	}
	return c.receive(buf)
}

// receive reads the answer, until there is no more or it is judged.
func (c *conn) receive(buf []byte) stage {
	n := copy(buf, c.read)
	for {
		got, err := read(c.fd, buf[n:])
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case errors.Is(err, unix.EAGAIN):
			c.read = append(c.read[:0], buf[:n]...)
			return wait
		case err == nil && got == 0:
			err = io.EOF
		}
		n += max(0, got)
		if err == nil {
			var next stage
			if next, c.result = evaluate(buf[:n], n == len(buf)); next == wait {
				continue
			} else if next == finished {
				return finished
			}
		}
		c.err, c.read = err, append(c.read[:0], buf[:n]...)
		return fallBack
	}
}

// evaluate judges an answer as far as it has come; full means that there is no room for more of it.
func evaluate(read []byte, full bool) (stage, Result) {
	var head head
	switch state := head.parse(read); {
	case state == unsupported, state == partial && full:
		return fallBack, Result{}
	case state == partial:
		return wait, Result{}
	}
	switch want := min(head.length, MaxOutput); {
	case head.size+want > bufferSize:
		return fallBack, Result{}
	case len(read) < head.size+want:
		return wait, Result{}
	case head.status >= 200 && head.status < 300:
		return finished, Result{Outcome: spec.OutcomeSuccess, Output: string(read[head.size : head.size+want]), CPU: -1}
	}
	return finished, failed("HTTP probe failed with statuscode: " + strconv.Itoa(head.status))
}

// expire is what becomes of an attempt whose time has come, or its context's end.
func (c *conn) expire() stage {
	switch err := c.ctx.Err(); {
	case err != nil && c.q.Probe.HTTP != nil:
		return c.getFailed(err)
	case err != nil:
		return c.dialFailed(errCanceled)
	case c.connected:
		return c.getFailed(errTimeout)
	}
	return c.dialFailed(errTimeout)
}

// handOver has net/http go on with a GET, and ends it. The conn is not given back: net/http may look at what was read for a moment
// longer than the attempt lasts.
func (c *conn) handOver(client *httpClient) {
	ctx, cancel := context.WithDeadline(c.ctx, c.deadline)
	defer cancel()
	file := os.NewFile(uintptr(c.fd), "tcp")
	defer file.Close()
	req, err := request(ctx, c.q.Probe.HTTP, hostOf(c.q.Probe.HTTP.Host, c.q.Address), int(c.to.Port()))
	if err != nil {
		c.done.Done(errored(err))
		return
	}
	c.done.Done(client.handOver(req, file, c.to, c.sent, c.read, c.err))
}

// poller are the quick attempts that wait for their peers.
type poller struct {
	client *httpClient

	mu sync.Mutex
	// poll is an epoll instance, which the runtime's own poller watches; nil before the first attempt that waits.
	poll  *os.File
	epoll int
	slots []slot
	free  []int32
	count int
	// spare are sockets of IPv4 that are not connected: to connect one again costs a fifth less than to close it and open another.
	spare []socket
	// serving: there is a goroutine that serves them.
	serving bool
	// next is when the first of them may have to end.
	next time.Time

	// What follows is the serving goroutine's: where answers are read to, what is ready, and what has ended.
	buf    [bufferSize]byte
	events [maxEvents]unix.EpollEvent
	ended  []*conn
}

// slot is where an attempt waits; turn is how many have waited there before.
type slot struct {
	conn       *conn
	generation int32
}

// add takes in an attempt that has to wait.
func (w *poller) add(c *conn) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if err := w.openLocked(); err != nil {
		return err
	}
	if len(w.free) == 0 {
		w.free = append(w.free, int32(len(w.slots)))
		w.slots = append(w.slots, slot{})
	}
	c.slot = w.free[len(w.free)-1]
	p := &w.slots[c.slot]
	if err := w.watch(c, p.generation); err != nil {
		return err
	}
	w.free, p.conn = w.free[:len(w.free)-1], c
	w.count++
	if end := c.deadline; w.count == 1 || end.Before(w.next) {
		w.next = end
		_ = w.poll.SetReadDeadline(end) // it can not fail: the file is open, and polled
	}
	if !w.serving {
		w.serving = true
		go w.serve()
	}
	return nil
}

// watch has the epoll instance say once when an attempt can go on.
func (w *poller) watch(c *conn, turn int32) error {
	ev := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLONESHOT, Fd: c.slot, Pad: turn}
	if len(c.request) == 0 || c.sent < len(c.request) {
		ev.Events |= unix.EPOLLOUT
	}
	op := unix.EPOLL_CTL_ADD
	if c.watched {
		op = unix.EPOLL_CTL_MOD
	}
	c.watched = true
	return os.NewSyscallError("epoll_ctl", unix.EpollCtl(w.epoll, op, c.fd, &ev))
}

// takeSocket is a socket to connect to there: a spare one, or none.
func (w *poller) takeSocket(to netip.AddrPort) (s socket) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if last := len(w.spare) - 1; last >= 0 && to.Addr().Is4() {
		s, w.spare = w.spare[last], w.spare[:last]
		return s
	}
	return socket{fd: -1}
}

// recycleSocket takes the socket of an attempt that succeeded, if the peer has closed its side. Other sockets are closed.
func (w *poller) recycleSocket(c *conn) {
	if c.result.Outcome != spec.OutcomeSuccess || !c.peerClosed || !c.to.Addr().Is4() || disconnect(c.fd) != nil {
		return
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.spare) < maxSpare {
		w.spare = append(w.spare, c.socket)
		c.fd = -1
	}
}

func (w *poller) openLocked() error {
	if w.poll != nil {
		return nil
	}
	fd, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return os.NewSyscallError("epoll_create1", err)
	}
	if err := unix.SetNonblock(fd, true); err != nil {
		_ = unix.Close(fd)
		return os.NewSyscallError("fcntl", err)
	}
	w.poll, w.epoll = os.NewFile(uintptr(fd), "epoll"), fd
	return nil
}

// serve goes on with those whose sockets are ready or whose time has come, until none waits.
func (w *poller) serve() {
	raw, err := w.poll.SyscallConn()
	if err != nil {
		panic(err) // only a file that is closed has none
	}
	n := 0
	asked := func(fd uintptr) bool {
		n = ready(int(fd), w.events[:])
		return n > 0
	}
	var swept time.Time
	for w.armTimer(time.Now(), swept) {
		n = 0
		_ = raw.Read(asked) // its only error is that it is time to look
		w.ended = w.step(w.events[:n], w.buf[:], w.ended[:0])
		if now := time.Now(); n == 0 || now.Sub(swept) >= sweepInterval {
			w.ended, swept = w.sweep(now, w.ended), now
		}
		w.finish(w.ended)
		clear(w.ended)
	}
}

// armTimer tells whether any wait still, and sets when they are to be looked at next.
func (w *poller) armTimer(now, swept time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.count == 0 {
		w.serving = false
		_ = w.poll.SetReadDeadline(time.Time{}) // it would wake for nothing
		return false
	}
	at := swept.Add(sweepInterval)
	if at.Before(now) {
		at = now.Add(sweepInterval)
	}
	if w.next.Before(at) {
		at = w.next
	}
	_ = w.poll.SetReadDeadline(at)
	return true
}

// step goes on with those that are ready, and adds those that wait no more.
func (w *poller) step(events []unix.EpollEvent, buf []byte, ended []*conn) []*conn {
	var ready [maxEvents]*conn
	now := time.Now()
	w.mu.Lock()
	for i := range events {
		if p := &w.slots[events[i].Fd]; p.generation == events[i].Pad {
			ready[i] = p.conn
		}
	}
	w.mu.Unlock()
	for i, c := range ready[:len(events)] {
		switch {
		case c == nil:
			continue
		case c.deadline.Before(now):
			c.next = c.expire() // what comes now comes too late
		default:
			c.peerClosed = events[i].Events&unix.EPOLLRDHUP != 0
			c.next = c.advance(buf)
		}
		if c.next == wait {
			if err := w.watch(c, events[i].Pad); err != nil {
				c.result, c.next = errored(err), finished
			}
		}
		if c.next != wait {
			ended = append(ended, c)
		}
	}
	return ended
}

// sweep adds those whose time has come, or the end of their context.
func (w *poller) sweep(now time.Time, ended []*conn) []*conn {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.next = now.Add(time.Hour)
	for i := range w.slots {
		c := w.slots[i].conn
		if c == nil || c.next != wait {
			continue
		}
		end := c.deadline
		if end.After(now) && c.ctx.Err() == nil {
			if end.Before(w.next) {
				w.next = end
			}
			continue
		}
		if c.next = c.expire(); c.next != wait {
			ended = append(ended, c)
		}
	}
	return ended
}

// finish gives their places back, and tells their answers or has net/http go on.
func (w *poller) finish(ended []*conn) {
	if len(ended) == 0 {
		return
	}
	w.mu.Lock()
	for _, c := range ended {
		p := &w.slots[c.slot]
		p.conn = nil
		p.generation++
		w.free = append(w.free, c.slot)
		w.count--
		if c.next == fallBack {
			_ = unix.EpollCtl(w.epoll, unix.EPOLL_CTL_DEL, c.fd, nil) // it is there
		}
	}
	w.mu.Unlock()
	for _, c := range ended {
		if c.next == fallBack {
			go c.handOver(w.client)
			continue
		}
		done, result := c.done, c.result
		w.recycleSocket(c)
		c.release()
		done.Done(result)
	}
}
