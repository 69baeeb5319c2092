package client

import (
	"context"
	"fmt"
	"slices"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/kind"
	"github.com/musterhq/muster/internal/kind/display"
	"github.com/musterhq/muster/internal/spec"
)

// workloadPods returns the pods of a workload. For a CronJob, those are the pods of its Jobs.
func workloadPods(ctx context.Context, c *client, w kind.Message) ([]*musterv1.Pod, error) {
	m := w.GetMeta()
	req, owners := kind.Request{Namespace: m.GetNamespace(), LabelSelector: selectorOf(kind.WorkloadOf(w))}, []string{m.GetUid()}
	switch w.(type) {
	case *musterv1.Job:
		req.LabelSelector = spec.LabelControllerUID + "=" + m.GetUid()
	case *musterv1.CronJob:
		jobs, _, err := listAll[*musterv1.Job](ctx, c, kind.Job, req)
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
	pods, _, err := listPods(ctx, c, req)
	return slices.DeleteFunc(pods, func(p *musterv1.Pod) bool { return !slices.Contains(owners, p.GetMeta().GetOwner().GetUid()) }), err
}

// batchState says in one line what a Job or a CronJob is doing. It returns "" for other kinds.
func batchState(m kind.Message) string {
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

// selectorOf returns a workload's selector in the syntax of -l, or "" if it matches all pods.
func selectorOf(w *kind.Workload) string {
	if s := display.Selector(w.GetSelector()); s != "<none>" {
		return s
	}
	return ""
}

// probeStates returns the states of a pod's probes, keyed by "CONTAINER/KIND".
func probeStates(ctx context.Context, c *client, t objectRef) (map[string]*musterv1.ProbeState, error) {
	all, _, err := listAll[*musterv1.ProbeState](ctx, c, kind.Probe, kind.Request{Namespace: t.namespace, Name: t.name})
	by := map[string]*musterv1.ProbeState{}
	for _, p := range all {
		by[p.GetContainer()+"/"+display.ProbeKind(p.GetKind())] = p
	}
	return by, err
}

func listPods(ctx context.Context, c *client, req kind.Request) ([]*musterv1.Pod, int64, error) {
	return listAll[*musterv1.Pod](ctx, c, kind.Pod, req)
}
