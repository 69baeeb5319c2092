package load

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"

	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"
	"golang.org/x/term"

	"github.com/musterhq/muster/cmd/muster/cli"
	"github.com/musterhq/muster/internal/atomicfile"
)

// result is a pointer to the result type R of a load test.
type result[R any] interface {
	*R
	Table() [][]string
}

// measure runs a test with a progress line, writes the --report file and prints the result. A test that fails or is
// interrupted may still have a partial result, which is returned together with the error.
func measure[P, R any, PR result[R]](cmd *cobra.Command, o *options, run func(context.Context, func(P)) (PR, error),
	progress func(P) string, report func(io.Writer, PR) error) (PR, error) {
	if err := writable(o.report); err != nil {
		return nil, fmt.Errorf("write the report: %w", err)
	}
	ctx := cmd.Context()
	r, err := run(ctx, func(p P) { redraw(o.env.Stderr, progress(p)) })
	redraw(o.env.Stderr, "")
	if err != nil {
		err = cli.ReportIfInterrupted(ctx, o.env.Stderr, fmt.Errorf("loadtest %s: %w", cmd.Name(), err))
	}
	if r == nil {
		return nil, err
	}
	if o.report != "" { // write the report first, because printing to a closed stdout terminates the process
		var page bytes.Buffer
		reportErr := report(&page, r)
		if reportErr == nil {
			reportErr = replace(o.report, page.Bytes())
		}
		if reportErr != nil {
			err = errors.Join(err, fmt.Errorf("write the report: %w", reportErr))
		}
	}
	if o.output != "json" {
		return r, errors.Join(err, printTable(o.env.Stdout, r.Table()), ctx.Err())
	}
	enc := json.NewEncoder(o.env.Stdout)
	enc.SetIndent("", "  ")
	return r, errors.Join(err, enc.Encode(r), ctx.Err())
}

// redraw replaces the current line of a terminal with text. It does nothing if w is not a terminal.
func redraw(w io.Writer, text string) {
	f, ok := w.(*os.File)
	if !ok || !term.IsTerminal(int(f.Fd())) {
		return
	}
	if columns, _, err := term.GetSize(int(f.Fd())); err == nil && columns > 0 {
		text = text[:min(len(text), columns-1)]
	}
	fmt.Fprint(f, "\r\x1b[K"+text)
}

// writable checks that path, if set, can be written, without changing or leaving a file. It does not open special files,
// because the reader of a pipe would see EOF.
func writable(path string) error {
	fi, err := os.Stat(path)
	if path == "" || err == nil && !fi.Mode().IsRegular() && !fi.IsDir() {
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
