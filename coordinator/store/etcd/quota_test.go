package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd/etcdtest"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// samples returns large writes for each priority.
func samples() [][]store.Write {
	text := strings.Repeat("x", 128<<10)
	blob := &spec.Blob{Data: []byte(text)}
	in := func(family store.Family, value store.Value) store.Write {
		return store.Write{Key: store.Key{Family: family, Name: "sample"}, Value: value}
	}
	return [][]store.Write{
		userObjects:  {in(store.ConfigMaps, &spec.ConfigMap{Meta: spec.Meta{Name: text}}), in(store.Events, &spec.Event{})},
		ownObjects:   {in(store.Pods, &spec.Pod{Meta: spec.Meta{Name: text, Owner: &spec.OwnerRef{}}}), in(store.Nodes, &spec.Node{})},
		clusterState: {in(store.Alerts, blob), in(store.Pods, &spec.Pod{Meta: spec.Meta{DeleteTime: time.Now()}})},
		leadership:   {in(store.Leader, &spec.Leadership{}), in(store.NodeLeases, &spec.NodeLease{})},
		removal:      {in(store.Pods, nil)},
	}
}

// settleSize updates the result of UsedBytes without a wait for etcd's timer. That is safe only for
// a lone member.
func settleSize(s *Store) {
	for range 2 {
		s.server.Server.Backend().ForceCommit()
	}
}

// fillUp writes new keys until the store refuses the priority.
func fillUp(t *testing.T, s *Store, p priority) {
	t.Helper()
	testenv.Slow(t, "moves too many bytes for the race detector")
	w := samples()[p][0]
	for i := range 1000 {
		w.Key.Name = fmt.Sprint(i)
		if _, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{w}}); errors.Is(err, store.ErrFull) {
			return
		} else if err != nil {
			t.Fatal(err)
		}
		settleSize(s)
	}
	t.Fatal("the store has no limit for the priority", p)
}

// At its own quota, etcd 3.7.5 refuses every put and every lease (etcdserver/apply/capped.go).
func TestNoWritesTakeTheRoomOfAHigherPriority(t *testing.T) {
	testenv.Slow(t, "fills a store")
	s := open(t, t.TempDir(), minQuota)
	for filled := range leadership {
		fillUp(t, s, filled)
		for p, writes := range samples() {
			var want error
			if priority(p) <= filled {
				want = store.ErrFull
			}
			for _, w := range writes {
				if _, _, err := s.CommitEach(t.Context(), []store.Txn{{Then: []store.Write{w}}}); !errors.Is(err, want) {
					t.Errorf("filled with priority %d: %s: got %v, want %v", filled, w.Key, err, want)
				}
			}
		}
		if err := s.Writable(t.Context()); !errors.Is(err, store.ErrFull) || !strings.Contains(err.Error(), "quota") {
			t.Errorf("Writable returns %v", err)
		}
	}
}

