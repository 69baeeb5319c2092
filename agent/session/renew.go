package session

import (
	"context"
	"errors"
	"hash/maphash"
	"maps"
	"math/rand/v2"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/durationpb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// renewalGrid aligns the renewals of all agents: each agent renews when its wall clock is at a
	// multiple of this time. The renewals then arrive in groups. This saves the coordinator much
	// CPU time, because it wakes up once for a whole group. If the agents' clocks differ, the
	// saving is smaller, but nothing else changes.
	renewalGrid = 50 * time.Millisecond
	// maxRenewalResults limits the number of probe results that are attached to a lease renewal.
	// The limit keeps a renewal below 4 KiB. Larger batches are sent on the main stream.
	maxRenewalResults = 128
	// maxForwarding is the time after which the next regular direct renewal is due. With one
	// renewal a second, every ninth is direct. The leader demands one in 10 s, and gRPC would ping
	// a connection that is idle for that long.
	maxForwarding = 8500 * time.Millisecond
	// slowResponse marks a slow leader. If a direct response takes longer, a follower's response
	// would often miss followerTimeout.
	slowResponse = followerTimeout / 2
	// avoidTime is the shortest time for which the agent avoids a follower that has failed. A
	// random time of up to the same length is added, so that the agents don't all return at once.
	avoidTime = time.Minute
)

// renewer renews the lease of an open session, directly or through a follower.
// docs/design/decisions/0082 has the reasons.
type renewer struct {
	*connection
	leader agentv1.AgentService_RenewClient
	// term identifies the leader's period of leadership.
	term  string
	every time.Duration

	// acknowledged is the leader's last direct acknowledgement. It is never nil.
	acknowledged atomic.Pointer[acknowledgement]
	// timed is the direct renewal whose round trip is being measured, or nil. roundTrip has the
	// result until a renewal reports it.
	timed     atomic.Pointer[timedRenewal]
	roundTrip atomic.Pointer[durationpb.Duration]
	// Only the sending goroutine uses these fields. direct is the number of the last direct
	// renewal, and directTime is when it was sent.
	// directDue is when the next regular one is due.
	direct                uint64
	directTime, directDue time.Time
}

// acknowledgement has the number of an acknowledged renewal, and the time at which the
// acknowledgement arrived.
type acknowledgement struct {
	number  uint64
	arrived time.Time
}

type timedRenewal struct {
	number uint64
	sent   time.Time
}

// renew starts two goroutines in g. One sends lease renewals with recent probe results, and one
// passes acknowledgements to the lease.
func (o *connection) renew(ctx, streamCtx context.Context, g *errgroup.Group, welcome *agentv1.Welcome) error {
	every := welcome.GetRenewEvery().AsDuration()
	if every <= 0 {
		return errors.New("welcome.renew_every is not positive")
	}
	stream, err := o.client.Renew(streamCtx)
	if err != nil {
		return err
	}
	o.followers.Store(nil)
	r := &renewer{connection: o, leader: stream, term: welcome.GetGrantor(), every: every}
	r.acknowledged.Store(&acknowledgement{})
	g.Go(r.receiveAcknowledgements)
	g.Go(func() error { return r.sendRenewals(ctx) })
	return nil
}

// receiveAcknowledgements handles the leader's direct responses until the stream fails.
func (r *renewer) receiveAcknowledgements() error {
	for {
		m, err := r.leader.Recv()
		if err != nil {
			return err
		}
		r.deps.Lease.Acked(r.number, m.GetNumber(), m.GetTtl().AsDuration())
		r.search.answered(m.GetTtl().AsDuration())
		r.measureRoundTrip(m.GetNumber())
		if spread := m.GetMaxReconnectDelay(); spread != nil {
			r.spread.Store(int64(spread.AsDuration()))
		}
		if r.cfg.RevokedUsers != nil && len(m.GetRevokedUsers()) > 0 {
			r.cfg.RevokedUsers(m.GetRevokedUsers())
		}
		r.followInvitation(m.GetGossipInvitation())
		if r.cfg.Locator != nil && len(m.GetCoordinators()) > 0 {
			r.cfg.Locator.Learn(&musterv1.GetLeaderResponse{Leads: true, Coordinators: m.GetCoordinators()})
		}
		if r.cfg.Locator != nil && m.GetFollowers() != nil {
			r.followers.Store(m.GetFollowers())
		}
		r.acknowledged.Store(&acknowledgement{number: m.GetNumber(), arrived: time.Now()})
	}
}

// measureRoundTrip handles the acknowledgement of a direct renewal. A leader that is unsure of its
// leadership skips acknowledgements, so a later number ends the measurement without a result.
func (r *renewer) measureRoundTrip(acknowledged uint64) {
	timed := r.timed.Load()
	if timed == nil || acknowledged < timed.number {
		return
	}
	if acknowledged == timed.number {
		r.roundTrip.Store(durationpb.New(time.Since(timed.sent)))
	}
	r.timed.Store(nil)
}

// followInvitation joins the gossip through an address from the leader. It does nothing if the
// address is empty.
func (s *Session) followInvitation(address string) {
	if s.cfg.GossipInvited != nil && address != "" {
		s.cfg.GossipInvited(address)
	}
}

