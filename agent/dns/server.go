package dns

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/connlimit"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// Port is the standard DNS port.
	Port = 53
	// maxForwards limits the queries of all clients that wait for an upstream resolver. Further ones get SERVFAIL. Cluster names and
	// cached names need no resolver. See clients.go for the limits of one client.
	maxForwards = 1024
	// rebindInterval is the delay before retrying after a failure to listen.
	rebindInterval = 5 * time.Second
	// maxUDP is the largest UDP response in bytes. This size avoids IP fragmentation.
	maxUDP = 1232
	// tcpIdle is the read and write timeout of a TCP connection.
	tcpIdle = 10 * time.Second
	// maxConns limits TCP connections, each of which can buffer a query of up to 64 KiB.
	maxConns = 200
	// maxQueries limits the queries on one TCP connection.
	maxQueries = 128
)

// Config configures a Server.
type Config struct {
	// Allow reports whether a client may send queries. Queries from other clients are dropped. If Allow is nil, all clients are allowed.
	Allow func(netip.Addr) bool
	// Throttled, if set, is called when a client has sent too many queries. message describes the limit to the user.
	Throttled func(client netip.Addr, message string)
	// Resolv is the file that lists the upstream resolvers. The default is /etc/resolv.conf.
	Resolv string
}

// Server is a DNS server for UDP and TCP. It is safe for concurrent use.
type Server struct {
	cfg      Config
	names    *Names
	forward  *forwarder
	log      *slog.Logger
	forwards *semaphore.Weighted
	clients  *lru.Cache[netip.Addr, *client]

	// tried is closed after the first attempt to listen.
	tried chan struct{}

	mu      sync.Mutex
	muted   map[[4]byte]bool
	wanted  Address
	changed chan struct{}
	bound   netip.AddrPort // invalid while the server is not listening
}

// Address selects where a Server listens.
type Address struct {
	// IP is the address to listen on. It does not have to be assigned to an interface yet. The zero value stops the listener.
	IP netip.Addr
	// AnyPort allows a fallback to a free port if port 53 is unavailable.
	AnyPort bool
}

// New returns a server. It starts serving once both Run and Listen have been called.
func New(cfg Config, names *Names, log *slog.Logger) *Server {
	cfg.Resolv = cmp.Or(cfg.Resolv, "/etc/resolv.conf")
	clients, _ := lru.New[netip.Addr, *client](maxClients) // fails only if the size is not positive
	return &Server{
		cfg: cfg, names: names, forward: newForwarder(cfg.Resolv), log: log, forwards: semaphore.NewWeighted(maxForwards), clients: clients,
		changed: make(chan struct{}, 1), tried: make(chan struct{}), muted: map[[4]byte]bool{},
	}
}

// Listen sets the listen address. Run applies the change asynchronously.
func (s *Server) Listen(a Address) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.wanted == a {
		return
	}
	s.wanted = a
	wake.Notify(s.changed)
}

func (s *Server) isWanted(a Address) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.wanted == a
}

// Bound returns the current listen address, or the zero value if the server is not listening.
func (s *Server) Bound() netip.AddrPort {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.bound
}

// Tried returns a channel that is closed after the first attempt to listen.
func (s *Server) Tried() <-chan struct{} { return s.tried }

func (s *Server) setBound(a netip.AddrPort) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.bound = a
	s.forward.exclude(a)
}

// Run serves queries until ctx is done.
func (s *Server) Run(ctx context.Context) error {
	lastErr := ""
	for ctx.Err() == nil {
		s.mu.Lock()
		at := s.wanted
		s.mu.Unlock()
		if !at.IP.IsValid() {
			wake.Wait(ctx, s.changed)
			continue
		}
		err := s.serve(ctx, at)
		s.setBound(netip.AddrPort{})
		if err == nil || ctx.Err() != nil {
			continue
		}
		if text := err.Error(); text != lastErr {
			lastErr = text
			s.log.Warn("cannot serve DNS", "address", at.IP.String(), "err", err)
		}
		wake.WaitAtMost(ctx, s.changed, rebindInterval)
	}
	return nil
}

