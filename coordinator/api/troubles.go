package api

import (
	"context"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/troubles"
	"github.com/musterhq/muster/coordinator/troubles/trouble"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
)

// listedTrouble is a trouble with its workload and its sort key.
type listedTrouble struct {
	*trouble.Trouble
	of  *troubles.Entry
	key string
}

func (s *podService) ListTroubles(ctx context.Context, req *musterv1.ListTroublesRequest) (*musterv1.ListTroublesResponse, error) {
	wanted := req.GetWorkload()
	hasKind := func(k fleet.WorkloadKind) bool { return strings.HasPrefix(wanted, strings.ToLower(k.Name)+"/") }
	if wanted != "" && !slices.ContainsFunc(fleet.Workloads, hasKind) {
		return nil, invalid("workload", `must be a kind of workload in lower case and a name, such as "deployment/web"`)
	}
	entries, now, err := s.deps.Troubles.List(ctx, req.GetNamespace())
	if err != nil {
		return nil, err
	}
	var all []listedTrouble
	for i := range entries {
		e := &entries[i]
		// A CronJob has the troubles of its Jobs, so the whole list would have them twice.
		isInWholeList := wanted == "" && e.Owner == nil
		if !isInWholeList && wanted != e.Workload() {
			continue
		}
		for j := range e.Record.Troubles {
			t := &e.Record.Troubles[j]
			all = append(all, listedTrouble{t, e, sortKey(newestFirst(t.End), newestFirst(t.Start), e.Namespace, e.Workload())})
		}
	}
	slices.SortFunc(all, func(a, b listedTrouble) int { return strings.Compare(a.key, b.key) })
	key := func(t *listedTrouble) string { return t.key }
	all, next, err := page(all, key, req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	resp := &musterv1.ListTroublesResponse{}
	resp.Troubles, resp.NextPageToken = convertPage(all, key, next, func(i int) *musterv1.Trouble { return all[i].toProto(now) })
	return resp, nil
}

// newestFirst returns a part of a sort key. The zero time comes before all others.
func newestFirst(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return fmt.Sprintf("%016x", math.MaxInt64-t.UnixNano())
}

func (t *listedTrouble) toProto(now clock.Reading) *musterv1.Trouble {
	wall := func(steady time.Time) *timestamppb.Timestamp { return timestamppb.New(steady.Add(now.Offset)) }
	pb := &musterv1.Trouble{
		Namespace: t.of.Namespace, Workload: t.of.Workload(), StartTime: wall(t.Start), Count: t.Count, Summary: t.Summary(now.Steady()),
		ReadyPods: t.Ready, DesiredPods: t.Desired, ReadyDuration: durationpb.New(t.ReadyDuration(now.Steady())),
	}
	if !t.End.IsZero() {
		pb.EndTime = wall(t.End)
	}
	for i := range t.Causes {
		c := &t.Causes[i]
		pb.Causes = append(pb.Causes, &musterv1.TroubleCause{
			Reason: string(c.Reason), Message: c.Text(), Answer: c.Answer, FirstTime: wall(c.First), LastTime: wall(c.Last),
			Pods: c.Pods, Container: c.Container, Node: c.Node,
		})
	}
	return pb
}

// workloadSources returns the Deployments and StatefulSets that a request for outages selects.
// named reports whether one has the namespace and the name in the filter.
func (a *API) workloadSources(ctx context.Context, req *musterv1.ListOutagesRequest) (sources []outageSource, named bool, err error) {
	if req.GetChecksOnly() {
		return nil, false, nil
	}
	f := req.GetFilter()
	labels, err := selector(f.GetLabelSelector())
	if err != nil {
		return nil, false, err
	}
	entries, now, err := a.deps.Troubles.List(ctx, f.GetNamespace())
	for i := range entries {
		e := &entries[i]
		if !trouble.HasOutages(e.Kind) || !slices.Contains([]string{"", e.Name, e.Workload()}, f.GetName()) {
			continue
		}
		named = true
		if !labels.Matches(e.Labels) || f.GetVerdict() != 0 || f.GetNode() != "" {
			continue
		}
		source := outageSource{workload: e.Workload(), outages: e.Record.Outages(now.Steady()), completeSince: e.Record.CompleteSince}
		source.id.Check.Namespace = e.Namespace
		source.id.URL = source.workload
		toWall := check.MoveBy(now.Offset)
		toWall.Each(&source.completeSince)
		for j := range source.outages {
			toWall.Each(&source.outages[j].StartTime, &source.outages[j].EndTime)
		}
		sources = append(sources, source)
	}
	return sources, named, err
}
