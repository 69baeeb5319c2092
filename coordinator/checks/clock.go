package checks

import (
	"time"

	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// maxDatedLosses limits clockRecord.Losses to about 300 kB.
const maxDatedLosses = 1000

// clockKey is the key of the clockRecord. A cluster whose clocks have always agreed has no such
// record.
var clockKey = store.Key{Family: store.Config, Name: "checkclock"}

// clockRecord describes the wall clock of the latest leader. It is stored as JSON, and changes only
// when that clock steps, or when a leader with another clock takes over.
type clockRecord struct {
	// Offset is the wall time minus the steady time.
	Offset time.Duration `json:"Offset"`
	// Recent has its time in steady time.
	Recent push.ClockStep `json:"Recent"`
	// Losses has the nodes that were not Ready at the last step. Their stored status has a wall
	// time from before the step.
	Losses map[string]loss `json:"Losses,omitempty"`
}

// loss dates the status of a node that is not Ready.
type loss struct {
	// Since is the wall time in the status, and Steady is the same moment in steady time.
	Since  time.Time `json:"Since"`
	Steady time.Time `json:"Steady"`
}

// StoredClockOffset returns the offset of the latest leader's clock; see [clock.Reading]. It is 0
// if none is stored or readable.
func StoredClockOffset(view *store.View) time.Duration {
	var record clockRecord
	_ = view.Lookup(clockKey).DecodeJSON(&record) // New logs the error
	return record.Offset
}

// lostAt returns when a node stopped being Ready, in steady time. The parameter since is the wall
// time in its stored status.
func (r *clockRecord) lostAt(node string, since time.Time) time.Time {
	if known := r.Losses[node]; known.Since.Equal(since) {
		return known.Steady
	}
	return check.MoveBy(-r.Offset)(since)
}

// after returns the record for a clock that has a new offset.
func (r *clockRecord) after(now clock.Reading, view *store.View) clockRecord {
	next := clockRecord{Offset: now.Offset, Recent: push.ClockStep{Size: now.Offset - r.Offset, Time: now.Steady()}, Losses: map[string]loss{}}
	if now.Steady().Sub(r.Recent.Time) < push.StepMemory {
		next.Recent.Size += r.Recent.Size
	}
	for stored := range view.All(store.NodeStatus) {
		node, status := stored.Key.Name, stored.Value.(*spec.NodeStatus)
		if !status.Verdict.Renews() && len(next.Losses) < maxDatedLosses {
			next.Losses[node] = loss{Since: status.Since, Steady: r.lostAt(node, status.Since)}
		}
	}
	return next
}

// loadClock continues from the clock of the previous leader. It returns the current time.
func (c *Checks) loadClock() clock.Reading {
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.deps.Cache.View().Lookup(clockKey).DecodeJSON(&c.clock); err != nil {
		c.deps.Log.Warn("cannot read the clock of the previous leader: the history of checks may be misdated", "err", err)
	}
	c.setTableClock()
	return c.readClockLocked()
}

// readClockLocked returns the current time. If the wall clock has stepped, it first moves the
// table's times.
func (c *Checks) readClockLocked() clock.Reading {
	now := c.deps.Clock.Read()
	if step := now.Offset - c.clock.Offset; step != 0 {
		c.deps.Log.Warn("the leader's clock has changed: the history of checks and alerts moves with it", "step", step.Round(time.Millisecond))
		c.clock = c.clock.after(now, c.deps.Cache.View())
		c.backlog.MarkLocked(recordID{key: clockKey})
		c.setTableClock()
	}
	return now
}

func (c *Checks) setTableClock() {
	recent := c.clock.Recent
	recent.Time = c.wallLocked(recent.Time)
	c.table.SetClock(c.clock.Offset, recent)
}

// wallLocked converts a steady time to the table's wall time. The zero time stays zero.
func (c *Checks) wallLocked(steady time.Time) time.Time {
	return check.MoveBy(c.clock.Offset)(steady)
}
