package dns

import (
	"cmp"
	"context"
	"math/rand/v2"
	"net"
	"net/netip"
	"strings"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/miekg/dns"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/semaphore"

	"github.com/musterhq/muster/internal/sys/connlimit"
)

const (
	// Port is the standard DNS port.
	Port = 53
	// maxForwards limits how many queries, from all clients together, may wait for an upstream
	// resolver. Further queries get SERVFAIL. Queries for cluster names or cached names are not
	// affected. See clients.go for the limits of one client.
	maxForwards = 1024
	// drainTime is how long a stopping server may take to answer the queries that it has read. A
	// longer wait would be useless, because clients give up after this time.
	drainTime = 5 * time.Second
	// maxUDP is the largest UDP response in bytes. This size avoids IP fragmentation.
	maxUDP = 1232
	// tcpIdle is the read and write timeout of a TCP connection.
	tcpIdle = 10 * time.Second
	// maxConns limits the TCP connections of all clients together. This limits memory, because each
	// connection can buffer a query of 64 KiB.
	maxConns = 200
	// maxQueries limits the queries on one TCP connection.
	maxQueries = 128
)

// Config configures a Server.
type Config struct {
	// Allow reports whether a client may send queries. Queries from other clients are dropped. If
	// Allow is nil, all clients are allowed.
	Allow func(netip.Addr) bool
	// Throttled, if set, is called when a client has sent too many queries. message describes the
	// limit to the user.
	Throttled func(client netip.Addr, message string)
	// Resolv is the file that lists the upstream resolvers. The default is /etc/resolv.conf.
	Resolv string
}

// Server is a DNS server for UDP and TCP. It is safe for concurrent use.
type Server struct {
	cfg      Config
	names    *Names
	forward  *forwarder
	forwards *semaphore.Weighted
	clients  *lru.Cache[netip.Addr, *client]
	drain    time.Duration

	mu    sync.Mutex
	muted map[[4]byte]bool
}

// New returns a server that answers with the given names.
func New(cfg Config, names *Names) *Server {
	cfg.Resolv = cmp.Or(cfg.Resolv, "/etc/resolv.conf")
	clients, _ := lru.New[netip.Addr, *client](maxClients) // fails only if the size is not positive
	return &Server{
		cfg: cfg, names: names, forward: newForwarder(cfg.Resolv), forwards: semaphore.NewWeighted(maxForwards), clients: clients,
		drain: drainTime, muted: map[[4]byte]bool{},
	}
}

// Serve answers queries on two IPv4 sockets until ctx is done. It then stops reading from them,
// finishes its queries and TCP connections within 5 s, and closes the sockets. No query is lost if
// another process serves the same sockets.
func (s *Server) Serve(ctx context.Context, packets *net.UDPConn, conns net.Listener) error {
	s.forward.exclude(packets.LocalAddr().(*net.UDPAddr).AddrPort())
	_ = packets.SetReadBuffer(receiveBuffer) // the kernel limits the size to net.core.rmem_max
	// This socket may come from an earlier server process, whose socket filter still drops the
	// packets of some clients (see mute). So reset the filter. The earlier server may set the
	// filter again while it stops, so reset it once more after drainTime.
	resetFilter := func() { s.mute(packets, [4]byte{}, false) }
	resetFilter()
	defer time.AfterFunc(drainTime, resetFilter).Stop()

	serving, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	g, ctx := errgroup.WithContext(ctx)
	context.AfterFunc(ctx, func() {
		// Close only the listener. dns.Server.Shutdown would also drop the connections whose query
		// has not arrived yet.
		conns.Close()
		time.AfterFunc(s.drain, abort)
	})
	handler := dns.HandlerFunc(func(w dns.ResponseWriter, question *dns.Msg) { s.answer(serving, w, question) })
	udp := &dns.Server{PacketConn: packets, Handler: handler, UDPSize: dns.DefaultMsgSize}
	// Shutdown fails if the server has not started yet, so arrange the call only after the start.
	udp.NotifyStartedFunc = func() { context.AfterFunc(ctx, func() { _ = udp.Shutdown() }) }
	tcp := &dns.Server{
		Listener: &listener{(&connlimit.Limit{Total: maxConns, PerConn: 1}).Listener(clientListener{conns, s}), serving}, Handler: handler,
		IdleTimeout: func() time.Duration { return tcpIdle }, ReadTimeout: tcpIdle, MaxTCPQueries: maxQueries,
	}
	for _, server := range []*dns.Server{udp, tcp} {
		server.DecorateReader = func(r dns.Reader) dns.Reader { return reader{r, s} }
		g.Go(func() error {
			if err := server.ActivateAndServe(); ctx.Err() == nil {
				return err
			}
			return nil
		})
	}
	return g.Wait()
}

// listener prevents a client that does not read from blocking the shutdown. It closes a connection
// when a write times out, and closes all connections when its context is done. By itself,
// dns.Server has no write timeout and would wait for such a client.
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
		// Close the connection. After a partial write, the client could not find the start of the
		// next message.
		c.Close()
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

// resolve fills in reply. It answers for the cluster's Services itself, and asks the upstream
// resolvers for all other names.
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
				reply.Authoritative = true
				reply.Answer = append(reply.Answer, &dns.PTR{Hdr: header, Ptr: host})
			}
			return
		}
	}
	answer, err := s.lookUp(ctx, c, question)
	if err != nil {
		reply.Rcode = dns.RcodeServerFailure
		return
	}
	reply.Rcode = answer.Rcode
	reply.Answer = append(reply.Answer, answer.Answer...)
	reply.Ns = answer.Ns
	for _, rr := range answer.Extra {
		if rr.Header().Rrtype != dns.TypeOPT {
			reply.Extra = append(reply.Extra, rr)
		}
	}
}

// maxAliases limits how many ExternalName Services are followed for one query, because they may
// point to each other in a loop.
const maxAliases = 8

// followAlias checks whether the reply ends with an unresolved CNAME record. If so, it adds the
// records of the CNAME's target, because clients do not look up the target themselves.
func (s *Server) followAlias(ctx context.Context, c *client, question, reply *dns.Msg) {
	q := question.Question[0]
	n := len(reply.Answer)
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
		s.resolve(ctx, c, next, reply)
		if len(reply.Answer) > 0 && reply.Rcode == dns.RcodeServerFailure {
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
