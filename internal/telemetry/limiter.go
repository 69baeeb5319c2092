package telemetry

import (
	"maps"
	"sync"
	"time"
)

// lineInterval is the minimum time between two lines of a LineLimiter.
const lineInterval = time.Second

// LineLimiter allows one log line per second, so that unauthenticated peers can't flood the log. The zero value is ready to use.
// It is safe for concurrent use.
type LineLimiter struct {
	mu sync.Mutex
	// recent is true for lineInterval after a line is written.
	recent bool
	// pending writes the newest of the lines that were suppressed in this interval.
	pending    func(leftOut int)
	suppressed int
}

// Write calls write immediately if no line was written in the last second. Otherwise the call is delayed until that second is
// over, and is dropped if a newer line arrives first. leftOut is the number of dropped lines.
func (l *LineLimiter) Write(write func(leftOut int)) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.recent {
		l.pending = write
		l.suppressed++
		return
	}
	l.recent = true
	write(0)
	time.AfterFunc(lineInterval, l.next)
}

func (l *LineLimiter) next() {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.pending == nil {
		l.recent = false
		return
	}
	l.pending(l.suppressed - 1)
	l.pending, l.suppressed = nil, 0
	time.AfterFunc(lineInterval, l.next)
}

// repeatInterval is the minimum time between two lines with the same text.
const repeatInterval = time.Minute

// Repeats limits identical log lines, such as the errors of a retry loop, to one per minute. The zero value is ready to use. It
// is not safe for concurrent use.
type Repeats struct{ logged map[string]time.Time }

// Due reports whether to log a line with this text now.
func (r *Repeats) Due(text string) bool {
	maps.DeleteFunc(r.logged, func(_ string, at time.Time) bool { return time.Since(at) >= repeatInterval })
	if _, ok := r.logged[text]; ok {
		return false
	}
	if r.logged == nil {
		r.logged = map[string]time.Time{}
	}
	r.logged[text] = time.Now()
	return true
}
