// Package checks runs an agent's side of checks. A [Voter] gets its targets from the coordinator, probes them, turns the attempts
// into votes and reports both. It keeps probing while the coordinator is away.
//
// voter.go schedules the attempts, tally.go applies the thresholds, and stream.go talks to the coordinator. Package handler makes the
// attempts. A Voter shares no queue, limit or stream with the probes of pods, so silent targets can't delay those.
package checks

import (
	"context"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/spec"
)

const (
	// MaxInFlight is the usual limit of attempts at a time. It is enough for 4,096 silent targets without a pause between their attempts.
	MaxInFlight = 4096
	// retryAfter is the time from the start of an attempt that differs from the vote to the next attempt.
	retryAfter = 2 * time.Second
	// hurryGap is the time between two attempts outside their schedule. A burst of thousands would distort their durations.
	hurryGap = time.Millisecond
)

// AttemptFunc makes one attempt at a target. It is called concurrently, and must return soon after ctx ends.
type AttemptFunc func(ctx context.Context, target *spec.Target) *spec.CheckAttempt

// Config configures a Voter.
type Config struct {
	// Compile prepares the attempts of a check. secrets has the values of Secrets by "NAME/KEY".
	Compile func(handler spec.CheckHandler, probe *spec.CheckProbe, secrets map[string][]byte) AttemptFunc
	// MaxInFlight limits the attempts at a time. Further attempts start late.
	MaxInFlight int
	Log         *slog.Logger
}

// Voter probes a node's targets. It is safe for concurrent use.
type Voter struct {
	cfg   Config
	slots chan struct{}
	start time.Time
	// ctx ends when Run returns. attempts counts the goroutines that use it.
	ctx      context.Context
	cancel   context.CancelFunc
	attempts sync.WaitGroup

	mu      sync.Mutex
	checks  map[string]*check // by UID
	handles map[uint64]*target
	// out is the work for the open stream, or nil.
	out *outbox
	// hurried is the start of the latest attempt outside its schedule.
	hurried time.Time
}

type check struct {
	// settings has the probe and the Secrets, to detect their change.
	settings *agentv1.CheckAssignment
	handler  spec.CheckHandler
	probe    spec.CheckProbe
	attempt  AttemptFunc
	targets  map[string]*target // by URL
}

type target struct {
	check  *check
	parsed spec.Target
	// handle is 0 until the open stream has assigned the target.
	handle uint64
	// phase spreads the targets over their period.
	phase            time.Duration
	timer            *time.Timer
	due              time.Time
	running, removed bool
	// awaited means that the coordinator waits for the next attempt.
	awaited bool
	tally
}

// New returns a Voter without targets.
func New(cfg Config) *Voter {
	v := &Voter{cfg: cfg, slots: make(chan struct{}, cfg.MaxInFlight), start: time.Now(), checks: map[string]*check{},
		handles: map[uint64]*target{}}
	v.ctx, v.cancel = context.WithCancel(context.Background())
	return v
}

// Run blocks until ctx ends, and then stops all attempts.
func (v *Voter) Run(ctx context.Context) error {
	<-ctx.Done()
	v.cancel()
	v.Clear()
	v.attempts.Wait()
	return nil
}

// Clear forgets all checks and their Secrets. Call it when the node has been deleted.
func (v *Voter) Clear() {
	v.mu.Lock()
	defer v.mu.Unlock()
	for uid := range v.checks {
		v.removeCheckLocked(uid)
	}
}

func (v *Voter) removeCheckLocked(uid string) {
	if c := v.checks[uid]; c != nil {
		for _, g := range c.targets {
			v.removeTargetLocked(g)
		}
		delete(v.checks, uid)
	}
}

func (v *Voter) removeTargetLocked(g *target) {
	g.removed = true
	g.timer.Stop()
	delete(v.handles, g.handle)
}

func (v *Voter) newTargetLocked(c *check, parsed spec.Target) *target {
	g := &target{check: c, parsed: parsed, phase: rand.N(c.probe.Period), tally: tally{vote: spec.VoteMissing}}
	g.due = v.nextSlot(g, time.Now())
	g.timer = time.AfterFunc(time.Until(g.due), func() { v.probe(g) })
	return g
}

// nextSlot returns the first time in the target's schedule after t.
func (v *Voter) nextSlot(g *target, t time.Time) time.Time {
	period := g.check.probe.Period
	return t.Add(period - (t.Sub(v.start)+g.phase)%period)
}

// hurryLocked moves a target's next attempt forward, and has its result sent at once.
func (v *Voter) hurryLocked(g *target) {
	g.awaited = true
	due := v.hurried.Add(hurryGap)
	if now := time.Now(); due.Before(now) {
		due = now
	}
	if !g.running && due.Before(g.due) {
		v.hurried, g.due = due, due
		g.timer.Reset(time.Until(due))
	}
}

// probe makes a target's attempt and schedules the next one.
func (v *Voter) probe(g *target) {
	v.mu.Lock()
	if g.running || g.removed || v.ctx.Err() != nil {
		v.mu.Unlock()
		return
	}
	g.running = true
	v.attempts.Add(1)
	v.mu.Unlock()
	defer v.attempts.Done()
	a := v.attempt(g.check, &g.parsed)

	v.mu.Lock()
	defer v.mu.Unlock()
	if g.running = false; g.removed || a == nil {
		return
	}
	was, first := g.vote, g.last == nil || (g.last.Outcome == spec.OutcomeErrored) != (a.Outcome == spec.OutcomeErrored)
	g.due = v.nextSlot(g, a.Time)
	if g.add(a, &g.check.probe) {
		g.due = a.Time.Add(min(retryAfter, g.check.probe.Period))
	}
	g.timer.Reset(time.Until(g.due))
	v.reportLocked(g, a, false, g.awaited || first || g.vote != was)
	g.awaited = false
}

// attempt waits for a slot and makes an attempt. It returns nil if the Voter stops.
func (v *Voter) attempt(c *check, target *spec.Target) *spec.CheckAttempt {
	v.slots <- struct{}{} // running attempts end soon after v.ctx
	defer func() { <-v.slots }()
	if a := c.attempt(v.ctx, target); v.ctx.Err() == nil {
		return a
	}
	return nil
}
