package attempt

import (
	"bytes"
	"context"
	"errors"
	"net"
	"net/http"
	"net/netip"
	"os"
	"sync"
	"syscall"
	"time"
)

// This file runs HTTP probes without net/http, for speed (see fast.go). It parses only simple
// responses. For any other response, net/http takes over the open connection and the bytes read so
// far. The server therefore still sees a single request.

// timeout imitates the unexported timeout error of package net.
type timeout struct{}

func (timeout) Error() string        { return "i/o timeout" }
func (timeout) Timeout() bool        { return true }
func (timeout) Temporary() bool      { return true }
func (timeout) Is(target error) bool { return target == context.DeadlineExceeded }

var (
	errTimeout  = timeout{}
	errCanceled = errors.New("operation was canceled")
)

// connectionClose is the last header that net/http sends if keep-alives are disabled, plus the end
// of the headers.
const connectionClose = "Connection: close\r\n\r\n"

// serialize returns the bytes that net/http would send for req. It returns false if req has headers
// that net/http treats specially.
func serialize(req *http.Request) ([]byte, bool) {
	for _, name := range []string{"Connection", "Upgrade", "Expect"} {
		if _, given := req.Header[name]; given {
			return nil, false
		}
	}
	var b bytes.Buffer
	if err := req.Write(&b); err != nil {
		return nil, false
	}
	b.Truncate(b.Len() - len("\r\n"))
	b.WriteString(connectionClose)
	return b.Bytes(), true
}

// handOver lets net/http finish a request that the fast path started. The last three parameters
// describe the progress so far: the number of request bytes written, the response bytes received,
// and the socket's error, if any.
func (c *httpClient) handOver(q *Request, req *http.Request, file *os.File, to netip.AddrPort, sent int, read []byte, err error) Result {
	conn := &resumedConn{file: file, to: to, sent: sent, read: read, err: err, requestSent: make(chan struct{}), closed: make(chan struct{})}
	ctx := context.WithValue(req.Context(), handoverKey{}, &handover{conn: conn})
	return q.do(c.client, req.WithContext(ctx))
}

type handoverKey struct{}

// handover passes an open connection to net/http, which uses it instead of dialing. Only the first
// request gets this connection.
// Requests after a redirect open new connections.
type handover struct {
	once sync.Once
	conn *resumedConn
}

// dialContext dials a new connection, unless ctx carries an open one; see the type handover.
func (c *httpClient) dialContext(ctx context.Context, network, addr string) (conn net.Conn, err error) {
	if h, ok := ctx.Value(handoverKey{}).(*handover); ok {
		h.once.Do(func() { conn = h.conn })
		if conn != nil {
			return conn, nil
		}
	}
	return c.sockets.dial(ctx, network, addr)
}

// resumedConn makes a partly used socket look new to net/http. Write skips the bytes that were
// already sent, and Read first replays the bytes that were already received. Its errors match those
// of net.TCPConn.
type resumedConn struct {
	file *os.File // a non-blocking socket
	to   netip.AddrPort
	sent int
	read []byte
	err  error // a socket error from before net/http took over, or nil

	// requestSent is closed after net/http has written the request. Read waits for this channel,
	// because net/http rejects a response that arrives before the request was written.
	requestSent chan struct{}
	closed      chan struct{}
	closeOnce   sync.Once
}

func (h *resumedConn) Read(p []byte) (int, error) {
	select {
	case <-h.requestSent:
	case <-h.closed:
		return 0, net.ErrClosed
	}
	if len(h.read) > 0 {
		n := copy(p, h.read)
		h.read = h.read[n:]
		return n, nil
	}
	if err := h.err; err != nil {
		h.err = nil // a socket returns its error only once
		return 0, h.opError("read", err)
	}
	n, err := h.file.Read(p)
	return n, h.opError("read", err)
}

func (h *resumedConn) Write(p []byte) (int, error) {
	n := min(h.sent, len(p))
	h.sent -= n
	if h.sent == 0 {
		select {
		case <-h.requestSent:
		default:
			close(h.requestSent)
		}
	}
	if n == len(p) {
		return n, nil
	}
	if err := h.err; err != nil {
		h.err = nil
		return n, h.opError("write", err)
	}
	more, err := h.file.Write(p[n:])
	return n + more, h.opError("write", err)
}

func (h *resumedConn) opError(op string, err error) error {
	var errno syscall.Errno
	switch {
	case err == nil:
		return nil
	case errors.Is(err, os.ErrDeadlineExceeded):
		err = errTimeout
		select {
		case <-h.closed:
			err = net.ErrClosed
		default:
		}
	case errors.As(err, &errno):
		err = os.NewSyscallError(op, errno)
	default:
		return err // pass on io.EOF unchanged
	}
	return &net.OpError{Op: op, Net: "tcp", Source: h.LocalAddr(), Addr: h.RemoteAddr(), Err: err}
}

