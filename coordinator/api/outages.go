package api

import (
	"cmp"
	"context"
	"fmt"
	"iter"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/troubles"
	"github.com/musterhq/muster/coordinator/troubles/trouble"
	"github.com/musterhq/muster/coordinator/uptime"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// pastsPerLock limits the targets that are read in one hold of the table's lock, to about 2 ms.
const pastsPerLock = 1000

// outageSource is a target or a workload that has outages. It is never modified.
type outageSource struct {
	// The id of a workload has only its namespace, and a name such as "deployment/web" as the URL.
	id verdict.TargetID
	// A target has an outline and a past.
	outline verdict.Outline
	past    uptime.Past
	// workload is nil for a target. offset converts its times to wall time.
	workload *troubles.Entry
	offset   time.Duration
}

func workloadSource(e *troubles.Entry, offset time.Duration) *outageSource {
	id := verdict.TargetID{Check: spec.ObjectName{Namespace: e.Namespace}, URL: e.Workload()}
	return &outageSource{id: id, workload: e, offset: offset}
}

// workloadName returns "" for a target.
func (s *outageSource) workloadName() string {
	if s.workload == nil {
		return ""
	}
	return s.id.URL
}

// starts returns each wall time at which one of the outages can begin.
func (s *outageSource) starts() []time.Time {
	if s.workload == nil {
		return s.past.OutageStarts()
	}
	starts := s.workload.Record.OutageStarts()
	for i := range starts {
		starts[i] = starts[i].Add(s.offset)
	}
	return starts
}

// outages returns the outages up to now in wall time; see uptime.Past.Outages.
func (s *outageSource) outages(cal uptime.Calendar, now time.Time) (outages []check.Outage, completeSince time.Time) {
	if s.workload == nil {
		return s.past.Outages(cal, now)
	}
	toWall := check.MoveBy(s.offset)
	outages = s.workload.Record.Outages(now.Add(-s.offset))
	for i := range outages {
		toWall.Each(&outages[i].StartTime, &outages[i].EndTime)
	}
	return outages, toWall(s.workload.Record.CompleteSince)
}

// outageStart refers to an outage. An outage that lasts changes with time, so each request reads it
// from its source.
type outageStart struct {
	source   *outageSource
	unixNano int64
}

// outageOrder sorts the outages of targets and workloads, newest first.
type outageOrder struct {
	starts ordered.Index[outageStart]
	// sources has the sources in starts, by the sort key of their ID.
	sources ordered.Index[*outageSource]

	watch *checks.Watch
	// unread has the targets that are read at their first change, or when a request selects them.
	unread ordered.Index[verdict.TargetID]

	workloads map[string]*troubles.Entry
	// offset is that of the workloads' sources.
	offset time.Duration
}

func (o *outageOrder) reset() {
	if o.watch != nil {
		o.watch.Close()
	}
	*o = outageOrder{}
}

// set replaces the source with a key. It keeps no source without outages.
func (o *outageOrder) set(key string, source *outageSource) {
	starts := source.starts()
	if old := o.sources.Get(key); old != nil {
		for _, start := range old.starts() {
			if !slices.ContainsFunc(starts, start.Equal) {
				o.starts.Delete(ordered.Key(newestFirst(start), key))
			}
		}
	}
	if len(starts) == 0 {
		o.sources.Delete(key)
		return
	}
	o.sources.Set(key, source)
	for _, start := range starts {
		o.starts.Set(ordered.Key(newestFirst(start), key), outageStart{source, start.UnixNano()})
	}
}

func (o *outageOrder) remove(key string) { o.set(key, &outageSource{}) }

// takeChanged returns the targets that have changed. If that is unknown, it begins again, and all
// targets are unread.
func (o *outageOrder) takeChanged(c *checks.Checks) map[verdict.TargetID]time.Time {
	if o.watch != nil {
		if changes, err := o.watch.Take(); err == nil {
			return changes
		}
	}
	o.reset()
	o.watch = c.Watch(func(spec.ObjectName) bool { return true })
	for key, id := range c.IDs(ordered.Range{}) {
		o.unread.Set(key, id)
	}
	return nil
}

// updateTargets brings the targets of a range up to date. It also reads the changed targets outside
// the range, because deleted ones would otherwise pile up.
func (o *outageOrder) updateTargets(c *checks.Checks, keys ordered.Range) {
	var stale []*outageSource
	for id := range o.takeChanged(c) {
		stale = append(stale, &outageSource{id: id})
	}
	for _, id := range o.unread.Scan(keys) {
		stale = append(stale, &outageSource{id: id})
	}
	if keys.Prefix == "" {
		o.unread = ordered.Index[verdict.TargetID]{} // quicker than deleting each
	}
	for batch := range slices.Chunk(stale, pastsPerLock) {
		c.Do(func(t *verdict.Table, _ time.Time) {
			for _, source := range batch {
				source.outline, _ = t.Outline(source.id)
				source.past = t.Past(source.id)
			}
		})
	}
	for _, source := range stale {
		key := source.id.SortKey()
		o.unread.Delete(key)
		o.set(key, source)
	}
}

func (o *outageOrder) updateWorkloads(ctx context.Context, table *troubles.Table) error {
	if o.workloads == nil {
		o.workloads = map[string]*troubles.Entry{}
	}
	changes, err := table.Sync(ctx, o.workloads)
	if err != nil {
		return err
	}
	// A step of the clock moves all outages.
	if o.offset != changes.Now.Offset {
		o.offset = changes.Now.Offset
		changes.Added = slices.Collect(maps.Values(o.workloads))
	}
	for _, e := range changes.Removed {
		o.remove(workloadSource(e, o.offset).id.SortKey())
	}
	for _, e := range changes.Added {
		if trouble.HasOutages(e.Kind) {
			source := workloadSource(e, o.offset)
			o.set(source.id.SortKey(), source)
		}
	}
	return nil
}

// outageQuery selects and reads the outages for one request.
type outageQuery struct {
	filter     *targetFilter
	checksOnly bool
	calendar   uptime.Calendar
	// from is zero if the request has no limit.
	from, now time.Time
}

func (q *outageQuery) namesWorkload(e *troubles.Entry) bool {
	f := q.filter
	inNamespace := f.namespace == "" || f.namespace == e.Namespace
	nameMatches := f.name == "" || f.name == e.Name || f.name == e.Workload()
	return !q.checksOnly && inNamespace && nameMatches && trouble.HasOutages(e.Kind)
}

func (q *outageQuery) selects(s *outageSource) bool {
	f := q.filter
	if s.workload == nil {
		return f.matches(s.outline)
	}
	return f.verdict == "" && f.node == "" && q.namesWorkload(s.workload) && f.labels.Matches(s.workload.Labels)
}

type listedOutage struct {
	check.Outage
	source *outageSource
}

// outagesAt returns the selected outages that have these starts.
func (q *outageQuery) outagesAt(starts iter.Seq2[string, outageStart]) iter.Seq2[string, listedOutage] {
	return func(yield func(string, listedOutage) bool) {
		read := map[*outageSource][]check.Outage{}
		for key, start := range starts {
			source := start.source
			if read[source] == nil && q.selects(source) {
				read[source], _ = source.outages(q.calendar, q.now)
			}
			for _, outage := range read[source] {
				if outage.StartTime.UnixNano() != start.unixNano {
					continue
				}
				inRange := outage.EndTime.IsZero() || outage.EndTime.After(q.from)
				if inRange && !yield(key, listedOutage{outage, source}) {
					return
				}
			}
		}
	}
}

// warnings names the selected sources that have dropped outages of the requested time.
func (q *outageQuery) warnings(sources iter.Seq2[string, *outageSource]) []string {
	incomplete := map[string]bool{}
	var completeSince time.Time
	for _, source := range ordered.Where(sources, q.selects) {
		if _, since := source.outages(q.calendar, q.now); since.After(q.from) {
			incomplete[cmp.Or(source.workloadName(), source.id.Check.Name)] = true
			completeSince = spec.Later(completeSince, since)
		}
	}
	if len(incomplete) == 0 {
		return nil
	}
	return []string{fmt.Sprintf("older outages of %s are no longer stored; the list is complete since %s",
		excerpt.List(slices.Sorted(maps.Keys(incomplete))), completeSince.UTC().Format(time.RFC3339))}
}

func (o listedOutage) toProto() *musterv1.Outage {
	id := o.source.id
	pb := wire.OutageToProto(o.Outage)
	pb.Namespace, pb.Check = id.Check.Namespace, id.Check.Name
	pb.Target, pb.Node = id.URL, id.Node
	pb.Workload = o.source.workloadName()
	return pb
}

// updateOutages brings the outages that a query can select up to date. It fails if the query names
// a check or a workload that does not exist.
func (s *checkService) updateOutages(ctx context.Context, o *outageOrder, q *outageQuery) error {
	name := spec.ObjectName{Namespace: q.filter.namespace, Name: q.filter.name}
	isCheck := false
	// Do also passes the latest writes to the table, so it must come first.
	s.deps.Checks.Do(func(t *verdict.Table, _ time.Time) { isCheck = t.Check(name) != nil })
	o.updateTargets(s.deps.Checks, q.filter.keys())
	if !q.checksOnly {
		if err := o.updateWorkloads(ctx, s.deps.Troubles); err != nil {
			return err
		}
	}
	if name.Namespace == "" || name.Name == "" || isCheck {
		return nil
	}
	for _, e := range o.workloads {
		if q.namesWorkload(e) {
			return nil
		}
	}
	return notFound("check", name)
}

func (s *checkService) ListOutages(ctx context.Context, req *musterv1.ListOutagesRequest) (*musterv1.ListOutagesResponse, error) {
	filter, err := parseTargetFilter(req.GetFilter(), math.MaxInt64)
	if err != nil {
		return nil, err
	}
	p, err := parsePaging(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	q := &outageQuery{filter: filter, checksOnly: req.GetChecksOnly()}
	var starts iter.Seq2[string, outageStart]
	var sources iter.Seq2[string, *outageSource]
	s.orders.outages.use(func(o *outageOrder) {
		err = s.updateOutages(ctx, o, q)
		starts = o.starts.Scan(p.remaining())
		sources = o.sources.Scan(ordered.Range{})
	})
	if err != nil {
		return nil, err
	}
	s.deps.Checks.Do(func(t *verdict.Table, now time.Time) { q.calendar, q.now = t.Calendar(), now })
	if filter.since > 0 {
		q.from = q.now.Add(-filter.since)
	}
	resp := &musterv1.ListOutagesResponse{}
	resp.Outages, resp.NextPageToken = page(p, q.outagesAt(starts), listedOutage.toProto)
	if resp.GetNextPageToken() == "" {
		resp.Warnings = q.warnings(sources)
	}
	return resp, nil
}
