package checks

import (
	"context"
	"runtime"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// retryAfter applies when an attempt disagrees with the current vote. The next attempt then starts this long after the start of that
	// one.
	retryAfter = 2 * time.Second
	// hurryGap is the minimum time between two attempts that start ahead of their schedule. If thousands started at once, they would slow
	// each other down, and report wrong durations.
	hurryGap = time.Millisecond
	// maxTick is the longest time between two batches of scheduled attempts. A wake-up costs more CPU time than an attempt, so the
	// attempts of a batch share one wake-up. A busy node halves the tick. Every period is a multiple of every such tick, so the attempts
	// at a target stay exactly one period apart.
	maxTick = 250 * time.Millisecond
	// batchCost limits the estimated CPU time of an average batch. The attempts of a batch compete for the CPU, which increases their
	// measured durations.
	batchCost = 4 * time.Millisecond
	// plainCost estimates the CPU time of an HTTP or TCP attempt without TLS, and otherCost that of any other.
	plainCost, otherCost = 100 * time.Microsecond, time.Millisecond
	// maxIdle limits the workers that wait for an attempt. It is enough for a batch.
	maxIdle = 64
)

// load estimates the share of a core that the target's attempts take.
func (t *target) load() float64 {
	cost := otherCost
	isHTTPOrTCP := t.parsed.Handler == check.HandlerHTTP || t.parsed.Handler == check.HandlerTCP
	if isHTTPOrTCP && !t.parsed.TLS {
		cost = plainCost
	}
	return float64(cost) / float64(t.settings.probe.Period)
}

// scheduleLocked queues a target for its next regular attempt after the given time.
func (v *Voter) scheduleLocked(target *target, after time.Duration) {
	tick := maxTick
	for tick > 2*hurryGap && time.Duration(v.load*float64(tick)) > batchCost {
		tick /= 2
	}
	period := target.settings.probe.Period
	v.queueLocked(target, after+period-(after+target.phase)%period, tick)
}

// queueLocked replaces the time of a target's next attempt, and rounds it up to a multiple of tick.
func (v *Voter) queueLocked(target *target, at, tick time.Duration) {
	var soonest bool
	target.due, soonest = v.wheel.Add(target, at, tick)
	if soonest {
		wake.Notify(v.wake)
	}
}

// hurryLocked starts a target's next attempt as soon as possible. The result is then sent to the coordinator at once.
func (v *Voter) hurryLocked(target *target) {
	target.awaited = true
	due := max(v.hurried+hurryGap, time.Since(v.start))
	if !target.running && due < target.due {
		v.hurried = due
		v.queueLocked(target, due, hurryGap)
	}
}

// Run makes the scheduled attempts until ctx ends, and then stops all attempts.
func (v *Voter) Run(ctx context.Context) error {
	context.AfterFunc(ctx, v.cancel)
	var due []*target
	var pause time.Duration
	for {
		if !wake.WaitAtMost(v.ctx, v.wake, pause) {
			break
		}
		v.mu.Lock()
		due = v.wheel.Take(time.Since(v.start), due[:0])
		next, queued := v.wheel.Next()
		v.mu.Unlock()
		for i, target := range due {
			v.begin(target)
			// After a stall, thousands of targets are due. Let the workers run in between, or each target would get a new worker.
			if (i+1)%maxIdle == 0 {
				runtime.Gosched()
			}
		}
		pause = time.Hour
		if queued {
			pause = next - time.Since(v.start)
		}
	}
	close(v.jobs)
	v.Clear()
	v.attempts.Wait()
	return nil
}

// begin passes a target to a worker if it is still due. It blocks while Config.MaxInFlight attempts are running.
func (v *Voter) begin(target *target) {
	v.mu.Lock()
	settings := target.settings
	isDue := settings != nil && !target.running && target.due <= time.Since(v.start)
	if isDue {
		target.running = true
	}
	v.mu.Unlock()
	if !isDue || !v.acquire(settings) {
		return
	}
	job := func() { v.record(target, v.attempt(settings, &target.parsed)) }
	select {
	case v.jobs <- job:
	default:
		v.attempts.Go(func() { v.work(job) })
	}
}

// work runs a job, and then waits for further ones, unless maxIdle workers are waiting already. Reusing a worker is cheaper than starting
// a goroutine, whose stack would have to grow again.
func (v *Voter) work(job func()) {
	for job != nil {
		job()
		job = nil
		if v.idle.Add(1) <= maxIdle {
			job = <-v.jobs
		}
		v.idle.Add(-1)
	}
}
