package kind

import (
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/kind/display"
	"github.com/musterhq/muster/internal/wire"
)

type failoverProto = musterv1.Failover

// Failover records that a pod moved to another node, and how long each phase took. It has the name of its pod.
var Failover = declareReadOnly(readOnly[*failoverProto]{
	Info:    Info{Name: "Failover", PluralName: "Failovers", ShortNames: []string{"fo"}, Namespaced: true, Unlabeled: true},
	service: "ClusterService",
	id:      func(f *failoverProto) ID { return ID{f.GetNamespace(), f.GetPod(), f.GetId()} },
	encode:  failoverValue,
	columns: slices.Concat([]column[*failoverProto]{
		{"POD", always, (*failoverProto).GetPod},
		{"CLASS", always, func(f *failoverProto) string { return display.FailoverClass(f.GetClass()) }},
		{"FROM", always, func(f *failoverProto) string { return display.OrNone(f.GetFrom()) }},
		{"TO", always, func(f *failoverProto) string { return display.OrNone(f.GetTo()) }},
		{"CAUSE", always, func(f *failoverProto) string { return wire.Text(f.GetCause()) }},
	}, phaseColumns(), []column[*failoverProto]{
		{"TOTAL", always, totalCell},
		{"AGE", always, func(f *failoverProto) string { return display.Age(f.GetTime()) }},
		{"ID", wide, (*failoverProto).GetId},
	}),
})

type phase struct {
	name string
	took *durationpb.Duration
}

// phasesOf returns the phases of a failover in chronological order. A phase that was not reached has a nil duration.
func phasesOf(f *failoverProto) []phase {
	p := f.GetPhases()
	return []phase{
		{"detect", p.GetDetect()}, {"confirm", p.GetConfirm()}, {"fence", p.GetFence()}, {"place", p.GetPlace()},
		{"deliver", p.GetDeliver()}, {"start", p.GetStart()}, {"ready", p.GetReady()},
	}
}

func phaseColumns() (columns []column[*failoverProto]) {
	for i, p := range phasesOf(nil) {
		cell := func(f *failoverProto) string { return durationCell(phasesOf(f)[i].took) }
		columns = append(columns, column[*failoverProto]{strings.ToUpper(p.name), always, cell})
	}
	return columns
}

// totalOf returns the total duration of a failover's completed phases, or nil if no phase has completed.
func totalOf(f *failoverProto) (total *durationpb.Duration) {
	for _, p := range phasesOf(f) {
		if p.took != nil {
			total = durationpb.New(total.AsDuration() + p.took.AsDuration())
		}
	}
	return total
}

func totalCell(f *failoverProto) string {
	if p := f.GetPhases(); p.GetDetect() == nil && p.GetConfirm() != nil { // the node was lost before the coordinator started
		return ">" + durationCell(totalOf(f))
	}
	return durationCell(totalOf(f))
}

func durationCell(d *durationpb.Duration) string {
	if d == nil {
		return "-"
	}
	return d.AsDuration().Round(time.Millisecond).String()
}

type failoverJSON struct {
	ID        string              `json:"id"`
	Node      string              `json:"node"`
	Cause     string              `json:"cause"`
	Class     string              `json:"class"`
	Namespace string              `json:"namespace"`
	Pod       string              `json:"pod"`
	UID       string              `json:"uid"`
	From      string              `json:"from"`
	To        string              `json:"to"`
	Time      *string             `json:"time"`
	PhasesMS  map[string]*float64 `json:"phases_ms"`
	TotalMS   *float64            `json:"total_ms"`
}

func failoverValue(f *failoverProto) any {
	v := failoverJSON{
		ID: f.GetId(), Node: f.GetFrom(), Cause: wire.Text(f.GetCause()), Class: wire.Text(f.GetClass()),
		Namespace: f.GetNamespace(), Pod: f.GetPod(), UID: f.GetUid(), From: f.GetFrom(), To: f.GetTo(), Time: display.Timestamp(f.GetTime()),
		PhasesMS: map[string]*float64{}, TotalMS: display.Millis(totalOf(f)),
	}
	for _, p := range phasesOf(f) {
		v.PhasesMS[p.name] = display.Millis(p.took)
	}
	return v
}
