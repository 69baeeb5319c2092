package chart

import (
	"fmt"
	"slices"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/ui/health"
)

const (
	// barDays is the largest number of UTC days in a bar. The coordinator keeps the history of the
	// same number of days.
	barDays = 90
	day     = spec.Day
	// rowMarks limits the marks of a bar in a list of targets, which is narrower than a page.
	rowMarks = 60
	// minorOutage separates warnings from failures in a bar. A day on which less than this share of
	// the measured time was Down is drawn as a warning.
	minorOutage = 0.01
)

// markSteps has the times that one mark of a bar may stand for.
var markSteps = []time.Duration{
	10 * time.Second, 30 * time.Second, time.Minute, 2 * time.Minute, 5 * time.Minute, 15 * time.Minute, 30 * time.Minute,
	time.Hour, 2 * time.Hour, 4 * time.Hour, day,
}

// Axis is the time axis that all bars of a view share. It has N marks, and the last one contains
// the present. The marks begin at multiples of Step, so the HTML of a bar stays the same for a
// whole step.
type Axis struct {
	Start time.Time
	Step  time.Duration
	N     int
}

// newAxis returns an axis for the given length of time before now, with the first of the steps that
// needs at most maxMarks marks.
// The axis is shorter if the history has begun later, so the bars of a new cluster are not mostly
// empty.
func newAxis(now, began time.Time, length time.Duration, maxMarks int, steps ...time.Duration) (a Axis) {
	for _, step := range steps {
		last := now.Truncate(step)
		n := max(1, min(length/step, last.Sub(began.Truncate(step))/step+1))
		a = Axis{last.Add(-(n - 1) * step), step, int(n)}
		if a.N <= maxMarks {
			break
		}
	}
	return a
}

// Days returns the number of days before today on an axis of whole days, and otherwise 0.
func (a Axis) Days() int {
	if a.Step < day {
		return 0
	}
	return a.N - 1
}

// Middle returns the time at the middle of the axis.
func (a Axis) Middle() time.Time { return a.Start.Add(time.Duration(a.N) * a.Step / 2) }

// NewListAxis returns the axis for the narrow bars in a list of targets. It covers the given length
// of time before now, but no time before the history began.
func NewListAxis(now, began time.Time, length time.Duration) Axis {
	return newAxis(now, began, length, rowMarks, markSteps...)
}

// NewWideAxis returns the axis of a wide bar, which has the whole history. Only complete
// transitions can fill marks below a day.
func NewWideAxis(now, began time.Time, hasAllTransitions bool) Axis {
	if !hasAllTransitions {
		return newAxis(now, began, barDays*day, barDays, day)
	}
	return newAxis(now, began, barDays*day, barDays, markSteps...)
}

// VerdictBar draws the verdicts of some targets on an axis. It assumes that the latest verdicts
// have lasted until end. One more mark follows, which has the present status.
func VerdictBar(a Axis, end time.Time, targets []*musterv1.CheckTarget, present health.State) Strip {
	bar := Strip{Marks: verdictMarks(a, end, targets), Axis: a}
	if a.Step == day {
		countDays(bar.Marks, a.Start, targets)
	}
	marks := map[health.Level]int{}
	for _, m := range bar.Marks {
		marks[m.Level]++
	}
	troubled, measured := marks[health.Warning]+marks[health.Failing], a.N-marks[health.Unknown]
	bar.Label = fmt.Sprintf("%d of %d measured periods had an outage or a warning", troubled, measured)
	bar.Marks = append(bar.Marks, Mark{Level: present.Level, Title: "Now: " + present.Word})
	return bar
}

