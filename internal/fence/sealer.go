package fence

import "time"

// Sealer is the leader's side of one node's lease. When the node is lost, the Sealer seals the
// lease (closes it to renewals). It then decides when the node's fenced pods, which must never run
// twice, may move. Whenever a leader starts, it must use a new, zero Sealer.
type Sealer struct {
	rec      Record
	revision int64
	// seen is the time at which the lease was first observed in the state Sealed.
	seen time.Duration
	// reopened lists the times at which the node reconnected after the leader had closed its lease
	// to renewals, oldest first.
	reopened []time.Duration

	// avoidUntil is the monotonic time until which the scheduler prefers other nodes. It is set if
	// the leader had to close the node's lease several times within QuarantineWindow. Unlike
	// Record.Quarantined, the field stays set when the node reconnects.
	avoidUntil time.Duration
}

// Observe applies a lease record that was read from the store. It ignores a record with an outdated
// revision.
func (s *Sealer) Observe(now time.Duration, rec Record, revision int64) {
	if revision <= s.revision {
		return
	}
	if s.rec.State != Open && s.rec.State != "" && rec.State == Open {
		s.reopened = append(s.reopened, now)
	}
	if rec.State == Sealed {
		s.seen = now
		if rec.Quarantined {
			s.avoidUntil = now + rec.Remaining + time.Minute
		}
	}
	s.rec, s.revision = rec, revision
}

// Missing records that the lease was deleted from the store, for example by an admin. The next call
// of Seal recreates the lease from its last known state.
func (s *Sealer) Missing() { s.revision = 0 }

// Seal begins to close the lease to renewals. It returns a record in the state Sealing, or false if
// the lease is not open. The caller must write the record with a compare-and-swap on the returned
// revision.
func (s *Sealer) Seal(now time.Duration) (rec Record, revision int64, ok bool) {
	if s.rec.State != Open {
		return Record{}, 0, false
	}
	for len(s.reopened) > 0 && now-s.reopened[0] > QuarantineWindow {
		s.reopened = s.reopened[1:]
	}
	next := s.rec
	next.State = Sealing
	next.Quarantined = len(s.reopened) >= 2
	return next, s.revision, true
}

// Expired reports whether the lease is Sealed (closed to renewals) and its remaining time has
// passed. Only then may the leader move the node's pods that must never run twice. The transaction
// that moves such a pod must check that the lease is still at the returned revision.
func (s *Sealer) Expired(now time.Duration) (revision int64, ok bool) {
	if s.rec.State != Sealed || now < s.seen+s.rec.Remaining {
		return 0, false
	}
	return s.revision, true
}

// Remaining returns the time until a Sealed lease (a lease that is closed to renewals) expires. It
// returns false if the lease is in another state, or has already expired.
func (s *Sealer) Remaining(now time.Duration) (time.Duration, bool) {
	if s.rec.State != Sealed || now >= s.seen+s.rec.Remaining {
		return 0, false
	}
	return s.seen + s.rec.Remaining - now, true
}

// Unreliable reports whether the scheduler should prefer other nodes, because this node has
// recently lost its lease several times. See QuarantineWindow.
func (s *Sealer) Unreliable(now time.Duration) bool { return now < s.avoidUntil }
