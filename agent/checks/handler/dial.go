package handler

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

const (
	// closeWait and closeBytes limit the wait for the target to close its side of a connection, and the bytes that are discarded
	// during it.
	closeWait, closeBytes = time.Second, 1 << 20
)

// conn is a connection of an attempt. Its deadline is that of the attempt.
type conn struct {
	// Conn is the socket, or the TLS connection on top of it.
	net.Conn
	socket net.Conn
	detach func() bool
}

// dial resolves a host and connects to one of its addresses, as net.Dialer does. network is "tcp" or "udp".
func (a *attempt) dial(network, host string, port int) (*conn, error) {
	return a.dialIf(a.access.check, network+strings.TrimPrefix(string(a.spec.IPFamily), "IPv"), host, port)
}

func (a *attempt) dialIf(allowed func(netip.Addr) error, network, host string, port int) (*conn, error) {
	// The dialer may try two addresses at once, and the loser may call Control after the dial has returned.
	var first struct {
		sync.Once
		ip   netip.Addr
		time time.Time
	}
	dialer := net.Dialer{KeepAlive: -1, Control: func(_, address string, _ syscall.RawConn) error {
		to, _ := netip.ParseAddrPort(address)
		ip := cmp.Or(to.Addr().Unmap(), netip.IPv4Unspecified()) // the rules deny it, if the dialer ever passes no address
		first.Do(func() {
			first.ip = ip
			first.time = time.Now()
		})
		return allowed(ip)
	}}
	socket, err := dialer.DialContext(a.ctx, network, net.JoinHostPort(host, strconv.Itoa(port)))
	first.Do(func() { first.time = time.Now() })
	a.result.Phases.Resolve += first.time.Sub(a.lapStart)
	a.lapStart = first.time
	a.lap(&a.result.Phases.Connect)
	a.result.Address = ""
	a.result.TLS = false
	if err != nil && !first.ip.IsValid() {
		return nil, a.explain("resolve", err)
	}
	if errors.Is(err, syscall.ENETUNREACH) && first.ip.Is6() && !hasRoute(first.ip) { // many healthy nodes have no IPv6
		return nil, errored("connect: the node has no IPv6 route to %s", first.ip)
	}
	if err != nil {
		a.result.Address = first.ip.String()
		return nil, a.explain("connect", err)
	}
	a.result.Address, _, _ = net.SplitHostPort(socket.RemoteAddr().String())
	deadline, _ := a.ctx.Deadline()
	_ = socket.SetDeadline(deadline) // fails only for a closed socket
	return &conn{socket, socket, context.AfterFunc(a.parent, func() { socket.Close() })}, nil
}

// hasRoute reports whether the node has a route to an address. Connecting a UDP socket sends nothing.
func hasRoute(ip netip.Addr) bool {
	c, err := net.DialUDP("udp", nil, net.UDPAddrFromAddrPort(netip.AddrPortFrom(ip, 9)))
	return err == nil && c.Close() == nil
}

// abort closes the connection at once.
func (c *conn) abort() {
	c.detach()
	c.socket.Close()
}

// finish closes a TCP connection in order: it sends close_notify and FIN, and reads until the target closes too. Closing with unread
// data would send a reset, which servers log, and which ends some of them. It returns the error of the last read, or nil.
func (c *conn) finish() error {
	defer c.abort()
	_ = c.closeWrite()
	_, err := io.CopyN(io.Discard, c.Conn, closeBytes)
	return err
}

// closeWrite fails only if the target has closed the connection already.
func (c *conn) closeWrite() error {
	_ = c.socket.SetDeadline(time.Now().Add(closeWait))
	if t, ok := c.Conn.(*tls.Conn); ok {
		_ = t.CloseWrite()
	}
	return c.socket.(*net.TCPConn).CloseWrite()
}

// end stops the clock and closes the connection. It does not wait for a target that has timed out.
func (a *attempt) end(c *conn) error {
	a.stopClock()
	if a.result.Duration >= a.spec.Timeout {
		c.abort()
		return nil
	}
	return c.finish()
}

// explain converts an error of the network in a phase, such as "connect". It returns a *problem unchanged.
func (a *attempt) explain(phase string, err error) *problem {
	if p, ok := errors.AsType[*problem](err); ok {
		return p
	}
	errno, _ := errors.AsType[syscall.Errno](err)
	lookup, isLookup := errors.AsType[*net.DNSError](err)
	_, noAddress := errors.AsType[*net.AddrError](err)
	lacksAddress := noAddress || isLookup && lookup.IsNotFound
	// A DNSError wraps no cause, so only its text shows this.
	cannotQuery := isLookup && (strings.Contains(lookup.Err, "socket: ") || strings.HasSuffix(lookup.Err, "refused"))
	switch {
	case a.spec.IPFamily != "" && lacksAddress:
		return failure(spec.CheckDNS, "resolve: the host has no %s address", a.spec.IPFamily)
	case isLookup && lookup.IsTimeout:
		return failure(spec.CheckDNS, "resolve: no response from the node's name server")
	case cannotQuery:
		return errored("resolve: the node can't query its name server: %s", lookup.Err)
	case isLookup:
		return failure(spec.CheckDNS, "resolve: %s", lookup.Err)
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded), errno == syscall.ETIMEDOUT:
		return failure(spec.CheckTimeout, "%s: timed out after %v", phase, a.spec.Timeout)
	case isAlert(err):
		return failure(spec.CheckTLSFailed, "%s: the target sent the alert %q", phase, strings.TrimPrefix(err.Error(), "remote error: tls: "))
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return failure(spec.CheckRefused, "%s: the connection was closed too early", phase)
	}
	switch errno {
	case 0:
		return failure(spec.CheckContent, "%s: invalid data%s", phase, a.evidence(err.Error()))
	case syscall.ECONNREFUSED, syscall.ECONNRESET, syscall.EPIPE:
		return failure(spec.CheckRefused, "%s: %v", phase, errno)
	case syscall.EMFILE, syscall.ENFILE, syscall.ENOBUFS, syscall.ENOMEM, syscall.EADDRNOTAVAIL, syscall.EAFNOSUPPORT, syscall.EAGAIN:
		return errored("%s: %v", phase, errno)
	}
	return failure(spec.CheckUnreachable, "%s: %v", phase, errno)
}

// isAlert reports whether err is a TLS alert from the peer. crypto/tls has no exported type for that.
func isAlert(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error"
}
