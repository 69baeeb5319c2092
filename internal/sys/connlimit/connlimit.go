// Package connlimit limits the memory that a server spends on unauthenticated connections.
//
// A new connection is always accepted. When the limit is exceeded, the package finds the client
// address whose connections use the most memory, and closes the oldest of them. It does so in any
// state of that connection: the server may be reading, writing or working on a request. A flood
// from one machine therefore closes only that machine's connections.
//
// The package imports only the standard library, because the supervisor binary links it.
package connlimit

import (
	"container/list"
	"context"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"
)

const (
	// maxUnsentBytes limits the data that the kernel queues for a peer that does not read. Linux'
	// default is 4 MiB for each connection.
	// Data in flight does not count, so the limit does not slow down a distant peer.
	maxUnsentBytes = 32 << 10
	// floodPause limits a flood to 100 served connections per second. Its connections take turns,
	// and each turn takes this long. Most of them are closed again before their turn. They then
	// cost no TLS handshake, which would delay the other clients.
	floodPause = 10 * time.Millisecond
)

// ipv6Levels has the prefix lengths by which IPv6 peers are grouped: a site, a subnet and an
// address. One machine can use a whole site or subnet, so the largest site is chosen first. A
// subnet can also have many machines, so the choice goes on down to one address.
var ipv6Levels = [...]int{48, 64, 128}

// addressLevel is the index of ipv6Levels for a single address.
const addressLevel = len(ipv6Levels) - 1

// Limit is a memory budget shared by a set of connections. It is safe for concurrent use.
type Limit struct {
	// Total is the memory budget for all connections, in bytes.
	Total int
	// PerConn is the fixed memory cost of one connection, in bytes.
	PerConn int
	// CountReceived, if true, counts every byte that a peer sends toward the memory budget. Set it
	// if the server buffers input before authentication.
	CountReceived bool

	mu   sync.Mutex
	used int
	// conns lists the connections that count against the limit, oldest first.
	conns  list.List
	groups map[groupKey]*group
	// turn is the semaphore for floodPause. It is created with the first connection, and then never
	// changes.
	turn chan struct{}
}

// groupKey identifies the peers of one network. The field level is an index of ipv6Levels.
type groupKey struct {
	level   int
	network netip.Prefix
}

// group sums up the connections of one network.
type group struct {
	key         groupKey
	cost, conns int
}

// Conn is a connection that counts against a Limit until it is closed or released.
type Conn struct {
	net.Conn
	limit *Limit
	life  context.Context
	end   context.CancelFunc
	// released is true if the connection no longer counts against the limit. It is written only
	// while limit.mu is held.
	released atomic.Bool
	// floods is true if the connection belongs to a flood. See AwaitTurn.
	floods atomic.Bool
	// accepted is true if the connection comes from Limit.Listener. Its first Read then calls
	// AwaitTurn.
	accepted  bool
	firstRead sync.Once

	// The following fields are guarded by limit.mu.
	cost    int
	element *list.Element // in limit.conns
	groups  [len(ipv6Levels)]*group
}

// Listener wraps a listener so that all accepted connections count against l. It also applies
// maxUnsentBytes and floodPause.
func (l *Limit) Listener(from net.Listener) net.Listener {
	return &listener{from, l}
}

type listener struct {
	net.Listener
	limit *Limit
}

func (l *listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	if socket := socketOf(c); socket != nil {
		limitUnsent(socket)
	}
	conn := l.limit.Add(c)
	conn.accepted = true
	return conn, nil
}

// socketOf returns the TCP connection that c is or wraps, or nil if there is none.
func socketOf(c net.Conn) *net.TCPConn {
	if limited, ok := c.(*Conn); ok {
		return socketOf(limited.Conn)
	}
	socket, _ := c.(*net.TCPConn)
	return socket
}

// limitUnsent applies maxUnsentBytes. It ignores errors, because the connection also works without
// the option.
func limitUnsent(socket *net.TCPConn) {
	if raw, err := socket.SyscallConn(); err == nil {
		_ = raw.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_NOTSENT_LOWAT, maxUnsentBytes)
		})
	}
}

// Add wraps c so that it counts against the memory limit l.Total. If the limit is exceeded, Add
// closes other connections.
func (l *Limit) Add(c net.Conn) *Conn {
	conn := l.register(c)
	conn.Charge(l.PerConn)
	return conn
}

// register wraps c as the newest connection of l, without any cost yet.
func (l *Limit) register(c net.Conn) *Conn {
	conn := &Conn{Conn: c, limit: l}
	conn.life, conn.end = context.WithCancel(context.Background())
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.groups == nil {
		l.groups = map[groupKey]*group{}
		l.turn = make(chan struct{}, 1)
	}
	for level := range conn.groups {
		key := groupKey{level, networkOf(c.RemoteAddr(), level)}
		if l.groups[key] == nil {
			l.groups[key] = &group{key: key}
		}
		conn.groups[level] = l.groups[key]
		conn.groups[level].conns++
	}
	conn.element = l.conns.PushBack(conn)
	return conn
}

// networkOf returns a peer's network at one of the ipv6Levels. An IPv4 address is its own network
// at each level.
func networkOf(peer net.Addr, level int) netip.Prefix {
	tcp, ok := peer.(*net.TCPAddr)
	if !ok {
		return netip.Prefix{}
	}
	ip := tcp.AddrPort().Addr().Unmap()
	return netip.PrefixFrom(ip, min(ip.BitLen(), ipv6Levels[level])).Masked()
}

