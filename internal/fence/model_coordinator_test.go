package fence

import (
	"cmp"
	"errors"
	"fmt"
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
	sent    assigned
	stream  []func() // messages in flight
}

// run simulates one coordinator process, which acts as the leader and grants all leases.
type run struct {
	process
	w           *world
	id          string
	view        snap
	feedAt      time.Duration
	grantors    [modelNodes]*Grantor
	sealers     [modelNodes]*Sealer
	conns       [modelNodes]*conn
	wronglyLost [modelNodes]bool // the node is wrongly considered Lost
	lostAt      [modelNodes]time.Duration
	start       time.Duration
	stopping    bool
	early       bool // injected bug: grant a longer lease (ShutdownTTL) before storing it
}

func (w *world) startRun(after time.Duration) {
	w.run = nil
	w.at(w.now+after, func() {
		w.runs++
		r := &run{w: w, id: fmt.Sprint("run", w.runs), view: w.db}
		r.on = w.coord
		w.run = r
		w.logf("%s starts", r.id)
		r.start = r.on.clock()
		for i := range r.grantors {
			r.grantors[i] = NewGrantor(r.id, w.ttl, r.view.leases[i], r.view.leaseAt[i], r.start, r.start)
			r.grantors[i].grantorFaults = grantorFaults{
				noMargin: w.bug == bugMargin, ackAfterSeal: w.bug == bugAckAfterSeal, noRestartWait: w.bug == bugNoRestartWait,
				cancelAckedExtension: w.bug == bugLostExtension,
			}
		}
		r.newTerm()
		r.w.step(&r.process, ms, r.onWatch)
		r.w.step(&r.process, 2*ms, r.lead)
	})
}

func (r *run) newTerm() {
	for i := range r.sealers {
		r.sealers[i] = &Sealer{}
		r.sealers[i].inheritWait = r.w.bug == bugInherited
	}
}

// onWatch handles an update of the coordinator's view of the store.
func (r *run) onWatch() {
	for i := range r.grantors {
		r.grantors[i].Observe(r.on.clock(), r.view.leases[i], r.view.leaseAt[i])
		r.completeSeal(i)
		r.push(i)
	}
}

// completeSeal changes the stored state of node i's lease from Sealing to Sealed.
func (r *run) completeSeal(i int) {
	rec, ok := r.grantors[i].Seal(r.on.clock())
	if !ok {
		return
	}
	_, revision := r.grantors[i].Record()
	r.writeLease(i, rec, revision, func(rev int64, err error) {
		switch {
		case err == nil:
			r.grantors[i].Written(r.on.clock(), rec, rev)
		case errors.Is(err, errUnknown):
			r.w.step(&r.process, 100*ms, func() { r.completeSeal(i) })
		}
	})
}

func (r *run) writeLease(i int, rec Record, revision int64, done func(int64, error)) {
	r.w.commit(&r.process,
		func(s *snap) bool { return s.leaseAt[i] == revision },
		func(s *snap, rev int64) { s.leases[i], s.leaseAt[i] = rec, rev },
		func(rev int64, err error) {
			if errors.Is(err, errUnknown) && r.w.db.leases[i] == rec && r.w.db.leaseAt[i] > revision {
				rev, err = r.w.db.leaseAt[i], nil // a second read shows that the write succeeded
			}
			done(rev, err)
		})
}

// hello handles a node's request to open a session.
func (r *run) hello(n *modelNode, h Hello) {
	if r.stopping {
		return
	}
	r.open(n, h, r.on.clock())
}

