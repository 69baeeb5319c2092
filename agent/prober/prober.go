// Package prober says when each probe of a node is asked, makes the attempts with a bounded number under way, and tells
// what has come of them. A waiting probe is a row in a wheel, not a goroutine or a timer: rows that are due at nearly
// the same moment are started by one wake-up. What an attempt is, is agent/probe's; what outcomes count for is
// agent/health's.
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
	"github.com/musterhq/muster/agent/health"
	"github.com/musterhq/muster/agent/probe"
	"github.com/musterhq/muster/internal/spec"
)

const (
	// FineSlot is the width of the narrowest slots, and all others are multiples of it; MaxSlot is that of the widest.
	FineSlot, MaxSlot = 5 * time.Millisecond, 100 * time.Millisecond
	// MaxInFlight bounds the attempts under way; more wait their turn, and their lag says so.
	MaxInFlight = 256
	// maxAttempts is how often an attempt that could not be made is made at most in one run (4.1).
	maxAttempts = 3
	// maxOutput bounds what is kept of an attempt's output, in bytes.
	maxOutput = 1 << 10
)

// Slot is how wide slots are for probes of a period: an attempt starts at most so much after its time, while the agent gets processor
// time. Waking up is most of the price of few probes: the more that start together, the less each of them costs.
func Slot(period time.Duration) time.Duration {
	switch {
	case period >= 10*time.Second:
		return MaxSlot
	case period >= 2*time.Second:
		return MaxSlot / 2
	}
	return FineSlot
}

// Row is one probe and where its container stands.
type Row struct {
	ID      spec.ProbeID
	Pod     spec.ObjectName
	Probe   *spec.Probe
	Address string
	Ports   []spec.Port
	// Instance is the newest instance's id, StartedAt when it started; Running is false once it has ended.
	Instance  container.ContainerID
	StartedAt time.Time
	Running   bool
	// Started opens the gate of liveness and readiness, and shuts that of startup.
	Started bool
	// Adopted means that the instance ran before this agent.
	Adopted bool
	// ReportFirst has Report told of the first verdict of an instance also when it is the one that was assumed.
	ReportFirst bool
	// Deferred means that a failing verdict has no consequence yet: the probe goes on being asked, a period after the last time.
	Deferred bool
}

// Report is what an attempt has brought that somebody may have to act on.
type Report struct {
	ID       spec.ProbeID
	Instance container.ContainerID
	Outcome  spec.Outcome
	Output   string
	// Verdict is what is believed now; ResultUnknown while no threshold was met since the agent's start.
	Verdict spec.Result
}

// Config is what a prober works with. None of the functions may block or call the prober back.
type Config struct {
	// Attempt makes one attempt; it may block for the probe's timeout.
	Attempt func(ctx context.Context, q *probe.Request) probe.Result
	// Begin begins an attempt that needs nobody to wait for it, as probe.Attempter's does; nil: there are none.
	Begin func(ctx context.Context, q *probe.Request, done probe.Callback) (probe.Result, probe.Progress)
	// Report is told of every attempt that is no plain success, of every change of a verdict, of the first success after an
	// attempt that could not be made, and of the first verdict of a guarded row.
	Report func(Report)
	// Result is told of every attempt.
	Result func(spec.ProbeID, spec.Attempt)
	// Last is the newest attempt that Result was told of; nil before the first. Without it nobody is told of any.
	Last func(spec.ProbeID) *spec.Attempt
	// StateChanged is told of every change of what is believed.
	StateChanged func(spec.ProbeState)
	// Late says how late this process was while an attempt was under way, which it is told the beginning of; nil measures it.
	Late func(began time.Time) time.Duration
	// Overload is told when attempts have begun to be late, of the last seconds, and when they no longer are; it may be nil.
	Overload func(spec.ProbeLateness)
	// Removed is told of probes that are removed.
	Removed func(spec.ObjectName, spec.ProbeID)
	Metrics Metrics
	Log     *slog.Logger
}

// Metrics counts runs, with the kubelet's meaning.
type Metrics interface {
	// Run is told of every run that counts, with how long its last attempt took.
	Run(pod spec.ObjectName, id spec.ProbeID, r spec.Result, took time.Duration)
	// Lag is told how late each attempt began.
	Lag(d time.Duration)
}

