package membership

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log"
	"log/slog"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/memberlist"

	"github.com/musterhq/muster/internal/membership/simnet"
)

// meteredEndpoint counts the traffic that a member causes.
type meteredEndpoint struct {
	*simnet.Endpoint
	// tcpBytes counts both directions of the member's outgoing connections, and udpBytes the
	// datagrams that it sends.
	tcpBytes, udpBytes atomic.Int64
}

func (e *meteredEndpoint) WriteTo(b []byte, to string) (time.Time, error) {
	e.udpBytes.Add(int64(len(b)))
	return e.Endpoint.WriteTo(b, to)
}

func (e *meteredEndpoint) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	conn, err := e.Endpoint.DialTimeout(to, timeout)
	if err != nil {
		return nil, err
	}
	return meteredConn{conn, &e.tcpBytes}, nil
}

type meteredConn struct {
	net.Conn
	bytes *atomic.Int64
}

func (c meteredConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.bytes.Add(int64(n))
	return n, err
}

func (c meteredConn) Write(b []byte) (int, error) {
	n, err := c.Conn.Write(b)
	c.bytes.Add(int64(n))
	return n, err
}

// standIn is the delegate of a member that answers pings and does not gossip. It stores other
// members only while collects is true, so a crowd needs memory in proportion to its size.
type standIn struct {
	delegate
	name     string
	meta     []byte
	collects atomic.Bool
}

func (s *standIn) NodeMeta(int) []byte { return s.meta }

func (s *standIn) NotifyAlive(n *memberlist.Node) error {
	if n.Name != s.name && !s.collects.Load() {
		return errors.New("not stored")
	}
	return nil
}

// crowd is a large cluster of three real coordinators and many stand-ins.
type crowd struct {
	tb           testing.TB
	net          *simnet.Network
	coordinators []*Membership
}

func crowdHost(id int) string    { return fmt.Sprintf("10.80.%d.%d", 100+id/100, 100+id%100) }
func crowdAddress(id int) string { return crowdHost(id) + ":7702" }
func crowdName(id int) string    { return fmt.Sprintf("worker-%04d", id) }

func crowdMeta(id int) Meta {
	return Meta{
		Role: Agent, BootID: fmt.Sprintf("%032x", id), Run: fmt.Sprintf("%016x", id), Zone: fmt.Sprint("zone-", id%3),
		Guard: crowdHost(id) + ":7704", HTTP: crowdHost(id) + ":7703",
	}
}

var crowdSeeds = []string{crowdAddress(0), crowdAddress(1), crowdAddress(2)}

// newCrowd returns a crowd whose members have the IDs from 0 to size-1.
func newCrowd(tb testing.TB, size int) *crowd {
	c := &crowd{tb: tb, net: simnet.New(time.Millisecond)}
	// Every 50th stand-in collects the next 49, so that a coordinator needs few joins to learn them
	// all.
	var collectors []string
	var collector *standIn
	for id := len(crowdSeeds); id < size; id++ {
		s, list := c.startStandIn(id)
		if collector != nil && id%50 != 0 {
			c.join(list, collectors[len(collectors)-1:])
			continue
		}
		collector = s
		collector.collects.Store(true)
		collectors = append(collectors, crowdAddress(id))
		defer s.collects.Store(false)
	}
	for id := range crowdSeeds {
		m, _, _ := c.start(id, Meta{Role: Coordinator}, nil)
		c.coordinators = append(c.coordinators, m)
	}
	time.Sleep(100 * time.Millisecond) // the collectors merge the last joins, and the coordinators start
	for _, m := range c.coordinators {
		m.mu.Lock()
		list := m.list
		m.mu.Unlock()
		c.join(list, collectors)
		c.join(list, crowdSeeds)
		if got := list.NumMembers(); got != size {
			tb.Fatalf("a coordinator has %d members, want %d", got, size)
		}
	}
	return c
}

func (c *crowd) listen(id int) *simnet.Endpoint {
	endpoint, err := c.net.Listen(crowdAddress(id))
	if err != nil {
		c.tb.Fatal(err)
	}
	return endpoint
}

func (c *crowd) join(list *memberlist.Memberlist, addresses []string) {
	if _, err := list.Join(addresses); err != nil {
		c.tb.Fatal(err)
	}
}

func (c *crowd) startStandIn(id int) (*standIn, *memberlist.Memberlist) {
	s := &standIn{name: crowdName(id)}
	s.meta, _ = crowdMeta(id).encode()
	conf := memberlist.DefaultLANConfig()
	conf.Name = s.name
	conf.Label = "muster/c1"
	conf.SecretKey = key
	conf.Transport = c.listen(id)
	conf.Logger = log.New(io.Discard, "", 0)
	conf.ProbeInterval, conf.GossipInterval, conf.PushPullInterval = 0, 0, 0
	conf.EnableCompression = false
	conf.Delegate = s
	conf.Alive = s
	list, err := memberlist.Create(conf)
	if err != nil {
		c.tb.Fatal(err)
	}
	c.tb.Cleanup(func() { _ = list.Shutdown() })
	return s, list
}

// start runs a real member until the test ends, or until stop is called.
func (c *crowd) start(id int, meta Meta, seeds []string) (m *Membership, meter *meteredEndpoint, stop func()) {
	meter = &meteredEndpoint{Endpoint: c.listen(id)}
	m, err := New(Config{
		Name: crowdName(id), Cluster: "c1", Key: key, Transport: meter, Meta: meta, Seeds: func() []string { return seeds },
	}, Deps{Log: slog.New(slog.DiscardHandler)})
	if err != nil {
		c.tb.Fatal(err)
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { _ = m.Run(ctx) })
	stop = func() {
		cancel()
		running.Wait()
	}
	c.tb.Cleanup(stop)
	return m, meter, stop
}

// BenchmarkAgentStart reports the bytes that an agent moves in the first minute after its start, in
// a cluster of 5,000 members. It runs in real time. memberlist's periodic exchange of lists comes
// later, every 270 s.
//
// Stand-ins pass on no gossip, so the figures do not include a join that the leader requests
// because gossip has not reached it.
func BenchmarkAgentStart(b *testing.B) {
	const size = 5000
	c := newCrowd(b, size)
	for _, name := range []string{"new", "restarted"} {
		b.Run(name, func(b *testing.B) {
			var tcpBytes, udpBytes int64
			for b.Loop() {
				_, meter, stop := c.start(size, crowdMeta(size), crowdSeeds)
				time.Sleep(time.Minute)
				tcpBytes += meter.tcpBytes.Load()
				udpBytes += meter.udpBytes.Load()
				stop()
			}
			b.ReportMetric(0, "ns/op")
			b.ReportMetric(float64(tcpBytes)/float64(b.N), "tcp-B/op")
			b.ReportMetric(float64(udpBytes)/float64(b.N), "udp-B/op")
		})
	}
}
