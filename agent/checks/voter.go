// Package checks runs an agent's side of checks. A [Voter] gets its targets from the coordinator, probes them, turns the attempts
// into votes and reports both. It keeps probing while the coordinator is away.
//
// voter.go schedules the attempts, tally.go applies the thresholds, flaky.go counts scattered failures, and stream.go talks to the
// coordinator. Package handler makes the attempts. A Voter shares no queue, limit or stream with the probes of pods, so
// silent targets can't delay those.
package checks

import (
	"cmp"
	"context"
	"hash/crc32"
	"log/slog"
	"math/rand/v2"
	"sync"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/musterhq/muster/agent/checks/handler"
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
	// Seed fixes the schedule of each target, for simulations. With 0, it is random.
	Seed uint64
	Log  *slog.Logger
}

// Voter probes a node's targets. It is safe for concurrent use.
type Voter struct {
	cfg   Config
	slots *semaphore.Weighted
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
	v := &Voter{cfg: cfg, slots: semaphore.NewWeighted(int64(cfg.MaxInFlight)), start: time.Now(), checks: map[string]*check{},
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
	if check := v.checks[uid]; check != nil {
		for _, target := range check.targets {
			v.removeTargetLocked(target)
		}
		delete(v.checks, uid)
	}
}

func (v *Voter) removeTargetLocked(target *target) {
	target.removed = true
	target.timer.Stop()
	delete(v.handles, target.handle)
}

func (v *Voter) newTargetLocked(check *check, parsed spec.Target) *target {
	random := rand.NewPCG(cmp.Or(v.cfg.Seed, rand.Uint64()), uint64(crc32.ChecksumIEEE([]byte(parsed.Host))))
	phase := time.Duration(random.Uint64() % uint64(check.probe.Period))
	target := &target{check: check, parsed: parsed, phase: phase, tally: tally{vote: spec.VoteMissing}}
	target.due = v.nextSlot(target, time.Now())
	target.timer = time.AfterFunc(time.Until(target.due), func() { v.probe(target) })
	return target
}

// nextSlot returns the first time in the target's schedule after the given one.
func (v *Voter) nextSlot(target *target, after time.Time) time.Time {
	period := target.check.probe.Period
	return after.Add(period - (after.Sub(v.start)+target.phase)%period)
}

// hurryLocked moves a target's next attempt forward, and has its result sent at once.
func (v *Voter) hurryLocked(target *target) {
	target.awaited = true
	due := v.hurried.Add(hurryGap)
	if now := time.Now(); due.Before(now) {
		due = now
	}
	if !target.running && due.Before(target.due) {
		v.hurried = due
		target.due = due
		target.timer.Reset(time.Until(due))
	}
}

// probe makes a target's attempt and schedules the next one.
func (v *Voter) probe(target *target) {
	v.mu.Lock()
	if target.running || target.removed || v.ctx.Err() != nil {
		v.mu.Unlock()
		return
	}
	target.running = true
	v.attempts.Add(1)
	v.mu.Unlock()
	defer v.attempts.Done()
	attempt := v.attempt(target.check, &target.parsed)

	v.mu.Lock()
	defer v.mu.Unlock()
	target.running = false
	if target.removed || attempt == nil {
		return
	}
	before := target.tally
	undecided := target.add(attempt, &target.check.probe)
	if undecided {
		target.due = attempt.Time.Add(min(retryAfter, target.check.probe.Period))
	} else {
		target.due = v.nextSlot(target, attempt.Time)
	}
	target.timer.Reset(time.Until(target.due))
	changed := before.last == nil || target.vote != before.vote || target.errored() != before.errored()
	v.reportLocked(target, attempt, false, target.awaited || changed)
	target.awaited = false
}

// attempt waits for a slot and makes an attempt. It returns nil if the Voter stops.
func (v *Voter) attempt(check *check, target *spec.Target) *spec.CheckAttempt {
	ctx := v.ctx
	slots := 1
	if check.probe.Addresses == spec.AllAddresses {
		// Each address needs a slot. A wait for more during the attempt would use up its timeout, so it begins with the maximum.
		slots = min(handler.MaxAddresses, v.cfg.MaxInFlight)
		ctx = handler.WithAddressCount(ctx, func(count int) {
			unused := max(0, slots-count)
			v.slots.Release(int64(unused))
			slots -= unused
		})
	}
	if v.slots.Acquire(ctx, int64(slots)) != nil {
		return nil
	}
	defer func() { v.slots.Release(int64(slots)) }()
	attempt := check.attempt(ctx, target)
	if v.ctx.Err() != nil {
		return nil
	}
	return attempt
}
