package history

import (
	"context"

	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// QueueSize limits the number of attempts that are queued for one Follow call. If the queue is full, its oldest attempt is dropped.
const QueueSize = 256

// follower is the state of one Follow call. History.mu protects follower.waiting and follower.dropped.
type follower struct {
	match   func(spec.ProbeID) bool
	more    chan struct{}
	waiting []spec.ProbeAttempt
	dropped uint64
}

// Follow streams the new attempts of each probe for which match() returns true. match() must not block. Follow returns when ctx
// ends or take() fails.
//
// The attempts are passed to take() in batches. The first batch is empty and signals that the subscription is active. Each batch
// comes with the number of attempts that were dropped because take() was too slow.
func (h *History) Follow(
	ctx context.Context, match func(spec.ProbeID) bool, take func(attempts []spec.ProbeAttempt, dropped uint64) error,
) error {
	f := &follower{match: match, more: make(chan struct{}, 1)}
	h.mu.Lock()
	h.followers[f] = struct{}{}
	h.mu.Unlock()
	defer func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		delete(h.followers, f)
	}()
	for err := take(nil, 0); ; {
		if err != nil {
			return err
		}
		if !wake.Wait(ctx, f.more) {
			return ctx.Err()
		}
		h.mu.Lock()
		attempts, dropped := f.waiting, f.dropped
		f.waiting, f.dropped = nil, 0
		h.mu.Unlock()
		err = take(attempts, dropped)
	}
}

// notifyFollowersLocked queues an attempt for all followers of its probe.
func (h *History) notifyFollowersLocked(id spec.ProbeID, a *spec.Attempt) {
	for f := range h.followers {
		if !f.match(id) {
			continue
		}
		if len(f.waiting) == QueueSize {
			f.waiting = f.waiting[1:]
			f.dropped++
		}
		f.waiting = append(f.waiting, spec.ProbeAttempt{ID: id, Attempt: *a})
		wake.Notify(f.more)
	}
}
