package checks

import (
	"cmp"
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// Reports are collected for up to sendEvery. A new vote waits at most sendPause.
	sendEvery, sendPause = 500 * time.Millisecond, 10 * time.Millisecond
	// maxUnsent limits the reports that wait for a slow coordinator. It is enough to resend all targets of a cluster. At the limit, the
	// stream ends, and the next one sends only the current votes.
	maxUnsent = 3 * check.MaxClusterTargets
)

// outbox is what the open stream has yet to send. Voter.mu guards it.
type outbox struct {
	reports, trials []check.VoteReport
	// pending is notified for every report, and urgent for those that must not wait.
	pending, urgent chan struct{}
	abort           context.CancelCauseFunc
}

// Serve keeps a stream open on the connection of a node's session, until ctx ends.
func (v *Voter) Serve(ctx context.Context, conn grpc.ClientConnInterface) {
	var repeats telemetry.Repeats
	for {
		err := v.Vote(ctx, conn, nil, nil)
		if !wake.Sleep(ctx, time.Second) {
			return
		}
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
	group, ctx := errgroup.WithContext(ctx)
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
	group.Go(func() error {
		v.send(ctx, stream, out)
		return nil
	})
	group.Go(func() error { return v.receive(stream, out, accepted) })
	_ = group.Wait() // the context has the first error
	return context.Cause(ctx)
}

// setOutbox starts or ends a stream. Handles are valid only in one stream.
func (v *Voter) setOutbox(out *outbox) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, target := range v.handles {
		target.handle = 0
	}
	v.out = out
	v.handles = map[uint64]*target{}
}

// reportLocked queues an attempt with the target's vote, if the open stream has assigned the target.
func (v *Voter) reportLocked(target *target, attempt *check.Attempt, resent, urgent bool) {
	out := v.out
	if out == nil || target.handle == 0 {
		return
	}
	if len(out.reports) >= maxUnsent {
		out.abort(errors.New("the coordinator reads the reports too slowly"))
		return
	}
	out.reports = append(out.reports,
		check.VoteReport{Handle: target.handle, Vote: target.vote, Since: target.since, Attempt: attempt, Resent: resent})
	wake.Notify(out.pending)
	if urgent || len(out.reports) >= wire.MaxVoteReports {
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
			trialCount := min(len(trials), wire.MaxVoteReports)
			reportCount := min(len(reports), wire.MaxVoteReports-trialCount) // two full lists may exceed the limit of an outpost's message
			request := wire.VoteRequestToProto(reports[:reportCount], trials[:trialCount], time.Now())
			if err := stream.Send(request); err != nil {
				return // Recv returns the cause
			}
			reports = reports[reportCount:]
			trials = trials[trialCount:]
		}
		wake.Sleep(ctx, sendPause)
	}
}

func (v *Voter) receive(stream agentv1.VoterService_VoteClient, out *outbox, accepted func()) error {
	listed := map[string]bool{} // the checks of a full update so far
	for first := true; ; first = false {
		message, err := stream.Recv()
		if err != nil {
			return err
		}
		if first && accepted != nil {
			accepted()
		}
		v.mu.Lock()
		v.assignLocked(message.GetAssignments(), listed)
		for _, handle := range message.GetTrigger().GetHandles() {
			if target := v.handles[handle]; target != nil {
				v.hurryLocked(target)
			}
		}
		v.tryLocked(stream.Context(), message.GetTrial(), out)
		v.mu.Unlock()
	}
}

