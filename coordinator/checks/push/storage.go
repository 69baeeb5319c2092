package push

import (
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/deadline"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// writePause limits the store writes for a job that pings often. After a ping is stored,
	// further pings with the same result stay only in memory for this long.
	writePause = time.Minute
	// burstWrites is the size of a full writeBudget.
	burstWrites = 6
	// reservedWrites is the part of a writeBudget that the start of a run leaves unused, so that
	// its end can be stored at once.
	reservedWrites = 2
)

// writeBudget allows burstWrites writes at once, and then one in each writePause. The zero value is
// full.
type writeBudget struct {
	// fullAt is when the budget is full again.
	fullAt time.Time
}

// spend takes one write from the budget, and reports whether it did. It leaves at least reserve
// writes.
func (b *writeBudget) spend(reserve int, now time.Time) bool {
	// The upper bound matters only if the clock was set back.
	debt := min(max(0, b.fullAt.Sub(now)), burstWrites*writePause)
	allowed := debt <= time.Duration(burstWrites-reserve-1)*writePause
	if allowed {
		debt += writePause
	}
	b.fullAt = now.Add(debt)
	return allowed
}

// meetsSchedule reports whether the job has pinged for a scheduled run that the stored record still
// waits for. The record must then be stored, or a new leader would wait for that ping again and
// make the job Late. The extra minute of lostPingGrace would not prevent that, because the next
// ping may be a day away.
func (j *Job) meetsSchedule(stored check.PingRecord) bool {
	return j.probe.Period == 0 && !j.nextDue(stored.Since).After(j.record.Since)
}

// writePauseIsOver reports whether enough time has passed to store another ping with the same
// result.
func (j *Job) writePauseIsOver(ping Ping) bool {
	last := j.lastStoredPing
	// If the start of a run is stored, its end must be stored too, which costs a second write. So a
	// start is not stored if the previous run has ended less than writePause ago.
	if ping.Start && j.record.Attempt != nil {
		last = spec.Later(last, j.record.Attempt.Time)
	}
	return ping.Time.Sub(last).Abs() >= writePause
}

// MustStore reports whether the record has a change that a new leader needs. The caller must then
// store it, because the call may have spent a part of the job's budget of writes. The caller must
// also store it when the verdict or its reason changes.
func (j *Job) MustStore(stored check.PingRecord, now time.Time) bool {
	record := &j.record
	missedChanged := record.Missed != stored.Missed
	gapsChanged := record.Gaps != stored.Gaps
	extendedAgain := record.Gaps > 0 && record.Since.After(stored.Since)
	pauseNoted := !record.PauseLimit.Equal(stored.PauseLimit)
	alertDue := record.PendingFailures > 0 && stored.PendingFailures == 0
	// The start of a run is stored once the run has lasted for writePause. When such a run ends,
	// StartTime becomes the zero time, which acts as "long ago". So the condition is true again,
	// and the end is stored at once.
	runChanged := !record.StartTime.Equal(stored.StartTime) && now.Sub(record.StartTime) >= writePause
	if missedChanged || gapsChanged || extendedAgain || pauseNoted || alertDue || runChanged {
		return true
	}
	if !j.detailsDiffer(stored) || !j.detailWrites.spend(j.reserveFor(stored, now), now) {
		return false
	}
	// This write has all pings so far, so it replaces the next regular one.
	j.lastStoredPing = now.Round(0)
	return true
}

// detailsDiffer reports whether the open runs or the number of pending failures differ from the
// stored ones. A job can change both with each ping.
func (j *Job) detailsDiffer(stored check.PingRecord) bool {
	return j.record.PendingFailures != stored.PendingFailures || !slices.Equal(j.record.OpenRuns, stored.OpenRuns)
}

// reserveFor returns the part of the budget that a write of the details must leave. The end of a
// stored run needs its write most, because a new leader would wait for that end. A run that has
// lasted for writePause comes next.
func (j *Job) reserveFor(stored check.PingRecord, now time.Time) int {
	hasEnded := func(run check.OpenRun) bool { return indexOfRun(j.record.OpenRuns, run.ID) < 0 }
	hasWaited := func(run check.OpenRun) bool {
		return now.Sub(run.StartTime) >= writePause && !slices.Contains(stored.OpenRuns, run)
	}
	if slices.ContainsFunc(stored.OpenRuns, hasEnded) || slices.ContainsFunc(j.record.OpenRuns, hasWaited) {
		return 0
	}
	return reservedWrites
}

// NextChange returns the time until which the job needs no evaluation, unless it gets a ping or a
// gap, or its pause ends. Before that time, neither its state nor the result of MustStore changes.
// It returns zero if they never change.
func (j *Job) NextChange(stored check.PingRecord, now time.Time) time.Time {
	if j.detailsDiffer(stored) {
		return now
	}
	_, late := j.window()
	next := deadline.Next(now, late, j.record.OriginalDeadline)
	for _, run := range j.record.OpenRuns {
		next = deadline.Next(now, next, j.deadlineOf(run))
	}
	if !j.record.StartTime.Equal(stored.StartTime) {
		next = deadline.Next(now, next, j.record.StartTime.Add(writePause))
	}
	return next
}
