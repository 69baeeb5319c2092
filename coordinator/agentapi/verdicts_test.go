package agentapi

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

var web = spec.ObjectName{Namespace: "default", Name: "web"}

// prober is an agent that runs the pod "web".
type prober struct {
	*agent
	epoch  int64
	handle uint32
}

// probing runs a test in fake time, with a session that has received the pod "web".
func probing(t *testing.T, test func(t *testing.T, w *world, p *prober)) {
	synctest.Test(t, func(t *testing.T) {
		w := serve(t)
		w.bind("web", "node-1")
		test(t, w, w.connectProber(1))
	})
}

func (w *world) connectProber(session int64) *prober {
	a := w.connect(session)
	assigned := a.open().GetAssignments()[0]
	go func() { // discard the acknowledgements
		for _, err := a.stream.Recv(); err == nil; _, err = a.stream.Recv() {
		}
	}()
	return &prober{a, assigned.GetEpoch(), assigned.GetFirstProbeHandle()}
}

func (p *prober) sendResults(r *wire.Results) {
	p.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Results{Results: wire.ResultsToProto(r)}})
	synctest.Wait()
}

// change reports a verdict that was reached at the given time.
func (p *prober) change(ok bool, at time.Time, output string) {
	cause := &spec.Attempt{Start: at, Outcome: spec.OutcomeFailure, Result: spec.ResultFailure, Duration: time.Millisecond, Output: output}
	if ok {
		cause.Outcome, cause.Result = spec.OutcomeSuccess, spec.ResultSuccess
	}
	p.sendResults(&wire.Results{Changes: []wire.HandleState{
		{Handle: p.handle, State: spec.ProbeState{Verdict: cause.Result, Since: at, Reason: spec.ReasonThreshold, Cause: cause}},
	}})
}

func (p *prober) status(ready bool, restarts int32) {
	condition := spec.Condition{Type: spec.ConditionReady, Status: spec.ConditionFalse, TransitionTime: time.Now()}
	if ready {
		condition.Status = spec.ConditionTrue
	}
	p.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Statuses{Statuses: &agentv1.StatusBatch{
		Statuses: []*musterv1.ReportedStatus{wire.ReportedStatusToProto(&spec.ReportedStatus{UID: "uid-web", Epoch: p.epoch,
			Status: spec.PodStatus{
				Conditions: []spec.Condition{condition}, Containers: []spec.ContainerStatus{{Name: "c", Ready: ready, Restarts: restarts}},
			}})},
	}}})
	synctest.Wait()
}

func (w *world) storedChanges() []spec.VerdictChange {
	if r, _, ok := store.Get[*spec.ProbeRecord](w.cache.View(), store.ProbesKey(web)); ok {
		return r.Changes
	}
	return nil
}

func (w *world) storedContainer() spec.ContainerStatus {
	r, _, _ := store.Get[*spec.ReportedStatus](w.cache.View(), store.StatusKey(web))
	return r.Status.Containers[0]
}

// writesDuring returns the number of store transactions during f and the two seconds after it.
func (w *world) writesDuring(f func()) int64 {
	synctest.Wait() // the cache may still lack the writes with which the session began
	before := w.cache.View().Revision()
	f()
	time.Sleep(2 * time.Second)
	return w.cache.View().Revision() - before
}

func TestAVerdictIsStoredWithItsCauseAndABoundedOutput(t *testing.T) {
	probing(t, func(t *testing.T, w *world, p *prober) {
		at := time.Now()
		if n := w.writesDuring(func() { p.change(false, at, "x"+strings.Repeat("é", 500)) }); n != 1 {
			t.Errorf("%d writes, want 1", n)
		}
		c := w.storedChanges()
		if len(c) != 1 || c[0].Verdict != spec.ResultFailure || !c[0].Time.Equal(at) || c[0].Node != "node-1" || c[0].Epoch != p.epoch {
			t.Fatalf("stored %+v, want one failure on node-1", c)
		}
		if a := c[0].Cause; a.Outcome != spec.OutcomeFailure || a.Duration != time.Millisecond || a.Output != "x"+strings.Repeat("é", 127) {
			t.Errorf("cause %+v, want its output cut after the last whole character within 256 bytes", a)
		}
		if left := w.probes.AllUnstored(); len(left) != 0 {
			t.Errorf("%d pods are still unstored", len(left))
		}
	})
}

func TestAVerdictAndItsStatusShareOneTransaction(t *testing.T) {
	probing(t, func(t *testing.T, w *world, p *prober) {
		for i := range 5 { // each round starts at another offset from verdictTick
			n := w.writesDuring(func() {
				p.change(i%2 == 0, time.Now(), "")
				time.Sleep(60 * time.Millisecond)
				p.status(i%2 == 0, 0)
			})
			if n != 1 || len(w.storedChanges()) != i+1 {
				t.Errorf("round %d: %d writes and %d stored changes, want 1 and %d", i, n, len(w.storedChanges()), i+1)
			}
		}
	})
}

