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

// previous describes the last session that finished its full sync (the first exchange of all pods
// and statuses).
// Until a new session opens, the agent can keep renewing the lease of that old session. These
// renewals keep the pods running that would be killed when the lease expires.
type previous struct {
	session    int64
	renewEvery time.Duration
	// renewalDue is when the session would have sent its next renewal.
	renewalDue time.Time
	// fenced is true if the agent ended the session itself, in order to restart a pod whose lease
	// had expired.
	// Such a pod can restart only in a new session.
	fenced bool
}

// resume keeps the node's lease valid while the agent waits for permission to open a new session.
//
// Each new session begins with a full sync of all pods. A new leader can't serve the full syncs of
// all agents at once, so the agents take turns. Until its turn, the agent renews the lease of its
// previous session. resume returns nil when the turn has come, and the turn lasts until ctx ends.
// It also returns nil if there is no previous session, or if the coordinator refuses to resume it.
//
// resume fails if the coordinator is gone or too slow. The next call then resumes the same session.
func (s *Session) resume(ctx context.Context, client agentv1.AgentServiceClient, search *leaderSearch) error {
	if s.previous.session == 0 {
		return nil
	}
	err := s.awaitTurn(ctx, client, search)
	if code := status.Code(err); leaderGone(err) || code == codes.Canceled || code == codes.DeadlineExceeded {
		return err
	}
	s.previous = previous{}
	return nil
}

// awaitTurn renews the lease of the previous session until the leader gives the agent its turn. It
// sends each renewal only after the response to the last one, so a slow leader gets fewer renewals.
// The renewals also carry the probe verdicts (see waitingReport).
func (s *Session) awaitTurn(ctx context.Context, client agentv1.AgentServiceClient, search *leaderSearch) error {
	stream, err := client.ResumeLease(ctx)
	if err != nil {
		return err
	}
	p := &s.previous
	hello := s.hello(p.session)
	// The leader lets only a few agents at a time open a session, and grants such a turn only in
	// the response to a renewal. If all agents renewed at the same moments, the leader could not
	// grant any turn between those moments. So each agent renews at its own random offset within
	// the renewal interval.
	offset := rand.N(time.Hour).Truncate(renewalGrid)
	verdicts := &waitingReport{results: s.deps.Results, probes: s.deps.Probes, epochs: s.received.epochs}
	for {
		number := s.nextRenewal(p.session)
		search.expect("", s.responseTimeout())
		urgent := p.fenced || len(s.deps.Pods.Reopen()) > 0 || s.deps.Results.needsSession()
		// Ignore an error from Send. If the stream is broken, Recv below returns the cause.
		_ = stream.Send(&agentv1.ResumeLeaseRequest{Hello: hello, Urgent: urgent, Verdicts: verdicts.next()})
		hello = nil
		resp, err := stream.Recv()
		verdicts.answered(resp.GetVerdicts())
		if err != nil {
			return err
		}
		if ttl := resp.GetTtl().AsDuration(); ttl > 0 {
			s.deps.Lease.Acked(p.session, number, ttl)
			s.resumedDirectly.Store(true)
			search.answered(ttl)
		}
		if resp.GetTurn() {
			s.deps.Log.Info("lease resumed", "session", p.session)
			return nil
		}
		// Wait for the next renewal. If ctx ends during the wait, the next Recv fails and ends the
		// loop.
		wake.SleepToPhase(ctx, p.renewEvery, offset)
	}
}