func (h *resumedConn) LocalAddr() net.Addr {
	var at netip.AddrPort
	if raw, err := h.file.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) { at = localAddr(int(fd)) })
	}
	return net.TCPAddrFromAddrPort(at)
}

func (h *resumedConn) RemoteAddr() net.Addr { return net.TCPAddrFromAddrPort(h.to) }

// Close unblocks pending reads and writes. It leaves the socket open; the method conn.handOver
// closes the socket later.
func (h *resumedConn) Close() error {
	h.closeOnce.Do(func() { close(h.closed) })
	return h.file.SetDeadline(time.Unix(1, 0))
}

// The deadline methods do nothing, because the request's context already limits the duration of the
// attempt.
func (h *resumedConn) SetDeadline(time.Time) error      { return nil }
func (h *resumedConn) SetReadDeadline(time.Time) error  { return nil }
func (h *resumedConn) SetWriteDeadline(time.Time) error { return nil }

// parseState is the result of parsing the status line and headers of a response.
type parseState uint8

const (
	// partial means that more bytes are needed.
	partial parseState = iota
	// complete means that all headers have arrived, and are simple enough for the fast path.
	complete
	// unsupported means that net/http must parse the response.
	unsupported
)

// head is the parsed start of a simple HTTP response. A simple response has a Content-Length, and
// its status is not 1xx, 204 or 3xx.
type head struct {
	// size is the length of the status line and headers in bytes.
	size   int
	status int
	// contentLength is the Content-Length, or -1 if that header has not been seen.
	contentLength int
}

// parse parses the status line and headers in b. At the first unusual line, it returns the state
// "unsupported", so that net/http takes over. It does not wait for more lines, because net/http may
// reject the unusual line immediately.
func (h *head) parse(b []byte) parseState {
	*h = head{contentLength: -1}
	for at := 0; ; {
		end := bytes.IndexByte(b[at:], '\n')
		if end < 0 {
			return partial
		}
		line := b[at : at+end]
		if len(line) == 0 || line[len(line)-1] != '\r' {
			return unsupported
		}
		line = line[:len(line)-1]
		switch {
		case at == 0:
			if !h.statusLine(line) {
				return unsupported
			}
		case len(line) == 0:
			if h.contentLength < 0 {
				return unsupported
			}
			h.size = at + end + 1
			return complete
		case !h.field(line):
			return unsupported
		}
		at += end + 1
	}
}

// statusLine parses a line such as "HTTP/1.1 200 OK" and reports whether the fast path supports it.
func (h *head) statusLine(line []byte) bool {
	if len(line) < 12 || !printable(line) {
		return false
	}
	hasVersion := string(line[:9]) == "HTTP/1.1 " || string(line[:9]) == "HTTP/1.0 "
	codeEnds := len(line) == 12 || line[12] == ' '
	if !hasVersion || !codeEnds {
		return false
	}
	for _, c := range line[9:12] {
		if c < '0' || c > '9' {
			return false
		}
		h.status = 10*h.status + int(c-'0')
	}
	isRedirect := h.status >= 300 && h.status < 400
	return h.status >= 200 && h.status != 204 && !isRedirect
}

// field parses a header line. It returns false if this parser does not support the line, so that
// net/http must take over.
func (h *head) field(line []byte) bool {
	name, value, ok := bytes.Cut(line, []byte(":"))
	if !ok || len(name) == 0 || !token(name) || !printable(value) {
		return false
	}
	switch {
	case bytes.EqualFold(name, []byte("Content-Length")):
		value = bytes.Trim(value, " \t")
		if h.contentLength >= 0 || len(value) < 1 || len(value) > 9 {
			return false
		}
		h.contentLength = 0
		for _, c := range value {
			if c < '0' || c > '9' {
				return false
			}
			h.contentLength = 10*h.contentLength + int(c-'0')
		}
	case bytes.EqualFold(name, []byte("Transfer-Encoding")), bytes.EqualFold(name, []byte("Trailer")):
		return false
	}
	return true
}

// printable reports whether b contains only printable ASCII and tabs.
func printable(b []byte) bool {
	for _, c := range b {
		if (c < ' ' || c > '~') && c != '\t' {
			return false
		}
	}
	return true
}

// token reports whether b contains only letters, digits and dashes.
func token(b []byte) bool {
	for _, c := range b {
		if (c < 'a' || c > 'z') && (c < 'A' || c > 'Z') && (c < '0' || c > '9') && c != '-' {
			return false
		}
	}
	return true
}
