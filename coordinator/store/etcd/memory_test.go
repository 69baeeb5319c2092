package etcd

import (
	"fmt"
	"log/slog"
	"path/filepath"
	"runtime"
	"slices"
	"testing"

	"go.etcd.io/etcd/api/v3/mvccpb"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

func liveMiB() int {
	runtime.GC()
	runtime.GC() // the second collection empties sync.Pools
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int(m.HeapAlloc >> 20)
}

func putBlob(t *testing.T, s *Store, name string, size int) int64 {
	t.Helper()
	revision, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{
		{Key: store.Key{Family: store.Config, Name: name}, Value: &spec.Blob{Data: make([]byte, size)}},
	}})
	if err != nil {
		t.Fatal(err)
	}
	return revision
}

// etcd 3.7 keeps 5,000 Raft entries in memory by default, and loads up to 10,000 at a start
// (etcdserver/server.go).
func TestOldVersionsAreNotKeptInMemory(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	const writes, size, limitMiB = 640, 128 << 10, 40 // 80 MiB are written
	dir, before := t.TempDir(), liveMiB()
	s := open(t, dir, 0)
	for range writes {
		putBlob(t, s, "a", size)
	}
	if err := s.Close(); err != nil { // it commits etcd's write buffer; the Raft entries stay reachable through s
		t.Fatal(err)
	}
	if used := liveMiB() - before; used > limitMiB {
		t.Errorf("the store uses %d MiB after the writes, want at most %d", used, limitMiB)
	}
	before = liveMiB()
	again, err := reopen(t, filepath.Join(dir, "etcd"), slog.New(slog.DiscardHandler))
	if err != nil {
		t.Fatal(err)
	}
	if used := liveMiB() - before; used > limitMiB {
		t.Errorf("the store uses %d MiB after a restart, want at most %d", used, limitMiB)
	}
	if records, _, err := again.listPreloaded(t.Context()); err != nil || len(records) != 1 {
		t.Errorf("%d records, %v", len(records), err)
	}
}

func TestPreloadFreesEachValueAfterDecodingIt(t *testing.T) {
	testenv.Slow(t, "writes many megabytes")
	f, err := readFile(databaseFile(populatedDir(t)), jsonCodec{})
	if err == nil {
		err = f.reading.Wait()
	}
	if err != nil {
		t.Fatal(err)
	}
	if len(f.entries) == 0 || slices.ContainsFunc(f.entries, func(r rawEntry) bool { return r.value != nil }) {
		t.Errorf("some of %d entries still have their encoded value", len(f.entries))
	}
}

func TestPagesOfLargeRecordsAreLimitedInBytes(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	const small, large = 10 * store.MaxOps, 64
	s := open(t, t.TempDir(), 0)
	for i := 0; i < small; i += store.MaxOps { // they come first, and must not enlarge the pages of the next family
		var writes []store.Write
		for j := range store.MaxOps {
			writes = append(writes, store.Write{Key: store.Key{Family: store.Bindings, Name: fmt.Sprint(i + j)}, Value: &spec.Binding{}})
		}
		if _, err := s.Commit(t.Context(), store.Txn{Then: writes}); err != nil {
			t.Fatal(err)
		}
	}
	for i := range large {
		putBlob(t, s, fmt.Sprint(i), 500<<10)
	}
	var keys []string
	pages := 0
	_, err := s.read(t.Context(), []string{root}, s.page, func(_ int64, kvs []*mvccpb.KeyValue) error {
		bytes := 0
		for _, kv := range kvs {
			keys, bytes = append(keys, string(kv.Key)), bytes+len(kv.Value)
		}
		pages++
		if bytes > pageBytes {
			t.Errorf("a page has %d bytes, want at most %d", bytes, pageBytes)
		}
		return nil
	})
	if n := len(keys); err != nil || n != small+large || !slices.IsSorted(keys) || len(slices.Compact(keys)) != n || pages > 15 {
		t.Errorf("%d keys in %d pages, %v; want %d different keys in order, in few pages", n, pages, err, small+large)
	}
}

func TestSubscriberIsDroppedAtItsLimitInBytes(t *testing.T) {
	testenv.Slow(t, "writes more than 64 MiB")
	s := open(t, t.TempDir(), 0)
	cache := store.NewCache(s, slog.New(slog.DiscardHandler))
	go func() { _ = cache.Run(t.Context()) }()
	<-cache.Ready()
	_, slow := cache.Subscribe(1000)
	_, slowForKeys := cache.SubscribeTo(store.Interest{}, 1000)
	_, reading := cache.Subscribe(1000)
	for i := range 64 {
		if slow.Err() != nil || slowForKeys.Err() != nil {
			t.Fatalf("dropped after %d MiB", i)
		}
		putBlob(t, s, "a", store.MaxValueBytes)
		for range reading.C(t.Context()) {
			break
		}
	}
	if slow.Err() == nil || slowForKeys.Err() == nil || reading.Err() != nil {
		t.Errorf("after 64 MiB: %v, %v and %v; want the two slow subscribers to be dropped", slow.Err(), slowForKeys.Err(), reading.Err())
	}
}
