package kind

import (
	"fmt"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/wire"
)

type probeProto = musterv1.ProbeState

// Probe is the kind for the current state of one probe of a container. Each object is named after
// the container's pod.
var Probe = declareReadOnly(readOnly[*probeProto]{
	Info:    Info{Name: "Probe", PluralName: "Probes", Namespaced: true},
	service: "ProbeService",
	id: func(p *probeProto) ID {
		return ID{p.GetPod().GetNamespace(), p.GetPod().GetName(), p.GetContainer() + "/" + display.ProbeKind(p.GetKind())}
	},
	encode: probeValue,
	columns: []column[*probeProto]{
		{"POD", always, func(p *probeProto) string { return p.GetPod().GetName() }},
		{"CONTAINER", always, (*probeProto).GetContainer},
		{"KIND", always, func(p *probeProto) string { return display.ProbeKind(p.GetKind()) }},
		{"HANDLER", always, func(p *probeProto) string { return wire.Text(p.GetHandler()) }},
		{"VERDICT", always, display.ProbeVerdict},
		{"SINCE", always, func(p *probeProto) string { return display.Age(p.GetSince()) }},
		{"RUN", wide, func(p *probeProto) string { return fmt.Sprint(p.GetRunLength()) }},
		{"PERIOD", wide, func(p *probeProto) string { return p.GetPeriod().AsDuration().String() }},
		{"NODE", wide, func(p *probeProto) string { return display.OrNone(p.GetNode()) }},
		{"LAST", always, display.ProbeLast},
	},
})

type probeJSON struct {
	Pod           display.PodRefJSON   `json:"pod"`
	Node          string               `json:"node"`
	Container     string               `json:"container"`
	Kind          string               `json:"kind"`
	Handler       string               `json:"handler"`
	Verdict       string               `json:"verdict"`
	Since         *string              `json:"since"`
	Stale         bool                 `json:"stale"`
	Cause         map[string]any       `json:"cause"`
	RunLength     int32                `json:"run_length"`
	Last          *display.AttemptJSON `json:"last"`
	PeriodMS      *float64             `json:"period_ms"`
	ErroredReason string               `json:"errored_reason"`
}

func probeValue(p *probeProto) any {
	return probeJSON{
		Pod:  display.PodRefValue(p.GetPod()),
		Node: p.GetNode(), Container: p.GetContainer(), Kind: display.ProbeKind(p.GetKind()), Handler: wire.Text(p.GetHandler()),
		Verdict: display.ProbeResult(p.GetVerdict()), Since: display.Timestamp(p.GetSince()), RunLength: p.GetRunLength(),
		Last: display.AttemptValue(p.GetLast()), PeriodMS: display.Millis(p.GetPeriod()), ErroredReason: p.GetErroredReason(),
		Stale: p.GetStale(), Cause: display.CauseValue(p.GetCause()),
	}
}
