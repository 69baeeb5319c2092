package attempt

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/netip"
	"os"
	"runtime/debug"
	"strings"
	"sync"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/rawsock"
)

// This file is the fast path for TCP probes and plain HTTP probes of an IP address. An attempt uses
// a non-blocking socket and has no goroutine or timer of its own. The goroutine that calls Begin
// connects and sends the request. If the socket would block, a shared poller goroutine finishes the
// attempt. That goroutine starts on demand.

const (
	// bufferSize is the size of the read buffer. The response headers and the first MaxOutput bytes
	// of the body must fit in it.
	// Otherwise the attempt falls back to net/http.
	bufferSize = 16 << 10
	// sweepInterval is how often the poller checks pending attempts for a canceled context.
	sweepInterval = 50 * time.Millisecond
	// maxEvents is the number of epoll events read at a time.
	maxEvents = 64
)

// Progress is the state of an attempt when Begin returns.
type Progress uint8

const (
	// NotStarted means that Begin cannot run this probe without blocking. The caller must use
	// Attempt instead.
	NotStarted Progress = iota
	// Pending means that the attempt is still running. The Callback that was passed to Begin will
	// receive the result exactly once.
	Pending
	// Finished means that Begin has returned the result. The callback is not called.
	Finished
)

// Callback receives the result of a probe attempt for which Begin returned Pending.
type Callback interface {
	Done(a Result)
}

// codePath says how a Request is executed: with the standard library, or with the non-blocking
// sockets of this file.
type codePath uint8

const (
	undecided codePath = iota
	// standardPath uses the packages net and net/http.
	standardPath
	fastPath
)

// target returns the address to connect to. It returns false if the probe cannot run directly on a
// non-blocking socket.
func (q *Request) target() (netip.AddrPort, bool) {
	isHTTP1 := q.Probe.HTTP != nil && q.Probe.HTTP.Protocol == ""
	isSupported := isHTTP1 || q.Probe.TCP != nil
	if !isSupported || q.path == standardPath || q.usesDial() {
		return netip.AddrPort{}, false
	}
	host, port, err := q.endpoint()
	if err != nil {
		return netip.AddrPort{}, false
	}
	to, ok := address(host, port)
	if ok && q.path == undecided {
		q.path = q.choosePath(host, to)
	}
	return to, ok && q.path == fastPath
}

// choosePath decides whether the request uses non-blocking sockets (fastPath) or the standard
// library. For fastPath, it also encodes the HTTP request into q.raw, unless the request is a
// simple GET.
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

// isSimpleGet reports whether the request needs no escaping and no custom headers, so that
// appendRequest can build it directly.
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

// appendRequest appends the HTTP request to b. For a TCP probe it appends nothing.
func (q *Request) appendRequest(b []byte, to netip.AddrPort) []byte {
	if q.Probe.HTTP == nil || q.raw != "" {
		return append(b, q.raw...)
	}
	b = append(append(b, "GET "...), q.Probe.HTTP.Path...)
	b = to.AppendTo(append(b, " HTTP/1.1\r\nHost: "...))
	return append(b, "\r\nUser-Agent: "+UserAgent+"\r\nAccept: */*\r\n"+connectionClose...)
}

// address parses host as an IP address. It returns false for a host name or an address with a zone.
func address(host string, port int) (netip.AddrPort, bool) {
	ip, err := netip.ParseAddr(host)
	if err != nil || ip.Zone() != "" {
		return netip.AddrPort{}, false
	}
	return netip.AddrPortFrom(ip.Unmap(), uint16(port)), true
}

// Begin starts an attempt without blocking. It supports only TCP and plain HTTP probes of an IP
// address, and otherwise returns NotStarted. The Callback may be called before Begin returns. The
// attempt takes at most the probe's timeout, and stops within 50 ms after ctx ends.
func (a *Attempter) Begin(ctx context.Context, q *Request, done Callback) (Result, Progress) {
	to, ok := q.target()
	if !ok || a.noFastPath || ctx.Err() != nil {
		return Result{}, NotStarted
	}
	c := conns.Get().(*conn)
	c.q = q
	c.to = to
	c.ctx = ctx
	c.done = done
	c.deadline = time.Now().Add(q.Probe.Timeout)
	c.fd = -1
	if to.Addr().Is4() {
		c.socket = a.sockets.take()
	}
	switch c.advance(nil) {
	case finished:
		result := c.result
		c.release(a.sockets)
		return result, Finished
	case fallBack:
		c.release(a.sockets)
		return Result{}, NotStarted
	}
	if err := a.poller.add(c); err != nil {
		c.release(a.sockets)
		return errored(err), Finished
	}
	return Result{}, Pending
}

