package etcd

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
)

func mustFind[T any](t *testing.T, owner any, names ...string) *T {
	t.Helper()
	found, err := field[T](owner, names...)
	if err != nil {
		t.Fatal(err)
	}
	return found
}

func await(t *testing.T, limit time.Duration, what string, holds func() bool) {
	t.Helper()
	for start := time.Now(); !holds(); time.Sleep(10 * time.Millisecond) {
		if time.Since(start) > limit {
			t.Fatalf("waited %v until %s", limit, what)
		}
	}
}

func commitsOf(s *Store) int64 {
	return s.server.Server.Backend().(interface{ Commits() int64 }).Commits()
}

// If this fails after an upgrade of etcd, find the new places of the fields in private.go. Open fails with the same message.
func TestEtcdHasThePrivateFieldsThatAnIdleStoreNeeds(t *testing.T) {
	t.Parallel()
	server := open(t, t.TempDir(), 0).server.Server
	for _, path := range [][]string{{"r", "moved"}, {"moved", "ticker"}, {"r", "ticker", "C"}, {"bemu"}} {
		if _, err := field[*time.Ticker](server, path...); err == nil {
			t.Errorf("found a ticker at %v", path)
		}
	}
}

func TestRaftTicksOnlyWhileThereIsAnotherMember(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	tickMu := *mustFind[*sync.RWMutex](t, s.server.Server, "r", "tickMu")
	lastTick := mustFind[time.Time](t, s.server.Server, "r", "latestTickTs")
	ticks := func() bool {
		tickMu.RLock()
		defer tickMu.RUnlock()
		return time.Since(*lastTick) < electionMs*time.Millisecond
	}
	rests := func() bool { return !ticks() }
	for id := range uint64(2) {
		await(t, time.Minute, "the lone member rests", rests)
		putBlob(t, s, fmt.Sprint("without-ticks-", id), 10)
		if err := s.Member().AddLearner(t.Context(), id+1, "127.0.0.1:1"); err != nil {
			t.Fatal(err)
		}
		await(t, time.Minute, "Raft ticks for the learner", ticks)
		if err := s.Member().Remove(t.Context(), id+1); err != nil {
			t.Fatal(err)
		}
	}
}

func TestDatabaseIsCommittedSoonAfterAChangeAndNotWithoutOne(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	const size = 500_000
	putBlob(t, s, "large", size)
	await(t, batchInterval/2, "the size includes the write", func() bool { return s.UsedBytes() > size })

	before := commitsOf(s)
	const rounds = 6
	for range rounds {
		if _, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: markKey}}}); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * commitDelay)
	}
	// etcd may still commit its version, which it stores after the start.
	if got := commitsOf(s) - before; got > rounds/2 {
		t.Errorf("%d deletions of an absent key caused %d commits", rounds, got)
	}
}

func TestOnlyALargeOrChangedStoreIsCompacted(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		writes, bytes int
		want          bool
	}{
		"an hour of latencies": {13, 200, false},
		"many writes":          {minCompactRevisions, 200, true},
		"large writes":         {3, 500_000, true},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := open(t, t.TempDir(), minQuota)
			for i := range c.writes {
				putBlob(t, s, fmt.Sprint(i), c.bytes)
			}
			s.private.commitDatabase()
			records := s.server.Server.KV()
			if err := s.compactIfWorthwhile(t.Context(), records.Rev()); err != nil {
				t.Fatal(err)
			}
			if got := records.FirstRev() == records.Rev(); got != c.want {
				t.Errorf("compacted: got %v, want %v", got, c.want)
			}
		})
	}
}
