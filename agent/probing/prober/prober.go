// Package prober schedules the probes of a node, runs them with limited concurrency and reports the
// results.
//
// A waiting probe is an entry in a timing wheel and has no goroutine or timer. Probes that are due
// at about the same time share one wake-up.
//
// An agent that is short of CPU must not fail healthy containers. If an attempt times out because
// the agent was stalled, the attempt does not count (stall.go). If many attempts start late, the
// prober reports that it is overloaded (overload.go).
//
// agent/probing/attempt executes a single attempt, and agent/probing/health applies the thresholds.
// Comments cite the numbered rules of docs/reference/probes.md.
package prober

import (
	"context"
	"fmt"
	"hash/fnv"
	"log/slog"
	"runtime/debug"
	"slices"
	"strings"
	"sync"
	"time"
	"unicode/utf8"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/probing/attempt"
	"github.com/musterhq/muster/agent/probing/health"
	"github.com/musterhq/muster/agent/probing/wheel"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// FineSlot is the finest precision with which probes are scheduled. Every result of SlotWidth
	// is a multiple of it.
	FineSlot = 5 * time.Millisecond
	// MaxSlot is the longest delay that the prober adds to an attempt so that several probes share
	// one wake-up. See SlotWidth.
	MaxSlot = 100 * time.Millisecond
	// MaxInFlight is the maximum number of concurrent attempts. Further attempts must wait, and the
	// waiting time is reported as their lag.
	MaxInFlight = 256
	// maxAttempts limits how often a probe is tried each time it is due. The prober retries only if
	// the probe could not be executed (the outcome "errored"), not if it failed (rule 4.1 of
	// docs/reference/probes.md).
	maxAttempts = 3
	// maxOutput limits the recorded output of an attempt, in bytes.
	maxOutput = 1 << 10
)

// SlotWidth returns the scheduling precision for a probe with the given period. An attempt starts
// late by at most this duration, unless the agent is short of CPU. A longer duration saves CPU,
// because more probes share one wake-up.
func SlotWidth(period time.Duration) time.Duration {
	switch {
	case period >= 10*time.Second:
		return MaxSlot
	case period >= 2*time.Second:
		return MaxSlot / 2
	}
	return FineSlot
}

// Target describes one probe and the state of its container.
type Target struct {
	ID      spec.ProbeID
	Pod     spec.ObjectName
	Probe   *spec.Probe
	Address string
	Ports   []spec.Port
	// Dial is optional. It opens the connections of a probe that sets the field "host"; see
	// attempt.Request.
	Dial attempt.DialFunc
	// PodPorts decides whether a failed HTTP probe keeps its answer. It is fixed for an instance.
	PodPorts attempt.PodPorts
	// Instance, StartedAt and Running describe the container's newest instance.
	Instance  container.ContainerID
	StartedAt time.Time
	Running   bool
	// Started is true once the container has passed its startup probe, if it has one. Liveness and
	// readiness probes then run, and the startup probe stops.
	Started bool
	// Adopted means that the instance was started before the agent restarted.
	Adopted bool
	// ReportFirst makes the prober always report an instance's first verdict. Otherwise, the first
	// success of a liveness probe is not reported, because success is the default.
	ReportFirst bool
	// Deferred is true if the container has failed its liveness probe, but must wait for the
	// coordinator's permission to restart. The probe keeps running at its normal period.
	Deferred bool
}

// verdictReason returns the reason for a verdict that was set because the container's state
// changed, and not because of an attempt. The parameter fresh is true if the prober sees this
// container instance for the first time.
func (r *Target) verdictReason(fresh bool) spec.VerdictReason {
	switch {
	case fresh && r.Adopted:
		return spec.ReasonAgentRestarted
	case !r.Running:
		return spec.ReasonContainerExited
	}
	return spec.ReasonContainerStarted
}

// Report is the result of an attempt. The prober reports only results that may affect the pod, for
// example by causing an event or a restart. It has no answer, because events must not contain one.
type Report struct {
	ID       spec.ProbeID
	Instance container.ContainerID
	Outcome  spec.Outcome
	Output   string
	// Verdict is the probe's state after successThreshold and failureThreshold are applied. It is
	// ResultUnknown until the instance reaches one of these thresholds, and becomes unknown again
	// when the agent restarts.
	Verdict spec.Result
}