// attemptFast runs one attempt on a non-blocking socket and waits for the result. It returns false
// if the probe cannot run that way.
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

// conn is the state of one probe attempt that uses a non-blocking socket.
type conn struct {
	q        *Request
	to       netip.AddrPort
	ctx      context.Context
	done     Callback
	deadline time.Time

	socket
	// request has the bytes to send. It is empty for a TCP probe.
	request []byte
	// connected is set after the first successful write.
	connected bool
	// peerClosed reports whether the peer has closed its side of the connection.
	peerClosed bool
	// complete means that the whole HTTP response was read, so the peer has nothing more to send.
	complete bool
	sent     int
	// read holds the part of the response that has arrived so far.
	read []byte
	// err is the socket's read or write error. If the socket is later passed to net/http, this
	// error is passed with it.
	err error
	// result is only valid once the attempt has finished.
	result Result

	// slot is the attempt's index in poller.slots. After poller.add, only the poller goroutine uses
	// it.
	slot int32
	// next is the attempt's next step. After poller.add, only the poller goroutine uses it.
	next stage
}

// socket is a TCP socket.
type socket struct {
	// fd is negative if no socket is open.
	fd int
	// watched means that the socket is registered with epoll. The registration is one-shot and must
	// be rearmed for each event.
	watched bool
}

var conns = sync.Pool{New: func() any { return &conn{} }}

// release ends the connection and returns c to the pool. c must not be used afterwards.
func (c *conn) release(sockets *socketPool) {
	if c.complete && !c.peerClosed {
		closeSocket(c.fd)
	} else if c.fd >= 0 {
		sockets.put(c.socket, c.to.Addr().Is4(), c.peerClosed)
	}
	*c = conn{request: c.request[:0]}
	conns.Put(c)
}

// stage is the state of a fast-path attempt after a step.
type stage uint8

const (
	// wait means that the attempt is waiting for the probed server.
	wait stage = iota
	// finished means that the result is available.
	finished
	// fallBack means that the packages net and net/http must take over the attempt.
	fallBack
)

// advance starts the attempt if buf is nil, and otherwise continues it. It turns a panic into an
// error result, so that a parser bug cannot crash the agent (rule 5.1.5 of
// docs/reference/probes.md).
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

// begin connects and sends as much of the request as possible without blocking.
func (c *conn) begin() stage {
	c.request = c.q.appendRequest(c.request, c.to)
	return c.dial()
}

// dial starts to connect. It uses the socket in c if there is one to reuse, and otherwise opens a
// new socket.
func (c *conn) dial() stage {
	if c.fd < 0 {
		var err error
		if c.fd, err = openSocket(c.to.Addr(), unix.SOCK_STREAM); err != nil {
			return c.dialFailed(err)
		}
		deferACK(c.fd)
	}
	switch err := startConnect(c.fd, c.to); {
	case err == nil:
		return c.finishConnect() // a local connection is usually established already
	case errors.Is(err, unix.EADDRNOTAVAIL):
		// Package net retries a connect that fails with this error, so let that package run the
		// attempt.
		return fallBack
	default:
		return c.dialFailed(err)
	}
}

// dialFailed fails the attempt with the message that package net would give for a failed dial.
func (c *conn) dialFailed(err error) stage {
	err = &net.OpError{Op: "dial", Net: "tcp", Addr: net.TCPAddrFromAddrPort(c.to), Err: err}
	if c.q.Probe.HTTP != nil {
		return c.getFailed(err)
	}
	c.result = failed(err.Error())
	return finished
}

// getFailed marks an HTTP attempt as failed. It formats the error message as net/http does.
func (c *conn) getFailed(err error) stage {
	why := ""
	h := c.head()
	if errors.Is(err, context.DeadlineExceeded) {
		err = context.DeadlineExceeded
		if h.size > 0 {
			why = "the body stalled: "
		}
	}
	url := target(c.q.Probe.HTTP, cmp.Or(c.q.Probe.HTTP.Host, c.q.Address), int(c.to.Port()))
	c.result = failed(fmt.Sprintf("Get %q: %s%v", url, why, err))
	c.keepAnswer(&h, c.read)
	return finished
}

// keepAnswer adds the body of a failing response to the result. h is the parsed start of read.
func (c *conn) keepAnswer(h *head, read []byte) {
	if h.size == 0 || h.status < http.StatusBadRequest {
		return
	}
	body := read[h.size:]
	c.result.Answer = c.q.answer(int(c.to.Port()), body[:min(len(body), h.contentLength, MaxOutput)])
}

