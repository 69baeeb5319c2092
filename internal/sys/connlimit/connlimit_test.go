package connlimit

import (
	"context"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"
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
	if c.limit.used != 0 || len(c.limit.groups) != 0 {
		t.Errorf("%d bytes of %d addresses are still counted", c.limit.used, len(c.limit.groups))
	}
}

func TestEvictsOldestConnectionOfLargestSource(t *testing.T) {
	for name, row := range map[string]struct {
		limit  *Limit
		do     func(c *fixture)
		closed string
	}{
		"room for all": {&Limit{Total: 3, PerConn: 1}, func(c *fixture) {}, ""},
		"one too many": {&Limit{Total: 3, PerConn: 1}, func(c *fixture) { c.connect("d", "10.0.0.1") }, "a"},
		"sending does not help": {&Limit{Total: 3, PerConn: 1}, func(c *fixture) {
			c.send("a", 1)
			c.connect("d", "10.0.0.1")
		}, "a"},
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
		"an IPv6 site counts as one address": {&Limit{Total: 7, PerConn: 1}, func(c *fixture) {
			for _, n := range []string{"1", "2", "3", "4", "5"} {
				c.connect(n, "2001:db8:0:"+n+"::1")
			}
		}, "1"},
		"a neighbour in an IPv6 network keeps its connection": {&Limit{Total: 7, PerConn: 1}, func(c *fixture) {
			c.connect("neighbour", "2001:db8::1")
			for _, n := range []string{"1", "2", "3", "4"} {
				c.connect(n, "2001:db8::2")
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

func TestMovedConnectionCountsOnlyAgainstItsNewLimit(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := &fixture{limit: &Limit{Total: 1, PerConn: 1}}
		known := &Limit{Total: 2, PerConn: 1}
		for _, n := range []string{"a", "b", "c"} {
			conn := c.connect(n, "10.0.0.1")
			conn.MoveTo(known)
			conn.MoveTo(known)
		}
		c.connect("d", "10.0.0.1")
		if !slices.Equal(c.closed, []string{"a"}) {
			t.Errorf("closed: %v, want a", c.closed)
		}
		c.end(t)
		if known.used != 0 {
			t.Errorf("%d are still counted", known.used)
		}
	})
}

func TestFloodClosesOnlyItsOwnConnectionsInAnyState(t *testing.T) {
	for state, block := range map[string]func(*Conn){
		"read":    func(c *Conn) { _, _ = c.Read(make([]byte, 1)) },
		"write":   func(c *Conn) { _, _ = c.Write([]byte("a")) },
		"handler": func(c *Conn) { <-ConnContext(context.Background(), c).Done() },
	} {
		synctest.Test(t, func(t *testing.T) {
			limit := &Limit{Total: 10, PerConn: 1}
			var blocked atomic.Int32
			open := func(from string) *Conn {
				ours, _ := net.Pipe()
				conn := limit.Add(remote{ours, from})
				t.Cleanup(func() { conn.Close() })
				blocked.Add(1)
				go func() {
					block(conn)
					blocked.Add(-1)
				}()
				synctest.Wait()
				return conn
			}
			early := open("10.0.0.1")
			for range 100 {
				open("10.0.0.2")
			}
			late := open("10.0.0.3")
			if early.Context().Err() != nil || late.Context().Err() != nil || blocked.Load() != 10 {
				t.Errorf("%s: early %v, late %v, and %d are blocked", state, early.Context().Err(), late.Context().Err(), blocked.Load())
			}
		})
	}
}

func TestKernelKeepsLittleForAPeerThatDoesNotRead(t *testing.T) {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	peer, err := net.Dial("tcp", l.Addr().String())
	if err != nil {
		t.Fatal(err)
	}
	defer peer.Close()
	conn, err := (&Limit{Total: 1, PerConn: 1}).Listener(l).Accept()
	if err != nil {
		t.Fatal(err)
	}
	_ = conn.SetWriteDeadline(time.Now().Add(200 * time.Millisecond))
	if n, _ := conn.Write(make([]byte, 8<<20)); n > 1<<20 {
		t.Errorf("the kernel has taken %d bytes", n)
	}
	conn.(*Conn).Charge(1)
	if _, err := io.Copy(io.Discard, peer); !errors.Is(err, syscall.ECONNRESET) {
		t.Errorf("got %v, want a reset, which frees the unsent data", err)
	}
}

// arrivals is a listener whose next connection comes from the address in from. That connection has
// sent one byte.
type arrivals struct {
	net.Listener
	from string
}

func (a *arrivals) Accept() (net.Conn, error) {
	ours, theirs := net.Pipe()
	go func() { _, _ = theirs.Write([]byte("a")) }()
	return remote{ours, a.from}, nil
}

func TestOnlyAFloodWaitsBeforeItsFirstRead(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		next := &arrivals{}
		l := (&Limit{Total: 2, PerConn: 1}).Listener(next)
		for i, c := range []struct {
			from string
			wait time.Duration
		}{{"10.0.0.2", 0}, {"10.0.0.2", 0}, {"10.0.0.2", floodPause}, {"10.0.0.1", 0}, {"10.0.0.1", floodPause}} {
			next.from = c.from
			conn, _ := l.Accept()
			start := time.Now()
			if _, err := conn.Read(make([]byte, 1)); err != nil || time.Since(start) != c.wait {
				t.Errorf("connection %d: got %v after %v", i, err, time.Since(start))
			}
		}
	})
}

func TestAReleasedOrClosedConnectionWaitsForNoTurn(t *testing.T) {
	for name, end := range map[string]func(*Conn){
		"released":              (*Conn).Release,
		"closed while it waits": func(c *Conn) { time.AfterFunc(floodPause/10, func() { c.Close() }) },
	} {
		synctest.Test(t, func(t *testing.T) {
			limit := &Limit{Total: 2, PerConn: 1}
			var conns []*Conn
			for range 4 {
				ours, _ := net.Pipe()
				conns = append(conns, limit.Add(remote{ours, "10.0.0.2"}))
			}
			var other sync.WaitGroup
			defer other.Wait()
			other.Go(conns[2].AwaitTurn)
			synctest.Wait()

			start := time.Now()
			end(conns[3])
			conns[3].AwaitTurn()
			if waited := time.Since(start); waited >= floodPause {
				t.Errorf("%s: it has waited for %v", name, waited)
			}
		})
	}
}

func TestEachConnectionOfAFloodWaitsEvenIfItDisplacesNone(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limit := &Limit{Total: 1000, PerConn: 1}
		waits := func(from string, cost int) bool {
			ours, _ := net.Pipe()
			conn := limit.Add(remote{ours, from})
			conn.Charge(cost)
			start := time.Now()
			conn.AwaitTurn()
			return time.Since(start) > 0
		}
		for range 100 {
			waits("10.0.0.2", 20)
		}
		for i := range 100 {
			if !waits("10.0.0.2", 3) {
				t.Fatalf("connection %d of the flood has not waited", i)
			}
		}
		if waits("10.0.0.1", 3) {
			t.Error("another address has waited")
		}
	})
}
