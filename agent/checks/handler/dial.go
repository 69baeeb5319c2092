package handler

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"slices"
	"strings"
	"syscall"
	"time"

	fast "github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// closeWait limits the wait for the target to close its side of a connection.
	closeWait = time.Second
	// closeBytes limits the bytes that are read and discarded while waiting for the target to close
	// its side.
	closeBytes = 1 << 20
)

// conn is a connection of an attempt. Its deadline is that of the attempt.
type conn struct {
	// Conn is the socket, or the TLS connection on top of it.
	net.Conn
	socket net.Conn
	// stream is the socket if it is a fast.Stream, and otherwise nil.
	stream *fast.Stream
	// detach unregisters the callback that closes the socket when the caller cancels the attempt.
	detach func() bool
}

// dial resolves a host and opens a TCP connection to the first of its addresses that accepts.
func (a *attempt) dial(host string, port int) (*conn, error) {
	a.result.TLS = false
	socket, err := reach(a, host, port, a.openSocket)
	a.lap(&a.result.Phases.Connect)
	if err != nil {
		a.result.FailedPhase = check.PhaseConnect
		return nil, err
	}
	// Any failure from here on happens during the exchange. a.record clears FailedPhase if the
	// attempt does not fail.
	a.result.FailedPhase = check.PhaseExchange
	return a.attach(socket), nil
}

// attach gives a socket the attempt's deadline. It also makes the socket's reads and writes end
// when the caller cancels the attempt.
func (a *attempt) attach(socket net.Conn) *conn {
	deadline, _ := a.ctx.Deadline()
	_ = socket.SetDeadline(deadline) // fails only for a closed socket
	if stream, ok := socket.(*fast.Stream); ok {
		stream.SetContext(a.parent)
		return &conn{Conn: socket, socket: socket, stream: stream, detach: func() bool { return true }}
	}
	return &conn{Conn: socket, socket: socket, detach: context.AfterFunc(a.parent, func() { socket.Close() })}
}

// openSocket opens a TCP connection to one address. It does not apply the access rules.
func (a *attempt) openSocket(ctx context.Context, to netip.AddrPort) (net.Conn, *problem) {
	socket, err := a.connect(ctx, "tcp", to)
	if err != nil {
		return nil, a.explainConnect(to.Addr(), err)
	}
	return socket, nil
}

// connect opens a connection over "tcp" or "udp". It uses the cheaper sockets of fast.Dialer if it
// can, and package net otherwise. In both cases, the same code reads and judges the response.
func (h *Handlers) connect(ctx context.Context, network string, to netip.AddrPort) (net.Conn, error) {
	if network == "udp" && to.Port() == spec.TunnelPort {
		return nil, errTunnelPort
	}
	if h.dialer != nil {
		if stream, err := h.dialer.Dial(ctx, network, to); !errors.Is(err, errors.ErrUnsupported) {
			return stream, err
		}
	}
	return (&net.Dialer{KeepAlive: -1}).DialContext(ctx, network, to.String())
}

func (a *attempt) explainConnect(ip netip.Addr, err error) *problem {
	p := a.explain("connect", err)
	switch {
	case errors.Is(err, errTunnelPort):
		p = errored("%v", err)
		p.reason = check.ReasonDenied
	case ip.Is4() && errors.Is(err, syscall.EACCES):
		// With IPv4, only the node's own policy causes EACCES. With IPv6, the target's firewall can
		// cause it too.
		return a.explain("connect", syscall.EPERM)
	case ip.Is6() && p.reason == check.ReasonUnreachable && !a.ipv6Source(ip).IsValid():
		// Many healthy nodes have no IPv6, so a missing route is not the target's fault.
		return errored("connect: the node has no IPv6 route to %s", ip)
	}
	return p
}

// forTLS returns the connection on which crypto/tls must run.
func (c *conn) forTLS() net.Conn {
	if stream, ok := c.Conn.(*fast.Stream); ok {
		return fast.NewRecords(stream)
	}
	return c.Conn
}

// holdNextWrite saves a packet, if the socket is able to. The next write must soon be followed by
// another write, a read or a close.
func (c *conn) holdNextWrite() {
	if c.stream != nil {
		c.stream.HoldNextWrite()
	}
}

// abort closes the connection at once.
func (c *conn) abort() {
	c.detach()
	c.socket.Close()
}

