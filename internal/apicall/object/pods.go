package object

import (
	"context"
	"fmt"
	"slices"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
)

// WorkloadPods returns the pods of a workload. For a CronJob, those are the pods of its Jobs.
func WorkloadPods(ctx context.Context, c *Client, w kind.Message) ([]*musterv1.Pod, error) {
	m := w.GetMeta()
	req := kind.Request{Namespace: m.GetNamespace(), LabelSelector: SelectorOf(kind.WorkloadOf(w))}
	owners := []string{m.GetUid()}
	switch w.(type) {
	case *musterv1.Job:
		req.LabelSelector = spec.LabelControllerUID + "=" + m.GetUid()
	case *musterv1.CronJob:
		jobs, _, err := ListAll[*musterv1.Job](ctx, c, kind.Job, req)
		if err != nil {
			return nil, err
		}
		for _, j := range jobs {
			if j.GetMeta().GetOwner().GetUid() == m.GetUid() {
				owners = append(owners, j.GetMeta().GetUid())
			}
		}
		req.LabelSelector = spec.LabelControllerUID
	}
	pods, _, err := ListPods(ctx, c, req)
	return slices.DeleteFunc(pods, func(p *musterv1.Pod) bool { return !slices.Contains(owners, p.GetMeta().GetOwner().GetUid()) }), err
}

// Revisions returns the revisions of a Deployment, a StatefulSet or a DaemonSet, oldest first.
func Revisions(ctx context.Context, c *Client, t Ref) ([]*musterv1.ControllerRevision, error) {
	var req proto.Message = &musterv1.ListDeploymentRevisionsRequest{Namespace: t.Namespace, Name: t.Name}
	switch t.Kind {
	case kind.StatefulSet:
		req = &musterv1.ListStatefulSetRevisionsRequest{Namespace: t.Namespace, Name: t.Name}
	case kind.DaemonSet:
		req = &musterv1.ListDaemonSetRevisionsRequest{Namespace: t.Namespace, Name: t.Name}
	}
	all, _, err := ListPages[*musterv1.ControllerRevision](ctx, c, req)
	return all, err
}

// WorkloadState describes in one line what a workload is waiting for. If a Job or a CronJob is not
// waiting, the line says what it is doing. For any other workload that is not waiting, the result
// is "".
func WorkloadState(m kind.Message) string {
	if waiting := kind.Waiting(m); waiting != "" {
		return excerpt.OneLine(waiting)
	}
	switch x := m.(type) {
	case *musterv1.CronJob:
		schedule := spec.CronJobSpec{Schedule: x.GetSpec().GetSchedule(), TimeZone: x.GetSpec().GetTimeZone()}
		if next := schedule.Timetable()(time.Now()); x.GetSpec().GetSuspend() {
			return "it is suspended"
		} else if !next.IsZero() {
			return "the next run is at " + next.Format(time.RFC3339)
		}
		return "its schedule has no next time"
	case *musterv1.Job:
		for _, name := range []string{spec.JobComplete, spec.JobFailureTarget, spec.JobSuspended} {
			if c := kind.JobCondition(x, name); c != nil {
				return excerpt.OneLine(c.GetMessage())
			}
		}
		if wait := time.Until(x.GetStatus().GetRetryTime().AsTime()); wait > 0 {
			return "a pod has failed, and the next one starts in " + display.Duration(wait)
		}
		return fmt.Sprintf("%d of its pods are active", x.GetStatus().GetActive())
	}
	return ""
}

// SelectorOf returns a workload's selector in the syntax of -l, or "" if it matches all pods.
func SelectorOf(w *kind.Workload) string {
	if s := display.Selector(w.GetSelector()); s != "<none>" {
		return s
	}
	return ""
}

// ProbeStates returns the states of a pod's probes, keyed by "CONTAINER/KIND".
func ProbeStates(ctx context.Context, c *Client, t Ref) (map[string]*musterv1.ProbeState, error) {
	all, _, err := ListAll[*musterv1.ProbeState](ctx, c, kind.Probe, kind.Request{Namespace: t.Namespace, Name: t.Name})
	by := map[string]*musterv1.ProbeState{}
	for _, p := range all {
		by[p.GetContainer()+"/"+display.ProbeKind(p.GetKind())] = p
	}
	return by, err
}

// ListPods is ListAll for pods.
func ListPods(ctx context.Context, c *Client, req kind.Request) ([]*musterv1.Pod, int64, error) {
	return ListAll[*musterv1.Pod](ctx, c, kind.Pod, req)
}
