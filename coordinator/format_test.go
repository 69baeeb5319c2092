package coordinator

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	"github.com/musterhq/muster/coordinator/backup/rebuild"
	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd"
	"github.com/musterhq/muster/coordinator/store/etcd/etcdtest"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/tools/testenv"
	"github.com/musterhq/muster/internal/version"
)

func TestMain(m *testing.M) {
	etcdtest.Main()
	m.Run()
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

// createCluster writes a cluster's CA record with the given format number. 0 leaves the number out,
// as format 1 does.
func createCluster(t *testing.T, s store.Store, format int) {
	must(0, must(trust.New(nil)).Load(t.Context(), s))
	rec := must(s.Get(t.Context(), store.Key{Family: store.Config, Name: "ca"}))
	var fields map[string]any
	must(0, json.Unmarshal(rec.Value.(*spec.Blob).Data, &fields))
	fields["format"] = format
	if format == 0 {
		delete(fields, "format")
	}
	must(s.Commit(t.Context(), store.Swap(rec.Key, rec.Revision, &spec.Blob{Data: must(json.Marshal(fields))})))
}

// runRefused runs a coordinator that must not start, and returns its error.
func runRefused(t *testing.T, dir string, external *etcd.ClientConfig) error {
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	const anyPort = "127.0.0.1:0"
	return must(New(Config{
		DataDir: dir, Etcd: external, Listen: anyPort, HTTPListen: anyPort, GossipListen: anyPort, Settings: DefaultSettings(),
		Log: slog.New(slog.DiscardHandler),
	})).Run(ctx)
}

// contents describes everything below dir, by path.
func contents(dir string) map[string]string {
	all := map[string]string{}
	return must(all, filepath.WalkDir(dir, func(path string, e fs.DirEntry, err error) error {
		all[path] = must(e, err).Type().String() + must(e.Info()).ModTime().String()
		if !e.IsDir() {
			all[path] += fmt.Sprintf(" %x", sha256.Sum256(must(os.ReadFile(path))))
		}
		return nil
	}))
}

func openEmbedded(t *testing.T, dir string) *etcd.Store {
	return must(etcd.Open(t.Context(), etcd.Config{
		Dir: filepath.Join(dir, "etcd"), Codec: wire.Codec{}, UnsafeNoSync: true, Log: slog.New(slog.DiscardHandler),
	}))
}

func revisionOf(t *testing.T, s store.Store) int64 {
	_, revision, err := s.List(t.Context(), store.Config)
	return must(revision, err)
}

func TestEmbeddedStoreOfFormat1IsRefusedAndUnchanged(t *testing.T) {
	testenv.Slow(t, "starts a real etcd several times")
	dir := t.TempDir()
	db := openEmbedded(t, dir)
	createCluster(t, db, 0)
	revision := revisionOf(t, db)
	must(0, db.Close())
	for name, text := range map[string]string{
		"muster.json": `{"format":1,"kind":"coordinator"}`, "lock": "", "pid": "1", "addresses.json": "{}", "reserve": "x",
	} {
		must(0, os.WriteFile(filepath.Join(dir, name), []byte(text), 0o600))
	}
	before := contents(dir)
	if err := runRefused(t, dir, nil); !errors.Is(err, version.ErrFormat) || !strings.Contains(err.Error(), dir) {
		t.Errorf("got %v, want ErrFormat with the directory's name", err)
	}
	if diff := cmp.Diff(before, contents(dir)); diff != "" {
		t.Errorf("the data directory has changed:\n%s", diff)
	}

	// Without the directory's format, etcd must start before the store's own format can be read.
	must(0, os.Remove(filepath.Join(dir, "muster.json")))
	if err := runRefused(t, dir, nil); !errors.Is(err, version.ErrFormat) {
		t.Errorf("without muster.json: got %v, want ErrFormat", err)
	}
	db = openEmbedded(t, dir)
	defer db.Close()
	if got := revisionOf(t, db); got != revision {
		t.Errorf("without muster.json: the revision went from %d to %d", revision, got)
	}
}

func TestExternalStoreOfAnotherFormatIsRefusedAndUnchanged(t *testing.T) {
	cfg := etcd.ClientConfig{
		Endpoints: []string{etcdtest.Start(t, etcdtest.Config{}).URL}, Codec: wire.Codec{}, Log: slog.New(slog.DiscardHandler),
	}
	db := must(etcd.Connect(t.Context(), cfg))
	defer db.Close()
	for _, format := range []int{0, 99} {
		createCluster(t, db, format)
		revision := revisionOf(t, db)
		err := runRefused(t, t.TempDir(), &cfg)
		if _, repair := errors.AsType[*RepairError](err); !repair || !errors.Is(err, version.ErrFormat) {
			t.Errorf("format %d: got %v, want a RepairError with ErrFormat", format, err)
		}
		if got := revisionOf(t, db); got != revision {
			t.Errorf("format %d: the revision went from %d to %d", format, revision, got)
		}
	}
}

func TestSnapshotOfFormat1IsNotRestored(t *testing.T) {
	var buf strings.Builder
	header := snapshot.Header{Muster: "x", Cluster: "c", Generation: 1, Revision: 1, Time: time.Now(), LeaseTTL: 10 * time.Second}
	must(0, must(snapshot.NewWriter(&buf, header)).Close())
	body := []byte(buf.String()[:buf.Len()-sha256.Size])
	binary.BigEndian.PutUint32(body[len("muster snapshot\n"):], 1)
	sum := sha256.Sum256(body)
	dir := t.TempDir()
	file := filepath.Join(dir, "old.snapshot")
	must(0, os.WriteFile(file, append(body, sum[:]...), 0o600))
	before := contents(dir)
	options := rebuild.Options{Now: time.Now(), Log: slog.New(slog.DiscardHandler)}
	if _, _, err := rebuild.CreateDataDir(t.Context(), file, filepath.Join(dir, "new", "data"), options); !errors.Is(err, version.ErrFormat) {
		t.Errorf("got %v, want ErrFormat", err)
	}
	if diff := cmp.Diff(before, contents(dir)); diff != "" {
		t.Errorf("files have changed:\n%s", diff)
	}
}
