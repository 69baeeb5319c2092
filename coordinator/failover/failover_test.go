package failover

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	ms    = time.Millisecond
	sec   = time.Second
	grace = 10 * sec
)

// fleet simulates the nodes and the store for a Tracker. After each Decide, it copies Plan.Status
// to the Stored fields of the nodes.
type fleet struct {
	Tracker
	now          time.Duration
	nodes        []Signals
	silent       map[string]bool // nodes that have stopped renewing
	loopLag      time.Duration
	free         int
	coordinators int
	plan         Plan
	writes       int
}

// newFleet returns n Ready nodes with one pod each, on separate machines and spread over the given
// number of zones.
func newFleet(n, domains int) *fleet {
	f := &fleet{now: 1000*sec - 2*reconnectWait, silent: map[string]bool{}, free: 100}
	for i := range n {
		domain := ""
		if domains > 1 {
			domain = fmt.Sprint("zone", i%domains)
		}
		f.nodes = append(f.nodes, Signals{
			Node: fmt.Sprint("n", i+1), Domain: domain, Connected: true, LastSeen: f.now, Member: "alive",
			Responded: -1, HasPods: true, Stored: spec.VerdictReady,
		})
	}
	f.tick(0)
	f.tick(2 * reconnectWait)
	return f
}

func (f *fleet) node(name string) *Signals {
	for i := range f.nodes {
		if f.nodes[i].Node == name {
			return &f.nodes[i]
		}
	}
	panic(name)
}

// tick advances the clock by d and calls Decide.
func (f *fleet) tick(d time.Duration) Plan {
	f.now += d
	for i := range f.nodes {
		if s := &f.nodes[i]; s.Connected && !f.silent[s.Node] {
			s.LastSeen = f.now
		}
	}
	f.plan = f.Decide(Input{
		Now: f.now, Wall: time.Unix(0, 0).Add(f.now), Lag: f.loopLag, AgentGrace: grace,
		LeaseTTL: lease, Nodes: f.nodes, SpareCapacity: func() int { return f.free }, Coordinators: f.coordinators,
	})
	for name, st := range f.plan.Status {
		s := f.node(name)
		s.Stored, s.StoredNotReady, s.StoredFrozen = st.Verdict, st.PodsNotReady, st.Frozen
		s.StoredCause, s.StoredReason = st.Cause, st.UnreachableReason
		s.StoredPartition = st.Partition
		f.writes++
	}
	return f.plan
}

// runFor advances the clock by d, and calls Decide every 100 ms.
func (f *fleet) runFor(d time.Duration) Plan {
	for end := f.now + d; f.now < end; {
		f.tick(100 * ms)
	}
	return f.plan
}

// cut disconnects a node. g is the result that the coordinator gets when it contacts the node's
// guard. Each further argument adds a witness in the named zone. These witnesses cannot reach the
// node.
func (f *fleet) cut(name string, g GuardResult, witnesses ...string) {
	s := f.node(name)
	f.silent[name] = true
	s.Connected = false
	s.Guard = g
	s.Member = "dead"
	s.Witnesses, s.Responded = nil, len(witnesses)
	for i, d := range witnesses {
		s.Witnesses = append(s.Witnesses, Witness{Member: fmt.Sprint("w", i), Domain: d, Guard: GuardSilent})
	}
}

// reconnect makes a node healthy again.
func (f *fleet) reconnect(name string) {
	s := f.node(name)
	delete(f.silent, name)
	s.Connected = true
	s.LastSeen = f.now
	s.Guard = GuardUnknown
	s.Witnesses = nil
	s.Responded = -1
	s.Member = "alive"
}

func TestVerdicts(t *testing.T) {
	down := func(s *Signals) { s.Connected = false }
	silentTo := func(domains ...string) func(*Signals) {
		return func(s *Signals) {
			s.Connected = false
			s.Guard = GuardSilent
			s.Responded = len(domains)
			for i, d := range domains {
				s.Witnesses = append(s.Witnesses, Witness{Member: fmt.Sprint("w", i), Domain: d, Guard: GuardSilent})
			}
		}
	}
	for _, c := range []struct {
		name   string
		setup  func(*Signals)
		after  time.Duration
		want   spec.Verdict
		leaves string
	}{
		{"on time", func(*Signals) {}, 1500 * ms, spec.VerdictReady, ""},
		{"on time, but dead in gossip", func(s *Signals) { s.Member = "dead" }, sec, spec.VerdictReady, ""},
		{"late", func(*Signals) {}, 1700 * ms, spec.VerdictUnreachable, ""},
		{"session down", down, 100 * ms, spec.VerdictUnreachable, ""},
		{
			"session down, and no witness has responded yet", func(s *Signals) { s.Connected, s.Guard = false, GuardSilent },
			sec, spec.VerdictUnreachable, "",
		},
		{
			"the guard reports a running agent", func(s *Signals) { s.Connected, s.Guard = false, GuardAgentRuns },
			5 * sec, spec.VerdictUnreachable, "",
		},
		{
			"running agent, lease expired", func(s *Signals) {
				s.Connected = false
				s.Guard = GuardAgentRuns
				s.LeaseExpired = true
			},
			13 * sec, spec.VerdictLost, "Lost",
		},
		{"a witness reaches the agent", func(s *Signals) {
			silentTo("a", "b")(s)
			s.Witnesses = append(s.Witnesses, Witness{Member: "w9", AgentAnswered: true})
		}, 5 * sec, spec.VerdictUnreachable, ""},
		{"agent down, pods running", func(s *Signals) { s.Connected, s.Guard = false, GuardAgentDown }, 9 * sec, spec.VerdictAgentDown, ""},
		{"a witness reports that the agent is down", func(s *Signals) {
			silentTo("a", "b")(s)
			s.Witnesses = append(s.Witnesses, Witness{Member: "w9", Guard: GuardAgentDown})
		}, 9 * sec, spec.VerdictAgentDown, ""},
		{
			"agent down for longer than the grace", func(s *Signals) { s.Connected, s.Guard = false, GuardAgentDown },
			grace, spec.VerdictLost, "AgentDown",
		},
		{
			"agent down for an announced restart", func(s *Signals) {
				s.Connected = false
				s.Guard = GuardAgentDown
				s.RestartGrace = sec
			},
			grace, spec.VerdictAgentDown, "",
		},
		{
			"the guard reports that nothing runs", func(s *Signals) { s.Connected, s.Guard = false, GuardNothingLeft },
			500 * ms, spec.VerdictLost, "Lost",
		},
		{"connection refused", func(s *Signals) { s.Connected, s.Guard = false, GuardRefused }, 500 * ms, spec.VerdictLost, "Lost"},
		{"witnesses in two zones confirm", func(s *Signals) {
			silentTo("a", "b")(s)
			s.Responded = -1
		}, 500 * ms, spec.VerdictLost, "Lost"},
		{
			"two witnesses in one zone confirm, a third is pending", func(s *Signals) {
				silentTo("a", "a")(s)
				s.Responded = -1
			},
			500 * ms, spec.VerdictUnreachable, "",
		},
		{"all witnesses confirm", silentTo("a", "a"), 500 * ms, spec.VerdictLost, "Lost"},
		{"no response from the guard or any witness", silentTo(), 500 * ms, spec.VerdictUnreachable, ""},
		{
			"witnesses confirm before the leader's own poll", func(s *Signals) {
				silentTo("a", "b")(s)
				s.Guard = GuardUnknown
			},
			500 * ms, spec.VerdictUnreachable, "",
		},
		{
			"dead in gossip, and no witness responds", func(s *Signals) {
				s.Connected = false
				s.Member = "dead"
				s.Guard = GuardSilent
			},
			5 * sec, spec.VerdictUnreachable, "",
		},
		{"dead in gossip, lease expired", func(s *Signals) {
			s.Connected = false
			s.Member = "dead"
			s.Guard = GuardSilent
			s.LeaseExpired = true
		}, 13 * sec, spec.VerdictLost, "Lost"},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFleet(4, 1)
			f.silent["n1"] = true
			c.setup(f.node("n1"))
			p := f.tick(c.after)
			if got := f.node("n1").Stored; got != c.want {
				t.Errorf("verdict %s, want %s: %+v", got, c.want, p.Status["n1"])
			}
			if got := p.Evacuate["n1"]; got != c.leaves {
				t.Errorf("evacuation cause %q, want %q", got, c.leaves)
			}
			if (p.Poll["n1"] > 0) != (c.want != spec.VerdictReady) {
				t.Errorf("requested polls: %v", p.Poll)
			}
			if p.Recheck <= f.now || p.Recheck > f.now+sec {
				t.Errorf("recheck after %v, want within 1 s", p.Recheck-f.now)
			}
		})
	}
}

