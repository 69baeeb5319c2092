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
	// handshakeTimeout limits the whole connection setup. It is long because TLS handshakes are slow while all agents reconnect, and a
	// retry would only add load.
	handshakeTimeout = time.Minute
	// The agent sends a ping after pingAfter without data. The coordinator's kernel must acknowledge all data within ackTimeout.
	pingAfter, ackTimeout = 10 * time.Second, 5 * time.Second
	// nodePingTimeout is how long a node waits for the response to a ping. It is long, because a coordinator whose kernel answers is
	// probably overloaded, and new connections would add a handshake for each node.
	nodePingTimeout = 30 * time.Second
	// searchTimeout limits one search for the leader.
	searchTimeout = 20 * time.Second
	// maxSilence is how long the agent waits for the leader's response before it asks the other coordinators who leads. The session
	// stays open until another one does. The time is longer in a large fleet, and after a slow response.
	maxSilence = 750 * time.Millisecond
	// window is the size of the flow control window in bytes. The size is fixed, because with a dynamic size gRPC sends a ping
	// for each received message. That ping would cost more than a lease renewal does.
	window = 1 << 20
)

// dial opens a TCP connection that breaks after ackTimeout. It hides the type, or else gRPC would replace that time with its ping timeout.
func dial(ctx context.Context, address string) (net.Conn, error) {
	dialer := &net.Dialer{Timeout: connectTimeout, Control: func(_, _ string, socket syscall.RawConn) error {
		return socket.Control(func(fd uintptr) {
			_ = unix.SetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_USER_TIMEOUT, int(ackTimeout.Milliseconds())) // pings are the fallback
		})
	}}
	conn, err := dialer.DialContext(ctx, "tcp", address)
	if err != nil {
		return nil, err
	}
	return struct{ net.Conn }{conn}, nil
}

// DialOptions returns the options for the connection of a node or an outpost, except credentials.
func DialOptions(outpost bool) []grpc.DialOption {
	pings := keepalive.ClientParameters{Time: pingAfter, Timeout: nodePingTimeout}
	if outpost { // it often connects through a proxy, whose kernel answers even if the coordinator is gone
		pings.Timeout = ackTimeout
	}
	return []grpc.DialOption{
		grpc.WithContextDialer(dial),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: handshakeTimeout,
		}),
		grpc.WithKeepaliveParams(pings),
		grpc.WithIdleTimeout(0), // a standby connection has no calls
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(8 << 20)),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window),
	}
}

// Connect returns a connection to the coordinator that l finds. lastErr is the error that ended the previous connection, or nil.
func Connect(ctx context.Context, l *locator.Locator, lastErr error) (locator.Conn, error) {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	return l.Connect(ctx, reason.Of(lastErr) == reason.NotLeader)
}

// lookout looks for another leader while the current one owes a response. It is safe for concurrent use.
type lookout struct {
	ctx     context.Context
	locator *locator.Locator
	// found is called if another coordinator leads.
	found func()
	// searching is held during a search.
	searching sync.Mutex

	mu    sync.Mutex
	timer *time.Timer
	term  string
	// asked is when the leader began to owe a response, or zero.
	asked time.Time
	// slowness is the least patience. It follows from the delay of the last response, so a leader that stays slow causes one search.
	slowness time.Duration
	stop     context.CancelFunc // ends the latest search
}

// expect notes that a response from the leader with this term is due. The search begins after the given time, at the earliest.
func (l *lookout) expect(term string, patience time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if !l.asked.IsZero() || l.locator == nil {
		return
	}
	l.asked = time.Now()
	l.term = term
	l.timer = time.AfterFunc(max(patience, l.slowness), l.search)
}

func (l *lookout) search() {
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

// answered ends the search. The argument is the lease's TTL, of which the next search must leave enough for a takeover.
func (l *lookout) answered(ttl time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.asked.IsZero() {
		return
	}
	l.slowness = min(2*time.Since(l.asked), ttl/3)
	l.asked = time.Time{}
	l.timer.Stop()
	if l.stop != nil {
		l.stop()
	}
}

// close ends the search, and waits for it.
func (l *lookout) close() {
	l.answered(0)
	l.searching.Lock()
	defer l.searching.Unlock()
}
