package failover

import (
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/internal/model/spec"
)

// The lease TTL and the safety margin of the simulated nodes.
const lease, margin = 10 * sec, 2 * sec

// network simulates the network between the coordinator and the nodes, and computes the resulting
// Signals. The nodes can always reach each other.
type network struct {
	*fleet
	// random returns a duration between 0 and limit, in steps of 100 ms.
	random func(limit time.Duration) time.Duration
	paths  []path
	began  time.Duration // when the coordinator started
}

// path is the simulated link between the coordinator and one node.
type path struct {
	tcp, udp, guard bool // whether the link works for the session (tcp), for gossip (udp) and for the node's guard
	dead            bool // the node has failed permanently
	// breaks is the simulated time at which the coordinator notices the broken session.
	breaks time.Duration
	// back is the simulated time at which the agent reconnects.
	back   time.Duration
	missed time.Duration // when this node became silent while most other nodes were reachable
	// gossip is the simulated time of the next change to the node's gossip state.
	gossip time.Duration
	// tested is the simulated time at which the current guard poll completes.
	tested time.Duration
	// found is the result of the current guard poll.
	found GuardResult
}

const never = time.Duration(1<<63 - 1)

func newNetwork(nodes, local, domains int, random func(limit time.Duration) time.Duration) *network {
	w := &network{fleet: newFleet(nodes, domains), random: random, paths: make([]path, nodes)}
	for i := range w.paths {
		w.paths[i] = path{tcp: true, udp: true, guard: true, breaks: never, gossip: never, tested: never, missed: never}
		w.nodes[i].Local = i < local
	}
	return w
}

// set controls which kinds of traffic get through between the coordinator and node i.
func (w *network) set(i int, tcp, udp, guard bool) {
	p := &w.paths[i]
	switch {
	case w.nodes[i].Local || p.dead:
		return
	case p.tcp && !tcp:
		p.breaks, p.back = w.now+w.random(25*sec), never
	case !p.tcp && tcp:
		p.back = w.now + w.random(7*sec) // agents try again within 5 s, and connect within 2 s
	}
	p.tcp = tcp
	p.udp = udp
	p.guard = guard
}

// kill simulates a power failure of a node.
func (w *network) kill(i int) {
	w.set(i, false, false, false)
	w.paths[i].dead = true
}

// run advances the simulation by d.
func (w *network) run(d time.Duration) {
	for end := w.now + d; w.now < end; {
		w.step(100 * ms)
	}
}

// step advances the network by d and then calls Decide once.
func (w *network) step(d time.Duration) {
	now := w.now + d
	heard := 0
	silent := 0
	for i := range w.paths {
		switch s := &w.nodes[i]; {
		case s.Local:
		case s.OnTime(w.now):
			heard++
		default:
			silent++
		}
	}
	for i := range w.paths {
		p, s := &w.paths[i], &w.nodes[i]
		switch {
		case p.dead || heard < silent || p.tcp && now >= p.back:
			p.missed = never
		case p.missed == never:
			p.missed = now
		case now-p.missed > lease-sec: // end the outage before the lease expires, or the node would really be Lost
			p.tcp = true
			p.udp = true
			p.guard = true
			p.back = now
			p.missed = never
		}
		switch {
		case p.tcp && now >= p.back:
			s.Connected, p.breaks = true, never
			if now%sec < 100*ms || s.LastSeen+sec < now {
				s.LastSeen = now
			}
		case now >= p.breaks:
			s.Connected = false
		}
		w.silent[s.Node] = true // keep fleet.tick from overwriting LastSeen
		s.LeaseExpired = now-max(s.LastSeen, w.began) >= lease+margin
		w.updateGossip(i, now)
		w.pollNode(i, now)
	}
	w.loopLag = max(0, d-100*ms)
	w.tick(d)
}