func (r *run) open(n *modelNode, h Hello, receivedAt time.Duration) {
	s := r.w.db
	r.w.step(&r.process, r.w.between(ms/10, ms), func() {
		o := r.grantors[n.id]
		o.Observe(r.on.clock(), s.leases[n.id], s.leaseAt[n.id])
		rec, err := o.Admit(r.on.clock(), h)
		if err != nil {
			r.w.logf("node %d session %d: %v", n.id, h.Session, err)
			r.close(n, h.Session)
			return
		}
		_, revision := o.Record()
		before := r.view
		r.writeLease(n.id, rec, revision, func(rev int64, err error) {
			switch {
			case errors.Is(err, errConflict):
				r.open(n, h, receivedAt)
			case err != nil || !o.Opened(receivedAt, rec, rev):
				r.close(n, h.Session)
			default:
				r.w.logf("node %d session %d opened at %d, ttl %v", n.id, h.Session, rev, rec.TTL)
				c := &conn{n: n, session: h.Session, opened: rev}
				r.conns[n.id] = c
				if r.w.bug == bugOldSet {
					r.sendAssignment(n.id, c, true, &before)
				}
				r.push(n.id)
			}
		})
	})
}

// push sends assignments to node i. The first message has the complete list, and later messages have changes. It sends nothing
// until r.view has reached the revision at which the node's session was opened.
func (r *run) push(i int) {
	c := r.conns[i]
	if c == nil || r.view.rev < c.opened {
		return
	}
	if !c.full || c.sent != r.assigned(i, &r.view) {
		r.sendAssignment(i, c, !c.full, &r.view)
	}
}

func (r *run) assigned(i int, s *snap) assigned {
	if s.epoch == 0 || s.node != i || s.stopped == s.epoch {
		return assigned{}
	}
	return assigned{s.epoch, s.stop == s.epoch}
}

func (r *run) sendAssignment(i int, c *conn, full bool, s *snap) {
	n := c.n
	c.full, c.sent = true, r.assigned(i, s)
	a, session := c.sent, c.session
	if r.w.chance(r.w.f.loss) { // a lost message breaks the stream
		r.w.at(r.w.now+r.w.latency(), func() { n.agent.closeSession(session) })
		return
	}
	agent := n.agent
	c.stream = append(c.stream, func() { agent.assign(session, full, a) })
	r.w.step(&agent.process, r.w.latency(), func() { // deliver messages in order, regardless of their latency
		next := c.stream[0]
		c.stream = c.stream[1:]
		next()
	})
}

func (r *run) close(n *modelNode, session int64) {
	agent := n.agent
	r.w.step(&agent.process, r.w.latency(), func() { agent.closeSession(session) })
}

func (r *run) renew(n *modelNode, session int64, number uint64, longest time.Duration) {
	c, o := r.conns[n.id], r.grantors[n.id]
	if c == nil || c.n != n || c.session != session {
		r.close(n, session)
		return
	}
	ttl, err := o.Renew(r.on.clock(), session)
	if err != nil {
		r.close(n, session)
		return
	}
	if r.early {
		ttl = ShutdownTTL
	}
	if !r.w.chance(r.w.f.loss) {
		agent := n.agent
		r.w.step(&agent.process, r.w.latency(), func() { agent.ack(session, number, ttl) })
	}
	if rec, ok := o.LowerTTL(longest); ok {
		_, revision := o.Record()
		r.writeLease(n.id, rec, revision, func(rev int64, err error) {
			if err == nil {
				o.Written(r.on.clock(), rec, rev)
			}
		})
	}
}

// status handles a node's report that the pod instance with the given epoch has stopped.
func (r *run) status(n *modelNode, session, epoch int64) {
	revision, ok := r.grantors[n.id].Revision(session)
	if !ok {
		return
	}
	r.w.commit(&r.process,
		func(s *snap) bool {
			if r.w.bug == bugEpochUnchecked {
				return s.epoch != 0
			}
			return s.epoch == epoch && s.node == n.id && s.leaseAt[n.id] == revision
		},
		func(s *snap, _ int64) { s.stopped = s.epoch },
		func(_ int64, err error) {
			if err == nil {
				agent := n.agent
				r.w.step(&agent.process, r.w.latency(), func() { agent.committed(session, epoch) })
			}
		})
}

