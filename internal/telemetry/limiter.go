package telemetry

import (
	"maps"
	"sync"
	"time"
)

// lineInterval is the minimum time between two lines of a LineLimiter.
const lineInterval = time.Second

// LineLimiter allows one log line per second, so that unauthenticated peers can't flood the log.
// The zero value is ready to use.
// It is safe for concurrent use.
type LineLimiter struct {
	mu sync.Mutex
	// recent is true if a line was written less than lineInterval ago.
	recent bool
	// pending is the function that writes the newest suppressed line. It is called at the end of
	// the current interval.
	pending    func(leftOut int)
	suppressed int
}

// Write calls the given function, which logs one line. If another line was logged less than a
// second ago, the call is delayed until that second is over. Of several delayed lines, only the
// newest is logged. leftOut is the number of dropped lines.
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

// Repeats is a rate limiter for identical log lines, such as the errors of a retry loop. It allows
// each text once per minute. The zero value is ready to use. It is not safe for concurrent use.
type Repeats struct{ logged map[string]time.Time }

// Due reports whether the text may be logged now. After returning true, it returns false for the
// same text for one minute.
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