func TestPodsShowThatTheirNodeIsUnreachableAfterThreeSeconds(t *testing.T) {
	for _, c := range []struct {
		guard GuardResult
		after time.Duration
		want  bool
	}{
		{GuardAgentRuns, NotReadyAfter - 200*ms, false},
		{GuardAgentRuns, NotReadyAfter + 100*ms, true},
		{GuardAgentDown, grace - 200*ms, false},
		{GuardAgentDown, grace + 100*ms, true},
		{GuardNothingLeft, 100 * ms, true},
	} {
		f := newFleet(4, 1)
		f.cut("n1", c.guard)
		f.runFor(c.after)
		if got := f.node("n1").StoredNotReady; got != c.want {
			t.Errorf("guard %d after %v: %v, want %v", c.guard, c.after, got, c.want)
		}
		f.reconnect("n1")
		f.tick(100 * ms)
		if f.node("n1").StoredNotReady || f.node("n1").Stored != spec.VerdictReady {
			t.Errorf("after reconnecting: %+v", f.node("n1"))
		}
	}
}

func TestAgentGraceOfCutOffNodeStartsWhenAgentStops(t *testing.T) {
	f := newFleet(4, 1)
	f.cut("n1", GuardAgentRuns)
	f.runFor(3 * grace) // the lease has not expired yet
	f.node("n1").Guard = GuardAgentDown
	f.runFor(grace - 200*ms)
	if f.node("n1").Stored != spec.VerdictAgentDown || len(f.plan.Evacuate) > 0 {
		t.Errorf("within the grace: %s, evacuate %v", f.node("n1").Stored, f.plan.Evacuate)
	}
	f.runFor(300 * ms)
	if f.plan.Evacuate["n1"] == "" {
		t.Errorf("after the grace: %s, and its pods stay", f.node("n1").Stored)
	}
}

func TestARestartedAgentGetsTimeToReconnectAfterItsLeaseHasExpired(t *testing.T) {
	f := newFleet(4, 1)
	f.runFor(time.Minute)
	f.cut("n1", GuardAgentDown)
	f.runFor(time.Second + MaxRenewalAge)
	f.node("n1").Guard, f.node("n1").LeaseExpired = GuardAgentRuns, true
	f.runFor(time.Second)
	if f.node("n1").Stored != spec.VerdictAgentDown || len(f.plan.Evacuate) > 0 {
		t.Errorf("while the agent starts: %s, evacuate %v", f.node("n1").Stored, f.plan.Evacuate)
	}
	f.runFor(4 * reconnectWait)
	if f.plan.Evacuate["n1"] == "" {
		t.Errorf("the agent never reconnects: %s, and its pods stay", f.node("n1").Stored)
	}
}

func TestPodsStayReadyWhileARestartedAgentReconnects(t *testing.T) {
	f := newFleet(4, 1)
	f.runFor(time.Minute)
	f.cut("n1", GuardAgentDown)
	f.runFor(NotReadyAfter + MaxRenewalAge)
	f.node("n1").Guard = GuardAgentRuns
	f.runFor(time.Second)
	if f.node("n1").Stored != spec.VerdictAgentDown || f.node("n1").StoredNotReady {
		t.Errorf("while the agent starts: %+v", f.node("n1"))
	}
	f.runFor(reconnectWait)
	if f.node("n1").Stored != spec.VerdictUnreachable || !f.node("n1").StoredNotReady {
		t.Errorf("the agent does not reconnect: %+v", f.node("n1"))
	}
}

func TestFailedWriteOfPodsNotReadyIsRetried(t *testing.T) {
	f := newFleet(4, 1)
	f.cut("n1", GuardAgentRuns)
	f.runFor(NotReadyAfter + 100*ms)
	f.node("n1").StoredNotReady = false // simulate a failed write to the store
	f.tick(100 * ms)
	if !f.node("n1").StoredNotReady {
		t.Error("the failed write is not retried")
	}
}

