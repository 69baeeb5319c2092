package datadir

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/wake"
)

// The reserve is disk space that a running server sets aside, so that it can start again on a full
// disk. It is the directory reserveDir, with reserveFiles files of reserveFileBytes bytes each.
// These files cover the bytes and inodes that a start needs.
const (
	reserveDir                     = "reserve"
	reserveFiles, reserveFileBytes = 16, 256 << 10
)

// ReserveBytes is the disk space that a server sets aside for its next start. [Lock] frees this
// space.
const ReserveBytes = reserveFiles * reserveFileBytes

// KeepReserve sets aside 4 MiB and 16 inodes. The next [Lock] releases them, so that the server can
// start on a full disk. If the disk has too little room, KeepReserve retries every 10 s until ctx
// ends. Call it after the server has started. It always returns nil.
func (d *Dir) KeepReserve(ctx context.Context) error {
	dir := filepath.Join(d.path, reserveDir)
	for i := 0; i < reserveFiles; {
		// An error is ignored here. If the directory can't be created, Allocate fails below, and
		// the loop retries.
		_ = os.Mkdir(dir, 0o700)
		if Allocate(filepath.Join(dir, strconv.Itoa(i)), reserveFileBytes, 0) == nil {
			i++
		} else if !wake.Sleep(ctx, 10*time.Second) {
			break
		}
	}
	return nil
}

// Allocate allocates disk blocks for the first n bytes of a file, which it creates if necessary.
// The file's size and content do not change. On a file system without fallocate(2), it only creates
// the file.
//
// The parameter leave is the number of bytes that must stay free on the disk. If fewer would stay
// free, Allocate allocates nothing and fails with ENOSPC.
func Allocate(path string, n, leave int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	// Check the space first, because a failed fallocate keeps the blocks that it has already
	// allocated.
	if !fits(f, n, leave) {
		f.Close()
		return os.NewSyscallError("fallocate "+path, unix.ENOSPC)
	}
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, n)
	}
	if errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	closeErr := f.Close()
	if err != nil {
		return os.NewSyscallError("fallocate "+path, err)
	}
	return closeErr
}

// fits reports whether the disk has room to grow f to n allocated bytes. The parameter leave is the
// number of bytes that must still be free afterwards. fits returns true if the free space is
// unknown.
func fits(f *os.File, n, leave int64) bool {
	var file unix.Stat_t
	var fs unix.Statfs_t
	if unix.Fstat(int(f.Fd()), &file) != nil || unix.Fstatfs(int(f.Fd()), &fs) != nil || fs.Blocks == 0 {
		return true
	}
	missing := n - file.Blocks*512
	// Use Bavail and not Bfree. On ext4, even the root user can't use all the blocks that Bfree
	// counts.
	return missing <= 0 || missing+leave <= int64(fs.Bavail)*fs.Bsize
}
