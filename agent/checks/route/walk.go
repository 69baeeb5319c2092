package route

import (
	"context"
	"net/netip"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// maxSilentHops is the number of hops in a row without a reply after which a search looks ahead.
	maxSilentHops = 3
	// packetsPerHop is the number of packets without a reply after which a hop counts as silent. One packet is not enough, because
	// a healthy router may have reached its limit of ICMP errors.
	packetsPerHop = 2
	// lookAheadBatch is the number of hops that a search probes at the same moment while it looks ahead. To wake the process costs more CPU
	// time than a packet. A target may get a whole batch, and Linux sends it only a burst of six ICMP errors.
	lookAheadBatch = 5
	// lookAheadGap is the time between two batches. The target's reply usually arrives in that time, so it gets no further batch.
	lookAheadGap = 250 * time.Millisecond
)

// reply is the response to one packet. The zero value means that none has arrived.
type reply struct {
	from      netip.Addr
	roundTrip time.Duration
	// isFinal means that a higher TTL would not get further: the target has replied, or a router has rejected the packet.
	isFinal bool
}

// probeFunc sends one packet with the given TTL, and waits for its reply.
type probeFunc func(ctx context.Context, ttl int) (reply, error)

// route has the reply of each hop. The index is the TTL minus 1.
type route [check.MaxPathHops]reply

// walk probes the hops until the search ends. It returns the hops up to the first final reply, or else all 30. reached reports whether
// the last hop is the target. A search that fails or runs out of time returns no hops, because its last reply would look like the end
// of the route.
//
// The packets of onePort all take the same path, but only one of them can be awaited at a time. anyPort is safe for concurrent use.
func walk(ctx context.Context, target netip.Addr, onePort, anyPort probeFunc) (hops []check.PathHop, reached bool, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, maxSearchTime, errOutOfTime)
	defer cancel()
	var replies route
	err = replies.probe(ctx, onePort, anyPort)
	if ctx.Err() != nil {
		return nil, false, context.Cause(ctx)
	}
	if err != nil {
		return nil, false, err
	}
	for i, r := range replies {
		hop := check.PathHop{TTL: int32(i + 1), RTT: r.roundTrip}
		if r.from.IsValid() {
			hop.Address = r.from.String()
		}
		hops = append(hops, hop)
		if r.isFinal {
			return hops, r.from == target, nil
		}
	}
	return hops, false, nil
}

// probe fills in the replies, one hop after the other. After maxSilentHops, it leaves the rest to lookAhead.
func (r *route) probe(ctx context.Context, onePort, anyPort probeFunc) error {
	lastAnswered := 0
	for ttl := 1; ttl <= len(r); ttl++ {
		answer, err := probeHop(ctx, ttl, onePort)
		r[ttl-1] = answer
		switch {
		case err != nil || answer.isFinal:
			return err
		case answer.from.IsValid():
			lastAnswered = ttl
		case ttl-lastAnswered == maxSilentHops:
			return r.lookAhead(ctx, ttl, onePort, anyPort)
		}
	}
	return nil
}

// lookAhead fills in the replies of the hops behind lastSilent, which is the last of maxSilentHops silent hops. Any number of routers
// in a row may be silent, so each remaining hop needs its packets. Their waits overlap, because they add up to almost a minute.
func (r *route) lookAhead(ctx context.Context, lastSilent int, onePort, anyPort probeFunc) error {
	probes, ctx := errgroup.WithContext(ctx)
	// The silent hops may only have reached their limit of ICMP errors. Some seconds have passed since, so each gets one more packet.
	probes.Go(func() error {
		for ttl := lastSilent - maxSilentHops + 1; ttl <= lastSilent; ttl++ {
			answer, err := onePort(ctx, ttl)
			r[ttl-1] = answer
			if err != nil || answer.isFinal {
				return err
			}
		}
		return nil
	})
	var hasFinalReply atomic.Bool
	for ttl := lastSilent + 1; ttl <= len(r); ttl++ {
		if beginsBatch := (ttl-lastSilent-1)%lookAheadBatch == 0; beginsBatch {
			time.Sleep(lookAheadGap - sinceTick(time.Now(), lookAheadGap))
		}
		if hasFinalReply.Load() || ctx.Err() != nil {
			break
		}
		probes.Go(func() error {
			answer, err := probeHop(ctx, ttl, anyPort)
			r[ttl-1] = answer
			if answer.isFinal {
				hasFinalReply.Store(true)
			}
			return err
		})
	}
	return probes.Wait()
}

// probeHop returns the first reply to the packets for one hop.
func probeHop(ctx context.Context, ttl int, probe probeFunc) (reply, error) {
	for range packetsPerHop {
		r, err := probe(ctx, ttl)
		if err != nil || r.from.IsValid() {
			return r, err
		}
	}
	return reply{}, nil
}

// sinceTick returns how long before t the clock was at a multiple of tick. In a large outage, about ten searches run at a time. They
// end their waits at such multiples, so that one wake-up of the process serves them all.
func sinceTick(t time.Time, tick time.Duration) time.Duration {
	return time.Duration(t.UnixNano()) % tick
}
