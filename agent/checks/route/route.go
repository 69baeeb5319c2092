// Package route finds the routers on the way to an address, as traceroute does. It needs no
// privileges.
//
// A search sends packets with a rising time to live (TTL), which begins at 1. The router at which a
// packet's TTL runs out sends an ICMP error back, and so reveals its address. Each TTL is one hop
// of the route. A search has four states:
//
//	waiting        The node starts one search per second. A search that would have to wait for more than 40 s fails at once.
//	walking        The search probes one hop after the other. Only one packet is awaited at a time.
//	looking ahead  Three hops in a row were silent. The search probes all remaining hops without waiting for each reply.
//	ended          The target has replied, a router has rejected a packet, or all 30 hops have been probed.
//
// A search sends at most 63 packets, but Linux repeats a SYN if the node is late for its deadline.
// A search takes about 10 s if the target is silent, and it fails after 60 s.
//
// In flags, messages and the API, a search is called a "trace", and its result is called a "path".
// The caller decides which addresses may be searched. route.go starts a search, walk.go chooses the
// packets, and socket.go sends them.
package route

import (
	"cmp"
	"context"
	"errors"
	"net/netip"
	"syscall"
	"time"

	"golang.org/x/time/rate"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// maxSearchTime limits a search after its start. The coordinator waits that long for a path.
	maxSearchTime = time.Minute
	// maxStartDelay limits how long a route search waits for its start. One search starts per
	// second, so this also limits the queue to 40 searches. That is enough for 16 failed targets
	// plus a one-time test of a check with 20 targets.
	maxStartDelay = 40 * time.Second
	// traceroutePort is the UDP port for icmp:// targets. IANA reserves it for traceroute, so the
	// target replies "port unreachable".
	traceroutePort = 33434
)

// errOutOfTime ends a search that exceeds maxSearchTime.
var errOutOfTime = errors.New("the trace has run out of time")

// Finder runs the searches of one node. It is safe for concurrent use.
type Finder struct {
	// starts allows one search per second, because routers limit the rate of their ICMP errors.
	starts *rate.Limiter
}

// NewFinder returns a Finder whose first search starts at once.
func NewFinder() *Finder { return &Finder{starts: rate.NewLimiter(1, 1)} }

// Find returns the route to one address of a target. It may wait for up to 40 s, and then takes up
// to 60 s. If the search fails, the result has a message and no hops. Find leaves the result's
// Address empty.
func (f *Finder) Find(ctx context.Context, target *check.Target, ip netip.Addr) *check.Path {
	asked := time.Now()
	queued, cancel := context.WithTimeout(ctx, maxStartDelay)
	defer cancel()
	// If the start would come after the deadline, Wait fails at once.
	if f.starts.Wait(queued) != nil {
		return &check.Path{Time: asked, Message: check.TooManyTraces}
	}
	path := &check.Path{Time: time.Now()}
	var err error
	path.Hops, path.Reached, err = search(ctx, target, ip)
	if err != nil {
		path.Message = err.Error()
	}
	return path
}

// search finds the hops on the way to ip. It uses the target's own protocol and port where it can.
// It sends UDP packets for icmp:// and dns:// targets, and TCP packets for all other targets.
func search(ctx context.Context, target *check.Target, ip netip.Addr) (hops []check.PathHop, reached bool, err error) {
	source := Source(ip)
	if !source.IsValid() {
		return nil, false, errors.New("the node has no route to the address")
	}
	socketType := syscall.SOCK_STREAM
	if target.Handler == check.HandlerICMP || target.Handler == check.HandlerDNS {
		socketType = syscall.SOCK_DGRAM
	}
	to := netip.AddrPortFrom(ip, uint16(cmp.Or(target.Port, traceroutePort)))
	sockets, err := openSockets(socketType, source, to)
	if err != nil {
		return nil, false, err
	}
	defer sockets.close()
	return walk(ctx, ip, sockets)
}
