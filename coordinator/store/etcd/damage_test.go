package etcd

import (
	"bytes"
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"testing"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// populatedDir returns the data directory of a cleanly stopped etcd with some records.
func populatedDir(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	s := open(t, dir, 0)
	for i := range 3 * snapshotEntries / 2 { // so that the log contains a snapshot
		key := store.Key{Family: store.Config, Name: string(rune('a' + i%50))}
		if _, err := s.Commit(t.Context(),
			store.Txn{Then: []store.Write{{Key: key, Value: &spec.Blob{Data: bytes.Repeat([]byte("x"), 1000)}}}}); err != nil {
			t.Fatal(err)
		}
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	return filepath.Join(dir, "etcd")
}

func reopen(t *testing.T, dir string, log *slog.Logger) (*Store, error) {
	t.Helper()
	s, err := Open(t.Context(), Config{Dir: dir, UnsafeNoSync: true, ListFirst: true, Codec: jsonCodec{}, Log: log})
	if err == nil {
		t.Cleanup(func() { _ = s.Close() })
	}
	return s, err
}

func TestDamagedFilesAreReported(t *testing.T) {
	t.Parallel()
	const page = 4096
	for name, damage := range map[string]func(db, log []byte){
		"the beginning of the database": func(db, _ []byte) { clear(db[:2*page]) },
		"all other pages":               func(db, _ []byte) { clear(db[2*page:]) },
		// bbolt leaves old copies of a record in free pages, and any copy can be the last in the
		// file. So this damages all of them.
		"a record": func(db, _ []byte) {
			const key = root + "config/a"
			withLength := func(length byte) []byte { return append([]byte{length}, key...) }
			copy(db, bytes.ReplaceAll(db, withLength(byte(len(key))), withLength(0xff)))
		},
		"the log": func(_, log []byte) { log[bytes.LastIndex(log, []byte(root+"config/a"))+100] ^= 1 },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dir := populatedDir(t)
			logs, err := filepath.Glob(filepath.Join(dir, "member", "wal", "*.wal"))
			if err != nil || len(logs) == 0 {
				t.Fatalf("logs %v, %v", logs, err)
			}
			db, err := os.ReadFile(databaseFile(dir))
			if err != nil {
				t.Fatal(err)
			}
			log, err := os.ReadFile(logs[0])
			if err != nil {
				t.Fatal(err)
			}
			damage(db, log)
			if err := errors.Join(os.WriteFile(databaseFile(dir), db, 0o600), os.WriteFile(logs[0], log, 0o600)); err != nil {
				t.Fatal(err)
			}
			if _, err := reopen(t, dir, slog.New(slog.DiscardHandler)); !errors.Is(err, store.ErrDamaged) {
				t.Errorf("got %v, want %v", err, store.ErrDamaged)
			}
		})
	}
}

func TestAMemberWhoseLogEndsBeforeItsDatabaseIsReadySoon(t *testing.T) {
	testenv.Slow(t, "makes many writes, and restarts etcd")
	t.Parallel()
	dir := populatedDir(t)
	if err := os.RemoveAll(filepath.Join(dir, "member", "wal")); err != nil {
		t.Fatal(err)
	}
	var log bytes.Buffer
	s, err := reopen(t, dir, slog.New(slog.NewTextHandler(&log, nil)))
	if err != nil {
		t.Fatal(err)
	}
	records, _, err := s.List(t.Context())
	if err != nil || len(records) != 50 {
		t.Errorf("%d records, %v", len(records), err)
	}
	if _, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: records[0].Key}}}); err != nil {
		t.Errorf("write: %v", err)
	}
	if err := s.Close(); err != nil { // etcd writes to the log for as long as it runs
		t.Fatal(err)
	}
	if !bytes.Contains(log.Bytes(), []byte("the disk has lost the end")) {
		t.Errorf("the log says %q", log.String())
	}
}

func TestOnlyRecordsThatUsersCanReplaceMayBeUnreadable(t *testing.T) {
	t.Parallel()
	s := open(t, t.TempDir(), 0)
	put := func(k store.Key) {
		if _, err := s.client.Put(t.Context(), path(k), "{"); err != nil {
			t.Fatal(err)
		}
	}
	config := store.Key{Family: store.ConfigMaps, Namespace: "default", Name: "a"}
	put(config)
	cache := store.NewCache(s, slog.New(slog.DiscardHandler))
	ended := make(chan error, 1)
	go func() { ended <- cache.Run(t.Context()) }()
	<-cache.Ready()
	if m, _, ok := store.Get[*spec.ConfigMap](cache.View(), config); !ok || m.Name != "a" || m.Unreadable() == "" {
		t.Errorf("the ConfigMap is %+v", m)
	}
	put(store.Key{Family: store.Bindings, Namespace: "default", Name: "a"})
	if err := <-ended; !errors.Is(err, store.ErrDamaged) {
		t.Errorf("the cache ended with %v, want %v", err, store.ErrDamaged)
	}
}
