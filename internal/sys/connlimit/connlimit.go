// Package connlimit limits the memory that a server spends on unauthenticated connections.
//
// When the limit is exceeded, the package finds the client address whose idle connections use the most memory. Of these
// connections, it closes the one that has been idle for the longest time. A flood of idle connections therefore cannot lock out
// new clients.
//
// The package imports only the standard library, because the supervisor binary links it.
package connlimit

import (
	"container/list"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
)

// Limit is a memory budget shared by a set of connections. It is safe for concurrent use.
type Limit struct {
	// Total is the memory budget for all connections, in bytes.
	Total int
	// PerConn is the fixed memory cost of one connection, in bytes.
	PerConn int
	// CountReceived, if true, counts every byte that a peer sends toward the memory budget. Set it if the server buffers input
	// before authentication.
	CountReceived bool

	mu      sync.Mutex
	used    int
	sources map[netip.Addr]*source
}

// source tracks the idle connections from one address.
type source struct {
	cost int
	// idle lists the connections that are blocked in Read or marked by Conn.Pause. The connection that has waited longest comes first.
	idle list.List
}

// Conn is a connection that counts against a Limit until it is closed or released.
type Conn struct {
	net.Conn
	limit *Limit
	from  netip.Addr
	// released is true if the connection no longer counts against the limit. It is written only while limit.mu is held.
	released atomic.Bool

	// The following fields are guarded by limit.mu.
	cost   int
	idle   *list.Element // element of source.idle, or nil if the connection is active
	cancel func()        // the callback passed to Pause, or nil if the connection is not paused
}

// Listener wraps a listener so that all accepted connections count against l.
func (l *Limit) Listener(from net.Listener) net.Listener { return &listener{from, l} }

type listener struct {
	net.Listener
	limit *Limit
}

func (l *listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.limit.Add(c), nil
}

// Add wraps c so that it counts against the memory limit l.Total. If the limit is exceeded and no connection is idle, Add closes c.
func (l *Limit) Add(c net.Conn) *Conn {
	conn := &Conn{Conn: c, limit: l, from: sourceOf(c.RemoteAddr())}
	conn.Charge(l.PerConn)
	return conn
}

// sourceOf returns the peer's IPv4 address or IPv6 /64 prefix. One machine usually controls a whole /64.
func sourceOf(a net.Addr) netip.Addr {
	tcp, ok := a.(*net.TCPAddr)
	if !ok {
		return netip.Addr{}
	}
	ip := tcp.AddrPort().Addr().Unmap().WithZone("")
	if ip.Is6() {
		return netip.PrefixFrom(ip, 64).Masked().Addr()
	}
	return ip
}

// Charge adds the given bytes to the connection's memory use. If the total of all connections then exceeds the Limit, Charge
// closes idle connections. If that is not enough, it closes c.
func (c *Conn) Charge(bytes int) {
	c.limit.mu.Lock()
	evicted := c.chargeLocked(bytes)
	c.limit.mu.Unlock()
	closeAll(evicted)
}

// Release exempts the connection from the limit. Call it after the peer has authenticated.
func (c *Conn) Release() {
	c.limit.mu.Lock()
	defer c.limit.mu.Unlock()
	c.releaseLocked()
}

// Pause marks the connection as idle until resume is called. Use Pause while the connection waits in a queue. During the pause,
// the [Limit] may close the connection to free memory, and then calls cancel. The cancel function must not block or use the
// Limit.
func (c *Conn) Pause(cancel func()) (resume func()) {
	c.limit.mu.Lock()
	defer c.limit.mu.Unlock()
	c.cancel = cancel
	c.markIdleLocked()
	return func() {
		c.limit.mu.Lock()
		defer c.limit.mu.Unlock()
		c.cancel = nil
		c.markActiveLocked()
	}
}

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.Release()
	return c.Conn.Close()
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (int, error) {
	if c.released.Load() {
		return c.Conn.Read(b)
	}
	c.limit.mu.Lock()
	c.markIdleLocked()
	c.limit.mu.Unlock()
	n, err := c.Conn.Read(b)
	c.limit.mu.Lock()
	c.markActiveLocked()
	var evicted []*Conn
	if c.limit.CountReceived {
		evicted = c.chargeLocked(n)
	}
	c.limit.mu.Unlock()
	closeAll(evicted)
	return n, err
}

func (c *Conn) markIdleLocked() {
	if c.released.Load() || c.idle != nil {
		return
	}
	s := c.limit.sources[c.from]
	if s == nil {
		s = &source{}
		if c.limit.sources == nil {
			c.limit.sources = map[netip.Addr]*source{}
		}
		c.limit.sources[c.from] = s
	}
	c.idle = s.idle.PushBack(c)
	s.cost += c.cost
}

func (c *Conn) markActiveLocked() {
	if c.idle == nil {
		return
	}
	s := c.limit.sources[c.from]
	s.idle.Remove(c.idle)
	s.cost -= c.cost
	c.idle = nil
	if s.idle.Len() == 0 {
		delete(c.limit.sources, c.from)
	}
}

func (c *Conn) releaseLocked() {
	c.markActiveLocked()
	c.limit.used -= c.cost
	c.cost = 0
	c.released.Store(true)
}

// chargeLocked adds the given number of bytes to c's memory use. It then evicts idle connections until the total fits the memory
// budget. If no idle connection is left, it evicts c itself. The caller must close the returned connections.
func (c *Conn) chargeLocked(bytes int) (evicted []*Conn) {
	l := c.limit
	if c.released.Load() {
		return nil
	}
	c.cost += bytes
	l.used += bytes
	if c.idle != nil {
		l.sources[c.from].cost += bytes
	}
	for l.used > l.Total && !c.released.Load() {
		largest := &source{}
		for _, s := range l.sources {
			if s.cost > largest.cost {
				largest = s
			}
		}
		victim := c
		if first := largest.idle.Front(); first != nil {
			victim = first.Value.(*Conn)
		}
		victim.releaseLocked()
		if victim.cancel != nil {
			victim.cancel()
		}
		evicted = append(evicted, victim)
	}
	return evicted
}

func closeAll(conns []*Conn) {
	for _, c := range conns {
		c.Conn.Close()
	}
}