func TestFailedWriteOfCauseIsRetried(t *testing.T) {
	f := newFleet(3, 1)
	s := f.node("n1")
	s.Partition = "no witness reaches it"
	f.tick(100 * ms)
	if s.StoredCause != s.Partition {
		t.Fatalf("the cause of a Partitioned node is %q", s.StoredCause)
	}
	s.StoredCause = "" // simulate a failed write to the store
	f.tick(100 * ms)
	if s.StoredCause == "" {
		t.Error("the failed write is not retried")
	}
	s.Partition = ""
	f.Tracker = Tracker{} // a restart of the coordinator
	f.tick(100 * ms)
	if s.StoredCause != "" {
		t.Errorf("the cause is still %q after a restart", s.StoredCause)
	}
	s.Connected, s.Guard = false, GuardAgentRuns
	f.silent["n1"] = true
	f.runFor(MaxRenewalAge + 500*ms)
	s.StoredCause, s.StoredReason = "session down", spec.SessionDown // pretend that the node's status was stored before the guard responded
	f.tick(100 * ms)
	if s.StoredReason != spec.CutOff || !strings.Contains(s.StoredCause, "cut off") {
		t.Errorf("%s: %q, want it cut off", s.Stored, s.StoredCause)
	}
	f.Tracker, f.writes = Tracker{}, 0
	f.tick(100 * ms)
	if f.writes != 0 {
		t.Errorf("%d writes after another restart: %q", f.writes, s.StoredCause)
	}
}

func TestUnreachableNodeHasAReasonUntilItsVerdictChanges(t *testing.T) {
	for _, c := range []struct {
		connected bool
		guard     GuardResult
		want      spec.UnreachableReason
	}{
		{false, GuardUnknown, spec.SessionDown},
		{true, GuardUnknown, spec.RenewalsLate},
		{false, GuardAgentRuns, spec.CutOff},
		{true, GuardAgentRuns, spec.CutOff},
	} {
		f := newFleet(3, 1)
		s := f.node("n1")
		s.Connected = c.connected
		s.Guard = c.guard
		f.silent["n1"] = true
		f.runFor(MaxRenewalAge + 500*ms)
		silent := Silent(&spec.NodeStatus{Verdict: s.Stored, UnreachableReason: s.StoredReason})
		if s.Stored != spec.VerdictUnreachable || s.StoredReason != c.want || silent != (c.want == spec.RenewalsLate) {
			t.Errorf("%+v: got %s with the reason %q, silent %v", c, s.Stored, s.StoredReason, silent)
		}
		s.Guard = GuardRefused
		f.tick(100 * ms)
		if s.Stored != spec.VerdictLost || s.StoredReason != "" {
			t.Errorf("%+v: got %s with the reason %q, want Lost without a reason", c, s.Stored, s.StoredReason)
		}
	}
}

func TestSteadyFleetCausesNoWrites(t *testing.T) {
	f := newFleet(5, 1)
	f.cut("n5", GuardRefused)
	f.runFor(sec)
	f.writes = 0
	f.runFor(30 * sec)
	if f.writes != 0 {
		t.Errorf("%d writes", f.writes)
	}
}

func TestLoopLagDoesNotMakeNodesLate(t *testing.T) {
	f := newFleet(3, 1)
	f.silent["n1"], f.silent["n2"], f.silent["n3"] = true, true, true
	f.loopLag = 5 * sec
	f.tick(5 * sec)
	if len(f.plan.Status) != 0 {
		t.Errorf("the leader's own lag changed statuses: %+v", f.plan.Status)
	}
	f.loopLag = 0
	f.runFor(MaxRenewalAge + 200*ms)
	if f.node("n1").Stored != spec.VerdictUnreachable {
		t.Error("the silent node does not become Unreachable after the lag")
	}
}

// restart simulates a coordinator restart, which keeps only the stored statuses.
func (f *fleet) restart() {
	f.Tracker = Tracker{}
	for i := range f.nodes {
		s := &f.nodes[i]
		s.Connected = false
		s.LastSeen = 0
		s.Guard = GuardUnknown
		s.Witnesses = nil
		s.Responded = -1
		f.silent[s.Node] = true
	}
}

func TestRestartKeepsVerdictsOfReconnectingAgents(t *testing.T) {
	f := newFleet(3, 1)
	f.restart()
	f.writes = 0
	f.tick(0)
	if f.plan.Poll["n1"] == 0 {
		t.Error("its guard is not polled during the wait")
	}
	f.node("n1").Guard, f.node("n2").Guard, f.node("n3").Guard = GuardAgentRuns, GuardAgentRuns, GuardAgentRuns
	f.runFor(4800 * ms)
	for _, n := range []string{"n1", "n2", "n3"} {
		f.reconnect(n)
	}
	f.runFor(sec)
	if f.writes != 0 {
		t.Errorf("%d verdicts written", f.writes)
	}
}

func TestReconnectWaitIsExtendedButLimited(t *testing.T) {
	for name, c := range map[string]struct {
		nodes, back int
		every       time.Duration
		unreachable time.Duration // time from the restart until the first node is Unreachable, or 0 for never
	}{
		"all reconnect one by one":                 {7, 7, 4 * sec, 0},
		"all but one reconnect":                    {11, 10, 800 * ms, 8*sec + reconnectWait},
		"the pause between reconnects is too long": {10, 10, reconnectWait + 200*ms, reconnectWait},
		"reconnects continue past the limit":       {40, 40, 4 * sec, maxReconnectWait},
		"running agents never reconnect":           {3, 0, sec, reconnectWait},
	} {
		f := newFleet(c.nodes, 1)
		f.restart()
		f.writes = 0
		f.tick(0)
		for i := range f.nodes {
			f.nodes[i].Guard = GuardAgentRuns
		}
		begun := f.now
		back := 0
		fell := time.Duration(0)
		for f.now-begun < maxReconnectWait+15*sec && fell == 0 {
			if f.now-begun >= time.Duration(back+1)*c.every && back < c.back {
				back++
				f.reconnect(fmt.Sprint("n", back))
			}
			f.tick(100 * ms)
			if f.writes > 0 {
				fell = f.now - begun
			}
		}
		if d := fell - c.unreachable; d < 0 || d > 300*ms {
			t.Errorf("%s: the first verdict that is not Ready came after %v, want %v", name, fell, c.unreachable)
		}
	}
}

func TestReconnectWaitGrowsWithFleetSize(t *testing.T) {
	const nodes = 2000
	f := newFleet(nodes, 1)
	f.restart()
	f.writes = 0
	f.tick(0)
	for i := range f.nodes {
		f.nodes[i].Guard = GuardAgentRuns
	}
	limit := reconnectWait + nodes*reconnectWaitPerNode
	f.runFor(limit - 200*ms)
	if f.writes != 0 {
		t.Errorf("%d verdicts written within %v", f.writes, limit)
	}
	f.runFor(400 * ms)
	if f.writes != nodes {
		t.Errorf("%d verdicts written after %v, though no agent has reconnected", f.writes, limit)
	}
}

