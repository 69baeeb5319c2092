package ui

import (
	"fmt"
	"slices"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// barDays is the largest number of UTC days in a bar. The coordinator keeps the history of the same number of days.
	barDays = 90
	day     = spec.Day
	// rowMarks limits the marks of a bar in a list of targets, which is narrower than a page.
	rowMarks = 60
	// minorOutage separates warnings from failures in a bar. A day on which less than this share of the measured time
	// was Down is drawn as a warning.
	minorOutage = 0.01
)

// markSteps has the times that one mark of a bar may stand for.
var markSteps = []time.Duration{
	10 * time.Second, 30 * time.Second, time.Minute, 2 * time.Minute, 5 * time.Minute, 15 * time.Minute, 30 * time.Minute,
	time.Hour, 2 * time.Hour, 4 * time.Hour, day,
}

// axis is the time axis that all bars of a view share. It has N marks, and the last one contains the present. The marks begin at
// multiples of Step, so the HTML of a bar stays the same for a whole step.
type axis struct {
	Start time.Time
	Step  time.Duration
	N     int
}

// newAxis returns an axis for the given length of time before now, with the first of the steps that needs at most maxMarks marks.
// The axis is shorter if the history has begun later, so the bars of a new cluster are not mostly empty.
func newAxis(now, began time.Time, length time.Duration, maxMarks int, steps ...time.Duration) (a axis) {
	for _, step := range steps {
		last := now.Truncate(step)
		n := max(1, min(length/step, last.Sub(began.Truncate(step))/step+1))
		a = axis{last.Add(-(n - 1) * step), step, int(n)}
		if a.N <= maxMarks {
			break
		}
	}
	return a
}

// Days returns the number of days before today on an axis of whole days, and otherwise 0.
func (a axis) Days() int {
	if a.Step < day {
		return 0
	}
	return a.N - 1
}

// Middle returns the time at the middle of the axis.
func (a axis) Middle() time.Time { return a.Start.Add(time.Duration(a.N) * a.Step / 2) }

// firstAdded returns the time at which the oldest of the targets was added, or zero if no target has a history.
func firstAdded(targets map[string]*musterv1.CheckTarget) (oldest time.Time) {
	for _, t := range targets {
		created := t.GetHistory().GetCreateTime()
		if created == nil {
			continue
		}
		if oldest.IsZero() || created.AsTime().Before(oldest) {
			oldest = created.AsTime()
		}
	}
	return oldest
}

// hasBar is a row whose bar shows the verdicts of some targets.
type hasBar interface {
	hasRow
	barTargets() []*musterv1.CheckTarget
}

func (t *target) barTargets() []*musterv1.CheckTarget      { return []*musterv1.CheckTarget{t.CheckTarget} }
func (c *publicCheck) barTargets() []*musterv1.CheckTarget { return c.targets }

// Bar draws the verdicts of a row on the view's axis. One more mark follows, which has the row's present status.
func (v *view) Bar(r hasBar) strip {
	end, present := v.Time, r.base().State
	if v.Stale != nil {
		end, present = v.Contact, state{Level: unknown, Word: "Unknown"}
	}
	bar := strip{Marks: verdictMarks(v.Axis, end, r.barTargets())}
	if v.Axis.Step == day {
		countDays(bar.Marks, v.Axis.Start, r.barTargets())
	}
	marks := map[level]int{}
	for _, m := range bar.Marks {
		marks[m.Level]++
	}
	bar.Label = fmt.Sprintf("%d of %d measured periods had an outage or a warning", marks[warning]+marks[failing], v.Axis.N-marks[unknown])
	bar.Marks = append(bar.Marks, mark{Level: present.Level, Title: "Now: " + present.Word})
	bar.Axis = v.Axis
	return bar
}

