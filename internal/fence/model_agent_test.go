package fence

import (
	"maps"
	"slices"
	"strconv"
	"time"
)

// pageSlot is one pod's entry in the simulated memory that the agent shares with the supervisors.
type pageSlot struct {
	epoch           int64
	deadline, armed time.Duration
}

// modelNode simulates a machine with its kernel, agent and supervisors.
type modelNode struct {
	*machine
	id          int         // index of the node's lease
	incarnation Incarnation // sent in each Hello message, with the current boot ID added
	boot        int
	session     int64          // survives reboots
	stopped     map[int64]bool // the epochs of instances that were stopped on request; survives reboots
	page        [modelSlots]pageSlot
	agent       *agent
	sups        []*sup
	inflight    []*launch
	cutUntil    [modelCoordinators]time.Duration // the node cannot reach each coordinator until this time

	// Only scripted histories set the remaining fields.
	muted    bool // the agent's messages are lost
	holdAcks bool // acknowledgements wait in heldAcks
	heldAcks []func()
	grace    time.Duration // how long a pod takes to stop on request
	syncFrom time.Duration // no leader has time for a full sync before this time
}

// launch is a supervisor that is being started. The supervisor finishes starting even if the agent
// dies.
type launch struct {
	epoch int64
	slot  int
}

// sup simulates a supervisor and its pod.
type sup struct {
	process
	n         *modelNode
	epoch     int64
	slot      int
	m         *Supervisor
	killAt    time.Duration
	timer     int
	killing   bool
	starting  bool
	refused   bool // the pod did not start because its deadline was too near; the agent will retry
	executing bool
}

// agent simulates one agent process.
type agent struct {
	process
	n       *modelNode
	holder  *Holder
	open    bool // Hello was sent and the session has not been closed
	full    bool
	helloAt time.Duration
	number  uint64
	want    assigned
	fenced  map[int64]int64 // by pod epoch: the session during which the agent noticed that the pod was fenced
	slots   map[int64]int   // maps an epoch to the pod's slot in the simulated shared memory
	broken  bool

	coordinator int           // index of the coordinator that has the session
	answeredAt  time.Duration // time of the last Hello or acknowledgement

	generation int64
	resuming   bool // the session's connection has ended, and the agent waits for its turn
	turnAt     time.Duration
	newestTerm int // the newest term that has acknowledged a renewal of this session

	forwarder
}

func (n *modelNode) startAgent() {
	a := &agent{n: n, holder: NewHolder(), fenced: map[int64]int64{}, slots: map[int64]int{}}
	a.on = n.machine
	for _, s := range n.sups {
		a.slots[s.epoch] = s.slot
		a.holder.Adopt(Binding{"u", s.epoch}, n.deadline(s.slot, s.epoch))
	}
	for _, l := range n.inflight {
		a.slots[l.epoch] = l.slot
		a.holder.Adopt(Binding{"u", l.epoch}, n.deadline(l.slot, l.epoch))
	}
	n.agent = a
	n.w.step(&a.process, n.w.between(0, 200*ms), a.tick)
}

func (n *modelNode) killAgent(down time.Duration) {
	if n.agent.dead {
		return
	}
	n.w.logf("agent %d is killed", n.id)
	n.agent.dead = true
	boot := n.boot
	n.w.at(n.w.now+down, func() {
		if n.boot == boot {
			n.startAgent()
		}
	})
}

func (n *modelNode) reboot() {
	n.w.logf("node %d reboots", n.id)
	n.boot++
	for _, s := range n.sups {
		s.dead, s.executing = true, false
	}
	n.sups = nil
	n.inflight = nil
	n.page = [modelSlots]pageSlot{}
	n.agent.dead = true
	boot := n.boot
	n.w.at(n.w.now+n.w.between(ms, 3*n.w.ttl), func() {
		if n.boot == boot {
			n.startAgent()
		}
	})
}

