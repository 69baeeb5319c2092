package attempt

import (
	"context"
	"errors"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/rawsock"
)

// This file closes connections without a reset (rule 3.1.4 of docs/reference/probes.md). Linux
// sends a reset if a socket is closed with unread data, or if data arrives after the close. A probe
// therefore sends only FIN, and its socket lingers until the server closes too.

const (
	// lingerTime limits how long a socket waits for the server's FIN. It is nginx's default
	// lingering_timeout.
	lingerTime = 5 * time.Second
	// lingerBytes limits the data that is discarded from one socket, so that an endless response
	// costs little.
	lingerBytes = 1 << 20
	// maxLingering limits the number of sockets that wait for the server's FIN. Without it, servers
	// that never close their side could use up the agent's file descriptors.
	maxLingering = 1024
	// lingerInterval is how often all lingering sockets are read. They are polled, because an epoll
	// event would cost one wake-up per probe.
	lingerInterval = 250 * time.Millisecond
	// maxSpare limits the sockets that are kept for reuse.
	maxSpare = 128
	// waitLimit is the longest time for which Attempter.Wait delays the exit of the process.
	// waitInterval is how often Wait checks whether the servers have closed their connections.
	waitLimit, waitInterval = time.Second, 2 * time.Millisecond
)

// socketPool owns the sockets of finished attempts. It is safe for concurrent use.
type socketPool struct {
	// dialed is the number of connections that the method dial has opened and that are not closed
	// yet. net/http may close a connection after the probe attempt has returned.
	dialed atomic.Int32
	// limit is the maximum number of sockets that wait for the server's FIN (the field lingering).
	limit int

	mu sync.Mutex
	// spare stores disconnected IPv4 sockets for reuse. Reusing a socket is 20% cheaper than
	// closing it and opening a new one.
	spare     []socket
	lingering []lingeringSocket
	// scheduled is true while a timer for the next sweep is running.
	scheduled bool
}

// lingeringSocket has sent FIN and waits for the server's FIN.
type lingeringSocket struct {
	socket
	reusable  bool
	deadline  time.Time
	discarded int
}

// take returns a disconnected IPv4 socket. If there is none, the result's fd is -1.
func (p *socketPool) take() (s socket) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if len(p.spare) == 0 && len(p.lingering) > 0 {
		first := p.lingering[0]
		p.lingering = p.lingering[1:]
		if !p.drainLocked(&first, false) {
			p.lingering = append(p.lingering, first)
		}
	}
	if last := len(p.spare) - 1; last >= 0 {
		s = p.spare[last]
		p.spare = p.spare[:last]
		return s
	}
	return socket{fd: -1}
}

// put takes ownership of a socket and sends FIN. If the server has not closed its side yet, the
// pool keeps the socket open until the server does, for about lingerTime at most.
func (p *socketPool) put(s socket, reusable, peerClosed bool) {
	if shutdown(s.fd) != nil { // the connection was refused or reset
		closeSocket(s.fd)
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if peerClosed && reusable {
		// Both sides have sent FIN. Unlike close, disconnect sends no reset for unread data, so the
		// socket need not linger.
		p.releaseLocked(s, true)
		return
	}
	last := lingeringSocket{socket: s, reusable: reusable, deadline: time.Now().Add(lingerTime)}
	// On an idle node, the next sweep would be a wake-up for only this socket. One read is cheaper,
	// and the server has often closed.
	if !p.scheduled && !reusable && p.drainLocked(&last, false) {
		return
	}
	if len(p.lingering) == p.limit {
		p.drainLocked(&p.lingering[0], true)
		p.lingering = p.lingering[1:]
	}
	p.lingering = append(p.lingering, last)
	p.scheduleLocked()
}

// putCopy is like put for a socket that belongs to package net or os. The caller must still close
// c.
func (p *socketPool) putCopy(c syscall.Conn, reusable bool) {
	if raw, err := c.SyscallConn(); err == nil {
		// If the descriptor can't be copied, the caller's close ends the connection at once.
		_ = raw.Control(func(fd uintptr) {
			if dup, err := unix.FcntlInt(fd, unix.F_DUPFD_CLOEXEC, 0); err == nil {
				p.put(socket{fd: dup}, reusable, false)
			}
		})
	}
}

func (p *socketPool) scheduleLocked() {
	if p.scheduled || len(p.lingering) == 0 {
		return
	}
	p.scheduled = true
	time.AfterFunc(lingerInterval, func() {
		p.sweep(time.Now())
		p.mu.Lock()
		defer p.mu.Unlock()
		p.scheduled = false
		p.scheduleLocked()
	})
}

// sweep reads the sockets that wait for the server's FIN, and releases each one that has ended or
// timed out.
// It returns the number of sockets that still wait.
func (p *socketPool) sweep(now time.Time) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := range p.lingering {
		p.drainLocked(&p.lingering[i], now.After(p.lingering[i].deadline))
	}
	p.lingering = slices.DeleteFunc(p.lingering, func(s lingeringSocket) bool { return s.fd < 0 })
	return len(p.lingering)
}

// drainLocked discards the data that has arrived on a socket. It releases the socket in three
// cases: the connection has ended, the server has sent more than lingerBytes, or the parameter
// expired is true. In these cases it sets s.fd to -1 and returns true.
func (p *socketPool) drainLocked(s *lingeringSocket, expired bool) bool {
	for {
		n, err := discard(s.fd, lingerBytes)
		if errors.Is(err, unix.EAGAIN) && !expired {
			return false
		}
		s.discarded += n
		if n <= 0 || s.discarded > lingerBytes {
			// Reuse the socket only if the peer has acknowledged our FIN. After a disconnect, the
			// socket could not send a lost FIN again.
			p.releaseLocked(s.socket, n == 0 && s.reusable && hasEnded(s.fd))
			s.fd = -1
			return true
		}
	}
}

// releaseLocked closes a socket, or keeps it as a spare. Pass reuse=true only after both sides have
// sent FIN.
func (p *socketPool) releaseLocked(s socket, reuse bool) {
	if reuse && rawsock.Disconnect(s.fd) == nil && len(p.spare) < maxSpare {
		p.spare = append(p.spare, s)
	} else {
		closeSocket(s.fd)
	}
}

// dial opens a TCP connection that ends without a reset: after Close, the socket stays open until
// the server closes its side. Hooks use dial, and so do all probes that don't use the non-blocking
// sockets of fast.go.
func (p *socketPool) dial(ctx context.Context, network, address string) (net.Conn, error) {
	var conn net.Conn
	var err error
	if q, ok := ctx.Value(dialKey{}).(*Request); ok {
		conn, err = q.dial(ctx, address)
	} else {
		conn, err = (&net.Dialer{KeepAlive: -1}).DialContext(ctx, network, address)
	}
	if err != nil {
		return nil, err
	}
	p.dialed.Add(1)
	return &lingeringConn{Conn: conn, close: sync.OnceValue(func() error {
		defer p.dialed.Add(-1)
		p.putCopy(conn.(*net.TCPConn), false)
		return conn.Close()
	})}, nil
}

type lingeringConn struct {
	net.Conn
	close func() error
}

func (c *lingeringConn) Close() error { return c.close() }

// Wait blocks until the servers have closed the connections of all finished attempts, but for at
// most one second. Call it before the process exits, because an exit can reset these connections.
func (a *Attempter) Wait() {
	end := time.Now().Add(waitLimit)
	for time.Now().Before(end) {
		if a.sockets.dialed.Load() == 0 && a.sockets.sweep(time.Now()) == 0 {
			return
		}
		time.Sleep(waitInterval)
	}
}
