package failover

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// busyFleet simulates a coordinator that may lack the CPU time to serve its agents. Nothing
// gossips.
type busyFleet struct {
	*fleet
	t    *testing.T
	seed uint64
	rand *rand.Rand
	// dead is the number of nodes, from the first one on, that have lost power.
	dead int
	// witnesses is true if other nodes answer the leader's questions.
	witnesses bool
	termStart time.Duration
}

// forBusyFleets calls test for fleets of random sizes.
func forBusyFleets(t *testing.T, test func(f *busyFleet)) {
	for seed := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, 0))
		nodes := 3 + r.IntN([]int{5, 30, 120, 500}[seed%4])
		f := &busyFleet{fleet: newFleet(nodes, 3), t: t, seed: seed, rand: r, witnesses: r.IntN(2) == 0}
		local := !f.witnesses && r.IntN(2) == 0 // no freeze protects such nodes
		for i := range f.nodes {
			s := &f.nodes[i]
			s.Member, s.Local = "", local
			f.silent[s.Node] = true
		}
		test(f)
	}
}

func (f *busyFleet) upTo(limit time.Duration) time.Duration {
	return time.Duration(f.rand.Int64N(int64(limit)))
}

// step lets d pass, of which the coordinator is late for lag. serve updates each healthy node. None
// of them may become Lost.
func (f *busyFleet) step(d, lag time.Duration, serve func(s *Signals)) {
	f.now += d
	for i := range f.nodes {
		s := &f.nodes[i]
		healthy := i >= f.dead
		if healthy {
			serve(s)
		}
		s.LeaseExpired = f.now-max(s.LastSeen, f.termStart) >= lease+margin
		s.Guard, s.Witnesses, s.Responded = GuardUnknown, nil, -1
		if f.plan.Poll[s.Node] == 0 {
			continue
		}
		s.Guard, s.Responded = GuardSilent, 0
		if healthy && (lag == 0 || f.rand.IntN(2) == 0) {
			s.Guard = GuardAgentRuns
		}
		if f.witnesses {
			s.Witnesses, s.Responded = []Witness{{Guard: GuardSilent, AgentAnswered: healthy}}, 1
		}
	}
	f.loopLag = lag
	for name, status := range f.tick(0).Status {
		if status.Verdict == spec.VerdictLost && !f.isDead(name) {
			f.t.Fatalf("seed %d: healthy node %s of %d is Lost: %s", f.seed, name, len(f.nodes), status.Cause)
		}
	}
}

func (f *busyFleet) isDead(name string) bool {
	for i := range f.dead {
		if f.nodes[i].Node == name {
			return true
		}
	}
	return false
}

func (f *busyFleet) renew(s *Signals) { s.Connected, s.LastSeen = true, f.now }

func (f *busyFleet) takeOver() {
	f.restart()
	f.termStart = f.now
}

// starve lets the coordinator run for less than half of the time. It reads only some renewals,
// sessions break, and terms end.
func (f *busyFleet) starve(d time.Duration) {
	stall := 400*ms + f.upTo([]time.Duration{sec, 20 * sec}[f.rand.IntN(2)])
	served, broken := f.rand.Float64(), f.rand.Float64()/20
	for end := f.now + d; f.now < end; {
		if f.rand.IntN(100) == 0 {
			f.takeOver()
		}
		f.step(stall+f.upTo(stall), stall, func(s *Signals) {
			s.Connected = s.Connected && f.rand.Float64() > broken
			if s.Connected && f.rand.Float64() < served {
				f.renew(s)
			}
		})
	}
}

// reopen replaces the broken sessions, ten per second.
func (f *busyFleet) reopen() {
	for room := 0; room == 0; {
		room = 3
		f.step(300*ms, 0, func(s *Signals) {
			if !s.Connected && room > 0 {
				room--
				s.Connected = true
			}
			if s.Connected {
				f.renew(s)
			}
		})
	}
}

// awaitFailover kills up to a quarter of the nodes, and calls step until all of them are evacuated.
func (f *busyFleet) awaitFailover(limit time.Duration, step func()) {
	f.dead = max(1, len(f.nodes)/(4+f.rand.IntN(2)*50))
	for end := f.now + limit; len(f.plan.Evacuate) < f.dead; step() {
		if f.now > end {
			f.t.Fatalf("seed %d: %d of %d dead nodes are evacuated after %v", f.seed, len(f.plan.Evacuate), f.dead, limit)
		}
	}
}

func TestStarvedCoordinatorLosesOnlyDeadNodes(t *testing.T) {
	forBusyFleets(t, func(f *busyFleet) {
		for range 2 {
			f.starve(f.upTo(3 * time.Minute))
			f.reopen()
		}
		f.awaitFailover(20*sec, func() { f.step(500*ms, 0, f.renew) })
	})
}

func TestDeadNodesFailOverUnderLastingModerateLoad(t *testing.T) {
	forBusyFleets(t, func(f *busyFleet) {
		f.awaitFailover(20*sec, func() { f.step(sec, f.upTo(500*ms), f.renew) })
	})
}

func TestWitnessesConvinceAStarvedCoordinator(t *testing.T) {
	forBusyFleets(t, func(f *busyFleet) {
		if f.witnesses {
			f.awaitFailover(5*sec, func() { f.step(500*ms, 500*ms, f.renew) })
		}
	})
}

// The agent cannot renew for a while, and then it stops. The coordinator is starved all the time.
func TestStarvedCoordinatorCountsTheAgentGraceFromTheGuardsFirstReport(t *testing.T) {
	f := newFleet(5, 3)
	f.loopLag = 400 * ms
	f.silent["n1"] = true
	runFor := func(d time.Duration) {
		for end := f.now + d; f.now < end; {
			f.tick(500 * ms)
		}
	}
	runFor(3 * grace)
	f.node("n1").Connected, f.node("n1").Guard = false, GuardAgentDown
	runFor(grace - sec)
	if len(f.plan.Evacuate) > 0 {
		t.Errorf("within the grace: %v", f.plan.Evacuate)
	}
	runFor(2 * sec)
	if f.plan.Evacuate["n1"] == "" {
		t.Errorf("after the grace: %s, and its pods stay", f.node("n1").Stored)
	}
}

// Each agent resumes its session within 5 s of a takeover. Later, it stops renewing for up to 8 s
// during its full sync.
func TestNodesStayReadyUntilAllHaveSynced(t *testing.T) {
	forBusyFleets(t, func(f *busyFleet) {
		type schedule struct{ resume, sync, synced time.Duration }
		schedules := map[*Signals]schedule{}
		for i := range f.nodes {
			sync := f.now + 6*sec + f.upTo(40*sec)
			schedules[&f.nodes[i]] = schedule{f.now + f.upTo(5*sec), sync, sync + f.upTo(8*sec)}
		}
		f.takeOver()
		for f.now < f.termStart+time.Minute {
			f.step(500*ms, 0, func(s *Signals) {
				at := schedules[s]
				s.Connected, s.Resumed = false, f.now >= at.resume && f.now < at.synced
				if s.Resumed && f.now < at.sync || f.now >= at.synced {
					f.renew(s)
				}
			})
			if len(f.plan.Status) > 0 {
				t.Fatalf("seed %d: %v after the takeover: %v", f.seed, f.now-f.termStart, f.plan.Status)
			}
		}
	})
}
