package session

import (
	"context"
	"net"
	"sync"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/keepalive"

	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// connectTimeout limits the time to open a TCP connection.
	connectTimeout = 2 * time.Second
	// handshakeTimeout limits the whole connection setup. It is long because TLS handshakes are slow while all agents reconnect, and a
	// retry would only add load.
	handshakeTimeout = time.Minute
	// searchTimeout limits one search for the leader.
	searchTimeout = 20 * time.Second
	// maxSilence is how long the agent waits for the leader's response before it asks the other coordinators who leads. Asking is
	// harmless, because the session stays open until another one does. In a large cluster, Welcome raises this time.
	maxSilence = 750 * time.Millisecond
	// window is the size of the flow control window in bytes. The size is fixed, because with a dynamic size gRPC sends a ping
	// for each received message. That ping would cost more than a lease renewal does.
	window = 1 << 20
)

// DialOptions returns the options for a session's connection, except credentials.
func DialOptions() []grpc.DialOption {
	dialer := &net.Dialer{Timeout: connectTimeout}
	return []grpc.DialOption{
		grpc.WithContextDialer(func(ctx context.Context, to string) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", to) }),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 100 * time.Millisecond, Multiplier: 2, Jitter: 0.2, MaxDelay: time.Second},
			MinConnectTimeout: handshakeTimeout,
		}),
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(8 << 20)),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window),
	}
}

// Connect returns a connection to the coordinator that l finds. lastErr is the error that ended the previous connection, or nil.
func Connect(ctx context.Context, l *locator.Locator, lastErr error) (*grpc.ClientConn, error) {
	ctx, cancel := context.WithTimeout(ctx, searchTimeout)
	defer cancel()
	return l.Connect(ctx, reason.Of(lastErr) == reason.NotLeader)
}

// lookout looks for another leader while the current one owes a response. It is safe for concurrent use.
type lookout struct {
	ctx     context.Context
	locator *locator.Locator
	// found is called if another coordinator leads.
	found     func()
	searching sync.WaitGroup

	mu   sync.Mutex
	stop context.CancelFunc // nil unless a response is due
}

// expect notes that a response from the leader with this term is due. The search begins after the given time.
func (l *lookout) expect(term string, patience time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stop != nil || l.locator == nil {
		return
	}
	ctx, stop := context.WithCancel(l.ctx)
	l.stop = stop
	l.searching.Go(func() {
		if wake.Sleep(ctx, patience) && l.locator.Replace(ctx, term) {
			l.found()
		}
	})
}

// answered ends the search.
func (l *lookout) answered() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.stop != nil {
		l.stop()
		l.stop = nil
	}
}
