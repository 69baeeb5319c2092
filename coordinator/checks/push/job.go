package push

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxGaps limits how many gaps (times in which pings may have been lost) may extend the
	// deadline between two runs. Without a limit, a coordinator that keeps restarting would extend
	// the deadline forever, and a dead job would never become Late.
	maxGaps = 5
	// minUnsure is the shortest time between the original deadline and the extended one. The job is
	// Unsure in that time, which must be long enough for the alert about this state to begin.
	minUnsure = 20 * time.Second
	// smallClockStep is how far the clock may be set back without a change of the deadline.
	smallClockStep = time.Minute
)

// Ping is the start or the end of a job's run.
type Ping struct {
	// Time is when the ping reached a coordinator. That may be long ago, because pings wait in a
	// queue while there is no leader.
	Time time.Time
	// Start is true if a run starts, and false if a run ends. Failed is true if the run has ended
	// with a failure. Message is the text that the job has sent with the end of the run.
	Start, Failed bool
	Message       string
	// RunID pairs the start of a run with its end. It may be empty.
	RunID string
	// Paused is true if the check was paused at Time.
	Paused bool
	// MaybeRepeated is true if the job or a coordinator may have sent this ping before.
	MaybeRepeated bool
	// DroppedSince is set if a full queue has dropped the pings from that time until Time.
	DroppedSince time.Time
}

// Gap is an interval in which pings may have been lost. From is zero if the beginning is unknown.
type Gap struct{ From, To time.Time }

// Job is the state of one push check. Its methods call Round(0) on the times that they keep,
// because deadlines use the wall clock.
//
// These invariants hold for the record:
//   - Missed is never true while Attempt is a failure. So a job is not Late and Failed at once.
//   - Gaps is at most maxGaps, and it is at least 1 if OriginalDeadline is set.
//   - The extended deadline is at least minUnsure after OriginalDeadline. Further gaps extend it
//     again, but they don't change that field.
//   - The end of a run sets Since and Attempt, and clears OriginalDeadline, Gaps and PauseLimit. It
//     clears Missed too, unless a deadline has passed after it.
type Job struct {
	// record is the job's current state, which may be newer than the stored record. The next due
	// time is computed from record.Since. That field is set when a run ends, a gap or a pause moves
	// the deadline, the schedule changes, or an unusable token is repaired.
	record check.PingRecord
	probe  *check.Probe
	// nextDue returns when the next ping is due after a ping at the given time.
	nextDue func(time.Time) time.Time
	// graceStart returns when the grace begins for a result of nextDue.
	graceStart func(due time.Time) time.Time
	// lostPingGrace is extra time that is added to the deadline. It is separate from the grace that
	// the user sets in the check. It allows for a ping that a leader had only in memory, and that
	// was lost with that leader.
	//
	// lostPingGrace is set to writePause when a new leader restores the job (a takeover). It is
	// also set whenever a gap extends the deadline, even under the same leader. It is 0 for a new
	// job, and after the end of a run.
	lostPingGrace time.Duration
	// lastStoredPing is the time up to which this leader has asked to store the pings, or zero.
	lastStoredPing time.Time
	// detailWrites limits the writes that only the open runs or the count of failures cause.
	detailWrites writeBudget
	// refusal is the end of a message about a missing ping, or empty; see NoteRefusal. It is stored
	// only as a part of a failure's message.
	refusal string
}

// New returns the job of a new check. Its first deadline counts from now. The parameter probe must
// come from a valid push check.
func New(probe *check.Probe, now time.Time) *Job {
	return &Job{record: check.PingRecord{Since: now.Round(0)}, probe: probe, nextDue: probe.Timetable(), graceStart: probe.GraceStart()}
}

// Restore returns the job that an earlier leader has stored. lastGap is the time between that
// leader and this one. step is the argument of AllowFor, which must apply before the gap is
// compared with the job's deadline.
func Restore(probe *check.Probe, stored check.PingRecord, lastGap Gap, step ClockStep) *Job {
	job := &Job{record: stored, probe: probe, nextDue: probe.Timetable(), graceStart: probe.GraceStart(), lostPingGrace: writePause}
	job.AllowFor(step)
	// A leader stores a job that becomes Late. If the record still waits although its deadline had
	// passed before the gap, it is out of date: the last leader could not write, or it comes from a
	// snapshot of a time without a leader. Pings may be lost since any time.
	if !lastGap.From.Before(job.Deadline()) {
		lastGap.From = time.Time{}
	}
	job.NoteGap(lastGap)
	return job
}

