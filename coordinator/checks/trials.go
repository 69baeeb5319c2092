package checks

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// MaxTrialTargets limits the targets of a trial (a single run of a check on a user's request).
	// The limit applies only if the trial traces network paths, or if its check is not stored.
	MaxTrialTargets = 20
	// maxTrialAttempts limits the attempts that nodes may be working on for trials, also for calls
	// that have ended.
	maxTrialAttempts = 1000
	// trialTraceWait is how long a trial waits for the traced network paths after the probe
	// attempts have ended. It is the agent's limit for one trace. Try adds a second for each
	// target, because a node starts only one trace a second.
	trialTraceWait = time.Minute
)

// Errors of Try.
var (
	// ErrTooManyTrials means that this call of Try and the unfinished attempts of other calls
	// together would exceed maxTrialAttempts.
	ErrTooManyTrials = errors.New("too many checks are being tried at a time")
	// ErrCannotTry means that no node may probe the check, or that this one call would need more
	// than maxTrialAttempts.
	ErrCannotTry = errors.New("cannot probe")
)

// TryOptions are the options of Try.
type TryOptions struct {
	// AllNodes is true to probe from every node that may probe the check, and not only from the
	// usual ones. Trace is true to add the traced network path to each result.
	AllNodes, Trace bool
}

// trial is one node's part of a call of Try, for one target. Checks.mu guards its result.
type trial struct {
	check.Result
	// handle identifies the request to the node and its response. It is 0 if the node is not
	// connected, or can't probe the check.
	handle uint64
	// traces is true if the node was asked to trace its network path to the target.
	traces bool
	// attemptDeadline and pathDeadline are the times after which the node's attempt and its path
	// are no longer expected.
	attemptDeadline, pathDeadline time.Time
	// woken is notified for each accepted report.
	woken chan struct{}
}

func (t *trial) awaitsAttempt() bool { return t.handle != 0 && t.Attempt == nil }

func (t *trial) awaitsPath() bool { return t.traces && t.Attempt != nil && t.Path == nil }

// isOver reports whether the node has finished its work for the trial, or has missed the deadline
// for it.
func (t *trial) isOver(now time.Time) bool {
	switch {
	case t.awaitsAttempt():
		return !now.Before(t.attemptDeadline)
	case t.awaitsPath():
		return !now.Before(t.pathDeadline)
	}
	return true
}

// trialWaits returns how long a trial waits for its attempts, and how long it then waits for its
// paths.
func trialWaits(chk *check.Check) (attempts, paths time.Duration) {
	return chk.Spec.Probe.Timeout + check.TrialMargin, trialTraceWait + time.Duration(len(chk.Spec.Targets))*time.Second
}

// accept records a node's report. It keeps only the first probe attempt, and the first network path
// if a trace was requested.
func (t *trial) accept(report check.VoteReport) {
	if t.Attempt == nil {
		t.Attempt = report.Attempt
	}
	if t.traces && t.Path == nil {
		t.Path = report.Path
	}
	wake.Notify(t.woken)
}

// Try makes one attempt at each target of a valid check, from each node that would probe it. It
// changes no vote and stores nothing.
// A node that does not respond in time gets an errored attempt, and a missing path gets a message.
//
// Try returns early if ctx ends. The nodes go on with their attempts and traces, so these still
// count against maxTrialAttempts.
func (c *Checks) Try(ctx context.Context, chk *check.Check, options TryOptions) (results []check.Result, err error) {
	start := time.Now()
	var trials []*trial
	c.Do(func(table *verdict.Table, _ time.Time) { trials, err = c.startTrials(table, chk, options) })
	attemptWait, pathWait := trialWaits(chk)
	c.awaitTrials(ctx, trials, attemptWait, (*trial).awaitsAttempt)
	c.awaitTrials(ctx, trials, pathWait, (*trial).awaitsPath)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.forgetFinishedTrials()
	for _, t := range trials {
		result := t.Result
		if options.Trace && result.Path == nil {
			result.Path = &check.Path{Time: start, Message: "the node has sent no path in time"}
			if t.handle != 0 && !t.traces {
				result.Path.Message = check.NoTrace
			}
		}
		if result.Attempt == nil {
			result.Attempt = &check.Attempt{Time: start, Outcome: spec.OutcomeErrored, Message: fmt.Sprintf("node %s does not respond", t.Node)}
		}
		results = append(results, result)
	}
	return results, err
}

// forgetFinishedTrials frees the share of maxTrialAttempts that no node uses any more. The caller
// must hold the lock.
func (c *Checks) forgetFinishedTrials() {
	now := time.Now()
	maps.DeleteFunc(c.trials, func(_ uint64, t *trial) bool { return t.isOver(now) })
}

// startTrials queues the requests for the nodes. It returns the trials in the order of the targets,
// and then of the nodes' names.
func (c *Checks) startTrials(table *verdict.Table, chk *check.Check, options TryOptions) (trials []*trial, err error) {
	nodes, whyNone := table.TrialNodes(chk, options.AllNodes)
	attempts := 0
	for _, names := range nodes {
		attempts += len(names)
	}
	c.forgetFinishedTrials()
	switch {
	case attempts == 0:
		return nil, fmt.Errorf("%w %s: %s", ErrCannotTry, chk.Spec.Targets[0], whyNone)
	case attempts > maxTrialAttempts:
		return nil, fmt.Errorf("%w all targets at once: %d attempts, at most %d", ErrCannotTry, attempts, maxTrialAttempts)
	case attempts+len(c.trials) > maxTrialAttempts:
		return nil, ErrTooManyTrials
	}
	traces := func(node string) bool {
		info, ok := c.synced[store.NodeInfo].NodeInfo(node)
		return options.Trace && ok && info.CheckTrace
	}
	attemptWait, pathWait := trialWaits(chk)
	deadline := time.Now().Add(attemptWait)
	targets := map[*stream][]verdict.AssignedTarget{}
	for _, url := range chk.Spec.Targets {
		for _, node := range slices.Sorted(slices.Values(nodes[url])) {
			t := &trial{Result: check.Result{Target: url, Node: node}, woken: make(chan struct{}, 1)}
			trials = append(trials, t)
			if obstacle := table.Obstacle(chk, node); obstacle != "" {
				t.Attempt = &check.Attempt{Time: time.Now(), Outcome: spec.OutcomeErrored, Message: obstacle}
			} else if stream := c.streams[node]; stream != nil {
				c.lastTrial++
				t.handle, t.traces = c.lastTrial, traces(node)
				t.attemptDeadline, t.pathDeadline = deadline, deadline.Add(pathWait)
				c.trials[t.handle] = t
				targets[stream] = append(targets[stream], verdict.AssignedTarget{Handle: t.handle, URL: url})
			}
		}
	}
	for stream := range targets {
		// The agent may have stopped reading its stream, so drop the oldest requests beyond the
		// limit.
		dropped := max(0, len(stream.trials)-maxTrialAttempts)
		stream.trials = append(stream.trials[dropped:], &agentv1.Trial{Check: c.assignment(chk, targets[stream]), Trace: traces(stream.node)})
		wake.Notify(stream.woken)
	}
	return trials, nil
}

// awaitTrials returns when no trial is pending, or after the timeout. It calls pending with the
// lock held.
func (c *Checks) awaitTrials(ctx context.Context, trials []*trial, timeout time.Duration, pending func(*trial) bool) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, t := range trials {
		for pending(t) && ctx.Err() == nil {
			c.mu.Unlock()
			wake.Wait(ctx, t.woken)
			c.mu.Lock()
		}
	}
}