// head parses the response received so far. If the headers are incomplete, h.size is 0.
func (c *conn) head() (h head) {
	h.parse(c.read)
	return h
}

// finishConnect continues after a non-blocking connect. An HTTP probe writes its request, and a TCP
// probe checks the socket's state.
func (c *conn) finishConnect() stage {
	if len(c.request) > 0 {
		return c.write()
	}
	switch err := connectResult(c.fd, c.to); {
	case errors.Is(err, unix.EINPROGRESS):
		return wait
	case err != nil:
		return c.dialFailed(err)
	}
	c.result = Result{Outcome: spec.OutcomeSuccess, CPU: -1}
	return finished
}

// write sends the rest of the request. If an error occurs before any byte was sent, it is reported
// as a failure to connect.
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

// step continues an attempt whose socket is ready. buf is scratch space for reading.
func (c *conn) step(buf []byte) stage {
	if len(c.request) == 0 || c.sent < len(c.request) {
		if next := c.finishConnect(); next != wait || c.sent < len(c.request) {
			return next
		}
	}
	return c.receive(buf)
}

// receive reads the response until the result is known or the socket would block.
func (c *conn) receive(buf []byte) stage {
	n := copy(buf, c.read)
	for {
		got, err := read(c.fd, buf[n:])
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case errors.Is(err, unix.EAGAIN):
			c.keepPartOfResponse(buf[:n])
			return wait
		case err == nil && got == 0:
			err = io.EOF
		}
		n += max(0, got)
		if err == nil {
			var next stage
			var h head
			next, c.result = h.evaluate(buf[:n], n == len(buf))
			if next == wait {
				continue
			} else if next == finished {
				c.complete = n == h.size+h.contentLength
				c.keepAnswer(&h, buf[:n])
				return finished
			}
		}
		c.err = err
		c.keepPartOfResponse(buf[:n])
		return fallBack
	}
}

// keepPartOfResponse stores all that has arrived so far. The server may wait for the ACK of its
// first bytes before it sends the rest.
func (c *conn) keepPartOfResponse(part []byte) {
	if len(c.read) == 0 && len(part) > 0 {
		stopDeferringACKs(c.fd)
	}
	c.read = append(c.read[:0], part...)
}

// evaluate parses the response bytes received so far into h. It decides whether the attempt is
// finished, must wait for more bytes, or needs net/http. The second argument is true if the read
// buffer is full.
func (h *head) evaluate(read []byte, full bool) (stage, Result) {
	switch state := h.parse(read); {
	case state == unsupported, state == partial && full:
		return fallBack, Result{}
	case state == partial:
		return wait, Result{}
	}
	switch want := min(h.contentLength, MaxOutput); {
	case h.size+want > bufferSize:
		return fallBack, Result{}
	case len(read) < h.size+want:
		return wait, Result{}
	case h.status >= 200 && h.status < 300:
		return finished, Result{Outcome: spec.OutcomeSuccess, Output: string(read[h.size : h.size+want]), CPU: -1}
	}
	return finished, failedWithStatus(h.status)
}

// expire fails an attempt that has timed out or was canceled.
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

// handOver lets net/http finish the probe attempt. It does not release c for reuse, because
// net/http may still use the buffer c.read afterwards.
func (c *conn) handOver(client *httpClient) Result {
	ctx, cancel := context.WithDeadline(c.ctx, c.deadline)
	defer cancel()
	file := os.NewFile(uintptr(c.fd), "tcp")
	defer file.Close()
	// The socket must not be reused, because net/http may read from it until the file is closed.
	defer client.sockets.putCopy(file, false)
	req, err := request(ctx, c.q.Probe.HTTP, cmp.Or(c.q.Probe.HTTP.Host, c.q.Address), int(c.to.Port()))
	if err != nil {
		return errored(err)
	}
	return client.handOver(c.q, req, file, c.to, c.sent, c.read, c.err)
}

// poller finishes the TCP and HTTP probe attempts that must wait for their socket. It uses one
// goroutine for all of them.
type poller struct {
	client *httpClient

	mu sync.Mutex
	// poll is an epoll instance that is itself watched by Go's network poller. It is created on
	// first use.
	poll  *os.File
	epoll int
	slots []slot
	free  []int32
	count int
	// serving is set while the serve goroutine is running.
	serving bool
	// nextDeadline is when to check for timeouts. No pending attempt has an earlier deadline.
	nextDeadline time.Time

	// The remaining fields are scratch space for the serve goroutine.
	buf    [bufferSize]byte
	events [maxEvents]unix.EpollEvent
	ended  []*conn
}

