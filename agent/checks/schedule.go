package checks

import (
	"context"
	"runtime"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// retryAfter is the time from the start of an attempt that differs from the vote to the next attempt.
	retryAfter = 2 * time.Second
	// hurryGap is the time between two attempts outside their schedule. A burst of thousands would distort their durations.
	hurryGap = time.Millisecond
	// maxTick is the longest time between two batches of scheduled attempts. A wake-up costs more CPU than an attempt, so a batch
	// shares one. maxTick and its halves divide every period, so the attempts at a target stay one period apart.
	maxTick = 250 * time.Millisecond
	// batchCost limits the estimated CPU time of an average batch, because its attempts add to each other's durations.
	batchCost = 4 * time.Millisecond
	// plainCost estimates the CPU time of an HTTP or TCP attempt without TLS, and otherCost that of any other.
	plainCost, otherCost = 100 * time.Microsecond, time.Millisecond
	// maxIdle limits the workers that wait for an attempt. It is enough for a batch.
	maxIdle = 64
)

// load estimates the share of a core that the target's attempts take.
func (t *target) load() float64 {
	cost := otherCost
	if !t.parsed.TLS && (t.parsed.Handler == check.HandlerHTTP || t.parsed.Handler == check.HandlerTCP) {
		cost = plainCost
	}
	return float64(cost) / float64(t.settings.probe.Period)
}

// scheduleLocked queues a target for the first time in its schedule after the given one.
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

// hurryLocked moves a target's next attempt forward, and has its result sent at once.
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
	for pause := time.Duration(0); wake.WaitAtMost(v.ctx, v.wake, pause); {
		v.mu.Lock()
		due = v.wheel.Take(time.Since(v.start), due[:0])
		next, queued := v.wheel.Next()
		v.mu.Unlock()
		for i, target := range due {
			v.begin(target)
			if (i+1)%maxIdle == 0 { // after a stall, thousands are due, and would each get a new worker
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

// work runs a job, and then further ones unless enough workers are idle. A new goroutine would have to grow its stack again.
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
