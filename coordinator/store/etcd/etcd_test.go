package etcd

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// jsonCodec is a minimal Codec. It supports only the records that the conformance suite writes.
type jsonCodec struct{}

func (jsonCodec) Encode(v any) ([]byte, error) {
	if b, ok := v.(*spec.Blob); ok {
		return b.Data, nil
	}
	return json.Marshal(v)
}

func (jsonCodec) Decode(family string, data []byte) (any, error) {
	switch store.Family(family) {
	case store.Bindings:
		b := &spec.Binding{}
		return b, json.Unmarshal(data, b)
	case store.Config:
		return &spec.Blob{Data: data}, nil
	}
	return nil, fmt.Errorf("family %q", family)
}

func open(t *testing.T, dir string, quota int64) *Store {
	t.Helper()
	s, err := Open(t.Context(), Config{
		Dir: filepath.Join(dir, "etcd"), QuotaBytes: quota, UnsafeNoSync: true, Codec: jsonCodec{}, Log: slog.New(slog.DiscardHandler),
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() {
		if err := s.Close(); err != nil {
			t.Errorf("close: %v", err)
		}
	})
	return s
}

func TestEmbeddedEtcdConforms(t *testing.T) {
	t.Parallel()
	storetest.Run(t, func(t *testing.T) storetest.Harness {
		t.Parallel()
		s := open(t, t.TempDir(), 0)
		return storetest.Harness{Store: s, Compact: func(t *testing.T, revision int64) {
			if _, err := s.client.Compact(t.Context(), revision); err != nil {
				t.Fatal(err)
			}
		}}
	})
}

// ignoresCancel is a client that returns a response even if the context is canceled. The real etcd
// occasionally does this.
type ignoresCancel struct{ clientv3.KV }

func (d ignoresCancel) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	return d.KV.Get(context.WithoutCancel(ctx), key, opts...)
}

func (d ignoresCancel) Txn(ctx context.Context) clientv3.Txn {
	return d.KV.Txn(context.WithoutCancel(ctx))
}

func TestCanceledCallFailsUnlessItsWriteSucceeded(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	s.client.KV = ignoresCancel{s.client.KV}
	key := store.Key{Family: store.Config, Name: "a"}
	write := func(ctx context.Context, after int64) error {
		_, err := s.Commit(ctx, store.Txn{If: []store.Cond{{Key: key, Revision: after}}, Then: []store.Write{{Key: key, Value: &spec.Blob{}}}})
		return err
	}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := write(ctx, 0); err != nil {
		t.Errorf("successful write: %v, want nil", err)
	}
	if err := write(ctx, 0); !errors.Is(err, context.Canceled) || errors.Is(err, store.ErrConflict) {
		t.Errorf("failed write: %v, want context.Canceled", err)
	}
	if _, err := s.Get(ctx, key); !errors.Is(err, context.Canceled) {
		t.Errorf("get: %v, want context.Canceled", err)
	}
	for range 2 { // list twice, because the first List of an embedded store may use preloaded records
		if _, _, err := s.List(ctx); !errors.Is(err, context.Canceled) {
			t.Errorf("list: %v, want context.Canceled", err)
		}
	}
}

func TestRecordsOutliveTheProcess(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := open(t, dir, 0)
	key := store.Key{Family: store.Config, Name: "a"}
	rev, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: key, Value: &spec.Blob{Data: []byte("x")}}}})
	if err != nil {
		t.Fatal(err)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	r, err := open(t, dir, 0).Get(t.Context(), key)
	if err != nil || r.Revision != rev || string(r.Value.(*spec.Blob).Data) != "x" {
		t.Errorf("read %+v, %v; want x at revision %d", r, err, rev)
	}
}

func TestUsedBytesFallAfterCompaction(t *testing.T) {
	testenv.Slow(t, "writes many megabytes")
	s := open(t, t.TempDir(), minQuota)
	put := func(size int) int64 {
		key := store.Key{Family: store.Config, Name: "a"}
		revision, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: key, Value: &spec.Blob{Data: make([]byte, size)}}}})
		if err != nil {
			t.Fatal(err)
		}
		s.server.Server.Backend().ForceCommit()
		return revision
	}
	for range 4 {
		put(512 << 10)
	}
	before := s.UsedBytes()
	if _, err := s.client.Compact(t.Context(), put(1)); err != nil {
		t.Fatal(err)
	}
	for start := time.Now(); s.UsedBytes() >= before/2; put(1) { // etcd frees the database pages only during later commits
		if time.Since(start) > 20*time.Second {
			t.Fatalf("the store uses %d bytes, and used %d before", s.UsedBytes(), before)
		}
	}
}

