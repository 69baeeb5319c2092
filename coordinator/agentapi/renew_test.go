package agentapi

import (
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/lease"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/identity"
)

// renewingAgent has session 7 of node-1, and can renew its lease in both ways.
type renewingAgent struct {
	*agent
	direct   agentv1.AgentService_RenewClient
	suspects atomic.Int32
}

// withRenewingAgent runs a test in fake time. The agent has sent renewal 1 directly.
func withRenewingAgent(t *testing.T, test func(a *renewingAgent)) {
	synctest.Test(t, func(t *testing.T) {
		w := serve(t)
		a := &renewingAgent{}
		w.d.deps.Suspected = func(_, _ string) { a.suspects.Add(1) }
		a.agent = w.connect(7)
		a.open()
		var err error
		if a.direct, err = w.client.Renew(t.Context()); err != nil {
			t.Fatal(err)
		}
		a.renewDirectly(1)
		test(a)
	})
}

func renewal(number uint64) *agentv1.RenewRequest {
	return &agentv1.RenewRequest{Session: 7, Number: number, Synced: true, Suspect: "node-2"}
}

func (a *renewingAgent) renewDirectly(number uint64) *agentv1.RenewResponse {
	a.w.t.Helper()
	_ = a.direct.Send(renewal(number)) // Recv returns the error
	resp, err := a.direct.Recv()
	if err != nil || resp.GetNumber() != number {
		a.w.t.Fatalf("renewal %d: got %v, %v", number, resp, err)
	}
	synctest.Wait()
	return resp
}

func forwardedRenewal(number uint64) *agentv1.ForwardedRenewal {
	return &agentv1.ForwardedRenewal{Hello: &agentv1.Hello{Node: "node-1", DataDirId: "i", BootId: "b", Session: 7}, Renewal: renewal(number)}
}

func forwardedResumption(number uint64) *agentv1.ForwardedRenewal {
	r := forwardedRenewal(number)
	r.Resume = true
	return r
}

// acknowledges sends one batch, and returns the numbers of the acknowledged renewals.
func (w *world) acknowledges(batch ...*agentv1.ForwardedRenewal) (numbers []uint64) {
	w.t.Helper()
	resp, err := w.d.RenewLeases(w.t.Context(), &agentv1.RenewLeasesRequest{Renewals: batch})
	if err != nil || len(resp.GetResponses()) != len(batch) {
		w.t.Fatalf("got %v, %v for %d renewals", resp, err, len(batch))
	}
	for _, r := range resp.GetResponses() {
		if r.GetTtl() != nil {
			numbers = append(numbers, r.GetNumber())
		}
	}
	return numbers
}

func TestForwardedRenewalMustNameItsSessionAndIncarnation(t *testing.T) {
	withRenewingAgent(t, func(a *renewingAgent) {
		batch := []*agentv1.ForwardedRenewal{{}}
		for i, change := range []func(h *agentv1.Hello){
			func(h *agentv1.Hello) { h.Node = "node-2" },
			func(h *agentv1.Hello) { h.Session = 6 },
			func(h *agentv1.Hello) { h.DataDirId = "other" },
			func(h *agentv1.Hello) { h.BootId = "other" },
			func(h *agentv1.Hello) { h.Directory = "copy" },
		} {
			r := forwardedRenewal(uint64(10 + i))
			change(r.GetHello())
			batch = append(batch, r)
		}
		if got := a.w.acknowledges(append(batch, forwardedRenewal(2))...); !slices.Equal(got, []uint64{2}) {
			t.Errorf("acknowledged %v, want only 2", got)
		}
	})
}

func TestLateAndRepeatedRenewalsCountOnce(t *testing.T) {
	withRenewingAgent(t, func(a *renewingAgent) {
		got := a.w.acknowledges(forwardedRenewal(1), forwardedRenewal(3), forwardedRenewal(3), forwardedRenewal(2))
		// The response to 3 was lost, so the agent repeats it. Then 4 overtakes its own copy.
		a.renewDirectly(3)
		a.renewDirectly(4)
		got = append(got, a.w.acknowledges(forwardedRenewal(4))...)
		if !slices.Equal(got, []uint64{3}) || a.suspects.Load() != 3 {
			t.Errorf("acknowledged %v with %d suspects, want 3 with those of 1, 3 and 4", got, a.suspects.Load())
		}
	})
}

