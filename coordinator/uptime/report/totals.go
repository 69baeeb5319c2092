// Package report sums up checks by calendar month; see docs/guides/reports.md. It has no clock, I/O
// or goroutines.
//
// Each moment of a target is counted in exactly one place. While the target exists, that place is
// its own record; see package uptime.
// After that, it is the [Archive], which also keeps what a report must know about a deleted check.
// Checks.Report in package checks adds up both.
// In the same way, an outage moves to the Archive when the record of its target drops it.
// targets.go has both moves.
package report

import (
	"cmp"
	"math"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// maxOutages limits the outages that a report lists.
	maxOutages = 100
	// maxSpans limits Totals.Spans, for a check that is deleted and created again many times.
	maxSpans = 20
)

// Totals sums up some targets of one check in one month. The zero value has no targets. The Archive
// stores it as JSON.
type Totals struct {
	Month check.Month `json:"Month"`
	// Spans has the times in which at least one of the targets existed. They are sorted, and don't
	// touch each other.
	Spans []Span `json:"Spans"`
	// Targets is at least the highest number of targets that the check had at one time.
	Targets int `json:"Targets"`
	// These fields are sums over the targets, in seconds. Down is a part of Measured, and
	// DependencyDown of Unknown. A time.Duration would overflow at 3,400 targets.
	Measured       float64 `json:"Measured,omitzero"`
	Down           float64 `json:"Down,omitzero"`
	Paused         float64 `json:"Paused,omitzero"`
	Unknown        float64 `json:"Unknown,omitzero"`
	DependencyDown float64 `json:"DependencyDown,omitzero"`
	OutageCount    int32   `json:"OutageCount,omitzero"`
	// Outages is not sorted. Shortened is true if keepLongest has removed an outage from it.
	Outages   []Outage `json:"Outages,omitempty"`
	Shortened bool     `json:"Shortened,omitzero"`
}

// Span is an interval of wall time.
type Span struct {
	From time.Time `json:"From"`
	To   time.Time `json:"To"`
}

// Outage is the part of a check.Outage that lies in one month. End is zero while the target is
// Down.
type Outage struct {
	Target   string        `json:"Target"`
	Node     string        `json:"Node,omitzero"`
	Start    time.Time     `json:"Start"`
	End      time.Time     `json:"End"`
	Duration time.Duration `json:"Duration"`
	Reason   check.Reason  `json:"Reason"`
	Count    int32         `json:"Count"`
}

func compareStarts(a, b Outage) int {
	return cmp.Or(a.Start.Compare(b.Start), cmp.Compare(a.Node, b.Node), cmp.Compare(a.Target, b.Target))
}

// Add adds the totals of other targets in the same month. It does not keep the slices of its
// argument.
func (t *Totals) Add(other Totals) {
	t.addUnlimited(other)
	t.keepLongest(maxOutages)
}

// addUnlimited is like Add, but keeps all outages.
func (t *Totals) addUnlimited(other Totals) {
	t.Targets = max(t.Targets, other.Targets)
	t.Measured += other.Measured
	t.Down += other.Down
	t.Paused += other.Paused
	t.Unknown += other.Unknown
	t.DependencyDown += other.DependencyDown
	t.OutageCount += other.OutageCount
	t.Shortened = t.Shortened || other.Shortened
	t.Outages = append(t.Outages, other.Outages...)
	for _, span := range other.Spans {
		t.addSpan(span)
	}
}

// keepLongest limits the list of outages. The result does not depend on their order, which changes
// when a target is removed.
func (t *Totals) keepLongest(count int) {
	if len(t.Outages) <= count {
		return
	}
	slices.SortFunc(t.Outages, func(a, b Outage) int { return cmp.Or(cmp.Compare(b.Duration, a.Duration), compareStarts(a, b)) })
	t.Outages = t.Outages[:count]
	t.Shortened = true
}

