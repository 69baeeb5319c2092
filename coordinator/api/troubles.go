package api

import (
	"context"
	"iter"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/troubles"
	"github.com/musterhq/muster/coordinator/troubles/trouble"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
)

// listedTrouble is a trouble with its workload.
type listedTrouble struct {
	*trouble.Trouble
	of *troubles.Entry
	// workload is the result of Entry.Workload.
	workload string
}

// troublesOf returns a workload's troubles by their sort keys. Those that last come first, and then
// those that have ended last.
func troublesOf(e *troubles.Entry) map[string]listedTrouble {
	all := map[string]listedTrouble{}
	workload := e.Workload()
	for i := range e.Record.Troubles {
		t := &e.Record.Troubles[i]
		all[ordered.Key(newestFirst(t.End), newestFirst(t.Start), e.Namespace, workload)] = listedTrouble{t, e, workload}
	}
	return all
}

// troubleOrder sorts the troubles of all workloads.
type troubleOrder struct {
	workloads map[string]*troubles.Entry
	sorted    ordered.Index[listedTrouble]
}

// update follows the table, and returns its time.
func (o *troubleOrder) update(ctx context.Context, table *troubles.Table) (clock.Reading, error) {
	if o.workloads == nil {
		o.workloads = map[string]*troubles.Entry{}
	}
	changes, err := table.Sync(ctx, o.workloads)
	for _, e := range changes.Removed {
		for key := range troublesOf(e) {
			o.sorted.Delete(key)
		}
	}
	for _, e := range changes.Added {
		for key, t := range troublesOf(e) {
			o.sorted.Set(key, t)
		}
	}
	return changes.Now, err
}

func (s *podService) ListTroubles(ctx context.Context, req *musterv1.ListTroublesRequest) (*musterv1.ListTroublesResponse, error) {
	wanted := req.GetWorkload()
	hasKind := func(k fleet.WorkloadKind) bool { return strings.HasPrefix(wanted, strings.ToLower(k.Name)+"/") }
	if wanted != "" && !slices.ContainsFunc(fleet.Workloads, hasKind) {
		return nil, invalid("workload", `must be a kind of workload in lower case and a name, such as "deployment/web"`)
	}
	p, err := parsePaging(req.GetPageSize(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	var all iter.Seq2[string, listedTrouble]
	var now clock.Reading
	s.orders.troubles.use(func(o *troubleOrder) {
		now, err = o.update(ctx, s.deps.Troubles)
		all = o.sorted.Scan(p.remaining())
	})
	if err != nil {
		return nil, err
	}
	selected := ordered.Where(all, func(t listedTrouble) bool {
		inNamespace := req.GetNamespace() == "" || req.GetNamespace() == t.of.Namespace
		// A CronJob has the troubles of its Jobs, so the whole list would have them twice.
		isInWholeList := wanted == "" && t.of.Owner == nil
		return inNamespace && (isInWholeList || wanted == t.workload)
	})
	resp := &musterv1.ListTroublesResponse{}
	resp.Troubles, resp.NextPageToken = page(p, selected, func(t listedTrouble) *musterv1.Trouble { return t.toProto(now) })
	return resp, nil
}

func (t *listedTrouble) toProto(now clock.Reading) *musterv1.Trouble {
	wall := func(steady time.Time) *timestamppb.Timestamp { return timestamppb.New(steady.Add(now.Offset)) }
	pb := &musterv1.Trouble{
		Namespace: t.of.Namespace, Workload: t.workload, StartTime: wall(t.Start), Count: t.Count, Summary: t.Summary(now.Steady()),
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
