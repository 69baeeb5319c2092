package agentapi

import (
	"context"
	"sync"
	"time"
)

// slots is a semaphore whose slots are released automatically after a timeout.
type slots chan struct{}

// acquire waits for a free slot of the semaphore, and returns a function that frees it. The slot is
// also freed automatically after the given time limit, so that a slow peer cannot block other
// peers.
func (p slots) acquire(ctx context.Context, limit time.Duration) (release func(), err error) {
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case p <- struct{}{}:
		return p.releaseAfter(limit), nil
	}
}

// tryAcquire is like acquire, but returns nil if no slot is free.
func (p slots) tryAcquire(limit time.Duration) (release func()) {
	select {
	case p <- struct{}{}:
		return p.releaseAfter(limit)
	default:
		return nil
	}
}

func (p slots) releaseAfter(limit time.Duration) (release func()) {
	once := sync.OnceFunc(func() { <-p })
	timer := time.AfterFunc(limit, once)
	return func() {
		timer.Stop()
		once()
	}
}
