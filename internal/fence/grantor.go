package fence

import "time"

// Hello is an agent's request to open or resume a session.
type Hello struct {
	Session int64
	// Generation identifies the last restore of the store from a snapshot, as the agent knew it in
	// its latest session. Only Resume uses it, to detect that the store has been restored since
	// then.
	Generation int64
	Incarnation
}

// Grantor is the coordinator's side of one node's lease.
//
// Methods that return a new Record do not store it. The caller writes the record with a
// compare-and-swap on the revision from [Grantor.Record]. If the write succeeds, the caller calls
// Opened or Written.
type Grantor struct {
	self  string
	ttl   time.Duration
	start time.Duration

	rec      Record
	revision int64
	// missing is true if the lease has been deleted from the store. The field rec then keeps the
	// last known value.
	missing bool
	// open is true while this coordinator acknowledges lease renewals from the session that rec
	// names.
	open bool
	// inherited is true if rec is an open lease that an earlier leader has written. This leader may
	// then continue the lease's session; see Resume. inherited becomes false when the lease is
	// resumed, closed to renewals, or replaced.
	inherited bool
	// own is true once this leader has opened a session for the node. From then on, the agent
	// ignores the acknowledgements of earlier leaders.
	own bool
	// replaced is the revision of the last lease record that Admit has taken away, to give the
	// node's name to another Incarnation. Opened refuses this revision, so that the old agent's
	// session stays closed.
	replaced int64
	// received is when the agent's last request to open or renew the lease arrived.
	received time.Duration
	// seen is the monotonic time at which this process first saw the current revision of the lease.
	seen time.Duration
	// extending is true once Extend has returned a record in this session. The caller may still be
	// writing that record.
	extending bool
	// extended is true once the lease has been stored with a longer TTL, to prepare for a graceful
	// coordinator shutdown.
	extended bool
	// extensionAcked is true once a renewal has been acknowledged with the longer TTL from Extend.
	extensionAcked     bool
	ttlBeforeExtension time.Duration
}

// NewGrantor returns a Grantor for a node's lease, which is stored at the given revision. Pass a
// zero Record if the node has no lease. Each period of leadership (term) needs new Grantors, and
// the parameter self identifies the term. The parameter start is the time by which all earlier
// leaders have stopped acknowledging renewals. That time may be in the future: see [TakeoverWait].
func NewGrantor(self string, ttl time.Duration, rec Record, revision int64, start, now time.Duration) *Grantor {
	return &Grantor{self: self, ttl: ttl, start: start, rec: rec, revision: revision, seen: now, inherited: rec.State == Open}
}

// Record returns the last known lease record, and the revision to use in the next compare-and-swap.
// The revision is 0 if the store has no such record.
func (g *Grantor) Record() (Record, int64) {
	if g.missing {
		return g.rec, 0
	}
	return g.rec, g.revision
}

// Missing records that the lease was deleted from the store, for example by an admin. The deletion
// does not change when the lease expires.
func (g *Grantor) Missing() { g.missing = true }

// expiry returns when the lease expires, on the monotonic clock. By then, the node has killed all
// pods that depend on the lease.
func (g *Grantor) expiry() time.Duration {
	switch {
	case g.rec.State == "":
		return g.start
	case g.rec.State == Sealed:
		return g.seen + g.rec.Remaining
	case g.rec.Grantor == g.self && g.own:
		return g.received + g.rec.TTL + Margin(g.rec.TTL)
	}
	// The lease comes from an earlier leader. That leader may acknowledge renewals until g.start,
	// even if the current leader has resumed the session. So count the TTL from g.start at the
	// earliest.
	return max(g.start, g.received) + g.rec.TTL + Margin(g.rec.TTL)
}

// Expired reports whether the lease has expired, so that the node has killed all pods that depend
// on it. The result can be true in any state of the lease, not only in the state Sealed.
func (g *Grantor) Expired(now time.Duration) bool { return now >= g.expiry() }

