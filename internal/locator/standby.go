package locator

import (
	"context"
	"math/rand/v2"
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
		for _, conn := range l.standby {
			conn.Close()
		}
		l.standby = nil
	}()
	for wake.Sleep(ctx, rand.N(standbyInterval)) {
		for _, address := range l.Addresses() {
			if address != l.Current() && wanted() {
				l.testStandby(ctx, address)
			}
		}
	}
}

func (l *Locator) testStandby(ctx context.Context, address string) {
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
	l.release(address, conn)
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
// and again.
func (l *Locator) release(address string, conn *grpc.ClientConn) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.standby == nil || l.standby[address] != nil || conn.GetState() != connectivity.Ready {
		conn.Close()
		return
	}
	l.standby[address] = conn
}
