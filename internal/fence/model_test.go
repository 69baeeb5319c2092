package fence

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"strings"
	"time"
)

// This file simulates a cluster with one coordinator, an unreliable store, three nodes and one fenced pod. One simulation, called
// a history, is single-threaded and determined by its seed.
//
// Messages and watch events are delayed, lost, and reordered between sessions. Processes can be suspended at any step. Machines
// are suspended, paused and rebooted. Their clocks differ in offset and rate. When a lease expires, the pod may be killed as late
// as the protocol allows.
//
// The model checks two properties. The pod never runs twice at the same moment (safety), and it runs again after the faults stop
// (progress).

// bug is a deliberate protocol error that the safety check must detect.
type bug string

const (
	noBug             bug = ""
	bugMargin         bug = "margin 0"
	bugAckTime        bug = "send time taken at ack"
	bugNoSeal         bug = "no seal"
	bugAckAfterSeal   bug = "ack after seal"
	bugMoveUnchecked  bug = "move without comparing nodelease"
	bugOldSet         bug = "full sync older than the open"
	bugAckBeforeSet   bug = "ack extends before the full sync"
	bugInherited      bug = "wait inherited by a new leader"
	bugNoRestartWait  bug = "restart without wait"
	bugMonotonic      bug = "monotonic for boot time"
	bugLocalRestart   bug = "local restart after the fence"
	bugStartUnarmed   bug = "start before arming"
	bugEpochUnchecked bug = "epoch unchecked"
	bugRebound        bug = "name rebound before Stopped"
	bugStoppedForgot  bug = "Stopped forgotten at its acknowledgement"
	bugStartInFlight  bug = "a start in flight at Stopped"
	bugSealByState    bug = "seal by state instead of revision"
	bugLeftUnarmed    bug = "remaining time ignores the armed timer"
	bugPublishLate    bug = "publish after arming"
	bugOldSessionSet  bug = "full sync of an older session accepted"
	bugEarlyExtension bug = "extension acknowledged before it is written"
	bugLostExtension  bug = "extension cancelled after it was acknowledged"
	bugCopy           bug = "a copied directory taken for the original"
	bugCopiedBoot     bug = "a copied machine taken for the next boot"
)

const (
	modelNodes = 3
	modelSlots = 6
	second     = time.Second
	ms         = time.Millisecond
)

// event is an action scheduled at a simulated time.
type event struct {
	at  time.Duration
	seq uint64
	do  func()
}

// events is a min-heap ordered by time.
type events []event

func (q events) before(i, j int) bool {
	return q[i].at < q[j].at || q[i].at == q[j].at && q[i].seq < q[j].seq
}

func (q *events) push(e event) {
	*q = append(*q, e)
	h := *q
	for i := len(h) - 1; i > 0 && h.before(i, (i-1)/2); i = (i - 1) / 2 {
		h[i], h[(i-1)/2] = h[(i-1)/2], h[i]
	}
}

func (q *events) pop() event {
	h := *q
	first, last := h[0], len(h)-1
	h[0], h[last] = h[last], event{}
	h = h[:last]
	for i := 0; ; {
		least := i
		for c := 2*i + 1; c <= 2*i+2 && c < len(h); c++ {
			if h.before(c, least) {
				least = c
			}
		}
		if least == i {
			break
		}
		h[i], h[least] = h[least], h[i]
		i = least
	}
	*q = h
	return first
}

// machine simulates a host and its clock. The clock advances during a suspend, but not during a hypervisor pause.
type machine struct {
	w           *world
	offset      time.Duration
	rate        float64
	uncounted   time.Duration
	pausedUntil time.Duration // the whole machine is paused until this time
	hung        time.Duration // muster's processes are paused until this time, while pods keep running
}

func (m *machine) clock() time.Duration {
	return m.offset + time.Duration(float64(m.w.now-m.uncounted)*m.rate)
}

// until converts a future time on this machine's clock to simulation time. It assumes that the clock will not pause.
func (m *machine) until(at time.Duration) time.Duration {
	return max(m.w.now, m.w.now+time.Duration(float64(at-m.clock())/m.rate)+1)
}

