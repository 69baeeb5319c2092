package agentapi

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
)

// afterTakeover runs a test in fake time. An earlier leader has opened session 7 for each of the
// nodes.
func afterTakeover(t *testing.T, nodes int, test func(w *world)) {
	synctest.Test(t, func(t *testing.T) {
		w := serve(t)
		for n := range nodes {
			w.put(store.Key{Family: store.NodeLeases, Name: fmt.Sprint("node-", n+1)},
				&spec.NodeLease{State: spec.LeaseOpen, Grantor: "earlier", Session: 7, DataDirID: "i", Boot: "b", TTL: 5 * time.Second})
		}
		synctest.Wait()
		test(w)
	})
}

// resume returns the first response to a resumption of node-1, or nil if it is refused.
func (w *world) resume(ctx context.Context, session int64, urgent bool) *agentv1.ResumeLeaseResponse {
	stream, err := w.client.ResumeLease(ctx)
	if err != nil {
		w.t.Fatal(err)
	}
	hello := &agentv1.Hello{Node: "node-1", DataDirId: "i", BootId: "b", Session: session}
	_ = stream.Send(&agentv1.ResumeLeaseRequest{Hello: hello, Urgent: urgent})
	resp, _ := stream.Recv()
	return resp
}

// countTurns resumes n times, and returns how many turns that gave. Each resumption must renew the
// lease.
func (w *world) countTurns(ctx context.Context, n int, urgent bool) (turns int) {
	for range n {
		resp := w.resume(ctx, 7, urgent)
		if resp.GetTtl().AsDuration() != 5*time.Second {
			w.t.Fatalf("the lease was not renewed: %v", resp)
		}
		if resp.GetTurn() {
			turns++
		}
	}
	return turns
}

func TestOnlyTheStoredSessionIsResumedAndNothingIsWritten(t *testing.T) {
	afterTakeover(t, 1, func(w *world) {
		ctx := w.t.Context()
		revision := w.cache.View().Revision()
		if w.resume(ctx, 6, false) != nil || w.resume(ctx, 8, false) != nil {
			t.Error("another session was resumed")
		}
		if got := w.countTurns(ctx, 2*crowdRate, false); got != 2*crowdRate || w.cache.View().Revision() != revision {
			t.Errorf("%d turns in a small fleet, and %d writes", got, w.cache.View().Revision()-revision)
		}
		w.connect(8).open()
		if w.resume(ctx, 7, false) != nil {
			t.Error("a replaced session was resumed")
		}
	})
}

func TestTurnsAreLimitedAndEndWithTheStreamOrATimeout(t *testing.T) {
	afterTakeover(t, locator.LargeFleet, func(w *world) {
		ctx, cancel := context.WithCancel(w.t.Context())
		expect := func(ctx context.Context, when string, urgent bool) {
			synctest.Wait()
			if got := w.countTurns(ctx, maxTurns+1, urgent); got != maxTurns {
				t.Errorf("%s: %d turns, want %d", when, got, maxTurns)
			}
		}
		expect(ctx, "at first", false)
		cancel()
		expect(w.t.Context(), "after their syncs", false)
		expect(w.t.Context(), "urgent ones", true)
		time.Sleep(openSlotTimeout)
		expect(w.t.Context(), "after they have hung", false)
	})
}

func TestWhileACrowdArrivesOnlyNodesWithWorkGetATurn(t *testing.T) {
	afterTakeover(t, locator.LargeFleet, func(w *world) {
		ctx, cancel := context.WithCancel(w.t.Context())
		w.countTurns(ctx, crowdRate, false)
		cancel()
		synctest.Wait()
		if w.countTurns(w.t.Context(), 1, false) != 0 {
			t.Error("a full sync competes with the resumption of leases")
		}
		w.bind("moved", "node-1")
		synctest.Wait()
		if w.countTurns(w.t.Context(), 1, false) != 1 {
			t.Error("a node that must start a pod waits")
		}
	})
}

func TestNodeThatIsRevokedWhileItWaitsGetsNoMoreRenewals(t *testing.T) {
	afterTakeover(t, locator.LargeFleet, func(w *world) {
		w.countTurns(w.t.Context(), maxTurns, false)
		stream, err := w.client.ResumeLease(w.t.Context())
		if err != nil {
			w.t.Fatal(err)
		}
		for _, revoked := range []bool{false, true} {
			w.authority.revoked.Store(revoked)
			_ = stream.Send(&agentv1.ResumeLeaseRequest{Hello: &agentv1.Hello{Node: "node-1", DataDirId: "i", BootId: "b", Session: 7}})
			if resp, err := stream.Recv(); (err != nil) != revoked || resp.GetTurn() {
				t.Errorf("revoked=%t: %v, %v", revoked, resp, err)
			}
		}
	})
}

func TestUrgentNodeNeverWaitsWhileAnOrdinaryTurnIsFree(t *testing.T) {
	afterTakeover(t, locator.LargeFleet, func(w *world) {
		if got := w.countTurns(w.t.Context(), 2*maxTurns+1, true); got != 2*maxTurns {
			t.Errorf("%d turns, want %d", got, 2*maxTurns)
		}
	})
}
