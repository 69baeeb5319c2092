package lease

import (
	"context"
	"errors"
	"maps"
	"sync"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/wake"
)

// ExtendForShutdown raises the lease TTL of all connected nodes to fence.ShutdownTTL. A node stops
// its fenced (single-instance) pods when its lease expires, so the longer TTL lets these pods
// survive a coordinator restart. The caller must keep serving renewals during the call.
// ExtendForShutdown waits until each node has received the new TTL, or until ctx is canceled. It
// returns the number of nodes that have received it.
//
// If a node disconnects before it receives the new TTL, it keeps its old TTL. A longer TTL would
// only delay its failover.
func (l *Leases) ExtendForShutdown(ctx context.Context) int {
	l.mu.Lock()
	l.extending = true
	l.mu.Unlock()
	waiting := map[string]*slot{}
	var mu sync.Mutex
	g := errgroup.Group{}
	g.SetLimit(32)
	for node, s := range l.allSlots() {
		g.Go(func() error {
			if l.extendOne(ctx, node, s) {
				mu.Lock()
				defer mu.Unlock()
				waiting[node] = s
			}
			return nil
		})
	}
	_ = g.Wait() // the goroutines never fail
	n := 0
	for {
		for node, s := range waiting {
			acked, closed := l.checkExtension(ctx, node, s)
			if acked {
				n++
			}
			if acked || closed {
				delete(waiting, node)
			}
		}
		if len(waiting) == 0 {
			return n
		}
		if !wake.Sleep(ctx, 20*time.Millisecond) {
			return n
		}
	}
}

// Extending reports whether ExtendForShutdown has been called.
func (l *Leases) Extending() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.extending
}

// extendOne extends the lease of a connected node before the coordinator shuts down. It reports
// whether the longer TTL was stored.
func (l *Leases) extendOne(ctx context.Context, node string, s *slot) bool {
	for {
		s.mu.Lock()
		rec, ok := s.grantor.Extend()
		_, revision := s.grantor.Record()
		ok = ok && s.session != 0
		s.mu.Unlock()
		if !ok {
			return false
		}
		err := l.update(ctx, node, s, rec, revision)
		if err == nil {
			return true
		}
		if errors.Is(err, store.ErrConflict) {
			// A concurrent write has closed or reopened the lease, or has lowered its TTL. Read the
			// lease and try again.
			err = l.reload(ctx, node, s)
		}
		if err != nil {
			l.log.Warn("cannot extend lease for shutdown", "node", node, "err", err)
			return false
		}
	}
}

// checkExtension reports the progress of extending a node's lease. The first result is true once a
// renewal was acknowledged with the longer TTL. The second is true if the node's session is closed.
// If the session closed before such a renewal, checkExtension restores the old TTL.
func (l *Leases) checkExtension(ctx context.Context, node string, s *slot) (acked, closed bool) {
	s.mu.Lock()
	acked = s.grantor.ExtensionAcked()
	closed = s.session == 0
	_, revision := s.grantor.Record()
	var rec fence.Record
	var revert bool
	if closed {
		rec, revert = s.grantor.CancelExtension()
	}
	s.mu.Unlock()
	if revert {
		if _, err := l.write(ctx, node, rec, revision); err != nil && !errors.Is(err, store.ErrConflict) {
			l.log.Warn("cannot revert the shutdown extension of a lease", "node", node, "err", err)
		}
	}
	return acked, closed
}

// lowerAll restores the normal TTL of leases that were extended for a shutdown. It writes the lease
// updates that Renew has queued. If an update fails, the node's next renewal queues it again.
func (l *Leases) lowerAll(ctx context.Context) {
	for node, s := range l.allSlots() {
		s.mu.Lock()
		low := s.lower
		s.lower = nil
		s.mu.Unlock()
		if low != nil {
			_ = l.update(ctx, node, s, low.rec, low.revision)
		}
	}
}

func (l *Leases) allSlots() map[string]*slot {
	l.mu.Lock()
	defer l.mu.Unlock()
	return maps.Clone(l.slots)
}
