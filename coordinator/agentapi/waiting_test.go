package agentapi

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// waiter is the ResumeLease stream of node-1.
type waiter struct {
	w      *world
	stream agentv1.AgentService_ResumeLeaseClient
	cancel context.CancelFunc
}

// withoutTurns runs a test in which node-1 has the pod "web", and gets no turn.
func withoutTurns(t *testing.T, test func(w *world, epoch int64)) {
	afterTakeover(t, locator.LargeFleet, func(w *world) {
		for range maxTurns {
			w.d.turns.ordinary <- struct{}{}
			w.d.turns.urgent <- struct{}{}
		}
		epoch := w.bind("web", "node-1")
		synctest.Wait()
		test(w, epoch)
	})
}

func (w *world) wait() *waiter {
	ctx, cancel := context.WithCancel(w.t.Context())
	stream, err := w.client.ResumeLease(ctx)
	if err != nil {
		w.t.Fatal(err)
	}
	return &waiter{w, stream, cancel}
}

// report renews the lease with a report, and returns the receipt.
func (a *waiter) report(r *agentv1.VerdictReport) *agentv1.VerdictReceipt {
	a.w.t.Helper()
	_ = a.stream.Send(&agentv1.ResumeLeaseRequest{Hello: &agentv1.Hello{Node: "node-1", DataDirId: "i", BootId: "b", Session: 7}, Verdicts: r})
	resp, err := a.stream.Recv()
	if resp.GetTtl() == nil {
		a.w.t.Fatalf("the lease was not renewed: %v", err)
	}
	return resp.GetVerdicts()
}

func livenessOf(pod string, verdict spec.Result) *spec.ProbeState {
	s := &spec.ProbeState{ID: spec.ProbeID{PodUID: "uid-" + pod, Container: "c", Kind: spec.Liveness}, Verdict: verdict}
	if verdict != spec.ResultUnknown {
		s.Since = time.Now()
		s.Reason = spec.ReasonThreshold
	}
	return s
}

func digestsOf(s *spec.ProbeState, epoch int64) *agentv1.VerdictReport {
	return &agentv1.VerdictReport{Digests: []uint64{wire.NamedVerdictDigest(s, epoch)}}
}

func changeOf(s *spec.ProbeState, epoch int64) *agentv1.VerdictReport {
	return &agentv1.VerdictReport{Changes: []*agentv1.NamedProbeChange{wire.NamedProbeChangeToProto(s, epoch)}}
}

func (w *world) wantProbe(when, pod string, verdict spec.Result, stale bool) {
	w.t.Helper()
	synctest.Wait()
	if r := w.probes.List(probes.Filter{Pod: pod})[0]; r.Verdict != verdict || r.Stale != stale {
		w.t.Errorf("%s: %s has %v and stale=%t, want %v and stale=%t", when, pod, r.Verdict, r.Stale, verdict, stale)
	}
}

func TestConfirmedVerdictsAreCurrentWhileTheAgentWaitsAndRenews(t *testing.T) {
	withoutTurns(t, func(w *world, epoch int64) {
		a := w.wait()
		a.report(nil)
		w.wantProbe("with an older agent", "web", spec.ResultUnknown, true)
		if r := a.report(digestsOf(livenessOf("web", spec.ResultUnknown), epoch)); r == nil || len(r.GetUnknownDigests()) > 0 {
			t.Errorf("receipt %v for the leader's own state", r)
		}
		w.wantProbe("after the digests", "web", spec.ResultUnknown, false)
		node := store.Key{Family: store.NodeStatus, Name: "node-1"}
		w.put(node, &spec.NodeStatus{Verdict: spec.VerdictUnreachable})
		w.wantProbe("while the node is silent", "web", spec.ResultUnknown, true)
		w.put(node, &spec.NodeStatus{Verdict: spec.VerdictReady})
		w.wantProbe("when it is Ready again", "web", spec.ResultUnknown, false)
		a.cancel()
		w.wantProbe("after the stream has ended", "web", spec.ResultUnknown, true)
	})
}