// lead runs one iteration of the leader loop.
func (r *run) lead() {
	w := r.w
	next := w.between(20*ms, 500*ms)
	if left, ok := r.sealers[r.view.node].Remaining(r.on.clock()); ok {
		next = min(next, r.on.until(r.on.clock()+left)-w.now)
	}
	w.step(&r.process, next, r.lead)
	if w.chance(w.f.term * 0.1) {
		r.newTerm()
	}
	now := r.on.clock()
	lost := [modelNodes]bool{}
	for i := range r.sealers {
		r.sealers[i].Observe(now, r.view.leases[i], r.view.leaseAt[i])
		if w.chance(w.f.wrong * 0.1) {
			r.wronglyLost[i] = !r.wronglyLost[i]
		}
		at := cmp.Or(r.grantors[i].received, r.start)
		lost[i] = now-at > 2500*ms || r.wronglyLost[i] && !w.calm
		if !lost[i] {
			r.lostAt[i] = 0
		} else if r.lostAt[i] == 0 {
			r.lostAt[i] = now
		}
	}
	v := r.view
	bind := func(cond func(*snap) bool) {
		to := w.rng.IntN(modelNodes)
		for range modelNodes {
			if !lost[to] && v.leases[to].State == Open && (v.epoch == 0 || to != v.node) {
				break
			}
			to = (to + 1) % modelNodes
		}
		w.commit(&r.process, cond, func(s *snap, rev int64) { s.node, s.epoch, s.stop, s.stopped = to, rev, 0, 0 },
			func(rev int64, err error) {
				if err == nil {
					w.logf("bound to node %d, epoch %d", to, rev)
				}
			})
	}
	same := func(s *snap) bool { return s.epoch == v.epoch }
	end := func(s *snap, _ int64) { s.epoch, s.stop, s.stopped = 0, 0, 0 }
	switch {
	case v.epoch == 0:
		bind(same)
		return
	case v.stopped == v.epoch:
		w.commit(&r.process, same, end, func(int64, error) {})
		return
	case w.chance(w.f.drain * 0.2):
		stopRequested := v.stop == v.epoch
		w.commit(&r.process, same, func(s *snap, _ int64) {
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
	if !lost[i] {
		return
	}
	if w.bug == bugNoSeal {
		if now-r.lostAt[i] > w.ttl+Margin(w.ttl) {
			bind(same)
		}
		return
	}
	if rec, revision, ok := r.sealers[i].Seal(now); ok {
		w.logf("sealing node %d, session %d", i, rec.Session)
		w.commit(&r.process,
			func(s *snap) bool {
				return s.leaseAt[i] == revision || w.bug == bugSealByState && s.leases[i].State == Open
			},
			func(s *snap, rev int64) { s.leases[i], s.leaseAt[i] = rec, rev },
			func(int64, error) {})
	}
	if revision, ok := r.sealers[i].Expired(now); ok {
		bind(func(s *snap) bool {
			return s.epoch == v.epoch && (s.leaseAt[i] == revision || w.bug == bugMoveUnchecked)
		})
	}
}

// shutDown simulates a graceful shutdown, which extends all leases.
func (r *run) shutDown() {
	w := r.w
	w.logf("%s shuts down gracefully", r.id)
	r.stopping = true
	r.early = w.bug == bugEarlyExtension
	for i, o := range r.grantors {
		rec, ok := o.Extend()
		if !ok {
			continue
		}
		_, revision := o.Record()
		r.writeLease(i, rec, revision, func(rev int64, err error) {
			if err == nil {
				o.Written(r.on.clock(), rec, rev)
			}
		})
	}
	w.step(&r.process, w.between(10*ms, 3*second), func() { // some sessions close before the coordinator exits
		for i, o := range r.grantors {
			if w.rng.IntN(2) == 0 {
				continue
			}
			if rec, ok := o.CancelExtension(); ok {
				_, revision := o.Record()
				r.writeLease(i, rec, revision, func(int64, error) {})
			}
		}
	})
	w.step(&r.process, w.between(10*ms, 3*second), func() {
		r.dead = true
		w.startRun(w.between(ms, 5*second))
	})
}