// process is a simulated process that can be suspended or killed.
type process struct {
	on          *machine
	dead        bool
	pausedUntil time.Duration
	risk        float64 // a higher value makes the process more likely to be suspended
}

// modelFaults lists the probability of each fault. The values are chosen randomly for each simulation.
type modelFaults struct {
	freeze, suspend, pause, reboot, kill, loss, storeFault, wrong, drain, restart, shutdown, term, reconnect, hang float64
	lag                                                                                                            time.Duration
}

// snap is a snapshot of the store.
type snap struct {
	rev     int64
	leases  [modelNodes]Record
	leaseAt [modelNodes]int64
	node    int // the node that the pod is bound to
	epoch   int64
	stop    int64 // the epoch of the instance that must stop
	stopped int64 // the epoch of the instance that a node reported as stopped
}

type world struct {
	rng    *rand.Rand
	now    time.Duration
	q      events
	seq    uint64
	bug    bug
	f      modelFaults
	ttl    time.Duration
	end    time.Duration // no faults are injected after this time
	calm   bool
	db     snap
	coord  *machine
	run    *run
	runs   int
	nodes  []*modelNode // one node per lease, and possibly one extra node added by copyNode
	failed string
	trace  []string
	keep   bool
}

func (w *world) logf(format string, args ...any) {
	if w.keep {
		w.trace = append(w.trace, fmt.Sprintf("%10.3f ", w.now.Seconds())+fmt.Sprintf(format, args...))
	}
}

func (w *world) at(t time.Duration, do func()) {
	w.seq++
	w.q.push(event{max(t, w.now), w.seq, do})
}

func (w *world) chance(p float64) bool { return !w.calm && p > 0 && w.rng.Float64() < p }

func (w *world) between(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(w.rng.Int64N(int64(hi-lo)+1))
}

// step schedules a function to run in process p after the delay d. The call is postponed while p or its machine is suspended, and
// dropped if p is dead. Each step may randomly suspend p first.
func (w *world) step(p *process, d time.Duration, do func()) {
	var try func()
	try = func() {
		if p.dead {
			return
		}
		if until := max(p.pausedUntil, p.on.pausedUntil, p.on.hung); until > w.now {
			w.at(until+w.between(time.Microsecond, ms), try) // let kernel timers fire first
			return
		}
		if w.chance(w.f.freeze * (1 + p.risk)) {
			p.pausedUntil = w.now + w.hang()
			w.at(p.pausedUntil, try)
			return
		}
		do()
	}
	w.at(w.now+d, try)
}

// hang returns a random duration for which to suspend a process. The maximum is usually three times the TTL, and sometimes ShutdownTTL.
func (w *world) hang() time.Duration {
	limit := 3 * w.ttl
	if w.f.shutdown > 0 && w.rng.IntN(2) == 0 {
		limit = ShutdownTTL
	}
	return min(w.between(ms, limit), max(0, w.end-w.now))
}

// latency returns a random message delay.
func (w *world) latency() time.Duration {
	if w.chance(0.05) {
		return w.between(0, w.f.lag)
	}
	return w.between(200*time.Microsecond, 5*ms)
}

// commit simulates a transaction of process p. The three callbacks check the precondition, change the store, and deliver the result to p.
func (w *world) commit(p *process, cond func(*snap) bool, apply func(s *snap, rev int64), done func(rev int64, err error)) {
	write := func() (int64, error) {
		if p.dead { // the store runs inside the coordinator's process, and dies with it
			return 0, errUnknown
		}
		if !cond(&w.db) {
			return 0, errConflict
		}
		w.db.rev++
		apply(&w.db, w.db.rev)
		w.feed()
		return w.db.rev, nil
	}
	d := w.between(ms/2, 4*ms)
	switch {
	case w.chance(w.f.storeFault / 2): // the response is lost, and the write may or may not be applied
		w.at(w.now+d, func() {
			if w.rng.IntN(2) == 0 {
				write()
			}
			w.step(p, 100*ms, func() { done(0, errUnknown) })
		})
	case w.chance(w.f.storeFault / 2): // the write is applied after the caller has given up
		w.step(p, d+100*ms, func() { done(0, errUnknown) })
		w.at(w.now+w.between(d, 2*w.ttl), func() { write() })
	default:
		w.at(w.now+d, func() {
			rev, err := write()
			w.step(p, w.between(ms/10, ms), func() { done(rev, err) })
		})
	}
}

