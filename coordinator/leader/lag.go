package leader

import (
	"context"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/wake"
)

const (
	// beatInterval is the pause between two measurements of the coordinator's own delay.
	beatInterval = 100 * time.Millisecond
	// maxBeatGap is the longest normal time between two beats. A longer gap counts as lag.
	maxBeatGap = beatInterval + 250*time.Millisecond
)

// lagMeter adds up the time in which the coordinator could not answer agents promptly. That time is
// called lag. MeasureLag calls beat at a fixed interval, and a gap of more than maxBeatGap between
// two beats counts as lag. The time before the first beat does not count, and neither does a pause.
type lagMeter struct {
	now func() time.Duration
	// resumed is notified at the end of a pause.
	resumed chan struct{}

	mu              sync.Mutex
	lastBeat, total time.Duration
	paused          bool
}

// setPaused begins or ends a pause. Lag only excuses the silence of nodes, so a cluster without
// nodes needs no beats.
func (m *lagMeter) setPaused(paused bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if paused {
		m.lastBeat = 0
	} else if m.paused {
		wake.Notify(m.resumed)
	}
	m.paused = paused
}

func (m *lagMeter) isPaused() bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.paused
}

// read returns the current time and the total lag up to that time. This includes a gap that has not
// ended yet.
func (m *lagMeter) read() (now, total time.Duration) {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.readLocked()
}

func (m *lagMeter) readLocked() (now, total time.Duration) {
	now = m.now()
	if gap := now - m.lastBeat; m.lastBeat > 0 && gap > maxBeatGap {
		return now, m.total + gap
	}
	return now, m.total
}

func (m *lagMeter) beat() {
	m.mu.Lock()
	defer m.mu.Unlock()
	if !m.paused {
		m.lastBeat, m.total = m.readLocked()
	}
}

// MeasureLag measures the coordinator's own delay until ctx ends. It sleeps while the cluster has
// no nodes.
func (l *Leader) MeasureLag(ctx context.Context) error {
	for {
		l.beatUntilPause(ctx)
		if !wake.Wait(ctx, l.lag.resumed) {
			return nil
		}
	}
}

// beatUntilPause returns when the lagMeter is paused, or when ctx ends.
func (l *Leader) beatUntilPause(ctx context.Context) {
	l.lag.beat()
	for !l.lag.isPaused() {
		if !wake.Sleep(ctx, beatInterval) {
			return
		}
		l.deps.QueueBehindAgents()
		if l.deps.Certain() {
			l.lag.beat()
		}
	}
}
