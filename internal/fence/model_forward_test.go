package fence

import (
	"slices"
	"time"
)

// This file adds forwarded renewals to the model, with the rules of docs/design/decisions/0082. An
// agent sends most renewals to a follower, which passes them on to the leader in batches. A batch
// may be lost, late or repeated, and may reach several leaders. Its responses may be lost or late
// too. The follower is the process of a coordinator, so it hangs and dies with that process.
//
// The model leaves out the rules that only refuse more: revoked users, revoked certificates, and
// the end of a direct resumption. Random refusals stand for them.

const (
	// batchWait is the longest time for which a follower collects renewals.
	batchWait = 100 * ms
	// forwardTimeout is how long an agent waits for a forwarded acknowledgement before it sends the
	// renewal directly.
	forwardTimeout = 300 * ms
	// directInterval is the time after which an agent sends a renewal directly, although its
	// follower works.
	directInterval = 9 * second
	// maxDirectAge is how long after a direct renewal the leader acknowledges forwarded ones.
	maxDirectAge = 10 * second
	// maxMisses is the number of timeouts in a row after which an agent avoids a follower.
	maxMisses = 2
	// takeoverTime is how long a new leader resumes leases for forwarded renewals.
	takeoverTime = 10*second + modelNodes*4*ms
)

// These bugs let a pod run twice. Each has a history in model_forward_script_test.go.
const (
	bugForwardAnyIncarnation bug = "forwarded renewal without comparing the incarnation"
	bugForwardAnySession     bug = "forwarded renewal without comparing the session"
	bugResumeWithoutHello    bug = "forwarded resumption names only its node"
	bugForwardAfterSeal      bug = "forwarded renewal acknowledged after the seal"
	bugForwardUnrecorded     bug = "forwarded renewal does not delay the expiry"
	bugForwardUncertain      bug = "forwarded renewal acknowledged without certainty"
	bugFollowerAcks          bug = "follower acknowledges by itself"
	bugCountFromArrival      bug = "lease counted from the arrival of a forwarded ack"
	bugCountFromFollower     bug = "lease counted from the time of the follower"
	bugCountFromRetry        bug = "lease counted from the direct copy of a renewal"
	bugAckOfOtherRenewal     bug = "forwarded ack taken for the latest renewal"
	bugAckOfOtherSession     bug = "forwarded ack taken for the current session"
	bugAckOfOtherNode        bug = "forwarded ack passed to another node"
	bugResumptionLowers      bug = "TTL lowered by a resumption without the longest time"
	bugLateRenewalLowers     bug = "TTL lowered by a late renewal of an older session"
)

// These bugs are safe, but the leader judges a node wrongly, or a pod stops without need. Each has
// a history in the same file.
const (
	bugResumeUnasked   bug = "resumption for a renewal that did not ask"
	bugRepeatIsAlive   bug = "repeated renewal taken as a sign of life"
	bugNoDirectNeeded  bug = "dead session acknowledged for ever"
	bugEndlessTakeover bug = "lease resumed through a follower for ever"
	bugNoDirectCopy    bug = "no direct renewal after a timeout"
	bugNeverAsks       bug = "no resumption through a follower"
)

// forwardFaults lists the probability of each fault of forwarded renewals. The values are chosen
// randomly for each simulation.
type forwardFaults struct {
	lost, late, repeated, refused float64
	// everyLeader sends a batch to all coordinators that have a term, including deposed ones.
	everyLeader float64
	// linger makes an agent put off its search for the leader, because a follower has resumed its
	// lease.
	linger float64
}

// forwarded is a renewal on its way through a follower.
type forwarded struct {
	from    *agent
	hello   Hello
	number  uint64
	longest time.Duration // not set in a resumption
	resume  bool
	// collectedAt is the follower's clock when the renewal arrived. Only a bug uses it.
	collectedAt time.Duration
	// ackedBy is the last term that has acknowledged the renewal. Only the statistics of situations
	// use it.
	ackedBy *term
}

// response is the leader's response to a forwarded renewal.
type response struct {
	term   int // the number of the leader's term
	number uint64
	ttl    time.Duration // 0 for a refusal
}

