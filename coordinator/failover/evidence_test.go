package failover

import (
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

func TestOnlyTheGuardsOwnAnswerOrARefusalCounts(t *testing.T) {
	for report, want := range map[spec.NodePathReport]GuardResult{
		{}:                             GuardSilent,
		{Guard: spec.PathSilent}:       GuardSilent,
		{Guard: spec.PathOtherMachine}: GuardSilent,
		{Guard: spec.PathRefused}:      GuardRefused,
		{Guard: spec.PathAnswered, AgentRuns: true}: GuardAgentRuns,
		{Guard: spec.PathAnswered, PodsRun: true}:   GuardAgentDown,
		{Guard: spec.PathAnswered}:                  GuardNothingLeft,
	} {
		if got := GuardResultOf(&report); got != want {
			t.Errorf("%+v: got %v, want %v", report, got, want)
		}
	}
}

// wantState checks the stored verdict of n1, and whether its pods are out of their Services.
func (f *fleet) wantState(t *testing.T, when string, verdict spec.Verdict, notReady bool) {
	t.Helper()
	s := f.node("n1")
	moves := f.plan.Evacuate["n1"] != ""
	if s.Stored != verdict || s.StoredNotReady != notReady || moves != (verdict == spec.VerdictLost) {
		t.Errorf("%s: %s, pods not ready: %v, pods move: %v; want %s and %v", when, s.Stored, s.StoredNotReady, moves, verdict, notReady)
	}
}

func TestASilentGuardGivesAnAgentThatHasEndedItsGrace(t *testing.T) {
	f := newFleet(4, 1)
	f.runFor(time.Minute)
	f.cut("n1", GuardSilent, "", "", "")
	s := f.node("n1")
	s.AgentExited = true
	f.runFor(grace - sec)
	f.wantState(t, "within the grace", spec.VerdictAgentDown, false)
	s.RestartGrace = sec
	s.LeaseExpired = true
	f.runFor(2 * grace)
	f.wantState(t, "within an announced restart", spec.VerdictAgentDown, false)
	s.RestartGrace = 0
	f.runFor(100 * ms)
	f.wantState(t, "after the grace", spec.VerdictLost, true)
}

func TestAGuardThatFallsSilentDuringTheGraceCostsOnlyTheTraffic(t *testing.T) {
	f := newFleet(4, 1)
	f.cut("n1", GuardAgentDown)
	f.node("n1").AgentExited = true
	f.runFor(sec)
	f.cut("n1", GuardSilent, "", "", "")
	f.runFor(NotReadyAfter)
	f.wantState(t, "within the grace", spec.VerdictUnreachable, true)
	f.runFor(grace)
	f.wantState(t, "after the grace", spec.VerdictLost, true)
}

func TestAnotherBootIDEndsTheGraceUnlessAWitnessReachesTheNode(t *testing.T) {
	for witness, want := range map[GuardResult]spec.Verdict{GuardSilent: spec.VerdictLost, GuardAgentDown: spec.VerdictAgentDown} {
		f := newFleet(4, 1)
		f.runFor(time.Minute)
		f.cut("n1", GuardSilent, "", "", "")
		s := f.node("n1")
		s.AgentExited = true
		s.RestartGrace = time.Minute
		f.runFor(sec)
		s.OtherBoot = true
		s.Witnesses[0].Guard = witness
		f.runFor(sec)
		f.wantState(t, "within the grace", want, want == spec.VerdictLost)
	}
}

func TestTheGraceEndsAlsoIfNoOtherMachineIsLeft(t *testing.T) {
	f := newFleet(1, 1)
	f.cut("n1", GuardSilent)
	f.node("n1").AgentExited = true
	f.runFor(grace + sec)
	f.wantState(t, "after the grace", spec.VerdictUnreachable, true)
}

func TestAPartitionedNodeKeepsItsPodsOutOfServicesWhileItsAgentRestarts(t *testing.T) {
	f := newFleet(4, 1)
	f.node("n1").Partition = "no witness reaches it"
	f.tick(100 * ms)
	f.wantState(t, "at first", spec.VerdictPartitioned, true)
	f.cut("n1", GuardAgentDown)
	f.runFor(sec)
	f.wantState(t, "during the restart", spec.VerdictAgentDown, true)
	f.reconnect("n1")
	f.tick(100 * ms)
	f.wantState(t, "after the restart", spec.VerdictPartitioned, true)
}
