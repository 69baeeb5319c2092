package prober

import (
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// The prober says when it can not keep up: attempts that begin long after their time. Each is made nevertheless, in the order in
// which they were due, and a time that passes meanwhile counts as one with the next: so all probes are asked more seldom, and
// none is taken for failed that was not asked.
const (
	// lateDivisor is which part of its period after its time an attempt is late, and minLate what is late at least.
	lateDivisor, minLate = 10, 500 * time.Millisecond
	// overloadWindow is how long attempts are counted before it is judged anew whether there are too many late ones: a hundredth, and
	// at least minLateAttempts. It is over once a whole time had none.
	overloadWindow  = 10 * time.Second
	minLateAttempts = 3
)

// overload counts late attempts. Its zero value is ready; all times are those of now.
type overload struct {
	since time.Time
	// started and late are those since then, and most the most lag.
	started, late int64
	maxLag        time.Duration
	// active: it has too many.
	active bool
	// unread are those since the last reading of Lateness.
	unread spec.ProbeLateness
}

// begin counts an attempt that begins with a lag, and says what is to be told where that has changed.
func (o *overload) begin(now time.Time, lag, period time.Duration) (spec.ProbeLateness, bool) {
	o.count(lag, period)
	if o.since.IsZero() {
		o.since = now
	}
	if now.Sub(o.since) < overloadWindow {
		return spec.ProbeLateness{}, false
	}
	stats := spec.ProbeLateness{Started: o.started, Late: o.late, Max: o.maxLag}
	was := o.active
	switch {
	case o.late >= minLateAttempts && o.late*100 >= o.started:
		o.active = true
	case o.late == 0:
		o.active = false
	}
	o.since, o.started, o.late, o.maxLag = now, 0, 0, 0
	stats.Overloaded = o.active
	return stats, o.active != was
}

// Late tells whether an attempt of a probe with that period which begins so long after its time is late.
func Late(lag, period time.Duration) bool { return lag > max(period/lateDivisor, minLate) }

func (o *overload) count(lag, period time.Duration) {
	lag = max(lag, 0)
	o.started++
	o.unread.Started++
	if Late(lag, period) {
		o.late++
		o.unread.Late++
	}
	o.maxLag, o.unread.Max = max(o.maxLag, lag), max(o.unread.Max, lag)
}

// read is what was counted since the last time.
func (o *overload) read() spec.ProbeLateness {
	unread := o.unread
	unread.Overloaded = o.active
	o.unread = spec.ProbeLateness{}
	return unread
}
