package prober

import (
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// The prober is overloaded if attempts start long after they were due. It then still runs the
// attempts in order, but a probe that has missed several periods runs only once. As a result, all
// probes run less often. A skipped attempt never counts as a failure.
const (
	// lateDivisor and minLate define when an attempt is late. Its start must be delayed by more
	// than the probe's period divided by lateDivisor, and also by more than minLate.
	lateDivisor, minLate = 10, 500 * time.Millisecond
	// Attempts are counted in windows of length overloadWindow. Overload begins if a window has at
	// least minLateAttempts late attempts, and they are at least 1% of all its attempts. Overload
	// ends after a window without late attempts.
	overloadWindow  = 10 * time.Second
	minLateAttempts = 3
)

// overload detects that the prober cannot keep up, by counting late attempts. The zero value is
// ready to use.
type overload struct {
	since time.Time // start of the current overloadWindow
	// started is the number of attempts in the current overloadWindow. The field late counts those
	// that started late, and maxLag is the longest start delay.
	started, late int64
	maxLag        time.Duration
	// active is set during overload.
	active bool
	// unread counts the started and the late attempts since the last call of overload.read.
	unread spec.ProbeLateness
}

// begin counts the start of an attempt. It reports whether overload has just begun or ended. If so,
// it also returns the statistics of the last overloadWindow.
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
	o.since = now
	o.started = 0
	o.late = 0
	o.maxLag = 0
	stats.Overloaded = o.active
	return stats, o.active != was
}

// Late reports whether an attempt counts as late, given its start delay and the probe's period.
func Late(lag, period time.Duration) bool { return lag > max(period/lateDivisor, minLate) }

func (o *overload) count(lag, period time.Duration) {
	lag = max(lag, 0)
	o.started++
	o.unread.Started++
	if Late(lag, period) {
		o.late++
		o.unread.Late++
	}
	o.maxLag = max(o.maxLag, lag)
	o.unread.Max = max(o.unread.Max, lag)
}

// read returns the counts since the previous call.
func (o *overload) read() spec.ProbeLateness {
	unread := o.unread
	unread.Overloaded = o.active
	o.unread = spec.ProbeLateness{}
	return unread
}
