// Package checks runs an agent's side of checks. A [Voter] gets its targets from the coordinator
// and probes them. It applies the check's thresholds to the attempts, and the result is the node's
// vote on a target. It reports both the attempts and the votes. It keeps probing while the
// coordinator is unreachable.
//
// schedule.go starts the attempts, tally.go applies the thresholds, flaky.go counts scattered
// failures, and stream.go talks to the coordinator. Package handler makes the attempts. A Voter
// shares no queue, limit or stream with the probes of pods, so targets that don't respond can't
// delay these probes.
package checks

import (
	"cmp"
	"context"
	"crypto/sha256"
	"hash/crc32"
	"log/slog"
	"math/rand/v2"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/semaphore"

	"github.com/musterhq/muster/agent/checks/handler"
	"github.com/musterhq/muster/agent/probing/wheel"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// MaxInFlight is the usual limit of concurrent attempts. It keeps 4,096 targets on schedule, even
// if each attempt lasts a whole period.
const MaxInFlight = 4096

// AttemptFunc makes one attempt at a target. It is called concurrently, and must return soon after
// ctx ends.
type AttemptFunc func(ctx context.Context, target *check.Target) *check.Attempt

// Config configures a Voter.
type Config struct {
	// Compile prepares the attempts of all checks with the same settings. secrets has the values of
	// Secrets by "NAME/KEY".
	Compile func(handler spec.CheckHandler, probe *check.Probe, secrets map[string][]byte) AttemptFunc
	// FindRoute finds the routers on the way to an address of a target. The function must limit its
	// own concurrency. It may be nil if the node does not offer route traces to the coordinator
	// (spec.NodeInfo.CheckTrace).
	FindRoute func(ctx context.Context, target *check.Target, address string) *check.Path
	// MaxInFlight limits the number of concurrent attempts. Further attempts start late.
	MaxInFlight int
	// Seed makes the schedule of each target repeatable, for simulations. If Seed is 0, the
	// schedule is random.
	Seed uint64
	Log  *slog.Logger
}

// Voter probes a node's targets. It is safe for concurrent use.
type Voter struct {
	cfg   Config
	slots *semaphore.Weighted
	// start is the origin of the times in the schedule.
	start time.Time
	// ctx ends when Run returns. The WaitGroup attempts counts the goroutines that use ctx.
	ctx      context.Context
	cancel   context.CancelFunc
	attempts sync.WaitGroup
	// wake notifies Run when a newly queued attempt is due before all others.
	wake chan struct{}
	// jobs passes attempts to waiting workers. idle is the number of these workers.
	jobs chan func()
	idle atomic.Int32

	mu      sync.Mutex
	checks  map[string]*assignedCheck // by UID
	handles map[uint64]*target
	// out has the unsent reports of the open stream. It is nil if no stream is open.
	out *outbox
	// hurried is the start time of the latest attempt that hurryLocked has moved forward.
	hurried time.Duration
	wheel   wheel.Wheel[time.Duration, *target]
	// load is the sum of target.load over all targets.
	load     float64
	compiled map[settingsKey]*settings
}

type assignedCheck struct {
	*settings
	targets []*target
}

// settings is the compiled form of a check's probe settings and Secrets. It takes more memory than
// a target, so all checks with equal settings (the same settingsKey) share one value.
type settings struct {
	key     settingsKey
	probe   check.Probe
	attempt AttemptFunc
	// users counts the checks that share these settings. Voter.mu guards it.
	users int
}

type settingsKey struct {
	handler spec.CheckHandler
	digest  [sha256.Size]byte
}

// target is one URL of a check. Voter.mu guards it, except for checkUID, url and parsed, which
// never change.
// It has three states:
//
//	queued   The wheel has the target, and its next attempt starts at the time due.
//	running  An attempt runs or waits for its slots. No second attempt starts. Voter.record queues the target again.
//	removed  settings is nil. No attempt starts, and the result of a running one is dropped.
type target struct {
	// settings becomes nil when the target is removed, which releases the check's Secrets. The
	// timer wheel keeps a removed target until its next attempt is due, and the Secrets must not
	// stay in memory that long.
	settings *settings
	checkUID string
	url      string
	parsed   check.Target
	// handle is the number by which the coordinator identifies the target on the open stream. It is
	// 0 until the coordinator assigns one.
	handle uint64
	// phase is a random offset of the target's schedule, below two periods; see placeInPeriod. It
	// spreads the attempts of all targets.
	phase   time.Duration
	due     time.Duration
	running bool
	// awaited is true if the coordinator waits for the next attempt, so its result must be sent at
	// once.
	awaited bool
	tally
}

// New returns a Voter without targets.
func New(cfg Config) *Voter {
	v := &Voter{cfg: cfg, slots: semaphore.NewWeighted(int64(cfg.MaxInFlight)), start: time.Now(), checks: map[string]*assignedCheck{},
		handles: map[uint64]*target{}, compiled: map[settingsKey]*settings{}, wake: make(chan struct{}, 1), jobs: make(chan func())}
	v.ctx, v.cancel = context.WithCancel(context.Background())
	return v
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
		check.users--
		if check.users == 0 {
			delete(v.compiled, check.key)
		}
	}
}