func TestRenewalsMayBeLateWhileThousandsComeBack(t *testing.T) {
	for name, c := range map[string]struct {
		nodes    int
		expected bool // if true, another node reconnects before each call of Decide
		member   string
		timeout  time.Duration
	}{
		"other nodes are reconnecting": {200, true, "alive", 199*100*ms + 200*reconnectWaitPerNode},
		"no more nodes reconnect":      {2000, false, "alive", MaxRenewalAge},
		"dead in gossip":               {2000, true, "dead", MaxRenewalAge},
	} {
		f := newFleet(c.nodes, 1)
		f.restart()
		f.tick(0)
		f.reconnect("n1")
		f.tick(100 * ms)
		if !c.expected {
			for i := 2; i <= c.nodes; i++ {
				f.reconnect(fmt.Sprint("n", i))
			}
			f.tick(100 * ms)
			f.runFor(maxReconnectGrace)
		}
		s := f.node("n1")
		s.Member, f.silent["n1"] = c.member, true
		heard := f.now
		for i := 2; s.Stored == spec.VerdictReady && f.now-heard < time.Minute; i++ {
			if c.expected && i <= c.nodes {
				f.reconnect(fmt.Sprint("n", i))
			}
			f.tick(100 * ms)
		}
		if d := f.now - heard - c.timeout; d < 0 || d > 200*ms {
			t.Errorf("%s: it was unreachable after %v, want %v", name, f.now-heard, c.timeout)
		}
	}
}

func TestSilentGuardIsToleratedWhileThousandsReconnect(t *testing.T) {
	for name, c := range map[string]struct {
		nodes  int
		member string
		after  time.Duration // expected time from the coordinator's restart until n1 stops being Ready
	}{
		"large fleet":    {2000, "alive", 4*sec + maxReconnectGrace}, // the nodes other than n1 need 4 s to reconnect
		"small fleet":    {20, "alive", MaxRenewalAge},
		"dead in gossip": {2000, "dead", MaxRenewalAge},
	} {
		f := newFleet(c.nodes, 1)
		f.restart()
		s := f.node("n1")
		s.Guard, s.Member = GuardSilent, c.member
		f.tick(0)
		begun := f.now
		for i := 2; s.Stored == spec.VerdictReady && f.now-begun < time.Minute; f.tick(100 * ms) {
			for ; i <= c.nodes && time.Duration(i)*4*sec <= (f.now-begun)*time.Duration(c.nodes); i++ {
				f.reconnect(fmt.Sprint("n", i))
			}
		}
		if d := f.now - begun - c.after; d < 0 || d > 300*ms {
			t.Errorf("%s: the node stopped being Ready after %v, want %v", name, f.now-begun, c.after)
		}
	}
}

func TestRestartedCoordinatorDetectsNodesThatDiedDuringRestart(t *testing.T) {
	f := newFleet(3, 1)
	f.restart()
	f.tick(0)
	f.reconnect("n2")
	f.reconnect("n3")
	f.cut("n1", GuardSilent, "", "")
	f.runFor(MaxRenewalAge + 200*ms)
	if f.node("n1").Stored != spec.VerdictLost || f.plan.Evacuate["n1"] == "" {
		t.Errorf("verdict %s", f.node("n1").Stored)
	}
}

func TestInheritedVerdictMovesNoPodsUntilRechecked(t *testing.T) {
	f := newFleet(3, 1)
	f.cut("n1", GuardSilent, "", "")
	f.runFor(sec)
	f.restart()
	f.tick(0)
	for _, n := range []string{"n2", "n3"} {
		f.reconnect(n)
	}
	s := f.node("n1")
	for _, g := range []GuardResult{GuardUnknown, GuardSilent} { // the witnesses have not answered
		s.Guard, s.Member = g, "alive"
		f.runFor(300 * ms)
		if s.Stored != spec.VerdictLost || !s.StoredNotReady || len(f.plan.Evacuate) != 0 {
			t.Errorf("guard %d: %s, not ready %v, evacuate %v", g, s.Stored, s.StoredNotReady, f.plan.Evacuate)
		}
	}
	f.cut("n1", GuardSilent, "", "")
	f.tick(100 * ms)
	if f.plan.Evacuate["n1"] == "" {
		t.Error("the loss is confirmed, but the node is not evacuated")
	}
}

func TestNodeWithoutPodsIsNotEvacuated(t *testing.T) {
	f := newFleet(3, 1)
	f.node("n1").HasPods = false
	f.cut("n1", GuardRefused)
	f.runFor(sec)
	if len(f.plan.Evacuate) != 0 || len(f.Tracker.nodes["n1"].losses) != 0 {
		t.Errorf("evacuate %v, counted %v", f.plan.Evacuate, f.Tracker.nodes["n1"].losses)
	}
}

func TestFlappingPenaltyStartsAtThirdLossAndDoubles(t *testing.T) {
	f := newFleet(3, 1)
	lose := func() {
		f.cut("n1", GuardRefused)
		f.runFor(sec)
		f.node("n1").Guard = GuardAgentRuns // the guard responds briefly; the node must still count as lost only once
		f.tick(100 * ms)
		f.node("n1").Guard = GuardRefused
		f.tick(100 * ms)
		f.reconnect("n1")
		f.tick(100 * ms)
	}
	flaps := func() time.Duration {
		begin := f.now
		for f.plan.Flapping["n1"] && f.now-begin < time.Hour {
			f.tick(sec)
		}
		return f.now - begin
	}
	lose()
	lose()
	if flaps() != 0 {
		t.Fatal("penalty after only two losses")
	}
	for _, want := range []time.Duration{2 * time.Minute, 4 * time.Minute} {
		lose()
		if got := flaps(); got < want-2*sec || got > want+2*sec {
			t.Errorf("penalty of %v, want %v", got, want)
		}
	}
	f.runFor(11 * time.Minute)
	lose()
	if flaps() != 0 {
		t.Error("penalty for the first loss after a stable period")
	}
	lose()
	lose()
	if got := flaps(); got > minFlapPenalty+2*sec {
		t.Errorf("penalty of %v, want the minimum after a stable period", got)
	}
}

