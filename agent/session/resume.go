package session

import (
	"context"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/wake"
)

// previous is a session that has finished its full sync, so its renewals still extend the deadlines of pods.
type previous struct {
	session int64
	// renewals is the number of its last renewal.
	renewals   uint64
	renewEvery time.Duration
	// fenced means that the session has ended because a pod needs a new one.
	fenced bool
}

// resume renews the lease of the previous session until the agent may open a new one. That is at its turn, which lasts until ctx ends,
// or at once if the coordinator refuses. resume fails if the coordinator is gone or too slow. The next call then resumes the same session.
func (s *Session) resume(ctx context.Context, client agentv1.AgentServiceClient, watch *lookout) error {
	if s.previous.session == 0 {
		return nil
	}
	err := s.awaitTurn(ctx, client, watch)
	if code := status.Code(err); leaderGone(err) || code == codes.Canceled || code == codes.DeadlineExceeded {
		return err
	}
	s.previous = previous{}
	return nil
}

// awaitTurn sends a renewal only after the response to the last one, so a slow leader gets fewer of them.
func (s *Session) awaitTurn(ctx context.Context, client agentv1.AgentServiceClient, watch *lookout) error {
	stream, err := client.ResumeLease(ctx)
	if err != nil {
		return err
	}
	p := &s.previous
	hello := s.hello(p.session)
	// Each agent keeps a random place in the interval. Agents that got their responses together would otherwise stay together, and most
	// turns would go unused.
	offset := rand.N(time.Hour).Truncate(renewalGrid)
	for {
		p.renewals++
		s.deps.Lease.Sent(p.session, p.renewals)
		watch.expect("", s.patience())
		urgent := p.fenced || len(s.deps.Pods.Reopen()) > 0 || s.deps.Results.hasVerdicts()
		_ = stream.Send(&agentv1.ResumeLeaseRequest{Hello: hello, Urgent: urgent}) // Recv returns the cause
		hello = nil
		resp, err := stream.Recv()
		if err != nil {
			return err
		}
		if ttl := resp.GetTtl().AsDuration(); ttl > 0 {
			s.deps.Lease.Acked(p.session, p.renewals, ttl)
			watch.answered(ttl)
		}
		if resp.GetTurn() {
			s.deps.Log.Info("lease resumed", "session", p.session)
			return nil
		}
		wake.SleepToPhase(ctx, p.renewEvery, offset) // if ctx ends, Recv fails
	}
}