func (v *Voter) assignLocked(update *agentv1.CheckAssignments, listed map[string]bool) {
	for _, uid := range update.GetRemoved() {
		v.removeCheckLocked(uid)
	}
	for _, assignment := range update.GetChecks() {
		v.setCheckLocked(assignment)
		if update.GetFull() {
			listed[assignment.GetUid()] = true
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
func (v *Voter) setCheckLocked(assignment *agentv1.CheckAssignment) {
	uid := assignment.GetUid()
	check := v.checks[uid]
	if key := keyOf(assignment); check == nil || check.key != key {
		v.removeCheckLocked(uid)
		check = v.newCheckLocked(key, assignment)
		v.checks[uid] = check
	}
	byURL := map[string]*target{} // a lasting map would be almost as large as a check's only target
	for _, target := range check.targets {
		byURL[target.url] = target
	}
	removed := maps.Clone(byURL)
	for _, assigned := range assignment.GetTargets() {
		url := assigned.GetUrl()
		delete(removed, url)
		if byURL[url] == nil {
			byURL[url] = v.newTargetLocked(check, url)
			if assigned.GetUrgent() {
				v.hurryLocked(byURL[url])
			}
		}
		v.setHandleLocked(byURL[url], assigned.GetHandle())
	}
	for _, target := range removed {
		v.removeTargetLocked(target)
	}
	check.targets = slices.DeleteFunc(check.targets, func(t *target) bool { return t.settings == nil })
}

// setHandleLocked resends a target's vote with its evidence if the handle is new.
func (v *Voter) setHandleLocked(target *target, handle uint64) {
	if target.handle == handle {
		return
	}
	delete(v.handles, target.handle)
	target.handle = handle
	v.handles[handle] = target
	const resent, urgent = true, true
	if target.cause != nil {
		v.reportLocked(target, target.cause, resent, urgent)
	}
	if target.last != target.cause {
		v.reportLocked(target, target.last, resent, urgent)
	}
}

func (v *Voter) newCheckLocked(key settingsKey, assignment *agentv1.CheckAssignment) *assignedCheck {
	shared := v.compiled[key]
	if shared == nil {
		shared = v.compile(key, assignment)
		v.compiled[key] = shared
	}
	shared.users++
	return &assignedCheck{settings: shared}
}

func keyOf(assignment *agentv1.CheckAssignment) settingsKey {
	relevant := &agentv1.CheckAssignment{Probe: assignment.GetProbe(), Secrets: assignment.GetSecrets()}
	encoded, _ := proto.MarshalOptions{Deterministic: true}.Marshal(relevant) // it has arrived in this encoding
	return settingsKey{check.HandlerOf(cmp.Or(assignment.GetTargets()...).GetUrl()), sha256.Sum256(encoded)}
}

// compile prepares a check's settings. If the agent can't read them, all attempts are errored.
func (v *Voter) compile(key settingsKey, assignment *agentv1.CheckAssignment) *settings {
	probe, err := wire.CheckProbeFromProto(assignment.GetProbe())
	s := &settings{key: key, probe: probe}
	if err == nil && probe.Period > 0 {
		s.attempt = v.cfg.Compile(key.handler, &s.probe, assignment.GetSecrets())
		return s
	}
	s.probe.Period = time.Minute
	s.attempt = func(context.Context, *check.Target) *check.Attempt {
		return &check.Attempt{Time: time.Now(), Outcome: spec.OutcomeErrored, Message: fmt.Sprintf("upgrade the agent: %.400v", err)}
	}
	return s
}

// tryLocked starts an attempt, a trace or both at each target of a trial. The coordinator limits their number. ctx is the stream's.
func (v *Voter) tryLocked(ctx context.Context, trial *agentv1.Trial, out *outbox) {
	assignment := trial.GetCheck()
	if assignment == nil || v.ctx.Err() != nil {
		return
	}
	var settings *settings
	if trial.GetTraceAddress() == "" {
		settings = v.compile(keyOf(assignment), assignment)
	}
	for _, assigned := range assignment.GetTargets() {
		respond := func(attempt *check.Attempt, path *check.Path) {
			v.mu.Lock()
			defer v.mu.Unlock()
			out.trials = append(out.trials, check.VoteReport{Handle: assigned.GetHandle(), Vote: check.VoteMissing, Attempt: attempt, Path: path})
			wake.Notify(out.pending)
			wake.Notify(out.urgent)
		}
		v.attempts.Go(func() {
			parsed, _ := check.ParseTarget(assigned.GetUrl())
			address := trial.GetTraceAddress()
			if settings != nil {
				if !v.acquire(settings) {
					return
				}
				attempt := v.attempt(settings, &parsed)
				if attempt == nil {
					return
				}
				respond(attempt, nil)
				address = attempt.Address
			}
			if trial.GetTrace() {
				ctx, cancel := context.WithCancel(ctx) // the next stream's traces must not wait for this one's
				defer cancel()
				defer context.AfterFunc(v.ctx, cancel)()
				if path := v.cfg.FindRoute(ctx, &parsed, address); ctx.Err() == nil {
					respond(nil, path)
				}
			}
		})
	}
}
