package fence

import (
	"math"
	"strconv"
	"time"
)

// This file adds resumed sessions to the model. An agent resumes its last synced session with any
// term that it reaches, including the same one and a deposed one. It waits a random time for its
// turn, and then opens a new session.

// These bugs need a resumed session. Each has a history in model_script_test.go.
const (
	bugResumeRestored    bug = "resume after a restore"
	bugResumeInRecovery  bug = "resume while a binding is unconfirmed"
	bugResumeRecovered   bug = "resume after the recovery has taken the pod"
	bugResumeSealed      bug = "resume after a seal"
	bugResumeAdmitted    bug = "resume after a new session was admitted"
	bugResumeCancelled   bug = "resume after a cancelled extension"
	bugResumeSuccessor   bug = "resume of a session of a later term"
	bugAnyIncarnation    bug = "resume without comparing the incarnation"
	bugAnySession        bug = "resume without comparing the session"
	bugExpiryFromRenewal bug = "expiry without the start of the term"
	bugExpiryFromStart   bug = "expiry without the last renewal"
	bugLowerInherited    bug = "TTL lowered in an inherited session"
	bugCancelInherited   bug = "extension cancelled in an inherited session"
	bugNumbersReused     bug = "renewal numbers reused"
)

// situation is something that random histories must reach. Otherwise they would prove nothing about
// it.
type situation int

const (
	resumedInSameTerm situation = iota
	resumedAfterTakeover
	resumedAfterTwoTakeovers
	resumedBackWithDeposed
	resumedWithLongerSetting
	resumedWithShorterSetting
	resumedExtendedLease
	refusedInRecovery
	refusedRestored
	refusedSealed
	refusedCancelled
	refusedSuccessor
	sealedAfterResume
	extendedAfterResume
	rebootAfterResume
	copyAfterResume
	lateAck
	lowered
	restoredMovedBinding
	confirmedBinding
	stoppedWhilePartitioned
	sealedAfterPartitionStop
	readyAfterPartitionStop
	followerDied
	followerHung
	forwardedLate
	forwardedOfOldSession
	forwardedAckOfOldSession
	forwardedAfterSeal
	forwardedToUncertain
	forwardedExtension
	ackedByTwoLeaders
	resumedThroughFollower
	resumedThroughFollowerWhileConnected
	situations // their number
)

func (w *world) note(s situation, reached bool) { w.reached[s] = w.reached[s] || reached }

// resumesSessions reports whether the agents of a history resume their sessions.
func resumesSessions(seed uint64) bool { return seed%5 != 1 }

// adopted reports whether g has renewed a session of an earlier term, and has opened none itself.
func adopted(g *Grantor) bool { return !g.own && g.received > 0 }

// reconnect resumes the session if it has had its full sync, and otherwise opens a new one.
func (a *agent) reconnect() {
	if a.n.w.resumes && a.full {
		a.send(a.resumption())
	} else {
		a.hello()
	}
}

// resumption returns the next renewal of a resumed session.
func (a *agent) resumption() func(*term) {
	n, w := a.n, a.n.w
	if !a.resuming {
		a.resuming = true
		a.turnAt = w.now
		if w.chance(0.5) {
			a.turnAt += w.hang()
		}
		if w.bug == bugNumbersReused {
			a.number = 0
		}
	}
	a.open = true
	a.number++
	h := a.identify()
	number := a.number
	longest := a.longest()
	a.holder.Sent(h.Session, number, n.clock())
	a.sentDirectly(number)
	return func(t *term) { t.resume(a, h, number, longest) }
}

// leave opens a new session, if the agent still resumes the given one.
func (a *agent) leave(session int64) {
	if session == a.n.session {
		a.hello()
	}
}

