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
	"github.com/musterhq/muster/internal/sys/datadir"
)

const (
	// segmentBytes is the size of one file of etcd's write-ahead log (WAL). With etcd's default of
	// 64 MB, three times as much disk space would have to be reserved.
	segmentBytes = 12 << 20
	// overshootBytes is extra space for the last entries of a WAL file. etcd starts a new file only
	// after the old file has grown beyond segmentBytes.
	overshootBytes = 4 << 20
	// databaseReserve is the number of bytes that are allocated in advance after the database's
	// last page. It is more than reserve.admit lets callers write on a full disk, because bbolt
	// also copies each page that it changes.
	databaseReserve = 24 << 20
	// renewBytes is how many bytes may be written before reserve.renew refills the reserved disk
	// space.
	renewBytes = 1 << 20
	// renewPause is the pause after a failed attempt to refill the reserved disk space. Without the
	// pause, every write would repeat the attempt, and one failed attempt takes milliseconds on a
	// tmpfs.
	renewPause = 100 * time.Millisecond
	// On a full disk, the reserved space can't be refilled, and writes use it up. userBytes is how
	// many bytes may then be written before users' objects are refused. priorityBytes is how many
	// more bytes each higher priority may write. The total for all priorities is below
	// segmentBytes, so etcd starts at most one new WAL file while the disk is full.
	userBytes, priorityBytes = 4 << 20, 2 << 20
	// writeOverhead estimates the bytes of a write's key, conditions and framing.
	writeOverhead = 512
)

func init() { wal.SegmentSizeBytes = segmentBytes } // etcd has no other setting for it

// reserve keeps the embedded etcd running on a full disk. etcd exits at its first failed write, so
// reserve allocates blocks in etcd's own files before etcd needs them. Keeping the space in a
// separate file would not work. That file would have to be deleted to free the space, and a pod
// could then take the space before etcd does.
type reserve struct {
	dir string
	log *slog.Logger
	// databaseBytes returns the offset after the database's last page.
	databaseBytes func() int64

	short atomic.Bool // true if the last attempt to refill the reserved disk space has failed

	mu      sync.Mutex
	written int64     // bytes written since the reserved disk space was last refilled
	failed  time.Time // when the last attempt to refill that space failed; zero if it succeeded
}

// admit checks whether a write of the given size is allowed, and adds the size to r.written. It
// returns store.ErrFull if the disk is full and the reserved space for this priority is used up. If
// r is nil, every write is allowed.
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

// renew refills the reserved disk space in the WAL and in the database file. The caller must have
// exclusive access to r.
func (r *reserve) renew() {
	// Leave this many bytes free on the disk, because the other parts of the coordinator need them
	// to start.
	const leave = datadir.ReserveBytes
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

// renewWAL deletes obsolete segments (files of the write-ahead log). It then allocates space for
// the current segment and the next two. The parameter leave is the number of bytes that must stay
// free on the disk. An allocation fails if fewer bytes would be left.
//
// etcd prepares its next segment in the files 0.tmp and 1.tmp in turn. If that fails once, etcd
// exits when it needs the segment, even if the disk has space again by then.
func (r *reserve) renewWAL(leave int64) (err error) {
	segments, snapshots := filesOf(r.walFile(""), ".wal"), filesOf(filepath.Dir(databaseFile(r.dir)), ".snap")
	// Delete a segment only if all its entries are older than the second-newest snapshot. The WAL
	// may not mention the newest snapshot yet, so a restart may need the entries since the
	// second-newest one. A file name consists of two numbers of 16 hex digits, and the second
	// number ([17:33]) is a Raft index.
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

// skipSnapshotOnFullDisk is a hook for etcd's logger. It suppresses the panic when etcd can't save
// a Raft snapshot on a full disk. Each snapshot needs a new file, so its space can't be reserved in
// advance. etcd can continue without the snapshot, as long as the WAL since the previous snapshot
// is kept. For this reason, etcd's own deletion of WAL files is disabled, and renewWAL deletes them
// instead.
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
