package checks

import (
	"context"
	"runtime"
	"time"

	"github.com/musterhq/muster/agent/checks/handler"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// retryAfter is the time from the start of an attempt to the start of a quick retry. A target
	// gets such a retry when an attempt disagrees with the node's current result for the target
	// (its vote).
	retryAfter = 2 * time.Second
	// hurryGap is the minimum time between two attempts that start ahead of their schedule. If
	// thousands started at once, they would slow each other down, and report wrong durations.
	hurryGap = time.Millisecond
	// maxTick is the longest time between two batches of scheduled attempts. Attempts start in
	// batches, because waking the process costs more CPU time than one attempt. A busy node halves
	// the tick once or several times.
	maxTick = 250 * time.Millisecond
	// batchCost limits the estimated CPU time of an average batch. The attempts of a batch compete
	// for the CPU, which increases their measured durations.
	batchCost = 4 * time.Millisecond
	// plainCost estimates the CPU time of an HTTP or TCP attempt without TLS. otherCost estimates
	// the CPU time of any other attempt.
	plainCost, otherCost = 100 * time.Microsecond, time.Millisecond
	// maxIdle limits the number of idle worker goroutines. This many workers are enough for one
	// batch of attempts.
	maxIdle = 64
	// driftPerMille is how far an attempt's place in the period moves from one period to the next,
	// in thousandths of the period. It is a prime, so that the places don't repeat soon.
	driftPerMille = 97
	// minDriftPeriod is the shortest period in which attempts drift. In a shorter one, the drift
	// would be less than a tick or two.
	minDriftPeriod = 5 * time.Second
	// suspiciousPercent is the longest time between two attempts at a suspicious target, in percent
	// of the period. It is also a prime.
	suspiciousPercent = 31
	// minSuspiciousPeriod is the shortest period in which a suspicious target gets extra attempts.
	// A shorter one has enough of them.
	minSuspiciousPeriod = 15 * time.Second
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

// scheduleLocked queues a target for its next attempt after the given time.
func (v *Voter) scheduleLocked(target *target, after time.Duration) {
	tick := maxTick
	for tick > 2*hurryGap && time.Duration(v.load*float64(tick)) > batchCost {
		tick /= 2
	}
	v.queueLocked(target, target.nextAttempt(after, target.settings.probe.Period, target.phase), tick)
}

// nextAttempt returns the time of the next attempt, unless that is a quick retry.
//
// The regular attempts of 20 minutes are too few to tell a target that fails one request in five
// from one that has had bad luck. So a suspicious target gets further attempts between them.
func (t *tally) nextAttempt(after, period, phase time.Duration) time.Duration {
	regular := nextRegularAttempt(after, period, phase)
	if period >= minSuspiciousPeriod && t.flakiness.suspicious && !t.errored() {
		return min(regular, after+period/100*suspiciousPercent)
	}
	return regular
}

// nextRegularAttempt returns the time of the first regular attempt after the given time. Each
// period has exactly one.
func nextRegularAttempt(after, period, phase time.Duration) time.Duration {
	start := after.Truncate(period)
	if next := start + placeInPeriod(start, period, phase); next > after {
		return next
	}
	start += period
	return start + placeInPeriod(start, period, phase)
}

// placeInPeriod returns the time from the start of a period to its attempt. The result is less than
// the period.
//
// A target may fail in a regular cycle, for example while a job runs at the start of each minute.
// Attempts that are exactly one period apart could miss all of these failures. So the place drifts
// to the end of the period, back to its start, and so on.
func placeInPeriod(start, period, phase time.Duration) time.Duration {
	if period >= minDriftPeriod {
		phase += start / 1000 * driftPerMille
	}
	place := phase % (2 * period)
	if isOnWayBack := place >= period; isOnWayBack {
		return 2*period - 1 - place
	}
	return place
}

// queueLocked replaces the time of a target's next attempt, and rounds it up to a multiple of tick.
func (v *Voter) queueLocked(target *target, at, tick time.Duration) {
	var soonest bool
	target.due, soonest = v.wheel.Add(target, at, tick)
	if soonest {
		wake.Notify(v.wake)
	}
}

// hurryLocked starts a target's next attempt as soon as possible. The result is then sent to the
// coordinator at once.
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
			// After the process has stalled, thousands of targets are due at once. Yield regularly,
			// so that the existing workers can finish and take the next targets. Otherwise each
			// target would start a new worker goroutine.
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

// begin passes a target to a worker if the target is still due. It blocks while Config.MaxInFlight
// attempts are running.
func (v *Voter) begin(target *target) {
	v.mu.Lock()
	settings := target.settings
	isDue := settings != nil && !target.running && target.due <= time.Since(v.start)
	if isDue {
		target.running = true
	}
	v.mu.Unlock()
	if !isDue || !v.acquire(v.ctx, settings) {
		return
	}
	ctx := handler.WithCheck(v.ctx, target.checkUID)
	job := func() { v.record(target, v.attempt(ctx, settings, &target.parsed)) }
	select {
	case v.jobs <- job:
	default:
		v.attempts.Go(func() { v.work(job) })
	}
}

// work runs a job, and then waits for further ones, unless maxIdle workers are waiting already.
// Reusing a worker is cheaper than starting a goroutine, whose stack would have to grow again.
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