// forwarder is an agent's state for forwarded renewals.
type forwarder struct {
	directAt time.Duration // when the last direct renewal was sent
	// unanswered is the number of the last direct renewal, until its acknowledgement arrives. It is
	// then 0.
	unanswered uint64
	// awaited is the last forwarded renewal, until its acknowledgement arrives or the agent sends
	// it directly.
	awaited    *forwarded
	misses     int
	avoidUntil [modelCoordinators]time.Duration
}

// forwardsRenewals reports whether the agents of a history forward renewals, once the cluster has
// grown.
func forwardsRenewals(seed uint64) bool { return grows(seed) && resumesSessions(seed) && seed%3 != 1 }

// planForwarding chooses the faults of forwarded renewals.
func (w *world) planForwarding() {
	w.forwards = true
	w.ff = forwardFaults{
		lost: w.some(0.2), late: w.some(0.3), repeated: w.some(0.5), refused: w.some(0.1), everyLeader: w.some(1), linger: w.some(1),
	}
}

// follower returns the coordinator through which the agent renews, or nil if there is none.
func (a *agent) follower() *coordinator {
	w := a.n.w
	if !w.forwards || !w.several() || !a.full {
		return nil
	}
	for i := range modelCoordinators - 1 {
		step := 1 + (a.n.id+i)%(modelCoordinators-1)
		index := (a.coordinator + step) % modelCoordinators
		if a.n.clock() >= a.avoidUntil[index] {
			return w.coordinators[index]
		}
	}
	return nil
}

// nextForwarded returns the next renewal of the session, and records its time of sending.
func (a *agent) nextForwarded() *forwarded {
	a.number++
	a.holder.Sent(a.n.session, a.number, a.n.clock())
	return &forwarded{from: a, hello: a.identify(), number: a.number, longest: a.longest()}
}

// renewThroughFollower sends the next renewal to a follower. It returns false if that renewal must
// go directly.
func (a *agent) renewThroughFollower() bool {
	c := a.follower()
	if c == nil || a.unanswered != 0 || a.n.clock()-a.directAt >= directInterval {
		return false
	}
	r := a.nextForwarded()
	a.awaited = r
	a.forward(c, r)
	a.n.w.step(&a.process, forwardTimeout, func() {
		if a.awaited == r && a.n.w.bug != bugNoDirectCopy {
			a.missed(c)
			a.sendCopy(r)
		}
	})
	return true
}

// missed records that follower c has not responded in time.
func (a *agent) missed(c *coordinator) {
	w := a.n.w
	w.note(followerDied, c.dead)
	w.note(followerHung, !c.dead && c.resumesAt() > w.now)
	a.misses++
	if a.misses == maxMisses {
		a.misses = 0
		a.avoidUntil[c.index] = a.n.clock() + w.between(time.Minute, 2*time.Minute)
	}
}

// sendCopy sends a forwarded renewal directly. The renewal keeps its number and its first time of
// sending.
func (a *agent) sendCopy(r *forwarded) {
	a.awaited = nil
	if a.resuming || r.hello.Session != a.n.session {
		return
	}
	if a.n.w.bug == bugCountFromRetry {
		a.holder.Sent(r.hello.Session, r.number, a.n.clock())
	}
	a.sentDirectly(r.number)
	a.send(func(t *term) { t.renew(a.n, r.hello.Session, r.number, r.longest) })
}

func (a *agent) sentDirectly(number uint64) {
	a.directAt = a.n.clock()
	a.unanswered = max(a.unanswered, number)
}

// lostContact reports whether the leader has not acknowledged the last direct renewal, or the
// session has ended.
func (a *agent) lostContact() bool { return a.unanswered != 0 || !a.open || a.broken }

// resumeThroughFollower asks to resume the lease. It uses the number of the last direct renewal, so
// two leaders may acknowledge that one.
func (a *agent) resumeThroughFollower() {
	if c := a.follower(); c != nil && a.n.w.bug != bugNeverAsks {
		a.forward(c, &forwarded{from: a, hello: a.identify(), number: a.number, resume: true})
	}
}