// feed sends the store's current state to the coordinator's watch.
func (w *world) feed() {
	r := w.run
	if r == nil || r.dead {
		return
	}
	s := w.db
	d := w.between(ms/10, 2*ms)
	if w.chance(0.1) {
		d = w.between(0, w.f.lag)
	}
	r.feedAt = max(r.feedAt, w.now+d) // keep watch events in order
	w.step(&r.process, r.feedAt-w.now, func() {
		if s.rev > r.view.rev {
			r.view = s
			r.onWatch()
		}
	})
}

// checkSafety fails the simulation if two instances of the pod are running.
func (w *world) checkSafety() {
	first := ""
	for _, n := range w.nodes {
		if n.pausedUntil >= w.now {
			continue // nothing runs on a machine that is suspended or just resuming
		}
		for _, s := range n.sups {
			if !s.executing {
				continue
			}
			is := fmt.Sprintf("epoch %d on node %d", s.epoch, n.id)
			if first != "" && w.failed == "" {
				w.failed = fmt.Sprintf("at %v: %s and %s execute", w.now, first, is)
			}
			first = is
		}
	}
}

func (w *world) running() bool {
	for _, n := range w.nodes {
		for _, s := range n.sups {
			if s.executing && s.epoch == w.db.epoch {
				return true
			}
		}
	}
	return false
}

// play runs one simulation with the given seed. The first result describes the property that was violated. It is empty on success.
func play(seed uint64, b bug, keep bool) (verdict string, trace []string, steps int) {
	w := newWorld(seed, b, keep)
	for len(w.q) > 0 && w.failed == "" {
		e := w.q.pop()
		w.now = e.at
		e.do()
		steps++
		if !w.calm && w.now >= w.end {
			w.heal()
		}
		if w.calm {
			if w.running() && w.now > w.end+2*second {
				return "", nil, steps
			}
			if w.now > w.end+ShutdownTTL+Margin(ShutdownTTL)+4*w.ttl+30*second {
				w.failed = fmt.Sprintf("no progress: nothing runs %v after the last fault", w.now-w.end)
			}
		}
	}
	return w.failed, w.trace, steps
}

func newWorld(seed uint64, b bug, keep bool) *world {
	w := &world{rng: rand.New(rand.NewPCG(seed, 0x6d7573746572)), bug: b, keep: keep}
	w.ttl = []time.Duration{3 * second, 3 * second, 5 * second, 10 * second}[w.rng.IntN(4)]
	some := func(limit float64) float64 {
		if w.rng.IntN(2) == 0 {
			return 0
		}
		return limit * w.rng.Float64()
	}
	w.f = modelFaults{
		freeze: some(0.01), suspend: some(0.2), pause: some(0.2), reboot: some(0.1), kill: some(0.2), loss: some(0.2),
		storeFault: some(0.2), wrong: some(0.5), drain: some(0.3), restart: some(0.2), term: some(0.2), reconnect: some(0.3), hang: some(0.2),
		lag: time.Duration(some(float64(2 * w.ttl))),
	}
	if w.rng.IntN(8) == 0 {
		w.f.shutdown = 0.3
	}
	w.end = w.between(15*second, 45*second)
	if w.f.shutdown > 0 {
		w.end += 60 * second
	}
	w.coord = w.newMachine()
	w.db.rev = 10
	for i := range modelNodes {
		n := &modelNode{machine: w.newMachine(), id: i, stopped: map[int64]bool{}}
		n.incarnation = Incarnation{DataDirID: fmt.Sprint("i", i), Directory: fmt.Sprint("d", i), Machine: fmt.Sprint("m", i)}
		w.nodes = append(w.nodes, n)
		n.startAgent()
	}
	w.startRun(0)
	w.at(0, w.chaos)
	if seed%4 == 3 {
		w.at(w.between(0, w.end), w.copyNode)
	}
	return w
}

