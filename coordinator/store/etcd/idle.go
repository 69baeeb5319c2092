package etcd

import (
	"context"
	"errors"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/musterhq/muster/internal/wake"
)

const (
	// commitDelay is how long applied changes are collected before they go to the database file. It is etcd's default. The changes are
	// durable before that, because they are in the write-ahead log.
	commitDelay = 100 * time.Millisecond
	// batchInterval is the period of etcd's own commits. They remain for the few changes that create no revision, such as the end of a
	// compaction.
	batchInterval = 10 * time.Second
	// leaderCheckInterval is how often a member without ticks verifies that it still leads.
	leaderCheckInterval = time.Second
	// compactInterval is the time between two compactions, and the least age of the revisions that they drop.
	compactInterval = 5 * time.Minute
	// minCompactRevisions is the number of new revisions from which a small store is compacted. A compaction writes more to the disk than
	// a small record does. With this value, a store that only gets latencies is compacted every four hours.
	minCompactRevisions = 50
)

// startBackground starts the goroutines that replace etcd's own timers. They end when etcd stops, and etcd waits for them before it closes
// its database.
func (s *Store) startBackground() {
	server := s.server.Server
	ctx, cancel := context.WithCancel(context.Background())
	server.GoAttach(func() {
		<-server.StoppingNotify()
		cancel()
	})
	for _, work := range []func(context.Context){s.tickWhenNeeded, s.commitChanges, s.compactRegularly} {
		server.GoAttach(func() { work(ctx) })
	}
}

// tickWhenNeeded stops Raft's clock while this member is alone and leads. Such a member sends no heartbeats, and needs no election.
//
// Each change of the membership is an entry in Raft's log, so the clock runs again as soon as a learner is added. A learner starts no
// election, and gets its vote only after it has received the log.
func (s *Store) tickWhenNeeded(ctx context.Context) {
	const tick = tickMs * time.Millisecond
	member := s.Member()
	ticking := true
	for ctx.Err() == nil {
		changed := s.private.applied.Wait(member.server.AppliedIndex() + 1)
		needed := !member.Alone() || !member.Leads()
		switch {
		case needed && !ticking:
			s.private.ticker.Reset(tick)
		case !needed && ticking:
			s.private.ticker.Stop()
		}
		ticking = needed
		// The last message of a removed member can end the leadership. That adds no entry to the log, so also check by the clock.
		wake.WaitAtMost(ctx, changed, leaderCheckInterval)
		wake.Sleep(ctx, tick) // a busy store must not wake this loop for every entry
	}
}

// commitChanges commits the database commitDelay after a change. The quota and the reserve of disk space depend on that, because etcd
// measures its database only at a commit.
func (s *Store) commitChanges(ctx context.Context) {
	var index uint64
	var committed int64
	for {
		if !wake.Wait(ctx, s.private.applied.Wait(index+1)) || !wake.Sleep(ctx, commitDelay) {
			return
		}
		index = s.server.Server.AppliedIndex()
		// A forced commit always writes to the disk, so skip it if the entries have changed no record.
		if revision := s.server.Server.KV().Rev(); revision != committed {
			committed = revision
			s.private.commitDatabase()
		}
	}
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

// compactIfWorthwhile drops the history before a revision. It does nothing on a follower, or if the store is small and has hardly changed.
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
