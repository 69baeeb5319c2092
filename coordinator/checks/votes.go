package checks

import (
	"context"
	"errors"
	"io"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

// maxSecretBytes limits the total size of the Secret values that a node gets with one check. A
// value that does not fit is not sent, as if it did not exist.
const maxSecretBytes = 1 << 20

var (
	errStopping = status.Error(codes.Unavailable, "the coordinator is stopping")
	errReplaced = status.Error(codes.Aborted, "a newer stream of this node has opened")
)

// stream is the state of one agent's Vote call. The fields checks, triggers and trials have the
// work that is not sent yet, and Checks.mu guards them. The field checks has only the names of the
// changed checks. Their content is read when it is sent, so a slow agent gets only the latest
// state.
type stream struct {
	node   string
	opened time.Time // in steady time
	ctx    context.Context
	cancel context.CancelCauseFunc
	woken  chan struct{}

	checks   map[string]spec.ObjectName // by UID
	triggers map[uint64]bool
	trials   []*agentv1.Trial
}

// Vote implements VoterService.
func (c *Checks) Vote(call agentv1.VoterService_VoteServer) error {
	caller, err := c.deps.Caller(call.Context())
	if err != nil {
		return err
	}
	if caller.Role == identity.RoleOutpost {
		if err := c.registerOutpost(call, caller.Name); err != nil {
			return err
		}
	}
	stream := &stream{
		node: caller.Name, opened: c.deps.Clock.Read().Steady(), woken: make(chan struct{}, 1),
		checks: map[string]spec.ObjectName{}, triggers: map[uint64]bool{},
	}
	stream.ctx, stream.cancel = context.WithCancelCause(call.Context())
	defer stream.cancel(nil)
	c.addStream(stream)
	defer c.removeStream(stream)
	go func() { stream.cancel(c.receive(call, stream, caller.Role)) }()
	c.keepSending(call, stream)
	if err := context.Cause(stream.ctx); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// addStream registers the stream of a node, and ends the previous one.
func (c *Checks) addStream(stream *stream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if previous := c.streams[stream.node]; previous != nil {
		previous.cancel(errReplaced)
	}
	c.streams[stream.node] = stream
	c.staleNodes[stream.node] = true
	wake.Notify(c.woken)
}

// removeStream forgets a stream, unless a newer stream of its node has replaced it.
func (c *Checks) removeStream(stream *stream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.streams[stream.node] == stream {
		delete(c.streams, stream.node)
		if _, isOutpost := c.outposts[stream.node]; isOutpost {
			c.outposts[stream.node] = c.deps.Clock.Read().Steady()
		}
		c.staleNodes[stream.node] = true
		wake.Notify(c.woken)
	}
}

// keepSending first sends all checks of the node. After that it sends changed checks, requests to
// probe a target now (triggers), and requests for single runs (trials). It returns as soon as the
// stream ends.
func (c *Checks) keepSending(call agentv1.VoterService_VoteServer, stream *stream) {
	// Many nodes may connect together. Wait until Run has seen them all. Otherwise the first nodes
	// would be assigned all targets.
	wake.Sleep(stream.ctx, 2*syncPause)
	sent := make(chan struct{}, 1)
	for full := true; stream.ctx.Err() == nil; full = false {
		// Send in another goroutine. If the agent does not read, Send blocks until the handler
		// returns.
		go func() {
			if err := c.send(call, stream, full); err != nil {
				stream.cancel(err)
			}
			wake.Notify(sent)
		}()
		wake.Wait(stream.ctx, sent)
		wake.Wait(stream.ctx, stream.woken)
	}
}

// send sends the stream's waiting work. If full is true, that includes all checks of the node.
func (c *Checks) send(call agentv1.VoterService_VoteServer, stream *stream, full bool) error {
	var changed []*agentv1.CheckAssignment
	var removed []string
	var requests []*agentv1.VoteResponse
	c.doFor(stream, func(table *verdict.Table, _ time.Time) {
		if full {
			stream.checks = table.AssignedChecks(stream.node)
		}
		changed, removed = c.takeAssignments(table, stream)
		requests = stream.takeRequests()
	})
	if full || len(changed)+len(removed) > 0 {
		same := func(assignment *agentv1.CheckAssignment) *agentv1.CheckAssignment { return assignment }
		err := wire.SendChunks(changed, removed, same, func(chunk []*agentv1.CheckAssignment, removed []string, more bool) error {
			message := &agentv1.CheckAssignments{Full: full, Checks: chunk, Removed: removed, More: more}
			return call.Send(&agentv1.VoteResponse{Message: &agentv1.VoteResponse_Assignments{Assignments: message}})
		})
		if err != nil {
			return err
		}
	}
	for _, message := range requests {
		if err := call.Send(message); err != nil {
			return err
		}
	}
	return nil
}

func (c *Checks) takeAssignments(table *verdict.Table, stream *stream) (changed []*agentv1.CheckAssignment, removed []string) {
	for uid, name := range stream.checks {
		if check, targets := table.Assignment(stream.node, name); len(targets) > 0 && check.UID == uid {
			changed = append(changed, c.assignment(check, targets))
		} else {
			removed = append(removed, uid)
		}
	}
	stream.checks = map[string]spec.ObjectName{}
	return changed, removed
}

func (s *stream) takeRequests() (requests []*agentv1.VoteResponse) {
	if len(s.triggers) > 0 {
		trigger := &agentv1.Trigger{Handles: slices.Collect(maps.Keys(s.triggers))}
		requests = append(requests, &agentv1.VoteResponse{Message: &agentv1.VoteResponse_Trigger{Trigger: trigger}})
	}
	for _, trial := range s.trials {
		requests = append(requests, &agentv1.VoteResponse{Message: &agentv1.VoteResponse_Trial{Trial: trial}})
	}
	s.triggers = map[uint64]bool{}
	s.trials = nil
	return requests
}

// assignment builds the message that gives a node a check and the targets to probe. From each
// Secret, it includes only the values that the check refers to.
func (c *Checks) assignment(check *check.Check, targets []verdict.AssignedTarget) *agentv1.CheckAssignment {
	assignment := &agentv1.CheckAssignment{Uid: check.UID, Probe: wire.CheckProbeToProto(&check.Spec.Probe), Secrets: map[string][]byte{}}
	for _, target := range targets {
		assignment.Targets = append(assignment.Targets, &agentv1.AssignedTarget{Handle: target.Handle, Url: target.URL, Urgent: target.Urgent})
	}
	// Read the Secrets from the same view of the store as the table's checks. A newer Secret value
	// may be meant for a newer version of the check, and must not be sent to the old version's
	// nodes or targets.
	view := c.synced[store.Secrets]
	size := 0
	for _, ref := range check.Spec.Probe.SecretKeys() {
		if value, ok := secretValue(view, check.Namespace, ref.Name, ref.Key); ok && size+len(value) <= maxSecretBytes {
			assignment.Secrets[ref.String()] = value
			size += len(value)
		}
	}
	return assignment
}

// receive applies the agent's reports until the stream ends.
func (c *Checks) receive(call agentv1.VoterService_VoteServer, stream *stream, role identity.Role) error {
	var restUntil time.Time
	for {
		message, err := call.Recv()
		if err != nil {
			return err
		}
		received := c.deps.Clock.Read()
		reports, trials, err := wire.VoteRequestFromProto(message, received.Wall)
		if err != nil {
			// Keep the stream. The node's other votes depend on it, and the next stream would begin
			// with the same report.
			c.invalid.Write(func(leftOut int) {
				c.deps.Log.Warn("an invalid report is dropped", "node", stream.node, "left_out", leftOut, "err", err)
			})
		}
		// Messages of outposts are rate-limited. Sleep only if this message has come before
		// restUntil. Sleeping after every message would wake this goroutine twice as often.
		if rest := time.Until(restUntil); rest > 0 {
			wake.Sleep(stream.ctx, rest)
		}
		c.inTurn(func() {
			c.applyReports(stream, trials, received, c.observeTrialLocked)
			c.applyReports(stream, reports, received, c.observeVoteLocked)
		})
		if role == identity.RoleOutpost {
			restUntil = time.Now().Add(messagePause + time.Duration(min(len(message.GetReports()), wire.MaxVoteReports))*reportPause)
		}
	}
}

// applyReports calls observe for each report, with the lock held. It drops the reports of a stream
// that was replaced.
func (c *Checks) applyReports(
	stream *stream, reports []check.VoteReport, received clock.Reading, observe func(node string, report check.VoteReport, now time.Time),
) {
	for batch := range slices.Chunk(reports, verdict.BatchSize) {
		c.doFor(stream, func(table *verdict.Table, now time.Time) {
			if c.streams[stream.node] != stream {
				return
			}
			if step := table.ClockOffset() - received.Offset; step != 0 {
				check.MoveBy(step).Reports(batch)
			}
			for _, report := range batch {
				observe(stream.node, report, now)
			}
		})
	}
}

func (c *Checks) observeVoteLocked(node string, report check.VoteReport, now time.Time) {
	id, assigned := c.table.Observe(node, report, now)
	if assigned && !report.Resent {
		c.live.Publish(id, check.Result{Target: id.URL, Node: node, Attempt: report.Attempt})
	}
}

func (c *Checks) observeTrialLocked(node string, report check.VoteReport, _ time.Time) {
	if report.Path != nil {
		c.table.ObservePath(node, report.Handle, *report.Path)
	}
	if trial := c.trials[report.Handle]; trial != nil && trial.Node == node {
		trial.accept(report)
	}
}
