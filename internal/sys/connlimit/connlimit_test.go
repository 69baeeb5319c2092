package connlimit

import (
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
)

// remote is a connection with a fake remote address.
type remote struct {
	net.Conn
	at string
}

func (r remote) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.ParseIP(r.at), Port: 1} }

// fixture is a test server with a Limit. The fixture records which connections were closed.
type fixture struct {
	limit *Limit
	peers map[string]net.Conn

	mu     sync.Mutex // guards writes to the field closed; tests read that field only after synctest.Wait
	closed []string
}

// connect adds a connection. The server reads from the connection until a read fails.
func (c *fixture) connect(name, from string) *Conn {
	ours, theirs := net.Pipe()
	if c.peers == nil {
		c.peers = map[string]net.Conn{}
	}
	c.peers[name] = theirs
	conn := c.limit.Add(remote{ours, from})
	go func() {
		_, _ = io.Copy(io.Discard, conn)
		c.mu.Lock()
		c.closed = append(c.closed, name)
		c.mu.Unlock()
		conn.Close()
	}()
	synctest.Wait()
	return conn
}

func (c *fixture) send(name string, bytes int) {
	_, _ = c.peers[name].Write(make([]byte, bytes))
	synctest.Wait()
}

// end closes all connections and checks that the Limit's usage is back to zero.
func (c *fixture) end(t *testing.T) {
	t.Helper()
	for _, p := range c.peers {
		p.Close()
	}
	synctest.Wait()
	if c.limit.used != 0 || len(c.limit.sources) != 0 {
		t.Errorf("%d bytes of %d addresses are still counted", c.limit.used, len(c.limit.sources))
	}
}

func TestEvictsLongestIdleConnection(t *testing.T) {
	for name, row := range map[string]struct {
		limit  *Limit
		do     func(c *fixture)
		closed string
	}{
		"room for all": {&Limit{Total: 3, PerConn: 1}, func(c *fixture) {}, ""},
		"one too many": {&Limit{Total: 3, PerConn: 1}, func(c *fixture) { c.connect("d", "10.0.0.1") }, "a"},
		"sending resets the idle time": {&Limit{Total: 3, PerConn: 1}, func(c *fixture) {
			c.send("a", 1)
			c.connect("d", "10.0.0.1")
		}, "b"},
		"evicts from the address with most connections": {&Limit{Total: 5, PerConn: 1}, func(c *fixture) {
			for _, n := range []string{"d", "e", "f"} {
				c.connect(n, "10.0.0.2")
			}
			c.connect("g", "10.0.0.2")
			c.connect("h", "10.0.0.2")
			c.connect("i", "10.0.0.3")
		}, "a d e f"},
		"an IPv6 network counts as one address": {&Limit{Total: 7, PerConn: 1}, func(c *fixture) {
			for _, n := range []string{"1", "2", "3", "4", "5"} {
				c.connect(n, "2001:db8::"+n)
			}
		}, "1"},
		"input counts with CountReceived": {&Limit{Total: 100, PerConn: 1, CountReceived: true}, func(c *fixture) {
			c.connect("d", "10.0.0.2")
			c.send("d", 60)
			c.send("b", 40)
		}, "d"},
		"input is free without CountReceived": {&Limit{Total: 100, PerConn: 1}, func(c *fixture) { c.send("b", 200) }, ""},
		"a single connection exceeds the budget": {&Limit{Total: 100, PerConn: 1, CountReceived: true}, func(c *fixture) {
			for _, n := range []string{"a", "b", "c"} {
				c.peers[n].Close()
			}
			synctest.Wait()
			c.closed = nil
			c.connect("d", "10.0.0.2")
			c.send("d", 100)
		}, "d"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				c := &fixture{limit: row.limit}
				for _, n := range []string{"a", "b", "c"} {
					c.connect(n, "10.0.0.1")
				}
				row.do(c)
				if got := strings.Join(slices.Sorted(slices.Values(c.closed)), " "); got != row.closed {
					t.Errorf("closed: %q, want %q", got, row.closed)
				}
				c.end(t)
			})
		})
	}
}

func TestReleasedConnectionIsExempt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &fixture{limit: &Limit{Total: 2, PerConn: 1, CountReceived: true}}
		c.connect("known", "10.0.0.1").Release()
		for _, n := range []string{"a", "b", "c"} {
			c.connect(n, "10.0.0.1")
		}
		c.send("known", 1000)
		if !slices.Equal(c.closed, []string{"a"}) {
			t.Errorf("closed: %v, want a", c.closed)
		}
		c.end(t)
	})
}

func TestClosesNewConnectionIfNoneIsIdle(t *testing.T) {
	limit := &Limit{Total: 1, PerConn: 1}
	ours, theirs := net.Pipe()
	defer theirs.Close()
	first := limit.Add(ours)
	second, peer := net.Pipe()
	limit.Add(second)
	if _, err := peer.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("the second connection: %v, want EOF", err)
	}
	first.Close()
	if limit.used != 0 {
		t.Errorf("%d are still counted", limit.used)
	}
}
