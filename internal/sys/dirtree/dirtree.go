// Package dirtree measures and removes directory trees whose contents come from containers or
// images.
package dirtree

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"golang.org/x/sys/unix"
)

// RemoveAll is like os.RemoveAll, but also removes directories whose mode denies access to their
// owner. Containers and overlayfs create such directories.
func RemoveAll(dir string) error {
	if err := os.RemoveAll(dir); !errors.Is(err, fs.ErrPermission) {
		return err
	}
	// Ignore errors here. If a directory stays inaccessible, the second RemoveAll reports the
	// error.
	_ = filepath.WalkDir(dir, func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() {
			_ = os.Chmod(path, 0o700)
		}
		return nil
	})
	return os.RemoveAll(dir)
}

const (
	// maxDepth limits how deep DiskUsage descends, because each directory level needs an open file
	// descriptor.
	maxDepth = 256
	// tooDeepBytes is the size that DiskUsage reports for a tree deeper than maxDepth. It exceeds
	// any limit, so a pod can't hide files from its disk limit in a very deep directory.
	tooDeepBytes = 1 << 50
	// readDirBatch is the number of directory entries to read at a time.
	readDirBatch = 256
)

// Usage is the disk usage of a directory tree.
type Usage struct {
	Bytes, Inodes int64
	// Subtrees has the size in bytes of each directory that is two levels below the top of the
	// tree. The key is the directory's relative path, such as "a/b".
	Subtrees map[string]int64
}

// DiskUsage measures the tree at dir. It counts hard links once, and skips unreadable directories
// and other file systems. A tree that is more than 256 directories deep counts as 1 PiB.
//
// A deleted file is no longer in the tree, but uses disk space while a process has it open. To
// count such files, pass the links in /proc to open files in the parameter "deleted". DiskUsage
// adds each of these files that has been deleted, if the file is on dir's file system or on an
// overlayfs.
func DiskUsage(ctx context.Context, dir string, deleted []string) (Usage, error) {
	var st unix.Stat_t
	root, err := os.OpenRoot(dir)
	if err != nil {
		return Usage{}, err
	}
	defer root.Close()
	if err := unix.Stat(dir, &st); err != nil {
		return Usage{}, err
	}
	u := diskCounter{Usage: Usage{Subtrees: map[string]int64{}}, device: st.Dev, seen: map[inode]bool{}}
	u.directory(ctx, root, "", 0)
	for _, path := range deleted {
		var f syscall.Stat_t
		if syscall.Stat(path, &f) != nil || f.Nlink != 0 {
			continue
		}
		if f.Dev == u.device || isOnOverlay(path) {
			u.add(&f)
		}
	}
	return u.Usage, ctx.Err()
}

// isOnOverlay reports whether the file at path is on an overlayfs.
func isOnOverlay(path string) bool {
	var on unix.Statfs_t
	return unix.Statfs(path, &on) == nil && on.Type == unix.OVERLAYFS_SUPER_MAGIC
}

// diskCounter sums the disk usage of a directory tree. It tolerates concurrent changes and does not
// follow symlinks.
type diskCounter struct {
	Usage
	device uint64
	seen   map[inode]bool // hard-linked and deleted files that were already counted
}

type inode struct{ device, number uint64 }

// directory recursively adds the entries of a directory to u. The parameter root is that directory,
// and the parameter parent is its name.
func (u *diskCounter) directory(ctx context.Context, root *os.Root, parent string, depth int) {
	dir, err := root.Open(".")
	if err != nil {
		return
	}
	defer dir.Close()
	for err == nil && ctx.Err() == nil {
		var names []string
		names, err = dir.Readdirnames(readDirBatch)
		for _, name := range names {
			info, err := root.Lstat(name)
			if err != nil {
				// The entry was deleted after Readdirnames had listed it.
				continue
			}
			st := info.Sys().(*syscall.Stat_t)
			before := u.Bytes
			if !info.IsDir() {
				u.add(st)
			} else if depth >= maxDepth {
				u.Bytes = max(u.Bytes, tooDeepBytes)
			} else if st.Dev == u.device {
				u.Bytes += st.Blocks * 512
				u.Inodes++
				if sub, err := root.OpenRoot(name); err == nil {
					u.directory(ctx, sub, name, depth+1)
					sub.Close()
				}
				if depth == 1 {
					u.Subtrees[parent+"/"+name] = u.Bytes - before
				}
			}
		}
	}
}

func (u *diskCounter) add(st *syscall.Stat_t) {
	if id := (inode{st.Dev, st.Ino}); st.Nlink != 1 {
		if u.seen[id] {
			return
		}
		u.seen[id] = true
	}
	u.Bytes += st.Blocks * 512
	u.Inodes++
}
