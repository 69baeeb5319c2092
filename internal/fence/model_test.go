package fence

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"time"
)

// This file simulates a cluster with an unreliable store, three nodes and one fenced pod. One
// simulation, called a history, is single-threaded and determined by its seed. Each history starts
// with a lone coordinator. Some grow to three coordinators (model_election_test.go). In most,
// agents resume their sessions (model_resume_test.go). Some restore a snapshot
// (model_restore_test.go).
// In some, the leader judges nodes as Partitioned (model_partition_test.go). In about half of those
// with three coordinators, followers forward the renewals (model_forward_test.go).
//
// Messages and watch events are delayed, lost, and reordered between sessions. Processes can be
// suspended at any step. Machines are suspended, paused and rebooted. Their clocks differ in offset
// and rate. When a lease expires, the pod may be killed as late as the protocol allows.
//
// The model checks two properties. The pod never runs twice at the same moment (safety), and it
// runs again after the faults stop (progress).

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
	bugLowerExtending bug = "TTL lowered while the extension is written"
	bugCopy           bug = "a copied directory taken for the original"
	bugCopiedBoot     bug = "a copied machine taken for the next boot"
)

// These bugs need several coordinators.
const (
	bugNoTakeoverWait   bug = "no wait after the takeover"
	bugWaitFromRequest  bug = "takeover wait counted from the request"
	bugProcessStart     bug = "start of the process in place of the takeover"
	bugOldGrantors      bug = "a follower keeps its old lease state"
	bugUncertain        bug = "ack without certainty"
	bugCertainFromReply bug = "certainty counted from the reply"
	bugCertainInSuspend bug = "certainty does not count suspended time"
	bugStaleProof       bug = "a stale member answers a proof"
	bugNoTermCondition  bug = "writes without the condition of their term"
	bugLateClaim        bug = "a late unconditional claim revives a term"
)

const (
	modelCoordinators = 3
	modelNodes        = 3
	slowestRate       = 0.952
	modelSlots        = 6
	second            = time.Second
	ms                = time.Millisecond
)

