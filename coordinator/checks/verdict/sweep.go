package verdict

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

const (
	// maxUnsweptPeriod is the longest period of a check that needs no sweeps. A chat collects the
	// alerts of that time in one message.
	maxUnsweptPeriod = 30 * time.Second
	// sweepTicks is the number of ticks over which a sweep spreads its attempts, because all nodes
	// may probe the same server.
	sweepTicks = 20
)

// sweep makes the nodes of a check with eachNode probe early, after two of them have changed to the
// same vote within one period.
//
// Nodes that fail together would otherwise notice that one by one during a whole period, and their
// alerts would need many messages.
// A check has one sweep for each vote, and each runs at most once in a period.
type sweep struct {
	// node is the last node that has changed to the vote, and changed is the time of that change.
	node    string
	changed time.Time
	started time.Time
	// pending is the number of targets, from the start of checkState.targets, that the running
	// sweep has yet to visit.
	pending int
}

// noteChange records that the node of a pair has changed its vote, and starts a sweep if one is
// due.
func (c *checkState) noteChange(node string, vote check.Vote, now time.Time) {
	period := c.Spec.Probe.Period
	if period <= maxUnsweptPeriod {
		return
	}
	s := c.sweeps[vote]
	if s == nil {
		s = &sweep{}
		c.sweeps[vote] = s
	}
	secondNode := s.node != node && now.Sub(s.changed) < period
	if secondNode && now.Sub(s.started) >= period {
		s.started = now
		s.pending = len(c.targets)
	}
	s.node = node
	s.changed = now
}

// continueSweeps triggers the next targets of a check's running sweeps. It skips those that already
// have the sweep's vote. It reports whether a sweep still runs.
func (t *Table) continueSweeps(c *checkState) (sweeping bool) {
	for swept, s := range c.sweeps {
		end := min(s.pending, len(c.targets))
		s.pending = max(0, end-len(c.targets)/sweepTicks-1)
		for _, target := range c.targets[s.pending:end] {
			t.trigger(target, func(vote *voteState) bool { return vote.reported != swept })
		}
		sweeping = sweeping || s.pending > 0
	}
	return sweeping
}
