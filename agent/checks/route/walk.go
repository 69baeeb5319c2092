package route

import (
	"context"
	"net/netip"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// replyTimeout limits the wait for the reply to one packet. It matches the rate limit of a
	// Linux router, which sends one ICMP error per second to each host.
	replyTimeout = time.Second
	// deadlineTick is the precision of replyTimeout. The packets that leave within one tick share
	// their deadline.
	deadlineTick = 10 * time.Millisecond
	// maxSilentHops is the number of hops in a row without a reply after which a search looks
	// ahead.
	maxSilentHops = 3
	// packetsPerHop is the number of packets without a reply after which a hop counts as silent.
	// One packet is not enough, because a healthy router may have reached its limit of ICMP errors.
	packetsPerHop = 2
	// lookAheadBatch is the number of hops that a search probes at the same moment while it looks
	// ahead. To wake the process costs more CPU time than a packet. A target may get a whole batch,
	// and Linux sends it only a burst of six ICMP errors.
	lookAheadBatch = 5
	// lookAheadGap is the time between two batches. The target's reply usually arrives in that
	// time, so it gets no further batch.
	lookAheadGap = 250 * time.Millisecond
)

// sourcePort says which source port a packet has. A router with several paths chooses one by a
// packet's protocol, addresses and ports.
type sourcePort int

const (
	// sharedPort is one port for the whole search. Its packets all take the same path, but only one
	// of them can be awaited at a time.
	sharedPort sourcePort = iota
	// freePort is any unused port.
	freePort
)

// reply is the response to one packet. The zero value means that none has arrived.
type reply struct {
	ttl       int
	from      netip.Addr
	roundTrip time.Duration
	// isFinal means that a higher TTL would not get further: the target has replied, or a router
	// has rejected the packet.
	isFinal bool
}

// transport sends the packets of one search. It awaits at most one packet for each TTL.
type transport interface {
	// send sends a packet, which replaces the awaited packet with the same TTL. Such a retry must
	// pass the same port.
	send(ttl int, port sourcePort) error
	// receive waits for replies to the awaited packets. It returns none if the deadline passes or
	// ctx ends before one has arrived.
	receive(ctx context.Context, deadline time.Time) ([]reply, error)
	// forget stops awaiting a packet.
	forget(ttl int)
}

// awaitedPacket is a packet that has no reply yet.
type awaitedPacket struct {
	ttl      int
	port     sourcePort
	deadline time.Time
	// retries is the number of packets that the hop may get after this one.
	retries int
}

// walker is the state of one search. One goroutine awaits all its packets, which takes much less
// CPU time than one for each hop.
type walker struct {
	transport transport
	// tickOrigin is the start time, rounded down to a second. It has a monotonic reading, so a step
	// of the clock changes no wait.
	tickOrigin time.Time
	// awaited is in the order of sending, so its first packet has the earliest deadline.
	awaited []awaitedPacket
	// replies has the reply of each hop. The index is the TTL minus 1.
	replies [check.MaxPathHops]reply
}

