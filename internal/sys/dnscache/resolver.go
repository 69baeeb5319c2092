package dnscache

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"

	"github.com/miekg/dns"
)

// dialFunc connects to a DNS server, like net.Resolver.Dial.
type dialFunc func(ctx context.Context, network, server string) (net.Conn, error)

var dialServer dialFunc = new(net.Dialer).DialContext

// open lists the open caches. It is a global variable, because its user net.DefaultResolver is
// global too.
var open struct {
	mu     sync.Mutex
	caches []*Cache
}

func register(c *Cache) {
	open.mu.Lock()
	defer open.mu.Unlock()
	open.caches = append(open.caches, c)
}

func unregister(c *Cache) {
	open.mu.Lock()
	defer open.mu.Unlock()
	open.caches = slices.DeleteFunc(open.caches, func(other *Cache) bool { return other == c })
}

// findHost returns the open cache that has the host name for a DNS question, and that host name. It
// returns nil if no cache has the name.
func findHost(question string) (*Cache, string) {
	open.mu.Lock()
	defer open.mu.Unlock()
	for _, c := range open.caches {
		if host := c.hostOf(question); host != "" {
			return c, host
		}
	}
	return nil, ""
}

// Resolver returns Go's own resolver, with one change: the open caches answer the queries for the
// addresses of their names. All other queries go to the DNS servers unchanged, and /etc/hosts
// applies as usual. Assign it to net.DefaultResolver before any goroutine dials.
func Resolver() *net.Resolver { return resolverWith(dialServer) }

func resolverWith(upstream dialFunc) *net.Resolver {
	return interceptingResolver(upstream, func(ctx context.Context, query *dns.Msg) *dns.Msg {
		q := query.Question[0]
		if q.Qtype != dns.TypeA && q.Qtype != dns.TypeAAAA {
			return nil
		}
		c, host := findHost(q.Name)
		if c == nil {
			return nil
		}
		return respond(query, c.addresses(ctx, host))
	})
}

// respond returns a response with those addresses that have the query's type.
func respond(query *dns.Msg, addresses []netip.Addr) *dns.Msg {
	q := query.Question[0]
	response := new(dns.Msg).SetReply(query)
	response.RecursionAvailable = true
	response.Compress = true
	header := dns.RR_Header{Name: q.Name, Rrtype: q.Qtype, Class: dns.ClassINET}
	for _, ip := range addresses {
		switch {
		case q.Qtype == dns.TypeA && ip.Is4():
			response.Answer = append(response.Answer, &dns.A{Hdr: header, A: ip.AsSlice()})
		case q.Qtype == dns.TypeAAAA && ip.Is6():
			response.Answer = append(response.Answer, &dns.AAAA{Hdr: header, AAAA: ip.AsSlice()})
		}
	}
	return response
}

// firstQuestion returns the first name that Go's resolver queries for a host, or "" if /etc/hosts
// has the host. It sends no packet.
//
// That name depends on the search domains and on the option ndots in resolv.conf, so it is found by
// running the resolver. Matching queries by prefix would not work: it would confuse the host "db"
// with the host "db.example.com".
func firstQuestion(host string) string {
	first := make(chan string, 1)
	recorder := interceptingResolver(nil, func(_ context.Context, query *dns.Msg) *dns.Msg {
		select {
		case first <- query.Question[0].Name:
		default:
		}
		return respond(query, nil)
	})
	// The result is ignored. The lookup runs only so that the callback above sees its first query.
	_, _ = recorder.LookupNetIP(context.Background(), "ip4", host)
	select {
	case name := <-first:
		return name
	default:
		return ""
	}
}

// answerFunc returns the response to a query with one question, or nil if the DNS server must
// answer.
type answerFunc func(ctx context.Context, query *dns.Msg) *dns.Msg

// interceptingResolver returns a resolver that passes each query to the function answer. If that
// returns nil, the query goes to the DNS server through upstream.
func interceptingResolver(upstream dialFunc, answer answerFunc) *net.Resolver {
	return &net.Resolver{PreferGo: true, Dial: func(ctx context.Context, network, server string) (net.Conn, error) {
		placeholder, _ := net.Pipe()
		e := &exchange{
			Conn: placeholder, ctx: ctx, stream: strings.HasPrefix(network, "tcp"), answer: answer,
			dial: func() (net.Conn, error) { return upstream(ctx, network, server) },
		}
		if e.stream {
			return e, nil
		}
		return packetExchange{e}, nil
	}}
}

// exchange is the connection for one query. Go's resolver writes the query in one call, reads the
// response, and closes the connection.
// The DNS server is dialed only if the query needs it, because that dial can fail or hang too.
type exchange struct {
	// Conn is a placeholder until Write has dialed the DNS server.
	net.Conn
	ctx context.Context // has the query's deadline
	// stream is true for TCP, where each message begins with its length in two bytes.
	stream bool
	answer answerFunc
	dial   func() (net.Conn, error)
	// response holds the encoded result of the function answer. It is nil if the query went to the
	// DNS server.
	response *bytes.Reader
}

func (e *exchange) Write(b []byte) (int, error) {
	if response := e.localResponse(b); response != nil {
		e.response = bytes.NewReader(response)
		return len(b), nil
	}
	conn, err := e.dial()
	if err != nil {
		return 0, err
	}
	e.Conn.Close()
	e.Conn = conn
	deadline, _ := e.ctx.Deadline()
	if err := conn.SetDeadline(deadline); err != nil {
		return 0, err
	}
	return conn.Write(b)
}

// localResponse returns the encoded result of e.answer, or nil.
func (e *exchange) localResponse(b []byte) []byte {
	if e.stream {
		b = b[min(2, len(b)):]
	}
	var query dns.Msg
	if query.Unpack(b) != nil || len(query.Question) != 1 {
		return nil
	}
	response := e.answer(e.ctx, &query)
	if response == nil {
		return nil
	}
	packed, err := response.Pack()
	if err != nil {
		return nil
	}
	if e.stream {
		return append(binary.BigEndian.AppendUint16(nil, uint16(len(packed))), packed...)
	}
	return packed
}

func (e *exchange) Read(b []byte) (int, error) {
	if e.response != nil {
		return e.response.Read(b)
	}
	return e.Conn.Read(b)
}

// packetExchange is an exchange over UDP. Go's resolver treats a connection as UDP if it implements
// net.PacketConn. The resolver still calls only the methods of net.Conn, so ReadFrom and WriteTo
// are stubs.
type packetExchange struct{ *exchange }

func (packetExchange) ReadFrom([]byte) (int, net.Addr, error) { return 0, nil, errors.ErrUnsupported }

func (packetExchange) WriteTo([]byte, net.Addr) (int, error) { return 0, errors.ErrUnsupported }