// Config contains a prober's callbacks. They must not call the prober, and only Attempt may block.
type Config struct {
	// Attempt runs one attempt. It may block for up to the probe's timeout.
	Attempt func(ctx context.Context, q *attempt.Request) attempt.Result
	// Begin starts an attempt without blocking; see attempt.Attempter.Begin. It may be nil.
	Begin func(ctx context.Context, q *attempt.Request, done attempt.Callback) (attempt.Result, attempt.Progress)
	// Report is called after an attempt that did not give OutcomeSuccess, changed the verdict, or
	// followed an errored attempt. If Target.ReportFirst is set, Report is also called for the
	// first verdict of each container instance.
	Report func(Report)
	// Result is called each time a probe has run. If the probe was retried, Result receives only
	// the last attempt.
	Result func(spec.ProbeID, spec.Attempt)
	// Last is an optional callback that supplies ProbeState.Last. It returns the probe's latest
	// attempt that was passed to Result, or nil if there is none.
	Last func(spec.ProbeID) *spec.Attempt
	// StateChanged is called when one of these changes: the probe's verdict, the attempt that
	// caused the verdict, the container instance, or whether the probe can be executed.
	StateChanged func(spec.ProbeState)
	// Late, if not nil, returns how long the agent process was stalled since the given time. Tests
	// use it to replace the real measurement.
	Late func(began time.Time) time.Duration
	// Overload is called when the prober falls behind its schedule, and again when it has caught
	// up. It may be nil.
	Overload func(spec.ProbeLateness)
	// Removed is called when a probe is removed.
	Removed func(spec.ObjectName, spec.ProbeID)
	Metrics Metrics
	Log     *slog.Logger
}

// Metrics counts probe runs in the same way as the kubelet.
type Metrics interface {
	// Run records that a probe has succeeded or failed, and how long it took. If the probe was
	// retried, the duration is that of the last attempt.
	Run(pod spec.ObjectName, id spec.ProbeID, r spec.Result, took time.Duration)
	// Lag records the delay between the scheduled and the actual start of an attempt.
	Lag(d time.Duration)
}

// entry is the scheduling state of one probe, guarded by Prober.mu. Keep it small, since a node may
// have thousands.
//
// The flags queued and running are never both set. Together with the flag removed, they define four
// states:
//
//	idle     The probe is not enabled. Prober.Set queues it when that changes.
//	queued   The next attempt starts at the time due, or later if MaxInFlight attempts are running.
//	running  An attempt is in progress. When it ends, Prober.scheduleNext makes the probe queued or idle.
//	removed  No attempt starts, and the result of a running one is dropped. The wheel may still refer to the entry.
type entry struct {
	id  spec.ProbeID
	pod spec.ObjectName
	// request is replaced rather than modified, because a running attempt may still use it.
	request *attempt.Request
	tracker health.Tracker
	phase   time.Duration
	// started is Target.StartedAt converted to the monotonic clock.
	started time.Time
	// periodStart is the planned time of the attempt, before it is rounded up to a multiple of
	// SlotWidth. Later attempts are planned at whole periods after this time.
	periodStart moment
	// due is when the attempt will start. It is the planned time, rounded up to a multiple of
	// SlotWidth.
	due moment
	// inconclusiveSince is the time of the first inconclusive attempt since the last success, or
	// zero if there was none. An attempt is inconclusive if it timed out while the agent was
	// stalled.
	inconclusiveSince moment
	// errored is set while the probe cannot be executed. It is the error message of the first
	// attempt that had this problem.
	errored string
	// reason says why the probe has its current verdict. The field cause is the attempt that led to
	// the verdict, or nil. See spec.VerdictChange.
	reason spec.VerdictReason
	cause  *spec.Attempt
	// last is the outcome of the latest attempt. It is zero if there has been no attempt yet.
	last spec.Outcome
	// thresholdMet is true once the instance has reached a success or failure threshold. An agent
	// restart resets it.
	thresholdMet bool
	// causeFinal is true once the field cause holds the attempt that reached the success or failure
	// threshold. That field then stays the same until the verdict changes.
	causeFinal  bool
	reportFirst bool
	queued      bool
	running     bool
	// again means that another attempt must start as soon as the current one ends. It is set if the
	// probe is triggered during an attempt, or if the container's instance changes during an
	// attempt.
	again   bool
	removed bool
}