// Edit applies new settings, and reports whether the record must be stored. A new schedule applies
// only from now on. If it applied to the past, the job could be Late at once for missing a run that
// the old schedule did not have.
//
// A job may be Late only because its settings were wrong. So it stops being Late if the new
// settings give it a deadline in the future.
func (j *Job) Edit(probe *check.Probe, now time.Time) (store bool) {
	rescheduled := probe.Push.Schedule != j.probe.Push.Schedule || probe.Push.TimeZone != j.probe.Push.TimeZone
	retimed := rescheduled || probe.Period != j.probe.Period || *probe.Push.Grace != *j.probe.Push.Grace
	j.probe = probe
	j.nextDue = probe.Timetable()
	j.graceStart = probe.GraceStart()
	if rescheduled {
		j.CountFrom(now)
		j.forgetGaps()
	}
	if _, deadline := j.window(); retimed && j.record.Missed && deadline.After(now) {
		j.endMisses(now.Round(0), func(miss check.RunFailure) bool {
			return miss.RunID == "" || miss.StartTime.Add(*probe.Push.Grace).After(now)
		})
		return true
	}
	return rescheduled
}

// forgetGaps clears the original deadline, so that the job does not become Unsure for a ping that
// is no longer expected.
func (j *Job) forgetGaps() { j.record.OriginalDeadline, j.record.Gaps = time.Time{}, 0 }

// CountFrom makes the next ping due as if a run had ended now. Call it if the job could not send
// pings until now.
func (j *Job) CountFrom(now time.Time) { j.record.Since = now.Round(0) }

// Record returns what must be stored about the job.
func (j *Job) Record() check.PingRecord { return j.record }

// Receipt is the result of Job.Receive.
type Receipt struct {
	// Attempt describes the run that the ping ends. It is nil for a start, and for a ping that is
	// older than the end of the last run.
	Attempt *check.Attempt
	// Refuted has the times in which the job was wrongly Late.
	Refuted []Refutation
	// Store means that the record must be stored, even if the state is unchanged.
	Store bool
}

// Receive applies a ping. lastGap is the latest interval in which pings may have been lost. The
// parameter stored is the record that was last stored.
func (j *Job) Receive(ping Ping, lastGap Gap, stored check.PingRecord, now time.Time) (receipt Receipt) {
	ping.Time = ping.Time.Round(0)
	if !ping.DroppedSince.IsZero() {
		j.excuseRuns(Gap{ping.DroppedSince, ping.Time})
	}
	if !ping.Start {
		receipt.Refuted = j.refute(ping, now)
		receipt.Store = len(receipt.Refuted) > 0
	}
	if ping.Failed {
		j.noteFailedRun(ping)
	}
	// Newer pings have come through another coordinator. So this one sets neither the result nor
	// the deadline, but it still ends its run.
	if j.outdated(ping, now) {
		if !ping.Start && ping.RunID != "" {
			j.closeRun(ping)
		}
		return receipt
	}
	if ping.Start {
		j.startRun(ping)
	} else {
		receipt.Attempt = j.endRun(ping)
	}
	// A ping from before the end of the last gap has waited in a queue. The job's next ping may
	// have been lost in that gap.
	if ping.Time.Before(lastGap.To) && !now.Before(lastGap.To) {
		j.NoteGap(lastGap)
	}
	if j.meetsSchedule(stored) || j.writePauseIsOver(ping) {
		j.lastStoredPing = ping.Time
		receipt.Store = true
	}
	return receipt
}