// sendRenewals sends a renewal in each interval, and one after new assignments, until ctx ends.
func (r *renewer) sendRenewals(ctx context.Context) error {
	due := time.NewTimer(r.every)
	defer due.Stop()
	// A new pod may be waiting for the acknowledgement. An urgent renewal goes directly, because a
	// follower would delay it.
	urgent := false
	for {
		m := r.renewal()
		pause := r.every - time.Duration(time.Now().UnixNano())%min(renewalGrid, r.every)
		due.Reset(pause)
		if m.GetSynced() {
			r.previous = previous{session: r.number, renewEvery: r.every, renewalDue: time.Now().Add(pause)}
		}
		r.search.expect(r.term, r.renewalTimeout())
		forwarded := !urgent && r.forward(m)
		if !forwarded && r.sendDirectly(m) != nil {
			<-ctx.Done() // wait for the receiving goroutine, which reports why the stream failed
			return ctx.Err()
		}
		select {
		case <-ctx.Done():
			return ctx.Err()
		case <-due.C:
			urgent = false
		case <-r.assigned:
			urgent = true
		}
	}
}

// renewal returns the next renewal. Its time of sending is now.
func (r *renewer) renewal() *agentv1.RenewRequest {
	m := &agentv1.RenewRequest{
		Session: r.number, Synced: r.isSynced(), Longest: durationpb.New(r.deps.Lease.Longest()), Suspect: r.deps.Witness.TakeSuspect(),
		RoundTrip: r.roundTrip.Swap(nil),
	}
	if r.cfg.GossipRun != nil {
		m.GossipRun = r.cfg.GossipRun()
	}
	// A lease renewal also carries the queued probe results, but it must stay small. If there are
	// too many results, the session's main stream sends them instead.
	if r.deps.Results.queued() <= maxRenewalResults {
		m.Results = r.batch(false)
	} else {
		wake.Notify(r.deps.Results.changed)
	}
	m.Number = r.nextRenewal(r.number)
	return m
}

// nextRenewal returns the number for a renewal that is about to be sent, and records its time.
// Direct and forwarded renewals share one counter, so that no acknowledgement counts for a later
// renewal.
func (s *Session) nextRenewal(session int64) uint64 {
	number := s.renewals.Add(1)
	s.deps.Lease.Sent(session, number)
	return number
}

func (r *renewer) sendDirectly(m *agentv1.RenewRequest) error {
	r.direct = m.GetNumber()
	r.directTime = time.Now()
	r.timed.CompareAndSwap(nil, &timedRenewal{number: r.direct, sent: r.directTime})
	// A late batch makes many agents renew directly at once. If that moved their regular renewals,
	// they would stay in step.
	if r.directTime.After(r.directDue) {
		r.directDue = r.directTime.Add(maxForwarding)
	}
	return r.leader.Send(m)
}

// forward sends a renewal through a follower if it may, and reports whether the leader has
// acknowledged the renewal that way.
func (r *renewer) forward(m *agentv1.RenewRequest) bool {
	// The leader has not answered the last direct renewal. Either the session is broken, and the
	// node must not look Ready through a follower.
	// Or the leader is gone, and the follower may know its successor. A leader that has answered an
	// earlier renewal since then is only slow.
	if last := r.acknowledged.Load(); last.number < r.direct {
		leaderIsSilent := !last.arrived.After(r.directTime)
		if leaderIsSilent && r.follower != nil {
			r.follower.resume(m.GetNumber())
		}
		return false
	}
	if !m.GetSynced() || time.Now().After(r.directDue) {
		return false
	}
	afterDirect := m.GetNumber() == r.direct+1
	if afterDirect && !r.chooseFollower() {
		return false
	}
	// The follower's response would be late, and the agent would repeat the renewal. An overloaded
	// leader must not get each one twice.
	if r.leaderIsSlow() {
		return false
	}
	ttl := r.follower.renew(m)
	if ttl == 0 {
		return false
	}
	r.search.answered(ttl)
	return true
}

// leaderIsSlow reports whether the response to the last direct renewal was slow. That response must
// have arrived.
func (r *renewer) leaderIsSlow() bool {
	return r.acknowledged.Load().arrived.Sub(r.directTime) > slowResponse
}

// chooseFollower makes sure that r.follower is the best follower, and reports whether there is one
// that works. If not, it keeps the stream to the last follower. That one may have failed only
// because the leader did, and can then still bridge the takeover.
func (r *renewer) chooseFollower() bool {
	followers := r.followers.Load().GetAddresses()
	if len(followers) == 0 {
		r.closeFollower()
		return false
	}
	r.updateAvoided()
	address, conn := r.bestFollower(followers)
	if conn == nil {
		return false
	}
	if f := r.follower; f != nil && f.address == address && !f.retired {
		return true
	}
	r.closeFollower()
	r.follower = r.openFollower(address, conn, r.number)
	return r.follower != nil
}

// updateAvoided adds the current follower to r.avoided if it has failed, and removes the addresses
// whose time is up.
func (r *renewer) updateAvoided() {
	// A slow leader makes every follower late. The agents must return to their followers as soon as
	// it has caught up.
	if r.follower != nil && r.leaderIsSlow() {
		r.follower.misses = 0
	}
	maps.DeleteFunc(r.avoided, func(_ string, until time.Time) bool { return time.Now().After(until) })
	if f := r.follower; f != nil && f.failed() && !f.retired {
		f.retired = true
		r.avoided[f.address] = time.Now().Add(avoidTime + rand.N(avoidTime))
	}
}

// bestFollower returns the address with the highest hash among those that have a connection and are
// not avoided. Each agent has its own seed. So the agents spread evenly, and only those of a failed
// follower move. The connection is nil if there is no such address.
func (s *Session) bestFollower(addresses []string) (best string, conn locator.Conn) {
	var highest uint64
	for _, address := range addresses {
		_, avoided := s.avoided[address]
		hash := maphash.String(s.seed, address)
		if avoided || hash < highest {
			continue
		}
		if spare := s.cfg.Locator.SpareTo(address); spare != nil {
			best = address
			conn = spare
			highest = hash
		}
	}
	return best, conn
}
