package agentapi

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/locator"
)

const (
	// maxTurns limits how many reconnecting agents do a full sync at the same time. The permission
	// for such a sync is called a turn. With this limit, lease renewals and Raft messages wait
	// behind only a few syncs. Urgent agents (see turns.take) have a second pool of the same size.
	maxTurns = 16
	// crowdRate is a rate of agents per second that return after a leader change and renew their
	// leases. Above this rate, only urgent agents may start a full sync. The renewals come first,
	// because a late renewal lets a lease expire, while a sync can wait.
	crowdRate = 100
	// maxTurnPause limits how long an agent's full sync is delayed because agents return faster
	// than crowdRate.
	maxTurnPause = 10 * time.Second
)

// turns limits the concurrent full syncs after a leader change. An agent first resumes its lease,
// which is cheap. It then waits for a turn, which is the permission to open a new session and do a
// full sync. turns is safe for concurrent use.
type turns struct {
	ordinary, urgent slots
	arrivals         *rate.Limiter
	// awaited contains the names of the nodes that must start or stop a pod. Their agents count as
	// urgent.
	awaited sync.Map
	// indexed is true once Dispatch.Run has built the indexes that a full sync needs.
	indexed atomic.Bool
}

func newTurns() *turns {
	return &turns{ordinary: make(slots, maxTurns), urgent: make(slots, maxTurns), arrivals: rate.NewLimiter(crowdRate, crowdRate)}
}

// take tries to give the node a turn, which is the permission to do a full sync. It returns a
// function that ends the turn, or nil if the node must wait. In a small cluster, every node gets a
// turn at once. waited is how long the agent has already waited.
func (t *turns) take(v *store.View, node string, urgent bool, waited time.Duration) (end func()) {
	if v.Len(store.NodeLeases) < locator.LargeFleet {
		return func() {}
	}
	if !t.indexed.Load() {
		return nil
	}
	if _, awaited := t.awaited.Load(node); awaited || urgent {
		if end := t.urgent.tryAcquire(openSlotTimeout); end != nil {
			return end
		}
	}
	if crowded := t.arrivals.Tokens() < crowdRate/2; crowded && waited < maxTurnPause {
		return nil
	}
	return t.ordinary.tryAcquire(openSlotTimeout)
}

// reconnectSpread returns the period over which agents must spread their reconnections after they
// lose the leader. It grows with the number of nodes.
func reconnectSpread(v *store.View) time.Duration {
	return time.Duration(v.Len(store.NodeInfo)) * locator.SpreadPerNode
}

// ResumeLease implements AgentService. It renews the lease of the agent's previous session once for
// each request, until the agent gets a turn to open a new session. The renewals write nothing to
// the store, and work before Run has built the indexes. While the agent waits, ResumeLease also
// accepts its probe verdicts.
func (d *Dispatch) ResumeLease(stream agentv1.AgentService_ResumeLeaseServer) error {
	first, err := receiveHello(d, stream)
	if err != nil {
		return err
	}
	hello := leaseHello(first.GetHello())
	d.turns.arrivals.Allow()
	arrived := time.Now()
	ack, err := d.deps.Leases.Resume(hello)
	if errors.Is(err, lease.ErrSealed) {
		// The lease can't be renewed for this session. Return without calling Leases.Closed,
		// because the session may belong to another agent that is still connected.
		return resumeError(hello, err)
	}
	defer d.deps.Leases.Closed(hello.Node, hello.Session)
	waiting := &waitingAgent{node: hello.Node}
	defer d.endWait(waiting)
	req := first
	for {
		// err is lease.ErrUncertain if this coordinator may no longer be the leader. The response
		// then has no TTL, so it does not extend the lease.
		resp := &agentv1.ResumeLeaseResponse{}
		if err == nil {
			resp.Ttl = durationpb.New(ack.TTL)
			if end := d.turns.take(d.deps.Cache.View(), hello.Node, req.GetUrgent(), time.Since(arrived)); end != nil {
				defer end()
				resp.Turn = true
			} else {
				resp.Verdicts = d.acceptVerdicts(waiting, req.GetVerdicts())
			}
		}
		if err := stream.Send(resp); err != nil {
			return err
		}
		req, err = stream.Recv()
		if err != nil || resp.GetTurn() || stream.Context().Err() != nil {
			return stream.Context().Err()
		}
		if _, err := d.deps.Authority.Caller(stream.Context()); err != nil { // the node may have been deleted while it waited
			return err
		}
		ack, err = d.deps.Leases.Resume(hello)
		if errors.Is(err, lease.ErrSealed) {
			return resumeError(hello, err)
		}
	}
}

func resumeError(hello lease.Hello, err error) error {
	return fmt.Errorf("resume session %d of node %s: %w", hello.Session, hello.Node, err)
}
