package checks

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
)

// minClockStep is the smallest step of the wall clock for which the times of a report are
// corrected.
const minClockStep = 100 * time.Millisecond

// followClock corrects the times of reports if the wall clock has stepped since they were taken.
//
// The coordinator gets the age of an attempt by subtracting its wall time from that of the message.
// So both must come from the clock as it is now. The monotonic readings of the times give their
// true age.
func followClock(reports []check.VoteReport, now time.Time) {
	var correct check.Move = func(t time.Time) time.Time {
		if t.IsZero() {
			return t
		}
		return now.Add(t.Sub(now))
	}
	stepped := func(t time.Time) bool { return correct(t).Round(0).Sub(t.Round(0)).Abs() >= minClockStep }
	isWrong := func(report check.VoteReport) bool {
		if report.Path != nil {
			return stepped(report.Path.Time)
		}
		return stepped(report.Since) || stepped(report.Attempt.Time)
	}
	// Fast path: the correction copies each attempt, and is rarely needed.
	if slices.ContainsFunc(reports, isWrong) {
		correct.Reports(reports)
	}
}
