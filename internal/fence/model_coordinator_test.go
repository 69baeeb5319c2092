package fence

import (
	"cmp"
	"errors"
	"strconv"
	"time"
)

var (
	errUnknown  = errors.New("outcome unknown")
	errConflict = errors.New("conflict")
)

// assigned is the assignment that the coordinator sends to a node.
type assigned struct {
	epoch int64
	stop  bool
}

// conn is the coordinator's state for one session.
type conn struct {
	n       *modelNode
	session int64
	opened  int64
	full    bool // the complete list of assignments has been sent
	asking  bool // the agent has not yet listed its pods after a restore
	sent    assigned
	stream  []func() // messages in flight

	// The remaining fields decide about forwarded renewals.
	incarnation Incarnation
	highest     uint64        // the highest number of a renewal
	directAt    time.Duration // when the last direct renewal arrived
}

// term simulates one term of leadership, in which a coordinator acts as the leader and grants all
// leases. A lone coordinator has one term per process.
type term struct {
	process     // dead once the term has ended
	w           *world
	id          string
	number      int
	revisions   Revisions
	view        *snap
	feedAt      time.Duration
	grantors    [modelNodes]*Grantor
	sealers     [modelNodes]*Sealer
	conns       [modelNodes]*conn
	wronglyLost [modelNodes]bool // the node is wrongly considered Lost
	lostAt      [modelNodes]time.Duration
	began       time.Duration
	stopping    bool
	early       bool             // injected bug: grant a longer lease (ShutdownTTL) before storing it
	unloaded    [modelNodes]bool // see loadLate
	recovery
	partitions

	// The remaining fields are zero for a lone coordinator.
	of                *coordinator
	revision          int64 // the revision of the leader key
	certainUntil      time.Duration
	resumedByFollower [modelNodes]bool
}

// startLone starts the lone coordinator. It needs no claim and no wait, because its predecessor is
// dead.
func (w *world) startLone(after time.Duration) {
	w.lone = nil
	w.at(w.now+after, func() { w.lone = w.startTerm(w.coord, w.snapshot(), w.coord.clock()) })
}

// startTerm starts a term on machine m. The leases of earlier terms count from start.
func (w *world) startTerm(m *machine, view *snap, start time.Duration) *term {
	w.terms++
	t := &term{w: w, id: "term " + strconv.Itoa(w.terms), number: w.terms, view: view, began: m.clock()}
	t.on = m
	t.recoveryEnd = start + w.longestTTL() + Margin(w.longestTTL())
	t.revisions = Revisions{Generation: view.generation, RecoveryTermStart: view.recovery, Claim: view.rev + 1}
	if view.recovering {
		t.revisions.RecoveryTermStart = view.rev
	}
	if len(w.ttls) > 1 && w.chance(0.5) {
		w.ttl = w.ttls[w.rng.IntN(len(w.ttls))]
	}
	w.logf("%s starts with TTL %v", t.id, w.ttl)
	for i := range t.grantors {
		t.grantors[i] = NewGrantor(t.id, w.ttl, view.leases[i], view.leaseAt[i], start, t.began)
	}
	t.newSealers()
	w.step(&t.process, ms, t.onWatch)
	w.step(&t.process, 2*ms, t.lead)
	return t
}

func (t *term) newSealers() {
	for i := range t.sealers {
		t.sealers[i] = &Sealer{}
	}
}

// commit adds the term's condition to a transaction.
func (t *term) commit(cond func(*snap) bool, apply func(s *snap, rev int64), done func(rev int64, err error)) {
	t.w.commit(&t.process, func(s *snap) bool {
		if t.of == nil { // the store runs inside the lone coordinator's process, and dies with it
			return !t.dead && cond(s)
		}
		return (t.owns(s.leader) || t.w.bug == bugNoTermCondition) && cond(s)
	}, apply, done)
}

// feed sends a state of the store to the term's watch.
func (t *term) feed(s *snap) {
	if t == nil || t.dead {
		return
	}
	t.feedAt = max(t.feedAt, t.w.now+t.w.watchDelay(), t.on.noStoreUntil) // keep watch events in order
	t.w.step(&t.process, t.feedAt-t.w.now, func() {
		if s.rev > t.view.rev {
			t.view = s
			t.onWatch()
		}
	})
}

