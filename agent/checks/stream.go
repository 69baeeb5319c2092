package checks

import (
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

	"github.com/musterhq/muster/agent/checks/handler"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// sendEvery is how long a report may wait for others, so that they are sent together. sendPause
	// is the shortest time between two sends.
	// An urgent report, such as a changed result for a target, waits only until that pause is over.
	sendEvery, sendPause = 500 * time.Millisecond, 10 * time.Millisecond
	// maxRoutineDelay limits how long the report of a repeated success may wait; see routineDelay.
	maxRoutineDelay = 3 * time.Second
	// enoughReports is the number of waiting reports from which none waits longer than sendEvery. A
	// larger message would save little, and the coordinator's rate limit for outposts would delay
	// the next one.
	enoughReports = 16
	// maxUnsent limits the reports that wait for a slow coordinator. It is enough to resend the
	// results for all targets of a cluster. At the limit, the agent ends the stream and drops the
	// waiting reports. The next stream sends only each target's current result.
	maxUnsent = 3 * check.MaxClusterTargets
)

// outbox has the reports that the open stream has not sent yet. Voter.mu guards it.
type outbox struct {
	reports, trials []check.VoteReport
	// due is when the reports must be sent. It is zero if there are none. sooner is notified when
	// it is set or becomes earlier.
	due    time.Time
	sooner chan struct{}
	abort  context.CancelCauseFunc
}

// sendWithin makes sure that all reports are sent after the delay at the latest.
func (o *outbox) sendWithin(delay time.Duration) {
	if due := time.Now().Add(delay); o.due.IsZero() || due.Before(o.due) {
		o.due = due
		wake.Notify(o.sooner)
	}
}