func TestDifferingVerdictIsStaleUntilTheWholeReportHasArrivedAndIsStored(t *testing.T) {
	withoutTurns(t, func(w *world, epoch int64) {
		a := w.wait()
		failed := livenessOf("web", spec.ResultFailure)
		if got, want := a.report(digestsOf(failed, epoch)).GetUnknownDigests(), digestsOf(failed, epoch).GetDigests(); !slices.Equal(got, want) {
			t.Errorf("unknown digests %v, want %v", got, want)
		}
		w.wantProbe("after the digests", "web", spec.ResultUnknown, true)
		part := changeOf(failed, epoch)
		part.More = true
		a.report(part)
		w.wantProbe("after a part", "web", spec.ResultFailure, true)
		a.report(&agentv1.VerdictReport{})
		w.wantProbe("after the rest", "web", spec.ResultFailure, false)
		time.Sleep(time.Second)
		if c := w.storedChanges(); len(c) != 1 || c[0].Verdict != spec.ResultFailure {
			t.Errorf("stored %+v, want the failure", c)
		}
	})
}

func TestWaitingAgentSetsOnlyTheVerdictsOfItsCurrentBindings(t *testing.T) {
	withoutTurns(t, func(w *world, epoch int64) {
		foreign := w.bind("other", "node-2")
		synctest.Wait()
		a := w.wait()
		if r := a.report(digestsOf(livenessOf("web", spec.ResultUnknown), epoch-1)); len(r.GetUnknownDigests()) != 1 {
			t.Errorf("receipt %v for the digest of an earlier epoch", r)
		}
		a.report(changeOf(livenessOf("web", spec.ResultFailure), epoch-1))
		a.report(changeOf(livenessOf("other", spec.ResultFailure), foreign))
		a.report(&agentv1.VerdictReport{Changes: []*agentv1.NamedProbeChange{{}}})
		w.wantProbe("an earlier epoch", "web", spec.ResultUnknown, false)
		w.wantProbe("another node's pod", "other", spec.ResultUnknown, true)
	})
}

func TestReportAboveItsLimitsIsRefusedButRenewsTheLease(t *testing.T) {
	withoutTurns(t, func(w *world, epoch int64) {
		change := changeOf(livenessOf("web", spec.ResultFailure), epoch).GetChanges()
		for _, r := range []*agentv1.VerdictReport{
			{Digests: make([]uint64, wire.MaxReportDigests+1)}, {Changes: slices.Repeat(change, wire.MaxReportChanges+1)},
		} {
			if w.wait().report(r) != nil {
				t.Errorf("accepted %d digests and %d changes", len(r.GetDigests()), len(r.GetChanges()))
			}
		}
	})
}

func TestOnlyTheLatestStreamOfANodeSetsVerdicts(t *testing.T) {
	withoutTurns(t, func(w *world, epoch int64) {
		earlier, later := w.wait(), w.wait()
		earlier.report(&agentv1.VerdictReport{})
		later.report(&agentv1.VerdictReport{})
		if earlier.report(changeOf(livenessOf("web", spec.ResultFailure), epoch)) != nil {
			t.Error("the earlier stream has a receipt")
		}
		earlier.cancel()
		w.wantProbe("after the earlier stream", "web", spec.ResultUnknown, false)
	})
}

func TestResumptionSetsNoVerdictsWhileItsSessionIsStillOpen(t *testing.T) {
	withoutTurns(t, func(w *world, _ int64) {
		w.connectProber(8)
		if w.d.acceptVerdicts(&waitingAgent{node: "node-1"}, &agentv1.VerdictReport{}) != nil {
			t.Error("the report has a receipt")
		}
		w.wantProbe("before the session's report", "web", spec.ResultUnknown, true)
	})
}

func TestConfirmedVerdictsStayCurrentWhenTheSessionTakesOver(t *testing.T) {
	withoutTurns(t, func(w *world, _ int64) {
		a := w.wait()
		a.report(&agentv1.VerdictReport{})
		sub := w.probes.Subscribe(probes.Filter{})
		defer sub.Close()
		sub.Take(10)
		p := w.connectProber(8)
		a.cancel()
		w.put(store.Key{Family: store.NodeStatus, Name: "node-1"}, &spec.NodeStatus{Verdict: spec.VerdictReady})
		synctest.Wait()
		p.status(true, 0)
		if changes := sub.Take(10); len(changes) > 0 {
			t.Errorf("a watcher gets %+v, want nothing", changes)
		}
		_ = p.stream.CloseSend()
		w.wantProbe("after the session", "web", spec.ResultUnknown, true)
	})
}
