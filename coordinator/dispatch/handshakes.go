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
	// maxHandshakes limits concurrent handshakes, separately for known agents and for peers that only claim to be agents. A
	// handshake stops counting after handshakeSlotTimeout.
	maxHandshakes        = 64
	handshakeSlotTimeout = time.Second
	// ConnectionTimeout is how long a client may take to connect.
	ConnectionTimeout = 20 * time.Second
	// maxAgents limits the cache of known agents. It is larger than any supported fleet.
	maxAgents = 20_000
	// maxUnauthAge limits the lifetime of a connection without a client certificate.
	maxUnauthAge = time.Minute

	// maxUnauthBytes limits the total memory of connections that have not presented a certificate. It is enough for 5,000 waiting
	// agents. The constants below it estimate the bytes that one connection needs in the queue, in the handshake and in gRPC.
	maxUnauthBytes = 64 << 20
	waitingCost    = 10 << 10
	handshakeCost  = 32 << 10
	unauthCost     = 64 << 10
)

// Handshakes implements the TLS credentials of the gRPC server. It diverts peers without a client certificate to the listener
// returned by Unauthenticated.
//
// Each handshake costs about 1 ms of CPU time, so thousands of reconnecting agents would delay user requests. Agents therefore
// queue for handshake slots, while other clients do not. An agent that has connected before is recognized by its SNI name. It
// uses a separate queue and is exempt from the memory limit, so peers that only claim to be agents cannot block it.
type Handshakes struct {
	credentials.TransportCredentials
	limit connlimit.Limit
	// agents contains the SNI names of known agents. SNI is sent in plain text and could be replayed, so each connection removes
	// its name. Only a successful handshake with a node certificate adds the name again.
	agents *lru.Cache[string, struct{}]
	// knownSlots is for known agents. unknownSlots is for other peers that claim to be agents, which proceed without a slot after
	// maxWait.
	knownSlots, unknownSlots slots
	maxWait                  time.Duration
	unauth                   *unauthListener
	// Stop aborts all handshakes and closes unauthenticated connections. Without it, a silent peer could delay the shutdown of
	// the gRPC server by ConnectionTimeout.
	Stop context.CancelFunc
	life context.Context // canceled by Stop
}

// NewHandshakes returns the credentials for cfg. maxWait limits how long an unknown agent waits for a slot. It must be much
// shorter than the lease TTL, because unauthenticated peers can occupy the slots.
func NewHandshakes(cfg *tls.Config, maxWait time.Duration) *Handshakes {
	agents, _ := lru.New[string, struct{}](maxAgents) // fails only for an invalid size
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
	// Peek at the SNI name in the ClientHello. Waiting for a slot inside crypto/tls would take more than twice the memory.
	first := make([]byte, 512)
	n, err := conn.Read(first)
	if err != nil {
		return nil, credentials.TLSInfo{}, err
	}
	if name := identity.FindAgentName(first[:n]); name != "" {
		turns, maxWait := h.unknownSlots, h.maxWait
		if name != identity.AgentServerName && h.agents.Remove(name) {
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
		if err := conn.SetDeadline(time.Now().Add(ConnectionTimeout)); err != nil { // restart the timeout after the wait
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

// peekedConn replays the bytes that were already read from a connection.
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

// Unauthenticated returns a listener for connections without a client certificate. Their TLS handshake is complete, so the server
// that accepts them needs no credentials.
func (h *Handshakes) Unauthenticated() net.Listener { return h.unauth }

// unauthListener is a listener that gets its connections from Handshakes.
type unauthListener struct {
	conns  chan *unauthConn
	closed chan struct{}
	close  sync.Once
}

// offer passes conn to Accept, or closes it if the listener is closed. The connection is closed after maxUnauthAge or when ctx is
// canceled.
func (s *unauthListener) offer(ctx context.Context, conn net.Conn) {
	// A deadline would not work, because gRPC clears it after the connection is handed over.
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

// unauthConn stops its lifetime timer when it is closed.
type unauthConn struct {
	net.Conn
	closed func()
}

func (s *unauthConn) Close() error {
	s.closed()
	return s.Conn.Close()
}
