// Package dirtree measures and removes directory trees whose contents come from containers or images.
package dirtree

import (
	"context"
	"errors"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// RemoveAll is like os.RemoveAll, but also removes directories whose mode denies access to their owner. Containers and overlayfs
// create such directories.
func RemoveAll(dir string) error {
	if err := os.RemoveAll(dir); !errors.Is(err, fs.ErrPermission) {
		return err
	}
	// Ignore errors here. If a directory stays inaccessible, the second RemoveAll reports the error.
	_ = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			_ = os.Chmod(path, 0o700)
		}
		return nil
	})
	return os.RemoveAll(dir)
}

// maxDepth limits how deep DiskUsage descends, because each directory level needs an open file descriptor.
const maxDepth = 256

// DiskUsage returns the disk space, in bytes, used by the files in the given directory tree. It stops counting once the total
// exceeds the limit, and skips files that are more than 256 directories deep.
func DiskUsage(ctx context.Context, root *os.Root, limit int64) (int64, error) {
	u := diskCounter{ctx: ctx, limit: limit, linked: map[inode]bool{}}
	if err := u.directory(root, 0); err != nil && !errors.Is(err, errOverLimit) {
		return 0, err
	}
	return u.bytes, nil
}

// diskCounter sums the disk usage of a directory tree. It tolerates concurrent changes and does not follow symlinks.
type diskCounter struct {
	ctx    context.Context
	bytes  int64
	limit  int64
	linked map[inode]bool // hard-linked files that were already counted
}

type inode struct{ device, number uint64 }

var errOverLimit = errors.New("limit exceeded")

// readDirBatch is the number of directory entries to read at a time.
const readDirBatch = 256

func (u *diskCounter) directory(root *os.Root, depth int) error {
	dir, err := root.Open(".")
	if err != nil {
		return nil //nolint:nilerr // skip deleted and unreadable directories
	}
	defer dir.Close()
	if info, err := dir.Stat(); err == nil {
		if err := u.add(info); err != nil {
			return err
		}
	}
	for {
		entries, err := dir.ReadDir(readDirBatch)
		for _, e := range entries {
			info, err := root.Lstat(e.Name())
			if err != nil {
				continue // deleted since ReadDir
			}
			if !info.IsDir() {
				err = u.add(info)
			} else if depth < maxDepth {
				err = u.subdirectory(root, e.Name(), depth)
			}
			if err != nil {
				return err
			}
		}
		if errors.Is(err, io.EOF) || err == nil && len(entries) == 0 {
			return u.ctx.Err()
		}
		if err != nil {
			return nil //nolint:nilerr // skip deleted and unreadable directories
		}
	}
}

func (u *diskCounter) subdirectory(root *os.Root, name string, depth int) error {
	sub, err := root.OpenRoot(name)
	if err != nil {
		return nil //nolint:nilerr // skip deleted and unreadable directories
	}
	defer sub.Close()
	return u.directory(sub, depth+1)
}

func (u *diskCounter) add(info fs.FileInfo) error {
	st, ok := info.Sys().(*syscall.Stat_t)
	if !ok {
		return nil
	}
	if st.Nlink > 1 && !info.IsDir() {
		id := inode{st.Dev, st.Ino}
		if u.linked[id] {
			return nil
		}
		u.linked[id] = true
	}
	if u.bytes += st.Blocks * 512; u.bytes > u.limit {
		return errOverLimit
	}
	return u.ctx.Err()
}
