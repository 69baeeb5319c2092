package probes

import (
	"time"

	"github.com/musterhq/muster/agent/probing/prober"
)

// schedule is the ideal schedule of one probe: once per period, counted from its first attempt. A
// late attempt does not shift later due times. Extra attempts between due times, such as retries,
// are ignored. The zero value means that the probe has had no attempt.
type schedule struct {
	// due is the due time of the next attempt, in Unix nanoseconds.
	due int64
}

// dueResolution is the prober's finest scheduling precision, in ns. The due time of a probe's first
// attempt is rounded to this precision.
const dueResolution = int64(prober.FineSlot)

// dueAttempt contains the time at which an attempt was due, and how late it started. An attempt
// counts as missed if it did not start within one period.
type dueAttempt struct {
	due, lag int64
	missed   bool
}

// began records that a probe attempt has started. The lag is the start delay that the prober
// reported. The callback is called for each earlier attempt that was missed, and then for this
// attempt.
func (s *schedule) began(at, lag, period int64, emit func(dueAttempt)) {
	early := s.due - at
	if early > int64(prober.SlotWidth(time.Duration(period))) {
		return
	}
	// The first attempt defines the schedule. A later attempt may start slightly before its due
	// time, by at most one time slot of the prober. In that case, restart the schedule from this
	// attempt.
	if s.due == 0 || early > 0 {
		s.due = (at - max(lag, 0) + dueResolution/2) / dueResolution * dueResolution // round to hide small clock differences
	}
	for ; at-s.due >= period; s.due += period {
		emit(dueAttempt{s.due, at - s.due, true})
	}
	emit(dueAttempt{s.due, max(at-s.due, 0), false})
	s.due += period
}

// ended calls emit for each attempt that was due before the given end time but never started.
func (s *schedule) ended(end, period int64, emit func(dueAttempt)) {
	for ; s.due != 0 && s.due < end; s.due += period {
		emit(dueAttempt{s.due, end - s.due, end-s.due >= period})
	}
}