// outdated reports whether a ping is older than the end of the last run. If that end is in the
// future, it was recorded by a clock that was ahead. The comparison then means nothing, so no ping
// is outdated.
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
	if start := j.closeRun(ping); !start.IsZero() {
		attempt.Duration = ping.Time.Sub(start)
	}
	j.record.Since, j.record.Attempt = ping.Time, attempt
	j.record.PauseLimit = time.Time{}
	j.forgetGaps()
	j.endMisses(ping.Time, func(miss check.RunFailure) bool { return ping.Failed || !miss.Time.After(ping.Time) })
	j.lostPingGrace = 0
	j.refusal = ""
	return attempt
}

// window returns the interval in which the ping that ends the next run is expected. It begins
// before the due time, because a job may be a little early.
//
// StartTime is zero if no run is in progress, and OriginalDeadline is zero if no gap has extended
// the deadline. window needs no special case for them. The zero time.Time is in the year 1, so it
// acts as "long ago": a zero StartTime is before Since, and a zero OriginalDeadline is never the
// later deadline.
func (j *Job) window() (from, deadline time.Time) {
	due := j.nextDue(j.record.Since)
	grace := *j.probe.Push.Grace
	from = due.Add(-j.earlyMargin())
	graceStart := j.graceStart(due)
	// If a run has started, its end may arrive at any moment, and must arrive within the grace.
	if start := j.record.StartTime; !start.Before(j.record.Since) {
		from = spec.Earlier(from, start)
		graceStart = spec.Earlier(graceStart, start)
	}
	// A run with an ID has a deadline of its own; see expireRuns.
	for _, run := range j.record.OpenRuns {
		from = spec.Earlier(from, run.StartTime)
	}
	return from, spec.Later(graceStart.Add(grace+j.lostPingGrace), j.record.OriginalDeadline.Add(minUnsure))
}

// earlyMargin returns how long before its due time a ping may arrive.
func (j *Job) earlyMargin() time.Duration {
	return max(check.EarlyPing, min(*j.probe.Push.Grace, j.probe.Period/4))
}

// Deadline returns when the job becomes Late unless a run ends. It includes all extensions.
func (j *Job) Deadline() time.Time {
	_, deadline := j.window()
	for _, run := range j.record.OpenRuns {
		if !run.Gap && !run.Paused {
			deadline = spec.Earlier(deadline, j.deadlineOf(run))
		}
	}
	return deadline
}

// NoteGap extends the deadline if the expected ping may have been lost in a gap. It moves no
// deadline of a job that is Late or Failed.
func (j *Job) NoteGap(gap Gap) {
	j.excuseRuns(gap)
	from, deadline := j.window()
	touchesWindow := !gap.To.Before(from) && gap.From.Before(deadline)
	// After an extension, the window is that of the next run. But the ping of the earlier run could
	// still arrive until its original deadline, which is OriginalDeadline. So a gap that begins
	// before OriginalDeadline may have lost that ping.
	touchesOriginalWindow := gap.From.Before(j.record.OriginalDeadline)
	touchesOwnRhythm := j.touchesRhythm(gap) && gap.From.Before(deadline)
	mayBeLost := touchesWindow || touchesOriginalWindow || touchesOwnRhythm
	if !mayBeLost || j.Down() || j.record.Gaps >= maxGaps {
		return
	}
	// The variable deadline becomes the original deadline, at which the job turns Unsure. It may
	// include the extra minute of lostPingGrace.
	// That minute is for this case: the last ping was only in memory and is up to a minute newer
	// than the record, so the next ping comes up to a minute later than the record suggests.
	//
	// If the gap lasted a minute or more, it is long enough to have lost that later ping too.
	// Waiting the extra minute for the ping would then only delay the state Unsure, so subtract the
	// minute. The extended deadline still includes it.
	if gap.To.Sub(gap.From) >= writePause {
		deadline = deadline.Add(-j.lostPingGrace)
	}
	j.extendDeadline(deadline, gap.To)
}

// touchesRhythm reports whether a gap may have lost a ping that came a whole number of periods
// after the last one. After a gap or a pause, muster counts the period from the end of that time.
// But the job itself may keep its old rhythm.
func (j *Job) touchesRhythm(gap Gap) bool {
	last := j.record.Attempt
	if j.probe.Period == 0 || last == nil {
		return false
	}
	elapsed := gap.To.Add(j.earlyMargin()).Sub(last.Time).Truncate(j.probe.Period)
	return elapsed > 0 && gap.From.Before(last.Time.Add(elapsed+*j.probe.Push.Grace))
}