// The quota of etcd 3.7.5 limits the file, and not the size in use (storage/quota.go). bbolt needs
// adjacent pages for a value, so with values of 400 KiB the file grows although up to a fifth of it
// is free.
func TestAnExternalEtcdWithALargeFileKeepsRoomForElections(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	t.Parallel()
	const quota = 16 << 20
	server := etcdtest.Start(t, etcdtest.Config{QuotaBytes: quota})
	s := connect(t, configFor(server))
	// commit compacts, because etcd measures its size only at a commit.
	commit := func(op clientv3.Op) *clientv3.StatusResponse {
		resp, err := s.rawClient().Txn(t.Context()).Then(op).Commit()
		if err != nil {
			t.Fatal(err)
		}
		_, compactErr := s.rawClient().Compact(t.Context(), resp.Header.Revision, clientv3.WithCompactPhysical())
		status, err := s.rawClient().Status(t.Context(), server.URL)
		if err := errors.Join(compactErr, err); err != nil {
			t.Fatal(err)
		}
		return status
	}
	for i, size := 0, int64(0); size < quota/100*86; i++ {
		size = commit(clientv3.OpPut(fmt.Sprint("foreign/", i), strings.Repeat("x", 64<<10))).DbSize
	}
	if err := s.Writable(t.Context()); err == nil || s.UsedShare() < 0.8 {
		t.Errorf("a full store uses %v of its quota, and Writable returns %v", s.UsedShare(), err)
	}
	commit(clientv3.OpDelete("foreign/", clientv3.WithPrefix()))
	for commit(clientv3.OpPut("foreign", "")).DbSizeInUse > quota/2 {
		time.Sleep(10 * time.Millisecond)
	}
	for p, writes := range samples() {
		if _, err := s.Commit(t.Context(), store.Txn{Then: writes}); errors.Is(err, store.ErrFull) != (priority(p) == userObjects) {
			t.Errorf("priority %d: %v", p, err)
		}
	}
	frame := store.Write{Key: store.Key{Family: store.CheckSeries, Name: "frame"}, Value: &spec.Blob{}}
	if _, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{frame}}); !errors.Is(err, store.ErrFull) {
		t.Error("a frame:", err)
	}
	server.Stop()
	if err := s.checkQuota(t.Context(), userObjects); !errors.Is(err, store.ErrFull) {
		t.Error("while etcd does not report its size:", err)
	}
	server.Continue()
	if _, err := s.rawClient().Defragment(t.Context(), server.URL); err != nil {
		t.Fatal(err)
	}
	if err := s.Writable(t.Context()); err != nil {
		t.Error("after a defragmentation:", err)
	}
}

func TestFramesOfLatenciesLeaveAFifthOfTheQuota(t *testing.T) {
	testenv.Slow(t, "fills a store")
	s := open(t, t.TempDir(), minQuota)
	var err error
	for i := 0; err == nil; i++ {
		frame := store.Write{Key: store.Key{Family: store.CheckSeries, Name: fmt.Sprint(i)}, Value: &spec.Blob{Data: make([]byte, 40000)}}
		_, err = s.Commit(t.Context(), store.Txn{Then: []store.Write{frame}})
		settleSize(s)
	}
	_, objectErr := s.Commit(t.Context(), store.Txn{Then: samples()[userObjects]})
	if used := s.UsedBytes(); !errors.Is(err, store.ErrFull) || objectErr != nil || used < minQuota/4*3 {
		t.Errorf("at %d bytes, a frame gets %v, and a user's object %v", used, err, objectErr)
	}
}

// The size in use of etcd 3.7.5 includes the old copies of the pages that the last two commits have
// changed, because bbolt frees them later. A page has up to four values. So after large writes, the
// size falls by megabytes although nothing was deleted.
// On a busy machine it includes more commits, because etcd ends its own read in the background. So
// the test keeps a read open too.
func TestAFullStoreStaysFullUntilRecordsAreDeleted(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	s := open(t, t.TempDir(), 4*fullMargin) // the least quota that has the margin of a coordinator's store
	database := s.server.Server.Backend()
	read := database.ConcurrentReadTx()
	var err error
	for i := 0; err == nil; i++ {
		object := &spec.ConfigMap{Meta: spec.Meta{Name: strings.Repeat("x", 700<<10)}}
		write := store.Write{Key: store.Key{Family: store.ConfigMaps, Name: fmt.Sprint(i)}, Value: object}
		_, err = s.Commit(t.Context(), store.Txn{Then: []store.Write{write}})
		next := database.ConcurrentReadTx()
		database.ForceCommit()
		read.RUnlock()
		read = next
	}
	read.RUnlock()
	for database.OpenReadTxN() > 1 {
		time.Sleep(10 * time.Millisecond)
		database.ForceCommit()
	}
	settleSize(s)
	if later := s.Writable(t.Context()); !errors.Is(err, store.ErrFull) || !errors.Is(later, store.ErrFull) {
		t.Errorf("%v, and then %v at %d bytes", err, later, s.UsedBytes())
	}
}

func fillAndDelete(t *testing.T, s *Store) (revision int64) {
	t.Helper()
	fillUp(t, s, userObjects)
	resp, err := s.client.Delete(t.Context(), root, clientv3.WithPrefix())
	if err != nil {
		t.Fatal(err)
	}
	return resp.Header.Revision
}

