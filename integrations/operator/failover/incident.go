package failover

import (
	"context"
	"errors"
	"time"

	"github.com/musterhq/muster/integrations/kubeclient/core"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// minInterval is the time between the starts of two rounds. A change of the votes starts a
	// round at once. The other rounds are for the Node and its Lease, because the operator has no
	// right to watch those.
	minInterval = time.Second
	// After urgentTime, the interval is at least sharedInterval for each incident. That limits the
	// load from Nodes that stay down.
	urgentTime, sharedInterval = time.Minute, 100 * time.Millisecond
	// After recentTime, the interval is at least slowInterval.
	recentTime, slowInterval = 10 * time.Minute, 5 * time.Second
)

// incident is the work for one Node, from the first failure until the Node is healthy or gone. Only
// its own goroutine uses it.
type incident struct {
	*controller
	name  string
	woken chan struct{}

	// node is the last known state of the Node.
	node   core.Node
	lease  plan.Lease
	failed failures
	notes  notes
	// wasReached is true if an outpost reached the machine in the last round.
	wasReached bool
	// reachedUntil is the start of the latest round that began with wasReached set. See
	// plan.Facts.ReachedUntil.
	reachedUntil time.Time
}

func newIncident(c *controller, name string) *incident {
	return &incident{controller: c, name: name, woken: make(chan struct{}, 1), notes: notes{said: map[string]bool{}}}
}

// run makes rounds until the incident is over or ctx ends.
func (i *incident) run(ctx context.Context) {
	began := time.Now()
	for {
		select {
		case i.rounds <- struct{}{}:
		case <-ctx.Done():
			return
		}
		start := time.Now()
		isOver, err := i.round(ctx)
		if i.failed.record(err) && ctx.Err() == nil {
			i.noteFailure(ctx, err)
		}
		i.annotateOutpost(ctx)
		<-i.rounds

		i.mu.Lock()
		// A notification during the round may be about votes that the round has not seen.
		isOver = isOver && len(i.woken) == 0
		if isOver {
			delete(i.incidents, i.name)
		}
		incidents := len(i.incidents)
		i.mu.Unlock()
		if isOver {
			return
		}
		wake.WaitAtMost(ctx, i.woken, roundInterval(time.Since(began), incidents)-time.Since(start))
	}
}

// roundInterval returns the interval for an incident of some age, if the given number of incidents
// run.
func roundInterval(age time.Duration, incidents int) time.Duration {
	shared := time.Duration(incidents) * sharedInterval
	switch {
	case age < urgentTime:
		return minInterval
	case age < recentTime:
		return max(minInterval, shared)
	}
	return max(slowInterval, shared)
}

// round decides once, and makes the writes. isOver is true if the Node is gone, or neither fails
// nor has the taint.
func (i *incident) round(ctx context.Context) (isOver bool, err error) {
	if i.wasReached {
		i.reachedUntil = time.Now()
	}
	facts, err := i.collect(ctx, plan.NotAsked)
	if facts != nil && plan.Decide(*facts).Refusal.Cause == plan.OutpostNotAsked {
		// The question takes a second, so all other facts are read again.
		response, askErr := i.askOutpost(ctx, facts)
		facts, err = i.collect(ctx, response)
		err = errors.Join(err, askErr)
	}
	if facts == nil {
		return err == nil, err
	}
	i.wasReached = facts.IsReached()
	decision := plan.Decide(*facts)
	if i.Mode == plan.Report {
		i.report(ctx, facts, decision)
	} else {
		err = errors.Join(err, i.apply(ctx, facts, decision.Writes))
	}
	i.noteRefusal(ctx, facts, decision.Refusal)
	isHealthy := facts.Targets != nil && !facts.IsFailing() && facts.Node.FindTaint(plan.TaintKey) == nil
	return isHealthy, err
}
