package snapshot

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/sys/atomicfile"
)

// Save creates a snapshot file at path, with mode 0600. The callback produces the content. The file
// appears atomically, after it has been synced and verified. With replace=false, an existing file
// causes an error that matches [os.ErrExist].
func Save(path string, replace bool, write func(io.Writer) error) (*Summary, error) {
	f, err := os.CreateTemp(filepath.Dir(path), tempPattern(filepath.Base(path)))
	if err != nil {
		return nil, fmt.Errorf("save %s: %w", path, errors.Unwrap(err))
	}
	defer os.Remove(f.Name())
	err = writeAndClose(f, write)
	if errors.Is(err, unix.ENOSPC) || errors.Is(err, unix.EDQUOT) {
		return nil, fmt.Errorf("save %s: the disk is full: free some space, or choose another directory", path)
	}
	if err != nil {
		return nil, err
	}
	summary, err := Read(f.Name(), nil)
	if err != nil {
		return nil, fmt.Errorf("the new snapshot is incomplete or damaged: try again: %w", err)
	}
	if err := rename(f.Name(), path, replace); err != nil {
		return nil, fmt.Errorf("save %s: %w", path, err)
	}
	return summary, atomicfile.SyncParent(path)
}

// writeAndClose fills a file with the callback's output and syncs it. It also closes the file after
// an error.
func writeAndClose(f *os.File, write func(io.Writer) error) error {
	defer f.Close()
	out := bufio.NewWriterSize(f, 1<<20)
	if err := write(out); err != nil {
		return err
	}
	if err := out.Flush(); err != nil {
		return err
	}
	if err := f.Sync(); err != nil {
		return err
	}
	return f.Close()
}

func tempPattern(name string) string { return "." + name + ".*.tmp" }

func rename(from, to string, replace bool) error {
	if replace {
		return os.Rename(from, to)
	}
	return atomicfile.RenameNoReplace(from, to)
}