func TestAttemptsAndResentVerdictsAreNotWritten(t *testing.T) {
	probing(t, func(t *testing.T, w *world, p *prober) {
		at := time.Now()
		w.writesDuring(func() { p.change(false, at, "down") })
		p = w.connectProber(2)
		n := w.writesDuring(func() {
			p.change(false, at, "down")
			for range 20 {
				time.Sleep(100 * time.Millisecond)
				p.sendResults(&wire.Results{Results: []wire.HandleAttempt{
					{Handle: p.handle, Attempt: spec.Attempt{Start: time.Now(), Outcome: spec.OutcomeSuccess, Result: spec.ResultSuccess}},
				}})
			}
		})
		if n != 0 {
			t.Errorf("%d writes, want none", n)
		}
	})
}

func TestAFlappingProbeKeepsTheWriteLimitAndItsLastVerdictIsStored(t *testing.T) {
	const seconds, perSecond = 30, 10
	for name, c := range map[string]struct {
		readiness bool
		limit     int64
	}{
		"verdict alone":  {limit: writeBurst + seconds + 1},
		"with readiness": {readiness: true, limit: writeBurst + 2*seconds + 1},
	} {
		t.Run(name, func(t *testing.T) {
			probing(t, func(t *testing.T, w *world, p *prober) {
				var last time.Time
				n := w.writesDuring(func() {
					for i := range seconds * perSecond {
						time.Sleep(time.Second / perSecond)
						ok := i%2 == 1
						last = time.Now()
						p.change(ok, last, "")
						if !c.readiness {
							continue
						}
						p.status(ok, 0)
						if !ok && w.storedContainer().Ready {
							t.Fatalf("change %d: the loss of readiness was delayed", i)
						}
					}
				})
				if n > c.limit || n < seconds/2 {
					t.Errorf("%d writes, want %d to %d", n, seconds/2, c.limit)
				}
				changes := w.storedChanges()
				if len(changes) != spec.MaxVerdictChanges || !changes[9].Time.Equal(last) || last.Sub(changes[0].Time) != 9*time.Second/perSecond {
					t.Errorf("stored %+v, want the last 10 changes", changes)
				}
				if c.readiness && !w.storedContainer().Ready {
					t.Error("the last status is not stored")
				}
			})
		})
	}
}

func TestARestartIsNeitherDelayedNorUndoneByADeferredStatus(t *testing.T) {
	probing(t, func(t *testing.T, w *world, p *prober) {
		for i := range 2 * writeBurst {
			time.Sleep(time.Millisecond)
			p.status(i%2 == 1, 0)
		}
		if w.storedContainer().Ready {
			t.Fatal("the last status was not deferred")
		}
		p.status(false, 1)
		for range 2 {
			if c := w.storedContainer(); c.Restarts != 1 || c.Ready {
				t.Errorf("stored %+v, want the restart", c)
			}
			time.Sleep(3 * time.Second)
		}
	})
}

func TestTheLastChangeOnANodeIsStoredAfterThePodHasReranked(t *testing.T) {
	probing(t, func(t *testing.T, w *world, p *prober) {
		w.writesDuring(func() {
			p.change(false, time.Now(), "dying")
			w.put(store.BindingKey(web), &spec.Binding{UID: "uid-web", Node: "node-2", Class: spec.Fast})
		})
		if c := w.storedChanges(); len(c) != 1 || c[0].Node != "node-1" {
			t.Errorf("stored %+v, want the change on node-1", c)
		}
		if r := w.probes.List(probes.Filter{}); len(r) != 1 || r[0].Node != "node-2" || r[0].Verdict != spec.ResultUnknown || !r[0].Stale {
			t.Errorf("probes %+v, want no verdict from node-2 yet", r)
		}
	})
}

func TestADeletedPodGetsNoRecord(t *testing.T) {
	probing(t, func(t *testing.T, w *world, p *prober) {
		w.writesDuring(func() {
			p.change(false, time.Now(), "")
			w.put(store.PodKey(web), nil)
		})
		if c, left := w.storedChanges(), w.probes.AllUnstored(); c != nil || len(left) != 0 {
			t.Errorf("stored %+v and unstored %+v, want nothing", c, left)
		}
	})
}

func TestVerdictsAreStaleUnlessTheNodeIsReadyAndHasReported(t *testing.T) {
	probing(t, func(t *testing.T, w *world, p *prober) {
		sub := w.probes.Subscribe(probes.Filter{})
		defer sub.Close()
		want := func(when string, stale bool) {
			t.Helper()
			synctest.Wait()
			if c := sub.Take(10); len(c) != 1 || c[0].Row.Stale != stale {
				t.Errorf("%s: a watcher gets %+v, want one change with stale=%v", when, c, stale)
			}
		}
		node := store.Key{Family: store.NodeStatus, Name: "node-1"}
		want("before the first report", true)
		p.status(true, 0)
		want("after it", false)
		w.put(node, &spec.NodeStatus{Verdict: spec.VerdictUnreachable})
		want("with an open session of a silent node", true)
		w.put(node, &spec.NodeStatus{Verdict: spec.VerdictReady})
		want("when the node is Ready again", false)
		if err := p.stream.CloseSend(); err != nil {
			t.Fatal(err)
		}
		want("without a session", true)
	})
}