func TestAFullStoreStillReadsAndDeletes(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), minQuota)
	key := func(i int) store.Key { return store.Key{Family: store.Config, Name: fmt.Sprint(i)} }
	var err error
	n := 0
	for ; n < 200 && err == nil; n++ {
		_, err = s.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: key(n), Value: &spec.Blob{Data: make([]byte, 512<<10)}}}})
	}
	if !errors.Is(err, store.ErrFull) {
		t.Fatalf("after %d writes of 512 KiB under a quota of 16 MiB: %v, want ErrFull", n, err)
	}
	if err := s.Writable(t.Context()); !errors.Is(err, store.ErrFull) {
		t.Errorf("writable: %v, want ErrFull", err)
	}
	if _, err := s.Get(t.Context(), key(0)); err != nil {
		t.Errorf("read: %v", err)
	}
	if _, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: key(0)}}}); err != nil {
		t.Errorf("delete: %v", err)
	}
}

func TestWithoutAnAnswerTheOutcomeIsUnknown(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	txn := store.Txn{Then: []store.Write{{Key: store.Key{Family: store.Config, Name: "a"}, Value: &spec.Blob{}}}}
	for name, commit := range map[string]func() error{
		"commit": func() error {
			_, err := s.Commit(ctx, txn)
			return err
		},
		"commit each": func() error {
			_, _, err := s.CommitEach(ctx, []store.Txn{txn})
			return err
		},
	} {
		err := commit()
		for tries := 0; err == nil && tries < 100; tries++ { // the response may arrive before the cancellation
			err = commit()
		}
		if !errors.Is(err, store.ErrUnknown) {
			t.Errorf("%s: %v, want ErrUnknown", name, err)
		}
	}
	for err, want := range map[error]bool{
		rpctypes.ErrTimeout: true, rpctypes.ErrNoLeader: true, rpctypes.ErrLeaderChanged: true, rpctypes.ErrStopped: true,
		context.DeadlineExceeded: true, status.Error(codes.Unavailable, "x"): true,
		rpctypes.ErrEmptyKey: false, rpctypes.ErrDuplicateKey: false, status.Error(codes.InvalidArgument, "x"): false,
	} {
		if got := errors.Is(s.mapError(t.Context(), err, true), store.ErrUnknown); got != want {
			t.Errorf("a write that failed with %v: unknown is %v, want %v", err, got, want)
		}
		if errors.Is(s.mapError(t.Context(), err, false), store.ErrUnknown) {
			t.Errorf("a read that failed with %v is unknown", err)
		}
	}
}

// interruptedKV fails the first reads, as an election would.
type interruptedKV struct {
	clientv3.KV
	elections int
}

func (kv *interruptedKV) Get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	kv.elections--
	if kv.elections >= 0 {
		return nil, rpctypes.ErrLeaderChanged
	}
	return kv.KV.Get(ctx, key, opts...)
}

// etcd 3.7.5 fails the waiting linearizable reads with "leader changed" when Raft's leader changes.
// Its network client repeats them, but the in-process client of package v3client does not. A
// joining coordinator got "internal error" this way, and exited.
func TestAnElectionDoesNotFailARead(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	s.client.KV = &interruptedKV{KV: s.client.KV, elections: 2}
	if _, err := s.Get(t.Context(), store.Key{Family: store.Config, Name: "none"}); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("got %v, want %v", err, store.ErrNotFound)
	}
}

func TestAListLongerThanAPageIsOfOneRevision(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	s.page = 1000
	n := 2*s.page + 1
	for i := 0; i < n; i += store.MaxOps {
		var writes []store.Write
		for j := i; j < min(n, i+store.MaxOps); j++ {
			writes = append(writes, store.Write{Key: store.Key{Family: store.Config, Name: fmt.Sprint(j)}, Value: &spec.Blob{}})
		}
		if _, err := s.Commit(t.Context(), store.Txn{Then: writes}); err != nil {
			t.Fatal(err)
		}
	}
	recs, _, err := s.List(t.Context(), store.Config)
	seen := map[store.Key]bool{}
	for _, r := range recs {
		seen[r.Key] = true
	}
	if err != nil || len(seen) != n || len(recs) != n {
		t.Errorf("%d records, %d of them different, %v; want %d", len(recs), len(seen), err, n)
	}
}