// verdictMarks gives each mark of an axis the worst verdict that one of the targets had in its
// time. It reads their transitions, and assumes that the latest verdicts have lasted until end. A
// mark without a verdict is unknown.
func verdictMarks(a Axis, end time.Time, targets []*musterv1.CheckTarget) []Mark {
	marks := slices.Repeat([]Mark{{Level: health.Unknown}}, a.N)
	for _, t := range targets {
		earliest := spec.Later(a.Start, t.GetHistory().GetTransitionsSince().AsTime())
		next := end
		for _, change := range slices.Backward(t.GetHistory().GetTransitions()) {
			from, to := spec.Later(earliest, change.GetTime().AsTime()), next
			next = spec.Earlier(next, from)
			level := health.OfVerdict(change.GetVerdict(), false).Level
			if level == health.Unknown || change.GetPaused() || !from.Before(to) {
				continue
			}
			first := int(from.Sub(a.Start) / a.Step)
			last := min(a.N-1, int((to.Sub(a.Start)-1)/a.Step))
			for i := first; i <= last; i++ {
				if marks[i].Level == health.Unknown || level > marks[i].Level {
					marks[i].Level = level
				}
			}
		}
	}
	return marks
}

// countDays corrects marks that stand for whole days. The daily counters reach further back than
// the transitions, but have no warnings.
// So a mark keeps only a warning of the transitions. The parameter start is the beginning of the
// first day.
func countDays(marks []Mark, start time.Time, targets []*musterv1.CheckTarget) {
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
		m := Mark{Level: health.OK, Title: "no outage"}
		switch {
		case down[i] > 0:
			share := down[i].Seconds() / max(measured[i], down[i]).Seconds()
			m.Level, m.Title = health.Failing, display.Uptime(new(1-share))+" up"
			if share < minorOutage {
				m.Level = health.Warning
			}
		case marks[i].Level == health.Warning:
			m.Level, m.Title = health.Warning, "a warning, but no outage"
		case measured[i] < time.Millisecond:
			// A measured time below 1 ms counts as not measured. The coordinator computes the
			// unmeasured time with the monotonic clock, so subtracting that time from the length of
			// a day can leave a small remainder.
			m.Level, m.Title = health.Unknown, "not measured"
		}
		m.Title = start.Add(time.Duration(i)*day).UTC().Format("Jan 2: ") + m.Title
		marks[i] = m
	}
}

// RunBar draws the last runs of a push check's job, oldest first, including those that the job has
// missed. A job that is late has missed one run, and one more in each further period. A job with a
// schedule gets one mark for each time that it was late.
func RunBar(results []*musterv1.CheckResult, record *musterv1.TargetRecord, now time.Time, probe *musterv1.CheckProbe) Strip {
	type run struct {
		time time.Time
		Mark
	}
	var runs []run
	// The coordinator keeps the runs only in memory. Misses from before the oldest run would lack
	// the runs between them.
	oldest := now
	for _, r := range results {
		a := r.GetAttempt()
		title := excerpt.OneLine(display.ProbeOutcome(a.GetOutcome()) + " " + a.GetMessage())
		runs = append(runs, run{a.GetTime().AsTime(), Mark{Level: health.OutcomeLevel(a.GetOutcome()), Title: title}})
		oldest = spec.Earlier(oldest, a.GetTime().AsTime())
	}
	end := now
	for _, change := range slices.Backward(record.GetTransitions()) {
		start := change.GetTime().AsTime()
		late := change.GetReason() == musterv1.CheckReason_CHECK_REASON_LATE && !change.GetPaused()
		if late && !end.Before(oldest) {
			missed := 1
			if period := probe.GetPeriod().AsDuration(); period > 0 && probe.GetPush().GetSchedule() == "" {
				missed += int(end.Sub(start) / period)
			}
			for range min(missed, rowMarks) {
				runs = append(runs, run{start, Mark{Level: health.Failing, Title: "Missed", Hollow: true}})
			}
		}
		end = start
	}
	slices.SortStableFunc(runs, func(a, b run) int { return a.time.Compare(b.time) })
	var bar Strip
	for _, r := range runs[max(0, len(runs)-rowMarks):] {
		bar.Marks = append(bar.Marks, r.Mark)
	}
	bar.Label = fmt.Sprintf("%d of %d recent runs failed or were missed", bar.failures(), len(bar.Marks))
	return bar
}
