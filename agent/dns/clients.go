package dns

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"net"
	"net/netip"
	"time"

	"github.com/miekg/dns"
	"golang.org/x/net/bpf"
	"golang.org/x/net/ipv4"
	"golang.org/x/sync/semaphore"
	"golang.org/x/time/rate"

	"github.com/musterhq/muster/internal/sys/connlimit"
)

// These limits apply to each client address, so that one pod can't overload the server.
const (
	// clientRate limits the queries per second, and is also the size of a burst. Further queries
	// are dropped. Answering at this rate takes about a tenth of a core.
	clientRate = 5000
	// muteTime is how long the kernel drops all UDP queries of an address that has exceeded
	// clientRate.
	muteTime = 100 * time.Millisecond
	// receiveBuffer is the size of the UDP socket's buffer in bytes. If a client floods the server,
	// the buffer must store its queries until the server tells the kernel to drop that client's
	// packets.
	receiveBuffer = 4 << 20
	// clientForwards limits the queries that wait for an upstream resolver. Further ones get
	// SERVFAIL. The value is dnsmasq's default for a whole machine.
	clientForwards = 150
	// clientConns limits the TCP connections of one client. At the limit, a new connection replaces
	// the oldest one.
	clientConns = 50
	// maxClients limits the number of client addresses whose usage the server tracks. At the limit,
	// the server forgets the address whose last query is the oldest.
	maxClients = 4096
	// reportInterval is the minimum time between two calls of Config.Throttled for one address.
	reportInterval = 10 * time.Second
)

var errThrottled = errors.New("too many queries")

// client tracks how much of each limit one client address has used.
type client struct {
	addr     netip.Addr
	queries  *rate.Limiter
	forwards *semaphore.Weighted
	conns    connlimit.Limit
	report   rate.Sometimes
}

// client returns the state for a UDP or TCP address, or nil if Config.Allow refuses the address.
func (s *Server) client(from net.Addr) *client {
	addr := from.(interface{ AddrPort() netip.AddrPort }).AddrPort().Addr().Unmap()
	if s.cfg.Allow != nil && !s.cfg.Allow(addr) {
		return nil
	}
	c, ok := s.clients.Get(addr)
	if !ok {
		c = &client{
			addr: addr, queries: rate.NewLimiter(clientRate, clientRate), forwards: semaphore.NewWeighted(clientForwards),
			conns: connlimit.Limit{Total: clientConns, PerConn: 1}, report: rate.Sometimes{Interval: reportInterval},
		}
		// If a client's first two queries arrive at the same time, each creates an entry, and the
		// second entry replaces the first. This race is accepted, because it only leaves one query
		// uncounted by the rate limit.
		s.clients.Add(addr, c)
	}
	return c
}

func (s *Server) throttled(c *client, format string, limit int) {
	if s.cfg.Throttled != nil {
		c.report.Do(func() { s.cfg.Throttled(c.addr, fmt.Sprintf(format, limit)) })
	}
}

// admit counts a query against its client's rate limit, and reports whether the server should
// answer it. The parameter udp is the socket on which the query arrived, or nil for a TCP query.
func (s *Server) admit(from net.Addr, udp *net.UDPConn) bool {
	c := s.client(from)
	if c == nil {
		return false
	}
	if c.queries.Allow() {
		return true
	}
	if udp != nil {
		s.mute(udp, c.addr.As4(), true)
	}
	s.throttled(c, "More than %d DNS queries per second: further queries are dropped", clientRate)
	return false
}

// mute sets a socket filter, so that the kernel drops all packets from the given address for
// muteTime. If the parameter on is false, mute lets these packets pass again.
//
// The filter is needed because a pod can send faster than the server reads. Such a pod would
// otherwise fill the socket's buffer, which all clients share.
func (s *Server) mute(conn *net.UDPConn, from [4]byte, on bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if on && s.muted[from] {
		return
	}
	delete(s.muted, from)
	if on {
		s.muted[from] = true
		time.AfterFunc(muteTime, func() { s.mute(conn, from, false) })
	}
	const sourceAddress = 1<<32 - 0x100000 + 12 // SKF_NET_OFF plus the offset in the IPv4 header
	program := []bpf.Instruction{bpf.LoadAbsolute{Off: sourceAddress, Size: 4}}
	for addr := range s.muted {
		program = append(program, bpf.JumpIf{Val: binary.BigEndian.Uint32(addr[:]), SkipFalse: 1}, bpf.RetConstant{Val: 0})
	}
	// Assemble fails only for invalid instructions, and these instructions are valid.
	filter, _ := bpf.Assemble(append(program, bpf.RetConstant{Val: math.MaxUint32}))
	// Ignore an error. Without the filter, reader.ReadUDP still drops the queries that exceed the
	// limit.
	_ = ipv4.NewPacketConn(conn).SetBPF(filter)
}

// reader drops the queries that exceed a client's limit, before the server parses them.
type reader struct {
	dns.Reader
	server *Server
}

func (r reader) ReadUDP(conn *net.UDPConn, timeout time.Duration) ([]byte, *dns.SessionUDP, error) {
	query, from, err := r.Reader.ReadUDP(conn, timeout)
	if err == nil && !r.server.admit(from.RemoteAddr(), conn) {
		// Drop the query by returning an empty packet. dns.Server ignores such a packet, and reuses
		// its buffer.
		query = query[:0]
	}
	return query, from, err
}

func (r reader) ReadTCP(conn net.Conn, timeout time.Duration) ([]byte, error) {
	query, err := r.Reader.ReadTCP(conn, timeout)
	if err == nil && !r.server.admit(conn.RemoteAddr(), nil) {
		// This error makes dns.Server close the connection.
		return nil, errThrottled
	}
	return query, err
}

// lookUp answers a query for a name outside the cluster. It fails with errThrottled if too many
// queries wait for a resolver.
func (s *Server) lookUp(ctx context.Context, c *client, question *dns.Msg) (*dns.Msg, error) {
	if answer := s.forward.cached(question); answer != nil {
		return answer, nil
	}
	if !c.forwards.TryAcquire(1) {
		s.throttled(c, "More than %d DNS queries wait for the node's resolvers: further queries for outside names get SERVFAIL", clientForwards)
		return nil, errThrottled
	}
	defer c.forwards.Release(1)
	if !s.forwards.TryAcquire(1) {
		return nil, errThrottled
	}
	defer s.forwards.Release(1)
	return s.forward.query(ctx, question)
}

// clientListener applies clientConns to the connections that it accepts.
type clientListener struct {
	net.Listener
	server *Server
}

func (l clientListener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		if c := l.server.client(conn.RemoteAddr()); c != nil {
			return c.conns.Add(conn), nil
		}
		conn.Close()
	}
}