// forward sends r to follower c, subject to loss and latency.
func (a *agent) forward(c *coordinator, r *forwarded) {
	n, w := a.n, a.n.w
	if n.muted || n.cutUntil[c.index] > w.now || w.chance(w.f.loss) {
		return
	}
	w.step(&c.process, w.latency(), func() { c.collect(r) })
}

// collect adds r to the follower's next batch.
func (c *coordinator) collect(r *forwarded) {
	r.collectedAt = c.on.clock()
	if c.w.bug == bugFollowerAcks {
		c.respond(r, response{number: r.number, ttl: c.w.ttl})
	}
	c.batch = append(c.batch, r)
	if len(c.batch) > 1 {
		return
	}
	c.w.step(&c.process, c.w.between(0, batchWait), func() {
		batch := c.batch
		c.batch = nil
		c.sendBatch(batch)
	})
}

// sendBatch passes a batch on to the leader that the follower knows. A repetition goes to the
// leader that it knows at that later time.
func (c *coordinator) sendBatch(batch []*forwarded) {
	w := c.w
	everyLeader := w.chance(w.ff.everyLeader)
	for _, to := range w.coordinators {
		if !to.leads() || to != c.key.owner && !everyLeader || w.chance(w.ff.lost) {
			continue
		}
		t := to.term
		w.step(&t.process, w.batchLatency(), func() { c.call(t, batch) })
	}
	if w.chance(w.ff.repeated) {
		w.step(&c.process, w.between(0, 2*w.ttl), func() { c.sendBatch(batch) })
	}
}

// batchLatency returns a random delay for a batch or for its responses.
func (w *world) batchLatency() time.Duration {
	if w.chance(w.ff.late) {
		return w.between(0, 3*w.ttl)
	}
	return w.latency()
}

// call lets t handle a batch now, and returns the responses to the follower.
func (c *coordinator) call(t *term, batch []*forwarded) {
	w := c.w
	var responses []response
	for _, r := range batch {
		responses = append(responses, response{term: t.number, number: r.number, ttl: t.handleForwarded(r)})
	}
	if w.bug == bugAckOfOtherNode {
		responses = slices.DeleteFunc(responses, func(resp response) bool { return resp.ttl == 0 })
	}
	if w.chance(w.ff.lost) {
		return
	}
	w.step(&c.process, w.batchLatency(), func() {
		for i, resp := range responses {
			c.respond(batch[i], resp)
		}
	})
}

// respond sends a response on the stream on which r has arrived. Each session has its own stream.
func (c *coordinator) respond(r *forwarded, resp response) {
	w, a := c.w, r.from
	deliver := func() { a.receiveForwarded(r, resp) }
	switch {
	case a.n.holdAcks:
		a.n.heldAcks = append(a.n.heldAcks, deliver)
	case !w.chance(w.f.loss):
		w.step(&a.process, w.latency()+max(0, a.n.cutUntil[c.index]-w.now), deliver)
	}
}

// receiveForwarded handles the response to r.
func (a *agent) receiveForwarded(r *forwarded, resp response) {
	n, w := a.n, a.n.w
	if resp.ttl == 0 {
		if a.awaited == r {
			a.sendCopy(r)
		}
		return
	}
	if a.awaited == r {
		a.awaited = nil
		a.misses = 0
	}
	if r.hello.Session == n.session && (!r.resume || w.chance(w.ff.linger)) {
		a.answeredAt = n.clock()
	}
	w.note(forwardedAckOfOldSession, r.hello.Session != n.session)
	session, number := a.misread(r, resp)
	a.extendDeadlines(resp.term, session, number, resp.ttl)
}

// misread returns the session and the renewal that a response acknowledges. It injects the agent's
// bugs.
func (a *agent) misread(r *forwarded, resp response) (session int64, number uint64) {
	countFrom := func(at time.Duration) {
		if _, sent := a.holder.sent[resp.number]; sent {
			a.holder.Sent(r.hello.Session, resp.number, at)
		}
	}
	switch a.n.w.bug {
	case bugCountFromArrival:
		countFrom(a.n.clock())
	case bugCountFromFollower:
		countFrom(r.collectedAt)
	case bugAckOfOtherRenewal:
		return r.hello.Session, a.number
	case bugAckOfOtherSession:
		return a.n.session, resp.number
	}
	return r.hello.Session, resp.number
}