// latency returns a random delay for a message to node n. The message waits while the node is cut
// off from this coordinator.
func (t *term) latency(n *modelNode) time.Duration {
	if t.of == nil {
		return t.w.latency()
	}
	return t.w.latency() + max(0, n.cutUntil[t.of.index]-t.w.now)
}

// onWatch handles an update of the coordinator's view of the store.
func (t *term) onWatch() {
	for i := range t.grantors {
		t.w.observe(t.grantors[i], t.on.clock(), t.view.leases[i], t.view.leaseAt[i])
		t.completeSeal(i)
		t.push(i)
	}
}

// completeSeal changes the stored state of node i's lease from Sealing to Sealed.
func (t *term) completeSeal(i int) {
	t.w.breakExpiry(t.grantors[i])
	rec, ok := t.w.seal(t.grantors[i], t.on.clock())
	if !ok {
		return
	}
	t.unloaded[i] = false
	t.w.note(sealedAfterResume, adopted(t.grantors[i]))
	_, revision := t.grantors[i].Record()
	t.writeLease(i, rec, revision, func(rev int64, err error) {
		switch {
		case err == nil:
			t.grantors[i].Written(t.on.clock(), rec, rev)
		case errors.Is(err, errUnknown):
			t.w.step(&t.process, 100*ms, func() { t.completeSeal(i) })
		}
	})
}

func (t *term) writeLease(i int, rec Record, revision int64, done func(int64, error)) {
	t.commit(
		func(s *snap) bool { return s.leaseAt[i] == revision },
		func(s *snap, rev int64) { s.leases[i], s.leaseAt[i] = rec, rev },
		func(rev int64, err error) {
			if errors.Is(err, errUnknown) && t.w.db.leases[i] == rec && t.w.db.leaseAt[i] > revision {
				rev, err = t.w.db.leaseAt[i], nil // a second read shows that the write succeeded
			}
			done(rev, err)
		})
}

// hello handles a node's request to open a session.
func (t *term) hello(n *modelNode, h Hello) {
	if t.stopping || t.w.now < n.syncFrom {
		return
	}
	t.unloaded[n.id] = false
	t.open(n, h, t.on.clock())
}

func (t *term) open(n *modelNode, h Hello, receivedAt time.Duration) {
	if !t.certain() || t.on.noStoreUntil > t.w.now {
		t.close(n, h.Session)
		return
	}
	stored, storedAt := t.w.db.leases[n.id], t.w.db.leaseAt[n.id]
	t.w.step(&t.process, t.w.between(ms/10, ms), func() {
		o := t.grantors[n.id]
		t.w.observe(o, t.on.clock(), stored, storedAt)
		t.w.note(rebootAfterResume, adopted(o) && o.rec.EndedBy(h.Incarnation))
		t.w.note(copyAfterResume, adopted(o) && o.rec.UsesOtherDataDir(h.Incarnation))
		rec, err := o.Admit(t.on.clock(), h)
		if err != nil {
			t.w.logf("node %d session %d: %v", n.id, h.Session, err)
			t.close(n, h.Session)
			return
		}
		_, revision := o.Record()
		before := t.view
		t.writeLease(n.id, rec, revision, func(rev int64, err error) {
			switch {
			case errors.Is(err, errConflict):
				t.open(n, h, receivedAt)
			case err != nil || !o.Opened(receivedAt, rec, rev):
				t.close(n, h.Session)
			default:
				t.w.logf("node %d session %d opened by %s at %d, ttl %v", n.id, h.Session, t.id, rev, rec.TTL)
				c := &conn{n: n, session: h.Session, opened: rev, incarnation: h.Incarnation}
				t.conns[n.id] = c
				if t.w.bug == bugOldSet {
					t.sendAssignment(n.id, c, true, before)
				}
				if t.view.recovering {
					t.askLocalPods(c)
				}
				t.push(n.id)
			}
		})
	})
}

// push sends assignments to node i. The first message has the complete list, and later messages
// have changes. It sends nothing until t.view has reached the revision at which the node's session
// was opened.
func (t *term) push(i int) {
	c := t.conns[i]
	if c == nil || c.asking || t.view.rev < c.opened {
		return
	}
	if !c.full || c.sent != t.assigned(i, t.view) {
		t.sendAssignment(i, c, !c.full, t.view)
	}
}

