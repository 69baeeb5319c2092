package checks

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/internal/wire"
)

const (
	// maxSecretBytes limits the values of Secrets that a node gets with one check. Values beyond it count as missing.
	maxSecretBytes = 1 << 20
	// MaxTrialTargets limits the targets of one trial, and maxTrialAttempts the attempts of all running trials.
	MaxTrialTargets, maxTrialAttempts = 20, 1000
	// trialSlack is how much longer than the check's timeout a trial waits for a node.
	trialSlack = 3 * time.Second
)

// ErrTooManyTrials means that too many calls of Try are running.
var ErrTooManyTrials = errors.New("too many checks are being tried at a time")

var (
	errStopping = status.Error(codes.Unavailable, "the coordinator is stopping")
	errReplaced = status.Error(codes.Aborted, "a newer stream of this node has opened")
)

// stream is the state of one agent's Vote call. Checks.mu guards the fields that follow woken. They are the work that is not sent
// yet, so a slow agent gets only the latest state.
type stream struct {
	node   string
	opened time.Time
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
	node := caller.Name
	if err == nil && caller.Role == identity.RoleOutpost {
		err = c.registerOutpost(call, node)
	}
	if err != nil {
		return err
	}
	s := &stream{
		node: node, opened: time.Now(), woken: make(chan struct{}, 1), checks: map[string]spec.ObjectName{}, triggers: map[uint64]bool{},
	}
	s.ctx, s.cancel = context.WithCancelCause(call.Context())
	defer s.cancel(nil)
	c.addStream(s)
	defer c.removeStream(s)
	// A goroutine sends, because Send can block for as long as the agent does not read. It ends when this handler returns.
	go func() { s.cancel(c.send(call, s)) }()
	go func() { s.cancel(c.receive(call, s)) }()
	<-s.ctx.Done()
	if err := context.Cause(s.ctx); !errors.Is(err, io.EOF) {
		return err
	}
	return nil
}

// addStream makes s the stream of its node, and ends the previous one.
func (c *Checks) addStream(s *stream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if previous := c.streams[s.node]; previous != nil {
		previous.cancel(errReplaced)
	}
	c.streams[s.node], c.staleNodes[s.node] = s, true
	wake.Notify(c.woken)
}

// removeStream forgets s, unless a newer stream of its node has replaced it.
func (c *Checks) removeStream(s *stream) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.streams[s.node] == s {
		delete(c.streams, s.node)
		c.staleNodes[s.node] = true
		wake.Notify(c.woken)
	}
}

// send sends the node's checks, and then changes, triggers and trials.
func (c *Checks) send(call agentv1.VoterService_VoteServer, s *stream) error {
	wake.Sleep(s.ctx, 2*syncPause) // let Run assign targets to all nodes that connect together
	for full := true; full || wake.Wait(s.ctx, s.woken); full = false {
		var changed []*agentv1.CheckAssignment
		var removed []string
		var others []*agentv1.VoteResponse
		c.Do(func(t *verdict.Table, _ time.Time) {
			if full {
				s.checks = t.AssignedChecks(s.node)
			}
			changed, removed = c.takeAssignments(t, s)
			others = s.takeRequests()
		})
		if full || len(changed)+len(removed) > 0 {
			same := func(a *agentv1.CheckAssignment) *agentv1.CheckAssignment { return a }
			err := wire.SendChunks(changed, removed, same, func(chunk []*agentv1.CheckAssignment, removed []string, more bool) error {
				m := &agentv1.CheckAssignments{Full: full, Checks: chunk, Removed: removed, More: more}
				return call.Send(&agentv1.VoteResponse{Message: &agentv1.VoteResponse_Assignments{Assignments: m}})
			})
			if err != nil {
				return err
			}
		}
		for _, m := range others {
			if err := call.Send(m); err != nil {
				return err
			}
		}
	}
	return nil
}

func (c *Checks) takeAssignments(t *verdict.Table, s *stream) (changed []*agentv1.CheckAssignment, removed []string) {
	for uid, name := range s.checks {
		if check, targets := t.Assignment(s.node, name); len(targets) > 0 && check.UID == uid {
			changed = append(changed, c.assignment(check, targets))
		} else {
			removed = append(removed, uid)
		}
	}
	s.checks = map[string]spec.ObjectName{}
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
	s.triggers, s.trials = map[uint64]bool{}, nil
	return requests
}

