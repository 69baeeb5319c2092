package agentapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"google.golang.org/grpc/credentials"

	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/sys/connlimit"
)

const (
	// maxHandshakes limits the number of concurrent TLS handshakes with agents. Agents that have
	// connected before are counted separately from unknown ones.
	maxHandshakes = 64
	// handshakeSlotTimeout is the time after which a slow handshake no longer counts toward
	// maxHandshakes.
	handshakeSlotTimeout = time.Second
	// ConnectionTimeout is how long a client may take to connect.
	ConnectionTimeout = 20 * time.Second
	// maxAgents limits the size of Handshakes.agents. It is larger than the number of nodes in any
	// supported cluster.
	maxAgents = 20_000
	// maxUnauthAge limits the lifetime of a connection that has no valid client certificate, and
	// has carried no valid API token.
	maxUnauthAge = time.Minute
	// raftWriteTimeout limits a write to another member of the embedded etcd. It is the value that
	// etcd uses.
	raftWriteTimeout = 5 * time.Second

	// maxUnauthBytes limits the total memory of connections that have not presented a certificate.
	// It is enough for 5,000 agents that wait for their TLS handshake.
	maxUnauthBytes = 64 << 20
	// waitingCost is the estimated memory in bytes of a connection that waits for its TLS
	// handshake.
	waitingCost = 10 << 10
	// handshakeCost is the estimated memory in bytes of a connection during its TLS handshake.
	handshakeCost = 32 << 10
	// unauthCost is the estimated memory in bytes of an established gRPC connection without a
	// client certificate.
	unauthCost = 64 << 10
)

// Handshakes implements the TLS credentials of the gRPC server. It diverts peers without a client
// certificate to the listener returned by Unauthenticated, outposts to Outposts, and the
// connections of the embedded etcd to Raft.
//
// Peers with a revoked certificate go to Revoked, and do not get a TLS alert. An alert cannot
// explain the refusal, and the agent of a deleted node must learn the reason before it can join
// again.
//
// Each handshake costs about 1 ms of CPU time, so thousands of reconnecting agents would delay user
// requests. Only a limited number of agents may therefore perform a handshake at a time, and the
// others wait in a queue. Clients that are not agents wait only if their address floods the server
// (see connlimit.Conn.AwaitTurn).
//
// An agent that has connected before is recognized by the TLS server name (SNI) that it sends.
// These known agents have a separate queue and are exempt from the memory limit for unauthenticated
// connections. An attacker who pretends to be a new agent therefore cannot block them.
type Handshakes struct {
	credentials.TransportCredentials
	// Gate delays each read from an agent. It may be nil.
	Gate  *Gate
	limit connlimit.Limit
	// agents contains the SNI names of agents that have connected before. SNI is sent in plain
	// text, so an attacker could copy a name. Each use therefore removes the name from this cache.
	// A successful handshake with a node certificate adds it again.
	agents *lru.Cache[string, struct{}]
	// knownSlots limits the concurrent handshakes of agents that have connected before.
	knownSlots slots
	// unknownSlots limits the concurrent handshakes of agents that are new to this server. After
	// waiting for maxWait, a handshake usually proceeds without a slot. It keeps waiting only if
	// many nodes have connected in that time (see awaitSlot).
	unknownSlots                    slots
	maxWait                         time.Duration
	unauth, revoked, outposts, raft *connListener
	raftTLS                         *tls.Config
	// completed counts the successful handshakes of nodes.
	completed atomic.Int64
	// Stop aborts all handshakes and closes their connections. Without it, a silent peer could
	// delay the shutdown of the gRPC server by ConnectionTimeout.
	Stop context.CancelFunc
	life context.Context // canceled by Stop

	trusted trustedGuests

	checkRevoked func(identity.Principal) error
	mu           sync.Mutex
	accounts     map[string]*account // by identity.Principal.String
}

