package fence

import (
	"sync"
	"time"
)

// This file adds several coordinators to the model. Each has its own machine and clock, and the
// store outlives all of them.
//
// Any coordinator may claim the leader key at any time. Its election and its term are separate
// processes with separate watches, like goroutines. So a term can continue, and see the writes of
// its successor, while the election that should end it is delayed.

const proofInterval = 500 * ms

// leaderKey is the store key that names the leader.
type leaderKey struct {
	owner    *coordinator
	revision int64 // 0 if the key does not exist
}

// electionFaults lists the faults of several coordinators. The values are chosen randomly for each
// simulation.
type electionFaults struct {
	usurp, cut, stall, ambush, lateClaim, slowStore, slowClaim, slowProof float64
	// wander is the probability that an agent tries another coordinator without a reason.
	wander float64
	// pauseCoordinators moves the hypervisor pauses from the nodes to the coordinators. The
	// protocol limits their sum.
	pauseCoordinators bool
}

// coordinator simulates the election in one coordinator process.
type coordinator struct {
	process
	w         *world
	index     int
	started   time.Duration
	key       leaderKey // the leader key as the watch shows it
	keyAt     int64     // the store revision that the watch has reached
	claiming  bool
	lateClaim func()       // applies a claim that is still on its way to the store
	term      *term        // the latest term, which may have ended
	batch     []*forwarded // the renewals that it has collected as a follower
}

// grows reports whether a history has several coordinators.
func grows(seed uint64) bool { return seed%7 == 0 || onlyTakeovers(seed) }

// onlyTakeovers reports whether a history has no faults but those of takeovers. An error in a
// takeover shows only if the pod and the other nodes stay healthy for a whole lease, which is rare
// among random faults.
func onlyTakeovers(seed uint64) bool { return seed%7 == 4 }

func (w *world) several() bool { return len(w.coordinators) > 0 }

// planGrowth chooses the faults of the election, and when the cluster grows. Most histories grow at
// once.
func (w *world) planGrowth(seed uint64) {
	ef := electionFaults{
		usurp: 0.02 + w.some(0.2), cut: w.some(0.2), stall: w.some(0.1), ambush: w.rng.Float64(), lateClaim: w.some(0.7),
		slowStore: w.some(0.3), slowClaim: w.some(1), slowProof: w.some(1), pauseCoordinators: w.rng.IntN(2) == 0,
	}
	if w.resumes {
		ef.wander = w.some(0.5)
	}
	if onlyTakeovers(seed) {
		w.f = modelFaults{pause: w.f.pause, lag: w.f.lag}
		ef.usurp = 0.08
		ef.ambush = 1
		ef.cut = 0
		ef.stall = 0
		ef.slowStore = 0
		for _, n := range w.nodes {
			n.rate = slowestRate // its pods run longest
		}
	}
	w.ef.pauseCoordinators = ef.pauseCoordinators
	var grow func()
	grow = func() {
		if w.lone == nil || w.lone.stopping {
			w.at(w.now+second, grow)
			return
		}
		w.ef = ef
		w.grow()
	}
	if w.rng.IntN(4) == 0 {
		w.at(w.between(0, w.end), grow)
	} else {
		w.at(0, grow)
	}
}

// grow adds two coordinators. The lone coordinator keeps its term, but needs proofs from the moment
// when another one can claim.
func (w *world) grow() {
	w.logf("the cluster grows")
	t := w.lone
	w.lone = nil
	w.coordinators = []*coordinator{w.newCoordinator(0, w.coord), w.newCoordinator(1, w.newMachine()), w.newCoordinator(2, w.newMachine())}
	w.db.rev++
	w.setLeader(leaderKey{w.coordinators[0], w.db.rev})
	w.coordinators[0].hold(t, w.db.rev, t.on.clock())
	w.hint()
}

func (w *world) newCoordinator(index int, m *machine) *coordinator {
	c := &coordinator{w: w, index: index, started: m.clock(), key: w.db.leader, keyAt: w.db.rev}
	c.on = m
	return c
}

// slow returns an extra delay for a request to the store or for its response. The delay is 0 except
// with probability p.
func (w *world) slow(p float64) time.Duration {
	if w.chance(p) {
		return w.between(Certainty/2, Certainty)
	}
	return 0
}

