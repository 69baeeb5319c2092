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
	// SpareIntervalPerNode, multiplied by the number of nodes, is the interval over which agents
	// spread the dialing of their spare connections. These are idle connections to the coordinators
	// that are not the leader. With this value, each of these coordinators gets about 80 TLS
	// handshakes per second.
	SpareIntervalPerNode = 12 * time.Millisecond
	// minSpareInterval is the shortest interval between two rounds of KeepSpares. It keeps the
	// agents of a small fleet from waking often.
	minSpareInterval = 10 * time.Second
	// spareTimeout is how long KeepSpares waits for one connection. A slower handshake continues in
	// the background.
	spareTimeout = 5 * time.Second
)

// dialed is a connection that a Locator has made. It has the facts that Release needs to keep the
// connection open for later use.
type dialed struct {
	Conn
	address string
	// drops is the value of Locator.drops from before the connection was made.
	drops int
}

// KeepSpares keeps a connection open to each coordinator except the current one, so that a search
// needs no TLS handshake. The callback returns the number of nodes. KeepSpares makes connections
// only while that number is at least LargeFleet. It returns when ctx ends, and may run at the same
// time as a search.
func (l *Locator) KeepSpares(ctx context.Context, nodes func() int) {
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.closeSparesLocked(nil)
		l.spare = nil
	}()
	// Each agent picks one random offset and keeps it, so the agents stay spread evenly over the
	// interval. If each round slept for a new random time, the rate of connections at the start
	// would be twice the average.
	offset := rand.N(time.Hour)
	for {
		interval := max(minSpareInterval, time.Duration(nodes())*SpareIntervalPerNode)
		if !wake.SleepToPhase(ctx, interval, offset) {
			return
		}
		large := nodes() >= LargeFleet
		addresses := l.Addresses()
		l.mu.Lock()
		l.closeSparesLocked(addresses)
		first := large && l.spare == nil
		if first {
			l.spare = map[string]Conn{}
		}
		l.mu.Unlock()
		for _, address := range addresses {
			// Skip the first round in which the fleet is large. The sleep before it used the short
			// interval of a small fleet, so the agents are not spread out yet.
			if large && !first && address != l.Current() {
				l.connectSpare(ctx, address)
			}
		}
	}
}

// Spares returns the number of established idle connections that are kept for a switch to another
// coordinator.
func (l *Locator) Spares() (ready int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, conn := range l.spare {
		if conn.GetState() == connectivity.Ready {
			ready++
		}
	}
	return ready
}

// SpareTo returns the established idle connection to a coordinator, or nil. The Locator still owns
// it: a search may use the connection for the leader, or close it.
func (l *Locator) SpareTo(address string) Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if conn := l.spare[address]; conn != nil && conn.GetState() == connectivity.Ready {
		return conn
	}
	return nil
}

// DropSpares closes the idle connections to other coordinators. Call it when the client's
// certificate has changed, because these connections use the old certificate.
func (l *Locator) DropSpares() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.drops++
	l.closeSparesLocked(nil)
}

func (l *Locator) closeSparesLocked(except []string) {
	for address, conn := range l.spare {
		if !slices.Contains(except, address) {
			conn.Close()
			delete(l.spare, address)
		}
	}
}

func (l *Locator) connectSpare(ctx context.Context, address string) {
	conn, err := l.dial(address)
	if err != nil {
		return
	}
	defer l.Release(conn)
	// Call the coordinator only if the connection is not established yet. An established connection
	// needs no test call, because TCP keepalives detect when it breaks.
	if conn.GetState() != connectivity.Ready {
		ctx, cancel := context.WithTimeout(ctx, spareTimeout)
		defer cancel()
		// The call only makes gRPC connect. Its result does not matter, because Release checks the
		// state of the connection.
		_, _ = musterv1.NewCoordinatorServiceClient(conn).GetLeader(ctx, &musterv1.GetLeaderRequest{})
	}
}

// usable reports whether a connection is established or in its handshake.
func usable(conn Conn) bool {
	state := conn.GetState()
	return state == connectivity.Ready || state == connectivity.Connecting
}

// dial returns a connection to an address. It takes the idle connection from l.spare if that is
// usable, and otherwise makes a new connection. The caller owns the result.
func (l *Locator) dial(address string) (Conn, error) {
	l.mu.Lock()
	conn := l.spare[address]
	delete(l.spare, address)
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

// Release takes back a connection from Connect. If possible, it keeps the connection open in
// l.spare for later use. Otherwise it closes the connection.
//
// A connection that is still in its handshake is kept too. Otherwise, each search would start a new
// handshake with a slow coordinator, and none of them would finish.
func (l *Locator) Release(conn Conn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	d, ok := conn.(dialed)
	if !ok || l.spare == nil || d.drops != l.drops || l.spare[d.address] != nil || !usable(conn) {
		conn.Close()
		return
	}
	l.spare[d.address] = conn
	if conn.GetState() != connectivity.Ready {
		// This goroutine ends when the handshake is over, or when the connection is closed.
		go func() {
			conn.WaitForStateChange(context.Background(), connectivity.Connecting)
			if !usable(conn) {
				// The handshake has failed. Close the connection, so that gRPC does not keep
				// redialing a dead coordinator.
				conn.Close()
			}
		}()
	}
}
