package loadtest

import (
	"time"

	"github.com/musterhq/muster/agent/prober"
)

// schedule is when one probe is due, in ns since 1970: once a period, counted from its first attempt. The schedule
// does not move with the engine: an attempt that comes late makes no later one due later, one that never comes is missed, and
// one between two times, as the engine makes after a doubted one, is in the place of none. The zero schedule is a probe that has
// not been asked.
type schedule struct {
	// due is when the next attempt is.
	due int64
}

// dueResolution is how exactly the due time of a first attempt is known, in ns: engines start attempts at multiples of it.
const dueResolution = int64(prober.FineSlot)

// dueAttempt is an attempt that was due, and how late it began; one that had not begun a period later is missed.
type dueAttempt struct {
	due, lag int64
	missed   bool
}

// began takes an attempt that began at that time, when by its engine's word it was to begin lag earlier, and tells tell of every
// attempt that was due until then.
func (s *schedule) began(at, lag, period int64, emit func(dueAttempt)) {
	early := s.due - at
	if early > int64(prober.Slot(time.Duration(period))) {
		return
	}
	if s.due == 0 || early > 0 { // within a slot: periods are no multiples of slots
		s.due = (at - max(lag, 0) + dueResolution/2) / dueResolution * dueResolution // by another clock: nearly a multiple
	}
	for ; at-s.due >= period; s.due += period {
		emit(dueAttempt{s.due, at - s.due, true})
	}
	emit(dueAttempt{s.due, max(at-s.due, 0), false})
	s.due += period
}

// ended tells of every attempt that was due before the end and has not begun by then.
func (s *schedule) ended(end, period int64, emit func(dueAttempt)) {
	for ; s.due != 0 && s.due < end; s.due += period {
		emit(dueAttempt{s.due, end - s.due, end-s.due >= period})
	}
}
