package prober

import (
	"sync"
	"time"
)

// An attempt that times out while the agent is starved of CPU proves nothing about the container,
// so it counts as inconclusive.
// The stall monitor detects starvation by measuring how late its own timer fires.
const (
	// watchAfter is how long an attempt runs before stallMonitor starts to measure stalls. This
	// delay is capped at a quarter of the probe's timeout. Most attempts finish sooner, and so
	// never wake stallMonitor.
	watchAfter = 30 * time.Millisecond
	// tickInterval is the period of stallMonitor's timer.
	tickInterval = 20 * time.Millisecond
	// minDelay is how late a timer may fire without counting as a stall.
	minDelay = 5 * time.Millisecond
	// minStall is how long the agent must have been stalled for a timed-out attempt to be ignored
	// as inconclusive. The stall must also be at least 5% of the probe's timeout.
	minStall = 20 * time.Millisecond
	// inconclusiveRetry is the longest time until a probe runs again after an attempt that timed
	// out while the agent was stalled.
	inconclusiveRetry = time.Second
)

// stallMonitor measures how long this process is stalled. Its timer runs only while a probe attempt
// needs this measurement. The zero value is ready to use.
type stallMonitor struct {
	mu       sync.Mutex
	watching int
	ticking  bool
	lastTick time.Time
	// sum is the total time for which the process was stalled so far.
	sum time.Duration
}

// watch measures how long the agent process is stalled during one attempt. It can be reused after
// its end method has been called.
type watch struct {
	m     *stallMonitor
	timer *time.Timer

	// The following fields are guarded by m.mu.
	begun  time.Time
	after  time.Duration // delay from the start of the attempt until stalls are measured
	joined bool
	done   bool
	// sumAtJoin is the total stall time (m.sum) when the monitor began to watch this attempt.
	sumAtJoin time.Duration
	// timerDelay is the stall time that this watch measured itself: the delay with which its timer
	// fired.
	timerDelay time.Duration
}

// begin starts watching for CPU starvation of the agent during one probe attempt. The argument is
// the probe's timeout.
func (w *watch) begin(timeout time.Duration) {
	after := min(watchAfter, timeout/4)
	w.m.mu.Lock()
	w.begun = time.Now()
	w.after = after
	w.joined = false
	w.done = false
	w.sumAtJoin = 0
	w.timerDelay = 0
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
	// Do nothing if the attempt has ended or is already being measured. Attempts reuse w, so the
	// timer of the previous attempt can cause an extra call.
	if w.done || w.joined {
		return
	}
	now := time.Now()
	if own := now.Sub(w.begun) - w.after; own > minDelay {
		w.timerDelay = own
	}
	w.joined, w.sumAtJoin = true, m.sum+m.overdueLocked(now)
	m.watching++
	if !m.ticking {
		m.ticking, m.lastTick = true, now
		time.AfterFunc(tickInterval, m.tick)
	}
}

// tick is called by a timer. If the call is late, the process was stalled, so tick adds the delay
// to m.sum. It schedules the next call only if some probe attempt still needs this measurement.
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

// overdueLocked returns by how much the next tick is already overdue.
func (m *stallMonitor) overdueLocked(now time.Time) time.Duration {
	if !m.ticking {
		return 0
	}
	if d := now.Sub(m.lastTick) - tickInterval; d > minDelay {
		return d
	}
	return 0
}

// end stops the measurement. It returns how long the process was stalled since the begin method was
// called.
func (w *watch) end() time.Duration {
	w.timer.Stop()
	m := w.m
	m.mu.Lock()
	defer m.mu.Unlock()
	w.done = true
	now := time.Now()
	if !w.joined {
		// w.timer has not fired yet. If it should have fired by now, the delay counts as a stall of
		// the agent.
		if own := now.Sub(w.begun) - w.after; own > minDelay {
			return own
		}
		return 0
	}
	m.watching--
	return w.timerDelay + max(0, m.sum+m.overdueLocked(now)-w.sumAtJoin)
}

// significantStall reports whether the agent was stalled for long enough to explain a probe
// timeout.
func significantStall(lateness, timeout time.Duration) bool {
	return lateness >= max(minStall, timeout/20)
}

// inconclusive reports whether a failed attempt should be ignored because it timed out while the
// agent was stalled. A series of such attempts is ignored for at most FailureThreshold × Period.
// Detecting a hung container therefore takes at most twice the normal time.
func (w *entry) inconclusive(took, lateness time.Duration, now moment) bool {
	cfg := w.request.Probe
	if took < cfg.Timeout || !significantStall(lateness, cfg.Timeout) {
		return false
	}
	if w.inconclusiveSince == 0 {
		w.inconclusiveSince = now
	}
	return now.sub(w.inconclusiveSince) < time.Duration(max(cfg.FailureThreshold, 1))*cfg.Period
}
