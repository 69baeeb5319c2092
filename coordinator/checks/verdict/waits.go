package verdict

import (
	"time"

	"github.com/musterhq/muster/coordinator/checks/deadline"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
)

const (
	// ReconnectTime is how long a new leader waits for the nodes' votes, even if earlier leaders
	// have already waited for long enough.
	ReconnectTime = 10 * time.Second
	// waitStep is the unit in which the progress of a wait is stored. Most waits are shorter, and
	// so cause no write. A change of the leader loses less than one step.
	waitStep = 10 * time.Second
	// forgetAfter is how long the condition of a stopwatch must be absent before its total is
	// forgotten. It is as long as the breaks of a flapping target can be. Otherwise short spells
	// would never change a verdict that needs a wait, and would add no bad time.
	forgetAfter = uptime.MinWindow / 2
)

// progress returns what is stored of a wait that has lasted for the given time. Each such wait ends
// after Grace. The result leaves ReconnectTime of that to the next leader.
func progress(waited time.Duration) time.Duration {
	return min(waited.Truncate(waitStep), Grace-ReconnectTime)
}

// storeWaits copies the progress of the target's waits to its record. Otherwise each new leader
// would start them again, and frequent changes of the leader would keep an old verdict forever.
func (t *Table) storeWaits(target *targetState, now time.Time) {
	waits := check.VerdictWaits{
		Undecided: progress(target.undecided.totalAt(now)),
		Outvoted:  progress(target.outvoted.totalAt(now)),
		FirstVote: progress(target.firstVote.totalAt(now)),
	}
	if !target.waiting.IsZero() {
		waits.Evidence = progress(now.Sub(target.waiting))
	}
	if waits == target.storedWaits {
		return
	}
	// In a large cluster, the nodes reconnect to a new leader in batches. Nearly all targets then
	// wait, which is not worth a write.
	if target.has(func(vote *voteState) bool { return vote.node.Returning }) {
		return
	}
	target.storedWaits = waits
	t.publishRecord(target)
}

// nextStepOfWaits returns when one of the target's waits ends, is forgotten, or has progress to
// store. It returns zero if that never happens.
func (t *targetState) nextStepOfWaits(now time.Time) (next time.Time) {
	if !t.waiting.IsZero() {
		next = nextStep(now.Sub(t.waiting), Grace, now)
	}
	return deadline.Next(now, next,
		t.undecided.nextStep(Grace), t.outvoted.nextStep(partialAfter), t.firstVote.nextStep(Grace), t.retryWait.nextStep(t.check.voteLifetime()))
}

// nextStep returns when a running wait reaches its next waitStep or its limit. It returns zero
// after the limit.
func nextStep(waited, limit time.Duration, now time.Time) time.Time {
	if waited >= limit {
		return time.Time{}
	}
	return now.Add(min(waited.Truncate(waitStep)+waitStep, limit) - waited)
}

// resumeWaits continues the waits that an earlier leader has stored.
func (t *targetState) resumeWaits(now time.Time) {
	stored := t.storedWaits
	if stored.Evidence > 0 {
		t.waiting = now.Add(-stored.Evidence)
	}
	t.undecided = stopwatch{total: stored.Undecided, lastRun: now}
	t.outvoted = stopwatch{total: stored.Outvoted, lastRun: now}
	t.firstVote = stopwatch{total: stored.FirstVote, lastRun: now}
}

// stopwatch adds up the time in which a condition is true. A short break does not reset it, so a
// flapping target can't restart a wait. It is reset after a break of forgetAfter.
type stopwatch struct {
	total   time.Duration
	running bool
	// lastRun is the latest time at which the condition held, as of the last update.
	lastRun time.Time
}

func (s *stopwatch) update(holds bool, now time.Time) {
	if !holds && !s.running {
		return
	}
	s.total = s.totalAt(now)
	s.running = holds
	s.lastRun = now
}

// reset also stops the stopwatch. The next update may come much later, and must not add that time.
func (s *stopwatch) reset() { *s = stopwatch{} }

// nextStep returns when the total reaches its next waitStep or the limit, or is forgotten. It
// returns zero if none of that happens.
func (s *stopwatch) nextStep(limit time.Duration) time.Time {
	switch {
	case s.running:
		return nextStep(s.total, limit, s.lastRun)
	case s.total != 0:
		return s.lastRun.Add(forgetAfter)
	}
	return time.Time{}
}

// totalAt returns the total with which the stopwatch would go on at the given time.
func (s *stopwatch) totalAt(now time.Time) time.Duration {
	switch elapsed := now.Sub(s.lastRun); {
	case s.running:
		return s.total + max(0, elapsed)
	case elapsed >= forgetAfter:
		return 0
	}
	return s.total
}
