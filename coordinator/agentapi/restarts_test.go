package agentapi

import (
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// fakeLimiter is a RestartLimiter whose decisions the test sets.
type fakeLimiter struct {
	mu       sync.Mutex
	pods     map[string]spec.RestartPermit
	received chan spec.RestartReport
}

func (g *fakeLimiter) set(uid string, pg spec.RestartPermit) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.pods == nil {
		g.pods, g.received = map[string]spec.RestartPermit{}, make(chan spec.RestartReport, 10)
	}
	pg.UID, pg.ReleaseAfter = uid, time.Minute
	g.pods[uid] = pg
}

func (g *fakeLimiter) Permit(_ *store.View, p *fleet.Pod) (spec.RestartPermit, bool) {
	g.mu.Lock()
	defer g.mu.Unlock()
	pg, ok := g.pods[p.UID]
	pg.Epoch = p.Epoch
	return pg, ok
}

func (g *fakeLimiter) Observe(node string, reports []spec.RestartReport) {
	for _, w := range reports {
		w.UID = node + "/" + w.UID
		g.received <- w
	}
}

func TestAgentReceivesRestartPermitsAndChanges(t *testing.T) {
	w := serve(t)
	w.limiter.set("uid-a", spec.RestartPermit{Allowed: true, Version: 3})
	w.bind("a", "node-1")
	w.bind("bare", "node-1")
	a := w.connect(1)
	set := a.open()
	for _, as := range set.GetAssignments() {
		if as.GetLimitRestarts() != (as.GetPod().GetMeta().GetName() == "a") {
			t.Errorf("pod %s: guarded %v", as.GetPod().GetMeta().GetName(), as.GetLimitRestarts())
		}
	}
	got := a.recv().GetRestartPermits().GetPods()
	if len(got) != 1 || got[0].GetUid() != "uid-a" || !got[0].GetAllowed() || got[0].GetVersion() != 3 ||
		got[0].GetReleaseAfter().AsDuration() != time.Minute {
		t.Fatalf("permits %v, want the permit of pod a", got)
	}
	w.limiter.set("uid-a", spec.RestartPermit{Version: 4, Limiting: true})
	w.d.Wake([]string{"node-1", "node-none"})
	if got := a.recv().GetRestartPermits().GetPods(); len(got) != 1 || got[0].GetAllowed() || !got[0].GetLimiting() ||
		got[0].GetVersion() != 4 {
		t.Errorf("permits %v, want the changed permit", got)
	}
	w.d.Wake([]string{"node-1"}) // nothing has changed, so this must not send a message
	w.limiter.set("uid-b", spec.RestartPermit{})
	w.bind("b", "node-1")
	if d := a.recv().GetAssignments(); len(d.GetAssignments()) != 1 || !d.GetAssignments()[0].GetLimitRestarts() {
		t.Errorf("delta %v, want b, guarded", d)
	}
	if got := a.recv().GetRestartPermits().GetPods(); len(got) != 2 {
		t.Errorf("permits %v, want 2", got)
	}
}

func TestRestartReportsAreForwardedAndInvalidOnesAreDropped(t *testing.T) {
	w := serve(t)
	w.limiter.set("uid-a", spec.RestartPermit{})
	a := w.connect(1)
	a.open()
	say := func(report *agentv1.RestartReport) {
		a.send(&agentv1.ConnectRequest{
			Message: &agentv1.ConnectRequest_Restarts{Restarts: &agentv1.RestartBatch{Reports: []*agentv1.RestartReport{report}}},
		})
	}
	say(&agentv1.RestartReport{Uid: "uid-a", Epoch: 2, Version: 5, Deferred: true, RestartedAgo: durationpb.New(time.Second), Live: true})
	want := spec.RestartReport{UID: "node-1/uid-a", Epoch: 2, Version: 5, Deferred: true, Restarted: true, Ago: time.Second, Live: true}
	if got := <-w.limiter.received; got != want {
		t.Errorf("the limiter received %+v, want %+v", got, want)
	}
	say(&agentv1.RestartReport{Uid: "uid-a", RestartedAgo: durationpb.New(-time.Second)})
	say(&agentv1.RestartReport{Uid: "uid-a", Version: 6})
	if got := <-w.limiter.received; got.Version != 6 {
		t.Errorf("the limiter received %+v, want the report after the invalid one", got)
	}
}
