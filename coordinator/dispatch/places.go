package dispatch

import (
	"context"
	"sync"
	"time"
)

// slots are how many of something go on at a time.
type slots chan struct{}

// acquire waits for a place; leave gives it up, as does limit: who is slow is no longer counted.
func (p slots) acquire(ctx context.Context, limit time.Duration) (release func(), err error) {
	select {
	case <-ctx.Done():
		return nil, context.Cause(ctx)
	case p <- struct{}{}:
	}
	once := sync.OnceFunc(func() { <-p })
	timer := time.AfterFunc(limit, once)
	return func() {
		timer.Stop()
		once()
	}, nil
}
