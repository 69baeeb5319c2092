package leader

import (
	"context"
	"fmt"
	"os"
	"sync"
	"time"
)

const (
	// beatInterval is the pause between two measurements of the coordinator's own delay.
	beatInterval = 100 * time.Millisecond
	// maxBeatGap is the longest normal time between two beats. A longer gap counts as lag.
	maxBeatGap = beatInterval + 250*time.Millisecond
)

// lagMeter adds up the time in which the coordinator could not answer agents promptly. It counts from its first beat.
type lagMeter struct {
	now func() time.Duration

	mu              sync.Mutex
	lastBeat, total time.Duration
}

// read returns the current time and the total lag up to that time. This includes a gap that has not ended yet.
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
	m.lastBeat, m.total = m.readLocked()
}

// MeasureLag measures the coordinator's own delay until ctx ends. It sends bytes through a pipe, so that they wait in Go's network
// poller like the messages of agents. A timer alone would not show that queue.
func (l *Leader) MeasureLag(ctx context.Context) error {
	r, w, err := os.Pipe()
	if err != nil {
		return fmt.Errorf("measure the leader's lag: %w", err)
	}
	defer r.Close()
	context.AfterFunc(ctx, func() { w.Close() })
	l.lag.beat()
	send := time.AfterFunc(beatInterval, func() { _, _ = w.WriteString(".") })
	for buffer := make([]byte, 1); ; send.Reset(beatInterval) {
		if _, err := r.Read(buffer); err != nil {
			return nil //nolint:nilerr // the pipe is closed when ctx ends
		}
		if l.deps.Certain() {
			l.lag.beat()
		}
	}
}
