package ui

import (
	"cmp"
	"net/url"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/ui/chart"
	"github.com/musterhq/muster/ui/kept"
	"github.com/musterhq/muster/ui/phrase"
)

// timeRange is a period that ends now. Name is its value in a URL, and Text is its description on
// the page.
type timeRange struct {
	Name, Text string
	Length     time.Duration
}

var timeRanges = []timeRange{{"1h", "1 hour", time.Hour}, {"24h", "24 hours", day}, {"7d", "7 days", 7 * day}, {"30d", "30 days", 30 * day}}

// selectRange returns the time range that the query parameter "range" names. If that name is
// missing or invalid, selectRange uses the name in the parameter otherwise.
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

// outage is a row of a list of outages. On a target's page, only the field Outage is set.
type outage struct {
	*musterv1.Outage
	row
	of *target
}

// outageTable is the data of the template "outage rows". Quote formats their reasons; see
// view.onceFor.
type outageTable struct {
	Rows  []*outage
	Quote func(link, reason string) phrase.Quote
}

// OutageTable prepares outages for the template "outage rows".
func (v *view) OutageTable(rows []*outage) outageTable { return outageTable{rows, v.onceFor} }

// outagesSince returns the outages that are ongoing or ended after the given time, newest first.
func (s *snapshot) outagesSince(from time.Time) []*outage {
	all := kept.Result(s.summaries, "outages", []any{kept.List(s.outages), s.targets}, s.outageRows)
	return slices.DeleteFunc(slices.Clone(all), func(o *outage) bool { return !endOf(o.Outage, s.Time).After(from) })
}

// outageRows returns the outages of workloads, and of the targets that still exist.
func (s *snapshot) outageRows() (list []*outage) {
	for _, pb := range s.outages {
		o := &outage{Outage: pb, of: s.targets.Get(key(pb.GetNamespace(), pb.GetCheck(), display.Target(pb)))}
		switch {
		case pb.GetWorkload() != "":
			o.Title = workloadTitle(pb.GetNamespace(), pb.GetWorkload())
		case o.of != nil:
			o.row = row{Title: o.of.Title, meta: o.of.meta}
		default:
			continue
		}
		o.words = sync.OnceValue(o.findWords)
		list = append(list, o)
	}
	return list
}

// Link returns the URL of the outage's workload or target. It returns "" on a target's page.
func (o *outage) Link() string {
	switch {
	case o.GetWorkload() != "":
		return workloadLink(o.Title)
	case o.of != nil:
		return o.of.Link()
	}
	return ""
}

func (o *outage) findWords() string {
	if o.GetWorkload() != "" {
		return o.searchText(o.GetMessage(), "workload="+o.Title)
	}
	return o.searchText(display.Target(o), display.CheckReason(o.GetReason(), o.GetMessage()), "check="+title(o.GetNamespace(), o.GetCheck()))
}

// endOf returns the end time of an outage. If the outage is ongoing, it returns the parameter now.
func endOf(o *musterv1.Outage, now time.Time) time.Time {
	return cmp.Or(o.GetEndTime(), timestamppb.New(now)).AsTime()
}

// history is the past of a target, as its page shows it.
type history struct {
	chart.Plot
	// Outages and Changes have all stored outages and transitions, not only those in the range. The
	// newest come first.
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

// Uptimes returns the tiles for a target's page. It leaves out the hour, and the ranges that would
// repeat the whole life of a young target.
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

// UptimeOf returns the uptime of a target in the view's range, with the time that was measured, as
// in "99.9% of 24h".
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

// change is a transition of the verdict. Lasted is the time until the next transition, or zero for
// the current verdict.
type change struct {
	*musterv1.CheckTransition
	Lasted time.Duration
}

// newHistory converts the details of a target for its page. It returns nil if the target's record
// has not been read yet. The parameter period is the time between two attempts of one node.
func newHistory(d *details, selected timeRange, period *durationpb.Duration) (*history, error) {
	if d.Record == nil {
		return nil, nil
	}
	plot, err := chart.NewPlot(chart.PlotSource{
		From: d.Time.Add(-selected.Length), To: d.Time, Period: period.AsDuration(),
		Record: d.Record, Points: d.Series.GetPoints(), Results: d.Results,
	})
	h := &history{Plot: plot}
	for _, o := range slices.Backward(d.Record.GetOutages()) {
		h.Outages = append(h.Outages, &outage{Outage: o})
	}
	var next time.Time
	for _, t := range slices.Backward(d.Record.GetTransitions()) {
		at := t.GetTime().AsTime()
		h.Changes = append(h.Changes, change{t, max(0, next.Sub(at))})
		next = at
	}
	return h, err
}