// Prober runs the probes of a node. It is safe for concurrent use, and only Run and RunExtra block.
type Prober struct {
	cfg   Config
	clock clock
	wake  chan struct{}
	slots chan struct{}
	// extraSlots is the semaphore for the attempts of RunExtra.
	extraSlots chan struct{}
	// runs is the channel on which idle worker goroutines receive work. Reusing a worker is cheaper
	// than starting a goroutine, whose stack would have to grow again.
	runs chan *run
	// wg counts the workers and the non-blocking attempts in flight.
	wg sync.WaitGroup

	monitor stallMonitor

	mu      sync.Mutex
	entries map[spec.ProbeID]*entry
	wheel   wheel.Wheel[moment, *entry]
	// free holds up to MaxInFlight values of the type run that have finished and can be reused.
	free     []*run
	overload overload
}

// New returns a Prober. No probe runs before Run is called.
func New(cfg Config) *Prober {
	return &Prober{
		cfg: cfg, clock: clock{time.Now()}, wake: make(chan struct{}, 1), slots: make(chan struct{}, MaxInFlight), runs: make(chan *run),
		entries: map[spec.ProbeID]*entry{}, extraSlots: make(chan struct{}, maxExtraInFlight),
	}
}

// phaseOf returns the point within each period at which the probe should run, as an offset from the
// period's start. The offset is a hash of the probe's ID, which spreads probes evenly over time.
func phaseOf(id spec.ProbeID, period time.Duration) time.Duration {
	h := fnv.New64a()
	h.Write([]byte(id.PodUID))
	h.Write([]byte(id.Container))
	h.Write([]byte{byte(id.Kind)})
	return time.Duration(h.Sum64() % uint64(max(period, 1)))
}

// untilPhase returns the delay from the given time until the probe's next preferred start time.
// That time comes once per period, at a fixed offset (see phaseOf). The delay is less than one
// period.
func (w *entry) untilPhase(at moment) time.Duration {
	period := max(w.request.Probe.Period, 1)
	return (w.phase - time.Duration(at)%period + period) % period
}

// Set adds or updates a probe. If the container instance has changed, the probe's counters and
// verdict are reset.
func (p *Prober) Set(r Target) {
	at := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.entries[r.ID]
	if w == nil {
		w = &entry{id: r.ID, tracker: health.New(r.ID.Kind, r.Probe), phase: phaseOf(r.ID, r.Probe.Period)}
		p.entries[r.ID] = w
	}
	fresh := w.request == nil || r.Instance != w.request.Instance || w.tracker.Instance() == ""
	if fresh || r.Probe != w.request.Probe || r.Address != w.request.Address || !slices.Equal(r.Ports, w.request.Ports) {
		w.request = &attempt.Request{Probe: r.Probe, Address: r.Address, Ports: r.Ports, Instance: r.Instance, Dial: r.Dial, PodPorts: r.PodPorts}
	}
	if fresh {
		// A new instance does not inherit the schedule of the previous one.
		w.started = at.Add(-max(0, at.Sub(r.StartedAt)))
		w.queued = false
	}
	w.pod = r.Pod
	w.reportFirst = r.ReportFirst
	changed := w.tracker.SetContainer(health.Container{
		Instance: string(r.Instance), StartedAt: w.started, Running: r.Running, Started: r.Started, Adopted: r.Adopted, Deferred: r.Deferred,
	}, at)
	if fresh {
		w.thresholdMet = false
		w.errored = ""
		w.inconclusiveSince = 0
		w.again = w.running
	}
	if changed || fresh {
		w.reason = r.verdictReason(fresh)
		w.cause = nil
		w.causeFinal = false
		p.cfg.StateChanged(w.state(p.last(w)))
	}
	// Run the first attempt as soon as the probe is enabled, instead of up to a period later.
	if w.tracker.Enabled() && !w.running && !w.queued {
		now, next := p.clock.of(at), p.clock.of(w.tracker.DelayEnd())
		if r.Deferred {
			next = max(next, w.periodStart.add(r.Probe.Period))
		}
		if next <= now {
			next = now
			if r.Adopted {
				// The agent has restarted. Wait for this probe's own offset within its period, so
				// that the probes don't all run at once.
				next = now.add(w.untilPhase(now))
			}
		}
		p.queue(w, next, next)
	}
}

