package fence

import "time"

// Hello is what an agent says of itself to open a session.
type Hello struct {
	Session int64
	Incarnation
}

// Grantor is the coordinator's side of one node's lease: one run of a coordinator, its clock, one node.
type Grantor struct {
	self  string
	ttl   time.Duration
	start time.Duration

	rec      Record
	revision int64
	// missing is set while the store has no record, though there was one at revision.
	missing bool
	// open is set while renewals of rec's session are acknowledged.
	open bool
	// received is when the last sign of life of rec's session came.
	received time.Duration
	// seen is when rec was first seen here.
	seen time.Duration
	// extended is set once the hold is written: this session is acknowledged with the record's T. stands is set once it has been, and before is
	// the T that the record had.
	extended, extensionAcked bool
	ttlBeforeExtension       time.Duration
	grantorFaults
}

// grantorFaults are errors that only tests switch on, to see that they are caught.
type grantorFaults struct {
	noMargin, ackAfterSeal, noRestartWait, cancelAckedExtension bool
}

// NewGrantor is the lease of a node as this run finds it now: rec is what is stored (the zero Record where nothing is), at
// revision; start is when this run began: no earlier run has acknowledged anything since.
func NewGrantor(self string, ttl time.Duration, rec Record, revision int64, start, now time.Duration) *Grantor {
	return &Grantor{self: self, ttl: ttl, start: start, rec: rec, revision: revision, seen: now}
}

// Record is the lease as it was last seen, with the revision that the next write is conditioned on: 0 if the record is missing.
func (o *Grantor) Record() (Record, int64) {
	if o.missing {
		return o.rec, 0
	}
	return o.rec, o.revision
}

// Missing notes that the store has no record, for example because an operator deleted it. The last record still counts for the
// waits that follow from it.
func (o *Grantor) Missing() { o.missing = true }

// Received is when the last sign of life came, and whether there was one in this run.
func (o *Grantor) Received() (at time.Duration, ok bool) { return o.received, o.received != 0 }

// margin is M, for the record's T.
func (o *Grantor) margin() time.Duration {
	if o.noMargin {
		return 0
	}
	return Margin(o.rec.TTL)
}

// expiry is when every deadline of the record's session has certainly passed.
func (o *Grantor) expiry() time.Duration {
	switch {
	case o.rec.State == "":
		return o.start
	case o.rec.State == Sealed:
		return o.seen + o.rec.Remaining
	case o.rec.Grantor == o.self && o.received != 0:
		return o.received + o.rec.TTL + o.margin()
	case o.noRestartWait:
		return o.start
	}
	// An earlier run acknowledged last: it did so before this one began.
	return o.start + o.rec.TTL + o.margin()
}

// Expired tells whether every deadline of the record's session has certainly passed, sealed or not.
func (o *Grantor) Expired(now time.Duration) bool { return now >= o.expiry() }

// Admit returns the record to write, on the condition that the lease is still at the revision of Record, to open the session; or why it
// is refused.
func (o *Grantor) Admit(now time.Duration, h Hello) (Record, error) {
	same := o.rec.Same(h.Incarnation)
	switch {
	case o.rec.State == "":
	case o.rec.Quarantined && now < o.expiry()+QuarantineGrace:
		return Record{}, ErrQuarantined
	case !same && now < o.expiry() && !o.rebooted(now, h.Incarnation):
		return Record{}, ErrNameTaken
	case o.rec.Instance == h.Instance && h.Session <= o.rec.Session:
		return Record{}, ErrStale
	}
	next := Record{State: Open, Grantor: o.self, Session: h.Session, Incarnation: h.Incarnation, TTL: o.ttl}
	if same {
		// Deadlines of the session before may still stand on the longer T.
		next.TTL = max(next.TTL, o.rec.TTL)
	} else {
		o.open = false // a renewal of the session before may come while the record is written
	}
	return next, nil
}

