package etcd

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/wake"
)

const (
	// compactInterval is the time between two compactions, and the least age of the revisions that
	// they drop.
	compactInterval = 5 * time.Minute
	// minCompactRevisions is the number of new revisions from which a small store is compacted. A
	// compaction writes more to the disk than a small record does. With this value, a store that
	// only gets latencies is compacted every four hours.
	minCompactRevisions = 50
)

// startCompacting runs compactRegularly until etcd stops. etcd waits for its end before it closes
// the database.
func (s *Store) startCompacting() {
	server := s.server.Server
	ctx, cancel := context.WithCancel(context.Background())
	server.GoAttach(func() {
		<-server.StoppingNotify()
		cancel()
	})
	server.GoAttach(func() { s.compactRegularly(ctx) })
}

// compactRegularly drops the old revisions, while this member leads Raft.
func (s *Store) compactRegularly(ctx context.Context) {
	for {
		revision := s.server.Server.KV().Rev()
		if !wake.Sleep(ctx, compactInterval) {
			return
		}
		if err := s.compactIfWorthwhile(ctx, revision); err != nil && ctx.Err() == nil {
			s.log.Warn("cannot compact the store", "err", err)
		}
	}
}

// compactIfWorthwhile drops the history before a revision. It does nothing on a follower, or if the
// store is small and has hardly changed.
func (s *Store) compactIfWorthwhile(ctx context.Context, revision int64) error {
	revisions := revision - s.server.Server.KV().FirstRev()
	// In a large store, one revision may have deleted many large records.
	large := s.UsedBytes() >= s.quota/16
	worthwhile := revisions >= minCompactRevisions || (large && revisions > 0)
	if !worthwhile || !s.Member().Leads() {
		return nil
	}
	ctx, cancel := s.requestContext(ctx)
	defer cancel()
	if _, err := s.client.Compact(ctx, revision); err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return err
	}
	return nil
}
