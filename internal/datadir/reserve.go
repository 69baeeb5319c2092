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

// KeepReserve sets aside 4 MiB and 16 inodes. The next [Lock] releases them, so that the server can start on a full disk. While they
// are not free, KeepReserve retries every 10 s until ctx ends. Call it after the start. It always returns nil.
func (d *Dir) KeepReserve(ctx context.Context) error {
	dir := filepath.Join(d.path, reserveDir)
	for i := 0; i < reserveFiles; {
		_ = os.Mkdir(dir, 0o700) // if the directory is missing, Allocate fails
		if Allocate(filepath.Join(dir, strconv.Itoa(i)), reserveFileBytes) == nil {
			i++
		} else if !wake.Sleep(ctx, 10*time.Second) {
			break
		}
	}
	return nil
}

// Allocate allocates disk blocks for the first n bytes of a file, which it creates if necessary. The file's size and content do not
// change. On a file system without fallocate(2), it only creates the file.
func Allocate(path string, n int64) error {
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	for err = unix.EINTR; errors.Is(err, unix.EINTR); {
		err = unix.Fallocate(int(f.Fd()), unix.FALLOC_FL_KEEP_SIZE, 0, n)
	}
	if errors.Is(err, errors.ErrUnsupported) {
		err = nil
	}
	return cmp.Or(os.NewSyscallError("fallocate "+path, err), f.Close())
}