// rebooted reports whether the machine of the record's session has booted since, so that nothing of it runs any more.
func (o *Grantor) rebooted(now time.Duration, next Incarnation) bool {
	return o.rec.EndedBy(next) && now-max(o.start, o.received) >= MinRebootTime
}

// Opened says that the record of Admit was written at revision; received is when Hello came. An answer that comes after a
// newer record was seen opens nothing: false.
func (o *Grantor) Opened(received time.Duration, rec Record, revision int64) bool {
	if revision < o.revision {
		return false
	}
	o.missing = false
	o.rec, o.revision, o.received, o.open, o.extended, o.extensionAcked = rec, revision, max(o.received, received), true, false, false
	return true
}

// Revision is that of the record while session's lease is open and acknowledged here. A hold, or its end, changes it.
func (o *Grantor) Revision(session int64) (int64, bool) {
	return o.revision, o.open && session == o.rec.Session
}

// Observe takes the record as the store has it. It never goes back to an older one.
func (o *Grantor) Observe(now time.Duration, rec Record, revision int64) {
	if revision >= o.revision {
		o.missing = false
	}
	if revision <= o.revision {
		return
	}
	if rec.State != Open || rec.Grantor != o.self || rec.Session != o.rec.Session {
		if !o.ackAfterSeal {
			o.open = false
		}
	}
	o.rec, o.revision, o.seen = rec, revision, now
}

// Renew takes a renewal and says how long it lasts from when it was sent. ErrNotOpen ends the session.
func (o *Grantor) Renew(now time.Duration, session int64) (ttl time.Duration, err error) {
	if !o.open || session != o.rec.Session {
		return 0, ErrNotOpen
	}
	o.received = now
	if o.extended {
		o.extensionAcked = true
		return o.rec.TTL, nil
	}
	return min(o.ttl, o.rec.TTL), nil
}

// LowerTTL says what record to write when nothing stands on a longer T any more; false when there is nothing to lower.
func (o *Grantor) LowerTTL(longest time.Duration) (Record, bool) {
	if !o.open || o.extended || o.rec.TTL <= o.ttl || longest > o.ttl {
		return Record{}, false
	}
	next := o.rec
	next.TTL = o.ttl
	return next, true
}

// Seal answers a sealing record that See has taken: from now on nothing of that session is acknowledged, and the sealed
// record says how long it takes until all that was is over. False when there is nothing to answer.
func (o *Grantor) Seal(now time.Duration) (Record, bool) {
	if o.rec.State != Sealing {
		return Record{}, false
	}
	if !o.ackAfterSeal {
		o.open = false
	}
	next := o.rec
	next.State, next.Remaining = Sealed, max(0, o.expiry()-now)
	return next, true
}

// Extend says what record to write before an orderly stop, so that fenced pods outlive it; false when none is open.
func (o *Grantor) Extend() (Record, bool) {
	if !o.open {
		return Record{}, false
	}
	next := o.rec
	next.TTL, o.ttlBeforeExtension = max(next.TTL, ShutdownTTL), next.TTL
	return next, true
}

// ExtensionAcked reports whether a renewal has been acknowledged with the hold.
func (o *Grantor) ExtensionAcked() bool { return o.extensionAcked }

// CancelExtension returns the record to write in place of a hold with which nothing was acknowledged, because the session ended first. It ends the
// session for good. False when there is no such hold.
func (o *Grantor) CancelExtension() (Record, bool) {
	if !o.extended || o.extensionAcked && !o.cancelAckedExtension {
		return Record{}, false
	}
	o.open = false
	next := o.rec
	next.TTL = o.ttlBeforeExtension
	return next, true
}

// Written says that a record of Lower, Hold or Seal was written at revision.
func (o *Grantor) Written(now time.Duration, rec Record, revision int64) {
	if revision < o.revision {
		return
	}
	o.missing = false
	if revision > o.revision {
		o.seen = now
	}
	// See may have taken this very record before.
	o.extended = o.extended || o.open && rec.TTL >= max(ShutdownTTL, o.rec.TTL)
	o.rec, o.revision = rec, revision
}
