package fence

import "time"

// Sealer is the leader's side of one node's lease.
type Sealer struct {
	rec      Record
	revision int64
	// seen is when the sealed record was first seen.
	seen time.Duration
	// reopened has when re-opens have undone seals, oldest first, within QuarantineWindow.
	reopened []time.Duration

	// inheritWait is an error that only tests switch on.
	inheritWait bool
}

// Observe takes the record as the leader's view has it.
func (s *Sealer) Observe(now time.Duration, rec Record, revision int64) {
	if revision <= s.revision {
		return
	}
	if s.rec.State != Open && s.rec.State != "" && rec.State == Open {
		s.reopened = append(s.reopened, now)
	}
	if rec.State == Sealed {
		if s.seen = now; s.inheritWait {
			s.seen = now - rec.Remaining
		}
	}
	s.rec, s.revision = rec, revision
}

// Missing notes that the store has no record, for example because an operator deleted it. Seal then writes the last one again.
func (s *Sealer) Missing() { s.revision = 0 }

// Seal says what record to write, on the condition that it is still at that revision, so that the lease ends. False when
// it is no open lease.
func (s *Sealer) Seal(now time.Duration) (rec Record, revision int64, ok bool) {
	if s.rec.State != Open {
		return Record{}, 0, false
	}
	for len(s.reopened) > 0 && now-s.reopened[0] > QuarantineWindow {
		s.reopened = s.reopened[1:]
	}
	next := s.rec
	next.State, next.Quarantined = Sealing, len(s.reopened) >= 2
	return next, s.revision, true
}

// Expired says at which revision of the lease its pods may be bound elsewhere: it is sealed, and its time is over. Moves are
// conditioned on that revision.
func (s *Sealer) Expired(now time.Duration) (revision int64, ok bool) {
	if s.rec.State != Sealed || now < s.seen+s.rec.Remaining {
		return 0, false
	}
	return s.revision, true
}

// Remaining is how long Over still says no; false when that is not known, or it says yes.
func (s *Sealer) Remaining(now time.Duration) (time.Duration, bool) {
	if s.rec.State != Sealed || now >= s.seen+s.rec.Remaining {
		return 0, false
	}
	return s.seen + s.rec.Remaining - now, true
}

// LastChoice tells whether the node was barred of late, so that it is the last choice for placement.
func (s *Sealer) LastChoice(now time.Duration) bool {
	return s.rec.Quarantined && now < s.seen+s.rec.Remaining+time.Minute
}