// resume handles a renewal of a resumed session.
func (t *term) resume(a *agent, h Hello, number uint64, longest time.Duration) {
	w, n := t.w, a.n
	t.loadLate(n.id)
	g := t.grantors[n.id]
	if t.resumeWithBug(g, h) != nil {
		w.logf("%s refuses to resume session %d of node %d", t.id, h.Session, n.id)
		t.noteRefusal(g, h)
		w.step(&a.process, t.latency(n), func() { a.leave(h.Session) })
		return
	}
	ttl, err := g.Renew(t.on.clock(), g.rec.Session)
	if err != nil || !t.certain() {
		return
	}
	if w.keep {
		w.logf("%s resumes session %d of node %d for %v", t.id, h.Session, n.id, ttl)
	}
	t.noteResumption(g, a)
	t.sendAck(a, func() {
		a.ack(t, h.Session, number, ttl)
		if w.now >= max(a.turnAt, n.syncFrom) {
			a.leave(h.Session)
		}
	})
	t.lowerTTL(n.id, longest)
}

// loadLate simulates a Grantor that is created on first use. The view may then have the writes of a
// later term.
func (t *term) loadLate(i int) {
	if !t.unloaded[i] {
		return
	}
	t.unloaded[i] = false
	unused := t.grantors[i]
	t.grantors[i] = NewGrantor(t.id, unused.ttl, t.view.leases[i], t.view.leaseAt[i], unused.start, t.on.clock())
}

// resumeWithBug calls Resume. An injected bug first changes the input of one check, so that it
// passes.
func (t *term) resumeWithBug(g *Grantor, h Hello) error {
	r := t.revisions
	switch t.w.bug {
	case bugResumeRestored:
		r.Generation = h.Generation
		r.RecoveryTermStart = 0
	case bugResumeInRecovery:
		r.RecoveryTermStart = r.Generation
	case bugResumeRecovered:
		if !t.view.recovering {
			r.RecoveryTermStart = r.Generation
		}
	case bugResumeSealed:
		g.open = g.open || g.rec.State != Open
	case bugResumeAdmitted:
		g.open = g.open || g.replaced == g.revision
	case bugResumeCancelled:
		g.open = g.open || g.extended && g.rec.State == Open
	case bugResumeSuccessor:
		r.Claim = math.MaxInt64
	case bugAnyIncarnation:
		h.Incarnation = g.rec.Incarnation
	case bugAnySession:
		h.Session = g.rec.Session
	}
	return g.Resume(h, r)
}

// breakExpiry injects the bugs in the expiry of a resumed lease, just before its seal.
func (w *world) breakExpiry(g *Grantor) {
	switch {
	case !adopted(g) || g.rec.State != Sealing:
	case w.bug == bugExpiryFromRenewal:
		g.start = 0
	case w.bug == bugExpiryFromStart:
		g.received = 0
	}
}

func (t *term) noteRefusal(g *Grantor, h Hello) {
	if h.Session != g.rec.Session || !g.rec.Same(h.Incarnation) {
		return
	}
	t.w.note(refusedInRecovery, t.view.recovering && g.inherited && g.revision > t.view.generation)
	t.w.note(refusedRestored, g.revision == t.view.generation)
	t.w.note(refusedSealed, g.rec.State != Open)
	t.w.note(refusedCancelled, g.rec.State == Open && g.extended)
	t.w.note(refusedSuccessor, g.inherited && g.revision >= t.revisions.Claim)
}

func (t *term) noteResumption(g *Grantor, a *agent) {
	w := t.w
	takeover := t.of != nil && !g.own && a.newestTerm > 0 && a.newestTerm < t.number
	w.note(resumedInSameTerm, g.own)
	w.note(resumedAfterTakeover, takeover)
	w.note(resumedAfterTwoTakeovers, takeover && g.rec.Grantor != "term "+strconv.Itoa(a.newestTerm))
	w.note(resumedBackWithDeposed, t.number < a.newestTerm)
	w.note(resumedWithLongerSetting, g.ttl > g.rec.TTL)
	w.note(resumedWithShorterSetting, g.ttl < g.rec.TTL && g.rec.TTL < ShutdownTTL)
	w.note(resumedExtendedLease, !g.own && g.rec.TTL == ShutdownTTL)
}
