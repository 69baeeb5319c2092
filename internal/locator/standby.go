package locator

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc/connectivity"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// standbyPerNode is what each node adds to the time over which agents spread their standby connections. A follower then gets about
	// 80 TLS handshakes per second.
	standbyPerNode = 12 * time.Millisecond
	// minStandbyInterval is the least value of that time. It keeps the agents of a small fleet from waking often.
	minStandbyInterval = 10 * time.Second
	// standbyTimeout is how long KeepStandby waits for one connection. A slower handshake continues in the background.
	standbyTimeout = 5 * time.Second
)

// dialed is a connection of a Locator.
type dialed struct {
	Conn
	address string
	// drops is the value of Locator.drops from before the connection was made.
	drops int
}

// KeepStandby keeps a connection to each coordinator but the current one, so that a search needs no TLS handshake. The callback returns
// the number of nodes, and the connections begin when that reaches LargeFleet. KeepStandby returns when ctx ends, and may run at the same
// time as a search.
func (l *Locator) KeepStandby(ctx context.Context, nodes func() int) {
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.closeStandbyLocked(nil)
		l.standby = nil
	}()
	// Each agent has a fixed place in the interval. With a random sleep for each round, twice as many would come early as on average.
	offset := rand.N(time.Hour)
	for {
		interval := max(minStandbyInterval, time.Duration(nodes())*standbyPerNode)
		if !wake.SleepToPhase(ctx, interval, offset) {
			return
		}
		large := nodes() >= LargeFleet
		addresses := l.Addresses()
		l.mu.Lock()
		l.closeStandbyLocked(addresses)
		first := large && l.standby == nil
		if first {
			l.standby = map[string]Conn{}
		}
		l.mu.Unlock()
		for _, address := range addresses {
			if large && !first && address != l.Current() { // the sleep before the first round was not yet that of a large fleet
				l.connectStandby(ctx, address)
			}
		}
	}
}

// Standby returns the number of standby connections that are established.
func (l *Locator) Standby() (ready int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.standby {
		if conn.GetState() == connectivity.Ready {
			ready++
		}
	}
	return ready
}

// DropStandby closes the standby connections. Call it when the client's certificate has changed.
func (l *Locator) DropStandby() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.drops++
	l.closeStandbyLocked(nil)
}

func (l *Locator) closeStandbyLocked(except []string) {
	for address, conn := range l.standby {
		if !slices.Contains(except, address) {
			conn.Close()
			delete(l.standby, address)
		}
	}
}

func (l *Locator) connectStandby(ctx context.Context, address string) {
	conn, err := l.dial(address)
	if err != nil {
		return
	}
	defer l.Release(conn)
	if conn.GetState() != connectivity.Ready { // TCP keepalives test an established connection
		ctx, cancel := context.WithTimeout(ctx, standbyTimeout)
		defer cancel()
		_, _ = musterv1.NewCoordinatorServiceClient(conn).GetLeader(ctx, &musterv1.GetLeaderRequest{}) // Release looks at the state
	}
}

// usable reports whether a connection is established or in its handshake.
func usable(conn Conn) bool {
	state := conn.GetState()
	return state == connectivity.Ready || state == connectivity.Connecting
}

// dial takes the standby connection to an address, or else makes a new one. The caller owns the result.
func (l *Locator) dial(address string) (Conn, error) {
	l.mu.Lock()
	conn := l.standby[address]
	delete(l.standby, address)
	drops := l.drops
	l.mu.Unlock()
	if conn != nil {
		if usable(conn) {
			return conn, nil
		}
		conn.Close()
	}
	conn, err := l.cfg.Dial(address)
	if err != nil {
		return nil, err
	}
	return dialed{conn, address, drops}, nil
}

// Release keeps a connection from Connect for standby, or closes it. It also keeps one that is still in its handshake. Otherwise, a slow
// coordinator would begin a handshake for each search, and finish none.
func (l *Locator) Release(conn Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	d, ok := conn.(dialed)
	if !ok || l.standby == nil || d.drops != l.drops || l.standby[d.address] != nil || !usable(conn) {
		conn.Close()
		return
	}
	l.standby[d.address] = conn
	if conn.GetState() != connectivity.Ready {
		go func() { // it ends with the handshake, or when the connection is closed
			conn.WaitForStateChange(context.Background(), connectivity.Connecting)
			if !usable(conn) {
				conn.Close() // gRPC would dial a dead coordinator again and again
			}
		}()
	}
}
