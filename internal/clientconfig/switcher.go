package clientconfig

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"

	"github.com/musterhq/muster/internal/locator"
)

// choiceTimeout limits the search for a coordinator that has a leader. If the search finds none,
// calls go to any coordinator that accepts the connection, so that the user sees that coordinator's
// error.
const choiceTimeout = 700 * time.Millisecond

// scheme is the scheme of the gRPC targets that the resolvers of this package handle.
const scheme = "muster"

// switcher is a gRPC resolver that points a connection at a working coordinator. Without it, gRPC
// would stay with a coordinator that has lost contact with the majority of coordinators. gRPC would
// also wait 25 s before it leaves a coordinator that does not respond.
type switcher struct {
	locator *locator.Locator
	conn    *grpc.ClientConn
	creds   *observedTLS
	// choice is the latest choice. It has no addresses until the first one is made.
	choice atomic.Pointer[choice]

	stop    context.CancelFunc
	running sync.WaitGroup
}

// choice has the addresses that a switcher has chosen. The channel replaced is closed at its next
// choice.
type choice struct {
	addresses []string
	replaced  chan struct{}
}

func (*switcher) Scheme() string { return scheme }

// Build implements resolver.Builder. gRPC calls it when the first RPC starts. It chooses a
// coordinator in the background, and chooses again whenever that coordinator stops working.
func (s *switcher) Build(_ resolver.Target, to resolver.ClientConn, _ resolver.BuildOptions) (resolver.Resolver, error) {
	var ctx context.Context
	ctx, s.stop = context.WithCancel(context.Background())
	s.running.Go(func() {
		for {
			next := &choice{addresses: s.choose(ctx), replaced: make(chan struct{})}
			moveTo(next.addresses, to, s.creds)
			close(s.choice.Swap(next).replaced)
			if !s.locator.Follow(ctx, s.conn) {
				return
			}
		}
	})
	return s, nil
}

// moveTo points the connection that has the given credentials at new addresses.
func moveTo(addresses []string, to resolver.ClientConn, creds *observedTLS) {
	var state resolver.State
	for _, address := range addresses {
		state.Addresses = append(state.Addresses, resolver.Address{Addr: address})
	}
	old := creds.latest.Swap(nil)
	_ = to.UpdateState(state) // it fails only for an empty list
	if old != nil {
		// Close the connection to the previous coordinator. Otherwise, gRPC would let the running
		// calls wait for it.
		(*old).Close()
	}
}

// choose returns the address of a coordinator that works. If it finds none, it returns all known
// addresses.
func (s *switcher) choose(ctx context.Context) []string {
	ctx, cancel := context.WithTimeout(ctx, choiceTimeout)
	defer cancel()
	conn, err := s.locator.Connect(ctx, false)
	if err != nil {
		return s.locator.Addresses()
	}
	conn.Close()
	return []string{s.locator.Current()}
}

func (*switcher) ResolveNow(resolver.ResolveNowOptions) {}

func (s *switcher) Close() {
	s.stop()
	s.running.Wait()
}
