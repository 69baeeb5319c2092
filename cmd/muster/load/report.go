package load

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/internal/atomicfile"
)

// report is the file that --report names; without one there is none to write.
type report struct{ path string }

func (r *report) flag(cmd *cobra.Command, what string) {
	cmd.Flags().StringVar(&r.path, "report", "", "write an HTML page with "+what+" to this file")
}

// check tells whether the file can be written: that is best known before anything is measured.
func (r *report) check() error {
	if r.path == "" {
		return nil
	}
	if err := writable(r.path); err != nil {
		return fmt.Errorf("write the report: %w", err)
	}
	return nil
}

// writable checks that path can be written, without changing or leaving a file. It does not open special files,
// because the reader of a pipe would see EOF.
func writable(path string) error {
	fi, err := os.Stat(path)
	if err == nil && !fi.Mode().IsRegular() && !fi.IsDir() {
		return nil
	}
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o644)
	if errors.Is(err, fs.ErrExist) {
		if f, err = os.OpenFile(path, os.O_WRONLY, 0); err == nil {
			return f.Close()
		}
	}
	if err != nil {
		return err
	}
	return errors.Join(f.Close(), os.Remove(path))
}

// show writes a test's page and prints its result: a page that can't be written costs no figures, nor does a reader that has gone cost the page.
func (r *report) show(o *options, result interface{ Table() [][]string }, page func(io.Writer) error) error {
	var b bytes.Buffer
	var failed error
	if r.path != "" {
		if failed = page(&b); failed == nil {
			failed = replace(r.path, b.Bytes())
		}
	}
	if failed != nil {
		failed = fmt.Errorf("write the report: %w", failed)
	}
	return errors.Join(showResult(o, result), failed)
}

// replace replaces a file atomically, so that a full disk does not destroy the previous report. It writes in place to
// special files and to files that cannot be renamed over, such as mount points.
func replace(path string, data []byte) error {
	perm := fs.FileMode(0o644)
	if fi, err := os.Lstat(path); err == nil {
		if !fi.Mode().IsRegular() {
			return os.WriteFile(path, data, perm)
		}
		perm = fi.Mode().Perm()
	}
	err := atomicfile.Write(path, data, perm)
	if errors.Is(err, fs.ErrPermission) || errors.Is(err, unix.EBUSY) || errors.Is(err, unix.EROFS) {
		return os.WriteFile(path, data, perm)
	}
	return err
}
