package checks

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/internal/wire"
)

const (
	// Reports are collected for up to sendEvery. A new vote waits at most sendPause.
	sendEvery, sendPause = 500 * time.Millisecond, 10 * time.Millisecond
	// maxUnsent limits the reports that wait for a slow coordinator. It is enough to resend all targets of a cluster. At the limit, the
	// stream ends, and the next one sends only the current votes.
	maxUnsent = 3 * spec.MaxClusterTargets
)

// outbox is what the open stream has yet to send. Voter.mu guards it.
type outbox struct {
	reports, trials []spec.VoteReport
	// pending is notified for every report, and urgent for those that must not wait.
	pending, urgent chan struct{}
	abort           context.CancelCauseFunc
}

// Serve keeps a stream open on the connection of a node's session, until ctx ends.
func (v *Voter) Serve(ctx context.Context, conn grpc.ClientConnInterface) {
	var repeats telemetry.Repeats
	for err := v.Vote(ctx, conn, nil, nil); wake.Sleep(ctx, time.Second); err = v.Vote(ctx, conn, nil, nil) {
		if repeats.Due(err.Error()) {
			v.cfg.Log.Warn("the stream of checks has ended", "err", err)
		}
	}
}

// Vote runs one stream, and returns why it has ended. It must not be called concurrently. An outpost passes its description, and a
// function that is called when the coordinator has accepted it. Other nodes pass nil for both.
func (v *Voter) Vote(ctx context.Context, conn grpc.ClientConnInterface, outpost *spec.NodeInfo, accepted func()) error {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	g, ctx := errgroup.WithContext(ctx)
	stream, err := agentv1.NewVoterServiceClient(conn).Vote(ctx)
	if err != nil {
		return err
	}
	if outpost != nil {
		_ = stream.Send(&agentv1.VoteRequest{Outpost: wire.NodeInfoToProto(outpost)}) // Recv returns the error
	}
	out := &outbox{pending: make(chan struct{}, 1), urgent: make(chan struct{}, 1), abort: abort}
	v.setOutbox(out)
	defer v.setOutbox(nil)
	g.Go(func() error { v.send(ctx, stream, out); return nil })
	g.Go(func() error { return v.receive(stream, out, accepted) })
	_ = g.Wait() // the context has the first error
	return context.Cause(ctx)
}

// setOutbox starts or ends a stream. Handles are valid only in one stream.
func (v *Voter) setOutbox(out *outbox) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, g := range v.handles {
		g.handle = 0
	}
	v.out, v.handles = out, map[uint64]*target{}
}

func (v *Voter) reportLocked(g *target, a *spec.CheckAttempt, resent, urgent bool) {
	out := v.out
	if out == nil || g.handle == 0 {
		return
	}
	if len(out.reports) >= maxUnsent {
		out.abort(errors.New("the coordinator reads the reports too slowly"))
		return
	}
	out.reports = append(out.reports, spec.VoteReport{Handle: g.handle, Vote: g.vote, Since: g.since, Attempt: a, Resent: resent})
	if wake.Notify(out.pending); urgent || len(out.reports) >= wire.MaxVoteReports {
		wake.Notify(out.urgent)
	}
}

// send sends the outbox until the stream ends.
func (v *Voter) send(ctx context.Context, stream agentv1.VoterService_VoteClient, out *outbox) {
	for wake.Wait(ctx, out.pending) && wake.WaitAtMost(ctx, out.urgent, sendEvery) {
		v.mu.Lock()
		reports, trials := out.reports, out.trials
		out.reports, out.trials = nil, nil
		v.mu.Unlock()
		for len(reports)+len(trials) > 0 {
			r, t := min(len(reports), wire.MaxVoteReports), min(len(trials), wire.MaxVoteReports)
			if stream.Send(wire.VoteRequestToProto(reports[:r], trials[:t], time.Now())) != nil {
				return // Recv returns the cause
			}
			reports, trials = reports[r:], trials[t:]
		}
		wake.Sleep(ctx, sendPause)
	}
}

func (v *Voter) receive(stream agentv1.VoterService_VoteClient, out *outbox, accepted func()) error {
	listed := map[string]bool{} // the checks of a full update so far
	for first := true; ; first = false {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		if first && accepted != nil {
			accepted()
		}
		v.mu.Lock()
		v.assignLocked(m.GetAssignments(), listed)
		for _, handle := range m.GetTrigger().GetHandles() {
			if g := v.handles[handle]; g != nil {
				v.hurryLocked(g)
			}
		}
		v.tryLocked(m.GetTrial().GetCheck(), out)
		v.mu.Unlock()
	}
}