func (n *modelNode) deadline(slot int, epoch int64) time.Duration {
	if n.page[slot].epoch != epoch {
		return 0
	}
	return n.page[slot].deadline
}

// send delivers a message to the agent's coordinator, subject to loss and latency.
func (a *agent) send(do func(t *term)) {
	w := a.n.w
	if a.n.muted || w.chance(w.f.loss) {
		return
	}
	t := w.lone
	if w.several() {
		t = a.n.reach(a.coordinator)
	}
	if t != nil {
		w.step(&t.process, w.latency(), func() { do(t) })
	}
}

// reach returns the term of coordinator i. It returns nil if that coordinator has no term or is cut
// off from the node.
func (n *modelNode) reach(i int) *term {
	if t := n.w.coordinators[i].term; t != nil && !t.dead && n.cutUntil[i] <= n.w.now {
		return t
	}
	return nil
}

// switchCoordinator looks for another coordinator with a term, and reports whether it found one.
// That term may be outdated.
func (a *agent) switchCoordinator() bool {
	if !a.n.w.several() {
		return false
	}
	for step := 1; step < modelCoordinators; step++ {
		if i := (a.coordinator + step) % modelCoordinators; a.n.reach(i) != nil {
			a.coordinator = i
			return true
		}
	}
	return false
}

func (a *agent) closeSession(session int64) {
	if session == a.n.session {
		a.open = false
	}
}

// tick runs once per renewal interval.
func (a *agent) tick() {
	n, w := a.n, a.n.w
	w.step(&a.process, time.Duration(float64(RenewInterval(w.ttl))/n.rate), a.tick)
	restless := w.resumes && a.full && w.chance(w.ef.wander)
	switched := (restless || !a.open || n.clock()-a.answeredAt > 1500*ms) && a.switchCoordinator()
	lostContact := a.lostContact()
	if switched || a.resuming || !a.open || a.broken || !a.full && n.clock()-a.helloAt > 5*second {
		a.reconnect()
	} else if !a.renewThroughFollower() {
		a.renew()
	}
	if lostContact {
		a.resumeThroughFollower()
	}
	a.syncPods()
	if a.full && !a.resuming && a.want.epoch != 0 && n.stopped[a.want.epoch] {
		session, epoch := n.session, a.want.epoch
		a.send(func(t *term) { t.status(n, session, epoch) })
	}
}

// renew sends the next renewal directly to the leader.
func (a *agent) renew() {
	n, w := a.n, a.n.w
	a.number++
	number := a.number
	session := n.session
	longest := a.longest()
	a.holder.Sent(session, number, n.clock())
	a.sentDirectly(number)
	// The process may be delayed between recording the send time and sending.
	w.step(&a.process, w.between(0, ms), func() {
		a.send(func(t *term) { t.renew(n, session, number, longest) })
	})
}

func (a *agent) hello() {
	n := a.n
	n.session++
	a.open, a.full, a.broken, a.number, a.helloAt = true, false, false, 0, n.clock()
	a.answeredAt = a.helloAt
	a.resuming = false
	a.newestTerm = 0
	a.unanswered = 0
	a.holder.Begin(n.session)
	a.holder.Sent(n.session, 0, n.clock())
	h := a.identify()
	a.send(func(t *term) { t.hello(n, h) })
}

func (a *agent) identify() Hello {
	h := Hello{Session: a.n.session, Generation: a.generation, Incarnation: a.n.incarnation}
	h.Boot = strconv.Itoa(a.n.boot)
	return h
}

func (a *agent) longest() time.Duration {
	longest, now := a.holder.MaxRemaining(a.n.clock()), a.n.clock()
	for i := range a.n.page {
		longest = max(longest, a.n.page[i].deadline-now)
		if a.n.w.bug != bugLeftUnarmed {
			longest = max(longest, a.n.page[i].armed-now)
		}
	}
	return max(0, longest)
}