// Remove removes a probe. It ignores unknown IDs. A readiness probe is removed only together with
// its container, so Remove first sets its verdict to failure.
func (p *Prober) Remove(id spec.ProbeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.entries[id]; w != nil {
		if id.Kind == spec.Readiness && w.tracker.SetContainer(health.Container{Instance: w.tracker.Instance()}, time.Now()) {
			w.reason, w.cause = spec.ReasonContainerExited, nil
			p.cfg.StateChanged(w.state(nil))
		}
		w.removed = true
		delete(p.entries, id)
		p.cfg.Removed(w.pod, id)
	}
}

// Trigger runs a probe immediately and restarts its period (rule 5.5 of docs/reference/probes.md).
// It does nothing if the probe is not allowed to run now.
func (p *Prober) Trigger(id spec.ProbeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.entries[id]
	now := time.Now()
	if w == nil || !w.tracker.MayRun(now) {
		return
	}
	if w.running {
		w.again = true
		return
	}
	p.queue(w, p.clock.of(now), p.clock.of(now))
}

// Lateness returns statistics on late attempts since the previous call.
func (p *Prober) Lateness() spec.ProbeLateness {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.overload.read()
}

// States returns the current state of every probe.
func (p *Prober) States() []spec.ProbeState {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := make([]spec.ProbeState, 0, len(p.entries))
	for _, w := range p.entries {
		out = append(out, w.state(p.last(w)))
	}
	return out
}

// last returns the probe's latest attempt, or nil.
func (p *Prober) last(w *entry) *spec.Attempt {
	if p.cfg.Last == nil {
		return nil
	}
	return p.cfg.Last(w.id)
}

func (w *entry) state(last *spec.Attempt) spec.ProbeState {
	cfg := w.request.Probe
	return spec.ProbeState{
		ID: w.id, Pod: w.pod, Handler: cfg.HandlerName(), Period: cfg.Period, Verdict: w.tracker.Verdict(),
		Since: w.tracker.Since(), RunLength: w.tracker.RunLength(), Last: last, ErroredReason: w.errored, Reason: w.reason, Cause: w.cause,
	}
}

// queue schedules the probe to run at runAt, replacing any earlier schedule. Its next period is
// counted from periodStart.
func (p *Prober) queue(w *entry, periodStart, runAt moment) {
	w.periodStart = periodStart
	w.queued = true
	var soonest bool
	w.due, soonest = p.wheel.Add(w, runAt, SlotWidth(w.request.Probe.Period))
	if soonest {
		wake.Notify(p.wake)
	}
}

// Run runs probes until ctx ends, then waits for the attempts in flight.
func (p *Prober) Run(ctx context.Context) error {
	defer p.wg.Wait()
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	var waiting []*entry
	for {
		p.mu.Lock()
		waiting = p.wheel.Take(p.clock.now(), waiting)
		next, queued := p.wheel.Next()
		p.mu.Unlock()
		begun := 0
		for _, w := range waiting {
			if !p.begin(ctx, w) {
				break
			}
			begun++
		}
		waiting = slices.Delete(waiting, 0, begun)
		pause := time.Hour
		if queued {
			pause = next.sub(p.clock.now())
		}
		timer.Reset(max(0, pause))
		free := p.slots
		if len(waiting) == 0 {
			free = nil
		}
		select {
		case <-ctx.Done():
			return nil
		case <-timer.C:
		case <-p.wake:
		case free <- struct{}{}:
			<-p.slots // release the semaphore again; this case only waits for a free slot
		}
	}
}