func (t *term) assigned(i int, s *snap) assigned {
	if s.epoch == 0 || s.node != i || s.stopped == s.epoch || t.unconfirmed(s) {
		return assigned{}
	}
	return assigned{s.epoch, s.stop == s.epoch}
}

func (t *term) sendAssignment(i int, c *conn, full bool, s *snap) {
	n := c.n
	c.full, c.sent = true, t.assigned(i, s)
	a, session := c.sent, c.session
	if t.w.chance(t.w.f.loss) { // a lost message breaks the stream
		t.w.at(t.w.now+t.w.latency(), func() { n.agent.closeSession(session) })
		return
	}
	agent := n.agent
	c.stream = append(c.stream, func() { agent.assign(session, s.generation, full, a) })
	t.w.step(&agent.process, t.latency(n), func() { // deliver messages in order, regardless of their latency
		next := c.stream[0]
		c.stream = c.stream[1:]
		next()
	})
}

func (t *term) close(n *modelNode, session int64) {
	agent := n.agent
	t.w.step(&agent.process, t.latency(n), func() { agent.closeSession(session) })
}

func (t *term) renew(n *modelNode, session int64, number uint64, longest time.Duration) {
	c, o := t.conns[n.id], t.grantors[n.id]
	if c == nil || c.n != n || c.session != session || !t.certain() {
		t.close(n, session)
		return
	}
	c.highest = max(c.highest, number)
	c.directAt = t.on.clock()
	ttl, err := o.Renew(t.on.clock(), session)
	if err != nil {
		t.close(n, session)
		return
	}
	if t.early {
		ttl = ShutdownTTL
	}
	agent := n.agent
	t.sendAck(agent, func() { agent.ack(t, session, number, ttl) })
	t.lowerTTL(n.id, longest)
}

func (t *term) sendAck(a *agent, deliver func()) {
	switch n := a.n; {
	case n.holdAcks:
		n.heldAcks = append(n.heldAcks, deliver)
	case !t.w.chance(t.w.f.loss):
		t.w.step(&a.process, t.latency(n), deliver)
	}
}

// update writes the lease of node i, and tells its Grantor.
func (t *term) update(i int, rec Record) {
	g := t.grantors[i]
	_, revision := g.Record()
	t.writeLease(i, rec, revision, func(rev int64, err error) {
		if err == nil {
			g.Written(t.on.clock(), rec, rev)
		}
	})
}

func (t *term) lowerTTL(i int, longest time.Duration) {
	g := t.grantors[i]
	g.own = g.own || t.w.bug == bugLowerInherited
	if t.w.bug == bugLowerExtending {
		g.extending = g.extended
	}
	if rec, ok := g.LowerTTL(longest); ok {
		t.w.note(lowered, true)
		t.update(i, rec)
	}
}

func (t *term) extend(i int) {
	if rec, ok := t.grantors[i].Extend(); ok {
		t.w.note(extendedAfterResume, adopted(t.grantors[i]))
		t.update(i, rec)
	}
}

func (t *term) cancelExtension(i int) {
	g := t.grantors[i]
	g.own = g.own || t.w.bug == bugCancelInherited
	if rec, ok := t.w.cancelExtension(g); ok {
		_, revision := g.Record()
		t.writeLease(i, rec, revision, func(int64, error) {})
	}
}

// status handles a node's report that the pod instance with the given epoch has stopped.
func (t *term) status(n *modelNode, session, epoch int64) {
	revision, ok := t.grantors[n.id].Revision(session)
	if !ok {
		return
	}
	t.commit(
		func(s *snap) bool {
			if t.w.bug == bugEpochUnchecked {
				return s.epoch != 0
			}
			return s.epoch == epoch && s.node == n.id && s.leaseAt[n.id] == revision
		},
		func(s *snap, _ int64) { s.stopped = s.epoch },
		func(_ int64, err error) {
			if err == nil {
				agent := n.agent
				t.w.step(&agent.process, t.latency(n), func() { agent.committed(session, epoch) })
			}
		})
}