// ack handles an acknowledgement that comes directly from a leader.
func (a *agent) ack(from *term, session int64, number uint64, ttl time.Duration) {
	if session == a.n.session {
		a.answeredAt = a.n.clock()
		if number >= a.unanswered {
			a.unanswered = 0
		}
	}
	a.extendDeadlines(from.number, session, number, ttl)
}

// extendDeadlines applies an acknowledgement of the term with the given number.
func (a *agent) extendDeadlines(termNumber int, session int64, number uint64, ttl time.Duration) {
	if session == a.n.session {
		a.n.w.note(lateAck, termNumber < a.newestTerm)
		a.newestTerm = max(a.newestTerm, termNumber)
	}
	for _, b := range a.n.w.acked(a.holder, session, number, ttl, a.n.clock()) {
		if slot, ok := a.slots[b.Epoch]; ok {
			at, _ := a.holder.Deadline(b)
			a.n.page[slot].deadline = at
		}
	}
	a.n.w.checkDeadlines(a)
	a.syncPods()
}

func (a *agent) assign(session, generation int64, full bool, is assigned) {
	if a.resuming || session != a.n.session && a.n.w.bug != bugOldSessionSet {
		return
	}
	a.generation = generation
	a.n.w.logf("node %d session %d is assigned %+v", a.n.id, session, is)
	var bs []Binding
	if is.epoch != 0 {
		bs = []Binding{{"u", is.epoch}}
	}
	a.n.w.assign(a.holder, session, full, bs)
	if a.want.epoch != is.epoch {
		a.holder.Withdraw(session, Binding{"u", a.want.epoch})
	}
	a.want, a.full = is, a.full || full
	for e := range a.n.stopped {
		if e != is.epoch {
			delete(a.n.stopped, e)
		}
	}
	a.syncPods()
	a.renew() // renew immediately, so that the pod gets a deadline and can start
}

func (a *agent) committed(_, epoch int64) {
	if a.n.w.bug == bugStoppedForgot {
		delete(a.n.stopped, epoch)
	}
}

// syncPods starts and stops supervisors to match the assignment.
func (a *agent) syncPods() {
	n, w := a.n, a.n.w
	lives := func(epoch int64) bool {
		return slices.ContainsFunc(n.sups, func(s *sup) bool { return s.epoch == epoch })
	}
	starts := func(epoch int64) bool {
		return slices.ContainsFunc(n.inflight, func(l *launch) bool { return l.epoch == epoch })
	}
	if a.full || w.bug == bugOldSessionSet {
		for _, s := range n.sups {
			if s.epoch != a.want.epoch || a.want.stop {
				w.at(w.now+n.grace+w.between(ms, 50*ms), s.die) // SIGKILL also works on a suspended supervisor
			}
		}
		if e := a.want.epoch; e != 0 && a.want.stop && !lives(e) && (!starts(e) || w.bug == bugStartInFlight) {
			n.stopped[e] = true
		}
	}
	for e, slot := range a.slots {
		if !lives(e) && !starts(e) && e != a.want.epoch {
			n.page[slot] = pageSlot{}
			delete(a.slots, e)
			a.holder.Forget(Binding{"u", e})
		}
	}
	e := a.want.epoch
	if e == 0 || a.want.stop || n.stopped[e] || !a.full || len(n.sups) > 0 || len(n.inflight) > 0 || !a.holder.Assigned(Binding{"u", e}) {
		return
	}
	if at, noticed := a.fenced[e]; noticed && at == n.session {
		return
	}
	slot, ok := a.slots[e]
	if !ok {
		for n.page[slot].armed > n.clock() || slices.Contains(slices.Collect(maps.Values(a.slots)), slot) {
			slot++
		}
		at, _ := a.holder.Deadline(Binding{"u", e})
		a.slots[e] = slot
		n.page[slot] = pageSlot{epoch: e, deadline: at}
	}
	n.launch(e, slot)
}