// updateGossip simulates gossip. A member is alive if the coordinator can reach it directly or
// through another member.
func (w *network) updateGossip(i int, now time.Duration) {
	p, s := &w.paths[i], &w.nodes[i]
	alive := p.udp || !p.dead && slices.ContainsFunc(w.paths, func(o path) bool { return o.udp && !o.dead })
	if w.nodes[i].Local {
		alive = true
	} else if !p.udp && !p.dead { // try an indirect path through a member on another machine
		alive = false
		for j := range w.paths {
			alive = alive || w.paths[j].udp && !w.nodes[j].Local
		}
	}
	switch responded := s.Member == "alive"; {
	case responded == alive:
		p.gossip = never
	case p.gossip == never && alive:
		p.gossip = now + w.random(30*sec)
	case p.gossip == never:
		p.gossip = now + 2*sec + w.random(10*sec)
	case now >= p.gossip:
		s.Member, p.gossip = map[bool]string{true: "alive", false: "dead"}[alive], never
	}
}

// pollNode simulates how the leader polls a node through its guard and through witnesses.
func (w *network) pollNode(i int, now time.Duration) {
	p, s := &w.paths[i], &w.nodes[i]
	if w.plan.Poll[s.Node] == 0 {
		s.Guard = GuardUnknown
		s.Witnesses = nil
		s.Responded = -1
		p.tested = never
		return
	}
	s.Witnesses = slices.DeleteFunc(s.Witnesses, func(w Witness) bool { return w.Expired(now) })
	if p.tested == never {
		p.tested, p.found = now+w.random(1500*ms), GuardSilent
		if p.guard {
			p.found = GuardAgentRuns
		}
		return
	}
	if now < p.tested {
		return
	}
	s.Guard = p.found
	s.Responded = 0
	p.tested = never
	for j := range w.nodes {
		if o := &w.nodes[j]; j != i && s.Responded < 3 && o.Member == "alive" && (!o.Local || s.Local) && w.paths[j].udp && !w.paths[j].dead {
			s.Responded++
			s.Witnesses = slices.DeleteFunc(s.Witnesses, func(w Witness) bool { return w.Member == o.Node })
			answer := Witness{Member: o.Node, Domain: o.Domain, Guard: GuardAgentRuns, AgentAnswered: true, At: now}
			if p.dead {
				answer.Guard, answer.AgentAnswered = GuardSilent, false
			}
			s.Witnesses = append(s.Witnesses, answer)
		}
	}
}

// outage simulates a random outage. It suspends or restarts the coordinator, or cuts it off from
// some nodes for a while. It calls check after each step.
func (w *network) outage(t *rapid.T, check func()) {
	tcp, udp, guard := false, false, false
	switch rapid.SampledFrom([]string{"all", "all", "gossip", "tcp", "sessions", "suspended", "restarted"}).Draw(t, "kind of outage") {
	case "gossip":
		tcp, guard = true, true
	case "tcp":
		udp = true
	case "sessions":
		udp, guard = true, true
	case "suspended":
		w.step(time.Duration(rapid.IntRange(1, 600).Draw(t, "suspended")) * 100 * ms)
		check()
		return
	case "restarted":
		w.restart()
		w.began = w.now
		for i := range w.paths {
			w.paths[i].breaks, w.paths[i].tested = never, never
			w.paths[i].back = max(w.paths[i].back, w.now+w.random(7*sec))
		}
		check()
		return
	}
	some := rapid.Bool().Draw(t, "only some")
	restore := make([]func(), len(w.paths))
	for i := range w.paths {
		restore[i] = func() { w.set(i, true, true, true) }
		if !some || w.random(100*ms) > 0 {
			restore[i] = func() { w.set(i, tcp, udp, guard) }
		}
		restore[i]()
	}
	// At random times, a node also loses all connectivity for up to 5 s. blips has the end time for
	// each such node, and 0 for the others.
	blips := make([]time.Duration, len(w.paths))
	for range rapid.IntRange(1, 600).Draw(t, "length") {
		if i := int(w.random(100*sec) / (100 * ms)); i < len(blips) && blips[i] == 0 {
			w.set(i, false, false, false)
			blips[i] = w.now + w.random(5*sec)
		}
		for i, end := range blips {
			if end > 0 && w.now >= end {
				blips[i] = 0
				restore[i]()
			}
		}
		w.step(100 * ms)
		check()
	}
	after := make([]time.Duration, len(w.paths))
	for i := range after {
		after[i] = w.now + w.random(5*sec)
	}
	for end := w.now + 5*sec; w.now <= end; check() {
		for i, at := range after {
			if w.now >= at {
				w.set(i, true, true, true)
			}
		}
		w.step(100 * ms)
	}
}