func (t *Totals) addSpan(added Span) {
	t.Spans = append(t.Spans, added)
	slices.SortFunc(t.Spans, func(a, b Span) int { return a.From.Compare(b.From) })
	merged := t.Spans[:1]
	for _, span := range t.Spans[1:] {
		if last := &merged[len(merged)-1]; !span.From.After(last.To) {
			last.To = spec.Later(last.To, span.To)
		} else {
			merged = append(merged, span)
		}
	}
	// A report excludes the time between two spans. So the oldest two can become one, if their
	// targets count as Unknown in between.
	if len(merged) > maxSpans {
		t.Unknown += merged[1].From.Sub(merged[0].To).Seconds() * t.meanTargets(merged)
		merged[1].From = merged[0].From
		merged = merged[1:]
	}
	t.Spans = merged
}

// meanTargets returns the mean number of targets during the spans. After a step of the clock, the
// spans of removed targets may overlap with those of their successors. The upper limit keeps that
// from looking like more targets.
func (t *Totals) meanTargets(spans []Span) float64 {
	var covered time.Duration
	for _, span := range spans {
		covered += span.To.Sub(span.From)
	}
	mean := (t.Measured + t.Paused + t.Unknown) / max(covered, time.Nanosecond).Seconds()
	return max(1, min(mean, float64(t.Targets)))
}

// Figures is the report of one check. The API's message CheckReport explains the fields.
type Figures struct {
	Start, End                       time.Time
	Targets                          int32
	Measured, Down, Excluded, Paused time.Duration
	DependencyDown                   time.Duration
	// Outages is sorted by the start. Incomplete is true if it lacks an outage.
	Outages    []Outage
	Incomplete bool
}

// tolerance is the error that the sums may have from floating-point arithmetic, in seconds or
// targets.
const tolerance = 1e-6

// Figures returns the mean of the targets, in whole seconds. There must be at least one span.
func (t *Totals) Figures() Figures {
	targets := t.meanTargets(t.Spans)
	mean := func(sum float64, round func(float64) float64) time.Duration {
		return time.Duration(round(sum/targets-tolerance)) * time.Second
	}
	start, end := t.Spans[0].From, t.Spans[len(t.Spans)-1].To
	f := Figures{Start: start.Truncate(time.Second), End: end.Truncate(time.Second), Targets: int32(math.Ceil(targets - tolerance))}

	// If the clock was set back, more time may have passed than lies between the start and the end.
	surplus := max(0, mean(t.Measured+t.Paused+t.Unknown-end.Sub(start).Seconds()*targets, math.Round))
	length := f.End.Sub(f.Start) + surplus
	f.Excluded = length
	if t.Measured > 0 {
		unmeasured := (end.Sub(start)+surplus).Seconds()*targets - t.Measured
		f.Excluded = min(max(0, mean(unmeasured, math.Round)), length)
	}
	f.Measured = length - f.Excluded
	// The downtime is rounded up, so that rounding never meets an objective.
	f.Down = min(mean(t.Down, math.Ceil), f.Measured)
	f.Paused = min(mean(t.Paused, math.Round), f.Excluded)
	f.DependencyDown = min(mean(t.DependencyDown, math.Ceil), f.Excluded-f.Paused)

	f.Outages = slices.SortedFunc(slices.Values(t.Outages), compareStarts)
	// The running sum is rounded, and not each outage. So the outages of one target add up to its
	// downtime.
	var listed, shown float64
	for i := range f.Outages {
		outage := &f.Outages[i]
		outage.Start, outage.End = outage.Start.Truncate(time.Second), outage.End.Truncate(time.Second)
		listed += outage.Duration.Seconds()
		seconds := max(1, math.Ceil(listed-tolerance)-shown)
		shown += seconds
		outage.Duration = time.Duration(seconds) * time.Second
	}
	f.Incomplete = t.Shortened || listed < t.Down-tolerance
	return f
}

// ErrorBudget returns the downtime that an objective allows in the measured time, rounded down to
// seconds. objective is a percentage.
func (f *Figures) ErrorBudget(objective float64) time.Duration {
	// 100 - 99.9 is a little less than 0.1 in floating-point arithmetic.
	return time.Duration(f.Measured.Seconds()*(100-objective)/100+tolerance) * time.Second
}
