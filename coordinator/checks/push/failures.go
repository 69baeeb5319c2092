package push

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxFailures limits the failures in a record. Older ones still count for their alert, but a
	// late ping can't refute them.
	maxFailures = 10
	// repeatTime is how far apart two copies of one ping can arrive. It covers the retries of a
	// client such as "curl --retry 5".
	repeatTime = 2 * time.Minute
)

// Failures sums up the failed and overdue runs that the firing alert counts, or that wait for an
// alert.
type Failures struct {
	Count int
	// First is the oldest of them that the record still has, and Last is the newest. Both are zero
	// if Count is 0.
	First, Last check.RunFailure
}

// PendingFailures returns the failed and overdue runs since the last call of ClearFailures. It
// leaves out the runs that failed during a pause, and those that a late ping has refuted.
func (j *Job) PendingFailures() Failures {
	pending := Failures{Count: int(j.record.PendingFailures)}
	for _, failure := range j.record.Failures {
		if !failure.Pending {
			continue
		}
		if pending.First.Time.IsZero() {
			pending.First = failure
		}
		pending.Last = failure
	}
	return pending
}

// ClearFailures notes that the pending failures need no further alert.
func (j *Job) ClearFailures() {
	j.record.PendingFailures = 0
	j.record.Failures = slices.Clone(j.record.Failures)
	for i := range j.record.Failures {
		j.record.Failures[i].Pending = false
	}
}

// addFailure appends a failure to the record. If the list is full, it drops the oldest failure that
// is not pending. If all are pending, it drops the second one, because the alert describes the
// first.
func (j *Job) addFailure(failure check.RunFailure) {
	if failure.Pending {
		j.record.PendingFailures++
	}
	failures := append(slices.Clone(j.record.Failures), failure)
	if len(failures) > maxFailures {
		dropped := slices.IndexFunc(failures[:maxFailures], func(old check.RunFailure) bool { return !old.Pending })
		if dropped < 0 {
			dropped = 1
		}
		failures = slices.Delete(failures, dropped, dropped+1)
	}
	j.record.Failures = failures
}

// noteFailedRun adds the failure that a ping reports. It does nothing if the ping only repeats a
// known failure.
func (j *Job) noteFailedRun(ping Ping) {
	isOriginal := func(known check.RunFailure) bool {
		sameContent := known.Reason == check.ReasonExit && known.RunID == ping.RunID && known.Message == ping.Message
		return sameContent && known.Time.Sub(ping.Time).Abs() <= repeatTime
	}
	if ping.MaybeRepeated && slices.ContainsFunc(j.record.Failures, isOriginal) {
		return
	}
	j.addFailure(check.RunFailure{Time: ping.Time, Reason: check.ReasonExit, Message: ping.Message, RunID: ping.RunID, Pending: !ping.Paused})
}

// miss adds the failure of an overdue run, and makes the job Late. A Failed job stays Failed.
func (j *Job) miss(failure check.RunFailure) {
	failure.Reason, failure.Pending = check.ReasonLate, true
	failure.Message += j.refusal
	j.refusal = ""
	if j.failed() {
		failure.EndTime = failure.Time
	} else {
		j.record.Missed = true
	}
	j.addFailure(failure)
}

// keepsLate reports whether a failure is a cause of the job's state Late.
func keepsLate(failure check.RunFailure) bool {
	return failure.Reason == check.ReasonLate && failure.EndTime.IsZero()
}

// endMisses notes that the selected overdue runs no longer make the job Late, from the given time
// on.
func (j *Job) endMisses(end time.Time, selected func(check.RunFailure) bool) {
	j.record.Missed = false
	if !slices.ContainsFunc(j.record.Failures, keepsLate) {
		return
	}
	j.record.Failures = slices.Clone(j.record.Failures)
	for i, failure := range j.record.Failures {
		if keepsLate(failure) && selected(failure) {
			j.record.Failures[i].EndTime = spec.Later(end, failure.Time)
		}
	}
	j.record.Missed = slices.ContainsFunc(j.record.Failures, keepsLate)
}

// Refutation is an interval in which a job seemed to be Late, although its ping had reached a
// coordinator in time.
type Refutation struct{ From, To time.Time }

// refute takes back the misses that a ping disproves. The ping ends a run, and may have waited in a
// queue.
func (j *Job) refute(ping Ping, now time.Time) (refuted []Refutation) {
	for i := len(j.record.Failures) - 1; i >= 0; i-- {
		miss := j.record.Failures[i]
		if !j.disproves(ping, miss) {
			continue
		}
		j.record.Failures = slices.Clone(j.record.Failures)
		// The job has recovered through another coordinator, and this ping explains only the first
		// part of its silence. The next ping from the same queue may explain the rest.
		if next := j.deadlineAfter(ping.Time); miss.StartTime.IsZero() && next.Before(miss.EndTime) {
			j.record.Failures[i].Time = next
			refuted = append(refuted, Refutation{miss.Time, next})
			continue
		}
		j.record.Failures = slices.Delete(j.record.Failures, i, i+1)
		if keepsLate(miss) {
			j.record.Missed = slices.ContainsFunc(j.record.Failures, keepsLate)
		}
		if miss.Pending {
			j.record.PendingFailures--
		}
		refuted = append(refuted, Refutation{miss.Time, j.endOfBlame(miss, now)})
	}
	return refuted
}

// disproves reports whether the end of a run shows that a failure was no miss.
func (j *Job) disproves(ping Ping, miss check.RunFailure) bool {
	if miss.Reason != check.ReasonLate {
		return false
	}
	// A full queue has dropped pings, and the missing one may be among them.
	dropped := !ping.DroppedSince.IsZero() && !ping.DroppedSince.After(miss.Time)
	if ping.Time.After(miss.Time) && !dropped {
		return false
	}
	if miss.StartTime.IsZero() {
		return j.deadlineAfter(ping.Time).After(miss.Time)
	}
	mayEndRun := ping.RunID == miss.RunID || dropped
	return mayEndRun && !ping.Time.Before(miss.StartTime)
}

// deadlineAfter returns the deadline that follows from a run that ends at the given time.
func (j *Job) deadlineAfter(end time.Time) time.Time {
	return j.graceStart(j.nextDue(end)).Add(*j.probe.Push.Grace)
}

// endOfBlame returns until when a miss was the only cause of the state Late. The record no longer
// has that miss.
func (j *Job) endOfBlame(miss check.RunFailure, now time.Time) time.Time {
	end := miss.EndTime
	if end.IsZero() {
		end = now
	}
	for _, other := range j.record.Failures {
		if other.Reason == check.ReasonLate && other.EndTime.Equal(miss.EndTime) {
			end = spec.Earlier(end, other.Time)
		}
	}
	return end
}