// NewHandshakes returns gRPC server credentials that use the given TLS config.
//
// The number of concurrent TLS handshakes is limited, so agents may have to wait. An attacker can
// make every agent that is new to this server wait for maxWait, so maxWait must be much shorter
// than the lease TTL.
func NewHandshakes(cfg *tls.Config, maxWait time.Duration, checkRevoked func(identity.Principal) error) *Handshakes {
	agents, _ := lru.New[string, struct{}](maxAgents) // fails only for an invalid size
	life, stop := context.WithCancel(context.Background())
	raftTLS := cfg.Clone()
	raftTLS.VerifyConnection = func(s tls.ConnectionState) error {
		if p, _ := identity.FromTLS(&s); p.Kind != identity.KindCoordinator { // every member of Raft has full control of the cluster
			return errors.New("only a coordinator may connect to Raft")
		}
		return nil
	}
	return &Handshakes{
		TransportCredentials: credentials.NewTLS(cfg),
		limit:                connlimit.Limit{Total: maxUnauthBytes, PerConn: waitingCost, CountReceived: true},
		agents:               agents,
		knownSlots:           make(slots, maxHandshakes),
		unknownSlots:         make(slots, maxHandshakes),
		maxWait:              maxWait,
		unauth:               newConnListener(),
		revoked:              newConnListener(),
		trusted:              trustedGuests{tokens: map[*guest]map[identity.Principal]struct{}{}, perUser: map[string]int{}},
		raft:                 newConnListener(),
		outposts:             newConnListener(),
		checkRevoked:         checkRevoked,
		accounts:             map[string]*account{},
		raftTLS:              raftTLS,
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
		// Stop counting the connection toward the memory limit. gRPC closes the connection, unless
		// err is ErrConnDispatched.
		conn.Release()
		return nil, nil, err
	}
	peer := &peerConn{Conn: secure, info: info}
	peer.ctx, peer.abort = context.WithCancel(h.life)
	context.AfterFunc(peer.ctx, func() { conn.Close() })
	peer.principal, err = identity.FromTLS(&info.State)
	if err != nil {
		h.unauth.offer(&guest{peerConn: peer, limited: conn, expiry: limitStranger(peer, conn)})
		return nil, nil, credentials.ErrConnDispatched
	}
	if h.checkRevoked(peer.principal) != nil {
		limitStranger(peer, conn)
		h.revoked.offer(peer)
		return nil, nil, credentials.ErrConnDispatched
	}
	conn.Release()
	h.track(peer)
	if peer.principal.Role != identity.RoleOutpost {
		if peer.principal.Kind == identity.KindNode {
			h.completed.Add(1)
			h.agents.Add(identity.FindAgentName([]byte(info.State.ServerName)), struct{}{})
		}
		return peer, info, nil
	}
	// The peer is an outpost, an agent that only probes checks. Do not add its server name to
	// h.agents. It could connect with many different server names, and push all real agents out of
	// that cache.
	h.outposts.offer(peer)
	return nil, nil, credentials.ErrConnDispatched
}

// limitStranger limits the memory and the age of a connection without a valid certificate. It
// returns the timer that closes the connection. A deadline would not work, because gRPC clears the
// connection's deadline.
func limitStranger(peer *peerConn, limited *connlimit.Conn) *time.Timer {
	limited.Charge(unauthCost)
	expiry := time.AfterFunc(maxUnauthAge, peer.abort)
	context.AfterFunc(peer.ctx, func() { expiry.Stop() })
	return expiry
}

func (h *Handshakes) handshake(conn *connlimit.Conn) (net.Conn, credentials.TLSInfo, error) {
	// Read the SNI name from the raw ClientHello, so that an agent can be queued before TLS starts.
	// Waiting inside crypto/tls would need more than twice as much memory.
	first := make([]byte, 512)
	n, err := conn.Read(first)
	if err != nil {
		return nil, credentials.TLSInfo{}, err
	}
	peeked := &peekedConn{Conn: conn, first: first[:n]}
	if name := identity.FindAgentName(first[:n]); name != "" {
		peeked.gate = h.Gate
		turns, maxWait := h.unknownSlots, h.maxWait
		if name != identity.AgentServerName && h.agents.Remove(name) {
			conn.Release()
			turns, maxWait = h.knownSlots, ConnectionTimeout
		}
		ctx, cancel := context.WithTimeout(h.life, ConnectionTimeout)
		defer cancel()
		defer context.AfterFunc(conn.Context(), cancel)()
		release, err := h.awaitSlot(ctx, turns, maxWait)
		if err == nil {
			defer release()
		}
		// Set a new deadline, so that the time in the queue does not count toward
		// ConnectionTimeout.
		if err := conn.SetDeadline(time.Now().Add(ConnectionTimeout)); err != nil {
			return nil, credentials.TLSInfo{}, err
		}
	}
	conn.Charge(handshakeCost)
	conn.AwaitTurn()
	// The bytes that are already read may be a whole ClientHello. TLS would compute its response
	// even for a closed connection.
	if conn.Context().Err() != nil {
		return nil, credentials.TLSInfo{}, net.ErrClosed
	}
	if bytes.Contains(first[:n], []byte(identity.PeerServerName)) {
		secure := tls.Server(peeked, h.raftTLS)
		if err = secure.Handshake(); err == nil {
			h.raft.offer(raftConn{secure})
			err = credentials.ErrConnDispatched
		}
		return nil, credentials.TLSInfo{}, err
	}
	secure, info, err := h.TransportCredentials.ServerHandshake(peeked)
	if err != nil {
		return nil, credentials.TLSInfo{}, err
	}
	return secure, info.(credentials.TLSInfo), nil
}