// Admit checks an agent's request for a new session. It returns the lease record that the caller
// must store to open the session.
// It fails with ErrQuarantined, ErrNameTaken or ErrStale.
func (g *Grantor) Admit(now time.Duration, h Hello) (Record, error) {
	same := g.rec.Same(h.Incarnation)
	switch {
	case g.rec.State == "":
	case g.rec.Quarantined && now < g.expiry()+QuarantineGrace:
		return Record{}, ErrQuarantined
	case !same && now < g.expiry() && !g.rebooted(now, h.Incarnation):
		return Record{}, ErrNameTaken
	case g.rec.DataDirID == h.DataDirID && h.Session <= g.rec.Session:
		return Record{}, ErrStale
	}
	g.inherited = false
	next := Record{State: Open, Grantor: g.self, Session: h.Session, Incarnation: h.Incarnation, TTL: g.ttl}
	if same {
		// Keep the previous session's TTL if it is longer, because running pods may still have
		// deadlines based on that TTL.
		next.TTL = max(next.TTL, g.rec.TTL)
	} else {
		// A different agent, or the same agent after a reboot, takes over the node's name. Close
		// the previous session now, so that it can't renew the lease while the new record is being
		// written.
		g.open = false
		g.replaced = g.revision
	}
	return next, nil
}

// Revisions are the revisions of the store that decide which sessions a leader may resume. They
// don't change during its term.
type Revisions struct {
	// Generation is the revision of the last restore's writes, or 1 if the store was never
	// restored.
	Generation int64
	// RecoveryTermStart is the revision at which the last leader of the recovery from a restore
	// began. While the recovery lasts, that is the current leader. It is 0 if the store was never
	// restored.
	RecoveryTermStart int64
	// Claim is the revision at which this coordinator became the leader.
	Claim int64
}

// Resume reopens a session whose connection has ended, so that Renew acknowledges it again. This
// also works for a session that an earlier leader has opened, and it needs no write to the store.
// If Resume returns ErrNotOpen, the agent must open a new session.
//
// Resuming is safe for this reason: before the leader takes pods from a node, it seals the lease
// (closes it to renewals), and only a new session can reopen it. So if the lease is still Open for
// this session, no pod has been taken from the node.
//
// A restore from a snapshot is the exception. It writes every lease as Open, and the leader that
// ends the recovery takes pods from nodes without a seal. That leader knows only the sessions that
// it has opened itself, and waits until all others have expired. So no leader may ever resume those
// others, which are the leases up to the revision r.RecoveryTermStart.
//
// If this coordinator has lost the leadership, it may see leases that its successor has written
// after r.Claim. Resume refuses these leases.
// The successor assumes that no earlier leader renews them. If this coordinator did renew them, the
// successor would move pods that still run.
func (g *Grantor) Resume(h Hello, r Revisions) error {
	fromEarlierTerm := g.inherited && g.revision < r.Claim
	renewable := g.open || fromEarlierTerm
	sameSession := h.Session == g.rec.Session && g.rec.Same(h.Incarnation)
	endedByRestore := h.Generation != r.Generation || g.revision <= r.RecoveryTermStart
	if !sameSession || endedByRestore || g.missing || !renewable {
		return ErrNotOpen
	}
	g.open = true
	g.inherited = false
	return nil
}

// rebooted reports whether the node has certainly rebooted since its last session was opened. The
// second argument identifies the agent that is now connecting.
func (g *Grantor) rebooted(now time.Duration, next Incarnation) bool {
	return g.rec.EndedBy(next) && now-max(g.start, g.received) >= MinRebootTime
}

// Opened marks a session as open. Call it after storing the lease record that Admit returned, and
// pass the revision of that write. The parameter received is when the agent's session request
// arrived. If g has already seen a newer lease record, or has given the node's name to another
// agent since then, Opened returns false and the session stays closed.
func (g *Grantor) Opened(received time.Duration, rec Record, revision int64) bool {
	if revision < g.revision || revision == g.replaced {
		return false
	}
	g.missing = false
	g.rec = rec
	g.revision = revision
	g.received = max(g.received, received)
	g.open = true
	g.own = true
	g.extending = false
	g.extended = false
	g.extensionAcked = false
	return true
}

// Revision returns the revision of the stored lease, and reports whether the lease is open for the
// given session. The revision changes when the TTL is extended or lowered.
func (g *Grantor) Revision(session int64) (int64, bool) {
	return g.revision, g.open && session == g.rec.Session
}