// serve answers queries on one address. It returns when Listen sets another address or ctx is done.
func (s *Server) serve(ctx context.Context, at Address) error {
	packets, conns, err := bind(ctx, at)
	if err == nil {
		bound := packets.LocalAddr().(*net.UDPAddr).AddrPort()
		s.setBound(netip.AddrPortFrom(bound.Addr().Unmap(), bound.Port()))
	}
	select {
	case <-s.tried:
	default:
		close(s.tried)
	}
	if err != nil {
		return err
	}
	s.log.Info("serving DNS", "address", packets.LocalAddr().String())
	serving, stop := context.WithCancel(ctx)
	defer stop()
	g, serving := errgroup.WithContext(serving)
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, question *dns.Msg) { s.answer(serving, w, question) })
	for _, server := range []*dns.Server{
		{PacketConn: packets, Handler: handler, UDPSize: dns.DefaultMsgSize},
		{
			Listener: &listener{(&connlimit.Limit{Total: maxConns, PerConn: 1}).Listener(clientListener{conns, s}), serving}, Handler: handler,
			IdleTimeout: func() time.Duration { return tcpIdle }, ReadTimeout: tcpIdle, MaxTCPQueries: maxQueries,
		},
	} {
		server.DecorateReader = func(r dns.Reader) dns.Reader { return reader{r, s} }
		g.Go(func() error {
			// Shutdown works only after the server has started.
			server.NotifyStartedFunc = func() { context.AfterFunc(serving, func() { _ = server.Shutdown() }) }
			if err := server.ActivateAndServe(); serving.Err() == nil {
				return err
			}
			return nil
		})
	}
	g.Go(func() error {
		for serving.Err() == nil && s.isWanted(at) {
			wake.Wait(serving, s.changed)
		}
		stop()
		return nil
	})
	err = g.Wait()
	packets.Close()
	conns.Close()
	return err
}

// bind listens on the same port for UDP and TCP.
func bind(ctx context.Context, at Address) (net.PacketConn, net.Listener, error) {
	// Use IP_FREEBIND, because the address may belong to a network interface that does not exist yet.
	free := net.ListenConfig{Control: func(_, _ string, c syscall.RawConn) error {
		var err error
		if cerr := c.Control(func(fd uintptr) { err = unix.SetsockoptInt(int(fd), unix.SOL_IP, unix.IP_FREEBIND, 1) }); cerr != nil {
			return cerr
		}
		return err
	}}
	both := func(port uint16) (net.PacketConn, net.Listener, error) {
		packets, err := free.ListenPacket(ctx, "udp4", netip.AddrPortFrom(at.IP, port).String())
		if err != nil {
			return nil, nil, err
		}
		_ = packets.(*net.UDPConn).SetReadBuffer(receiveBuffer) // the kernel caps it at net.core.rmem_max
		udpPort := packets.LocalAddr().(*net.UDPAddr).Port
		conns, err := free.Listen(ctx, "tcp4", net.JoinHostPort(at.IP.String(), strconv.Itoa(udpPort)))
		if err != nil {
			packets.Close()
			return nil, nil, err
		}
		return packets, conns, nil
	}
	packets, conns, err := both(Port)
	for range 10 { // the kernel picks a free UDP port, but the same TCP port may be taken, so retry
		if err == nil || !at.AnyPort {
			break
		}
		packets, conns, err = both(0)
	}
	if err != nil {
		return nil, nil, fmt.Errorf("listen for DNS queries at %s: %w", at.IP, err)
	}
	return packets, conns, nil
}

// listener prevents a client that does not read from blocking the shutdown. It closes a connection when a write times out, and
// closes all connections when its context is done. By itself, dns.Server has no write timeout and would wait for such a client.
type listener struct {
	net.Listener
	until context.Context
}

func (l *listener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &conn{c, context.AfterFunc(l.until, func() { c.Close() })}, nil
}

type conn struct {
	net.Conn
	release func() bool
}

func (c *conn) Write(answer []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(tcpIdle))
	n, err := c.Conn.Write(answer)
	if err != nil {
		c.Close() // a partial write breaks the message framing
	}
	return n, err
}

