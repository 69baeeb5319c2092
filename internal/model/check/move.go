package check

import (
	"slices"
	"time"
)

// Move converts a time from one clock to another. It must leave the zero time unchanged.
type Move func(time.Time) time.Time

// MoveBy returns the Move that adds a duration to every time except zero.
func MoveBy(d time.Duration) Move {
	return func(t time.Time) time.Time {
		if t.IsZero() {
			return t
		}
		return t.Add(d)
	}
}

// Each replaces each of the times.
func (move Move) Each(times ...*time.Time) {
	for _, t := range times {
		*t = move(*t)
	}
}

// Attempt returns a copy of an attempt with its time moved, or nil for nil. The expiry of a
// certificate is a date, and stays.
func (move Move) Attempt(attempt *Attempt) *Attempt {
	if attempt == nil {
		return nil
	}
	moved := *attempt
	moved.Time = move(attempt.Time)
	return &moved
}

// Path returns a copy of a path with its time moved, or nil for nil.
func (move Move) Path(path *Path) *Path {
	if path == nil {
		return nil
	}
	moved := *path
	moved.Time = move(path.Time)
	return &moved
}

// Reports moves all times in the reports. It replaces their attempts and paths by copies, because
// others may share them.
func (move Move) Reports(reports []VoteReport) {
	for i := range reports {
		report := &reports[i]
		report.Since = move(report.Since)
		report.Attempt = move.Attempt(report.Attempt)
		report.Path = move.Path(report.Path)
	}
}

// PingRecord returns a copy of a job's record with all its times moved.
func (move Move) PingRecord(record PingRecord) PingRecord {
	move.Each(&record.Since, &record.StartTime, &record.OriginalDeadline, &record.PauseLimit)
	record.OpenRuns = slices.Clone(record.OpenRuns)
	for i := range record.OpenRuns {
		move.Each(&record.OpenRuns[i].StartTime)
	}
	record.Failures = slices.Clone(record.Failures)
	for i := range record.Failures {
		failure := &record.Failures[i]
		move.Each(&failure.Time, &failure.StartTime, &failure.EndTime)
	}
	record.Attempt = move.Attempt(record.Attempt)
	return record
}
