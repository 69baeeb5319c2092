package spec

import (
	"slices"
	"time"
)

// Day is the length of a UTC day.
const Day = 24 * time.Hour

// Overlap returns the time that two intervals have in common.
func Overlap(start, end, otherStart, otherEnd time.Time) time.Duration {
	return max(0, Earlier(end, otherEnd).Sub(Later(start, otherStart)))
}

// Earlier returns the earliest of one or more times.
func Earlier(times ...time.Time) time.Time { return slices.MinFunc(times, time.Time.Compare) }

// Later returns the latest of one or more times.
func Later(times ...time.Time) time.Time { return slices.MaxFunc(times, time.Time.Compare) }

// FormatUTC formats a time for a message that people in any time zone read, as in "2026-03-01
// 10:23:45 UTC".
func FormatUTC(t time.Time) string { return t.UTC().Format(time.DateTime + " MST") }

// FormatMinute formats a time for a sentence, as in "12:50 UTC on 30 Dec". It names the zone,
// because servers don't know the reader's.
func FormatMinute(t time.Time) string { return t.UTC().Format("15:04 MST on 2 Jan") }
