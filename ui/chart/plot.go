package chart

import (
	"encoding/json"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/ui/health"
)

// maxAttemptStep is the longest interval that the plot computes from single attempts. The stored
// intervals are as good for longer ones.
const maxAttemptStep = 2 * time.Minute

// PlotSource is what the plot of a target's response times is made from.
type PlotSource struct {
	// From and To are the selected range. To is the present.
	From, To time.Time
	// Period is the time between two attempts of one node.
	Period time.Duration
	Record *musterv1.TargetRecord
	Points []*musterv1.CheckPoint
	// Results has the latest attempts, oldest first.
	Results []*musterv1.CheckResult
}

// Plot has the response times of a target.
type Plot struct {
	// From is the start of the selected range, or the target's creation time if that is later. Mean
	// is the mean duration of the attempts since From, and Peak is the highest mean of one
	// interval. Both are nil if no attempt has passed.
	From, PeakTime time.Time
	Mean, Peak     *durationpb.Duration
	// HasAttempts is true if the plot covers at most one hour. The plot then also shows each single
	// attempt.
	HasAttempts bool
	// JSON is the data for page.js.
	JSON string
}

// plotData is the content of Plot.JSON. Its times are Unix seconds, and its durations are
// milliseconds.
type plotData struct {
	From, To float64
	Points   []interval
	// Attempts has the time and the duration of each passing attempt, and Outages has the start and
	// the end of each outage.
	Attempts, Outages [][2]float64
	// Edits has the times at which the target's URL was changed.
	Edits []float64
}

// interval describes the attempts between two times. The durations mean and longest are 0 if all
// attempts have failed.
type interval struct {
	start, end, mean, longest, failedShare float64
}

// MarshalJSON returns the fields as a list, which is much shorter than an object.
func (i interval) MarshalJSON() ([]byte, error) {
	return json.Marshal([...]float64{i.start, i.end, i.mean, i.longest, i.failedShare})
}

func unix(t time.Time) float64              { return float64(t.UnixMilli()) / 1000 }
func millis(d *durationpb.Duration) float64 { return float64(d.AsDuration().Microseconds()) / 1000 }

// NewPlot lays out the response times of a target. It fails only if a number is not finite.
func NewPlot(s PlotSource) (Plot, error) {
	p := Plot{From: spec.Later(s.From, s.Record.GetCreateTime().AsTime())}
	p.HasAttempts = s.To.Sub(p.From) <= time.Hour
	p.summarize(s.Points)

	data := plotData{From: unix(p.From), To: unix(s.To)}
	for _, point := range s.Points {
		start := unix(point.GetTime().AsTime())
		end := start + point.GetStep().AsDuration().Seconds()
		data.Points = append(data.Points, interval{start, end, millis(point.GetMean()), millis(point.GetMax()), point.GetFailedRatio()})
	}
	for _, o := range s.Record.GetOutages() {
		start, end := unix(o.GetStartTime().AsTime()), data.To
		if o.GetEndTime() != nil {
			end = unix(o.GetEndTime().AsTime())
		}
		data.Outages = append(data.Outages, [2]float64{start, end})
		// A flapping target has also passed during its outage.
		if o.GetCount() <= 1 {
			data.interrupt(start, end)
		}
	}
	for _, t := range s.Record.GetTransitions() {
		if t.GetUrlChanged() {
			data.Edits = append(data.Edits, unix(t.GetTime().AsTime()))
		}
	}
	if p.HasAttempts {
		data.addAttempts(s.Results)
		data.refine(s.Results, 2*s.Period)
	}
	text, err := json.Marshal(data)
	p.JSON = string(text)
	return p, err
}

// summarize sets Mean, Peak and PeakTime.
func (p *Plot) summarize(points []*musterv1.CheckPoint) {
	var sum, passed float64
	for _, point := range points {
		mean := point.GetMean().AsDuration()
		if mean <= 0 {
			continue
		}
		n := float64(point.GetAttempts()) * (1 - point.GetFailedRatio())
		sum += n * float64(mean)
		passed += n
		if mean > p.Peak.AsDuration() {
			p.Peak, p.PeakTime = point.GetMean(), spec.Later(point.GetTime().AsTime(), p.From)
		}
	}
	if passed > 0 {
		p.Mean = durationpb.New(time.Duration(sum / passed))
	}
}

func (d *plotData) addAttempts(results []*musterv1.CheckResult) {
	for _, r := range results {
		if a := r.GetAttempt(); health.OutcomeLevel(a.GetOutcome()).Passes() {
			d.Attempts = append(d.Attempts, [2]float64{unix(a.GetTime().AsTime()), millis(a.GetDuration())})
		}
	}
}

// interrupt ends the line at the start of an outage, and begins it again at the end. The mean of a
// stored interval comes from its passing attempts, and would otherwise be drawn across the part of
// the interval in which the target was Down.
func (d *plotData) interrupt(from, to float64) {
	var points []interval
	for _, point := range d.Points {
		start, end := max(point.start, d.From), min(point.end, d.To)
		downStart, downEnd := max(start, from), min(end, to)
		if downStart >= downEnd || point.mean == 0 {
			points = append(points, point)
			continue
		}
		down, failedTime := downEnd-downStart, point.failedShare*(end-start)
		// The failed attempts belong to the outage as far as they fit into it.
		failedOutside := max(0, failedTime-down) / max(1, end-start-down)
		if start < downStart {
			points = append(points, interval{start, downStart, point.mean, point.longest, failedOutside})
		}
		points = append(points, interval{start: downStart, end: downEnd, failedShare: min(1, failedTime/down)})
		if downEnd < end {
			points = append(points, interval{downEnd, end, point.mean, point.longest, failedOutside})
		}
	}
	d.Points = points
}

// refine replaces the newest points with intervals of the given step, as far as the attempts reach
// back. The attempts are sorted oldest first. A stored interval has 5 minutes, which is most of the
// life of a young check.
func (d *plotData) refine(attempts []*musterv1.CheckResult, step time.Duration) {
	if step <= 0 || step > maxAttemptStep {
		return
	}
	fine := intervalsOf(attempts, step)
	if len(fine) == 0 {
		return
	}
	d.Points = slices.DeleteFunc(d.Points, func(point interval) bool { return point.start >= fine[0].start })
	if len(d.Points) > 0 {
		last := &d.Points[len(d.Points)-1]
		last.end = min(last.end, fine[0].start)
	}
	d.Points = append(d.Points, fine...)
}

// intervalsOf divides sorted attempts into intervals of the given step. It leaves out the attempts
// that could not run.
func intervalsOf(attempts []*musterv1.CheckResult, step time.Duration) (list []interval) {
	var passed, failed, sum float64
	for _, r := range attempts {
		a := r.GetAttempt()
		level := health.OutcomeLevel(a.GetOutcome())
		if level == health.Unknown {
			continue
		}
		start := unix(a.GetTime().AsTime().Truncate(step))
		if len(list) == 0 || start > list[len(list)-1].start {
			list = append(list, interval{start: start, end: start + step.Seconds()})
			passed, failed, sum = 0, 0, 0
		}
		last := &list[len(list)-1]
		if level.Passes() {
			passed++
			sum += millis(a.GetDuration())
			last.mean = sum / passed
			last.longest = max(last.longest, millis(a.GetDuration()))
		} else {
			failed++
		}
		last.failedShare = failed / (passed + failed)
	}
	return list
}