func TestFlappingPenaltyCountsFromReconnect(t *testing.T) {
	f := newFleet(3, 1)
	for range 3 {
		f.cut("n1", GuardRefused)
		f.runFor(100 * sec)
		f.reconnect("n1")
		f.tick(100 * ms)
	}
	f.runFor(minFlapPenalty - sec)
	if !f.plan.Flapping["n1"] {
		t.Error("the flapping penalty ended too early")
	}
	f.runFor(2 * sec)
	if f.plan.Flapping["n1"] {
		t.Error("the flapping penalty lasts too long")
	}
}

func TestPodsStayNotReadyUntilTheirNodeIsReady(t *testing.T) {
	f := newFleet(4, 1)
	f.cut("n1", GuardRefused)
	f.tick(500 * ms)
	f.node("n1").Guard = GuardAgentRuns
	f.tick(100 * ms)
	if f.node("n1").Stored != spec.VerdictUnreachable || !f.node("n1").StoredNotReady {
		t.Errorf("%s, not ready %v", f.node("n1").Stored, f.node("n1").StoredNotReady)
	}
}

// Each case loses some nodes of a fleet, and checks whether failover is frozen or rate-limited.
func TestMassLossFreezesOrSlowsFailover(t *testing.T) {
	for _, c := range []struct {
		nodes, domains, lost int
		confirmed            bool // if true, all remaining nodes confirm the loss; otherwise only one does
		frozen               bool
		paced                bool
	}{
		{1, 1, 1, false, true, false}, // the coordinator reaches no other machine
		{2, 1, 1, true, false, false},
		{2, 1, 2, false, true, false},
		{3, 1, 1, true, false, false},
		{3, 1, 2, true, false, false},
		{3, 1, 3, false, true, false},
		{3, 3, 2, true, false, false},
		{3, 3, 3, false, true, false},
		{6, 1, 2, false, false, false}, // the loss of only two nodes does not freeze failover
		{6, 1, 3, true, false, true},
		{6, 1, 3, false, true, false},
		{6, 3, 2, true, false, false}, // witnesses confirm the loss of two nodes in a cluster with three zones
		{6, 3, 3, true, false, true},
		{6, 3, 4, true, true, false}, // the coordinator reaches fewer than half of the nodes
		{6, 1, 6, false, true, false},
		{9, 3, 3, false, false, false}, // the loss of only a third of the nodes does not freeze failover
		{9, 3, 4, true, false, true},
		{9, 3, 4, false, true, false},
		{9, 1, 4, true, false, true},
		{9, 1, 4, false, true, false},
		{9, 3, 6, true, true, false},
		{9, 3, 9, false, true, false},
	} {
		t.Run(fmt.Sprintf("%d nodes of %d domains, %d lost, confirmed %v", c.nodes, c.domains, c.lost, c.confirmed), func(t *testing.T) {
			f := newFleet(c.nodes, c.domains)
			f.runFor(5 * sec)
			for i := range c.lost {
				var w []string
				for j := c.lost; j < c.nodes && (c.confirmed || len(w) == 0); j++ {
					w = append(w, f.nodes[j].Domain)
				}
				f.cut(f.nodes[i].Node, GuardSilent, w...)
			}
			p, why := f.runFor(5*sec), fmt.Sprintf("%d of %d nodes lost", c.lost, c.nodes)
			if c.lost == c.nodes {
				why = fmt.Sprintf("reaches 0 of %d other machines", c.nodes)
			}
			if (p.Frozen != "") != c.frozen {
				t.Fatalf("frozen %q", p.Frozen)
			}
			if c.frozen && (len(p.Evacuate) != 0 || !strings.Contains(p.Frozen, why)) {
				t.Errorf("evacuate %v, because %q", p.Evacuate, p.Frozen)
			}
			if !c.frozen && len(p.Evacuate) != c.lost {
				t.Errorf("leave %v", p.Evacuate)
			}
			if want := map[bool]int{true: f.free / 5}[c.paced]; p.MovesPerSecond != want {
				t.Errorf("%d per second, want %d", p.MovesPerSecond, want)
			}
		})
	}
}

func TestHalfOfTheOtherDomainsConfirmALoss(t *testing.T) {
	// There are three zones of three nodes. zone0 and zone1 each lose two nodes. For each lost
	// node, the other zones then have four possible witnesses: three in zone2, and one in the other
	// damaged zone.
	for _, c := range []struct {
		witnesses []string
		frozen    bool
	}{
		{[]string{"zone2", "zone2"}, false},
		{[]string{"zone2"}, true},
		{[]string{"zone2", "zone0"}, true}, // witnesses in the lost node's own zone do not count
	} {
		f := newFleet(9, 3)
		f.runFor(sec)
		for _, n := range []string{"n1", "n2", "n4", "n5"} {
			w := c.witnesses
			if f.node(n).Domain == "zone1" && len(w) == 2 && w[1] == "zone0" {
				w = []string{"zone2", "zone1"}
			}
			f.cut(n, GuardSilent, w...)
		}
		if p := f.tick(500 * ms); (p.Frozen != "") != c.frozen {
			t.Errorf("confirmed by %v: frozen %q", c.witnesses, p.Frozen)
		}
	}
}

func TestFewerThanHalfDoNotConfirmALoss(t *testing.T) {
	// Five of 12 nodes are lost. Failover freezes unless at least four of the other seven confirm
	// the loss as witnesses.
	for confirm, frozen := range map[int]bool{3: true, 4: false} {
		f := newFleet(12, 3)
		f.runFor(sec)
		var w []string
		for range confirm {
			w = append(w, "zone2")
		}
		for _, n := range []string{"n1", "n4", "n7", "n10", "n2"} {
			f.cut(n, GuardSilent, w...)
		}
		if p := f.tick(500 * ms); (p.Frozen != "") != frozen {
			t.Errorf("%d of seven: frozen %q", confirm, p.Frozen)
		}
	}
	f := freeze(t)
	for i := range 4 {
		f.cut(f.nodes[i].Node, GuardSilent, "", "") // two of the five remaining nodes confirm that this node is lost
	}
	f.tick(100 * ms)
	if f.plan.Frozen == "" {
		t.Error("not frozen although only two of five confirm")
	}
}

func TestSampleOfWitnessesConfirmsLossInLargeFleet(t *testing.T) {
	for _, domains := range []int{1, 3} {
		// A majority of the 15 witnesses must confirm that the nodes are lost. Otherwise failover
		// is frozen.
		for confirm, frozen := range map[int]bool{7: true, 8: false} {
			f := newFleet(300, domains)
			f.runFor(sec)
			w := slices.Repeat([]string{"elsewhere"}, confirm)
			for i := range 110 {
				f.cut(f.nodes[i].Node, GuardSilent, w...)
			}
			if p := f.tick(500 * ms); (p.Frozen != "") != frozen || p.Poll["n1"] > 15 {
				t.Errorf("%d domains, %d confirm: frozen %q, %d are asked", domains, confirm, p.Frozen, p.Poll["n1"])
			}
		}
	}
}

