package dispatch

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/internal/connlimit"
	"github.com/musterhq/muster/internal/identity"
)

const (
	// maxHandshakes limits the handshakes of known agents at a time, and as many of connections that only claim to be agents. One that takes
	// longer than handshakeSlotTimeout is no longer counted.
	maxHandshakes        = 64
	handshakeSlotTimeout = time.Second
	// ConnectionTimeout is how long a client may take to connect.
	ConnectionTimeout = 20 * time.Second
	// maxAgents limits the names of known agents. A coordinator serves fewer agents than that.
	maxAgents = 20_000
	// maxUnauthAge is how long a connection without a client certificate may last.
	maxUnauthAge = time.Minute

	// maxUnauthBytes limits the memory of all connections whose peers have not shown a certificate. 5,000 agents that wait for their
	// handshakes fit in. The others are costs in bytes, rounded up: of a connection that waits, of the handshake, and of what gRPC and its
	// calls take when it is over.
	maxUnauthBytes = 64 << 20
	waitingCost    = 10 << 10
	handshakeCost  = 32 << 10
	unauthCost     = 64 << 10
)

// Handshakes are the credentials of the server for callers with a client certificate. Callers without one are handed to another server,
// which accepts them from Strangers.
//
// Agents wait for each other, and other callers do not wait: when thousands of agents return at once, each handshake costs a millisecond of
// a processor, and a user's request would have to wait for all of them. An agent that has been here before is known by the name that it asks
// for. It does not wait for strangers that claim to be agents, and its connection is not limited.
type Handshakes struct {
	credentials.TransportCredentials
	limit connlimit.Limit
	// agents has the names by which known agents ask for the coordinator. A name can be overheard, so it is valid for one connection,
	// and again after each handshake with a node's certificate.
	agents *lru.Cache[string, struct{}]
	// knownSlots are for known agents, claimed for other connections that claim to be agents. These wait for at most patience.
	knownSlots, unknownSlots slots
	maxWait                  time.Duration
	unauth                   *unauthListener
	// Stop ends handshakes and the connections of strangers. A gRPC server that stops waits for each peer that has not begun to speak
	// HTTP/2, and a silent one makes it wait for ConnectionTimeout.
	Stop context.CancelFunc
	life context.Context // ends with Stop
}

// NewHandshakes builds the credentials. An agent that is not known yet waits for its turn for at most patience, which must be much shorter
// than its lease: strangers take turns, too.
func NewHandshakes(cfg *tls.Config, maxWait time.Duration) *Handshakes {
	agents, _ := lru.New[string, struct{}](maxAgents) // fails for a negative size only
	life, stop := context.WithCancel(context.Background())
	return &Handshakes{
		TransportCredentials: credentials.NewTLS(cfg),
		limit:                connlimit.Limit{Total: maxUnauthBytes, Each: waitingCost, Sent: true},
		agents:               agents,
		knownSlots:           make(slots, maxHandshakes),
		unknownSlots:         make(slots, maxHandshakes),
		maxWait:              maxWait,
		unauth:               &unauthListener{conns: make(chan *unauthConn), closed: make(chan struct{})},
		Stop:                 stop,
		life:                 life,
	}
}

// ServerHandshake implements credentials.TransportCredentials.
func (h *Handshakes) ServerHandshake(raw net.Conn) (net.Conn, credentials.AuthInfo, error) {
	defer context.AfterFunc(h.life, func() { raw.Close() })()
	conn := h.limit.Add(raw)
	secure, info, err := h.handshake(conn)
	if err != nil {
		conn.Release() // gRPC closes raw
		return nil, nil, err
	}
	if len(info.State.PeerCertificates) > 0 {
		conn.Release()
		if p, err := identity.FromTLS(&info.State); err == nil && p.Kind == identity.KindNode {
			h.agents.Add(identity.FindAgentName([]byte(info.State.ServerName)), struct{}{})
		}
		return secure, info, nil
	}
	conn.Charge(unauthCost)
	h.unauth.offer(h.life, secure)
	return nil, nil, credentials.ErrConnDispatched
}

func (h *Handshakes) handshake(conn *connlimit.Conn) (net.Conn, credentials.TLSInfo, error) {
	// The name that the client asks for (SNI) is in plain text at the beginning. The wait comes before crypto/tls sees the connection,
	// because a handshake that waits takes more than twice the memory.
	first := make([]byte, 512)
	n, err := conn.Read(first)
	if err != nil {
		return nil, credentials.TLSInfo{}, err
	}
	if name := identity.FindAgentName(first[:n]); name != "" {
		turns, maxWait := h.unknownSlots, h.maxWait
		if name != identity.ToAgents && h.agents.Remove(name) {
			conn.Release()
			turns, maxWait = h.knownSlots, ConnectionTimeout
		}
		ctx, cancel := context.WithTimeout(h.life, maxWait)
		defer cancel()
		resume := conn.Pause(cancel)
		release, err := turns.acquire(ctx, handshakeSlotTimeout)
		resume()
		if err == nil {
			defer release()
		}
		if err := conn.SetDeadline(time.Now().Add(ConnectionTimeout)); err != nil { // the wait does not count
			return nil, credentials.TLSInfo{}, err
		}
	}
	conn.Charge(handshakeCost)
	secure, info, err := h.TransportCredentials.ServerHandshake(&peekedConn{Conn: conn, first: first[:n]})
	if err != nil {
		return nil, credentials.TLSInfo{}, err
	}
	return secure, info.(credentials.TLSInfo), nil
}

// peekedConn is a connection whose first bytes have been read already.
type peekedConn struct {
	net.Conn
	first []byte
}

func (b *peekedConn) Read(p []byte) (int, error) {
	if b.first == nil {
		return b.Conn.Read(p)
	}
	n := copy(p, b.first)
	if b.first = b.first[n:]; len(b.first) == 0 {
		b.first = nil
	}
	return n, nil
}

// Unauthenticated accepts the connections of callers without a client certificate. TLS is complete on them: the server that accepts them needs no
// credentials.
func (h *Handshakes) Unauthenticated() net.Listener { return h.unauth }

// unauthListener is a listener that gets its connections from Handshakes.
type unauthListener struct {
	conns  chan *unauthConn
	closed chan struct{}
	close  sync.Once
}

// offer hands a connection on, or closes it when the listener is closed. The connection ends with ctx.
func (s *unauthListener) offer(ctx context.Context, conn net.Conn) {
	// Deadlines do not do here: gRPC clears that of a connection when it has been handed on.
	ctx, cancel := context.WithTimeout(ctx, maxUnauthAge)
	stop := context.AfterFunc(ctx, func() { conn.Close() })
	c := &unauthConn{conn, func() { stop(); cancel() }}
	select {
	case s.conns <- c:
	case <-s.closed:
		c.Close()
	}
}

func (s *unauthListener) Accept() (net.Conn, error) {
	select {
	case c := <-s.conns:
		return c, nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

func (s *unauthListener) Close() error {
	s.close.Do(func() { close(s.closed) })
	return nil
}

func (s *unauthListener) Addr() net.Addr { return &net.TCPAddr{} }

// unauthConn is a connection that ends by itself.
type unauthConn struct {
	net.Conn
	closed func()
}

func (s *unauthConn) Close() error {
	s.closed()
	return s.Conn.Close()
}