// awaitSlot waits up to maxWait for a slot of the queue. If at least maxHandshakes nodes have
// completed a handshake in that time, it waits again. The queue is then full of real agents, and
// not of attackers. The CPUs are busy in that case, and more concurrent handshakes would only delay
// the lease renewals.
func (h *Handshakes) awaitSlot(ctx context.Context, queue slots, maxWait time.Duration) (release func(), err error) {
	for {
		before := h.completed.Load()
		round, cancel := context.WithTimeout(ctx, maxWait)
		release, err = queue.acquire(round, handshakeSlotTimeout)
		cancel()
		if err == nil || ctx.Err() != nil || h.completed.Load()-before < maxHandshakes {
			return release, err
		}
	}
}

// peekedConn is a connection whose first bytes were already read. Its Read method returns these
// bytes again before any new data.
type peekedConn struct {
	net.Conn
	first []byte
	gate  *Gate
}

func (b *peekedConn) Read(p []byte) (int, error) {
	if b.first == nil {
		defer b.gate.Wait()
		return b.Conn.Read(p)
	}
	n := copy(p, b.first)
	b.first = b.first[n:]
	if len(b.first) == 0 {
		b.first = nil
	}
	return n, nil
}

// Unauthenticated returns a listener for connections without a client certificate. These
// connections have already completed the TLS handshake, so serve them with the credentials from
// Diverted. Their server must use AdmitGuestCall and GuestServer.
func (h *Handshakes) Unauthenticated() net.Listener { return h.unauth }

// Revoked returns a listener for connections with a revoked certificate. Serve them with the
// credentials from Diverted.
func (h *Handshakes) Revoked() net.Listener { return h.revoked }

// Outposts returns a listener for the connections of outposts, the agents that only probe checks.
// These connections have already completed the TLS handshake, so serve them with the credentials
// from Diverted.
func (h *Handshakes) Outposts() net.Listener { return h.outposts }

// Raft returns a listener for the connections of other members of the embedded etcd. They have
// completed the TLS handshake with a coordinator's certificate.
func (h *Handshakes) Raft() net.Listener { return h.raft }

// raftConn sets a timeout for each write, as etcd's own listener does. Without it, a write to a
// dead connection could block for a long time. etcd accepts no new stream from that member until
// the write has returned.
type raftConn struct{ net.Conn }

func (c raftConn) Write(p []byte) (int, error) {
	_ = c.SetWriteDeadline(time.Now().Add(raftWriteTimeout)) // Write fails too if the connection is closed
	return c.Conn.Write(p)
}

// connListener is a net.Listener for connections that have completed the TLS handshake.
type connListener struct {
	conns  chan net.Conn
	closed chan struct{}
	close  sync.Once
}

func newConnListener() *connListener {
	return &connListener{conns: make(chan net.Conn), closed: make(chan struct{})}
}

// offer passes conn to a call of Accept. If the listener is closed, it closes conn instead.
func (s *connListener) offer(conn net.Conn) {
	select {
	case s.conns <- conn:
	case <-s.closed:
		conn.Close()
	}
}

func (s *connListener) Accept() (net.Conn, error) {
	select {
	case c := <-s.conns:
		return c, nil
	case <-s.closed:
		return nil, net.ErrClosed
	}
}

func (s *connListener) Close() error {
	s.close.Do(func() { close(s.closed) })
	return nil
}

func (s *connListener) Addr() net.Addr { return &net.TCPAddr{} }