// freeze returns a simulated cluster in which failover is frozen. Four of its nine nodes are
// silent, and too few witnesses confirm that they are down.
func freeze(t *testing.T) *fleet {
	t.Helper()
	f := newFleet(9, 1)
	f.runFor(sec)
	for i := range 4 {
		f.cut(f.nodes[i].Node, GuardSilent, "")
	}
	f.tick(500 * ms)
	if f.plan.Frozen == "" {
		t.Fatal("not frozen")
	}
	return f
}

func TestAFreezeOutlastsItsWindow(t *testing.T) {
	f := freeze(t)
	f.runFor(10 * time.Minute)
	if f.plan.Frozen == "" || len(f.plan.Evacuate) != 0 {
		t.Errorf("frozen %q, evacuate %v", f.plan.Frozen, f.plan.Evacuate)
	}
	if f.plan.Poll["n1"] < 5 {
		t.Errorf("%d witnesses requested, want at least 5", f.plan.Poll["n1"])
	}
}

func TestAFreezeThawsWhenEnoughAnswer(t *testing.T) {
	f := freeze(t)
	f.runFor(2 * time.Minute)
	f.reconnect("n1")
	f.runFor(sec)
	if f.plan.Frozen != "" || len(f.plan.Evacuate) != 3 || f.plan.Evacuate["n1"] != "" {
		t.Errorf("frozen %q, evacuate %v", f.plan.Frozen, f.plan.Evacuate)
	}
}

func TestAFreezeThawsWhenTheLossIsConfirmed(t *testing.T) {
	f := freeze(t)
	for i := range 4 {
		f.cut(f.nodes[i].Node, GuardSilent, "", "", "")
	}
	f.tick(100 * ms)
	if f.plan.Frozen != "" || len(f.plan.Evacuate) != 4 || f.plan.MovesPerSecond == 0 {
		t.Errorf("frozen %q, evacuate %v, %d per second", f.plan.Frozen, f.plan.Evacuate, f.plan.MovesPerSecond)
	}
}

func TestResumeUnfreezesFailover(t *testing.T) {
	f := freeze(t)
	if !f.Resume(f.now) {
		t.Fatal("there was nothing to resume")
	}
	f.runFor(5 * time.Minute)
	if f.plan.Frozen != "" || len(f.plan.Evacuate) != 4 {
		t.Errorf("frozen %q, evacuate %v", f.plan.Frozen, f.plan.Evacuate)
	}
	if f.Resume(f.now) {
		t.Error("Resume succeeded although failover was not frozen")
	}
}

func TestFreezeAndResumeSurviveLeaderChange(t *testing.T) {
	f := freeze(t)
	f.runFor(10 * time.Minute)
	again := func() {
		f.restart()
		f.tick(0)
		for i := range f.nodes {
			f.tick(100 * ms)
			if i < 4 {
				f.cut(f.nodes[i].Node, GuardSilent, "") // only one of the five remaining nodes confirms that this node is down
			} else {
				f.reconnect(f.nodes[i].Node)
			}
		}
		f.runFor(2 * time.Minute)
	}
	again()
	if f.plan.Frozen == "" || len(f.plan.Evacuate) != 0 {
		t.Errorf("frozen %q, evacuate %v", f.plan.Frozen, f.plan.Evacuate)
	}
	f.Resume(f.now)
	f.tick(100 * ms)
	again()
	if f.plan.Frozen != "" || len(f.plan.Evacuate) != 4 {
		t.Errorf("resumed, then frozen %q, evacuate %v", f.plan.Frozen, f.plan.Evacuate)
	}
}

func TestFreezeSurvivesRestartWhileNodesAreCutOff(t *testing.T) {
	f := newFleet(9, 1)
	f.runFor(sec)
	cut := func(leaseOver bool) {
		for i := range 6 {
			f.cut(f.nodes[i].Node, GuardAgentRuns) // cut off from the coordinator only
			f.nodes[i].LeaseExpired = leaseOver
		}
	}
	cut(true)
	f.runFor(2 * time.Minute)
	if f.plan.Frozen == "" {
		t.Fatal("not frozen")
	}
	f.restart()
	f.tick(0)
	for i := 6; i < 9; i++ {
		f.reconnect(f.nodes[i].Node)
	}
	cut(false) // a restarted coordinator does not consider the leases expired yet
	f.runFor(12 * sec)
	cut(true)
	f.runFor(sec)
	if f.plan.Frozen == "" || len(f.plan.Evacuate) != 0 {
		t.Errorf("frozen %q, evacuate %v", f.plan.Frozen, f.plan.Evacuate)
	}
}

func TestOldMassLossIsStillRateLimited(t *testing.T) {
	confirm := func(f *fleet) {
		for i := range 4 {
			f.cut(f.nodes[i].Node, GuardSilent, "", "", "")
		}
	}
	f := freeze(t)
	f.runFor(2 * time.Minute)
	confirm(f)
	f.runFor(5 * sec)
	if len(f.plan.Evacuate) != 4 || f.plan.MovesPerSecond != f.free/5 {
		t.Errorf("after a long freeze: evacuate %v, %d per second", f.plan.Evacuate, f.plan.MovesPerSecond)
	}
	f.restart()
	f.tick(0)
	confirm(f)
	for i := 4; i < 9; i++ {
		f.reconnect(f.nodes[i].Node)
	}
	f.runFor(5 * sec)
	if len(f.plan.Evacuate) != 4 || f.plan.MovesPerSecond != f.free/5 {
		t.Errorf("under a new leader: evacuate %v, %d per second", f.plan.Evacuate, f.plan.MovesPerSecond)
	}
	f.node("n1").HasPods, f.node("n2").HasPods = false, false
	f.runFor(sec)
	if len(f.plan.Evacuate) != 2 || f.plan.MovesPerSecond != 0 {
		t.Errorf("finally: evacuate %v, %d per second", f.plan.Evacuate, f.plan.MovesPerSecond)
	}
}