// setLeader changes the leader key at the store's current revision, and notifies each election.
func (w *world) setLeader(key leaderKey) {
	w.db.leader = key
	rev := w.db.rev
	for _, c := range w.coordinators {
		w.step(&c.process, w.watchDelay()+max(0, c.on.noStoreUntil-w.now), func() {
			if rev <= c.keyAt {
				return
			}
			c.key, c.keyAt = key, rev
			if t := c.term; t != nil && rev > t.revision && !t.owns(key) {
				t.end("the key changed")
			}
		})
	}
}

// hint stands for Raft's election. It tells a random coordinator to claim if the leader is out of
// order, and sometimes without a reason.
func (w *world) hint() {
	w.at(w.now+w.between(100*ms, 700*ms), w.hint)
	l := w.db.leader.owner
	works := l != nil && !l.dead && l.resumesAt() <= w.now && l.on.noStoreUntil <= w.now &&
		(l.claiming || l.leads() && l.term.revision == w.db.leader.revision)
	if !works || w.chance(w.ef.usurp) {
		c := w.coordinators[w.rng.IntN(modelCoordinators)]
		w.step(&c.process, 0, c.claim)
	}
}

func (c *coordinator) leads() bool { return c.term != nil && !c.term.dead }

// claim tries to write the leader key, and starts a term if the store confirms the write.
func (c *coordinator) claim() {
	if c.claiming || c.leads() {
		return
	}
	w := c.w
	seen := c.key.revision
	sent := c.on.clock()
	var view *snap
	cond := func(s *snap) bool { return s.leader.revision == seen || w.bug == bugLateClaim }
	apply := func(s *snap, rev int64) {
		w.logf("coordinator %d has the leader key at %d", c.index, rev)
		if old := s.leader.owner; old != nil && old != c && old.leads() && w.chance(w.ef.ambush) {
			old.ambush()
		}
		w.setLeader(leaderKey{c, rev})
		view = w.snapshot()
	}
	if w.chance(w.ef.lateClaim) { // the coordinator gives up long before the write arrives
		c.lateClaim = sync.OnceFunc(func() { w.write(cond, apply) })
		w.at(w.between(w.now, max(w.now, w.end)), c.lateClaim)
		return
	}
	c.claiming = true
	done := func(_ int64, err error) {
		if err != nil {
			c.claiming = false
			return
		}
		start := c.takeoverEnd(sent)
		w.step(&c.process, w.watchDelay(), func() { c.begin(view, sent, start) }) // wait until the view has the claim
	}
	w.at(w.now+w.slow(w.ef.slowClaim), func() { w.commit(&c.process, cond, apply, done) })
}

// takeoverEnd returns the time by which earlier leaders have stopped acknowledging renewals. The
// store has just confirmed a claim.
func (c *coordinator) takeoverEnd(sent time.Duration) time.Duration {
	switch c.w.bug {
	case bugNoTakeoverWait:
		return c.on.clock()
	case bugWaitFromRequest:
		return sent + TakeoverWait
	case bugProcessStart:
		return c.started + TakeoverWait
	default:
		return c.on.clock() + TakeoverWait
	}
}

// begin starts a term. The view is the store at the revision of the claim, which is the oldest view
// that a term may have.
func (c *coordinator) begin(view *snap, sent, start time.Duration) {
	w := c.w
	c.claiming = false
	t := w.startTerm(c.on, view, start)
	if w.bug == bugOldGrantors && c.term != nil {
		t.grantors = c.term.grantors
	}
	for i := range t.unloaded {
		t.unloaded[i] = w.resumes && w.chance(0.3)
	}
	c.hold(t, view.rev, sent)
	t.feed(w.snapshot())
}

// hold makes t the coordinator's term, and starts its proofs. No other coordinator had a later
// claim at the time "since".
func (c *coordinator) hold(t *term, revision int64, since time.Duration) {
	c.term, t.of, t.revision, t.certainUntil = t, c, revision, since+Certainty
	t.prove()
	t.expire()
}

// prove sends a linearizable read of the leader key, and schedules the next one.
func (t *term) prove() {
	if t.dead {
		return
	}
	w := t.w
	c := t.of
	sent := t.on.clock()
	w.step(&c.process, t.on.until(sent+proofInterval)-w.now, t.prove)
	w.at(w.now+w.between(ms/2, 4*ms), func() {
		key := w.db.leader
		if t.on.noStoreUntil > w.now {
			if w.bug != bugStaleProof {
				return
			}
			key = c.key
		}
		w.step(&c.process, w.between(ms/10, ms)+w.slow(w.ef.slowProof), func() {
			switch {
			case !t.owns(key):
				t.end("a proof failed")
			case w.bug == bugCertainFromReply:
				t.certainUntil = t.on.clock() + Certainty
			default:
				t.certainUntil = max(t.certainUntil, sent+Certainty)
			}
		})
	})
}