func (n *modelNode) launch(epoch int64, slot int) {
	w := n.w
	l := &launch{epoch, slot}
	n.inflight = append(n.inflight, l)
	boot, d := n.boot, w.between(ms, 20*ms)
	if w.chance(0.1) {
		d = w.between(ms, 2*w.ttl)
	}
	w.at(w.now+d, func() {
		if n.boot != boot {
			return
		}
		n.inflight = slices.DeleteFunc(n.inflight, func(x *launch) bool { return x == l })
		s := &sup{n: n, epoch: epoch, slot: slot, m: NewSupervisor(0)}
		if w.rng.IntN(2) == 0 {
			s.m = NewSupervisor(30 * second)
		}
		s.on, s.risk = n.machine, 9
		n.sups = append(n.sups, s)
		w.step(&s.process, 0, s.loop)
	})
}

// loop performs one step of the supervisor and schedules the next.
func (s *sup) loop() {
	n, w := s.n, s.n.w
	now, page := n.clock(), n.deadline(s.slot, s.epoch)
	if !s.executing && !s.starting && w.mayStart(s.m, now, page) {
		s.starting = true
		w.step(&s.process, time.Duration(w.rng.IntN(2))*w.between(0, 5*ms), func() {
			s.executing = true
			w.logf("epoch %d executes on node %d", s.epoch, n.id)
			w.checkSafety()
		})
	}
	const soon = 50 * time.Microsecond
	if w.chance(w.f.hang * 0.05) {
		n.hung = max(n.hung, w.now+w.hang())
	}
	switch st := w.nextStep(s.m, now, page); st.Action {
	case Publish:
		n.page[s.slot].armed = st.At
		w.step(&s.process, soon, s.loop)
	case Arm:
		s.arm(st.At - KillLead)
		w.step(&s.process, soon, s.loop)
	case Term:
		if w.rng.IntN(2) == 0 { // otherwise the pod ignores SIGTERM
			w.step(&s.process, w.between(0, 200*ms), s.die)
		}
	case Refuse:
		s.refused = true
		s.die()
	case Wait:
		w.step(&s.process, n.until(st.Until)-w.now, s.loop)
	}
}

// arm simulates the kernel's kill timer.
func (s *sup) arm(at time.Duration) {
	n, w := s.n, s.n.w
	s.killAt = at
	s.timer++
	timer := s.timer
	var check func()
	check = func() {
		switch {
		case s.dead || s.killing || timer != s.timer:
		case n.pausedUntil > w.now:
			w.at(n.pausedUntil, check)
		case n.clock() < s.killAt:
			w.at(n.until(s.killAt), check)
		default:
			s.killing = true
			late := w.between(0, KillLead*9/10)
			if n.clock()-s.killAt > 10*ms || w.calm {
				late = 0 // kill immediately if the timer expired during a suspend, or if the faults have stopped
			}
			w.at(w.now+late, s.die)
		}
	}
	w.at(n.until(at), check)
}

// die simulates the kernel killing the supervisor and its pod.
func (s *sup) die() {
	n, w := s.n, s.n.w
	if s.dead {
		return
	}
	if n.pausedUntil > w.now {
		w.at(n.pausedUntil, s.die)
		return
	}
	w.logf("epoch %d ends on node %d", s.epoch, n.id)
	s.dead, s.executing = true, false
	n.sups = slices.DeleteFunc(n.sups, func(x *sup) bool { return x == s })
	a := n.agent
	w.step(&a.process, w.between(ms, 20*ms), func() {
		if s.refused || a.want.epoch != s.epoch || a.want.stop {
			return
		}
		if w.bug == bugLocalRestart {
			n.page[s.slot].deadline = n.clock() + w.ttl
			n.launch(s.epoch, s.slot)
			return
		}
		// The lease expired, so the agent must open a new session before it may restart the pod.
		a.fenced[s.epoch] = n.session
		a.reconnect()
	})
}