// walk probes the hops until the search ends. It returns the hops up to the first final reply, or
// else all 30. reached reports whether the last hop is the target. A search that fails or runs out
// of time returns no hops, because its last reply would look like the end of the route.
func walk(ctx context.Context, target netip.Addr, transport transport) (hops []check.PathHop, reached bool, err error) {
	ctx, cancel := context.WithTimeoutCause(ctx, maxSearchTime, errOutOfTime)
	defer cancel()
	now := time.Now()
	w := walker{transport: transport, tickOrigin: now.Add(-time.Duration(now.Nanosecond()))}
	if err := w.probe(ctx); err != nil {
		return nil, false, err
	}
	for i, r := range w.replies {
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

// probe fills in the replies, one hop after the other. After maxSilentHops, it leaves the rest to
// lookAhead.
func (w *walker) probe(ctx context.Context) error {
	lastAnswered := 0
	for ttl := 1; ttl <= check.MaxPathHops && !w.endsBefore(ttl); ttl++ {
		if err := w.send(ttl, sharedPort, packetsPerHop-1); err != nil {
			return err
		}
		for len(w.awaited) > 0 {
			if err := w.wait(ctx, w.awaited[0].deadline); err != nil {
				return err
			}
		}
		if w.replies[ttl-1].from.IsValid() {
			lastAnswered = ttl
		}
		if ttl-lastAnswered == maxSilentHops {
			return w.lookAhead(ctx, ttl)
		}
	}
	return nil
}

// lookAhead fills in the replies of the hops behind lastSilent, which is the last of maxSilentHops
// silent hops. Any number of routers in a row may be silent, so each remaining hop needs its
// packets. Their waits overlap, because they add up to almost a minute.
//
// The silent hops may only have reached their limit of ICMP errors. Some seconds have passed since,
// so each gets one more packet.
func (w *walker) lookAhead(ctx context.Context, lastSilent int) error {
	nextSilent := lastSilent - maxSilentHops + 1
	nextAhead := lastSilent + 1
	batchDue := w.endOfWait(lookAheadGap, lookAheadGap)
	for {
		needsRetry := nextSilent <= lastSilent && !w.endsBefore(nextSilent)
		needsBatch := nextAhead <= check.MaxPathHops && !w.endsBefore(nextAhead)
		var err error
		switch {
		case needsRetry && !w.isSharedPortBusy():
			err = w.send(nextSilent, sharedPort, 0)
			nextSilent++
		case needsBatch && !time.Now().Before(batchDue):
			err = w.sendBatch(nextAhead)
			nextAhead += lookAheadBatch
			batchDue = w.endOfWait(lookAheadGap, lookAheadGap)
		case needsBatch:
			err = w.wait(ctx, batchDue)
		case len(w.awaited) > 0:
			err = w.wait(ctx, w.awaited[0].deadline)
		default:
			return nil
		}
		if err != nil {
			return err
		}
	}
}

// endsBefore reports whether a hop with a lower TTL has sent a final reply.
func (w *walker) endsBefore(ttl int) bool {
	return slices.ContainsFunc(w.replies[:ttl-1], func(r reply) bool { return r.isFinal })
}

func (w *walker) isSharedPortBusy() bool {
	return slices.ContainsFunc(w.awaited, func(p awaitedPacket) bool { return p.port == sharedPort })
}

// sendBatch begins to probe lookAheadBatch hops, or all that remain.
func (w *walker) sendBatch(firstTTL int) error {
	lastTTL := min(firstTTL+lookAheadBatch-1, check.MaxPathHops)
	for ttl := firstTTL; ttl <= lastTTL; ttl++ {
		if err := w.send(ttl, freePort, packetsPerHop-1); err != nil {
			return err
		}
	}
	return nil
}

// send sends a packet, and adds it to the awaited ones.
func (w *walker) send(ttl int, port sourcePort, retries int) error {
	if err := w.transport.send(ttl, port); err != nil {
		return err
	}
	deadline := w.endOfWait(replyTimeout, deadlineTick)
	w.awaited = append(w.awaited, awaitedPacket{ttl: ttl, port: port, deadline: deadline, retries: retries})
	return nil
}

// wait handles the next replies or the next timeouts. It returns at the given time at the latest.
func (w *walker) wait(ctx context.Context, until time.Time) error {
	if len(w.awaited) > 0 && w.awaited[0].deadline.Before(until) {
		until = w.awaited[0].deadline
	}
	replies, err := w.transport.receive(ctx, until)
	switch {
	case ctx.Err() != nil:
		return context.Cause(ctx)
	case err != nil:
		return err
	case len(replies) == 0:
		// A reply may arrive during a stall after receive. So compare the deadlines with until, and
		// not with the current time.
		return w.expire(until)
	}
	for _, r := range replies {
		w.replies[r.ttl-1] = r
		w.awaited = slices.DeleteFunc(w.awaited, func(p awaitedPacket) bool { return p.ttl == r.ttl })
		w.transport.forget(r.ttl)
	}
	return nil
}

// expire retries or forgets each packet whose deadline is not after the given time.
func (w *walker) expire(until time.Time) error {
	for len(w.awaited) > 0 && !w.awaited[0].deadline.After(until) {
		packet := w.awaited[0]
		w.awaited = w.awaited[1:]
		if packet.retries == 0 {
			w.transport.forget(packet.ttl)
			continue
		}
		if err := w.send(packet.ttl, packet.port, packet.retries-1); err != nil {
			return err
		}
	}
	return nil
}

// endOfWait returns the end of a wait that begins now, rounded down to a multiple of tick. In a
// large outage, about ten searches run at a time. They end their waits at such multiples, so that
// one wake-up of the process serves them all.
func (w *walker) endOfWait(wait, tick time.Duration) time.Time {
	return w.tickOrigin.Add((time.Since(w.tickOrigin) + wait).Truncate(tick))
}
