package handler

import (
	"cmp"
	"context"
	"net"
	"net/netip"
	"slices"
	"sync"
	"time"

	"github.com/miekg/dns"

	"github.com/musterhq/muster/agent/checks/race"
	"github.com/musterhq/muster/agent/checks/resolve"
	fast "github.com/musterhq/muster/agent/probing/attempt"
)

// dnsHeader is the size of the header of a DNS message, in bytes.
const dnsHeader = 12

// datagrams has buffers for responses over UDP. They have the full size even for a query without
// EDNS, because some routers send more than 512 bytes.
var datagrams = sync.Pool{New: func() any { return new([resolve.EDNSSize]byte) }}

// dnsExchange is one query to one server, with its repetitions. Each repetition in another form has
// its own socket.
type dnsExchange struct {
	probe  *Probe
	ctx    context.Context
	server netip.AddrPort
	query  *dns.Msg
	// isCheck is true for the query of a dns:// check, which is repeated after a loss, and without
	// EDNS if the server may not know EDNS.
	// Other queries only resolve a host name, and package resolve repeats them itself.
	isCheck bool

	// overUDP is true after sendUDP. Either socket or dialErr is then set.
	overUDP          bool
	socket           net.Conn
	dialErr, sendErr error
}

// sendUDP sends the query without blocking. The caller must call finish, which also reports the
// errors.
func (x *dnsExchange) sendUDP() {
	x.overUDP = true
	x.socket, x.dialErr = x.probe.connect(x.ctx, "udp", x.server)
	if x.dialErr == nil {
		x.sendErr = writeDNS(x.socket, x.query)
	}
}

func writeDNS(socket net.Conn, query *dns.Msg) error {
	packet, err := query.Pack()
	if err != nil {
		return err
	}
	_, err = socket.Write(packet)
	return err
}

// finish returns the response. It uses TCP if sendUDP was not called, and after a truncated
// response. It calls beforeTCP before that.
func (x *dnsExchange) finish(beforeTCP func()) (_ *dns.Msg, fault *problem) {
	defer func() {
		// A bug in the parser must not end the agent. attempt.probe recovers too, but it may run on
		// another goroutine.
		if recover() != nil {
			fault = errored("the DNS parser has a bug")
		}
	}()
	if !x.overUDP {
		beforeTCP()
		x.socket, x.dialErr = x.probe.connect(x.ctx, "tcp", x.server)
	}
	if x.dialErr != nil {
		return nil, x.detached().explainConnect(x.server.Addr(), x.dialErr)
	}
	response, err := x.receive()
	if x.isCheck && x.query.IsEdns0() != nil && mayRejectEDNS(response) {
		x.query = withoutEDNS(x.query)
		if x.overUDP {
			x.sendUDP()
		}
		return x.finish(beforeTCP)
	}
	// Some servers ignore the query's size limit. The read then cuts their packet, and the parser
	// returns a part of it with an error.
	isPartial := response != nil && (response.Truncated || err != nil)
	if isPartial && x.overUDP {
		// The server may have dropped the query with EDNS, and may do that over TCP too.
		if response.IsEdns0() == nil {
			x.query = withoutEDNS(x.query)
		}
		x.overUDP = false
		return x.finish(beforeTCP)
	}
	if err != nil {
		// When ctx ends, the read fails as a result. Report the error of ctx, which is the real
		// cause.
		return nil, x.detached().explain("response", cmp.Or(x.ctx.Err(), err))
	}
	return response, nil
}

// detached returns an attempt that only explains errors. The query of a lookup may outlive the real
// attempt.
func (x *dnsExchange) detached() *attempt { return &attempt{Probe: x.probe} }

// receive returns the response on x.socket, and closes the socket. Over TCP, it also sends the
// query. If the response is invalid, receive may return a part of it with the error.
func (x *dnsExchange) receive() (*dns.Msg, error) {
	socket, query := x.socket, x.query
	// The response is read in full, so this close sends no reset.
	defer socket.Close()
	// A Stream follows the context by itself.
	if _, isStream := socket.(*fast.Stream); !isStream {
		defer context.AfterFunc(x.ctx, func() { socket.Close() })()
	}
	if !x.overUDP {
		// Without Timeout, the client would shorten the context's deadline to 2 s.
		client := &dns.Client{Timeout: race.TimeLeft(x.ctx)}
		response, _, err := client.ExchangeWithConnContext(x.ctx, query, &dns.Conn{Conn: socket})
		return response, err
	}
	if x.sendErr != nil {
		return nil, x.sendErr
	}
	if x.isCheck {
		// If Pack had failed, sendErr would be set.
		packet, _ := query.Pack()
		plainPacket, _ := withoutEDNS(query).Pack()
		timeout := x.probe.spec.Timeout
		defer time.AfterFunc(timeout/3, func() { _, _ = socket.Write(packet) }).Stop()
		// Some routers and firewalls drop each query that has EDNS.
		defer time.AfterFunc(timeout/2, func() { _, _ = socket.Write(plainPacket) }).Stop()
	}
	return readDatagrams(socket, query.Id)
}

// readDatagrams returns the first response that has the ID, or that is invalid. It follows the
// rules of dns.Client, which can't read without sending first.
func readDatagrams(socket net.Conn, id uint16) (*dns.Msg, error) {
	buffer := datagrams.Get().(*[resolve.EDNSSize]byte)
	defer datagrams.Put(buffer)
	for {
		n, err := socket.Read(buffer[:])
		if err != nil {
			return nil, err
		}
		if n < dnsHeader {
			return nil, dns.ErrShortRead
		}
		response := new(dns.Msg)
		// The message must not refer to the buffer, which other queries reuse.
		if err := response.Unpack(slices.Clone(buffer[:n])); err != nil {
			return response, err
		}
		if response.IsTsig() != nil {
			return response, dns.ErrSecret
		}
		if response.Id == id {
			return response, nil
		}
	}
}

// withoutEDNS returns a copy of a query with the same ID.
func withoutEDNS(query *dns.Msg) *dns.Msg {
	return &dns.Msg{MsgHdr: query.MsgHdr, Question: query.Question}
}

// mayRejectEDNS reports whether a response may mean that the server does not know EDNS. Such a
// server should send FORMERR (RFC 6891, 7), but old ones send NOTIMP or SERVFAIL (RFC 2671, 5.3).
// The response may be nil.
func mayRejectEDNS(response *dns.Msg) bool {
	if response == nil {
		return false
	}
	switch response.Rcode {
	case dns.RcodeFormatError, dns.RcodeNotImplemented:
		return true
	case dns.RcodeServerFailure:
		return response.IsEdns0() == nil
	}
	return false
}
