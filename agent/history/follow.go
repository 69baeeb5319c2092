package history

import (
	"context"

	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// QueueSize limits the attempts that are queued for one follower. Beyond it, the oldest are dropped.
const QueueSize = 256

// follower is the state of one Follow call. History.mu guards waiting and dropped.
type follower struct {
	match   func(spec.ProbeID) bool
	more    chan struct{}
	waiting []spec.ProbeAttempt
	dropped uint64
}

// Follow passes batches of new attempts of the matching probes to the take callback, until ctx ends or the callback fails. The
// first batch is empty and signals that the subscription is active. Each batch comes with the number of attempts that were
// dropped because the callback was too slow. The match function must not block.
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