// Charge adds the given bytes to the connection's memory use. If the total of all connections then
// exceeds the Limit, Charge closes connections until the total fits. That may include c.
func (c *Conn) Charge(bytes int) {
	var evicted []*Conn
	l := c.limit
	l.mu.Lock()
	if !c.released.Load() {
		c.addCostLocked(bytes)
		// If connections differ in their cost, one closed connection makes room for several
		// charges. So not each connection of a flood displaces another one, and an address that
		// uses more than nine tenths of the limit counts as a flood too.
		if c.groups[addressLevel].cost > l.Total-l.Total/10 {
			c.floods.Store(true)
		}
	}
	for l.used > l.Total {
		victim := l.victimLocked()
		if victim.groups[addressLevel] == c.groups[addressLevel] {
			c.floods.Store(true)
		}
		victim.releaseLocked()
		evicted = append(evicted, victim)
	}
	l.mu.Unlock()
	for _, victim := range evicted {
		victim.reset()
	}
}

// victimLocked returns the oldest connection of the address that uses the most memory.
func (l *Limit) victimLocked() *Conn {
	victim := l.conns.Front().Value.(*Conn)
	for element := l.conns.Front(); element != nil; element = element.Next() {
		if c := element.Value.(*Conn); c.sourceUsesMoreLocked(victim) {
			victim = c
		}
	}
	return victim
}

// sourceUsesMoreLocked reports whether c's network uses more memory than that of other, at the
// widest level where they differ.
func (c *Conn) sourceUsesMoreLocked(other *Conn) bool {
	for level, own := range c.groups {
		if theirs := other.groups[level]; own.cost != theirs.cost {
			return own.cost > theirs.cost
		}
	}
	return false
}

func (c *Conn) addCostLocked(bytes int) {
	c.cost += bytes
	c.limit.used += bytes
	for _, g := range c.groups {
		g.cost += bytes
	}
}

// Release exempts the connection from the limit. Call it after the peer has authenticated.
func (c *Conn) Release() {
	c.limit.mu.Lock()
	defer c.limit.mu.Unlock()
	c.releaseLocked()
}

// MoveTo makes the connection count against another limit until it is closed. The connections of
// the first limit then can't displace it. MoveTo does nothing if the connection is already moved or
// released.
func (c *Conn) MoveTo(other *Limit) {
	if !c.released.Load() {
		c.Release()
		context.AfterFunc(c.life, other.Add(c).Release)
	}
}

func (c *Conn) releaseLocked() {
	if c.released.Swap(true) {
		return
	}
	c.addCostLocked(-c.cost)
	c.limit.conns.Remove(c.element)
	for _, g := range c.groups {
		g.conns--
		if g.conns == 0 {
			delete(c.limit.groups, g.key)
		}
	}
	c.element = nil
	clear(c.groups[:])
}

// Context returns a context that ends when the connection is closed. Work that does not read or
// write the connection, such as a wait in a queue, must end with it. Otherwise that work would
// still use memory that the Limit has given to another connection.
func (c *Conn) Context() context.Context { return c.life }

// Close implements net.Conn.
func (c *Conn) Close() error {
	c.Release()
	c.end()
	return c.Conn.Close()
}

// reset closes the connection and drops its unsent data. After a normal close, the kernel would
// keep that data for minutes.
func (c *Conn) reset() {
	if socket := socketOf(c); socket != nil {
		_ = socket.SetLinger(0) // fails only if the socket is closed
	}
	c.Close()
}

// Read implements net.Conn.
func (c *Conn) Read(b []byte) (int, error) {
	if c.accepted {
		c.firstRead.Do(c.AwaitTurn)
	}
	n, err := c.Conn.Read(b)
	if c.limit.CountReceived && !c.released.Load() {
		c.Charge(n)
	}
	return n, err
}

// AwaitTurn delays a connection of a flood, so that at most 100 of them go on in a second. A
// connection belongs to a flood if it has displaced another one from its own address, or if that
// address uses nearly all of the limit. A released or closed connection does not wait.
//
// Call it before costly work for a connection from [Limit.Add]. A connection from [Limit.Listener]
// calls it before its first read.
func (c *Conn) AwaitTurn() {
	if !c.floods.Load() || c.released.Load() {
		return
	}
	select {
	case c.limit.turn <- struct{}{}:
		time.Sleep(floodPause)
		<-c.limit.turn
	case <-c.life.Done():
	}
}

type contextKey struct{}

// ConnContext is for the field ConnContext of an http.Server whose listener comes from
// [Limit.Listener], with or without TLS. The context of a request then ends when its connection is
// closed. net/http itself does not notice that after a pipelined request.
func ConnContext(ctx context.Context, c net.Conn) context.Context {
	if secure, ok := c.(interface{ NetConn() net.Conn }); ok {
		c = secure.NetConn()
	}
	conn := c.(*Conn)
	ctx, cancel := context.WithCancel(context.WithValue(ctx, contextKey{}, conn))
	context.AfterFunc(conn.life, cancel)
	return ctx
}

// FromContext returns the connection of a context from [ConnContext]. It panics for any other
// context.
func FromContext(ctx context.Context) *Conn { return ctx.Value(contextKey{}).(*Conn) }
