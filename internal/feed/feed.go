// Package feed passes live events, such as probe attempts, to subscribers, which it calls
// followers. A slow follower loses events, and never delays the publisher.
package feed

import (
	"context"
	"slices"
	"sync"

	"github.com/musterhq/muster/internal/wake"
)

// Feed distributes events of type T, each about a subject of type K. It is safe for concurrent use,
// and its zero value is ready.
type Feed[K, T any] struct {
	mu        sync.Mutex
	followers []*follower[K, T]
}

// follower is the state of one call of Follow. Feed.mu guards queue and dropped.
type follower[K, T any] struct {
	limit   int
	match   func(K) bool
	woken   chan struct{}
	queue   []T
	dropped uint64
}

// Follow subscribes to the new events whose subject the callback match accepts. It passes them in
// batches to the callback take. It returns when ctx ends or take fails. The callback match must not
// block.
//
// Follow first calls the callback take without events, to signal that the subscription is active.
// The parameter limit is the maximum number of queued events. If more arrive, the oldest are
// dropped, and the next call of take gets their number.
func (f *Feed[K, T]) Follow(ctx context.Context, limit int, match func(K) bool, take func(events []T, dropped uint64) error) error {
	self := &follower[K, T]{limit: limit, match: match, woken: make(chan struct{}, 1)}
	f.mu.Lock()
	f.followers = append(f.followers, self)
	f.mu.Unlock()
	defer func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		f.followers = slices.DeleteFunc(f.followers, func(other *follower[K, T]) bool { return other == self })
	}()
	if err := take(nil, 0); err != nil {
		return err
	}
	for {
		if !wake.Wait(ctx, self.woken) {
			return ctx.Err()
		}
		f.mu.Lock()
		events, dropped := self.queue, self.dropped
		self.queue, self.dropped = nil, 0
		f.mu.Unlock()
		if err := take(events, dropped); err != nil {
			return err
		}
	}
}

// Publish queues an event for the followers of its subject.
func (f *Feed[K, T]) Publish(subject K, event T) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, follower := range f.followers {
		if !follower.match(subject) {
			continue
		}
		if len(follower.queue) == follower.limit {
			follower.queue = follower.queue[1:]
			follower.dropped++
		}
		follower.queue = append(follower.queue, event)
		wake.Notify(follower.woken)
	}
}
