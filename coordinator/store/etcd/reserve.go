package etcd

import (
	"errors"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap/zapcore"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/datadir"
)

const (
	// segmentBytes is the size of a WAL segment. etcd's default of 64 MB would make the reserve three times as large.
	segmentBytes = 12 << 20
	// overshootBytes covers the last entries of a segment. etcd starts a new segment only after it has exceeded the old one.
	overshootBytes = 4 << 20
	// databaseReserve is the space that is allocated after the database's last page. It is larger than the writes that admit allows,
	// because bbolt copies each page that it changes.
	databaseReserve = 24 << 20
	// renewBytes is how much is written between two renewals of the reserve.
	renewBytes = 1 << 20
	// renewPause is the pause after a failed renewal. A failure takes milliseconds on a tmpfs.
	renewPause = 100 * time.Millisecond
	// While the reserve can't be renewed, writes use it up. Users' objects are refused after userBytes, and each higher priority may write
	// priorityBytes more. The sum is below segmentBytes, so etcd starts at most one new segment in that time.
	userBytes, priorityBytes = 4 << 20, 2 << 20
	// writeOverhead estimates the bytes of a write's key, conditions and framing.
	writeOverhead = 512
)

func init() { wal.SegmentSizeBytes = segmentBytes } // etcd has no other setting for it

// reserve keeps the embedded etcd running on a full disk, where etcd exits at its first failed write. It allocates blocks in
// etcd's own files before etcd needs them. A separate file would not work: a pod can take its space as soon as it is deleted.
type reserve struct {
	dir string
	log *slog.Logger
	// databaseBytes returns the offset after the database's last page.
	databaseBytes func() int64

	short atomic.Bool // the last renewal has failed

	mu      sync.Mutex
	written int64     // bytes since the last successful renewal
	failed  time.Time // when the last renewal failed; zero if it succeeded
}

// admit accounts for writes of the given size. It returns store.ErrFull if the disk is full and the reserve can't cover them. A nil
// reserve admits everything.
func (r *reserve) admit(p priority, bytes int) error {
	if r == nil {
		return nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.written >= renewBytes && time.Since(r.failed) >= renewPause {
		r.renew()
	}
	if p != removal && r.written > userBytes+int64(p)*priorityBytes {
		return fmt.Errorf("%w: no space is left on the coordinator's disk", store.ErrFull)
	}
	r.written += int64(bytes)
	return nil
}

// renew allocates the reserve. The caller must have exclusive access to r.
func (r *reserve) renew() {
	const leave = datadir.ReserveBytes // the rest of the coordinator's start needs that space
	err := errors.Join(r.renewWAL(leave), datadir.Allocate(databaseFile(r.dir), r.databaseBytes()+databaseReserve, leave))
	r.short.Store(err != nil)
	if err == nil {
		r.written = 0
		r.failed = time.Time{}
		return
	}
	if r.failed.IsZero() {
		r.log.Error("cannot renew the store's reserve of disk space: writes will soon fail", "err", err)
	}
	r.failed = time.Now()
}

func (r *reserve) walFile(name string) string { return filepath.Join(r.dir, "member", "wal", name) }

// renewWAL deletes obsolete segments, and allocates space for the current segment and the next two. An allocation fails unless leave bytes
// stay free on the disk.
//
// etcd prepares its next segment in the files 0.tmp and 1.tmp in turn. If that fails once, etcd exits when it needs the segment, even if
// the disk has space again by then.
func (r *reserve) renewWAL(leave int64) (err error) {
	segments, snapshots := filesOf(r.walFile(""), ".wal"), filesOf(filepath.Dir(databaseFile(r.dir)), ".snap")
	// The name of a segment or a snapshot consists of two numbers of 16 hex digits. The second number is a Raft index. The WAL may not
	// mention the newest snapshot yet, so a restart may need all entries since the snapshot before it.
	for len(segments) > 1 && len(snapshots) > 1 && segments[1][17:33] <= snapshots[len(snapshots)-2][17:33] {
		if err := os.Remove(r.walFile(segments[0])); err != nil {
			return err
		}
		segments = segments[1:]
	}
	for _, name := range append(segments[max(0, len(segments)-1):], "0.tmp", "1.tmp") {
		// Try the other files even after a failure, and return the first error.
		if failure := datadir.Allocate(r.walFile(name), segmentBytes+overshootBytes, leave); err == nil {
			err = failure
		}
	}
	return err
}

// filesOf returns the sorted names of etcd's segments or snapshots in dir.
func filesOf(dir, suffix string) (names []string) {
	entries, _ := os.ReadDir(dir) // etcd reports an unreadable directory
	for _, e := range entries {
		if name := e.Name(); len(name) == 33+len(suffix) && filepath.Ext(name) == suffix {
			names = append(names, name)
		}
	}
	return names
}

// skipSnapshotOnFullDisk handles etcd's panics. Each Raft snapshot needs a new file, which can't be reserved. etcd can continue
// without the snapshot if the WAL since the previous one stays. That is why renewWAL deletes the segments, and etcd does not.
type skipSnapshotOnFullDisk struct{}

func (skipSnapshotOnFullDisk) OnWrite(e *zapcore.CheckedEntry, fields []zapcore.Field) {
	full := slices.ContainsFunc(fields, func(f zapcore.Field) bool {
		err, _ := f.Interface.(error)
		return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
	})
	// The entries of etcd's log have no codes, so only the text identifies this panic.
	if !full || e.Message != "failed to save snapshot" {
		panic(e.Message)
	}
}