// finish closes a TCP connection gracefully: it sends close_notify and FIN, and reads until the
// target closes too. A close with unread data would send a TCP reset. Servers log such resets, and
// some servers even exit. finish returns the error of the last read, or nil.
func (c *conn) finish() error {
	// The last read is useful only with TLS, where it may return an alert.
	if _, isTLS := c.Conn.(*tls.Conn); !isTLS && c.stream != nil {
		c.linger()
		return nil
	}
	defer c.abort()
	_ = c.closeWrite()
	_, err := io.CopyN(io.Discard, c.Conn, closeBytes)
	return err
}

// linger is like finish, but waits for the target in the background, for a few seconds at most.
func (c *conn) linger() {
	if c.stream == nil {
		go c.finish() //nolint:errcheck // nothing is judged anymore
		return
	}
	c.notifyClose()
	c.stream.Linger()
}

// closeWrite closes the sending side, and limits later reads to closeWait. It fails only if the
// target has already closed the connection.
func (c *conn) closeWrite() error {
	c.notifyClose()
	return c.socket.(interface{ CloseWrite() error }).CloseWrite()
}

// notifyClose sends close_notify if the connection has TLS, and limits later reads to closeWait.
// The caller must send FIN next.
func (c *conn) notifyClose() {
	_ = c.socket.SetDeadline(time.Now().Add(closeWait))
	if t, ok := c.Conn.(*tls.Conn); ok {
		c.holdNextWrite()
		_ = t.CloseWrite()
	}
}

// end records the attempt's duration and closes the connection. It does not wait for the target to
// close its side.
func (a *attempt) end(c *conn) {
	a.stopClock()
	if a.hasTimedOut() {
		c.abort()
		return
	}
	c.linger()
}

// endAndRead is like end, but waits for the target unless the attempt has timed out. It returns the
// error of the last read, which may be a TLS alert.
func (a *attempt) endAndRead(c *conn) error {
	a.stopClock()
	if a.hasTimedOut() {
		c.abort()
		return nil
	}
	return c.finish()
}

func (a *attempt) hasTimedOut() bool { return time.Since(a.result.Time) >= a.spec.Timeout }

// explain turns a network error into a problem, and decides whether the target or the node is at
// fault. phase begins the message, and is a word such as "connect". If err is already a *problem,
// explain returns it unchanged.
func (a *attempt) explain(phase string, err error) *problem {
	if p, ok := errors.AsType[*problem](err); ok {
		return p
	}
	errno, _ := errors.AsType[syscall.Errno](err)
	switch {
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded), errno == syscall.ETIMEDOUT:
		return failure(check.ReasonTimeout, "%s: timed out after %v", phase, a.spec.Timeout)
	case isAlert(err):
		// crypto/tls does not export the type of a received alert, so the alert's name is only in
		// the text. A library may have wrapped the error with a URL or with text from the server,
		// so only the innermost text is safe to show.
		remote, _ := errors.AsType[*net.OpError](err)
		alert := strings.TrimPrefix(remote.Err.Error(), "tls: ")
		p := failure(check.ReasonTLS, "%s: the target sent the alert %q", phase, alert)
		p.refusesProtocol = strings.HasSuffix(alert, "no application protocol")
		if a.sentCertificate() && slices.Contains(certificateAlerts, alert) {
			p.reason = check.ReasonLogin
		}
		return p
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return failure(check.ReasonRefused, "%s: the connection was closed too early", phase)
	}
	switch errno {
	case 0:
		return failure(check.ReasonContent, "%s: invalid data%s", phase, a.evidence(err.Error()))
	case syscall.ECONNREFUSED, syscall.ECONNRESET, syscall.EPIPE:
		return failure(check.ReasonRefused, "%s: %v", phase, errno)
	case syscall.EPERM:
		return errored("%s: the node's own firewall or security policy forbids it", phase)
	case syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM, syscall.EADDRNOTAVAIL, syscall.EAFNOSUPPORT, syscall.EAGAIN:
		return errored("%s: %v", phase, errno)
	}
	return failure(check.ReasonUnreachable, "%s: %v", phase, errno)
}

// isAlert reports whether err is a TLS alert from the peer. crypto/tls has no exported type for
// that.
func isAlert(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error"
}