// begin starts the probe if it is due. It returns false if the probe must wait because MaxInFlight
// attempts are already running.
func (p *Prober) begin(ctx context.Context, w *entry) bool {
	now := time.Now()
	r, ok := p.admit(w, now)
	if r == nil {
		return ok
	}
	r.ctx, r.began = ctx, now
	if p.cfg.Begin != nil {
		p.wg.Add(1)
		r.watch()
		switch res, begun := p.cfg.Begin(ctx, r.request, r); begun {
		case attempt.Finished:
			r.Done(res)
			return true
		case attempt.Pending:
			return true
		}
		r.lateness() // stop measuring stalls; runAttempts starts a new measurement
		p.wg.Done()
	}
	p.dispatch(r)
	return true
}

// admit decides whether the probe can start now. If so, it counts the probe against MaxInFlight and
// returns the state for this execution. It returns (nil, true) if the probe should not run now, and
// (nil, false) if MaxInFlight is reached.
func (p *Prober) admit(w *entry, now time.Time) (*run, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	lag := p.clock.of(now).sub(w.due)
	if w.removed || w.running || !w.queued || lag < 0 {
		return nil, true // the probe was removed, started or rescheduled after it was queued
	}
	if !w.tracker.MayRun(now) {
		w.queued = false
		if w.tracker.Enabled() {
			opens := p.clock.of(w.tracker.DelayEnd())
			p.queue(w, opens, opens)
		}
		return nil, true
	}
	select {
	case p.slots <- struct{}{}:
	default:
		return nil, false
	}
	w.running, w.queued = true, false
	var r *run
	if n := len(p.free); n > 0 {
		r = p.free[n-1]
		p.free = p.free[:n-1]
	} else {
		r = &run{p: p, watched: watch{m: &p.monitor}}
	}
	r.entry = w
	r.request = w.request
	r.lag = lag
	r.attempts = 0
	if stats, changed := p.overload.begin(now, lag, w.request.Probe.Period); changed && p.cfg.Overload != nil {
		p.cfg.Overload(stats)
	}
	return r, true
}

// run is one scheduled attempt of a probe, together with its retries. It makes at most maxAttempts
// attempts in total.
type run struct {
	p        *Prober
	ctx      context.Context
	entry    *entry
	request  *attempt.Request
	began    time.Time     // start of the current attempt
	lag      time.Duration // how late the first attempt started
	attempts int           // number of finished attempts
	// watched measures how long the agent process is stalled during the attempt. It is unused if
	// Config.Late is set.
	watched watch
}

// watch starts measuring how long the agent process is stalled during the attempt.
func (r *run) watch() {
	if r.p.cfg.Late == nil {
		r.watched.begin(r.request.Probe.Timeout)
	}
}

// lateness returns how long the agent process was stalled during the attempt, and stops measuring.
func (r *run) lateness() time.Duration {
	if r.p.cfg.Late != nil {
		return r.p.cfg.Late(r.began)
	}
	return r.watched.end()
}

// Done receives the result of an attempt that Config.Begin started.
func (r *run) Done(res attempt.Result) {
	p, lateness := r.p, r.lateness()
	defer p.wg.Done()
	r.attempts++
	if res.Outcome == spec.OutcomeErrored && r.ctx.Err() == nil {
		p.dispatch(r)
		return
	}
	r.end(&res, lateness)
}

// dispatch executes r on an idle worker goroutine, or on a new one if none is idle.
func (p *Prober) dispatch(r *run) {
	select {
	case p.runs <- r:
	default:
		p.wg.Go(func() { p.work(r) })
	}
}

// work is a worker goroutine. It runs the given probe, and then the probes from p.runs until the
// context ends. MaxInFlight limits the number of workers.
func (p *Prober) work(r *run) {
	ctx := r.ctx
	for {
		r.runAttempts()
		select {
		case r = <-p.runs:
		case <-ctx.Done():
			return
		}
	}
}

// runAttempts repeats the probe until an attempt ends without an error or maxAttempts is reached.
// It then records the last result.
func (r *run) runAttempts() {
	for {
		r.began = time.Now()
		r.watch()
		res := r.p.attempt(r.ctx, r.request)
		lateness := r.lateness()
		r.attempts++
		if res.Outcome != spec.OutcomeErrored || r.attempts >= maxAttempts || r.ctx.Err() != nil {
			r.end(&res, lateness)
			return
		}
	}
}