// row is a Row in the wheel. There are as many as probes, so it has nothing twice. Under Prober.mu.
type row struct {
	id  spec.ProbeID
	pod spec.ObjectName
	// request is what its attempts ask: another one when that changes, as an attempt may be under way.
	request *probe.Request
	tracker health.Tracker
	phase   time.Duration
	// started is when the instance started, by a clock that nobody sets: what a Row says is by the wall's.
	started time.Time
	// at is the row's own time, from which its period counts. due is when it is to be asked for it: the end of a slot.
	at, due moment
	// inconclusiveSince is when the first attempt was doubted since one was not; zero when the last was not.
	inconclusiveSince moment
	errored           string
	// last is the outcome of the last attempt; zero before the first.
	last spec.Outcome
	// thresholdMet is whether a threshold was met since the agent's start, for this instance.
	thresholdMet bool
	reportFirst  bool
	queued       bool
	running      bool
	// again is set when a trigger has come, or a new instance, while an attempt was under way.
	again   bool
	removed bool
}

// Prober asks the probes of a node. Its methods may be called from any goroutine and never block.
type Prober struct {
	cfg   Config
	clock clock
	wake  chan struct{}
	slots chan struct{}
	// runs hands runs to workers that have made one before: their stacks have grown already.
	runs chan *run
	// wg are the workers and the runs that need none.
	wg sync.WaitGroup

	monitor stallMonitor

	mu    sync.Mutex
	rows  map[spec.ProbeID]*row
	wheel wheel
	// free are runs that are over: at most MaxInFlight.
	free []*run
	// overload knows whether it keeps up.
	overload overload
}

// New builds a prober; nothing is asked before Run.
func New(cfg Config) *Prober {
	return &Prober{
		cfg: cfg, clock: clock{time.Now()}, wake: make(chan struct{}, 1), slots: make(chan struct{}, MaxInFlight), runs: make(chan *run),
		rows: map[spec.ProbeID]*row{},
	}
}

// phaseOf spreads probes over their period, the same at every start.
func phaseOf(id spec.ProbeID, period time.Duration) time.Duration {
	h := fnv.New64a()
	h.Write([]byte(id.PodUID))
	h.Write([]byte(id.Container))
	h.Write([]byte{byte(id.Kind)})
	return time.Duration(h.Sum64() % uint64(max(period, 1)))
}

// untilPhase is how long after at the row's phase comes, less than a period.
func (w *row) untilPhase(at moment) time.Duration {
	period := max(w.request.Probe.Period, 1)
	return (w.phase - time.Duration(at)%period + period) % period
}

// Set adds a row, or replaces the one of the same ID. A new instance resets what was counted.
func (p *Prober) Set(r Row) {
	at := time.Now()
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.rows[r.ID]
	if w == nil {
		w = &row{id: r.ID, tracker: health.New(r.ID.Kind, r.Probe), phase: phaseOf(r.ID, r.Probe.Period)}
		p.rows[r.ID] = w
	}
	fresh := w.request == nil || r.Instance != w.request.Instance || w.tracker.Instance() == ""
	if fresh || r.Probe != w.request.Probe || r.Address != w.request.Address || !slices.Equal(r.Ports, w.request.Ports) {
		w.request = &probe.Request{Probe: r.Probe, Address: r.Address, Ports: r.Ports, Instance: r.Instance}
	}
	if fresh {
		// Its first attempt has nothing to do with when the instance before it would have been asked next.
		w.started, w.queued = at.Add(-max(0, at.Sub(r.StartedAt))), false
	}
	w.pod, w.reportFirst = r.Pod, r.ReportFirst
	changed := w.tracker.SetContainer(health.Container{
		Instance: string(r.Instance), StartedAt: w.started, Running: r.Running, Started: r.Started, Adopted: r.Adopted, Deferred: r.Deferred,
	}, at)
	if fresh {
		w.thresholdMet, w.errored, w.inconclusiveSince, w.again = false, "", 0, w.running
	}
	if changed || fresh {
		p.cfg.StateChanged(w.state(p.last(w)))
	}
	// The first attempt comes as soon as the gate opens, not up to a period later.
	if w.tracker.Enabled() && !w.running && !w.queued {
		now, next := p.clock.of(at), p.clock.of(w.tracker.OpensAt())
		if r.Deferred {
			next = max(next, w.at.add(r.Probe.Period))
		}
		if next <= now {
			next = now
			if r.Adopted {
				next = now.add(w.untilPhase(now)) // a restart of the agent does not ask everything at once
			}
		}
		p.queue(w, next, next)
	}
}

