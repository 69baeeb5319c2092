package agentapi

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/podresults/usage"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

func (a *agent) sendUsage(containers ...wire.HandleUsage) {
	a.w.t.Helper()
	u := &spec.NodeUsage{Window: 10 * time.Second, Machine: spec.Usage{MicroCPU: 1000, MemoryBytes: 2000},
		Agent: spec.UnknownUsage, Supervisors: spec.UnknownUsage,
		Probes: spec.ProbeLateness{Started: 7, Late: 1}}
	a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Usage{Usage: wire.UsageBatchToProto(u, 0, containers)}})
}

// waitForUsage polls the usage report of node-1 until the callback returns true.
func (w *world) waitForUsage(what string, wanted func(*usage.Report) bool) *usage.Report {
	w.t.Helper()
	for end := time.Now().Add(10 * time.Second); ; {
		r := w.usage.Node("node-1", time.Now())
		if wanted(r) {
			return r
		}
		if time.Now().After(end) {
			w.t.Fatalf("%s: %+v", what, r)
		}
		<-time.After(time.Millisecond)
	}
}

func TestUsageIsKeptByPodUntilSessionEnds(t *testing.T) {
	w := serve(t)
	epoch := w.bind("web", "node-1")
	a := w.connect(1)
	handle := a.open().GetAssignments()[0].GetFirstProbeHandle()
	of := spec.Usage{MicroCPU: 12_000, MemoryBytes: 5 << 20}
	a.sendUsage(wire.HandleUsage{Handle: handle, Usage: of}, wire.HandleUsage{Handle: handle + 99, Usage: of})
	r := w.waitForUsage("after the first report", func(r *usage.Report) bool { return r != nil })
	if len(r.Containers) != 1 || r.Container("uid-web", epoch, "c") != of || r.Machine.MicroCPU != 1000 || r.Agent != spec.UnknownUsage ||
		r.Probes.Started != 7 || r.Probes.Late != 1 || r.Window != 10*time.Second {
		t.Errorf("stored report: %+v", r)
	}
	b := w.connect(2)
	b.open()
	w.waitForUsage("after the session was replaced", func(r *usage.Report) bool { return r == nil })
	b.sendUsage()
	w.waitForUsage("reported again", func(r *usage.Report) bool { return r != nil && r.Session == 2 && len(r.Containers) == 0 })
	if err := b.stream.CloseSend(); err != nil {
		t.Fatal(err)
	}
	w.waitForUsage("after the end of the session", func(r *usage.Report) bool { return r == nil })
}
