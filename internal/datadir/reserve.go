package datadir

import (
	"cmp"
	"context"
	"errors"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/wake"
)

// The directory reserveDir has reserveFiles files of reserveFileBytes each. They cover the bytes and inodes that a server needs to
// start.
const (
	reserveDir                     = "reserve"
	reserveFiles, reserveFileBytes = 16, 256 << 10
)

// ReserveBytes is the space that [Lock] releases for a server's start.
const ReserveBytes = reserveFiles * reserveFileBytes

// KeepReserve sets aside 4 MiB and 16 inodes. The next [Lock] releases them, so that the server can start on a full disk. While they
// are not free, KeepReserve retries every 10 s until ctx ends. Call it after the start. It always returns nil.
func (d *Dir) KeepReserve(ctx context.Context) error {
	dir := filepath.Join(d.path, reserveDir)
	for i := 0; i < reserveFiles; {
		_ = os.Mkdir(dir, 0o700) // if the directory is missing, Allocate fails
		if Allocate(filepath.Join(dir, strconv.Itoa(i)), reserveFileBytes, 0) == nil {
			i++
		} else if !wake.Sleep(ctx, 10*time.Second) {
			break
		}
	}
	return nil
}

// Allocate allocates disk blocks for the first n bytes of a file, which it creates if necessary. The file's size and content do not
// change. On a file system without fallocate(2), it only creates the file.
//
// Allocate fails with ENOSPC, and takes nothing, unless leave bytes stay free.
func Allocate(path string, n, leave int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	if !fits(f, n, leave) { // a failed fallocate would keep the blocks that it got
		f.Close()
		return os.NewSyscallError("fallocate "+path, unix.ENOSPC)
	}
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, n)
	}
	if errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	return cmp.Or(os.NewSyscallError("fallocate "+path, err), f.Close())
}

// fits reports whether f can have n bytes allocated while leave bytes stay free. It is true if that is unknown.
func fits(f *os.File, n, leave int64) bool {
	var file unix.Stat_t
	var fs unix.Statfs_t
	if unix.Fstat(int(f.Fd()), &file) != nil || unix.Fstatfs(int(f.Fd()), &fs) != nil || fs.Blocks == 0 {
		return true
	}
	missing := n - file.Blocks*512
	return missing <= 0 || missing+leave <= int64(fs.Bavail)*fs.Bsize // on ext4, even root can't use all of Bfree
}