// Remove ends a row; unknown ones are no error.
func (p *Prober) Remove(id spec.ProbeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if w := p.rows[id]; w != nil {
		w.removed = true
		delete(p.rows, id)
		p.cfg.Removed(w.pod, id)
	}
}

// Trigger asks a probe at once, unless its gate is shut, and starts its period anew (5.5).
func (p *Prober) Trigger(id spec.ProbeID) {
	p.mu.Lock()
	defer p.mu.Unlock()
	w := p.rows[id]
	now := time.Now()
	if w == nil || !w.tracker.Open(now) {
		return
	}
	if w.running {
		w.again = true
		return
	}
	p.queue(w, p.clock.of(now), p.clock.of(now))
}

// Lateness is how late attempts began since it was asked last.
func (p *Prober) Lateness() spec.ProbeLateness {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.overload.read()
}

// States returns what is believed of every probe.
func (p *Prober) States() []spec.ProbeState {
	p.mu.Lock()
	defer p.mu.Unlock()
	out := make([]spec.ProbeState, 0, len(p.rows))
	for _, w := range p.rows {
		out = append(out, w.state(p.last(w)))
	}
	return out
}

// last is a row's newest attempt.
func (p *Prober) last(w *row) *spec.Attempt {
	if p.cfg.Last == nil {
		return nil
	}
	return p.cfg.Last(w.id)
}

func (w *row) state(last *spec.Attempt) spec.ProbeState {
	asked := w.request.Probe
	return spec.ProbeState{
		ID: w.id, Pod: w.pod, Handler: asked.HandlerName(), Period: asked.Period, Verdict: w.tracker.Verdict(),
		Since: w.tracker.Since(), RunLength: w.tracker.RunLength(), Last: last, ErroredReason: w.errored,
	}
}

// queue puts a row into the wheel for a moment, at its own time or after it, taking it from where it was.
func (p *Prober) queue(w *row, at, when moment) {
	w.at, w.queued = at, true
	if p.wheel.add(w, when, Slot(w.request.Probe.Period)) {
		select {
		case p.wake <- struct{}{}:
		default:
		}
	}
}

// Run asks until ctx ends, and returns when no attempt is under way.
func (p *Prober) Run(ctx context.Context) error {
	defer p.wg.Wait()
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	var waiting []*row
	for {
		p.mu.Lock()
		waiting = p.wheel.take(p.clock.now(), waiting)
		next, any := p.wheel.next()
		p.mu.Unlock()
		begun := 0
		for begun < len(waiting) && p.begin(ctx, waiting[begun]) {
			begun++
		}
		waiting = slices.Delete(waiting, 0, begun)
		pause := time.Hour
		if any {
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
			<-p.slots // there is room: begin takes it
		}
	}
}

// begin starts a row's run if there is room.
func (p *Prober) begin(ctx context.Context, w *row) bool {
	now := time.Now()
	r, room := p.admit(w, now)
	if r == nil {
		return room
	}
	r.ctx, r.began = ctx, now
	if p.cfg.Begin != nil {
		p.wg.Add(1)
		r.watch()
		switch res, begun := p.cfg.Begin(ctx, r.request, r); begun {
		case probe.Finished:
			r.Done(res)
			return true
		case probe.Pending:
			return true
		}
		r.lateness() // its watch ends; the attempts to come have their own
		p.wg.Done()
	}
	p.dispatch(r)
	return true
}