// expire ends the term when its certainty runs out. A term with an even revision gets time to
// become certain again.
func (t *term) expire() {
	end := t.certainUntil
	if t.revision%2 == 0 {
		end += 5 * second
	}
	if t.dead || t.on.clock() >= end {
		t.end("the certainty ran out")
		return
	}
	t.w.step(&t.of.process, t.on.until(end)-t.w.now, t.expire)
}

func (t *term) end(cause string) {
	if !t.dead {
		t.w.logf("%s ends: %s", t.id, cause)
		t.dead = true
	}
}

// owns reports whether the key belongs to this term.
func (t *term) owns(key leaderKey) bool {
	if t.w.bug == bugLateClaim { // an unconditional claim only ends a term, unless terms also compare owners in place of revisions
		return key.owner == t.of
	}
	return key.revision == t.revision
}

// certain reports whether the term may open sessions and acknowledge renewals.
func (t *term) certain() bool {
	return t.of == nil || t.on.clock() < t.certainUntil || t.w.bug == bugUncertain
}

// ambush injects the worst faults for the moment when c loses the leader key. Random faults meet
// that moment too rarely.
func (c *coordinator) ambush() {
	w := c.w
	until := min(w.end, w.now+w.between(w.ttl, 3*w.ttl))
	if w.rng.IntN(3) == 0 {
		w.logf("the election of coordinator %d hangs, and its term continues", c.index)
		c.pausedUntil = max(c.pausedUntil, until)
		if c.lateClaim != nil {
			w.at(w.between(w.now, max(w.now, until)), c.lateClaim)
		}
		return
	}
	n := w.nodes[w.db.node]
	w.logf("coordinator %d and node %d are cut off together", c.index, n.id)
	c.on.noStoreUntil = max(c.on.noStoreUntil, until)
	for i := range n.cutUntil {
		if i != c.index {
			n.cutUntil[i] = max(n.cutUntil[i], until)
		}
	}
	switch w.rng.IntN(4) {
	case 0:
		c.pausedUntil = max(c.pausedUntil, until)
	case 1:
		c.on.suspend(w.between(ms, w.ttl), w.bug != bugCertainInSuspend)
	}
}

// chaos injects random faults into one coordinator.
func (c *coordinator) chaos() {
	w := c.w
	if c.dead {
		return
	}
	if w.chance(w.ef.cut) {
		w.logf("coordinator %d is cut off from the store", c.index)
		c.on.noStoreUntil = max(c.on.noStoreUntil, w.now+w.hang())
	}
	if w.chance(w.ef.cut) {
		until := w.now + w.hang()
		for _, n := range w.nodes {
			if w.rng.IntN(3) > 0 {
				w.logf("coordinator %d is cut off from node %d", c.index, n.id)
				n.cutUntil[c.index] = max(n.cutUntil[c.index], until)
			}
		}
	}
	if w.chance(w.ef.stall) {
		w.logf("coordinator %d is stopped", c.index)
		c.on.hung = max(c.on.hung, w.now+w.hang())
	}
	if w.chance(w.ef.stall) {
		w.logf("coordinator %d is suspended", c.index)
		c.on.suspend(w.hang(), w.bug != bugCertainInSuspend)
	}
	if w.chance(w.f.pause) && w.ef.pauseCoordinators {
		c.on.pause()
	}
	if w.chance(w.f.restart) {
		c.exit(w.rng.IntN(2) == 0)
	}
	// A leader that finds no successor extends the leases. Followers then forward the longer TTL.
	if t := c.term; w.forwards && c.leads() && !t.stopping && w.chance(w.f.shutdown) {
		w.step(&t.process, 0, func() { t.extendAndExit(func() { c.exit(true) }) })
	}
}

// exit ends the process and starts another one later. A graceful stop deletes the leader key, and
// extends no lease.
func (c *coordinator) exit(graceful bool) {
	w := c.w
	w.logf("coordinator %d exits", c.index)
	if t := c.term; c.leads() {
		if graceful {
			t.commit(func(*snap) bool { return true }, func(*snap, int64) { w.setLeader(leaderKey{}) }, func(int64, error) {})
		}
		t.end("its process exited")
	}
	c.dead = true
	w.at(w.now+w.hang(), func() { w.coordinators[c.index] = w.newCoordinator(c.index, c.on) })
}