func (v *Voter) removeTargetLocked(target *target) {
	v.load -= target.load()
	target.settings = nil
	delete(v.handles, target.handle)
}

func (v *Voter) newTargetLocked(c *assignedCheck, checkUID, url string) *target {
	parsed, _ := check.ParseTarget(url) // the coordinator has validated it
	random := rand.NewPCG(cmp.Or(v.cfg.Seed, rand.Uint64()), uint64(crc32.ChecksumIEEE([]byte(parsed.Host))))
	phase := time.Duration(random.Uint64() % uint64(2*c.probe.Period))
	target := &target{settings: c.settings, checkUID: checkUID, url: url, parsed: parsed, phase: phase, tally: tally{vote: check.VoteMissing}}
	c.targets = append(c.targets, target)
	v.load += target.load()
	v.scheduleLocked(target, time.Since(v.start))
	return target
}

// record counts and reports a target's attempt, and schedules the next one.
func (v *Voter) record(target *target, attempt *check.Attempt) {
	v.mu.Lock()
	defer v.mu.Unlock()
	target.running = false
	if target.settings == nil || attempt == nil {
		return
	}
	// Only trials show the steps. In a vote, they would cost memory on the coordinator for each
	// target and node.
	attempt.Steps = nil
	before := target.tally
	probe := &target.settings.probe
	began := attempt.Time.Sub(v.start)
	if undecided := target.add(attempt, probe); undecided {
		v.queueLocked(target, began+min(retryAfter, probe.Period), hurryGap)
	} else {
		v.scheduleLocked(target, began)
	}
	changed := before.last == nil || target.vote != before.vote || target.errored() != before.errored()
	delay := sendEvery
	switch {
	case target.awaited || changed:
		delay = 0
	case target.vote == check.VotePass && before.last.Outcome == spec.OutcomeSuccess && attempt.Outcome == spec.OutcomeSuccess:
		delay = routineDelay(probe.Period)
	}
	v.reportLocked(target, attempt, false, delay)
	target.awaited = false
}

// slotsOf returns how many units of the semaphore v.slots an attempt must acquire before it starts.
// An attempt needs one slot for each address that it probes. If a check probes all addresses of a
// name, their number is known only after the DNS lookup. Waiting for more slots at that point would
// use up the attempt's timeout. So such an attempt acquires the maximum first, and releases the
// unused slots later.
func (v *Voter) slotsOf(settings *settings) int {
	if settings.probe.Addresses == check.AllAddresses {
		return min(handler.MaxAddresses, v.cfg.MaxInFlight)
	}
	return 1
}

// acquire waits for the slots of an attempt. It returns false if ctx ends.
func (v *Voter) acquire(ctx context.Context, settings *settings) bool {
	return v.slots.Acquire(ctx, int64(v.slotsOf(settings))) == nil
}

// attempt probes a target once. The caller must have called acquire, and this method releases
// the acquired slots. It returns nil if ctx ends.
func (v *Voter) attempt(ctx context.Context, settings *settings, target *check.Target) *check.Attempt {
	slots := v.slotsOf(settings)
	if slots > 1 {
		ctx = handler.WithAddressCount(ctx, func(count int) {
			unused := max(0, slots-count)
			v.slots.Release(int64(unused))
			slots -= unused
		})
	}
	defer func() { v.slots.Release(int64(slots)) }()
	attempt := settings.attempt(ctx, target)
	if ctx.Err() != nil {
		return nil
	}
	return attempt
}