// admit makes a run of a row that is due; nil where there is none to make, and false where there is no room for it.
func (p *Prober) admit(w *row, now time.Time) (*run, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	lag := p.clock.of(now).sub(w.due)
	if w.removed || w.running || !w.queued || lag < 0 {
		return nil, true // it has been moved, or has gone
	}
	if !w.tracker.Open(now) {
		w.queued = false
		if w.tracker.Enabled() {
			opens := p.clock.of(w.tracker.OpensAt())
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
		r, p.free = p.free[n-1], p.free[:n-1]
	} else {
		r = &run{p: p, watched: watch{m: &p.monitor}}
	}
	r.row, r.request, r.lag, r.made = w, w.request, lag, 0
	if stats, changed := p.overload.begin(now, lag, w.request.Probe.Period); changed && p.cfg.Overload != nil {
		p.cfg.Overload(stats)
	}
	return r, true
}

// run is one run under way.
type run struct {
	p       *Prober
	ctx     context.Context
	row     *row
	request *probe.Request
	// began is when it began, and lag how late that was; made is how many attempts have been made of it.
	began time.Time
	lag   time.Duration
	made  int
	// watched measures how late this process is while the attempt is under way, unless Config.Late does.
	watched watch
}

// watch has the lateness of this process measured from now on.
func (r *run) watch() {
	if r.p.cfg.Late == nil {
		r.watched.begin(r.request.Probe.Timeout)
	}
}

// lateness is how late this process was since watch.
func (r *run) lateness() time.Duration {
	if r.p.cfg.Late != nil {
		return r.p.cfg.Late(r.began)
	}
	return r.watched.end()
}

// Done takes the answer of an attempt that was begun by Config.Begin.
func (r *run) Done(res probe.Result) {
	p, lateness := r.p, r.lateness()
	defer p.wg.Done()
	if r.made++; res.Outcome == spec.OutcomeErrored && r.ctx.Err() == nil {
		p.dispatch(r)
		return
	}
	r.end(&res, lateness)
}

// dispatch has a worker make the attempts of a run that are left.
func (p *Prober) dispatch(r *run) {
	select {
	case p.runs <- r:
	default:
		p.wg.Go(func() { p.work(r) })
	}
}

// work makes runs, one after the other, until their context ends. There are never more workers than MaxInFlight.
func (p *Prober) work(r *run) {
	for ctx := r.ctx; ; {
		r.runAttempts()
		select {
		case r = <-p.runs:
		case <-ctx.Done():
			return
		}
	}
}

// runAttempts makes the attempts of a run that are left, and ends it.
func (r *run) runAttempts() {
	for {
		r.began = time.Now()
		r.watch()
		res := r.p.attempt(r.ctx, r.request)
		lateness := r.lateness()
		if r.made++; res.Outcome != spec.OutcomeErrored || r.made >= maxAttempts || r.ctx.Err() != nil {
			r.end(&res, lateness)
			return
		}
	}
}

// end takes the answer of the last attempt in, and frees the run's slot.
func (r *run) end(res *probe.Result, lateness time.Duration) {
	p := r.p
	p.mu.Lock()
	r.applyResult(res, lateness)
	r.ctx, r.row, r.request = nil, nil, nil
	p.free = append(p.free, r)
	p.mu.Unlock()
	<-p.slots
}

// applyResult folds an answer in, unless nobody waits for it any more.
func (r *run) applyResult(res *probe.Result, lateness time.Duration) {
	p, w := r.p, r.row
	took := time.Since(r.began)
	w.running = false
	if w.removed || r.ctx.Err() != nil {
		return
	}
	if w.request.Instance == r.request.Instance {
		if res.Outcome == spec.OutcomeFailure && w.inconclusive(took, lateness, p.clock.of(r.began.Add(took))) {
			res.Outcome = spec.OutcomeInconclusive
			res.Output = fmt.Sprintf("the agent was %v late itself: %s", lateness.Round(time.Millisecond), res.Output)
		} else if res.Outcome == spec.OutcomeSuccess || res.Outcome == spec.OutcomeWarning {
			w.inconclusiveSince = 0
		}
		p.record(w, res, r.began, took, r.lag)
	}
	p.scheduleNext(w, w.due.add(r.lag))
}

// attempt makes an attempt. One that panics could not be made: a bug in one handler ends no agent (5.1.5).
func (p *Prober) attempt(ctx context.Context, q *probe.Request) (res probe.Result) {
	defer func() {
		if r := recover(); r != nil {
			p.cfg.Log.Error("an attempt panicked", "handler", q.Probe.HandlerName(), "panic", r, "stack", string(debug.Stack()))
			res = probe.Result{Outcome: spec.OutcomeErrored, Output: fmt.Sprintf("a bug in muster: panic: %v", r), CPU: -1}
		}
	}()
	return p.cfg.Attempt(ctx, q)
}

// record takes an answer in.
func (p *Prober) record(w *row, res *probe.Result, start time.Time, took, lag time.Duration) {
	now := time.Now()
	result := resultOf(res.Outcome)
	a := spec.Attempt{
		Start: start, Outcome: res.Outcome, Result: result, Duration: took, CPU: res.CPU, Lag: lag,
		Instance: string(w.request.Instance), Output: sanitizeOutput(res.Output),
	}
	w.last = a.Outcome
	p.cfg.Result(w.id, a)
	p.cfg.Metrics.Lag(lag)
	changed := w.tracker.Observe(result, now)
	met := w.thresholdMet
	w.thresholdMet = w.thresholdMet || changed || result != spec.ResultUnknown && w.tracker.Verdict() == result
	recovered := false
	switch {
	case res.Outcome == spec.OutcomeErrored && w.errored == "":
		w.errored, changed = a.Output, true
	case res.Outcome != spec.OutcomeErrored && w.errored != "":
		w.errored, changed, recovered = "", true, true
	}
	if changed {
		last := a
		p.cfg.StateChanged(w.state(&last))
	}
	if result != spec.ResultUnknown {
		p.cfg.Metrics.Run(w.pod, w.id, result, took)
	}
	if changed || recovered || res.Outcome != spec.OutcomeSuccess || w.reportFirst && !met && w.thresholdMet {
		verdict := spec.ResultUnknown
		if w.thresholdMet {
			verdict = w.tracker.Verdict()
		}
		p.cfg.Report(Report{ID: w.id, Instance: w.request.Instance, Outcome: res.Outcome, Output: a.Output, Verdict: verdict})
	}
}

// sanitizeOutput cuts an output to maxOutput, at the end of a character, and puts U+FFFD in the place of what is no UTF-8.
func sanitizeOutput(output string) string {
	output = strings.ToValidUTF8(output[:min(len(output), maxOutput+utf8.UTFMax-1)], "\uFFFD")
	for len(output) > maxOutput {
		_, n := utf8.DecodeLastRuneInString(output)
		output = output[:len(output)-n]
	}
	return output
}

// resultOf is what an outcome counts as (4.2).
func resultOf(o spec.Outcome) spec.Result {
	switch o {
	case spec.OutcomeSuccess, spec.OutcomeWarning:
		return spec.ResultSuccess
	case spec.OutcomeFailure:
		return spec.ResultFailure
	}
	return spec.ResultUnknown
}

// scheduleNext puts a row whose run began at that moment into the wheel again, at the next of its times: one a period after the
// other. Times that had passed when the run began are over, so that a stall is followed by one attempt of each probe; those
// that have passed since count as one (5.1.3). Pods that started together would be asked together for ever, so a row that
// succeeds comes later by at most a tenth of its period until it has drifted to its phase.
func (p *Prober) scheduleNext(w *row, began moment) {
	again := w.again
	w.again = false
	if !w.tracker.Enabled() {
		return // Set wakes it when its gate opens
	}
	now, period := p.clock.now(), w.request.Probe.Period
	if again {
		p.queue(w, now, now)
		return
	}
	passed := max(0, began.sub(w.at))/period + 1
	if p.overload.active { // all take turns: whose time comes soon would be asked more often than others
		passed = max(1, now.sub(w.at)/period)
	}
	next := w.at.add(passed * period)
	if soon := began.add(inconclusiveRetry); w.last == spec.OutcomeInconclusive && soon < next {
		p.queue(w, w.at, max(soon, now)) // between its times, which stay
		return
	}
	if resultOf(w.last) == spec.ResultSuccess {
		next = next.add(min(w.untilPhase(next), period/10))
	}
	p.queue(w, next, max(next, now))
}