// lead runs one iteration of the leader loop.
func (t *term) lead() {
	w := t.w
	next := w.between(20*ms, 500*ms)
	if left, ok := t.sealers[t.view.node].Remaining(t.on.clock()); ok {
		next = min(next, t.on.until(t.on.clock()+left)-w.now)
	}
	w.step(&t.process, next, t.lead)
	if w.chance(w.f.term * 0.1) {
		t.newSealers()
	}
	now := t.on.clock()
	lost := [modelNodes]bool{}
	for i := range t.sealers {
		t.sealers[i].Observe(now, t.view.leases[i], t.view.leaseAt[i])
		if w.chance(w.f.wrong * 0.1) {
			t.wronglyLost[i] = !t.wronglyLost[i]
		}
		at := cmp.Or(t.grantors[i].received, t.began)
		lost[i] = now-at > 2500*ms && !t.excused(i) || t.wronglyLost[i] && !w.calm
		if !lost[i] {
			t.lostAt[i] = 0
		} else if t.lostAt[i] == 0 {
			t.lostAt[i] = now
		}
		t.judgePartition(i, lost[i])
	}
	v := t.view
	bind := func(cond func(*snap) bool) {
		to := w.rng.IntN(modelNodes)
		for range modelNodes {
			if !lost[to] && !t.partitioned[to] && v.leases[to].State == Open && (v.epoch == 0 || to != v.node) {
				break
			}
			to = (to + 1) % modelNodes
		}
		if t.partitioned[to] {
			return
		}
		t.commit(cond, func(s *snap, rev int64) {
			if s.epoch != 0 {
				w.take(s)
			}
			s.node = to
			s.epoch = rev
			s.stop = 0
			s.stopped = 0
		},
			func(rev int64, err error) {
				if err == nil {
					w.logf("bound to node %d, epoch %d", to, rev)
				}
			})
	}
	same := func(s *snap) bool { return s.epoch == v.epoch }
	end := func(s *snap, _ int64) { s.epoch, s.stop, s.stopped = 0, 0, 0 }
	switch {
	case v.recovering:
		t.endRecovery()
		return
	case v.epoch == 0:
		bind(same)
		return
	case v.stopped == v.epoch:
		w.note(stoppedWhilePartitioned, t.stopsForPartition() && t.partitioned[v.node])
		t.commit(same, end, func(int64, error) {})
		return
	case t.partitioned[v.node] && v.stop != v.epoch && w.chance(0.3):
		t.stopForPartition(same)
		return
	case w.chance(w.f.drain * 0.2):
		stopRequested := v.stop == v.epoch
		t.commit(same, func(s *snap, _ int64) {
			s.stop = s.epoch
			if stopRequested { // cancel the drain
				s.stop = 0
			}
			if w.bug == bugRebound {
				end(s, 0)
			}
		}, func(int64, error) {})
		return
	}
	i := v.node
	if !lost[i] || w.frozen {
		return
	}
	if w.bug == bugNoSeal {
		if now-t.lostAt[i] > w.ttl+Margin(w.ttl) {
			bind(same)
		}
		return
	}
	if rec, revision, ok := t.sealers[i].Seal(now); ok {
		w.logf("%s seals node %d, session %d", t.id, i, rec.Session)
		w.note(sealedAfterPartitionStop, t.stopsForPartition())
		t.commit(
			func(s *snap) bool {
				return s.leaseAt[i] == revision || w.bug == bugSealByState && s.leases[i].State == Open
			},
			func(s *snap, rev int64) { s.leases[i], s.leaseAt[i] = rec, rev },
			func(int64, error) {})
	}
	if revision, ok := t.w.expired(t.sealers[i], now); ok {
		bind(func(s *snap) bool {
			return s.epoch == v.epoch && (s.leaseAt[i] == revision || w.bug == bugMoveUnchecked)
		})
	}
}

// shutDown simulates the graceful shutdown of a lone coordinator, which extends all leases.
func (t *term) shutDown() {
	w := t.w
	if w.several() { // the cluster grew while this step was waiting
		return
	}
	t.extendAndExit(func() {
		t.dead = true
		w.startLone(w.between(ms, 5*second))
	})
}

// extendAndExit extends all leases, and calls exit after a random time.
func (t *term) extendAndExit(exit func()) {
	w := t.w
	w.logf("%s shuts down gracefully", t.id)
	t.stopping = true
	t.early = w.bug == bugEarlyExtension
	for i := range t.grantors {
		t.extend(i)
	}
	w.step(&t.process, w.between(10*ms, 3*second), func() { // some sessions close before the coordinator exits
		for i := range t.grantors {
			if w.rng.IntN(2) != 0 {
				t.cancelExtension(i)
			}
		}
	})
	w.step(&t.process, w.between(10*ms, 3*second), exit)
}