func TestForwardedRenewalsEndTenSecondsAfterTheLastDirectOne(t *testing.T) {
	withRenewingAgent(t, func(a *renewingAgent) {
		var got []uint64
		for number := uint64(2); number < 30; number++ {
			time.Sleep(time.Second)
			got = append(got, a.w.acknowledges(forwardedRenewal(number), forwardedResumption(number))...)
		}
		if len(got) != 10 || got[9] != 11 {
			t.Errorf("acknowledged %v, want 2 to 11", got)
		}
		a.renewDirectly(30)
		if len(a.w.acknowledges(forwardedRenewal(31))) != 1 {
			t.Error("a direct renewal does not repair that")
		}
	})
}

func TestForwardedRenewalOfAClosedSessionIsRefused(t *testing.T) {
	withRenewingAgent(t, func(a *renewingAgent) {
		_ = a.stream.CloseSend() // never fails
		synctest.Wait()
		if got := a.w.acknowledges(forwardedRenewal(2), forwardedResumption(3)); got != nil {
			t.Errorf("acknowledged %v", got)
		}
	})
}

func TestStoppingLeaderExtendsALeaseOnlyInADirectRenewal(t *testing.T) {
	withRenewingAgent(t, func(a *renewingAgent) {
		extended := make(chan int)
		go func() { extended <- a.w.d.deps.Leases.(*lease.Leases).ExtendForShutdown(a.w.t.Context()) }()
		synctest.Wait()
		if got := a.w.acknowledges(forwardedRenewal(2)); got != nil {
			t.Errorf("acknowledged %v", got)
		}
		if ttl := a.renewDirectly(2).GetTtl().AsDuration(); ttl != fence.ShutdownTTL || <-extended != 1 {
			t.Errorf("the direct renewal gets %v", ttl)
		}
	})
}

func TestRevokedUserMakesTheNextRenewalComeDirectly(t *testing.T) {
	withRenewingAgent(t, func(a *renewingAgent) {
		a.w.d.cfg.RevokedUsers = func() (identity.Revocations, int64) { return identity.Revocations{"ann": 5}, 9 }
		if got := a.w.acknowledges(forwardedRenewal(2)); got != nil {
			t.Errorf("acknowledged %v", got)
		}
		if got := a.renewDirectly(2).GetRevokedUsers(); got["ann"] != 5 {
			t.Errorf("revoked users: %v", got)
		}
		if len(a.w.acknowledges(forwardedRenewal(3))) != 1 || a.suspects.Load() != 3 {
			t.Errorf("the next renewal is refused too, or %d of 3 suspects have arrived", a.suspects.Load())
		}
	})
}

func TestRenewalNamesTheFollowersOfALargeFleetAfterEachChange(t *testing.T) {
	withRenewingAgent(t, func(a *renewingAgent) {
		cfg := &a.w.d.cfg
		cfg.Address = "b"
		for i, step := range []struct {
			coordinators []string
			from         int
			// want is nil if the response must not have the field.
			want []string
		}{
			{[]string{"a", "b", "c"}, 2, nil},
			{[]string{"a", "b", "c"}, 1, []string{"a", "c"}},
			{[]string{"a", "b", "c"}, 1, nil},
			{[]string{"b", "c"}, 1, []string{"c"}},
			{[]string{"b"}, 1, []string{}},
			{[]string{"b"}, 1, nil},
		} {
			cfg.Coordinators = func() []string { return step.coordinators }
			cfg.ForwardRenewalsFrom = step.from
			got := a.renewDirectly(uint64(i + 2)).GetFollowers()
			if (got == nil) != (step.want == nil) || !slices.Equal(got.GetAddresses(), step.want) {
				t.Errorf("step %d: got %v, want %v", i, got, step.want)
			}
		}
	})
}

func TestOnlyARenewalThatAsksForItResumesALease(t *testing.T) {
	afterTakeover(t, 1, func(w *world) {
		if got := w.acknowledges(forwardedRenewal(5), forwardedResumption(6)); !slices.Equal(got, []uint64{6}) {
			t.Errorf("acknowledged %v, want only 6", got)
		}
	})
}

func TestForwardedRenewalResumesNothingThatADirectOneWouldNot(t *testing.T) {
	afterTakeover(t, 1, func(w *world) {
		tooNew := forwardedResumption(5)
		tooNew.Hello.Version = "0.9.0"
		got := w.acknowledges(tooNew)
		w.authority.revoked.Store(true)
		got = append(got, w.acknowledges(forwardedResumption(6))...)
		if got != nil {
			t.Errorf("acknowledged %v", got)
		}
	})
}
