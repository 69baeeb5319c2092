package verdict

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// updateActive is the last step of an evaluation. A target is idle if all its votes pass, and it
// was already Up at the last Tick. All other targets are active. Tick skips idle targets, because
// another evaluation would change nothing until one of these events:
//
//   - A report changes a vote, or the check is edited. Both evaluate the target at once.
//   - The target gets other nodes (setNodes).
//   - One of its nodes stops being Ready, or becomes suspect (expireChecks).
//   - A vote expires, a pause ends, or the clock is set back (due).
//   - A push check gets a ping, or reaches a deadline (due).
func (t *Table) updateActive(target *targetState) {
	passing := target.count((*voteState).passes)
	state := target.current()
	idle := passing > 0 && passing == len(target.votes) && state.Verdict == check.Up && !state.Time.After(t.ticked)
	// A stored wait is forgotten after some good time, which takes an evaluation.
	if target.storedWaits != (check.VerdictWaits{}) {
		idle = false
	}
	if target.push != nil && state.Verdict == check.Up && !state.Time.After(t.ticked) {
		idle = true
		target.check.idleUntil = target.push.job.IdleUntil(*target.storedJob)
	}
	t.setActive(target, !idle)
	if idle {
		check := target.check
		for _, vote := range target.votes {
			check.idleUntil = spec.Earlier(check.idleUntil, vote.counted.Time.Add(check.voteLifetime()))
		}
	}
}

// setActive marks a target as active (evaluated at each Tick) or idle (skipped). It also updates
// idleVotes in each of the target's nodes.
// Make a target active before you change its nodes, or those counters become wrong.
func (t *Table) setActive(target *targetState, active bool) {
	if t.active[target] == active {
		return
	}
	delta := 1
	if active {
		t.active[target] = true
		delta = -1
	} else {
		delete(t.active, target)
	}
	for _, vote := range target.votes {
		if !vote.ofPair {
			vote.node.idleVotes += delta
		}
	}
}

// expireChecks makes the next Tick evaluate all targets of the node's checks.
func (n *nodeState) expireChecks() {
	for check := range n.checks {
		check.idleUntil = time.Time{}
	}
}

// due reports whether the idle targets of a check need an evaluation because time has passed. For a
// healthy check, that happens about once per period.
func (c *checkState) due(ticked, now time.Time) bool {
	clockSetBack := now.Before(ticked)
	pauseEnded := ticked.Before(c.pausedUntil) && !now.Before(c.pausedUntil)
	absenceEnded := ticked.Before(c.absence.until) && !now.Before(c.absence.until)
	return now.After(c.idleUntil) || pauseEnded || absenceEnded || clockSetBack
}

// activateDue makes the current Tick evaluate the idle targets of each check for which
// checkState.due is true.
func (t *Table) activateDue(now time.Time) {
	for _, check := range t.checks {
		if check.due(t.ticked, now) {
			check.idleUntil = now.Add(check.voteLifetime())
			for _, target := range check.targets {
				t.setActive(target, true)
			}
		}
	}
	t.ticked = now.Round(0)
}