func TestEveryListIsOfOneRevisionWhileOthersWrite(t *testing.T) {
	testenv.Slow(t, "makes many writes")
	s := open(t, t.TempDir(), 0)
	s.page = 1000
	key := func(name string) store.Key { return store.Key{Family: store.Config, Name: name} }
	for i := 0; i <= s.page; i += store.MaxOps {
		var writes []store.Write
		for j := range store.MaxOps {
			writes = append(writes, store.Write{Key: key(fmt.Sprint("m", i+j)), Value: &spec.Blob{}})
		}
		if _, err := s.Commit(t.Context(), store.Txn{Then: writes}); err != nil {
			t.Fatal(err)
		}
	}
	ctx, stop := context.WithCancel(t.Context())
	done := make(chan struct{})
	go func() {
		defer close(done)
		for i := 0; ctx.Err() == nil; i++ {
			v := &spec.Blob{Data: fmt.Append(nil, i)}
			_, _ = s.Commit(ctx, store.Txn{Then: []store.Write{{Key: key("a"), Value: v}, {Key: key("z"), Value: v}}})
		}
	}()
	for range 50 {
		recs, _, err := s.List(t.Context(), store.Config)
		if err != nil {
			t.Fatal(err)
		}
		values := map[string]string{}
		for _, r := range recs {
			values[r.Key.Name] = string(r.Value.(*spec.Blob).Data)
		}
		if values["a"] != values["z"] {
			t.Fatalf("the first page is from write %s, the last from write %s", values["a"], values["z"])
		}
	}
	stop()
	<-done
}

