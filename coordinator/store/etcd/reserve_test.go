package etcd

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/tools/testenv"
)

// smallDisk mounts a file system of 200 MiB and 200 inodes.
func smallDisk(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	if err := unix.Mount("none", dir, "tmpfs", 0, "size=200m,nr_inodes=200"); err != nil {
		testenv.Unprivileged(t, fmt.Sprintf("cannot mount a file system: %v", err))
	}
	t.Cleanup(func() { _ = unix.Unmount(dir, unix.MNT_DETACH) })
	return dir
}

// keepFull takes all free bytes and inodes in dir, and keeps taking them until stop is called.
func keepFull(t *testing.T, dir string) (stop func()) {
	t.Helper()
	if err := os.MkdirAll(dir, 0o700); err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(filepath.Join(dir, "bytes"), os.O_WRONLY|os.O_CREATE|os.O_APPEND, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	block, files := make([]byte, 64<<10), 0
	take := func() {
		for err := error(nil); err == nil; {
			_, err = f.Write(block)
		}
		for os.WriteFile(filepath.Join(dir, fmt.Sprint(files)), nil, 0o600) == nil {
			files++
		}
	}
	take()
	var stopped atomic.Bool
	var taking sync.WaitGroup
	taking.Go(func() {
		for ; !stopped.Load(); time.Sleep(time.Millisecond) {
			take()
		}
	})
	stop = func() {
		stopped.Store(true)
		taking.Wait()
		f.Close()
	}
	t.Cleanup(stop)
	return stop
}

// etcd 3.7.5 exits if it can't grow its database or allocate a WAL segment, and panics with "failed
// to save snapshot" if it can't create a snapshot file (etcdserver/raft.go, etcdserver/server.go
// and storage/backend/batch_tx.go).
func TestStoreSurvivesAFullDisk(t *testing.T) {
	testenv.Slow(t, "fills a disk")
	dir := smallDisk(t)
	s := open(t, dir, 0)
	key := store.Key{Family: store.Config, Name: "object"}
	write := func(v store.Value) error {
		_, err := s.Commit(t.Context(), store.Txn{Then: []store.Write{{Key: key, Value: v}}})
		return err
	}
	object := &spec.Pod{Meta: spec.Meta{Name: strings.Repeat("x", 8000)}}
	writeUntilFull := func() (n int) {
		for ; n < 10_000; n++ {
			if err := write(object); errors.Is(err, store.ErrFull) {
				return n
			} else if err != nil {
				t.Fatal(err)
			}
		}
		t.Fatal("the store accepts writes without end")
		return n
	}
	for range 20 { // the first segment then ends while the disk is full
		putBlob(t, s, "early", 512<<10)
	}
	filler := filepath.Join(dir, "filler")
	stop := keepFull(t, filler)
	if n := writeUntilFull(); n < 3*snapshotEntries {
		t.Errorf("only %d writes succeeded", n)
	}
	if err := s.Writable(t.Context()); !errors.Is(err, store.ErrFull) {
		t.Errorf("Writable returns %v", err)
	}
	object.DeleteTime = time.Now()
	if n := writeUntilFull(); n < 3*snapshotEntries {
		t.Errorf("only %d deletions could begin", n)
	}
	if err := write(nil); err != nil {
		t.Errorf("delete: %v", err)
	}
	if got := filesOf(s.reserve.walFile(""), ".wal"); len(got) != 2 {
		t.Errorf("segments %v, want two, because no snapshot covers the first", got)
	}

	stop()
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	keepFull(t, filler)()
	// etcd writes a test file at its start. In a coordinator, the data directory's reserve makes
	// room for it.
	if err := os.Remove(filepath.Join(filler, "0")); err != nil {
		t.Fatal(err)
	}
	s = open(t, dir, 0)
	if _, err := s.Get(t.Context(), key); !errors.Is(err, store.ErrNotFound) {
		t.Errorf("the deleted record after a start on the full disk: %v", err)
	}
	if err := write(object); err != nil {
		t.Errorf("a deletion after the start: %v", err)
	}
	object.DeleteTime = time.Time{}
	if n := writeUntilFull(); n > 0 {
		t.Errorf("%d objects were accepted after the start, although a segment is missing", n)
	}

	if err := os.RemoveAll(filler); err != nil {
		t.Fatal(err)
	}
	time.Sleep(renewPause)
	if err := s.Writable(t.Context()); err != nil {
		t.Errorf("with free space: %v", err)
	}
	for range 2*segmentBytes>>20 + 1 { // etcd starts two more segments
		putBlob(t, s, "late", 1<<20)
	}
}

func TestObsoleteSegmentsAreDeleted(t *testing.T) {
	testenv.Slow(t, "moves too many bytes for the race detector")
	dir := t.TempDir()
	s := open(t, dir, 0)
	var revision int64
	for range 1000 {
		revision = putBlob(t, s, "a", 48<<10)
	}
	if got := filesOf(s.reserve.walFile(""), ".wal"); len(got) > 2 {
		t.Errorf("segments: %v", got)
	}
	if err := s.Close(); err != nil {
		t.Fatal(err)
	}
	if r, err := open(t, dir, 0).Get(t.Context(), store.Key{Family: store.Config, Name: "a"}); err != nil || r.Revision != revision {
		t.Errorf("after a restart: revision %d, %v; want %d", r.Revision, err, revision)
	}
}
