package locator

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/wake"
)

// KeepStandby tests its connections after a random time of up to standbyInterval, and each test may take standbyTimeout.
const standbyInterval, standbyTimeout = time.Minute, 5 * time.Second

// KeepStandby keeps a connection to each coordinator but the current one, so that the next search needs no TLS handshake. It connects only
// while wanted returns true. It returns when ctx ends, and may run at the same time as a search.
func (l *Locator) KeepStandby(ctx context.Context, wanted func() bool) {
	defer func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.closeStandbyLocked(nil)
		l.standby = nil
	}()
	for wake.Sleep(ctx, rand.N(standbyInterval)) {
		addresses := l.Addresses()
		l.mu.Lock()
		l.closeStandbyLocked(addresses)
		l.mu.Unlock()
		for _, address := range addresses {
			if address != l.Current() && wanted() {
				l.testStandby(ctx, address)
			}
		}
	}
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

func (l *Locator) testStandby(ctx context.Context, address string) {
	l.mu.Lock()
	drops := l.drops
	l.mu.Unlock()
	conn, err := l.dial(address)
	if err != nil {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, standbyTimeout)
	defer cancel()
	if _, err := musterv1.NewCoordinatorServiceClient(conn).GetLeader(ctx, &musterv1.GetLeaderRequest{}); err != nil {
		conn.Close()
		return
	}
	l.mu.Lock()
	if l.standby == nil {
		l.standby = map[string]*grpc.ClientConn{}
	}
	l.mu.Unlock()
	l.release(address, conn, drops)
}

// dial takes the standby connection to an address, or else makes a new one. The caller owns the result.
func (l *Locator) dial(address string) (*grpc.ClientConn, error) {
	l.mu.Lock()
	conn := l.standby[address]
	delete(l.standby, address)
	l.mu.Unlock()
	if conn != nil {
		if conn.GetState() == connectivity.Ready {
			return conn, nil
		}
		conn.Close()
	}
	return l.cfg.Dial(address)
}

// release keeps a connection for standby, or closes it. It keeps only one that works, because gRPC would dial a dead coordinator again
// and again. drops is the value of l.drops from before the connection was taken.
func (l *Locator) release(address string, conn *grpc.ClientConn, drops int) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.standby == nil || drops != l.drops || l.standby[address] != nil || conn.GetState() != connectivity.Ready {
		conn.Close()
		return
	}
	l.standby[address] = conn
}
