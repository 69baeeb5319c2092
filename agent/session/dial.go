package session

import (
	"context"
	"net"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"

	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/reason"
)

const (
	// connectTimeout limits the time to open a TCP connection.
	connectTimeout = 2 * time.Second
	// handshakeTimeout limits the whole connection setup. It is long because TLS handshakes are
	// slow while all agents reconnect, and a retry would only add load.
	handshakeTimeout = time.Minute
	// pingAfter is how long a connection may be without data before the agent sends a gRPC ping.
	// ackTimeout is how long the coordinator's kernel may take to acknowledge sent data. After
	// ackTimeout, the connection fails.
	pingAfter, ackTimeout = 10 * time.Second, 5 * time.Second
	// nodePingTimeout is how long a node waits for the response to a ping. If the coordinator's
	// kernel acknowledges the ping but no response comes, the coordinator is probably overloaded.
	// Reconnecting would add a TLS handshake for each node to that load, so the timeout is long.
	nodePingTimeout = 30 * time.Second
	// searchTimeout limits one search for the leader.
	searchTimeout = 20 * time.Second
	// maxSilence is how long the agent waits for a response from the leader. After that, it asks
	// the other coordinators which of them leads. It keeps its session until it has found another
	// leader. The agent waits longer in a large fleet, and after a slow response.
	maxSilence = 750 * time.Millisecond
	// window is the size of the flow control window in bytes. The size is fixed, because with a
	// dynamic size gRPC sends a ping for each received message. That ping would cost more than a
	// lease renewal does.
	window = 1 << 20
)

// Dialer returns the dialer of an agent. Its connections fail if sent data is not acknowledged
// within 5 s (TCP_USER_TIMEOUT).
func Dialer() *net.Dialer {
	return &net.Dialer{Timeout: connectTimeout, Control: func(_, _ string, socket syscall.RawConn) error {
		return socket.Control(func(fd uintptr) {
			// Ignore an error. Without this option, gRPC's pings still detect a dead connection.
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(ackTimeout.Milliseconds()))
		})
	}}
}

// dial opens a TCP connection with Dialer. If gRPC gets a *net.TCPConn, gRPC overwrites
// TCP_USER_TIMEOUT with its own ping timeout. To prevent this, dial wraps the connection in another
// type.
func dial(ctx context.Context, address string) (net.Conn, error) {
	conn, err := Dialer().DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return struct{ net.Conn }{conn}, nil
}

// DialOptions returns the gRPC options for an agent's connection to a coordinator, except for the
// credentials. The parameter outpost is true for an agent that runs no pods and only probes the
// targets of checks.
func DialOptions(outpost bool) []grpc.DialOption {
	pings := keepalive.ClientParameters{Time: pingAfter, Timeout: nodePingTimeout}
	// An outpost often connects through a proxy. The proxy's kernel acknowledges data even if the
	// coordinator is gone. Only an unanswered ping then shows that the coordinator is gone, so use
	// the short timeout for pings.
	if outpost {
		pings.Timeout = ackTimeout
	}
	return []grpc.DialOption{
		grpc.WithContextDialer(dial),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: handshakeTimeout,
		}),
		grpc.WithKeepaliveParams(pings),
		grpc.WithIdleTimeout(0), // keep idle connections open: those to the other coordinators have no calls until one leads
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(8 << 20)),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window),
	}
}

// Connect returns a connection to the coordinator that l finds. lastErr is the error that ended the
// previous connection, or nil.
func Connect(ctx context.Context, l *locator.Locator, lastErr error) (locator.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	return l.Connect(ctx, reason.Of(lastErr) == reason.NotLeader)
}

// leaderSearch looks for another leader while a response from the current leader is overdue. It is
// safe for concurrent use.
//
// A leaderSearch is idle, waiting or searching. While it is idle, the field asked is zero. The
// method expect starts the wait: it sets asked and starts the timer. When the timer fires, the
// search runs and holds the mutex named searching. The method answered ends the wait or the search,
// and the leaderSearch is idle again.
type leaderSearch struct {
	ctx     context.Context
	locator *locator.Locator
	// found is called if another coordinator leads.
	found func()
	// searching is held during a search.
	searching sync.Mutex

	mu    sync.Mutex
	timer *time.Timer
	term  string
	// asked is when the agent sent the oldest request that the leader has not answered. It is zero
	// if there is no such request.
	asked time.Time
	// minTimeout is the shortest time to wait before the next search. It is derived from the delay
	// of the last response. A leader that stays slow therefore causes only one search, and not one
	// for each request.
	minTimeout time.Duration
	stop       context.CancelFunc // ends the latest search
}

// expect records that the agent waits for a response from the leader. The parameter term identifies
// that leader's period of leadership, and may be empty. If the response does not arrive within the
// timeout, the search for another leader begins. While an earlier request is still unanswered,
// expect does nothing.
func (l *leaderSearch) expect(term string, timeout time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.asked.IsZero() || l.locator == nil {
		return
	}
	l.asked = time.Now()
	l.term = term
	l.timer = time.AfterFunc(max(timeout, l.minTimeout), l.run)
}

func (l *leaderSearch) run() {
	l.searching.Lock()
	defer l.searching.Unlock()
	ctx, stop := context.WithCancel(l.ctx)
	defer stop()
	l.mu.Lock()
	l.stop = stop
	due := !l.asked.IsZero()
	term := l.term
	l.mu.Unlock()
	if due && l.locator.Replace(ctx, term) {
		l.found()
	}
}

// answered records that the leader has responded, and ends any search. ttl is the TTL of the node's
// lease. The wait before the next search grows with this response's delay, but only up to a third
// of ttl. This limit leaves the agent enough time to find a new leader before the lease expires.
func (l *leaderSearch) answered(ttl time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.asked.IsZero() {
		return
	}
	l.minTimeout = min(2*time.Since(l.asked), ttl/3)
	l.asked = time.Time{}
	l.timer.Stop()
	if l.stop != nil {
		l.stop()
	}
}

// close ends the search, and waits for it.
func (l *leaderSearch) close() {
	l.answered(0)
	l.searching.Lock()
	defer l.searching.Unlock()
}