// Failures of the coordinator's own network must never evacuate a healthy node or mark it as
// flapping.
func TestNoOutageOfTheCoordinatorsNetworkMovesAPod(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		n := rapid.IntRange(1, 12).Draw(t, "nodes")
		r := rand.New(rand.NewPCG(rapid.Uint64().Draw(t, "seed"), 0))
		w := newNetwork(n, rapid.IntRange(0, 1).Draw(t, "local"), rapid.IntRange(1, 3).Draw(t, "domains"),
			func(limit time.Duration) time.Duration {
				return time.Duration(r.IntN(int(limit/(100*ms)+1))) * 100 * ms
			})
		check := func() {
			if len(w.plan.Evacuate)+len(w.plan.Flapping) > 0 {
				t.Fatalf("at %v evacuate %v, flapping %v: %+v", w.now, w.plan.Evacuate, w.plan.Flapping, w.nodes)
			}
			for i := range w.nodes {
				if s := &w.nodes[i]; s.Stored == spec.VerdictLost {
					t.Fatalf("at %v: node is Lost: %+v", w.now, s)
				}
			}
		}
		for range rapid.IntRange(1, 4).Draw(t, "outages") {
			w.outage(t, check)
			for range rapid.IntRange(0, 300).Draw(t, "calm") {
				w.step(100 * ms)
				check()
			}
		}
		w.run(10 * sec)
		for i := range w.nodes {
			if s := &w.nodes[i]; s.Stored != spec.VerdictReady || s.StoredNotReady || w.plan.Frozen != "" {
				t.Fatalf("after the outage %s is %s, frozen %q", s.Node, s.Stored, w.plan.Frozen)
			}
		}
	})
}

// A coordinator that may be isolated does not declare a node lost just because it is silent. It
// needs evidence from the node's machine, such as a refused connection, or from a witness on
// another machine.
func TestIsolatedCoordinatorMovesNothing(t *testing.T) {
	for _, c := range []struct {
		name  string
		nodes int
		local int                                 // the number of nodes on the coordinator's machine (n1, n2, ...)
		setup map[string]func(f *fleet, n string) // how each missing node fails
		leave int
		why   string // expected reason for the freeze
	}{
		{name: "two machines, the other one is silent", nodes: 2, local: 1, setup: failNodes(silent, "n2"), why: "reaches 0 of 1 other machines"},
		{name: "two machines, the other one has power and no muster", nodes: 2, local: 1, setup: failNodes(refused, "n2"), leave: 1},
		{name: "two machines, nothing is left on the other one", nodes: 2, local: 1, setup: failNodes(empty, "n2"), leave: 1},
		{
			name: "four machines, the others are silent", nodes: 4, local: 1,
			setup: failNodes(silent, "n2", "n3", "n4"), why: "reaches 0 of 3 other machines",
		},
		{
			name: "four machines, and one other answers", nodes: 4, local: 1,
			setup: failNodes(silent, "n3", "n4"), why: "reaches 1 of 3 other machines",
		},
		{name: "four machines, and the one that answers confirms it", nodes: 4, local: 1, setup: failNodes(confirmed, "n3", "n4"), leave: 2},
		{name: "three machines, the third confirms it", nodes: 3, local: 1, setup: failNodes(confirmed, "n2"), leave: 1},
		{
			name: "no agent on the coordinator's machine", nodes: 3, setup: failNodes(silent, "n1", "n2", "n3"),
			why: "reaches 0 of 3 other machines",
		},
		{
			name: "agents run, and their sessions do not get through", nodes: 2,
			setup: failNodes(agentCutOff, "n1", "n2"), why: "reaches 0 of 2 other machines",
		},
		{name: "all on one machine", nodes: 3, local: 3, setup: failNodes(silent, "n2", "n3"), leave: 2},
	} {
		t.Run(c.name, func(t *testing.T) {
			f := newFleet(c.nodes, 1)
			for i := range c.local {
				f.nodes[i].Local = true
			}
			for name, sign := range c.setup {
				sign(f, name)
			}
			p := f.runFor(time.Minute)
			if len(p.Evacuate) != c.leave || !strings.Contains(p.Frozen, c.why) || (p.Frozen == "") != (c.why == "") {
				t.Errorf("evacuate %v, frozen %q; want %d and %q", p.Evacuate, p.Frozen, c.leave, c.why)
			}
			if c.why == "" {
				return
			}
			if !f.Resume(f.now) {
				t.Fatal("there is nothing to resume")
			}
			p = f.runFor(2 * time.Minute)
			if len(p.Evacuate) != len(c.setup) || p.Frozen != "" {
				t.Errorf("after Resume evacuate %v, frozen %q", p.Evacuate, p.Frozen)
			}
		})
	}
}