// verdictMarks gives each mark of an axis the worst verdict that one of the targets had in its time. It reads their transitions, and
// assumes that the latest verdicts have lasted until end. A mark without a verdict is unknown.
func verdictMarks(a axis, end time.Time, targets []*musterv1.CheckTarget) []mark {
	marks := slices.Repeat([]mark{{Level: unknown}}, a.N)
	for _, t := range targets {
		earliest := spec.Later(a.Start, t.GetHistory().GetTransitionsSince().AsTime())
		next := end
		for _, change := range slices.Backward(t.GetHistory().GetTransitions()) {
			from, to := spec.Later(earliest, change.GetTime().AsTime()), next
			next = spec.Earlier(next, from)
			level := verdictState(change.GetVerdict(), false).Level
			if level == unknown || change.GetPaused() || !from.Before(to) {
				continue
			}
			first := int(from.Sub(a.Start) / a.Step)
			last := min(a.N-1, int((to.Sub(a.Start)-1)/a.Step))
			for i := first; i <= last; i++ {
				if marks[i].Level == unknown || level > marks[i].Level {
					marks[i].Level = level
				}
			}
		}
	}
	return marks
}

// countDays corrects marks that stand for whole days. The daily counters reach further back than the transitions, but have no warnings.
// So a mark keeps only a warning of the transitions. The parameter start is the beginning of the first day.
func countDays(marks []mark, start time.Time, targets []*musterv1.CheckTarget) {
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
	for i := range marks {
		m := mark{Level: ok, Title: "no outage"}
		switch {
		case down[i] > 0:
			share := down[i].Seconds() / max(measured[i], down[i]).Seconds()
			m.Level, m.Title = failing, display.Uptime(new(1-share))+" up"
			if share < minorOutage {
				m.Level = warning
			}
		case marks[i].Level == warning:
			m.Level, m.Title = warning, "a warning, but no outage"
		case measured[i] < time.Millisecond:
			// A measured time below 1 ms counts as not measured. The coordinator computes the unmeasured time with the monotonic clock, so
			// subtracting that time from the length of a day can leave a small remainder.
			m.Level, m.Title = unknown, "not measured"
		}
		m.Title = start.Add(time.Duration(i)*day).UTC().Format("Jan 2: ") + m.Title
		marks[i] = m
	}
}

// runBar draws the last runs of a push check's job, oldest first, including those that the job has missed. A job that is late has missed
// one run, and one more in each further period. A job with a schedule gets one mark for each time that it was late.
func runBar(d *details, probe *musterv1.CheckProbe) strip {
	type run struct {
		time time.Time
		mark
	}
	var runs []run
	// The coordinator keeps the runs only in memory. Misses from before the oldest run would lack the runs between them.
	oldest := d.Time
	for _, r := range d.Results {
		a := r.GetAttempt()
		title := excerpt.OneLine(display.ProbeOutcome(a.GetOutcome()) + " " + a.GetMessage())
		runs = append(runs, run{a.GetTime().AsTime(), mark{Level: outcomeLevel(a.GetOutcome()), Title: title}})
		oldest = spec.Earlier(oldest, a.GetTime().AsTime())
	}
	end := d.Time
	for _, change := range slices.Backward(d.Record.GetTransitions()) {
		start := change.GetTime().AsTime()
		late := change.GetReason() == musterv1.CheckReason_CHECK_REASON_LATE && !change.GetPaused()
		if late && !end.Before(oldest) {
			missed := 1
			if period := probe.GetPeriod().AsDuration(); period > 0 && probe.GetPush().GetSchedule() == "" {
				missed += int(end.Sub(start) / period)
			}
			for range min(missed, rowMarks) {
				runs = append(runs, run{start, mark{Level: failing, Title: "Missed", Hollow: true}})
			}
		}
		end = start
	}
	slices.SortStableFunc(runs, func(a, b run) int { return a.time.Compare(b.time) })
	var bar strip
	for _, r := range runs[max(0, len(runs)-rowMarks):] {
		bar.Marks = append(bar.Marks, r.mark)
	}
	bar.Label = fmt.Sprintf("%d of %d recent runs failed or were missed", bar.failures(), len(bar.Marks))
	return bar
}
