package telemetry

import (
	"maps"
	"sync"
	"time"
)

// lineInterval is how often a LineLimiter lets a line through.
const lineInterval = time.Second

// LineLimiter limits log lines that strangers can cause to one a second. The zero value is ready; it is safe for concurrent use.
type LineLimiter struct {
	mu sync.Mutex
	// recent is set for a second after a line.
	recent bool
	// pending writes the newest line that was held back since then, of so many.
	pending    func(leftOut int)
	suppressed int
}

// Write calls write at once, or after the second in which a line was written, unless a newer line has replaced it by then.
// leftOut is how many lines were replaced.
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

// repeatInterval is how often Repeats lets the same text through.
const repeatInterval = time.Minute

// Repeats limits lines that repeat themselves, such as those of attempts that fail alike, to one a minute of each text. The zero value is
// ready; it is not safe for concurrent use.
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
