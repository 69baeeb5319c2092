package session

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// followerTimeout is how long the agent waits for an acknowledgement through a follower, before
	// it renews directly. The direct renewal must still arrive before the leader counts the node as
	// late, which is 0.6 s after the renewal was due.
	followerTimeout = 300 * time.Millisecond
	// maxUnanswered limits the renewals that wait at a follower. So a follower that hangs can't
	// fill the stream, and block the sender.
	maxUnanswered = 2
)

// follower is a stream to a coordinator that passes the renewals of one session on to the leader.
// The stream outlives the session's connection, so that the agent can keep its lease during a
// takeover. Only one goroutine at a time may send.
type follower struct {
	address string
	stream  agentv1.FollowerService_ForwardRenewalsClient
	// hello is sent with the first renewal, and is nil afterwards.
	hello *agentv1.Hello
	// ctx ends when the stream breaks or is closed.
	ctx     context.Context
	cancel  context.CancelFunc
	working sync.WaitGroup
	// responses has the latest response that has not been read.
	responses  chan *agentv1.ForwardRenewalsResponse
	unanswered atomic.Int32
	// misses counts the calls of renew that have failed in a row.
	misses int
	// retired is true once the follower has failed, and its address is in Session.avoided.
	retired bool
	// bridging is true once Session.bridge has taken the stream over.
	bridging bool
}

// openFollower opens a stream for the renewals of a session, or returns nil. The stream passes each
// acknowledgement to the lease, also a late one. The caller must close the result.
func (s *Session) openFollower(address string, conn locator.Conn, session int64) *follower {
	f := &follower{address: address, hello: s.hello(session), responses: make(chan *agentv1.ForwardRenewalsResponse, 1)}
	f.ctx, f.cancel = context.WithCancel(context.Background())
	// If the connection has just broken, gRPC dials it again. The next renewal must not wait for
	// that.
	watchdog := time.AfterFunc(followerTimeout/3, f.cancel)
	stream, err := agentv1.NewFollowerServiceClient(conn).ForwardRenewals(f.ctx)
	watchdog.Stop()
	if err != nil {
		f.cancel()
		return nil
	}
	f.stream = stream
	f.working.Go(func() {
		defer f.cancel()
		for {
			resp, err := stream.Recv()
			if err != nil {
				return
			}
			if resp.GetTtl() != nil {
				s.deps.Lease.Acked(session, resp.GetNumber(), resp.GetTtl().AsDuration())
			}
			s.followInvitation(resp.GetGossipInvitation())
			f.unanswered.Add(-1)
			wake.Clear(f.responses)
			f.responses <- resp
		}
	})
	return f
}

// send passes a renewal to the follower without waiting, and reports whether it did.
func (f *follower) send(renewal *agentv1.RenewRequest, resume bool) bool {
	if f.unanswered.Load() >= maxUnanswered {
		return false
	}
	f.unanswered.Add(1)
	req := &agentv1.ForwardRenewalsRequest{Hello: f.hello, Renewal: renewal, Resume: resume}
	f.hello = nil
	return f.stream.Send(req) == nil
}

// renew sends a renewal, and waits up to followerTimeout for its acknowledgement. It returns the
// lease's TTL, or 0 if none has come.
func (f *follower) renew(renewal *agentv1.RenewRequest) time.Duration {
	var ttl time.Duration
	if f.send(renewal, false) {
		ttl = f.awaitResponse(renewal.GetNumber()).GetTtl().AsDuration()
	}
	if ttl > 0 {
		f.misses = 0
	} else {
		f.misses++
	}
	return ttl
}

// awaitResponse returns the response to the renewal with the given number, or nil if it does not
// come in time.
func (f *follower) awaitResponse(number uint64) *agentv1.ForwardRenewalsResponse {
	timeout := time.NewTimer(followerTimeout)
	defer timeout.Stop()
	for {
		select {
		case <-f.ctx.Done():
			return nil
		case <-timeout.C:
			return nil
		case resp := <-f.responses:
			if resp.GetNumber() == number {
				return resp
			}
		}
	}
}

// resume asks a new leader, if there is one, to resume the lease. It does not wait for the
// response.
func (f *follower) resume(number uint64) { f.send(&agentv1.RenewRequest{Number: number}, true) }

// waitWhileAcknowledged waits for the given time, but only while a leader acknowledges each renewal
// of Session.bridge. It returns at once if no response has come yet.
func (f *follower) waitWhileAcknowledged(ctx context.Context, length, renewEvery time.Duration) {
	hasResponded := len(f.responses) > 0
	if !hasResponded {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, length)
	defer cancel()
	for {
		select {
		case <-ctx.Done():
			return
		case <-f.ctx.Done():
			return
		case <-time.After(renewEvery + followerTimeout):
			return
		case resp := <-f.responses:
			if resp.GetTtl() == nil {
				return
			}
		}
	}
}

// failed reports whether the agent should look for another follower. One miss is not enough,
// because the leader may have caused it.
func (f *follower) failed() bool { return f.ctx.Err() != nil || f.misses >= 2 }

// closeFollower ends the stream to the follower, if there is one, and waits for its goroutines.
func (s *Session) closeFollower() {
	if s.follower != nil {
		s.follower.cancel()
		s.follower.working.Wait()
		s.follower = nil
	}
}

// bridge starts to renew the lease of the previous session through its follower. A new leader then
// gets all leases back in a few batches, long before each agent has found it. The renewals pause
// while a leader answers directly, and end with closeFollower.
func (s *Session) bridge() {
	f := s.follower
	previous := s.previous
	if f == nil || f.bridging || previous.session == 0 {
		return
	}
	f.bridging = true
	wake.Clear(f.responses)
	s.resumedDirectly.Store(false)
	f.working.Go(func() {
		// Keep the rhythm of the session, so that the renewals of all agents stay spread over the
		// interval.
		pause := time.Until(previous.renewalDue)
		for {
			if !wake.Sleep(f.ctx, pause) {
				return
			}
			pause = previous.renewEvery
			if !s.resumedDirectly.Swap(false) {
				f.resume(s.nextRenewal(previous.session))
			}
		}
	})
}
