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
	// StandbyPerNode, multiplied by the number of nodes, is the interval over which agents spread the dialing of their standby
	// connections. These are idle connections to the coordinators that are not the leader. With this value, each of these
	// coordinators gets about 80 TLS handshakes per second.
	StandbyPerNode = 12 * time.Millisecond
	// minStandbyInterval is the shortest interval between two rounds of KeepStandby. It keeps the agents of a small fleet from waking often.
	minStandbyInterval = 10 * time.Second
	// standbyTimeout is how long KeepStandby waits for one connection. A slower handshake continues in the background.
	standbyTimeout = 5 * time.Second
)

// dialed is a connection that a Locator has made. It has the facts that Release needs to keep the connection open for later use.
type dialed struct {
	Conn
	address string
	// drops is the value of Locator.drops from before the connection was made.
	drops int
}

// KeepStandby keeps a connection open to each coordinator except the current one, so that a search needs no TLS
// handshake. The callback returns the number of nodes. KeepStandby makes connections only while that number is at least
// LargeFleet. It returns when ctx ends, and may run at the same time as a search.
func (l *Locator) KeepStandby(ctx context.Context, nodes func() int) {
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.closeStandbyLocked(nil)
		l.standby = nil
	}()
	// Each agent picks one random offset and keeps it, so the agents stay spread evenly over the interval. If each
	// round slept for a new random time, the rate of connections at the start would be twice the average.
	offset := rand.N(time.Hour)
	for {
		interval := max(minStandbyInterval, time.Duration(nodes())*StandbyPerNode)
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
			// Skip the first round in which the fleet is large. The sleep before it used the short interval of a small
			// fleet, so the agents are not spread out yet.
			if large && !first && address != l.Current() {
				l.connectStandby(ctx, address)
			}
		}
	}
}

// Standby returns the number of established idle connections that are kept for a switch to another coordinator.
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

// StandbyTo returns the established idle connection to a coordinator, or nil. The Locator still owns it: a search may use the connection
// for the leader, or close it.
func (l *Locator) StandbyTo(address string) Conn {
	l.mu.Lock()
	defer l.mu.Unlock()
	if conn := l.standby[address]; conn != nil && conn.GetState() == connectivity.Ready {
		return conn
	}
	return nil
}

// DropStandby closes the idle connections to other coordinators. Call it when the client's certificate has changed,
// because these connections use the old certificate.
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
	// Call the coordinator only if the connection is not established yet. An established connection needs no test
	// call, because TCP keepalives detect when it breaks.
	if conn.GetState() != connectivity.Ready {
		ctx, cancel := context.WithTimeout(ctx, standbyTimeout)
		defer cancel()
		// The call only makes gRPC connect. Its result does not matter, because Release checks the state of the
		// connection.
		_, _ = musterv1.NewCoordinatorServiceClient(conn).GetLeader(ctx, &musterv1.GetLeaderRequest{})
	}
}

// usable reports whether a connection is established or in its handshake.
func usable(conn Conn) bool {
	state := conn.GetState()
	return state == connectivity.Ready || state == connectivity.Connecting
}

// dial returns a connection to an address. It takes the idle connection from l.standby if that is usable, and otherwise
// makes a new connection. The caller owns the result.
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

// Release takes back a connection from Connect. If possible, it keeps the connection open in l.standby
// for later use. Otherwise it closes the connection.
//
// A connection that is still in its handshake is kept too. Otherwise, each search would start a new handshake with a
// slow coordinator, and none of them would finish.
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
		// This goroutine ends when the handshake is over, or when the connection is closed.
		go func() {
			conn.WaitForStateChange(context.Background(), connectivity.Connecting)
			if !usable(conn) {
				// The handshake has failed. Close the connection, so that gRPC does not keep redialing a dead
				// coordinator.
				conn.Close()
			}
		}()
	}
}