// copyNode starts an agent on another machine with a copy of a node's data directory. The original keeps running.
func (w *world) copyNode() {
	of := w.nodes[w.rng.IntN(modelNodes)]
	n := &modelNode{machine: w.newMachine(), id: of.id, session: of.session, stopped: maps.Clone(of.stopped)}
	n.incarnation = Incarnation{DataDirID: of.incarnation.DataDirID, Directory: "copy", Machine: "copy"}
	switch {
	case w.bug == bugCopy:
		n.incarnation, n.boot = Incarnation{DataDirID: of.incarnation.DataDirID}, of.boot
	case w.bug == bugCopiedBoot:
		n.incarnation, n.boot = of.incarnation, of.boot+1
	case w.rng.IntN(2) == 0: // the agent has detected that its data directory was copied from another node
		n.incarnation.DataDirID, n.session = "copy", 1000
	}
	w.logf("node %d is copied", n.id)
	w.nodes = append(w.nodes, n)
	n.startAgent()
}

func (w *world) newMachine() *machine {
	rates := []float64{0.952, 1.048, 0.952 + 0.096*w.rng.Float64()}
	return &machine{w: w, offset: w.between(0, 1000*second) + 1, rate: rates[w.rng.IntN(len(rates))]}
}

// suspend stops the machine for the duration d. If counted is true, the machine's clock keeps running.
func (m *machine) suspend(d time.Duration, counted bool) {
	if m.pausedUntil > m.w.now {
		return
	}
	d = min(d, max(0, m.w.end-m.w.now))
	m.pausedUntil = m.w.now + d
	if !counted {
		m.uncounted += d
	}
	m.w.at(m.pausedUntil+1, m.w.checkSafety) // let kernel timers fire first
}

// chaos injects random faults and reschedules itself.
func (w *world) chaos() {
	if w.calm {
		return
	}
	w.at(w.now+w.between(100*ms, second), w.chaos)
	n := w.nodes[w.rng.IntN(modelNodes)]
	if w.chance(w.f.suspend) {
		w.logf("node %d is suspended", n.id)
		n.suspend(w.between(ms, 3*w.ttl), w.bug != bugMonotonic)
	}
	if w.chance(w.f.pause) && !n.paused {
		// A pause also stops the node's clock. Pause only once, because the protocol lets a clock lose at most Margin/3 in
		// total.
		n.paused = true
		n.suspend(w.between(0, Margin(w.ttl)/3), false)
	}
	if w.chance(w.f.reboot) {
		n.reboot()
	}
	if w.chance(w.f.kill) {
		n.killAgent(w.between(ms, w.ttl))
	}
	if w.chance(w.f.kill) && len(n.sups) > 0 {
		s := n.sups[w.rng.IntN(len(n.sups))]
		if s.pausedUntil <= w.now {
			w.logf("supervisor of epoch %d on node %d is stopped", s.epoch, n.id)
			s.pausedUntil = w.now + w.hang()
		}
	}
	if a := n.agent; w.chance(w.f.kill) && !a.dead && a.pausedUntil <= w.now {
		w.logf("agent %d is stopped", n.id)
		a.pausedUntil = w.now + w.between(ms, 3*w.ttl)
	}
	if w.chance(w.f.hang) && n.hung <= w.now {
		w.logf("agent and supervisors of node %d are stopped", n.id)
		n.hung = w.now + w.hang()
	}
	if w.chance(w.f.reconnect) && !n.agent.dead {
		n.agent.broken = true
	}
	r := w.run
	if r == nil || r.dead {
		return
	}
	if w.chance(w.f.restart) {
		w.logf("coordinator is killed")
		r.dead = true
		w.startRun(w.between(ms, 2*second))
	} else if w.chance(w.f.shutdown) && !r.stopping {
		w.step(&r.process, 0, r.shutDown)
	}
}

// heal stops fault injection.
func (w *world) heal() {
	w.logf("all faults end")
	w.calm = true
}

func lastLines(trace []string, n int) string { return strings.Join(trace[max(0, len(trace)-n):], "\n") }
