// Package connlimit bounds the memory that a server spends on connections whose peers it does not know. A new connection always gets
// in: when the limit is exceeded, the connection that has been silent for longest is closed, of the address that holds most. It uses the
// standard library only, because the tiny binary has it too.
package connlimit

import (
	"container/list"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
)

// Limit bounds what its connections cost together, in bytes.
type Limit struct {
	// Total is the limit, Each what every connection costs.
	Total, Each int
	// Sent adds what the peer sends, for servers that store it before they know the peer.
	Sent bool

	mu      sync.Mutex
	used    int
	sources map[netip.Addr]*source
}

// source is an address with silent connections.
type source struct {
	cost int
	// idle has the connections in the order in which the server began to wait for their peers.
	idle list.List
}

// Conn is a connection that counts until it is closed or released.
type Conn struct {
	net.Conn
	limit    *Limit
	from     netip.Addr
	released atomic.Bool // set under limit.mu

	// These belong to limit.mu.
	cost   int
	idle   *list.Element // in the source's list, while the server waits for the peer
	cancel func()        // set during a pause
}

// Listener counts all connections of a listener.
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

// Add counts a connection from now on.
func (l *Limit) Add(c net.Conn) *Conn {
	conn := &Conn{Conn: c, limit: l, from: sourceOf(c.RemoteAddr())}
	conn.Charge(l.Each)
	return conn
}

// sourceOf is the address of a peer, or the network of an IPv6 one: a single machine has all addresses of a /64.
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

// Charge adds to the cost of a connection.
func (c *Conn) Charge(bytes int) {
	c.limit.mu.Lock()
	evicted := c.chargeLocked(bytes)
	c.limit.mu.Unlock()
	closeAll(evicted)
}

// Release ends the counting: the peer is known.
func (c *Conn) Release() {
	c.limit.mu.Lock()
	defer c.limit.mu.Unlock()
	c.releaseLocked()
}

// Pause counts a connection as silent until resume is called, for a server that queues it without reading. If the limit closes the
// connection during the pause, it calls cancel, which must not block or use the limit.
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
	if c.limit.Sent {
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

// chargeLocked returns the connections to close. If the server waits for none of the peers, that is c itself.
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