func TestWitnessReportsExpire(t *testing.T) {
	heard, silent := Witness{At: 100 * sec, AgentAnswered: true}, Witness{At: 100 * sec, Guard: GuardSilent}
	for after, want := range map[time.Duration][4]bool{
		9 * sec: {false, false, false, true}, 14 * sec: {}, 15 * sec: {true, false, true, false},
	} {
		now := 100*sec + after
		if got := [4]bool{heard.Expired(now), heard.Reusable(now), silent.Expired(now), silent.Reusable(now)}; got != want {
			t.Errorf("after %v: %v, want %v", after, got, want)
		}
	}
}

// The coordinator loses contact with 110 of the 300 nodes. Every 10 s, it asks 15 random witnesses
// about each of these 110 nodes.
func TestFreezeFollowsSampledWitnesses(t *testing.T) {
	rounds := 300 // 50 minutes
	if testing.Short() {
		rounds = 30
	}
	r := rand.New(rand.NewPCG(1, 2))
	for _, c := range []struct {
		name   string
		silent int // number of nodes that confirm the loss when asked
		mute   int // number of nodes that never answer when asked
		thaws  bool
	}{
		{"a rack is cut off with the coordinator", 20, 0, false},
		{"a third is cut off with the coordinator", 63, 0, false},
		{"the zone is lost, and half of the others do not reach the coordinator", 95, 95, true},
	} {
		f := newFleet(300, 1)
		f.runFor(sec)
		thawed := false
		for range rounds {
			for i := range 110 {
				var w []Witness
				for _, m := range r.Perm(190)[:15] {
					switch {
					case m < c.silent:
						w = append(w, Witness{Member: fmt.Sprint("w", m), Guard: GuardSilent})
					case m >= c.silent+c.mute:
						w = append(w, Witness{Member: fmt.Sprint("w", m), AgentAnswered: true})
					}
				}
				f.cut(f.nodes[i].Node, GuardSilent)
				f.nodes[i].Witnesses, f.nodes[i].Responded, f.nodes[i].LeaseExpired = w, len(w), true
			}
			f.tick(10 * sec)
			thawed = thawed || f.plan.Frozen == "" && len(f.plan.Evacuate) > 0
		}
		if thawed != c.thaws {
			t.Errorf("%s: thawed %v", c.name, thawed)
		}
	}
}

func TestBreakerCountsNodesUnreachableUnderPreviousLeader(t *testing.T) {
	f := newFleet(6, 1)
	for i := range 5 {
		f.cut(f.nodes[i].Node, GuardUnknown)
	}
	f.tick(500 * ms)
	f.restart()
	f.tick(0)
	f.reconnect("n6")
	for i := range 5 {
		f.cut(f.nodes[i].Node, GuardSilent, "")
	}
	f.runFor(5 * sec)
	if f.plan.Frozen == "" || len(f.plan.Evacuate) != 0 {
		t.Errorf("frozen %q, evacuate %v", f.plan.Frozen, f.plan.Evacuate)
	}
}

func TestBreakerIgnoresOldLossesAndDeletedNodes(t *testing.T) {
	f := newFleet(6, 1)
	f.cut("n1", GuardRefused)
	f.cut("n2", GuardRefused)
	f.runFor(2 * time.Minute)
	f.cut("n3", GuardSilent, "", "", "")
	f.runFor(sec)
	if f.plan.Frozen != "" || len(f.plan.Evacuate) != 3 {
		t.Errorf("frozen %q, evacuate %v", f.plan.Frozen, f.plan.Evacuate)
	}
	f.nodes = f.nodes[2:]
	f.tick(100 * ms)
	if len(f.plan.Evacuate) != 1 || f.Tracker.nodes["n1"] != nil {
		t.Errorf("deleted nodes are remembered: %v", f.plan.Evacuate)
	}
}

func TestTimingDescribesCurrentOutage(t *testing.T) {
	f := newFleet(3, 1)
	if _, _, _, ok := f.Timing("n1"); ok {
		t.Error("Timing returned values for a Ready node")
	}
	heard := f.now
	f.cut("n1", GuardSilent)
	f.node("n1").Member = "alive"
	f.tick(200 * ms)
	f.cut("n1", GuardSilent, "", "")
	f.tick(300 * ms)
	h, s, j, ok := f.Timing("n1")
	if !ok || h != heard || s != heard+200*ms || j != heard+500*ms {
		t.Errorf("last seen %v, suspected %v, judged %v", h-heard, s-heard, j-heard)
	}
}

func TestTimingDoesNotGuessWhenANodeWasLostBeforeTheLeaderStarted(t *testing.T) {
	f := newFleet(3, 1)
	f.restart()
	f.tick(30 * sec)
	f.reconnect("n2")
	f.reconnect("n3")
	f.cut("n1", GuardRefused)
	f.runFor(MaxRenewalAge + sec)
	if lastSeen, _, _, ok := f.Timing("n1"); !ok || lastSeen != 0 {
		t.Errorf("last seen %v, %v; want unknown", lastSeen, ok)
	}
}

// The new leader is on n1's machine. n2 has died with the old leader, and n3's agent has not found
// the new one yet.
func TestAnotherCoordinatorShowsThatTheLeaderIsNotIsolated(t *testing.T) {
	for coordinators, wantFrozen := range []bool{true, false} {
		f := newFleet(3, 1)
		f.node("n1").Local, f.coordinators = true, coordinators
		f.restart()
		f.reconnect("n1")
		f.cut("n2", GuardSilent, "")
		f.cut("n3", GuardAgentRuns)
		if p := f.runFor(2 * sec); (p.Frozen != "") != wantFrozen || (p.Evacuate["n2"] == "") != wantFrozen {
			t.Errorf("%d coordinators answer: frozen %q, evacuate %v", coordinators, p.Frozen, p.Evacuate)
		}
	}
}

