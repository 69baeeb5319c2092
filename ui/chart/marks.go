// Package chart lays out the pictures of the page: bars of verdicts (bars.go), lanes of attempts
// and stacks of phases (marks.go), the plot of response times (plot.go), and network paths
// (paths.go). It returns positions and texts, which the page's templates and script draw. It makes
// no calls, and has no clock.
package chart

import (
	"fmt"
	"html/template"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/ui/health"
)

const (
	// lanePeriods is the length of a lane, in periods of the probe or check. A lane is a time axis
	// with one mark for each attempt. The coordinator keeps the same number of attempts per node.
	lanePeriods = 20
	// markWidth is the width of the mark for one attempt, in percent of the time axis. The style
	// sheet has the same value.
	markWidth = 2
)

// Mark is a rectangle in an uptime bar, or in a lane (a time axis of attempts). Both its colour and
// its height show its level.
type Mark struct {
	Level health.Level
	// X is the horizontal position of the mark on a time axis, in percent of the axis. It is not
	// used in an uptime bar.
	X     float64
	Title string
	// Hollow is true for a run that a job has missed.
	Hollow bool
}

// Strip is a row of marks, with a description for screen readers.
type Strip struct {
	Marks []Mark
	Label string
	// Axis is set if each mark stands for a fixed time.
	Axis Axis
}

// HTML returns a bar as HTML. It builds the text directly, because a page has
// thousands of marks, and a template would be several times slower.
func (s Strip) HTML() template.HTML {
	var b strings.Builder
	b.WriteString(`<div class="marks`)
	if s.Axis.N > 0 {
		b.WriteString(" timed")
	}
	b.WriteString(`" role="img" aria-label="` + template.HTMLEscapeString(s.Label) + `"`)
	if s.Axis.N > 0 && s.Axis.Days() == 0 {
		fmt.Fprintf(&b, ` data-start="%s" data-step="%.0f"`, s.Axis.Start.UTC().Format(time.RFC3339), s.Axis.Step.Seconds())
	}
	b.WriteString(">")
	for _, m := range s.Marks {
		b.WriteString(`<i class="` + m.Level.String())
		if m.Hollow {
			b.WriteString(" hollow")
		}
		if m.Title != "" {
			b.WriteString(`" title="` + template.HTMLEscapeString(m.Title))
		}
		b.WriteString(`"></i>`)
	}
	b.WriteString("</div>")
	return template.HTML(b.String())
}

// failures counts the failing marks.
func (s Strip) failures() (n int) {
	for _, m := range s.Marks {
		if m.Level == health.Failing {
			n++
		}
	}
	return n
}

// ofAttempts returns the strip with a label that counts the failed attempts.
func (s Strip) ofAttempts() Strip {
	s.Label = fmt.Sprintf("%d of %d recent attempts failed", s.failures(), len(s.Marks))
	return s
}

// attempt is an attempt of a check or of a probe.
type attempt interface {
	GetTime() *timestamppb.Timestamp
	GetOutcome() musterv1.ProbeOutcome
}

// lane draws the attempts of the last 20 periods as marks on a time axis. The parameter end is the
// time at the right edge. If a retry follows closely, the mark before it moves to the left, so that
// both are visible.
func lane[A attempt](attempts []A, end time.Time, period *durationpb.Duration, describe func(A) string) (s Strip) {
	x := 100.0
	newestFirst := func(a, b A) int { return b.GetTime().AsTime().Compare(a.GetTime().AsTime()) }
	for _, a := range slices.SortedFunc(slices.Values(attempts), newestFirst) {
		age := end.Sub(a.GetTime().AsTime()).Seconds() / max(lanePeriods*period.AsDuration(), 1).Seconds()
		x = min(x-markWidth, (1-age)*(100-markWidth))
		if x >= 0 {
			s.Marks = append(s.Marks, Mark{Level: health.OutcomeLevel(a.GetOutcome()), X: x, Title: describe(a)})
		}
	}
	return s.ofAttempts()
}

// LaneStart returns the time at the left edge of a lane (a time axis with one mark for each
// attempt).
func LaneStart(end time.Time, period *durationpb.Duration) time.Time {
	return end.Add(-lanePeriods * period.AsDuration())
}

// NodeLane draws the attempts of one node on a time axis that ends at the given time.
func NodeLane(results []*musterv1.CheckResult, node string, end time.Time, period *durationpb.Duration) Strip {
	var attempts []*musterv1.CheckAttempt
	for _, r := range results {
		if r.GetNode() == node {
			attempts = append(attempts, r.GetAttempt())
		}
	}
	return lane(attempts, end, period, func(a *musterv1.CheckAttempt) string {
		return excerpt.OneLine(display.ProbeOutcome(a.GetOutcome()) + " in " + display.Latency(a.GetDuration()) + " " + display.CheckAttempt(a))
	})
}

// ProbeLane draws the attempts of one probe. It prefers the attempts that the agent has returned.
// The coordinator has only the last eight, and most of those lack their output.
func ProbeLane(fromAgent []*musterv1.ProbeAttempt, p *musterv1.ProbeState, end time.Time) Strip {
	attempts := slices.DeleteFunc(slices.Clone(fromAgent), func(a *musterv1.ProbeAttempt) bool {
		return a.GetContainer() != p.GetContainer() || a.GetKind() != p.GetKind()
	})
	if len(attempts) < len(p.GetRecent()) {
		attempts = p.GetRecent()
	}
	return lane(attempts, end, p.GetPeriod(), display.AttemptSummary)
}

// ProbeBar draws the last attempts of one probe side by side, without a time axis.
func ProbeBar(p *musterv1.ProbeState) Strip {
	var bar Strip
	for _, a := range p.GetRecent() {
		bar.Marks = append(bar.Marks, Mark{Level: health.OutcomeLevel(a.GetOutcome())})
	}
	// Without contact to the node, the last attempts say nothing about the present.
	if p.GetStale() {
		bar.Marks = append(bar.Marks, Mark{Level: health.Unknown})
	}
	return bar.ofAttempts()
}

// Segment is a phase in a stacked bar. X and Width are percentages, and Index selects its colour.
type Segment struct {
	display.Phase
	Index    int
	X, Width float64
}

// Stack draws the phases that took any time as segments of one bar. The parameter scale is the
// duration that the full width of the bar represents. If the sum of the phases is longer, the full
// width represents that sum.
func Stack(phases []display.Phase, scale time.Duration) (segments []Segment) {
	var total time.Duration
	for _, p := range phases {
		total += p.Took.AsDuration()
	}
	x := 0.0
	for i, p := range phases {
		if p.Took.AsDuration() > 0 {
			width := 100 * p.Took.AsDuration().Seconds() / max(total, scale).Seconds()
			segments = append(segments, Segment{p, i, x, width})
			x += width
		}
	}
	return segments
}

// longest returns the longest duration in a list. All bars of the list use it as their scale, so
// that their lengths can be compared.
func longest[T any](list []T, duration func(T) *durationpb.Duration) (scale time.Duration) {
	for _, item := range list {
		scale = max(scale, duration(item).AsDuration())
	}
	return scale
}

// AttemptScale returns the scale for the stacks of some votes.
func AttemptScale(votes []*musterv1.NodeVote) time.Duration {
	return longest(votes, func(v *musterv1.NodeVote) *durationpb.Duration { return v.GetCause().GetDuration() })
}

// FailoverScale returns the scale for the stacks of some failovers.
func FailoverScale(list []*musterv1.Failover) time.Duration {
	return longest(list, display.FailoverDuration)
}