// Observe updates g with a lease record from the store. It ignores a record with an outdated
// revision. g stops acknowledging renewals if the lease is no longer Open, or if it now belongs to
// another leader or session.
func (g *Grantor) Observe(now time.Duration, rec Record, revision int64) {
	if revision >= g.revision {
		g.missing = false
	}
	if revision <= g.revision {
		return
	}
	g.inherited = false
	if rec.State != Open || rec.Grantor != g.rec.Grantor || rec.Session != g.rec.Session {
		g.open = false
	}
	g.rec = rec
	g.revision = revision
	g.seen = now
}

// Renew handles a renewal and returns the TTL for the acknowledgement. If it returns ErrNotOpen,
// the caller must close the session.
func (g *Grantor) Renew(now time.Duration, session int64) (ttl time.Duration, err error) {
	if !g.open || session != g.rec.Session {
		return 0, ErrNotOpen
	}
	g.received = now
	if g.extended {
		g.extensionAcked = true
		return g.rec.TTL, nil
	}
	return min(g.ttl, g.rec.TTL), nil
}

// LowerTTL returns a lease record that lowers the stored TTL, such as ShutdownTTL, to the
// configured TTL. The parameter longest comes from the agent: it is the time until the last of the
// node's pods reaches its lease deadline. LowerTTL returns false if:
//   - no session is open;
//   - an earlier leader has opened the session, so its acknowledgement with the longer TTL may
//     still reach the agent;
//   - this coordinator has begun to extend the lease for its own shutdown. Observe may see the
//     longer TTL before Written is called.
//     A write that lowers the TTL at that moment would succeed, and Renew would still grant the
//     longer TTL until Observe sees that write;
//   - the stored TTL is already low enough;
//   - a pod may still run for longer than the configured TTL.
func (g *Grantor) LowerTTL(longest time.Duration) (Record, bool) {
	if !g.open || !g.own || g.extending || g.rec.TTL <= g.ttl || longest > g.ttl {
		return Record{}, false
	}
	next := g.rec
	next.TTL = g.ttl
	return next, true
}

// Seal stops acknowledging renewals and returns a lease record in the state Sealed. The record
// contains the time left until the lease deadlines of all pods have passed. The leader must first
// have set the lease's state to Sealing. In any other state, Seal returns false.
func (g *Grantor) Seal(now time.Duration) (Record, bool) {
	if g.rec.State != Sealing {
		return Record{}, false
	}
	g.open = false
	next := g.rec
	next.State = Sealed
	next.Remaining = max(0, g.expiry()-now)
	return next, true
}

// Extend returns a lease record whose TTL is at least ShutdownTTL. The coordinator writes it before
// a graceful shutdown. Extend returns false if no session is open.
func (g *Grantor) Extend() (Record, bool) {
	if !g.open {
		return Record{}, false
	}
	g.extending = true
	next := g.rec
	g.ttlBeforeExtension = next.TTL
	next.TTL = max(next.TTL, ShutdownTTL)
	return next, true
}

// ExtensionAcked reports whether a renewal has been acknowledged with the longer TTL from Extend.
func (g *Grantor) ExtensionAcked() bool { return g.extensionAcked }

// CancelExtension undoes Extend. It closes the session and returns the lease record with its
// previous TTL.
//
// It does nothing and returns false if:
//   - the TTL is not extended;
//   - a renewal has already granted the longer TTL;
//   - an earlier leader has opened the session. The previous TTL may then be below the configured
//     TTL, and Renew grants the configured TTL as soon as Observe has seen the extended record. So
//     the previous TTL could be shorter than a TTL that the agent has received.
func (g *Grantor) CancelExtension() (Record, bool) {
	if !g.extended || !g.own || g.extensionAcked {
		return Record{}, false
	}
	g.open = false
	next := g.rec
	next.TTL = g.ttlBeforeExtension
	return next, true
}

// Written tells the Grantor that rec is now stored at the given revision. Call it after writing a
// record from LowerTTL, Extend or Seal.
func (g *Grantor) Written(now time.Duration, rec Record, revision int64) {
	if revision < g.revision {
		return
	}
	g.missing = false
	if revision > g.revision {
		g.seen = now
	}
	// Detect whether rec comes from Extend: such a record has a TTL of at least ShutdownTTL. The
	// test also accepts a TTL equal to g.rec.TTL, because Observe may already have copied this
	// write to g.rec.
	if g.open && rec.TTL >= max(ShutdownTTL, g.rec.TTL) {
		g.extended = true
	}
	g.rec, g.revision = rec, revision
}