// assignment converts a node's part of a check. It adds only those values of Secrets that the check names.
func (c *Checks) assignment(check *spec.Check, targets []verdict.AssignedTarget) *agentv1.CheckAssignment {
	pb := &agentv1.CheckAssignment{Uid: check.UID, Probe: wire.CheckProbeToProto(&check.Spec.Probe), Secrets: map[string][]byte{}}
	for _, g := range targets {
		pb.Targets = append(pb.Targets, &agentv1.AssignedTarget{Handle: g.Handle, Url: g.URL, Urgent: g.Urgent})
	}
	v, size := c.deps.Cache.View(), 0
	for _, ref := range check.Spec.Probe.SecretKeys() {
		secret, _, ok := store.Get[*spec.Secret](v, store.Key{Family: store.Secrets, Namespace: check.Namespace, Name: ref.Name})
		if !ok {
			continue
		}
		if value, ok := secret.Data[ref.Key]; ok && size+len(value) <= maxSecretBytes {
			pb.Secrets[ref.String()], size = value, size+len(value)
		}
	}
	return pb
}

// receive applies the agent's reports until the stream ends.
func (c *Checks) receive(call agentv1.VoterService_VoteServer, s *stream) error {
	for {
		m, err := call.Recv()
		if err != nil {
			return err
		}
		reports, trials, err := wire.VoteRequestFromProto(m, time.Now())
		if err != nil {
			return status.Errorf(codes.InvalidArgument, "%v", err)
		}
		c.Do(func(t *verdict.Table, now time.Time) {
			if c.streams[s.node] != s {
				return
			}
			for _, r := range reports {
				if id, ok := t.Observe(s.node, r, now); ok && !r.Resent {
					c.tailLocked(id, spec.CheckResult{Target: id.URL, Node: s.node, Attempt: r.Attempt})
				}
			}
			for _, r := range trials {
				if trial, ok := c.trials[r.Handle]; ok && trial.node == s.node {
					delete(c.trials, r.Handle)
					*trial.attempt = *r.Attempt
					trial.done <- struct{}{}
				}
			}
		})
	}
}

// trial is an attempt that a call of Try waits for.
type trial struct {
	node string
	// attempt is overwritten with the node's report.
	attempt *spec.CheckAttempt
	done    chan<- struct{}
}

// Try makes one attempt at each target of a valid check, from each node that would probe it. The check must have at most
// MaxTrialTargets. A node that does not respond in time gets an errored attempt.
func (c *Checks) Try(ctx context.Context, check *spec.Check) (results []spec.CheckResult, err error) {
	done := make(chan struct{}, 2*MaxTrialTargets*spec.MaxCheckNodes) // suspect nodes can double the nodes of a target
	var handles []uint64
	c.Do(func(t *verdict.Table, now time.Time) {
		if len(c.trials) >= maxTrialAttempts {
			err = ErrTooManyTrials
			return
		}
		nodes, targets := t.TrialNodes(check), map[*stream][]verdict.AssignedTarget{}
		for _, url := range check.Spec.Targets {
			for _, node := range slices.Sorted(slices.Values(nodes[url])) {
				silence := &spec.CheckAttempt{Time: now, Outcome: spec.OutcomeErrored, Message: fmt.Sprintf("node %s does not respond", node)}
				results = append(results, spec.CheckResult{Target: url, Node: node, Attempt: silence})
				if s := c.streams[node]; s != nil {
					c.lastTrial++
					c.trials[c.lastTrial], handles = trial{node, silence, done}, append(handles, c.lastTrial)
					targets[s] = append(targets[s], verdict.AssignedTarget{Handle: c.lastTrial, URL: url})
				}
			}
		}
		for s := range targets {
			s.trials = append(s.trials[max(0, len(s.trials)-maxTrialAttempts):], &agentv1.Trial{Check: c.assignment(check, targets[s])})
			wake.Notify(s.woken)
		}
	})
	ctx, cancel := context.WithTimeout(ctx, check.Spec.Probe.Timeout+trialSlack)
	defer cancel()
	for range handles {
		wake.Wait(ctx, done)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, handle := range handles {
		delete(c.trials, handle)
	}
	return results, err
}