// This test disconnects and reconnects nodes at random, with random answers from guards and
// witnesses. It checks that:
//   - Pods stay on a node that renews its lease on time.
//   - Pods stay on a node whose agent has been down for less than Input.AgentGrace.
//   - No pod moves while failover is frozen.
//   - A second call of Decide at the same time makes the same decisions.
func TestOnlyLostNodesAreEvacuated(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 9).Draw(t, "nodes")
		f := newFleet(n, rapid.IntRange(1, 3).Draw(t, "domains"))
		for range rapid.IntRange(1, 30).Draw(t, "looks") {
			for i := range f.nodes {
				s := &f.nodes[i]
				switch rapid.IntRange(0, 9).Draw(t, "what") {
				case 0:
					f.reconnect(s.Node)
				case 1:
					var w []string
					for range rapid.IntRange(0, 3).Draw(t, "witnesses") {
						w = append(w, rapid.SampledFrom([]string{"", "zone0", "zone1"}).Draw(t, "domain"))
					}
					f.cut(s.Node, rapid.SampledFrom([]GuardResult{
						GuardUnknown, GuardSilent, GuardRefused, GuardAgentRuns, GuardAgentDown, GuardNothingLeft,
					}).Draw(t, "guard"), w...)
				case 2:
					s.HasPods = rapid.Bool().Draw(t, "holds")
				case 3:
					s.LeaseExpired = rapid.Bool().Draw(t, "over")
				}
			}
			p := f.tick(time.Duration(rapid.IntRange(1, 4000).Draw(t, "ms")) * ms)
			if p.Frozen != "" && len(p.Evacuate) > 0 {
				t.Fatalf("%v evacuated while frozen", p.Evacuate)
			}
			for name := range p.Evacuate {
				s := f.node(name)
				heard := f.now - s.LastSeen
				switch {
				case !s.HasPods, s.Connected && heard <= MaxRenewalAge:
					t.Fatalf("%s is evacuated: %+v", name, s)
				case s.Guard == GuardAgentDown && len(s.Witnesses) == 0 && heard < grace:
					t.Fatalf("%s is evacuated within the agent grace: %+v", name, s)
				case s.Guard == GuardAgentRuns && !s.LeaseExpired:
					t.Fatalf("%s is evacuated although its agent runs and its lease is valid: %+v", name, s)
				case s.Guard == GuardUnknown && s.Stored != spec.VerdictLost:
					t.Fatalf("%s is evacuated without a poll: %+v", name, s)
				}
			}
			for i := range f.nodes {
				if s := &f.nodes[i]; s.OnTime(f.now) {
					s.HasPods = !s.HasPods // HasPods must not affect a node that renews on time
				}
			}
			again := f.tick(0)
			if len(again.Status) != 0 || !maps.Equal(again.Evacuate, p.Evacuate) || again.Frozen != p.Frozen {
				t.Fatalf("a second Decide changed the plan from %+v to %+v", p, again)
			}
			if again.Recheck <= f.now {
				t.Fatalf("Recheck is not in the future, which causes a busy loop")
			}
		}
	})
}

// If neither the leader nor any witness can reach a machine, failover of its pods is allowed within
// 2.5 s.
func TestDeadMachineIsEvacuatedQuickly(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(2, 9).Draw(t, "nodes")
		f := newFleet(n, rapid.IntRange(1, 3).Draw(t, "domains"))
		f.runFor(time.Duration(rapid.IntRange(0, 20).Draw(t, "calm")) * 100 * ms)
		name := f.nodes[rapid.IntRange(0, n-1).Draw(t, "which")].Node
		f.silent[name] = true // the node stops renewing, but its connection stays open
		f.runFor(MaxRenewalAge + 100*ms)
		if f.plan.Poll[name] == 0 {
			t.Fatal("the node is not polled")
		}
		var w []string
		for i := range min(3, n-1) {
			w = append(w, fmt.Sprint("zone", i%2))
		}
		s := f.node(name)
		up := s.Connected
		f.cut(name, GuardSilent, w...)
		s.Connected, s.Member = up, "suspect"
		f.tick(800 * ms)
		if f.plan.Evacuate[name] == "" {
			t.Fatalf("the node is not evacuated: %+v", s)
		}
	})
}

func TestMissingNodesAreNotPolledWhileManyReconnect(t *testing.T) {
	f := newFleet(3*manyMissing, 1)
	f.restart()
	f.node("n300").Member = "dead"
	for i := range manyMissing {
		f.reconnect(fmt.Sprint("n", i+1))
		if plan := f.tick(100 * ms); len(plan.Poll) != 1 || plan.Poll["n300"] == 0 {
			t.Fatalf("%d nodes are polled, want only the one that gossip reports as dead", len(plan.Poll))
		}
	}
	if plan := f.runFor(reconnectGap); len(plan.Poll) != 2*manyMissing {
		t.Errorf("%d nodes are polled after the others have stopped coming, want all %d missing ones", len(plan.Poll), 2*manyMissing)
	}
}

func TestManyLateNodesGetLimitedExtraTimeUnlessGossipReportsThemDead(t *testing.T) {
	const nodes = 400
	const extra = overloadAge + nodes*reconnectWaitPerNode
	for name, c := range map[string]struct {
		late      int
		member    string
		connected bool // of the first late node
		want      time.Duration
	}{
		"a few":                 {manyMissing, "alive", true, MaxRenewalAge},
		"many":                  {manyMissing + 1, "alive", true, MaxRenewalAge + extra},
		"many, and dead":        {manyMissing + 1, "dead", true, MaxRenewalAge},
		"one loses its session": {manyMissing + 2, "alive", false, MaxRenewalAge + extra},
	} {
		var tracker Tracker
		in := Input{LeaseTTL: time.Minute, Nodes: make([]Signals, nodes)}
		for age := -5 * sec; ; age += 50 * ms {
			in.Now = time.Hour + age
			for i := range in.Nodes {
				in.Nodes[i] = Signals{Node: fmt.Sprint(i), Connected: true, LastSeen: in.Now, Member: "alive", Stored: spec.VerdictReady}
				if s := &in.Nodes[i]; i < c.late && age > 0 {
					s.LastSeen = time.Hour
					s.Member = c.member
					s.Connected = c.connected || i > 0 || age < MaxRenewalAge
				}
			}
			if status, ok := tracker.Decide(in).Status["0"]; ok && status.Verdict != spec.VerdictReady || age > time.Minute {
				if age != c.want+50*ms {
					t.Errorf("%s: the first node is not Ready after %v, want %v", name, age, c.want)
				}
				break
			}
		}
	}
}

func TestAScaleInDoesNotFreezeTheFailoverOfAnotherNode(t *testing.T) {
	for _, retiring := range []bool{true, false} {
		f := newFleet(20, 1)
		for i := 3; i < len(f.nodes); i++ {
			f.nodes[i].Retiring = retiring
			f.cut(f.nodes[i].Node, GuardSilent, "")
		}
		// No witness answers, so only the expiry of its lease shows the loss of this node.
		f.cut("n1", GuardSilent)
		for range 30 {
			f.tick(sec)
		}
		f.node("n1").LeaseExpired = true
		f.tick(sec)
		if moves := f.plan.Evacuate["n1"] != ""; moves != retiring {
			t.Errorf("retiring %v: pods move: %v, frozen: %q", retiring, moves, f.plan.Frozen)
		}
	}
}
