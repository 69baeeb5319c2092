package ui

import (
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/kind/display"
)

const (
	// barDays is the number of UTC days in a bar. The coordinator keeps as many.
	barDays = 90
	day     = 24 * time.Hour
	// minorOutage is the share of a day's measured time below which an outage is drawn as a warning.
	minorOutage = 0.01
	// lanePeriods is the length of a lane, in periods. The coordinator keeps as many attempts of a node.
	lanePeriods = 20
)

// mark is a rectangle in a bar or a lane. X and Width are percentages. Its height shows its level too.
type mark struct {
	Level    level
	X, Width float64
	Title    string
}

// strip is a row of marks, with a description for screen readers.
type strip struct {
	Marks []mark
	Label string
}

// dayBar draws the last 90 days of one or more targets. Neighbouring days without an outage become one mark.
func dayBar(now time.Time, targets ...*musterv1.CheckTarget) strip {
	start := now.Truncate(day).Add(-(barDays - 1) * day)
	var measured, down [barDays]time.Duration
	for _, t := range targets {
		r := t.GetHistory()
		first := max(0, r.GetCreateTime().AsTime().Sub(start))
		last := t.GetHistoryTime().AsTime().Sub(start)
		for i := first / day; i < barDays && i*day < last; i++ {
			measured[i] += min(last, (i+1)*day) - max(first, i*day)
		}
		for _, d := range r.GetDays() {
			if i := int64(d.GetDay()) - start.Unix()/int64(day.Seconds()); i >= 0 && i < barDays {
				measured[i] -= d.GetNotMeasured().AsDuration()
				down[i] += d.GetDown().AsDuration()
			}
		}
	}
	var bar strip
	outages, days := 0, 0
	for i := range barDays {
		m := mark{Level: ok, X: float64(i) * 100 / barDays, Width: 100.0 / barDays, Title: "no outage"}
		if down[i] > 0 {
			share := down[i].Seconds() / max(measured[i], down[i]).Seconds()
			m.Level, m.Title = failing, start.Add(time.Duration(i)*day).UTC().Format(time.DateOnly)+": "+display.Uptime(new(1-share))+" up"
			outages++
			if share < minorOutage {
				m.Level = warning
			}
		} else if measured[i] < time.Millisecond { // the coordinator subtracts monotonic times, which differ a little
			m.Level, m.Title = unknown, "not measured"
		}
		if m.Level != unknown {
			days++
		}
		if n := len(bar.Marks); n > 0 && bar.Marks[n-1].Title == m.Title {
			bar.Marks[n-1].Width += m.Width
		} else {
			bar.Marks = append(bar.Marks, m)
		}
	}
	bar.Label = fmt.Sprintf("outages on %d of %d measured days", outages, days)
	return bar
}

// attempt is an attempt of a check or of a probe.
type attempt interface {
	GetTime() *timestamppb.Timestamp
	GetOutcome() musterv1.ProbeOutcome
}

// lane draws the attempts of the last 20 periods on a time axis that ends at end.
func lane[A attempt](attempts []A, end time.Time, period *durationpb.Duration, describe func(A) string) (s strip) {
	const width = 60.0 / lanePeriods
	failed := 0
	for _, a := range attempts {
		age := max(0, end.Sub(a.GetTime().AsTime())).Seconds() / max(lanePeriods*period.AsDuration(), 1).Seconds()
		if level := outcomeLevel(a.GetOutcome()); age <= 1 {
			s.Marks = append(s.Marks, mark{level, (1 - age) * (100 - width), width, describe(a)})
			if level == failing {
				failed++
			}
		}
	}
	s.Label = fmt.Sprintf("%d of %d recent attempts failed", failed, len(s.Marks))
	return s
}

// laneStart returns where the time axis of a lane begins.
func laneStart(end time.Time, period *durationpb.Duration) time.Time {
	return end.Add(-lanePeriods * period.AsDuration())
}

func nodeLane(d *details, node string, period *durationpb.Duration) strip {
	var attempts []*musterv1.CheckAttempt
	for _, r := range d.Results {
		if r.GetNode() == node {
			attempts = append(attempts, r.GetAttempt())
		}
	}
	return lane(attempts, d.Time, period, func(a *musterv1.CheckAttempt) string {
		return excerpt.OneLine(display.ProbeOutcome(a.GetOutcome()) + " in " + display.Latency(a.GetDuration()) + " " + display.CheckAttempt(a))
	})
}

// probeLane prefers the agent's attempts. The coordinator has only the last eight, and most without their output.
func probeLane(d *details, p *musterv1.ProbeState) strip {
	attempts := slices.DeleteFunc(slices.Clone(d.Attempts), func(a *musterv1.ProbeAttempt) bool {
		return a.GetContainer() != p.GetContainer() || a.GetKind() != p.GetKind()
	})
	if len(attempts) < len(p.GetRecent()) {
		attempts = p.GetRecent()
	}
	return lane(attempts, d.Time, p.GetPeriod(), display.AttemptSummary)
}

// segment is a phase in a stacked bar. X and Width are percentages, and Index selects its colour.
type segment struct {
	display.Phase
	Index    int
	X, Width float64
}

// stack draws the phases that were reached, in a bar whose whole width stands for at least scale.
func stack(phases []display.Phase, scale time.Duration) (segments []segment) {
	var total time.Duration
	for _, p := range phases {
		total += p.Took.AsDuration()
	}
	x := 0.0
	for i, p := range phases {
		if p.Took.AsDuration() > 0 {
			width := 100 * p.Took.AsDuration().Seconds() / max(total, scale).Seconds()
			segments = append(segments, segment{p, i, x, width})
			x += width
		}
	}
	return segments
}

// longest returns the scale for the bars of a list, so that their lengths can be compared.
func longest[T any](list []T, duration func(T) *durationpb.Duration) (scale time.Duration) {
	for _, item := range list {
		scale = max(scale, duration(item).AsDuration())
	}
	return scale
}

// durationSeries returns the data of the plot in page.js: for each node, the Unix times and the milliseconds of its attempts.
func durationSeries(d *details) string {
	series := map[string][2][]float64{}
	for _, r := range d.Results {
		s := series[r.GetNode()]
		a := r.GetAttempt()
		s[0], s[1] = append(s[0], float64(a.GetTime().AsTime().UnixMilli())/1000), append(s[1], a.GetDuration().AsDuration().Seconds()*1000)
		series[r.GetNode()] = s
	}
	text, _ := json.Marshal(series) // never fails
	return string(text)
}
