package dispatch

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
	// maxTurns limits the concurrent full syncs of resumed agents, so that renewals and Raft's messages wait behind only a few of them.
	// Urgent agents have as many turns again.
	maxTurns = 16
	// crowdRate is the number of resumptions per second above which ordinary turns pause. Leases have a deadline, and syncs have none.
	crowdRate = 100
	// maxTurnPause limits that pause for each agent.
	maxTurnPause = 10 * time.Second
)

// turns decides when an agent that has resumed its lease may open a new session. It is safe for concurrent use.
type turns struct {
	ordinary, urgent slots
	arrivals         *rate.Limiter
	// awaited has the names of the nodes that must start or stop a pod.
	awaited sync.Map
	// indexed is true once Dispatch.Run has built the indexes that a full sync needs.
	indexed atomic.Bool
}

func newTurns() *turns {
	return &turns{ordinary: make(slots, maxTurns), urgent: make(slots, maxTurns), arrivals: rate.NewLimiter(crowdRate, crowdRate)}
}

// take returns a function that ends the node's turn, or nil if the node must wait.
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

// reconnectSpread returns the time over which agents must spread their return to a leader.
func reconnectSpread(v *store.View) time.Duration {
	return time.Duration(v.Len(store.NodeInfo)) * locator.SpreadPerNode
}

// ResumeLease implements AgentService. It works before Run has built the indexes, and writes nothing.
func (d *Dispatch) ResumeLease(stream agentv1.AgentService_ResumeLeaseServer) error {
	first, err := receiveHello(d, stream)
	if err != nil {
		return err
	}
	hello := leaseHello(first.GetHello())
	d.turns.arrivals.Allow()
	arrived := time.Now()
	ack, err := d.deps.Leases.Resume(hello)
	if !errors.Is(err, lease.ErrSealed) { // a refused caller must not disconnect the session's owner
		defer d.deps.Leases.Closed(hello.Node, hello.Session)
	}
	for req := first; !errors.Is(err, lease.ErrSealed); ack, err = d.deps.Leases.Resume(hello) {
		resp := &agentv1.ResumeLeaseResponse{}
		if err == nil {
			resp.Ttl = durationpb.New(ack.TTL)
			if end := d.turns.take(d.deps.Cache.View(), hello.Node, req.GetUrgent(), time.Since(arrived)); end != nil {
				defer end()
				resp.Turn = true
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
	}
	return fmt.Errorf("resume session %d of node %s: %w", hello.Session, hello.Node, err)
}