// event is an action scheduled at a simulated time.
type event struct {
	at  time.Duration
	seq uint64
	in  *process // nil if no process can delay the action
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

// machine simulates a host and its clock. The clock advances during a suspend, but not during a
// hypervisor pause.
type machine struct {
	w            *world
	offset       time.Duration
	rate         float64
	uncounted    time.Duration
	pausedUntil  time.Duration // the whole machine is paused until this time
	paused       bool          // the hypervisor has paused the machine once
	hung         time.Duration // muster's processes are paused until this time, while pods keep running
	noStoreUntil time.Duration // the machine is cut off from the store until this time
}

func (m *machine) clock() time.Duration {
	return m.offset + time.Duration(float64(m.w.now-m.uncounted)*m.rate)
}

// until converts a future time on this machine's clock to simulation time. It assumes that the
// clock will not pause.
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

func (p *process) resumesAt() time.Duration { return max(p.pausedUntil, p.on.pausedUntil, p.on.hung) }

// modelFaults lists the probability of each fault. The values are chosen randomly for each
// simulation.
type modelFaults struct {
	freeze, suspend, pause, reboot, kill, loss, storeFault, wrong, drain, restart, shutdown, term, reconnect, hang float64
	lag                                                                                                            time.Duration
	partition                                                                                                      float64
}

// snap is a snapshot of the store.
type snap struct {
	rev     int64
	leader  leaderKey
	leases  [modelNodes]Record
	leaseAt [modelNodes]int64
	node    int // the node that the pod is bound to
	epoch   int64
	stop    int64 // the epoch of the instance that must stop
	stopped int64 // the epoch of the instance that a node reported as stopped

	generation int64
	recovering bool
	recovery   int64 // see Revisions.RecoveryTermStart; set when the recovery ends
}

type world struct {
	rng          *rand.Rand
	now          time.Duration
	q            events
	seq          uint64
	bug          bug
	f            modelFaults
	ttl          time.Duration   // the current setting
	ttls         []time.Duration // all values that the setting may have
	resumes      bool            // false for agents of a version that never resumes
	forwards     bool            // true if agents renew through followers
	frozen       bool            // failover is frozen, so no lease is sealed
	taken        []int64         // the epochs that ended without a report from their node
	reached      [situations]bool
	end          time.Duration // no faults are injected after this time
	calm         bool
	db           snap
	coord        *machine       // the machine of the first coordinator
	lone         *term          // nil while the lone coordinator is down, and after the cluster has grown
	coordinators []*coordinator // empty until the cluster has grown
	ef           electionFaults
	ff           forwardFaults
	terms, steps int
	nodes        []*modelNode // one node per lease, and possibly one extra node added by copyNode
	failed       string       // describes the property that was violated
	trace        []string
	keep         bool
}

func (w *world) logf(format string, args ...any) {
	if w.keep {
		w.trace = append(w.trace, fmt.Sprintf("%10.3f ", w.now.Seconds())+fmt.Sprintf(format, args...))
	}
}

func (w *world) at(t time.Duration, do func()) { w.schedule(t, nil, do) }

func (w *world) schedule(t time.Duration, in *process, do func()) {
	w.seq++
	w.q.push(event{max(t, w.now), w.seq, in, do})
}

func (w *world) chance(p float64) bool { return !w.calm && p > 0 && w.rng.Float64() < p }

func (w *world) between(lo, hi time.Duration) time.Duration {
	return lo + time.Duration(w.rng.Int64N(int64(hi-lo)+1))
}

// step schedules a function to run in process p after the delay d. The call is postponed while p or
// its machine is suspended, and dropped if p is dead. Each step may randomly suspend p first.
func (w *world) step(p *process, d time.Duration, do func()) { w.schedule(w.now+d, p, do) }

// perform runs, postpones or drops an event that is due.
func (w *world) perform(e event) {
	switch p := e.in; {
	case p == nil:
		e.do()
	case p.dead:
	case p.resumesAt() > w.now:
		w.schedule(p.resumesAt()+w.between(time.Microsecond, ms), p, e.do) // let kernel timers fire first
	case w.chance(w.f.freeze * (1 + p.risk)):
		p.pausedUntil = w.now + w.hang()
		w.schedule(p.pausedUntil, p, e.do)
	default:
		e.do()
	}
}

// hang returns a random duration for which to suspend a process. The maximum is usually three times
// the TTL, and sometimes ShutdownTTL.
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

// write applies a transaction to the store now.
func (w *world) write(cond func(*snap) bool, apply func(s *snap, rev int64)) (int64, error) {
	if !cond(&w.db) {
		return 0, errConflict
	}
	w.db.rev++
	apply(&w.db, w.db.rev)
	w.feed()
	return w.db.rev, nil
}

// commit simulates a transaction of process p. The three callbacks check the precondition, change
// the store, and deliver the result to p.
func (w *world) commit(p *process, cond func(*snap) bool, apply func(s *snap, rev int64), done func(rev int64, err error)) {
	d := w.between(ms/2, 4*ms) + w.slow(w.ef.slowStore)
	switch {
	case p.on.noStoreUntil > w.now: // the write may be applied when the store is reachable again
		w.step(p, d+500*ms, func() { done(0, errUnknown) })
		if w.rng.IntN(2) == 0 {
			w.at(p.on.noStoreUntil+d, func() { w.write(cond, apply) })
		}
	case w.chance(w.f.storeFault / 2): // the response is lost, and the write may or may not be applied
		w.at(w.now+d, func() {
			if w.rng.IntN(2) == 0 {
				w.write(cond, apply)
			}
			w.step(p, 100*ms, func() { done(0, errUnknown) })
		})
	case w.chance(w.f.storeFault / 2): // the write is applied after the caller has given up
		w.step(p, d+100*ms, func() { done(0, errUnknown) })
		w.at(w.now+w.between(d, 2*w.ttl), func() { w.write(cond, apply) })
	default:
		w.at(w.now+d, func() {
			rev, err := w.write(cond, apply)
			w.step(p, w.between(ms/10, ms)+w.slow(w.ef.slowStore), func() { done(rev, err) })
		})
	}
}

// snapshot returns a copy of the store. Watches share the copy, and must not change it.
func (w *world) snapshot() *snap {
	s := w.db
	return &s
}

// feed sends the store's current state to the watch of each term.
func (w *world) feed() {
	s := w.snapshot()
	w.lone.feed(s)
	for _, c := range w.coordinators {
		c.term.feed(s)
	}
}

// watchDelay returns a random delay for a watch event.
func (w *world) watchDelay() time.Duration {
	d := w.between(ms/10, 2*ms)
	if w.chance(0.1) {
		d = w.between(0, w.f.lag)
	}
	return d
}

// checkSafety fails the simulation if two instances of the pod are running.
func (w *world) checkSafety() {
	var first *sup
	for _, n := range w.nodes {
		if n.pausedUntil >= w.now {
			continue // nothing runs on a machine that is suspended or just resuming
		}
		for _, s := range n.sups {
			if !s.executing {
				continue
			}
			if first != nil && w.failed == "" {
				w.failed = fmt.Sprintf("at %v: epoch %d on node %d and epoch %d on node %d execute", w.now, first.epoch, first.n.id, s.epoch, n.id)
			}
			first = s
		}
	}
}

// take records that the binding ends because its lease has expired.
func (w *world) take(s *snap) {
	w.taken = append(w.taken, s.epoch)
	w.checkDeadlines(w.nodes[s.node].agent)
}

// checkDeadlines fails the simulation if an agent may still run a pod that has moved. That needs
// less bad luck than two instances do.
// Injected bugs are exempt, because they must show real harm.
func (w *world) checkDeadlines(a *agent) {
	if w.bug != noBug || a.dead || a.n.pausedUntil >= w.now {
		return
	}
	for _, epoch := range w.taken {
		if at, ok := a.holder.Deadline(Binding{"u", epoch}); ok && at > a.n.clock() {
			w.failed = fmt.Sprintf("at %v: epoch %d has moved, but has %v left on node %d", w.now, epoch, at-a.n.clock(), a.n.id)
		}
	}
}

// instance returns the running instance of the current binding, or nil.
func (w *world) instance() *sup {
	for _, n := range w.nodes {
		for _, s := range n.sups {
			if s.executing && s.epoch == w.db.epoch {
				return s
			}
		}
	}
	return nil
}

func (w *world) running() bool { return w.instance() != nil }

// advance performs the next event.
func (w *world) advance() {
	e := w.q.pop()
	w.now = e.at
	w.perform(e)
	w.steps++
}

// play runs one simulation with the given seed. It returns the final state.
func play(seed uint64, b bug, keep bool) *world {
	w := newWorld(seed, b, keep)
	for len(w.q) > 0 && w.failed == "" {
		w.advance()
		if !w.calm && w.now >= w.end {
			w.heal()
		}
		if w.calm {
			if w.running() && w.now > w.end+2*second {
				break
			}
			if w.now > w.end+ShutdownTTL+Margin(ShutdownTTL)+4*w.ttl+30*second {
				w.failed = fmt.Sprintf("no progress: nothing runs %v after the last fault", w.now-w.end)
			}
		}
	}
	return w
}

func newWorld(seed uint64, b bug, keep bool) *world {
	w := &world{rng: rand.New(rand.NewPCG(seed, 0x6d7573746572)), bug: b, keep: keep}
	w.ttl = []time.Duration{3 * second, 3 * second, 5 * second, 10 * second}[w.rng.IntN(4)]
	w.ttls = []time.Duration{w.ttl}
	w.resumes = resumesSessions(seed)
	some := w.some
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
	w.populate()
	w.at(0, w.chaos)
	if seed%4 == 3 {
		w.at(w.between(0, w.end), w.copyNode)
	}
	if grows(seed) {
		w.planGrowth(seed)
	}
	if w.resumes && w.chance(0.2) {
		w.ttls = append(w.ttls, MinTTL, DefaultTTL)
	}
	if w.resumes && w.chance(0.1) {
		w.planRestore()
	}
	if seed%7 == 5 {
		w.f.partition = 0.3 * w.rng.Float64()
	}
	if forwardsRenewals(seed) {
		w.planForwarding()
	}
	return w
}

// populate starts the nodes and a lone coordinator.
func (w *world) populate() {
	w.coord = w.newMachine()
	w.db = snap{rev: 10, generation: 1}
	for i := range modelNodes {
		n := &modelNode{machine: w.newMachine(), id: i, stopped: map[int64]bool{}}
		n.incarnation = Incarnation{DataDirID: fmt.Sprint("i", i), Directory: fmt.Sprint("d", i), Machine: fmt.Sprint("m", i)}
		w.nodes = append(w.nodes, n)
		n.startAgent()
	}
	w.startLone(0)
}

// some returns 0 in half of the calls, and otherwise a random value below limit.
func (w *world) some(limit float64) float64 {
	if w.rng.IntN(2) == 0 {
		return 0
	}
	return limit * w.rng.Float64()
}

// copyNode starts an agent on another machine with a copy of a node's data directory. The original
// keeps running.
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
	rates := []float64{slowestRate, 1.048, slowestRate + 0.096*w.rng.Float64()}
	return &machine{w: w, offset: w.between(0, 1000*second) + 1, rate: rates[w.rng.IntN(len(rates))]}
}

// suspend stops the machine for the duration d. If counted is true, the machine's clock keeps
// running.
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

// pause simulates a hypervisor pause, which also stops the clock. A machine pauses only once,
// because the protocol lets a clock lose at most Margin/3 in total.
func (m *machine) pause() {
	if !m.paused {
		m.paused = true
		m.suspend(m.w.between(0, Margin(slices.Min(m.w.ttls))/3), false)
	}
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
	if w.chance(w.f.pause) && !w.ef.pauseCoordinators {
		n.pause()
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
	switch t := w.lone; {
	case w.several():
		w.coordinators[w.rng.IntN(modelCoordinators)].chaos()
	case t == nil:
	case w.chance(w.f.restart):
		w.logf("coordinator is killed")
		t.dead = true
		w.startLone(w.between(ms, 2*second))
	case w.chance(w.f.shutdown) && !t.stopping:
		w.step(&t.process, 0, t.shutDown)
	}
}

// heal stops fault injection.
func (w *world) heal() {
	w.logf("all faults end")
	w.calm = true
}

func lastLines(trace []string, n int) string { return strings.Join(trace[max(0, len(trace)-n):], "\n") }
