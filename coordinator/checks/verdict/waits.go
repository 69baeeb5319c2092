package verdict

import (
	"time"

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
	// lastRun is the latest time at which the condition held.
	lastRun time.Time
}

func (s *stopwatch) update(holds bool, now time.Time) {
	if !holds && !s.running {
		return
	}
	if elapsed := now.Sub(s.lastRun); elapsed >= forgetAfter {
		s.total = 0
	} else if s.running {
		s.total += elapsed
	}
	s.running = holds
	s.lastRun = now
}

// totalAt returns the total with which the stopwatch would go on at the given time.
func (s *stopwatch) totalAt(now time.Time) time.Duration {
	if now.Sub(s.lastRun) >= forgetAfter {
		return 0
	}
	return s.total
}
