package handler

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/netip"
	"os"
	"strconv"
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
	return a.dialIf(a.access.check, network+a.family(), host, port)
}

// family returns the suffix that restricts a network to the check's IP family.
func (a *attempt) family() string {
	switch a.spec.IPFamily {
	case spec.IPv4:
		return "4"
	case spec.IPv6:
		return "6"
	}
	return ""
}

func (a *attempt) dialIf(allowed func(netip.Addr) error, network, host string, port int) (*conn, error) {
	// The dialer may try two addresses at once, and the loser may call Control after the dial has returned.
	var first struct {
		sync.Once
		ip   netip.Addr
		time time.Time
	}
	d := net.Dialer{KeepAlive: -1, Control: func(_, address string, _ syscall.RawConn) error {
		to, err := netip.ParseAddrPort(address)
		if err != nil {
			to = netip.AddrPortFrom(netip.IPv4Unspecified(), 0) // net.Dialer leaves out an unspecified address
		}
		first.Do(func() { first.ip, first.time = to.Addr(), time.Now() })
		return allowed(to.Addr())
	}}
	socket, err := d.DialContext(a.ctx, network, net.JoinHostPort(host, strconv.Itoa(port)))
	first.Do(func() { first.time = time.Now() })
	a.result.Phases.Resolve, a.lapStart = a.result.Phases.Resolve+first.time.Sub(a.lapStart), first.time
	a.lap(&a.result.Phases.Connect)
	a.result.Address, a.result.TLS = "", false
	if err != nil {
		if !first.ip.IsValid() {
			return nil, a.explain("resolve", err)
		}
		a.setAddress(first.ip)
		return nil, a.explain("connect", err)
	}
	a.setAddress(socket.RemoteAddr().(interface{ AddrPort() netip.AddrPort }).AddrPort().Addr())
	deadline, _ := a.ctx.Deadline()
	_ = socket.SetDeadline(deadline) // fails only for a closed socket
	return &conn{socket, socket, context.AfterFunc(a.parent, func() { socket.Close() })}, nil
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
	c.closeWrite()
	_, err := io.CopyN(io.Discard, c.Conn, closeBytes)
	return err
}

func (c *conn) closeWrite() {
	// Errors mean that the target has closed the connection already.
	_ = c.socket.SetDeadline(time.Now().Add(closeWait))
	if t, ok := c.Conn.(*tls.Conn); ok {
		_ = t.CloseWrite()
	}
	_ = c.socket.(*net.TCPConn).CloseWrite()
}

// end stops the clock and closes the connection. It does not wait for a target that has timed out.
func (a *attempt) end(c *conn) error {
	if a.stopClock(); a.result.Duration >= a.spec.Timeout {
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
	switch {
	case isLookup && !lookup.IsNotFound && socketError() != nil: // a DNSError does not wrap its cause
		return errored("resolve: %v", socketError())
	case isLookup && lookup.IsNotFound:
		return failure(spec.CheckDNS, "resolve: no such host%s", a.evidence(lookup.Name))
	case isLookup && lookup.IsTimeout:
		return failure(spec.CheckDNS, "resolve: no response from the node's name server")
	case isLookup:
		return failure(spec.CheckDNS, "resolve: %s", lookup.Err)
	case noAddress:
		return failure(spec.CheckDNS, "resolve: the host has no %s address", a.spec.IPFamily)
	case errors.Is(err, os.ErrDeadlineExceeded), errors.Is(err, context.DeadlineExceeded), errno == syscall.ETIMEDOUT:
		return failure(spec.CheckTimeout, "%s: timed out after %v", phase, a.spec.Timeout)
	case isAlert(err):
		return failure(spec.CheckTLSFailed, "%s: %v", phase, err)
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

// socketError returns why the node can't open a socket, or nil.
func socketError() error {
	fd, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_DGRAM|syscall.SOCK_CLOEXEC, 0)
	if err == nil {
		syscall.Close(fd)
	}
	return err
}

// isAlert reports whether err is a TLS alert from the peer. crypto/tls has no exported type for that.
func isAlert(err error) bool {
	op, ok := errors.AsType[*net.OpError](err)
	return ok && op.Op == "remote error"
}