func (c *conn) Close() error {
	c.release()
	return c.Conn.Close()
}

// answer handles one DNS request.
func (s *Server) answer(ctx context.Context, w dns.ResponseWriter, question *dns.Msg) {
	c := s.client(w.RemoteAddr())
	if c == nil {
		return
	}
	reply := new(dns.Msg)
	reply.SetReply(question)
	reply.RecursionAvailable = true
	switch {
	case question.Opcode != dns.OpcodeQuery:
		reply.Rcode = dns.RcodeNotImplemented
	case len(question.Question) != 1:
		reply.Rcode = dns.RcodeFormatError
	case question.Question[0].Qclass != dns.ClassINET:
		reply.Rcode = dns.RcodeRefused
	default:
		s.resolve(ctx, c, question, reply)
	}
	s.write(w, question, reply)
}

// resolve fills in reply. It answers for the cluster's Services itself, and asks the upstream resolvers for all other names.
func (s *Server) resolve(ctx context.Context, c *client, question, reply *dns.Msg) {
	q := question.Question[0]
	name := strings.ToLower(q.Name)
	if inClusterDomain(name) {
		s.names.answer(q, reply, rand.Shuffle)
		s.followAlias(ctx, c, question, reply)
		return
	}
	if ip := reverse(name); ip.IsValid() && q.Qtype == dns.TypePTR {
		if hosts := s.names.hostNames(ip); len(hosts) > 0 {
			header := dns.RR_Header{Name: q.Name, Rrtype: dns.TypePTR, Class: dns.ClassINET, Ttl: ttl}
			for _, host := range hosts {
				reply.Authoritative, reply.Answer = true, append(reply.Answer, &dns.PTR{Hdr: header, Ptr: host})
			}
			return
		}
	}
	answer, err := s.lookUp(ctx, c, question)
	if err != nil {
		reply.Rcode = dns.RcodeServerFailure
		if !errors.Is(err, errNoUpstream) {
			s.log.Debug("upstream DNS query failed", "name", name, "err", err)
		}
		return
	}
	reply.Rcode, reply.Answer, reply.Ns = answer.Rcode, append(reply.Answer, answer.Answer...), answer.Ns
	for _, rr := range answer.Extra {
		if rr.Header().Rrtype != dns.TypeOPT {
			reply.Extra = append(reply.Extra, rr)
		}
	}
}

// maxAliases limits how many ExternalName Services are followed for one query, because they may point to each other in a loop.
const maxAliases = 8

// followAlias checks whether the reply ends with an unresolved CNAME record. If so, it adds the records of the CNAME's target,
// because clients do not look up the target themselves.
func (s *Server) followAlias(ctx context.Context, c *client, question, reply *dns.Msg) {
	q, n := question.Question[0], len(reply.Answer)
	if n == 0 || q.Qtype == dns.TypeCNAME {
		return
	}
	switch alias, ok := reply.Answer[n-1].(*dns.CNAME); {
	case !ok || alias.Hdr.Name != q.Name:
	case n > maxAliases:
		reply.Rcode, reply.Answer = dns.RcodeServerFailure, nil
	default:
		next := question.Copy()
		next.Question[0].Name = alias.Target
		if s.resolve(ctx, c, next, reply); len(reply.Answer) > 0 && reply.Rcode == dns.RcodeServerFailure {
			reply.Rcode = dns.RcodeSuccess // return the CNAME record even if the lookup of its target failed
		}
	}
}

// write sends a reply, truncated to the size that the client accepts.
func (s *Server) write(w dns.ResponseWriter, question, reply *dns.Msg) {
	size := dns.MinMsgSize
	if opt := question.IsEdns0(); opt != nil {
		size = max(size, min(int(opt.UDPSize()), maxUDP))
		reply.SetEdns0(maxUDP, false)
	}
	if _, tcp := w.RemoteAddr().(*net.TCPAddr); tcp {
		size = dns.MaxMsgSize
	}
	reply.Truncate(size)
	_ = w.WriteMsg(reply) // the client retries if the reply is lost
}
