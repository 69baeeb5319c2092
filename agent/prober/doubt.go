package prober

import (
	"sync"
	"time"
)

// The prober doubts itself: an attempt that ran into its time-out while this process got no processor time says nothing about the
// container. Lateness is what tells: how much later than asked for the monitor was woken while the attempt was under way.
const (
	// watchAfter is how long an attempt is under way before the monitor watches it, or a quarter of its time-out where that is less: most
	// are over by then, and wake nobody.
	watchAfter = 30 * time.Millisecond
	// tickInterval is how often the monitor looks at the clock while it watches.
	tickInterval = 20 * time.Millisecond
	// minDelay is how late a beat has to be to count, and minStall how much of it, in all, an attempt's time-out is doubted for, or a
	// twentieth of the time-out where that is more.
	minDelay, minStall = 5 * time.Millisecond, 20 * time.Millisecond
	// inconclusiveRetry is the longest pause before a probe is asked again whose attempt was doubted.
	inconclusiveRetry = time.Second
)

// stallMonitor measures how late this process is, while somebody watches. Its zero value is ready.
type stallMonitor struct {
	mu       sync.Mutex
	watching int
	ticking  bool
	lastTick time.Time
	// sum is all lateness so far.
	sum time.Duration
}

// watch is one attempt under way. It can be used again once it is over.
type watch struct {
	m     *stallMonitor
	timer *time.Timer

	// Under m.mu. The monitor watches it after that long.
	begun  time.Time
	after  time.Duration
	joined bool
	done   bool
	// before is the monitor's sum at the start, own what the watch was late itself.
	before, own time.Duration
}

// begin watches an attempt with that time-out from now on.
func (w *watch) begin(timeout time.Duration) {
	after := min(watchAfter, timeout/4)
	w.m.mu.Lock()
	w.begun, w.after, w.joined, w.done, w.before, w.own = time.Now(), after, false, false, 0, 0
	w.m.mu.Unlock()
	if w.timer == nil {
		w.timer = time.AfterFunc(after, w.join)
	} else {
		w.timer.Reset(after)
	}
}

func (w *watch) join() {
	m := w.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if w.done || w.joined { // a timer that fires as it is stopped may find the next attempt under way: that joins early
		return
	}
	now := time.Now()
	if own := now.Sub(w.begun) - w.after; own > minDelay {
		w.own = own
	}
	w.joined, w.before = true, m.sum+m.overdueLocked(now)
	m.watching++
	if !m.ticking {
		m.ticking, m.lastTick = true, now
		time.AfterFunc(tickInterval, m.tick)
	}
}

// tick is one beat; the last one is that after the last watch.
func (m *stallMonitor) tick() {
	m.mu.Lock()
	defer m.mu.Unlock()
	now := time.Now()
	m.sum += m.overdueLocked(now)
	m.lastTick = now
	if m.watching == 0 {
		m.ticking = false
		return
	}
	time.AfterFunc(tickInterval, m.tick)
}

// overdueLocked is how late the next beat is already.
func (m *stallMonitor) overdueLocked(now time.Time) time.Duration {
	if !m.ticking {
		return 0
	}
	if d := now.Sub(m.lastTick) - tickInterval; d > minDelay {
		return d
	}
	return 0
}

// end is how late this process was since begin.
func (w *watch) end() time.Duration {
	w.timer.Stop()
	m := w.m
	m.mu.Lock()
	defer m.mu.Unlock()
	w.done = true
	now := time.Now()
	if !w.joined {
		// The join itself is what was late.
		if own := now.Sub(w.begun) - w.after; own > minDelay {
			return own
		}
		return 0
	}
	m.watching--
	return w.own + max(0, m.sum+m.overdueLocked(now)-w.before)
}

// significantStall tells whether a time-out after so much lateness is to be doubted.
func significantStall(lateness, timeout time.Duration) bool {
	return lateness >= max(minStall, timeout/20)
}

// inconclusive tells whether a failure of a row is doubted: it timed out while this process was late, and has not been doubted for as
// long as it takes the threshold to be met. So a container that does not answer is found within twice the time.
func (w *row) inconclusive(took, lateness time.Duration, now moment) bool {
	asked := w.request.Probe
	if took < asked.Timeout || !significantStall(lateness, asked.Timeout) {
		return false
	}
	if w.inconclusiveSince == 0 {
		w.inconclusiveSince = now
	}
	return now.sub(w.inconclusiveSince) < time.Duration(max(asked.FailureThreshold, 1))*asked.Period
}
