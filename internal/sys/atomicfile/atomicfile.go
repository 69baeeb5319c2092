// Package atomicfile replaces files atomically. A reader sees either the old or the new content,
// even if the writer is killed.
//
// Data is written to PATH.new, which is then renamed to PATH. A file must have only one writer at a
// time. A killed writer may leave PATH.new behind, and the next write reuses it.
package atomicfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// suffix is appended to a path to name its temporary file.
const suffix = ".new"

// Write replaces the file with a new file that has the permissions perm. On error, the file is
// unchanged. Write does not sync the data to disk, so a machine crash may restore the old content
// or leave an empty file.
func Write(path string, data []byte, perm fs.FileMode) error {
	return replace(path, data, perm, false)
}

// WriteDurable is like Write, but syncs the file and its directory so that the data survives a
// machine crash.
func WriteDurable(path string, data []byte, perm fs.FileMode) error {
	return replace(path, data, perm, true)
}

// Rewrite is a faster alternative to Write and WriteDurable for files that change often. It writes
// PATH.new and swaps it with PATH. It keeps both files, so that later calls need not allocate an
// inode. Existing files keep their mode.
//
// Use Rewrite only for files that have no concurrent readers. Later calls overwrite both files in
// place, so a reader could see the content of its open file change.
func Rewrite(path string, data []byte, perm fs.FileMode, durable bool) error {
	spare := path + suffix
	err := writeContents(spare, 0, data, perm, durable)
	if err == nil && swap(spare, path) != nil {
		// The swap has failed, because the target file does not exist yet or the file system can't
		// swap. Use a plain rename.
		err = os.Rename(spare, path)
	}
	return finish(path, err, durable)
}

// RenameNoReplace gives a file a new name, and fails with [fs.ErrExist] if that name is taken. Some
// file systems, such as NFS, lack such a rename. There it adds a hard link, so the caller must
// remove the old name.
func RenameNoReplace(from, to string) error {
	err := renameExclusive(from, to)
	if errors.Is(err, unix.EINVAL) || errors.Is(err, errors.ErrUnsupported) {
		return os.Link(from, to)
	}
	return err
}

// Remove removes the file at path and the temporary file PATH.new. Missing files are not an error.
func Remove(path string) error {
	return errors.Join(removeIfExists(path+suffix), removeIfExists(path))
}

func replace(path string, data []byte, perm fs.FileMode, durable bool) error {
	err := writeContents(path+suffix, os.O_TRUNC, data, perm, durable)
	if err == nil {
		err = os.Rename(path+suffix, path)
	}
	return finish(path, err, durable)
}

func finish(path string, err error, durable bool) error {
	if err != nil {
		// Remove the temporary file to free its space, because the cause of the error may be a full
		// disk.
		os.Remove(path + suffix)
		return err
	}
	if !durable {
		return nil
	}
	return SyncParent(path)
}

// SyncParent syncs the directory that contains path, so that a rename to path survives a power
// loss.
func SyncParent(path string) error {
	dir, err := os.Open(filepath.Dir(path))
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// writeContents sets the file's content to data. It fails if path is a symbolic link.
func writeContents(path string, flags int, data []byte, perm fs.FileMode, durable bool) error {
	f, err := os.OpenFile(path, os.O_CREATE|os.O_WRONLY|unix.O_NOFOLLOW|flags, perm)
	if err != nil {
		return err
	}
	_, err = f.Write(data)
	if err == nil && flags&os.O_TRUNC == 0 {
		err = f.Truncate(int64(len(data)))
	}
	if err == nil && durable {
		err = f.Sync()
	}
	return errors.Join(err, f.Close())
}

func removeIfExists(path string) error {
	if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}