// end applies the result of the last attempt. Afterwards, the probe no longer counts against
// MaxInFlight.
func (r *run) end(res *attempt.Result, lateness time.Duration) {
	p := r.p
	p.mu.Lock()
	r.applyResult(res, lateness)
	r.ctx, r.entry, r.request = nil, nil, nil
	p.free = append(p.free, r)
	p.mu.Unlock()
	<-p.slots
}

// applyResult records the result and schedules the probe's next attempt. It drops results for
// removed probes and replaced instances.
func (r *run) applyResult(res *attempt.Result, lateness time.Duration) {
	p, w := r.p, r.entry
	took := time.Since(r.began)
	w.running = false
	if w.removed || r.ctx.Err() != nil {
		return
	}
	if w.request.Instance == r.request.Instance {
		if res.Outcome == spec.OutcomeFailure && w.inconclusive(took, lateness, p.clock.of(r.began.Add(took))) {
			res.Outcome = spec.OutcomeInconclusive
			res.Output = fmt.Sprintf("the agent was stalled for %v: %s", lateness.Round(time.Millisecond), res.Output)
		} else if res.Outcome == spec.OutcomeSuccess || res.Outcome == spec.OutcomeWarning {
			w.inconclusiveSince = 0
		}
		p.record(w, res, r.began, took, r.lag)
	}
	p.scheduleNext(w, w.due.add(r.lag))
}

// attempt executes a probe once. It turns a panic into OutcomeErrored, so a bug in a probe handler
// cannot crash the agent (rule 5.1.5 of docs/reference/probes.md).
func (p *Prober) attempt(ctx context.Context, q *attempt.Request) (res attempt.Result) {
	defer func() {
		if r := recover(); r != nil {
			p.cfg.Log.Error("an attempt panicked", "handler", q.Probe.HandlerName(), "panic", r, "stack", string(debug.Stack()))
			res = attempt.Result{Outcome: spec.OutcomeErrored, Output: fmt.Sprintf("a bug in muster: panic: %v", r), CPU: -1}
		}
	}()
	return p.cfg.Attempt(ctx, q)
}

// record updates the probe's verdict with a result and calls the callbacks in Config.
func (p *Prober) record(w *entry, res *attempt.Result, start time.Time, took, lag time.Duration) {
	now := time.Now()
	result := resultOf(res.Outcome)
	a := spec.Attempt{
		Start: start, Outcome: res.Outcome, Result: result, Duration: took, CPU: res.CPU, Lag: lag,
		Instance: string(w.request.Instance), Output: sanitizeOutput(res.Output), HTTPStatus: res.HTTPStatus, Answer: res.Answer,
	}
	w.last = a.Outcome
	p.cfg.Result(w.id, a)
	p.cfg.Metrics.Lag(lag)
	changed := w.tracker.Observe(result, now)
	newCause := w.updateCause(&a, changed)
	confirmsVerdict := result != spec.ResultUnknown && w.tracker.Verdict() == result
	hasVerdict := changed || confirmsVerdict
	isFirstVerdict := hasVerdict && !w.thresholdMet
	if isFirstVerdict {
		w.thresholdMet = true
	}
	switch {
	case res.Outcome == spec.OutcomeErrored && w.errored == "":
		w.errored = a.Output
		changed = true
	case res.Outcome != spec.OutcomeErrored && w.errored != "":
		w.errored = ""
		changed = true
	}
	if changed || newCause {
		last := a
		p.cfg.StateChanged(w.state(&last))
	}
	if result != spec.ResultUnknown {
		p.cfg.Metrics.Run(w.pod, w.id, result, took)
	}
	reportsFirstVerdict := w.reportFirst && isFirstVerdict
	if changed || res.Outcome != spec.OutcomeSuccess || reportsFirstVerdict {
		verdict := spec.ResultUnknown
		if w.thresholdMet {
			verdict = w.tracker.Verdict()
		}
		p.cfg.Report(Report{ID: w.id, Instance: w.request.Instance, Outcome: res.Outcome, Output: a.Output, Verdict: verdict})
	}
}