// routineDelay returns how long the report of a repeated success may wait. Such a report changes no
// vote. It only has to arrive before the vote expires, which takes more than two periods. The delay
// saves messages, each of which wakes the coordinator.
func routineDelay(period time.Duration) time.Duration {
	return min(max(period/10, sendEvery), maxRoutineDelay)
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

// Vote opens one stream to the coordinator, on which it receives targets and reports results. It
// returns the error that has ended the stream. Vote must not be called concurrently. An outpost
// passes its node info as the parameter outpost.
// Vote calls the function accepted when the coordinator has accepted the stream. Other nodes pass
// nil for both parameters.
func (v *Voter) Vote(ctx context.Context, conn grpc.ClientConnInterface, outpost *spec.NodeInfo, accepted func()) error {
	ctx, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	group, ctx := errgroup.WithContext(ctx)
	stream, err := agentv1.NewVoterServiceClient(conn).Vote(ctx)
	if err != nil {
		return err
	}
	if outpost != nil {
		// If Send fails, Recv returns the error.
		_ = stream.Send(&agentv1.VoteRequest{Outpost: wire.NodeInfoToProto(outpost)})
	}
	out := &outbox{sooner: make(chan struct{}, 1), abort: abort}
	v.setOutbox(out)
	defer v.setOutbox(nil)
	group.Go(func() error {
		v.send(ctx, stream, out)
		return nil
	})
	group.Go(func() error { return v.receive(stream, out, accepted) })
	// Ignore the result of Wait. The group also stores its first error as the cause of ctx, and the
	// next line returns that cause.
	_ = group.Wait()
	return context.Cause(ctx)
}

// setOutbox installs the outbox of a new stream, or removes the outbox if out is nil. It also
// resets all handles. A handle is the number by which the coordinator identifies a target, and it
// is valid only within one stream.
func (v *Voter) setOutbox(out *outbox) {
	v.mu.Lock()
	defer v.mu.Unlock()
	for _, target := range v.handles {
		target.handle = 0
	}
	v.out = out
	v.handles = map[uint64]*target{}
}

// reportLocked queues a report with an attempt and with the node's current result for the target
// (its vote). It does nothing unless the coordinator has assigned the target on the open stream.
// The report waits for others for at most the delay.
func (v *Voter) reportLocked(target *target, attempt *check.Attempt, resent bool, delay time.Duration) {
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
	if len(out.reports) >= wire.MaxVoteReports {
		delay = 0
	} else if len(out.reports) >= enoughReports {
		delay = min(delay, sendEvery)
	}
	out.sendWithin(delay)
}

// awaitDue waits until the outbox must be sent, but at least until the given time. It returns false
// if ctx ends.
func (v *Voter) awaitDue(ctx context.Context, out *outbox, earliest time.Time) bool {
	for ctx.Err() == nil {
		v.mu.Lock()
		due := out.due
		v.mu.Unlock()
		pause := time.Until(spec.Later(due, earliest))
		switch {
		case due.IsZero():
			wake.Wait(ctx, out.sooner)
		case pause > 0:
			wake.WaitAtMost(ctx, out.sooner, pause)
		default:
			return true
		}
	}
	return false
}

// send sends the outbox until the stream ends.
func (v *Voter) send(ctx context.Context, stream agentv1.VoterService_VoteClient, out *outbox) {
	var sent time.Time
	for {
		if !v.awaitDue(ctx, out, sent.Add(sendPause)) {
			return
		}
		v.mu.Lock()
		reports, trials := out.reports, out.trials
		out.reports, out.trials = nil, nil
		out.due = time.Time{}
		v.mu.Unlock()
		for len(reports)+len(trials) > 0 {
			// The result of a trial may have steps, so it counts as two reports.
			trialCount := min(len(trials), wire.MaxVoteReports/2)
			// The reports and the trial results in one message share one limit. With a separate
			// limit for each list, the message could exceed the size that the coordinator accepts
			// from an outpost.
			reportCount := min(len(reports), wire.MaxVoteReports-2*trialCount)
			now := time.Now()
			followClock(reports[:reportCount], now)
			followClock(trials[:trialCount], now)
			request := wire.VoteRequestToProto(reports[:reportCount], trials[:trialCount], now)
			if err := stream.Send(request); err != nil {
				// The stream has failed. The goroutine that calls Recv gets the cause and reports
				// it.
				return
			}
			reports = reports[reportCount:]
			trials = trials[trialCount:]
		}
		sent = time.Now()
	}
}

func (v *Voter) receive(stream agentv1.VoterService_VoteClient, out *outbox, accepted func()) error {
	// A full update may come in several messages. listed collects the UIDs of its checks.
	listed := map[string]bool{}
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

// setCheckLocked adds or updates a check, with the targets that this node probes. A target keeps
// its vote and its schedule unless the check's settings have changed.
func (v *Voter) setCheckLocked(assignment *agentv1.CheckAssignment) {
	uid := assignment.GetUid()
	check := v.checks[uid]
	if key := keyOf(assignment); check == nil || check.key != key {
		v.removeCheckLocked(uid)
		check = v.newCheckLocked(key, assignment)
		v.checks[uid] = check
	}
	// This map is built for each update and is not stored. Most checks have one target, and a map
	// would almost double their memory.
	byURL := map[string]*target{}
	for _, target := range check.targets {
		byURL[target.url] = target
	}
	removed := maps.Clone(byURL)
	for _, assigned := range assignment.GetTargets() {
		url := assigned.GetUrl()
		delete(removed, url)
		if byURL[url] == nil {
			byURL[url] = v.newTargetLocked(check, uid, url)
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

// setHandleLocked stores a target's handle, the number by which the coordinator identifies the
// target on this stream. If the handle is new, the coordinator may not know this node's result for
// the target (its vote). So setHandleLocked sends the vote again, with the latest attempt that
// agrees with the vote and with the latest attempt of all.
func (v *Voter) setHandleLocked(target *target, handle uint64) {
	if target.handle == handle {
		return
	}
	delete(v.handles, target.handle)
	target.handle = handle
	v.handles[handle] = target
	const resent = true
	if target.cause != nil {
		v.reportLocked(target, target.cause, resent, 0)
	}
	if target.last != target.cause {
		v.reportLocked(target, target.last, resent, 0)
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

// keyOf returns the key of a check's settings. Checks that differ only in their UIDs and their
// targets' addresses have the same key.
func keyOf(assignment *agentv1.CheckAssignment) settingsKey {
	relevant := &agentv1.CheckAssignment{Probe: assignment.GetProbe(), Secrets: assignment.GetSecrets()}
	// Marshal can't fail, because the message has arrived as protobuf.
	encoded, _ := proto.MarshalOptions{Deterministic: true}.Marshal(relevant)
	// All targets of a check have the same handler.
	firstURL := ""
	if targets := assignment.GetTargets(); len(targets) > 0 {
		firstURL = targets[0].GetUrl()
	}
	return settingsKey{handler: check.HandlerOf(firstURL), digest: sha256.Sum256(encoded)}
}

// compile prepares a check's settings. If the agent can't read the settings, every attempt gets the
// outcome "errored".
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

// tryLocked runs a trial: a one-time request of the coordinator, which does not affect the regular
// results for the targets. For each target, it makes an attempt, traces the route, or does both.
// The coordinator limits the number of trials. ctx is the context of the stream.
func (v *Voter) tryLocked(ctx context.Context, trial *agentv1.Trial, out *outbox) {
	assignment := trial.GetCheck()
	if assignment == nil || v.ctx.Err() != nil {
		return
	}
	var settings *settings
	if trial.GetTraceAddress() == "" {
		// The node may have a check with these settings. The trial then uses the check's token, so
		// that it agrees with the votes.
		key := keyOf(assignment)
		settings = v.compiled[key]
		if settings == nil {
			settings = v.compile(key, assignment)
		}
	}
	for _, assigned := range assignment.GetTargets() {
		respond := func(attempt *check.Attempt, path *check.Path) {
			v.mu.Lock()
			defer v.mu.Unlock()
			out.trials = append(out.trials, check.VoteReport{Handle: assigned.GetHandle(), Vote: check.VoteMissing, Attempt: attempt, Path: path})
			out.sendWithin(0)
		}
		v.attempts.Go(func() {
			// The results can only be sent on this stream, and the next leader does not count this
			// trial against its limit. So the trial ends with the stream.
			ctx, cancel := context.WithCancel(ctx)
			defer cancel()
			defer context.AfterFunc(v.ctx, cancel)()
			parsed, _ := check.ParseTarget(assigned.GetUrl())
			address := trial.GetTraceAddress()
			if settings != nil {
				attempt := v.attemptForTrial(handler.WithCheck(ctx, assignment.GetUid()), settings, &parsed)
				if attempt == nil {
					return
				}
				respond(attempt, nil)
				address = attempt.Address
			}
			if trial.GetTrace() {
				if path := v.cfg.FindRoute(ctx, &parsed, address); ctx.Err() == nil {
					respond(nil, path)
				}
			}
		})
	}
}

// attemptForTrial makes one attempt. It returns nil if ctx ends, or if the node is too busy to
// begin the attempt while the coordinator still waits for it. The coordinator then allows new
// trials, and these must not queue up in front of the node's checks.
func (v *Voter) attemptForTrial(ctx context.Context, settings *settings, target *check.Target) *check.Attempt {
	waiting, cancel := context.WithTimeout(ctx, settings.probe.Timeout+check.TrialMargin)
	defer cancel()
	if !v.acquire(waiting, settings) {
		return nil
	}
	return v.attempt(ctx, settings, target)
}
