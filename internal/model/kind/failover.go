package kind

import (
	"slices"
	"strings"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
)

type failoverProto = musterv1.Failover

// Failover records that a pod moved to another node, and how long each phase of the move took. Each
// record is named after its pod.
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
		{"TOTAL", always, display.FailoverTotal},
		{"AGE", always, func(f *failoverProto) string { return display.Age(f.GetTime()) }},
		{"ID", wide, (*failoverProto).GetId},
	}),
})

func phaseColumns() (columns []column[*failoverProto]) {
	for i, p := range display.FailoverPhases(nil) {
		cell := func(f *failoverProto) string { return display.Exact(display.FailoverPhases(f)[i].Took) }
		columns = append(columns, column[*failoverProto]{strings.ToUpper(p.Name), always, cell})
	}
	return columns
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
		PhasesMS: map[string]*float64{}, TotalMS: display.Millis(display.FailoverDuration(f)),
	}
	for _, p := range display.FailoverPhases(f) {
		v.PhasesMS[p.Name] = display.Millis(p.Took)
	}
	return v
}
