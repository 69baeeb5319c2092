// Package simnet is an in-memory network for tests that use testing/synctest. It simulates latency,
// partitions and crashes. An [Endpoint] implements memberlist.Transport.
//
// Sending a datagram never blocks, and undeliverable datagrams are dropped. A partition immediately
// closes the streams that cross it.
package simnet

import (
	"errors"
	"fmt"
	"net"
	"net/netip"
	"sync"
	"syscall"
	"time"

	"github.com/hashicorp/memberlist"
)

// queue is the number of incoming datagrams that can wait at an endpoint. The same limit applies to
// incoming connections.
const queue = 1024

// Network connects endpoints. Create it with New inside the synctest bubble.
type Network struct {
	delay time.Duration

	mu        sync.Mutex
	endpoints map[string]*Endpoint
	cut       func(a, b string) bool
	streams   map[*stream]bool
}

type stream struct {
	from, to string
	ends     [2]net.Conn
}

// New returns a network that delivers datagrams after the given delay.
func New(delay time.Duration) *Network {
	return &Network{delay: delay, endpoints: map[string]*Endpoint{}, streams: map[*stream]bool{}}
}

// Cut partitions the network. Two addresses cannot communicate if the callback returns true for
// them, in either order. Each call replaces the previous partition. Cut(nil) removes the partition.
func (n *Network) Cut(between func(a, b string) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.cut = between
	n.breakStreams(func(s *stream) bool { return n.severed(s.from, s.to) })
}

// Isolate cuts one address off from all others.
func (n *Network) Isolate(address string) {
	n.Cut(func(a, b string) bool { return a == address || b == address })
}

func (n *Network) severed(a, b string) bool {
	if a == b || n.cut == nil {
		return false
	}
	return n.cut(a, b) || n.cut(b, a)
}

func (n *Network) breakStreams(which func(*stream) bool) {
	for s := range n.streams {
		if which(s) {
			s.ends[0].Close()
			s.ends[1].Close()
			delete(n.streams, s)
		}
	}
}

// Listen creates an endpoint at IP:PORT. It fails if the address is in use.
func (n *Network) Listen(address string) (*Endpoint, error) {
	at, err := netip.ParseAddrPort(address)
	if err != nil {
		return nil, err
	}
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.endpoints[address] != nil {
		return nil, fmt.Errorf("listen %s: %w", address, syscall.EADDRINUSE)
	}
	e := &Endpoint{net: n, address: at, packets: make(chan *memberlist.Packet, queue), streams: make(chan net.Conn, queue)}
	n.endpoints[address] = e
	return e, nil
}

// Endpoint is a memberlist.Transport bound to one address of a Network.
type Endpoint struct {
	net     *Network
	address netip.AddrPort
	packets chan *memberlist.Packet
	streams chan net.Conn
}

var _ memberlist.Transport = (*Endpoint)(nil)

// Crash abruptly removes the endpoint from the network and closes its streams.
func (e *Endpoint) Crash() {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	at := e.address.String()
	if e.net.endpoints[at] == e {
		delete(e.net.endpoints, at)
		e.net.breakStreams(func(s *stream) bool { return s.from == at || s.to == at })
	}
}

// Shutdown implements memberlist.Transport.
func (e *Endpoint) Shutdown() error {
	e.Crash()
	return nil
}

// FinalAdvertiseAddr implements memberlist.Transport. It always returns the endpoint's address.
func (e *Endpoint) FinalAdvertiseAddr(string, int) (net.IP, int, error) {
	return e.address.Addr().AsSlice(), int(e.address.Port()), nil
}

// WriteTo implements memberlist.Transport.
func (e *Endpoint) WriteTo(b []byte, to string) (time.Time, error) {
	from := e.address.String()
	now := time.Now()
	packet := &memberlist.Packet{Buf: append([]byte(nil), b...), From: net.UDPAddrFromAddrPort(e.address)}
	time.AfterFunc(e.net.delay, func() {
		e.net.mu.Lock()
		defer e.net.mu.Unlock()
		target := e.net.endpoints[to]
		if target == nil || e.net.endpoints[from] != e || e.net.severed(from, to) {
			return
		}
		packet.Timestamp = time.Now()
		select {
		case target.packets <- packet:
		default: // drop the packet, like a full socket buffer
		}
	})
	return now, nil
}

// PacketCh implements memberlist.Transport.
func (e *Endpoint) PacketCh() <-chan *memberlist.Packet { return e.packets }

// StreamCh implements memberlist.Transport.
func (e *Endpoint) StreamCh() <-chan net.Conn { return e.streams }

// DialTimeout implements memberlist.Transport. It times out if a partition separates the two
// addresses. The connection is refused if no endpoint listens at the target address.
func (e *Endpoint) DialTimeout(to string, timeout time.Duration) (net.Conn, error) {
	conn, err := e.dial(to)
	if errors.Is(err, errSevered) {
		time.Sleep(timeout)
	}
	return conn, err
}

var errSevered = &net.OpError{Op: "dial", Net: "tcp", Err: errors.New("i/o timeout")}

func (e *Endpoint) dial(to string) (net.Conn, error) {
	e.net.mu.Lock()
	defer e.net.mu.Unlock()
	from := e.address.String()
	target := e.net.endpoints[to]
	if e.net.endpoints[from] != e || e.net.severed(from, to) {
		return nil, errSevered
	}
	if target == nil {
		return nil, &net.OpError{Op: "dial", Net: "tcp", Err: syscall.ECONNREFUSED}
	}
	client, server := net.Pipe()
	select {
	case target.streams <- server:
	default:
		return nil, errSevered
	}
	e.net.streams[&stream{from: from, to: to, ends: [2]net.Conn{client, server}}] = true
	return client, nil
}
