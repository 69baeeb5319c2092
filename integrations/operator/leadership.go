package operator

import (
	"context"
	"slices"
	"sync"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/operator/failover"
	"github.com/musterhq/muster/internal/apicall"
	"github.com/musterhq/muster/internal/apicall/object"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// leaderInterval is the pause between two requests for the leader, and leaderTimeout limits
	// each. Both are short, because the dead Node may have had the leader.
	leaderInterval, leaderTimeout = 500 * time.Millisecond, time.Second
	// leaderlessAfter is how long those requests may fail before a follower's operator runs
	// failover too. An election is shorter.
	leaderlessAfter = 10 * time.Second
	// reconnectAfter is how long they may fail during failover before the client config is read
	// again.
	reconnectAfter = time.Minute
)

// runFailover runs package failover unless another coordinator leads, until ctx ends.
func (op *operator) runFailover(ctx context.Context) {
	var repeats telemetry.Repeats
	for {
		err := op.followLeadership(ctx)
		if err != nil && ctx.Err() == nil && repeats.Due(err.Error()) {
			op.Log.Warn("failover has no connection to muster: trying again", "err", err)
		}
		if !wake.Sleep(ctx, retryPause) {
			return
		}
	}
}

// followLeadership is runFailover for one connection.
func (op *operator) followLeadership(ctx context.Context) error {
	target, err := op.Cluster()
	if err != nil {
		return err
	}
	// The cluster's DNS server may have been on the dead Node.
	names := apicall.KeepNames(&target, op.Log)
	defer names.Close()
	c, err := object.Dial(target)
	if err != nil {
		return err
	}
	defer c.Close()
	for {
		// This wait fails if no leader answers. Each operator then runs failover too, so the error
		// is ignored. It has no votes, but can remove the taint from a Node that is back.
		_ = op.awaitRole(ctx, c, leader, leaderlessAfter)
		if ctx.Err() != nil {
			return ctx.Err()
		}
		term, endTerm := context.WithCancel(ctx)
		var running sync.WaitGroup
		running.Go(func() { failover.Run(term, op.failoverConfig(c)) })
		err := op.awaitRole(ctx, c, follower, reconnectAfter)
		endTerm()
		running.Wait()
		if err != nil {
			return err
		}
	}
}

// role says whether op.Coordinator leads.
type role bool

const leader, follower role = true, false

// awaitRole returns nil when op.Coordinator has a role. It fails if no leader answers for the given
// time, or when ctx ends.
func (op *operator) awaitRole(ctx context.Context, c *object.Client, want role, maxSilence time.Duration) error {
	answered := time.Now()
	for {
		callCtx, cancel := context.WithTimeout(ctx, leaderTimeout)
		list, err := c.Coordinators.ListCoordinators(callCtx, &musterv1.ListCoordinatorsRequest{})
		cancel()
		switch {
		case err == nil && role(slices.ContainsFunc(list.GetCoordinators(), op.leads)) == want:
			return nil
		case err == nil:
			answered = time.Now()
		case time.Since(answered) > maxSilence:
			return err
		}
		if !wake.Sleep(ctx, leaderInterval) {
			return ctx.Err()
		}
	}
}

func (op *operator) failoverConfig(c *object.Client) failover.Config {
	return failover.Config{Mode: op.Mode, Name: op.Name, Kube: op.Kube, Muster: c.Client, Log: op.Log}
}