func TestPreloadedListMatchesNormalList(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "etcd")
	random := rand.New(rand.NewPCG(1, 2))
	churn := func(s *Store, rounds int) {
		t.Helper()
		if testing.Short() {
			rounds = min(rounds, 3)
		}
		for i := range rounds {
			var writes []store.Write
			for _, n := range random.Perm(3000)[:store.MaxOps] {
				w := store.Write{Key: store.Key{Family: store.Config, Name: fmt.Sprint(n)}, Value: &spec.Blob{Data: fmt.Append(nil, i)}}
				if random.IntN(4) == 0 {
					w.Value = nil
				}
				writes = append(writes, w)
			}
			if _, err := s.Commit(t.Context(), store.Txn{Then: writes}); err != nil {
				t.Fatal(err)
			}
		}
	}
	remove := func(s *Store, name string) {
		t.Helper()
		if _, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: store.Key{Family: store.Config, Name: name}}}}); err != nil {
			t.Fatal(err)
		}
	}
	reclaim := func(s *Store) {
		t.Helper()
		if err := s.reclaim(t.Context()); err != nil {
			t.Fatal(err)
		}
	}
	open := func() *Store {
		t.Helper()
		s, err := Open(t.Context(), Config{Dir: dir, UnsafeNoSync: true, ListFirst: true, Codec: jsonCodec{}, Log: slog.New(slog.DiscardHandler)})
		if err != nil {
			t.Fatal(err)
		}
		return s
	}
	nothing := func(*Store) {}
	for _, tc := range []struct {
		name          string
		before, after func(*Store) // run before and after etcd restarts
		fromFile      bool
	}{
		{"nothing written", nothing, nothing, true},
		{"written before the preload", func(s *Store) { churn(s, 50) }, nothing, true},
		{"written after the preload", nothing, func(s *Store) { churn(s, 20) }, true},
		{"deleted and compacted before the preload", func(s *Store) {
			remove(s, "0")
			reclaim(s)
		}, func(s *Store) { churn(s, 1) }, true},
		{"deleted and compacted after the preload", nothing, func(s *Store) {
			remove(s, "1")
			reclaim(s)
		}, false},
	} {
		s := open()
		tc.before(s)
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
		s = open()
		tc.after(s)
		got, at, err := s.listPreloaded(t.Context())
		if (err == nil) != tc.fromFile {
			t.Errorf("%s: %v", tc.name, err)
		}
		want, revision, err := s.List(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		slices.SortFunc(got, func(a, b store.Record) int { return strings.Compare(a.Key.String(), b.Key.String()) })
		if tc.fromFile && (at != revision || len(got) != len(want) || len(want) > 0 && !reflect.DeepEqual(got, want)) {
			t.Errorf("%s: %d records at revision %d, the index has %d at %d", tc.name, len(got), at, len(want), revision)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
}

func TestEncodedSizesAreBoundedBeforeAnythingIsWritten(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	record := func(i, size int) store.Txn {
		return store.Txn{
			Then: []store.Write{
				{Key: store.Key{Family: store.Bindings, Name: fmt.Sprint(i)}, Value: &spec.Binding{Node: strings.Repeat("x", size)}},
			},
		}
	}
	if _, err := s.Commit(t.Context(), record(0, store.MaxValueBytes)); !errors.Is(err, store.ErrTooLarge) {
		t.Errorf("a record over the limit: %v, want ErrTooLarge", err)
	}
	var round []store.Txn
	for i := range store.MaxRoundBytes / (64 << 10) {
		round = append(round, record(i, 64<<10)) // the encoding overhead pushes the total over the limit
	}
	if _, _, err := s.CommitEach(t.Context(), round); !errors.Is(err, store.ErrTooLarge) {
		t.Errorf("a round over the limit: %v, want ErrTooLarge", err)
	}
	if recs, _, err := s.List(t.Context()); err != nil || len(recs) != 0 {
		t.Errorf("%d records were written, %v; want none", len(recs), err)
	}
	if _, _, err := s.CommitEach(t.Context(), round[1:]); err != nil {
		t.Errorf("a round below the limit: %v", err)
	}
}

func TestStartLogsNoNoise(t *testing.T) {
	var out bytes.Buffer
	dir := t.TempDir()
	for range 2 { // first with a new directory, then with an existing one
		s, err := Open(t.Context(), Config{
			Dir: filepath.Join(dir, "etcd"), UnsafeNoSync: true, Codec: jsonCodec{}, Log: slog.New(slog.NewTextHandler(&out, nil)),
		})
		if err != nil {
			t.Fatal(err)
		}
		if err := s.Close(); err != nil {
			t.Fatal(err)
		}
	}
	if out.Len() > 0 {
		t.Errorf("the log says:\n%s", out.String())
	}
}

func TestQuotaBelowMinimumIsRejected(t *testing.T) {
	if _, err := Open(t.Context(),
		Config{Dir: t.TempDir(), QuotaBytes: minQuota - 1, Codec: jsonCodec{}, Log: slog.New(slog.DiscardHandler)}); err == nil {
		t.Error("Open accepted a quota below the minimum")
	}
}

func TestFixesAreKnownByVersion(t *testing.T) {
	for version, want := range map[string]struct{ inOrder, fresh bool }{
		"3.3.27": {}, "3.4.23": {}, "3.4.30": {}, "3.4.31": {inOrder: true}, "3.4.42": {true, true},
		"3.5.0": {}, "3.5.12": {}, "3.5.13": {inOrder: true}, "3.5.27": {inOrder: true}, "3.5.28": {true, true},
		"3.6.0": {inOrder: true}, "3.6.9": {true, true}, "3.7.0-rc.0": {true, true}, "4.0.0": {true, true}, "": {},
	} {
		if progressInOrder.in(version) != want.inOrder || freshReads.in(version) != want.fresh {
			t.Errorf("%q: in order %v, fresh reads %v", version, !want.inOrder, !want.fresh)
		}
	}
}

// follow starts a cache of the store, and waits until the cache is ready. The cache runs until ctx
// is canceled.
func follow(ctx context.Context, t *testing.T, s *Store) *store.Cache {
	t.Helper()
	cache := store.NewCache(s, slog.New(slog.DiscardHandler))
	var running sync.WaitGroup
	running.Go(func() { _ = cache.Run(ctx) })
	t.Cleanup(running.Wait)
	select {
	case <-cache.Ready():
	case <-ctx.Done():
		t.Fatal("the cache is not filled")
	}
	return cache
}

// waitForForeignWrite writes a key that does not belong to muster. It then waits until the cache
// reaches the revision of that write.
func waitForForeignWrite(ctx context.Context, t *testing.T, s *Store, cache *store.Cache) {
	t.Helper()
	if _, err := s.rawClient().Put(ctx, "/other", "x"); err != nil {
		t.Fatal(err)
	}
	_, revision, err := s.List(ctx, store.Pods)
	if err != nil {
		t.Fatal(err)
	}
	if err := cache.Wait(ctx, revision); err != nil {
		t.Fatalf("wait for revision %d: %v", revision, err)
	}
}

func TestCacheWaitIgnoresForeignWrites(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	cache := follow(ctx, t, s)
	for range 3 {
		before := cache.View()
		waitForForeignWrite(ctx, t, s, cache)
		if cache.View() != before {
			t.Error("a foreign write created a new view")
		}
	}
}

func TestForeignKeysAreIgnored(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	if _, err := s.client.Put(t.Context(), root+"a/b/c/d", "x"); err != nil {
		t.Fatal(err)
	}
	if _, err := s.client.Put(t.Context(), "/other", "x"); err != nil {
		t.Fatal(err)
	}
	recs, _, err := s.List(t.Context())
	if err != nil || len(recs) != 0 {
		t.Errorf("list: %v, %v; want nothing", recs, err)
	}
	if resp, err := s.client.Get(t.Context(), "/", clientv3.WithPrefix()); err != nil || len(resp.Kvs) != 2 {
		t.Errorf("foreign keys: %v, %v; want both to remain", resp, err)
	}
}
