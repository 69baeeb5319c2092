package failover

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestVerdictEdgeCases(t *testing.T) {
	silent := Witness{Member: "w0", Guard: GuardSilent}
	for _, c := range []struct {
		name  string
		setup func(*Signals)
		want  spec.Verdict
	}{
		{"the guard reports to a witness that nothing runs", func(s *Signals) {
			s.Connected = false
			s.Guard = GuardSilent
			s.Witnesses = []Witness{silent, {Member: "w1", Guard: GuardNothingLeft}}
		}, spec.VerdictLost},
		{"only one of two witnesses confirms", func(s *Signals) {
			s.Connected = false
			s.Guard = GuardSilent
			s.Responded = 2
			s.Witnesses = []Witness{silent}
		}, spec.VerdictUnreachable},
		{"the guard's port refuses one witness", func(s *Signals) {
			s.Connected = false
			s.Guard = GuardSilent
			s.Witnesses = []Witness{{Member: "w1", Guard: GuardRefused}}
		}, spec.VerdictUnreachable},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFleet(4, 1)
			f.silent["n1"] = true
			c.setup(f.node("n1"))
			f.tick(MaxRenewalAge + 100*ms)
			if got := f.node("n1").Stored; got != c.want {
				t.Errorf("verdict %s, want %s", got, c.want)
			}
		})
	}
}

func TestLoopLagDoesNotExcuseFutureSilence(t *testing.T) {
	f := newFleet(3, 1)
	f.loopLag = time.Hour
	f.tick(time.Hour)
	f.loopLag, f.silent["n1"] = 0, true
	f.runFor(MaxRenewalAge + 200*ms)
	if f.node("n1").Stored != spec.VerdictUnreachable {
		t.Errorf("verdict %s, want Unreachable: past lag must not excuse later silence", f.node("n1").Stored)
	}
}

func TestFlappingPenaltyIsAtMostHalfAnHour(t *testing.T) {
	f := newFleet(3, 1)
	for range 9 {
		f.cut("n1", GuardRefused)
		f.tick(sec)
		f.reconnect("n1")
		f.tick(sec)
	}
	f.runFor(maxFlapPenalty - sec)
	if !f.plan.Flapping["n1"] {
		t.Error("the flapping penalty ended too early")
	}
	f.runFor(2 * sec)
	if f.plan.Flapping["n1"] {
		t.Error("the flapping penalty lasts too long")
	}
}

func TestResponseOfMachineConfirmsItsLoss(t *testing.T) {
	for _, g := range []GuardResult{GuardRefused, GuardNothingLeft} {
		f := newFleet(9, 1)
		f.runFor(sec)
		for i := range 4 {
			f.cut(f.nodes[i].Node, g)
		}
		if p := f.tick(500 * ms); p.Frozen != "" || len(p.Evacuate) != 4 || p.MovesPerSecond == 0 {
			t.Errorf("guard %d: frozen %q, evacuate %v, %d per second", g, p.Frozen, p.Evacuate, p.MovesPerSecond)
		}
	}
}

func TestAFreezeThawsWhenALostNodesMachineAnswers(t *testing.T) {
	f := freeze(t)
	f.runFor(2 * time.Minute)
	f.node("n1").Guard = GuardAgentRuns // n1's agent is running, but can't reach the coordinator
	if p := f.tick(100 * ms); p.Frozen != "" || len(p.Evacuate) != 3 || p.Evacuate["n1"] != "" {
		t.Errorf("frozen %q, evacuate %v", p.Frozen, p.Evacuate)
	}
}

func TestResumeDisablesBreakerForOneMinute(t *testing.T) {
	f := freeze(t)
	f.Resume(f.now)
	f.tick(10 * sec)
	for i := 4; i < 8; i++ {
		f.cut(f.nodes[i].Node, GuardSilent, "")
	}
	if p := f.tick(500 * ms); p.Frozen != "" || len(p.Evacuate) != 8 {
		t.Errorf("frozen %q, evacuate %v", p.Frozen, p.Evacuate)
	}
}

// The node's guard responds, but its agent never reconnects to the restarted coordinator.
func TestRestartedCoordinatorEvacuatesCutOffNodeAfterLeaseExpiry(t *testing.T) {
	f := newFleet(3, 1)
	f.restart()
	f.tick(0)
	f.reconnect("n2")
	f.reconnect("n3")
	s := f.node("n1")
	s.Guard = GuardAgentRuns
	f.runFor(lease + reconnectWait)
	if s.Stored != spec.VerdictUnreachable || len(f.plan.Evacuate) != 0 {
		t.Errorf("%s, evacuate %v, although the lease may still be valid", s.Stored, f.plan.Evacuate)
	}
	s.LeaseExpired = true
	f.tick(100 * ms)
	if s.Stored != spec.VerdictLost || f.plan.Evacuate["n1"] == "" {
		t.Errorf("%s, leave %v", s.Stored, f.plan.Evacuate)
	}
}

// The failed node in this test still has an open session. After a power failure or a hang, that is
// normal until the session times out.
func TestEndOfIsolationDoesNotMakeAFailedNodeReady(t *testing.T) {
	for guard, want := range map[GuardResult]spec.Verdict{GuardSilent: spec.VerdictLost, GuardAgentDown: spec.VerdictAgentDown} {
		f := newFleet(3, 1)
		f.cut("n3", guard, "")
		f.node("n3").Connected = true
		f.runFor(3 * sec)
		f.cut("n1", GuardUnknown)
		f.cut("n2", GuardUnknown)
		f.runFor(500 * ms)
		f.reconnect("n1")
		f.reconnect("n2")
		if !f.tick(100 * ms).Reconnected {
			t.Fatal("the coordinator was not isolated")
		}
		for range 30 {
			if got := f.node("n3").Stored; got != want {
				t.Errorf("verdict without a renewal = %s, want %s", got, want)
				break
			}
			f.tick(100 * ms)
		}
		f.reconnect("n3")
		f.tick(100 * ms)
		if f.node("n3").Stored != spec.VerdictReady {
			t.Errorf("verdict after a renewal = %s, want Ready", f.node("n3").Stored)
		}
	}
}
