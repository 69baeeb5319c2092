package push

import (
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// writePause limits the store writes for a job that pings often. After a ping is stored, further pings with the same
	// result stay only in memory for this long.
	writePause = time.Minute
	// maxGaps limits how many gaps (times in which pings may have been lost) may extend the deadline between two runs. Without a limit, a
	// coordinator that keeps restarting would extend the deadline forever, and a dead job would never become Late.
	maxGaps = 5
	// minUnsure is the shortest time between the original deadline and the extended one. The job is Unsure in that time, which must be long
	// enough for the alert about this state to begin.
	minUnsure = 20 * time.Second
	// smallClockStep is how far the clock may be set back without a change of the deadline.
	smallClockStep = time.Minute
)

// Ping is the start or the end of a job's run.
type Ping struct {
	// Time is when the ping reached a coordinator. That may be long ago, because pings wait in a queue while there is no leader.
	Time time.Time
	// Start is true if a run starts, and false if a run ends. Failed is true if the run has ended with a failure. Message is the text that
	// the job has sent with the end of the run.
	Start, Failed bool
	Message       string
}

// Gap is an interval in which pings may have been lost. From is zero if the beginning is unknown.
type Gap struct{ From, To time.Time }

// Job is the state of one push check. Its methods call Round(0) on the times that they keep, because deadlines use the wall clock.
//
// In the record, GapTime is not the time of a gap. It is the original deadline, which applied before a gap extended
// it. It is zero if there is no extension.
//
// These invariants hold for the record:
//   - Missed is never true while Attempt is a failure. So a job is not Late and Failed at once.
//   - Gaps is at most maxGaps, and it is at least 1 if GapTime is set.
//   - The extended deadline is at least minUnsure after GapTime. Further gaps extend it again, but they don't change GapTime.
//   - The end of a run sets Since and Attempt, and clears Missed, GapTime and Gaps.
type Job struct {
	// record is the job's current state, which may be newer than the stored record. The next due time is computed from record.Since. That
	// field is set when a run ends, a gap extends the deadline, the schedule changes, or an unusable token is repaired.
	record check.PingRecord
	probe  *check.Probe
	// nextDue returns when the next ping is due after a ping at the given time.
	nextDue func(time.Time) time.Time
	// takeoverGrace is extra time that is added to the deadline. It is separate from the grace that the user sets in the check. It allows for
	// a ping that a leader had only in memory, and that was lost with that leader.
	//
	// takeoverGrace is set to writePause when a new leader restores the job (a takeover). Despite its name, it is also set whenever a gap
	// extends the deadline, even under the same leader. It is 0 for a new job, and after the end of a run.
	takeoverGrace time.Duration
	// lastStoredPing is the time of the last ping for which Receive has asked for a write. It is zero until this leader has asked for one.
	lastStoredPing time.Time
}

// New returns the job of a new check. Its first deadline counts from now. The parameter probe must come from a valid push check.
func New(probe *check.Probe, now time.Time) *Job {
	return &Job{record: check.PingRecord{Since: now.Round(0)}, probe: probe, nextDue: probe.Timetable()}
}

// Restore returns the job that an earlier leader has stored. lastGap is the time between that leader and this one.
func Restore(probe *check.Probe, stored check.PingRecord, lastGap Gap) *Job {
	job := &Job{record: stored, probe: probe, nextDue: probe.Timetable(), takeoverGrace: writePause}
	job.NoteGap(lastGap)
	return job
}

// Edit applies new settings, and reports whether the record must be stored. A new schedule applies only from now on. If it applied to the
// past, the job could be Late at once for missing a run that the old schedule did not have.
func (j *Job) Edit(probe *check.Probe, now time.Time) (store bool) {
	rescheduled := probe.Push.Schedule != j.probe.Push.Schedule || probe.Push.TimeZone != j.probe.Push.TimeZone
	j.probe = probe
	j.nextDue = probe.Timetable()
	if rescheduled {
		j.CountFrom(now)
	}
	return rescheduled
}

// CountFrom makes the next ping due as if a run had ended now. Call it if the job could not send pings until now.
func (j *Job) CountFrom(now time.Time) { j.record.Since = now.Round(0) }

// Record returns what must be stored about the job.
func (j *Job) Record() check.PingRecord { return j.record }

