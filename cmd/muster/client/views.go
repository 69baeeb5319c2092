package client

import (
	"context"
	"fmt"
	"slices"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/display"
	"github.com/musterhq/muster/internal/kind"
)

// This file defines the read-only types for gossip members, probes and failovers. "muster get" can list them, although package
// kind does not declare them.

var memberKind = &objectType{
	title: "Member", singular: "member", plural: "members",
	columns: []kind.Column{{Name: "NAME"}, {Name: "STATE"}, {Name: "ROLE"}, {Name: "ADDRESS"}, {Name: "SINCE"}, {Name: "BOOT ID", Wide: true}},
	listFunc: func(ctx context.Context, c *client, q query) ([]item, int64, error) {
		r, err := c.Cluster.ListMembers(ctx, &musterv1.ListMembersRequest{})
		return slices.DeleteFunc(each(r.GetMembers(), memberItem), func(i item) bool { return q.name != "" && i.name != q.name }), 0, err
	},
}

func memberItem(m *musterv1.Member) item {
	return item{
		name: m.GetName(),
		cells: []string{m.GetName(), m.GetState(), m.GetRole(), display.OrNone(m.GetAddress()), display.Age(m.GetSince()),
			display.OrNone(m.GetBootId())},
		value: func() any { return memberValue(m) },
	}
}

var probeKind = &objectType{
	title: "Probe", singular: "probe", plural: "probes", namespaced: true,
	columns: []kind.Column{
		{Name: "POD"}, {Name: "CONTAINER"}, {Name: "KIND"}, {Name: "HANDLER"}, {Name: "VERDICT"}, {Name: "SINCE"},
		{Name: "RUN", Wide: true}, {Name: "PERIOD", Wide: true}, {Name: "NODE", Wide: true}, {Name: "LAST"},
	},
	listFunc: func(ctx context.Context, c *client, q query) ([]item, int64, error) {
		all, _, err := listPages[*musterv1.ProbeState](ctx, c, &musterv1.ListProbesRequest{Filter: probeFilter(q), PageSize: pageSize})
		return each(all, probeItem), 0, err
	},
}

func probeFilter(q query) *musterv1.ProbeFilter {
	f := &musterv1.ProbeFilter{Namespace: q.namespace, Pod: q.name, LabelSelector: q.selector, Container: q.container, Kind: q.probe}
	if q.failing {
		f.Verdict = musterv1.ProbeResult_PROBE_RESULT_FAILURE
	}
	return f
}

func probeItem(p *musterv1.ProbeState) item {
	return item{
		namespace: p.GetPod().GetNamespace(), name: p.GetPod().GetName(), uid: p.GetPod().GetUid(),
		cells: []string{
			p.GetPod().GetName(), p.GetContainer(), probeKindName(p.GetKind()), p.GetHandler(), probeVerdict(p),
			display.Age(p.GetSince()), fmt.Sprint(p.GetRunLength()), p.GetPeriod().AsDuration().String(), display.OrNone(p.GetNode()), probeLast(p),
		},
		value: func() any { return probeValue(p) },
	}
}

// probeVerdict returns a probe's verdict, such as "failure" or "failure,stale".
func probeVerdict(p *musterv1.ProbeState) string {
	if p.GetStale() {
		return probeResult(p.GetVerdict()) + ",stale"
	}
	return probeResult(p.GetVerdict())
}

// probeLast summarizes the last attempt of a probe. Most attempts arrive without output, so it adds that of the verdict's cause.
func probeLast(p *musterv1.ProbeState) string {
	if p.GetErroredReason() != "" {
		return "errored: " + oneLine(p.GetErroredReason())
	}
	text, last, cause := attemptSummary(p.GetLast()), p.GetLast(), p.GetCause()
	if last.GetOutput() == "" && cause.GetOutput() != "" && p.GetVerdict() == musterv1.ProbeResult_PROBE_RESULT_FAILURE {
		text += "; cause: " + oneLine(cause.GetOutput())
	}
	return text
}

// attemptSummary returns an attempt's outcome and duration, and its output unless it succeeded. a may be nil.
func attemptSummary(a *musterv1.ProbeAttempt) string {
	if a == nil {
		return "<none>"
	}
	text := fmt.Sprintf("%s in %v", probeOutcome(a.GetOutcome()), shortDuration(a.GetDuration().AsDuration()))
	if a.GetOutput() != "" && a.GetOutcome() != musterv1.ProbeOutcome_PROBE_OUTCOME_SUCCESS {
		text += ": " + oneLine(a.GetOutput())
	}
	return text
}

var failoverKind = &objectType{
	title: "Failover", singular: "failover", plural: "failovers", short: []string{"fo"}, namespaced: true,
	columns: []kind.Column{
		{Name: "POD"}, {Name: "CLASS"}, {Name: "FROM"}, {Name: "TO"}, {Name: "CAUSE"}, {Name: "DETECT"}, {Name: "CONFIRM"},
		{Name: "FENCE"}, {Name: "PLACE"}, {Name: "DELIVER"}, {Name: "START"}, {Name: "READY"}, {Name: "TOTAL"}, {Name: "AGE"},
		{Name: "ID", Wide: true},
	},
	listFunc: func(ctx context.Context, c *client, q query) ([]item, int64, error) {
		r, err := c.Cluster.ListFailovers(ctx, &musterv1.ListFailoversRequest{Namespace: q.namespace, Pod: q.name})
		return each(r.GetFailovers(), failoverItem), 0, err
	},
}

func failoverItem(f *musterv1.Failover) item {
	cells := []string{f.GetPod(), display.FailoverClass(f.GetClass()), display.OrNone(f.GetFrom()), display.OrNone(f.GetTo()), f.GetCause()}
	for _, p := range phasesOf(f) {
		if p.took == nil {
			cells = append(cells, "-")
			continue
		}
		cells = append(cells, p.took.AsDuration().Round(time.Millisecond).String())
	}
	total := "-"
	if t, ok := totalOf(f); ok {
		total = t.Round(time.Millisecond).String()
		if p := f.GetPhases(); p.GetDetect() == nil && p.GetConfirm() != nil { // the node was lost before the coordinator started
			total = ">" + total
		}
	}
	return item{
		namespace: f.GetNamespace(), name: f.GetPod(), uid: f.GetUid(),
		cells: append(cells, total, display.Age(f.GetTime()), f.GetId()),
		value: func() any { return failoverValue(f) },
	}
}
