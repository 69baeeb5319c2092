package push

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// State is the state of a Job. It is computed from the record and the time, and is not stored.
type State string

// The states of a job. The package comment has the diagram.
const (
	// Waiting means that no run has ended yet, and that no deadline has passed. The verdict is
	// Unknown, with the reason NoPing.
	Waiting State = "Waiting"
	// Healthy means that the last run has succeeded, and that no deadline has passed since. The
	// verdict is Up.
	Healthy State = "Healthy"
	// Unsure means that a ping is overdue, but may have been lost while a coordinator could not
	// receive pings. The original deadline has passed, and the extended one has not. The verdict is
	// Unknown, with the reason Gap.
	Unsure State = "Unsure"
	// Late means that the deadline has passed, with all its extensions. The verdict is Down, with
	// the reason Late.
	Late State = "Late"
	// Failed means that the job has reported a failure of its last run. No deadline applies. The
	// verdict is Down, with the reason Exit.
	Failed State = "Failed"
)

// State returns the job's state. Call CheckDeadline with the same time first.
func (j *Job) State(now time.Time) State {
	switch {
	case j.failed():
		return Failed
	case j.record.Missed:
		return Late
	case !j.record.OriginalDeadline.IsZero() && now.After(j.record.OriginalDeadline):
		return Unsure
	case j.record.Attempt == nil:
		return Waiting
	}
	return Healthy
}

// Down reports whether the job is Late or Failed.
func (j *Job) Down() bool { return j.record.Missed || j.failed() }

func (j *Job) failed() bool {
	return j.record.Attempt != nil && j.record.Attempt.Outcome == spec.OutcomeFailure
}

// Verdict returns the verdict for the job's state, with its explanation.
func (j *Job) Verdict(now time.Time) (verdict check.Verdict, reason check.Reason, message string) {
	switch j.State(now) {
	case Failed:
		return check.Down, check.ReasonExit, j.record.Attempt.Message
	case Late:
		return check.Down, check.ReasonLate, j.describeMiss() + j.refusal
	case Unsure:
		return check.Unknown, check.ReasonGap, "a ping may have been lost in a takeover or a restart: " + j.describeSilence(false) + j.refusal
	case Waiting:
		return check.Unknown, check.ReasonNoPing, j.describeSilence(false) + j.refusal
	default:
		return check.Up, "", ""
	}
}

// describeMiss says why the job is Late. Failed runs whose pings came late may have pushed the miss
// out of the record.
func (j *Job) describeMiss() string {
	if i := slices.IndexFunc(j.record.Failures, keepsLate); i >= 0 {
		return j.record.Failures[i].Message
	}
	return j.describeSilence(true)
}

// describeSilence says which ping is missing. overdue is true if its deadline has passed.
func (j *Job) describeSilence(overdue bool) string {
	switch record := &j.record; {
	case !record.StartTime.IsZero():
		return "no end of the run that began at " + spec.FormatUTC(record.StartTime)
	case overdue && j.probe.Period == 0:
		// The due time helps the user to notice a wrong schedule or time zone.
		return "no ping for the run that was due at " + spec.FormatUTC(j.nextDue(record.Since))
	case record.Attempt != nil:
		return "no ping since " + spec.FormatUTC(record.Attempt.Time)
	}
	return "no ping has arrived yet"
}
