package ui

import (
	"cmp"
	"encoding/json"
	"net/url"
	"slices"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/cmd/muster/ui/health"
	"github.com/musterhq/muster/cmd/muster/ui/phrase"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// maxAttemptStep is the longest interval that the plot computes from single attempts. The stored intervals are as good for longer ones.
const maxAttemptStep = 2 * time.Minute

// timeRange is a period that ends now. Name is its value in a URL, and Text is its description on the page.
type timeRange struct {
	Name, Text string
	Length     time.Duration
}

var timeRanges = []timeRange{{"1h", "1 hour", time.Hour}, {"24h", "24 hours", day}, {"7d", "7 days", 7 * day}, {"30d", "30 days", 30 * day}}

// selectRange returns the time range that the query parameter "range" names. If that name is missing or
// invalid, selectRange uses the name in the parameter otherwise.
func selectRange(query url.Values, otherwise string) timeRange {
	index := func(name string) int {
		return slices.IndexFunc(timeRanges, func(r timeRange) bool { return r.Name == name })
	}
	if i := index(query.Get("range")); i >= 0 {
		return timeRanges[i]
	}
	return timeRanges[index(otherwise)]
}

// plainTime returns a time in UTC and whole seconds, or zero for nil.
func plainTime(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime().Truncate(time.Second)
}

// outage is a row of a list of outages. On a target's page, the fields row and Link are empty.
type outage struct {
	*musterv1.Outage
	row
	Link string
}

// outageTable is the data of the template "outage rows". Quote formats their reasons.
type outageTable struct {
	Rows  []*outage
	Quote func(string) phrase.Quote
}

// OutageTable prepares outages for the template "outage rows".
func (v *view) OutageTable(rows []*outage) outageTable { return outageTable{rows, v.Once} }

// outagesSince returns the outages that are ongoing or ended after the given time, newest first.
func (s *snapshot) outagesSince(from time.Time) (list []*outage) {
	for _, o := range s.outages {
		if t := s.targets[key(o.GetNamespace(), o.GetCheck(), display.Target(o))]; t != nil && endOf(o, s.Time).After(from) {
			list = append(list, &outage{Outage: o, row: row{Title: t.Title, meta: t.meta}, Link: t.Link()})
		}
	}
	return list
}

func outageWords(o *outage) string {
	return display.Target(o) + " " + display.CheckReason(o.GetReason(), o.GetMessage()) + " check=" + title(o.GetNamespace(), o.GetCheck())
}

// endOf returns the end time of an outage. If the outage is ongoing, it returns the parameter now.
func endOf(o *musterv1.Outage, now time.Time) time.Time {
	return cmp.Or(o.GetEndTime(), timestamppb.New(now)).AsTime()
}

// history is the past of a target, as its page shows it.
type history struct {
	// From is the start of the selected range, or the target's creation time if that is later. Mean is the mean
	// duration of the attempts since From, and Peak is the highest mean of one interval. Both are nil if no attempt has
	// passed.
	From, PeakTime time.Time
	Mean, Peak     *durationpb.Duration
	// HasAttempts is true if the plot covers at most one hour. The plot then also shows each single attempt.
	HasAttempts bool
	// Plot is the data for page.js, in JSON.
	Plot string
	// Outages and Changes have all stored outages and transitions, not only those in the range. The newest come first.
	Outages []*outage
	Changes []change
}

// tile has the uptime of a target in one time range.
type tile struct {
	timeRange
	check.Measurement
	// Whole is false if the target is younger than the range.
	Whole bool
}

// newTiles returns a tile for each of timeRanges.
func newTiles(pb *musterv1.TargetRecord, now time.Time) (tiles []tile, err error) {
	record, err := wire.StoredTargetRecordFromProto(cmp.Or(pb, &musterv1.TargetRecord{}))
	if err != nil {
		return nil, err
	}
	for _, r := range timeRanges {
		from := now.Add(-r.Length)
		tiles = append(tiles, tile{r, record.Measure(from, now), !record.CreateTime.After(from)})
	}
	return tiles, nil
}

// Uptimes returns the tiles for a target's page. It leaves out the hour, and the ranges that would repeat the whole life of a young target.
func (d *details) Uptimes() (tiles []tile) {
	for _, t := range d.Tiles {
		if t.Length < day {
			continue
		}
		tiles = append(tiles, t)
		if !t.Whole {
			break
		}
	}
	return tiles
}

// UptimeOf returns the uptime of a target in the view's range, with the time that was measured, as in "99.9% of 24h".
func (v *view) UptimeOf(t *target) string {
	// The API has the uptime of the longest range.
	if v.Range == timeRanges[len(timeRanges)-1] || t.GetHistory() == nil {
		return display.UptimeOf(t.Uptime, t.GetMeasured())
	}
	record, err := wire.StoredTargetRecordFromProto(t.GetHistory())
	if err != nil {
		return display.Uptime(nil)
	}
	now := t.GetHistoryTime().AsTime()
	// The history in a list of targets has no outages.
	record.OutagesSince = now
	m := record.Measure(now.Add(-v.Range.Length), now)
	return display.UptimeOf(m.Uptime(), durationpb.New(m.Measured))
}

// change is a transition of the verdict. Lasted is the time until the next transition, or zero for the current verdict.
type change struct {
	*musterv1.CheckTransition
	Lasted time.Duration
}

// plot is the data of the latency plot. Its times are Unix seconds, and its durations are milliseconds.
type plot struct {
	From, To float64
	// Points has five numbers for each interval: its start, its end, the mean duration, the longest duration, and the
	// share of failed attempts. Both durations are 0 if all attempts failed.
	Points [][5]float64
	// Attempts has two numbers for each passing attempt: its time and its duration. Failed attempts are left out.
	Attempts [][2]float64
	Outages  [][2]float64
	// Edits has the times at which the target's URL was changed.
	Edits []float64
}

func unix(t time.Time) float64              { return float64(t.UnixMilli()) / 1000 }
func millis(d *durationpb.Duration) float64 { return float64(d.AsDuration().Microseconds()) / 1000 }

// newHistory converts the details of a target for its page. It returns nil if the target's record has not been read
// yet. The parameter period is the time between two attempts of one node.
func newHistory(d *details, selected timeRange, period *durationpb.Duration) (*history, error) {
	if d.Record == nil {
		return nil, nil
	}
	h := &history{From: spec.Later(d.Time.Add(-selected.Length), d.Record.GetCreateTime().AsTime())}
	p := &plot{From: unix(h.From), To: unix(d.Time)}
	for _, o := range slices.Backward(d.Record.GetOutages()) {
		h.Outages = append(h.Outages, &outage{Outage: o})
		p.Outages = append(p.Outages, [2]float64{unix(o.GetStartTime().AsTime()), unix(endOf(o, d.Time))})
	}
	var next time.Time
	for _, t := range slices.Backward(d.Record.GetTransitions()) {
		at := t.GetTime().AsTime()
		h.Changes = append(h.Changes, change{t, max(0, next.Sub(at))})
		next = at
		if t.GetUrlChanged() {
			p.Edits = append(p.Edits, unix(at))
		}
	}
	h.HasAttempts = d.Time.Sub(h.From) <= time.Hour
	for _, r := range d.Results {
		if a := r.GetAttempt(); h.HasAttempts && health.OutcomeLevel(a.GetOutcome()).Passes() {
			p.Attempts = append(p.Attempts, [2]float64{unix(a.GetTime().AsTime()), millis(a.GetDuration())})
		}
	}
	h.addPoints(p, d.Series.GetPoints())
	for _, o := range d.Record.GetOutages() {
		// A flapping target has also passed during its outage.
		if o.GetCount() <= 1 {
			p.interrupt(unix(o.GetStartTime().AsTime()), unix(endOf(o, d.Time)))
		}
	}
	if h.HasAttempts {
		p.refine(d.Results, 2*period.AsDuration())
	}
	text, err := json.Marshal(p)
	h.Plot = string(text)
	return h, err
}

// addPoints adds the points to the plot, and sets Mean and Peak.
func (h *history) addPoints(p *plot, points []*musterv1.CheckPoint) {
	var sum, passed float64
	for _, point := range points {
		start := unix(point.GetTime().AsTime())
		end := start + point.GetStep().AsDuration().Seconds()
		p.Points = append(p.Points, [5]float64{start, end, millis(point.GetMean()), millis(point.GetMax()), point.GetFailedRatio()})
		if mean := point.GetMean().AsDuration(); mean > 0 {
			n := float64(point.GetAttempts()) * (1 - point.GetFailedRatio())
			sum += n * float64(mean)
			passed += n
			if mean > h.Peak.AsDuration() {
				h.Peak, h.PeakTime = point.GetMean(), spec.Later(point.GetTime().AsTime(), h.From)
			}
		}
	}
	if passed > 0 {
		h.Mean = durationpb.New(time.Duration(sum / passed))
	}
}

// interrupt ends the line at the start of an outage, and begins it again at the end. The mean of a stored interval comes from its passing
// attempts, and would otherwise be drawn across the part of the interval in which the target was Down.
func (p *plot) interrupt(from, to float64) {
	var points [][5]float64
	for _, point := range p.Points {
		start, end, mean, longest := max(point[0], p.From), min(point[1], p.To), point[2], point[3]
		downStart, downEnd := max(start, from), min(end, to)
		if downStart >= downEnd || mean == 0 {
			points = append(points, point)
			continue
		}
		down, failedTime := downEnd-downStart, point[4]*(end-start)
		// The failed attempts belong to the outage as far as they fit into it.
		failedOutside := max(0, failedTime-down) / max(1, end-start-down)
		if start < downStart {
			points = append(points, [5]float64{start, downStart, mean, longest, failedOutside})
		}
		points = append(points, [5]float64{downStart, downEnd, 0, 0, min(1, failedTime/down)})
		if downEnd < end {
			points = append(points, [5]float64{downEnd, end, mean, longest, failedOutside})
		}
	}
	p.Points = points
}

// refine replaces the newest points with intervals of the given step, as far as the attempts reach back. The attempts are sorted oldest
// first. A stored interval has 5 minutes, which is most of the life of a young check.
func (p *plot) refine(attempts []*musterv1.CheckResult, step time.Duration) {
	if len(attempts) == 0 || step <= 0 || step > maxAttemptStep {
		return
	}
	var fine [][5]float64
	var passed, failed, sum, longest float64
	for _, r := range attempts {
		a := r.GetAttempt()
		level := health.OutcomeLevel(a.GetOutcome())
		if level == health.Unknown {
			continue
		}
		start := unix(a.GetTime().AsTime().Truncate(step))
		if len(fine) == 0 || start > fine[len(fine)-1][0] {
			fine = append(fine, [5]float64{start, start + step.Seconds()})
			passed, failed, sum, longest = 0, 0, 0, 0
		}
		if level == health.Failing {
			failed++
		} else {
			passed++
			sum += millis(a.GetDuration())
			longest = max(longest, millis(a.GetDuration()))
		}
		last := &fine[len(fine)-1]
		last[2], last[3], last[4] = sum/max(1, passed), longest, failed/(passed+failed)
	}
	if len(fine) == 0 {
		return
	}
	p.Points = slices.DeleteFunc(p.Points, func(point [5]float64) bool { return point[0] >= fine[0][0] })
	if n := len(p.Points); n > 0 {
		p.Points[n-1][1] = min(p.Points[n-1][1], fine[0][0])
	}
	p.Points = append(p.Points, fine...)
}