// Receipt is the result of Job.Receive.
type Receipt struct {
	// Ignored means that the ping is older than the end of the last run, and has changed nothing.
	Ignored bool
	// Attempt describes the run that the ping ends. It is nil for a start.
	Attempt *check.Attempt
	// Store means that the record must be stored, even if the state is unchanged.
	Store bool
}

// Receive applies a ping. lastGap is the latest interval in which pings may have been lost. The parameter
// stored is the record that was last stored.
func (j *Job) Receive(ping Ping, lastGap Gap, stored check.PingRecord, now time.Time) (receipt Receipt) {
	ping.Time = ping.Time.Round(0)
	if j.outdated(ping, now) {
		return Receipt{Ignored: true}
	}
	if ping.Start {
		j.record.StartTime = spec.Later(j.record.StartTime, ping.Time)
	} else {
		receipt.Attempt = j.endRun(ping)
	}
	// A ping from before the end of the last gap has waited in a queue. The job's next ping may have been lost in that gap.
	if ping.Time.Before(lastGap.To) && !now.Before(lastGap.To) {
		j.NoteGap(lastGap)
	}
	if j.meetsSchedule(stored) || j.writePauseIsOver(ping) {
		j.lastStoredPing = ping.Time
		receipt.Store = true
	}
	return receipt
}

// outdated reports whether a ping is older than the end of the last run. If that end is in the future, it was recorded by a clock that was
// ahead. The comparison then means nothing, so no ping is outdated.
func (j *Job) outdated(ping Ping, now time.Time) bool {
	last := j.record.Attempt
	return last != nil && ping.Time.Before(last.Time) && !now.Before(last.Time)
}

// endRun makes the job Healthy or Failed.
func (j *Job) endRun(ping Ping) *check.Attempt {
	attempt := &check.Attempt{Time: ping.Time, Outcome: spec.OutcomeSuccess, Message: ping.Message}
	if ping.Failed {
		attempt.Outcome, attempt.Reason = spec.OutcomeFailure, check.ReasonExit
	}
	// A start that is later than this ping belongs to the next run, so it is kept.
	start := j.record.StartTime
	if !start.IsZero() && !start.After(ping.Time) {
		attempt.Duration = ping.Time.Sub(start)
		start = time.Time{}
	}
	j.record = check.PingRecord{Since: ping.Time, Attempt: attempt, StartTime: start}
	j.takeoverGrace = 0
	return attempt
}

// meetsSchedule reports whether the job has pinged for a scheduled run that the stored record still waits for. The record must then be
// stored, or a new leader would wait for that ping again and make the job Late. The extra minute of takeoverGrace would not prevent that,
// because the next ping may be a day away.
func (j *Job) meetsSchedule(stored check.PingRecord) bool {
	return j.probe.Period == 0 && !j.nextDue(stored.Since).After(j.record.Since)
}

// writePauseIsOver reports whether enough time has passed to store another ping with the same result.
func (j *Job) writePauseIsOver(ping Ping) bool {
	last := j.lastStoredPing
	// If the start of a run is stored, its end must be stored too, which costs a second write. So a start is not stored if the
	// previous run has ended less than writePause ago.
	if ping.Start && j.record.Attempt != nil {
		last = spec.Later(last, j.record.Attempt.Time)
	}
	return ping.Time.Sub(last).Abs() >= writePause
}

// window returns the interval in which the ping that ends the next run is expected. It begins before the due
// time, because a job may be a little early.
//
// StartTime is zero if no run is in progress, and GapTime (the original deadline) is zero if no gap has extended the deadline. window
// needs no special case for them. The zero time.Time is in the year 1, so it acts as "long ago": a zero StartTime is before Since, and a
// zero GapTime is never the later deadline.
func (j *Job) window() (from, deadline time.Time) {
	due := j.nextDue(j.record.Since)
	grace := *j.probe.Push.Grace
	early := max(check.EarlyPing, min(grace, j.probe.Period/4))
	from = due.Add(-early)
	// If a run has started, its end may arrive at any moment, and must arrive within the grace.
	if start := j.record.StartTime; !start.Before(j.record.Since) {
		from = spec.Earlier(from, start)
		due = spec.Earlier(due, start)
	}
	return from, spec.Later(due.Add(grace+j.takeoverGrace), j.record.GapTime.Add(minUnsure))
}