// updateCause decides whether the attempt a is the one that explains the probe's verdict. If so, it
// stores the attempt in w.cause and returns true. The caller must first pass the attempt's result
// to w.tracker.Observe.
//
// Normally the cause is the attempt that changed the verdict. But some verdicts don't come from an
// attempt. For example, a readiness probe begins with the verdict failure, and may keep it forever.
// The cause is then the first attempt that confirms the verdict or can't be executed. That attempt
// often only shows that the server is still starting, so the attempt that reaches the threshold
// replaces it. If the server was still starting then too, its first answer replaces that. Later
// attempts do not replace the cause, because the coordinator would have to store each change.
func (w *entry) updateCause(a *spec.Attempt, verdictChanged bool) bool {
	confirms := a.Result != spec.ResultUnknown && a.Result == w.tracker.Verdict()
	mayBeFirstCause := confirms || a.Outcome == spec.OutcomeErrored
	switch {
	case verdictChanged:
		w.reason = spec.ReasonThreshold
		w.causeFinal = true
	case confirms && !w.causeFinal && w.tracker.AtThreshold():
		w.causeFinal = true
	case w.cause == nil && mayBeFirstCause:
	case confirms && a.Answer != "" && w.awaitsFirstResponse():
	default:
		return false
	}
	w.cause = a.AsCause()
	return true
}

// awaitsFirstResponse reports whether the probe still has its initial verdict, with a cause that
// has no HTTP response. w.cause must be set.
func (w *entry) awaitsFirstResponse() bool {
	return w.reason == spec.ReasonContainerStarted && w.cause.HTTPStatus == 0 && w.cause.Answer == ""
}

// sanitizeOutput replaces invalid UTF-8 with U+FFFD and truncates the output to maxOutput bytes, at
// a character boundary.
func sanitizeOutput(output string) string {
	output = strings.ToValidUTF8(output[:min(len(output), maxOutput+utf8.UTFMax-1)], "\uFFFD")
	for len(output) > maxOutput {
		_, n := utf8.DecodeLastRuneInString(output)
		output = output[:len(output)-n]
	}
	return output
}

// resultOf maps an outcome to success, failure or unknown (rule 4.2).
func resultOf(o spec.Outcome) spec.Result {
	switch o {
	case spec.OutcomeSuccess, spec.OutcomeWarning:
		return spec.ResultSuccess
	case spec.OutcomeFailure:
		return spec.ResultFailure
	}
	return spec.ResultUnknown
}

// scheduleNext queues the probe for its next period. If the last attempt began several periods
// late, those periods are skipped, so that no burst of attempts follows. If the attempt itself
// lasted longer than a period, the next one starts immediately (rule 5.1.3 of
// docs/reference/probes.md).
//
// scheduleNext also spreads out the probes of pods that started together. After each success, it
// delays the next attempt by up to a tenth of the period, until the probe runs at its own offset
// (see phaseOf).
func (p *Prober) scheduleNext(w *entry, began moment) {
	again := w.again
	w.again = false
	if !w.tracker.Enabled() {
		return // Prober.Set will queue the probe when it is enabled again
	}
	now := p.clock.now()
	period := w.request.Probe.Period
	if again {
		p.queue(w, now, now)
		return
	}
	passed := max(0, began.sub(w.periodStart))/period + 1
	// During overload, skip the periods that have passed until now. The probe then goes to the back
	// of the queue, so that all probes get an equal share.
	if p.overload.active {
		passed = max(1, now.sub(w.periodStart)/period)
	}
	next := w.periodStart.add(passed * period)
	if soon := began.add(inconclusiveRetry); w.last == spec.OutcomeInconclusive && soon < next {
		// The attempt timed out while the agent was stalled, so try again soon. This extra attempt
		// does not shift the regular schedule.
		p.queue(w, w.periodStart, max(soon, now))
		return
	}
	if resultOf(w.last) == spec.ResultSuccess {
		next = next.add(min(w.untilPhase(next), period/10))
	}
	p.queue(w, next, max(next, now))
}