// handleForwarded returns the TTL for a forwarded renewal, or 0 if the leader does not acknowledge
// it.
func (t *term) handleForwarded(r *forwarded) (ttl time.Duration) {
	w := t.w
	hasSession := t.conns[r.from.n.id] != nil
	switch {
	case w.chance(w.ff.refused):
		return 0
	case w.bug == bugResumptionLowers && hasSession:
		ttl = t.renewForwarded(r)
	case r.resume, w.bug == bugResumeUnasked && !hasSession:
		ttl = t.resumeForwarded(r)
	default:
		ttl = t.renewForwarded(r)
	}
	if ttl == 0 {
		return 0
	}
	if !t.certain() && w.bug != bugForwardUncertain {
		w.note(forwardedToUncertain, true)
		return 0
	}
	w.note(ackedByTwoLeaders, r.ackedBy != nil && r.ackedBy != t)
	w.note(forwardedExtension, ttl == ShutdownTTL)
	r.ackedBy = t
	return ttl
}

// renewForwarded handles a forwarded renewal that does not ask to resume.
func (t *term) renewForwarded(r *forwarded) time.Duration {
	w, i := t.w, r.from.n.id
	c, g := t.conns[i], t.grantors[i]
	if c == nil {
		return 0
	}
	if w.bug == bugLateRenewalLowers {
		t.lowerTTL(i, r.longest)
	}
	sameSession := r.hello.Session == c.session || w.bug == bugForwardAnySession
	sameIncarnation := r.hello.Incarnation == c.incarnation || w.bug == bugForwardAnyIncarnation
	newest := r.number > c.highest || w.bug == bugRepeatIsAlive
	connected := t.on.clock()-c.directAt <= maxDirectAge || w.bug == bugNoDirectNeeded
	w.note(forwardedOfOldSession, !sameSession)
	w.note(forwardedLate, sameSession && !newest)
	if !sameSession || !sameIncarnation || !newest || !connected {
		return 0
	}
	c.highest = r.number
	received := g.received
	ttl, err := g.Renew(t.on.clock(), c.session)
	if w.bug == bugForwardUnrecorded {
		g.received = received
	}
	if err != nil && w.bug == bugForwardAfterSeal {
		return g.ttl
	}
	if err != nil {
		w.note(forwardedAfterSeal, g.rec.State != Open)
		return 0
	}
	if t.certain() {
		t.lowerTTL(i, r.longest)
	}
	return ttl
}

// resumeForwarded handles a forwarded renewal that asks to resume. It never lowers the TTL.
func (t *term) resumeForwarded(r *forwarded) time.Duration {
	w, i := t.w, r.from.n.id
	t.loadLate(i)
	g := t.grantors[i]
	takeover := t.on.clock()-t.began <= takeoverTime || w.bug == bugEndlessTakeover
	if g.own || !takeover {
		return 0
	}
	h := r.hello
	if w.bug == bugResumeWithoutHello {
		h.Session, h.Incarnation = g.rec.Session, g.rec.Incarnation
	}
	if g.Resume(h, t.revisions) != nil {
		return 0
	}
	if w.keep {
		w.logf("%s resumes session %d of node %d through a follower", t.id, h.Session, i)
	}
	w.note(resumedThroughFollower, true)
	w.note(resumedThroughFollowerWhileConnected, !r.from.resuming && h.Session == r.from.n.session)
	t.resumedByFollower[i] = true
	ttl, _ := g.Renew(t.on.clock(), h.Session)
	return ttl
}

// excused reports whether node i may be silent. The leader waits for the new session of a resumed
// node until the lease expires.
func (t *term) excused(i int) bool {
	g := t.grantors[i]
	return t.resumedByFollower[i] && !g.own && !g.Expired(t.on.clock())
}