// etcd 3.7.5 measures its database only at a commit, and commits only after a write
// (storage/backend/backend.go).
func TestAFullStoreHasRoomAfterEachCompactionAndThenWritesNothing(t *testing.T) {
	testenv.Slow(t, "fills a store")
	t.Parallel()
	s := open(t, t.TempDir(), minQuota)
	var maintaining sync.WaitGroup
	defer maintaining.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
	defer cancel()
	maintaining.Go(func() { _ = s.Member().Maintain(ctx) })
	for _, filled := range []priority{userObjects, clusterState} {
		fillUp(t, s, filled)
		if _, err := s.client.Compact(ctx, fillAndDelete(t, s)); err != nil {
			t.Fatal(err)
		}
		for ; s.Writable(ctx) != nil; time.Sleep(10 * time.Millisecond) {
			if ctx.Err() != nil {
				t.Fatalf("filled with priority %d: the store still uses %d bytes", filled, s.UsedBytes())
			}
		}
	}
	before := s.server.Server.KV().Rev()
	time.Sleep(refreshInterval * 5 / 2)
	// One write may have begun while the store was full.
	if writes := s.server.Server.KV().Rev() - before; writes > 1 {
		t.Errorf("the store has room, and made %d writes", writes)
	}
}

func TestReclaimingOutlastsAnOpenRead(t *testing.T) {
	testenv.Slow(t, "fills a store")
	s := open(t, t.TempDir(), minQuota)
	fillAndDelete(t, s)
	time.AfterFunc(300*time.Millisecond, s.server.Server.Backend().ConcurrentReadTx().RUnlock)
	s.ReclaimIfFull(t.Context())
	if err := s.Writable(t.Context()); err != nil {
		t.Error(err)
	}
}

func TestAStartFreesSpace(t *testing.T) {
	testenv.Slow(t, "fills a store")
	dir := t.TempDir()
	s := open(t, dir, minQuota)
	fillAndDelete(t, s)
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	s = open(t, dir, minQuota)
	if err := s.Writable(t.Context()); err != nil || s.UsedBytes() > minQuota/2 {
		t.Errorf("got %v, with %d bytes", err, s.UsedBytes())
	}
}

// The quota of etcd 3.4.23 ignores the puts of nested transactions (costTxnReq in
// etcdserver/quota.go). Version 3.7.5 counts them.
func TestBatchesOfUsersObjectsKeepTheQuotaOfAnOldEtcd(t *testing.T) {
	testenv.Slow(t, "starts etcd in child processes")
	t.Parallel()
	cluster := etcdtest.StartCluster(t, etcdtest.ClusterConfig{Program: testenv.Program(t, "etcd"), QuotaBytes: 256 << 10})
	s := connect(t, ClientConfig{Endpoints: cluster.URLs(), Codec: jsonCodec{}, Log: slog.New(slog.DiscardHandler)})
	commit := func(p priority) error {
		_, _, err := s.CommitEach(t.Context(), []store.Txn{{Then: samples()[p]}})
		return err
	}
	var err error
	for i := 0; i < 100 && !errors.Is(err, store.ErrFull); i++ {
		time.Sleep(commitInterval)
		err = commit(userObjects)
	}
	if !errors.Is(err, store.ErrFull) {
		t.Error("a write far above the quota:", err)
	}
	if err := commit(removal); err != nil {
		t.Error("a deletion:", err)
	}
}

func TestAFullStoreAcceptsTheMoreImportantWritesOfABatch(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), minQuota)
	fillUp(t, s, userObjects)
	var txns []store.Txn
	for p, writes := range samples() {
		writes[0].Key.Name = fmt.Sprint("priority-", p)
		txns = append(txns, store.Txn{Then: writes[:1]})
	}
	for p, result := range storetest.CommitTogether(t, s, txns) {
		var want error
		if priority(p) == userObjects {
			want = store.ErrFull
		}
		if !errors.Is(result.Err, want) {
			t.Errorf("priority %d: got %v, want %v", p, result.Err, want)
		}
	}
}