// slot holds one pending attempt. Its generation increases each time the slot is reused, so that
// epoll events for an earlier attempt can be ignored.
type slot struct {
	conn       *conn
	generation int32
}

// add registers a pending attempt and starts the serve goroutine if necessary.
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
	w.free = w.free[:len(w.free)-1]
	p.conn = c
	w.count++
	if end := c.deadline; w.count == 1 || end.Before(w.nextDeadline) {
		w.nextDeadline = end
		_ = w.poll.SetReadDeadline(end) // cannot fail for an open, pollable file
	}
	if !w.serving {
		w.serving = true
		go w.serve()
	}
	return nil
}

// watch arms a one-shot epoll event for the attempt's socket.
func (w *poller) watch(c *conn, generation int32) error {
	ev := unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLRDHUP | unix.EPOLLONESHOT, Fd: c.slot, Pad: generation}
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

// openLocked creates the epoll instance, unless it exists.
func (w *poller) openLocked() (err error) {
	if w.poll == nil {
		w.poll, w.epoll, err = rawsock.OpenEpoll()
	}
	return err
}

// serve handles socket events and timeouts until no attempt is pending.
func (w *poller) serve() {
	raw, err := w.poll.SyscallConn()
	if err != nil {
		panic(err) // this error is only possible if the file was closed
	}
	n := 0
	poll := func(fd uintptr) bool {
		n = ready(int(fd), w.events[:])
		return n > 0
	}
	var swept time.Time
	for {
		if !w.armTimer(time.Now(), swept) {
			return
		}
		n = 0
		_ = raw.Read(poll) // an error only means that the read deadline has passed
		w.ended = w.step(w.events[:n], w.buf[:], w.ended[:0])
		if now := time.Now(); n == 0 || now.Sub(swept) >= sweepInterval {
			w.ended = w.sweep(now, w.ended)
			swept = now
		}
		w.finish(w.ended)
		clear(w.ended)
	}
}

// armTimer sets the time of the next check for timed-out and canceled attempts. It returns false if
// no attempt is pending. The serve goroutine must then exit.
func (w *poller) armTimer(now, swept time.Time) bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.count == 0 {
		w.serving = false
		_ = w.poll.SetReadDeadline(time.Time{}) // avoid a useless wake-up
		return false
	}
	at := swept.Add(sweepInterval)
	if at.Before(now) {
		at = now.Add(sweepInterval)
	}
	if w.nextDeadline.Before(at) {
		at = w.nextDeadline
	}
	_ = w.poll.SetReadDeadline(at)
	return true
}

// step advances the probe attempts that have epoll events. If an attempt finishes or must fall back
// to net/http, step appends it to the slice "ended". It returns that slice.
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
			c.next = c.expire() // a response after the deadline does not count
		default:
			c.peerClosed = events[i].Events&unix.EPOLLRDHUP != 0
			c.next = c.advance(buf)
		}
		if c.next == wait {
			if err := w.watch(c, events[i].Pad); err != nil {
				c.result = errored(err)
				c.next = finished
			}
		}
		if c.next != wait {
			ended = append(ended, c)
		}
	}
	return ended
}

// sweep finds the attempts that have timed out or were canceled, and appends them to the given
// slice.
func (w *poller) sweep(now time.Time, ended []*conn) []*conn {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.nextDeadline = now.Add(time.Hour)
	for i := range w.slots {
		c := w.slots[i].conn
		if c == nil || c.next != wait {
			continue
		}
		end := c.deadline
		if end.After(now) && c.ctx.Err() == nil {
			if end.Before(w.nextDeadline) {
				w.nextDeadline = end
			}
			continue
		}
		c.next = c.expire()
		ended = append(ended, c)
	}
	return ended
}

// finish removes the given probe attempts from the poller and delivers their results. If the poller
// could not complete an attempt, net/http continues that attempt.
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
			_ = unix.EpollCtl(w.epoll, unix.EPOLL_CTL_DEL, c.fd, nil) // cannot fail for a registered socket
		}
	}
	w.mu.Unlock()
	for _, c := range ended {
		switch {
		case c.next == fallBack:
			go func() { c.done.Done(c.handOver(w.client)) }()
		default:
			done, result := c.done, c.result
			c.release(w.client.sockets)
			done.Done(result)
		}
	}
}