// extendDeadline treats the expected ping as if it had arrived at the end of a gap. The parameter
// original is the deadline before this extension. The first extension keeps it in
// record.OriginalDeadline.
func (j *Job) extendDeadline(original, gapEnd time.Time) {
	// An upgrade restarts several coordinators in a row, which causes several gaps. All gaps that
	// end before OriginalDeadline concern the same ping, so they count as one.
	if gapEnd.After(j.record.OriginalDeadline) {
		j.record.Gaps++
	}
	if j.record.OriginalDeadline.IsZero() {
		j.record.OriginalDeadline = original
	}
	j.record.Since = spec.Later(j.record.Since, gapEnd)
	j.lostPingGrace = writePause
}

// NotePause moves the deadline after a pause of the check, such as a maintenance window. The job's
// machine may have been off, so the next ping is due as if a run had ended at the end of the pause.
// A job that is Late or Failed stays so.
//
// Windows that recur could move the deadline of a dead job forever. So the deadline that the first
// pause gives becomes a limit, and a pause that begins after the limit moves nothing. The time in
// later pauses does not count toward the limit.
func (j *Job) NotePause(start, end time.Time) {
	j.markRuns(start, end, func(run *check.OpenRun) { run.Paused = true })
	from, deadline := j.window()
	first := j.record.PauseLimit.IsZero()
	overLimit := !first && start.After(j.record.PauseLimit)
	if j.Down() || overLimit || !start.Before(deadline) {
		return
	}
	if !first {
		j.record.PauseLimit = j.record.PauseLimit.Add(end.Sub(start))
	}
	coversOriginalDeadline := start.Before(j.record.OriginalDeadline) && !end.Before(j.record.OriginalDeadline)
	touchesWindow := !end.Before(from) || coversOriginalDeadline
	// A job with a period may begin its count again when its machine starts.
	restartsPeriod := first && j.probe.Period > 0
	if !touchesWindow && !restartsPeriod {
		return
	}
	if start.Before(j.record.OriginalDeadline) {
		j.forgetGaps()
	}
	j.record.Since = spec.Later(j.record.Since, end.Round(0))
	if first {
		j.record.PauseLimit = j.deadlineAfter(j.record.Since)
	}
}

// Rewind corrects the times in the record that are in the future. They come from a clock that was
// ahead, and would delay the deadline. When Rewind corrects Since, it also clears OriginalDeadline.
// So an Unsure job becomes Healthy or Waiting again, without a ping.
//
// Since is not corrected if it is ahead by at most smallClockStep. Otherwise a scheduled run for
// which the job has just pinged would be due again.
func (j *Job) Rewind(now time.Time) {
	now = now.Round(0)
	if j.record.Since.Sub(now) > smallClockStep {
		j.record.Since = now
		j.record.OriginalDeadline, j.record.PauseLimit = time.Time{}, time.Time{}
	}
	j.record.StartTime = spec.Earlier(j.record.StartTime, now)
	for i, run := range j.record.OpenRuns {
		if run.StartTime.After(now) {
			j.record.OpenRuns = slices.Clone(j.record.OpenRuns)
			j.record.OpenRuns[i].StartTime = now
		}
	}
	// No ping could end a miss whose deadline is in the future.
	for i, failure := range j.record.Failures {
		if failure.Time.After(now) {
			j.record.Failures = slices.Clone(j.record.Failures)
			j.record.Failures[i].Time = now
		}
	}
}

// CheckDeadline makes the job Late if a deadline has passed. A Failed job stays Failed. Don't call
// it while the check is paused.
func (j *Job) CheckDeadline(now time.Time) {
	j.expireRuns(now)
	_, deadline := j.window()
	if j.Down() || !now.After(deadline) {
		return
	}
	failure := check.RunFailure{Time: deadline, Message: j.describeSilence(true)}
	if start := j.record.StartTime; !start.Before(j.record.Since) {
		failure.StartTime = start
	}
	j.miss(failure)
}