func (v *Voter) assignLocked(update *agentv1.CheckAssignments, listed map[string]bool) {
	for _, uid := range update.GetRemoved() {
		v.removeCheckLocked(uid)
	}
	for _, pb := range update.GetChecks() {
		if v.setCheckLocked(pb); update.GetFull() {
			listed[pb.GetUid()] = true
		}
	}
	if update.GetFull() && !update.GetMore() {
		for uid := range v.checks {
			if !listed[uid] {
				v.removeCheckLocked(uid)
			}
		}
		clear(listed)
	}
}

// setCheckLocked replaces the node's part of a check. A target keeps its vote and its schedule unless the settings have changed.
func (v *Voter) setCheckLocked(pb *agentv1.CheckAssignment) {
	c := v.checks[pb.GetUid()]
	if c == nil || !proto.Equal(c.settings, &agentv1.CheckAssignment{Probe: pb.GetProbe(), Secrets: pb.GetSecrets()}) ||
		c.handler != handlerOf(pb) {
		v.removeCheckLocked(pb.GetUid())
		c = v.compile(pb)
		v.checks[pb.GetUid()] = c
	}
	old := maps.Clone(c.targets)
	for _, assigned := range pb.GetTargets() {
		g := c.targets[assigned.GetUrl()]
		if delete(old, assigned.GetUrl()); g == nil {
			parsed, _ := spec.ParseTarget(assigned.GetUrl()) // the coordinator has validated it
			g = v.newTargetLocked(c, parsed)
			if c.targets[assigned.GetUrl()] = g; assigned.GetUrgent() {
				v.hurryLocked(g)
			}
		}
		if g.handle == assigned.GetHandle() {
			continue
		}
		delete(v.handles, g.handle)
		g.handle, v.handles[assigned.GetHandle()] = assigned.GetHandle(), g
		if g.cause != nil {
			v.reportLocked(g, g.cause, true, true)
		}
		if g.last != g.cause {
			v.reportLocked(g, g.last, true, true)
		}
	}
	for url, g := range old {
		v.removeTargetLocked(g)
		delete(c.targets, url)
	}
}

func handlerOf(pb *agentv1.CheckAssignment) spec.CheckHandler {
	return spec.HandlerOf(cmp.Or(pb.GetTargets()...).GetUrl())
}

// compile prepares a check. If the agent can't read it, all its attempts are errored.
func (v *Voter) compile(pb *agentv1.CheckAssignment) *check {
	c := &check{
		settings: &agentv1.CheckAssignment{Probe: pb.GetProbe(), Secrets: pb.GetSecrets()}, handler: handlerOf(pb), targets: map[string]*target{},
	}
	var err error
	if c.probe, err = wire.CheckProbeFromProto(pb.GetProbe()); err == nil && c.probe.Period > 0 {
		c.attempt = v.cfg.Compile(c.handler, &c.probe, pb.GetSecrets())
		return c
	}
	c.probe.Period = time.Minute
	c.attempt = func(context.Context, *spec.Target) *spec.CheckAttempt {
		return &spec.CheckAttempt{Time: time.Now(), Outcome: spec.OutcomeErrored, Message: fmt.Sprintf("upgrade the agent: %.400v", err)}
	}
	return c
}

// tryLocked starts one attempt at each target of a trial. The coordinator limits their number.
func (v *Voter) tryLocked(pb *agentv1.CheckAssignment, out *outbox) {
	if pb == nil || v.ctx.Err() != nil {
		return
	}
	c := v.compile(pb)
	for _, assigned := range pb.GetTargets() {
		v.attempts.Go(func() {
			parsed, _ := spec.ParseTarget(assigned.GetUrl())
			if a := v.attempt(c, &parsed); a != nil {
				v.mu.Lock()
				defer v.mu.Unlock()
				out.trials = append(out.trials, spec.VoteReport{Handle: assigned.GetHandle(), Vote: spec.VoteMissing, Attempt: a})
				wake.Notify(out.pending)
				wake.Notify(out.urgent)
			}
		})
	}
}
