package push

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// This file pairs the start and the end of a run by their ID. The record's slices are shared with
// its stored copies, so each change makes a new slice.

// startRun notes the start of a run. If check.MaxOpenRuns are open, the new run is not tracked. The
// older runs are kept, because their deadlines come first.
func (j *Job) startRun(ping Ping) {
	if ping.RunID == "" {
		j.record.StartTime = spec.Later(j.record.StartTime, ping.Time)
		return
	}
	runs := slices.Clone(j.record.OpenRuns)
	// A job may use one ID for all its runs. As for a run without an ID, the latest start counts.
	if i := indexOfRun(runs, ping.RunID); i >= 0 {
		runs[i] = check.OpenRun{ID: ping.RunID, StartTime: spec.Later(runs[i].StartTime, ping.Time)}
	} else if len(runs) < check.MaxOpenRuns {
		runs = append(runs, check.OpenRun{ID: ping.RunID, StartTime: ping.Time})
	}
	j.record.OpenRuns = runs
}

func indexOfRun(runs []check.OpenRun, id string) int {
	return slices.IndexFunc(runs, func(run check.OpenRun) bool { return run.ID == id })
}

// closeRun removes the run that a ping ends, and returns its start. It returns the zero time if
// there is no such run. A start that is later than the ping belongs to the next run, so it is kept.
//
// A ping without an ID ends the run without an ID. If there is none, it ends the newest run, as in
// Healthchecks.
func (j *Job) closeRun(ping Ping) time.Time {
	if start := j.record.StartTime; ping.RunID == "" && !start.IsZero() && !start.After(ping.Time) {
		j.record.StartTime = time.Time{}
		return start
	}
	for i, run := range slices.Backward(j.record.OpenRuns) {
		matches := run.ID == ping.RunID || ping.RunID == ""
		if matches && !run.StartTime.After(ping.Time) {
			j.record.OpenRuns = slices.Delete(slices.Clone(j.record.OpenRuns), i, i+1)
			return run.StartTime
		}
	}
	return time.Time{}
}

// deadlineOf returns when an open run must end.
func (j *Job) deadlineOf(run check.OpenRun) time.Time { return run.StartTime.Add(*j.probe.Push.Grace) }

// markRuns calls mark for each open run whose end could have arrived between from and to.
func (j *Job) markRuns(from, to time.Time, mark func(*check.OpenRun)) {
	runs := slices.Clone(j.record.OpenRuns)
	for i, run := range runs {
		if !to.Before(run.StartTime) && from.Before(j.deadlineOf(run)) {
			mark(&runs[i])
		}
	}
	j.record.OpenRuns = runs
}

// excuseRuns notes that the end of the open runs may have been lost in a gap.
func (j *Job) excuseRuns(gap Gap) {
	// The previous leader may have had the end of a stored run only in memory.
	j.markRuns(gap.From.Add(-j.lostPingGrace), gap.To, func(run *check.OpenRun) { run.Gap = true })
}

// expireRuns removes the open runs whose deadline has passed. Each is a failure, unless a pause or
// a gap excuses it.
func (j *Job) expireRuns(now time.Time) {
	expired := func(run check.OpenRun) bool { return now.After(j.deadlineOf(run)) }
	if !slices.ContainsFunc(j.record.OpenRuns, expired) {
		return
	}
	for _, run := range j.record.OpenRuns {
		deadline := j.deadlineOf(run)
		switch {
		case !expired(run) || run.Paused:
		case run.Gap:
			j.becomeUnsure(deadline)
		default:
			message := "no end of the run " + run.ID + " that began at " + spec.FormatUTC(run.StartTime)
			j.miss(check.RunFailure{Time: deadline, Message: message, RunID: run.ID, StartTime: run.StartTime})
		}
	}
	j.record.OpenRuns = slices.DeleteFunc(slices.Clone(j.record.OpenRuns), expired)
}

// becomeUnsure makes a job Unsure from the given time until its next run ends. A job that is Late
// or Failed stays so.
func (j *Job) becomeUnsure(since time.Time) {
	if j.Down() {
		return
	}
	if j.record.OriginalDeadline.IsZero() || since.Before(j.record.OriginalDeadline) {
		j.record.OriginalDeadline = since
	}
	j.record.Gaps = max(j.record.Gaps, 1)
}