func failNodes(sign func(f *fleet, n string), nodes ...string) map[string]func(f *fleet, n string) {
	all := map[string]func(f *fleet, n string){}
	for _, n := range nodes {
		all[n] = sign
	}
	return all
}

func silent(f *fleet, n string) {
	f.cut(n, GuardSilent)
	f.node(n).LeaseExpired = true
}
func refused(f *fleet, n string) { f.cut(n, GuardRefused) }
func empty(f *fleet, n string)   { f.cut(n, GuardNothingLeft) }
func agentCutOff(f *fleet, n string) {
	f.cut(n, GuardAgentRuns)
	f.node(n).LeaseExpired = true
}
func confirmed(f *fleet, n string) { f.cut(n, GuardSilent, "") }

func TestADeadNodeIsFoundAsFastAfterAnOutageAsBefore(t *testing.T) {
	all := func(w *network, works bool) {
		for i := range w.paths {
			w.set(i, works, works, works)
		}
	}
	for _, c := range []struct {
		name   string
		before func(w *network)
		within time.Duration // the time allowed until the dead node's failover starts, counted from the return of before()
	}{
		{"no outage", func(*network) {}, 2500 * ms},
		{"node dies after a 30 s outage", func(w *network) {
			all(w, false)
			w.run(30 * sec)
			all(w, true)
			w.run(4 * sec)
		}, 2500 * ms},
		{"node dies after three outages", func(w *network) {
			for range 3 {
				all(w, false)
				w.run(8 * sec)
				all(w, true)
				w.run(4 * sec)
			}
		}, 2500 * ms},
		{
			"node dies during an outage", func(w *network) {
				all(w, false)
				w.run(10 * sec)
				w.kill(4)
				w.run(20 * sec)
				all(w, true)
			},
			reconnectWait,
		},
		{"node dies when the outage starts", func(w *network) {
			w.kill(4)
			all(w, false)
			w.run(20 * sec)
			all(w, true)
		}, reconnectWait},
	} {
		for _, local := range []int{0, 1} {
			w := newNetwork(6, local, 1, func(limit time.Duration) time.Duration { return limit / 10 / (100 * ms) * 100 * ms })
			c.before(w)
			w.kill(4)
			begun := w.now
			for w.plan.Evacuate["n5"] == "" && w.now-begun < time.Minute {
				w.step(100 * ms)
			}
			if took := w.now - begun; took > c.within || len(w.plan.Evacuate) != 1 {
				t.Errorf("%s: found after %v, want %v; evacuate %v", c.name, took, c.within, w.plan.Evacuate)
			}
		}
	}
}

// A node can look lost because of the outage itself, for example when it shares a machine with a
// coordinator whose address has changed.
func TestANodeThatWasLostDuringAnOutageGetsTimeToReconnect(t *testing.T) {
	for _, returns := range []bool{true, false} {
		f := newFleet(3, 1)
		agentCutOff(f, "n2")
		agentCutOff(f, "n3")
		f.runFor(NotReadyAfter + sec)
		refused(f, "n1")
		if p := f.runFor(30 * sec); p.Frozen == "" || f.node("n1").Stored != spec.VerdictLost {
			t.Fatalf("frozen %q, n1 is %s", p.Frozen, f.node("n1").Stored)
		}
		f.reconnect("n2")
		f.reconnect("n3")
		if p := f.runFor(reconnectWait - sec); p.Frozen != "" || len(p.Evacuate) != 0 {
			t.Fatalf("frozen %q, evacuate %v while n1 may still reconnect", p.Frozen, p.Evacuate)
		}
		if returns {
			f.reconnect("n1")
		}
		if p := f.runFor(2 * sec); (p.Evacuate["n1"] == "") != returns {
			t.Errorf("n1 returns: %v, evacuate %v", returns, p.Evacuate)
		}
	}
}