// Deadline returns when the job becomes Late unless a run ends. It includes all extensions.
func (j *Job) Deadline() time.Time {
	_, deadline := j.window()
	return deadline
}

// NoteGap extends the deadline if the expected ping may have been lost in a gap. It does nothing for a job that is Late or Failed.
func (j *Job) NoteGap(gap Gap) {
	from, deadline := j.window()
	touchesWindow := !gap.To.Before(from) && gap.From.Before(deadline)
	// After an extension, the window is that of the next run. But the ping of the earlier run could still arrive until its original deadline,
	// which is GapTime. So a gap that begins before GapTime may have lost that ping.
	touchesOriginalWindow := gap.From.Before(j.record.GapTime)
	mayBeLost := touchesWindow || touchesOriginalWindow
	if !mayBeLost || j.Down() || j.record.Gaps >= maxGaps {
		return
	}
	// The variable deadline becomes the original deadline, at which the job turns Unsure. It may include the extra minute of takeoverGrace.
	// That minute is for this case: the last ping was only in memory and is up to a minute newer than the record, so the next ping comes up to
	// a minute later than the record suggests.
	//
	// If the gap lasted a minute or more, it is long enough to have lost that later ping too. Waiting the extra minute for the ping would then
	// only delay the state Unsure, so subtract the minute. The extended deadline still includes it.
	if gap.To.Sub(gap.From) >= writePause {
		deadline = deadline.Add(-j.takeoverGrace)
	}
	j.extendDeadline(deadline, gap.To)
}

// extendDeadline treats the expected ping as if it had arrived at the end of a gap. The parameter original is the deadline before this
// extension. The first extension keeps it in record.GapTime.
func (j *Job) extendDeadline(original, gapEnd time.Time) {
	// An upgrade restarts several coordinators in a row, which causes several gaps. All gaps that end before the original deadline (GapTime)
	// concern the same ping, so they count as one.
	if gapEnd.After(j.record.GapTime) {
		j.record.Gaps++
	}
	if j.record.GapTime.IsZero() {
		j.record.GapTime = original
	}
	j.record.Since = spec.Later(j.record.Since, gapEnd)
	j.takeoverGrace = writePause
}

// Rewind corrects the times in the record that are in the future. They come from a clock that was ahead, and would delay the deadline. When
// Rewind corrects Since, it also clears the original deadline (GapTime). So an Unsure job becomes Healthy or Waiting again, without a ping.
//
// Since is not corrected if it is ahead by at most smallClockStep. Otherwise a scheduled run for which
// the job has just pinged would be due again.
func (j *Job) Rewind(now time.Time) {
	now = now.Round(0)
	if j.record.Since.Sub(now) > smallClockStep {
		j.record.Since = now
		j.record.GapTime = time.Time{}
	}
	j.record.StartTime = spec.Earlier(j.record.StartTime, now)
}

// CheckDeadline makes the job Late if its deadline has passed. A Failed job stays Failed.
func (j *Job) CheckDeadline(now time.Time) {
	if !j.failed() && now.After(j.Deadline()) {
		j.record.Missed = true
	}
}

// MustStore reports whether the record has a change that a new leader needs. The caller must also store it when the verdict or its
// reason changes.
func (j *Job) MustStore(stored check.PingRecord, now time.Time) bool {
	record := &j.record
	missedChanged := record.Missed != stored.Missed
	gapsChanged := record.Gaps != stored.Gaps
	extendedAgain := record.Gaps > 0 && record.Since.After(stored.Since)
	// The start of a run is stored once the run has lasted for writePause. When such a run ends, StartTime becomes the zero time, which acts
	// as "long ago". So the condition is true again, and the end is stored at once.
	runChanged := !record.StartTime.Equal(stored.StartTime) && now.Sub(record.StartTime) >= writePause
	return missedChanged || gapsChanged || extendedAgain || runChanged
}

// IdleUntil returns the time until which a Healthy job needs no evaluation, unless a ping or a gap is reported. Before that time, neither
// its state nor the result of MustStore changes.
func (j *Job) IdleUntil(stored check.PingRecord) time.Time {
	until := j.Deadline()
	if !j.record.StartTime.Equal(stored.StartTime) {
		until = spec.Earlier(until, j.record.StartTime.Add(writePause))
	}
	if !j.record.GapTime.IsZero() {
		until = spec.Earlier(until, j.record.GapTime)
	}
	return until
}
