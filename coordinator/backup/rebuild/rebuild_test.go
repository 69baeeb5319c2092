package rebuild

import (
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/sys/datadir"
)

var quiet = slog.New(slog.DiscardHandler)

func open(t *testing.T, dir string) *etcd.Store {
	t.Helper()
	key, err := trust.LoadSecretKey(dir)
	if err != nil {
		t.Fatal(err)
	}
	db, err := etcd.Open(t.Context(), etcd.Config{
		Dir: filepath.Join(dir, "etcd"), Codec: wire.Codec{Kinds: kind.Records(), Secrets: key}, UnsafeNoSync: true, Log: quiet,
	})
	if err != nil {
		t.Fatal(err)
	}
	return db
}

func save(t *testing.T, db *etcd.Store, path string) {
	t.Helper()
	f, err := os.Create(path)
	if err != nil {
		t.Fatal(err)
	}
	var w *snapshot.Writer
	err = db.Copy(t.Context(), func(revision int64) (err error) {
		w, err = snapshot.NewWriter(io.Writer(f), snapshot.Header{
			Muster: "x", Cluster: "c", Generation: 1, Revision: revision, Time: time.Now(), LeaseTTL: 10 * time.Second,
		})
		return err
	}, func(r etcd.Raw) error { return w.Add(snapshot.Record(r)) })
	if err := errors.Join(err, w.Close(), f.Close()); err != nil {
		t.Fatal(err)
	}
}

func TestRestoreKeepsEpochsAndRaisesRevision(t *testing.T) {
	dir := t.TempDir()
	old, file, restored := filepath.Join(dir, "old"), filepath.Join(dir, "file"), filepath.Join(dir, "new")
	if err := os.Mkdir(old, 0o700); err != nil {
		t.Fatal(err)
	}
	db := open(t, old)
	put := func(db *etcd.Store, writes ...store.Write) int64 {
		rev, err := db.Commit(t.Context(), store.Txn{Then: writes})
		if err != nil {
			t.Fatal(err)
		}
		return rev
	}
	name := func(i int) spec.ObjectName { return spec.ObjectName{Namespace: "default", Name: fmt.Sprint("p", i)} }
	epochs := map[string]int64{}
	for i := range 20 { // each transaction writes two bindings, which share a revision
		rev := put(db, store.Write{Key: store.BindingKey(name(2 * i)), Value: &spec.Binding{UID: "u", Node: "n1", Class: spec.Fenced}},
			store.Write{Key: store.BindingKey(name(2*i + 1)), Value: &spec.Binding{UID: "v", Node: "n2", Class: spec.Fast}})
		epochs[store.BindingKey(name(2*i)).String()], epochs[store.BindingKey(name(2*i+1)).String()] = rev, rev
	}
	put(db, store.Write{
		Key: store.Key{Family: store.NodeLeases, Name: "n1"}, Value: &spec.NodeLease{
			State: spec.LeaseSealed, Grantor: "o", Session: 3, TTL: 5 * time.Minute, Quarantined: true,
		},
	})
	put(db, store.Write{
		Key: store.Key{Family: store.Secrets, Namespace: "default", Name: "s"}, Value: &spec.Secret{
			Meta: spec.Meta{Namespace: "default", Name: "s"}, Type: "Opaque", Data: map[string][]byte{"a": []byte("b")},
		},
	})
	put(db, store.Write{Key: store.Key{Family: store.Leader, Name: "leader"}, Value: &spec.Leadership{Owner: "o"}})
	put(db, store.Write{Key: store.DepartureKey("u", 1), Value: &spec.Blob{Data: []byte("{}")}}) // like the leader, it is not restored
	save(t, db, file)
	if err := db.Close(); err != nil {
		t.Fatal(err)
	}

	now := time.Now()
	opts := Options{Now: now, Log: quiet}
	if _, _, err := CreateDataDir(t.Context(), file, restored, opts); !errors.Is(err, ErrSecretsKey) {
		t.Errorf("without the key: got %v, want %v", err, ErrSecretsKey)
	}
	if entries, _ := os.ReadDir(dir); len(entries) != 2 {
		t.Errorf("a restore that failed left something: %v", entries)
	}
	opts.SecretsKey = filepath.Join(old, trust.SecretKeyFile)
	sum, state, err := CreateDataDir(t.Context(), file, restored, opts)
	if err != nil {
		t.Fatal(err)
	}
	if _, _, err := CreateDataDir(t.Context(), file, restored, opts); !errors.Is(err, ErrNotEmpty) {
		t.Errorf("a second time: got %v, want %v", err, ErrNotEmpty)
	}
	if alive, err := os.Stat(filepath.Join(restored, datadir.AliveFile)); err != nil || !alive.ModTime().Equal(sum.Time) {
		t.Errorf("the time since the snapshot would count for the uptime of checks: %v", err)
	}
	if state.Longest != 5*time.Minute || !state.Pending || state.Generation <= sum.Revision || !state.RestoreTime.Equal(now) {
		t.Errorf("state %+v", state)
	}
	db = open(t, restored)
	defer db.Close()
	recs, revision, err := db.List(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if revision != state.Generation || len(recs) != 40+1+1+1 {
		t.Errorf("%d records at %d, want 43 at %d", len(recs), revision, state.Generation)
	}
	for _, r := range recs {
		switch v := r.Value.(type) {
		case *spec.Binding:
			if r.Revision != epochs[r.Key.String()] {
				t.Errorf("%s is of epoch %d, was %d", r.Key, r.Revision, epochs[r.Key.String()])
			}
		case *spec.NodeLease:
			if v.State != spec.LeaseOpen || v.TTL != 5*time.Minute || v.Quarantined || v.Session != 3 || r.Revision != revision {
				t.Errorf("the lease is %+v at %d", v, r.Revision)
			}
			g := fence.NewGrantor("restored", fence.DefaultTTL, lease.Record(v), r.Revision, 0, 0)
			for _, seen := range []int64{sum.Generation, state.Generation} {
				firstTerm := fence.Revisions{Generation: state.Generation, RecoveryTermStart: revision, Claim: revision + 1}
				if g.Resume(fence.Hello{Session: v.Session, Generation: seen}, firstTerm) == nil {
					t.Errorf("an agent of generation %d resumed a lease that was sealed in the snapshot", seen)
				}
			}
		case *spec.Secret:
			if string(v.Data["a"]) != "b" {
				t.Errorf("the secret is %+v", v)
			}
		}
	}
	w := db.Watch(t.Context(), sum.Revision)
	for range w.C() {
	}
	if err := w.Err(); !errors.Is(err, store.ErrCompacted) {
		t.Errorf("watch from before the restore: got %v, want %v", err, store.ErrCompacted)
	}
	// Restored bindings keep their epochs, so a compare-and-swap with such an epoch succeeds. The
	// new binding gets a higher epoch.
	key := store.BindingKey(name(7))
	rev, err := db.Commit(t.Context(), store.Txn{
		If: []store.Cond{{Key: key, Revision: epochs[key.String()]}}, Then: []store.Write{
			{Key: key, Value: &spec.Binding{UID: "v", Node: "n2", Class: spec.Fast}},
		},
	})
	if err != nil || rev <= state.Generation {
		t.Errorf("written at %d, %v", rev, err)
	}
}
