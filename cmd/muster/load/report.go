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
	"github.com/musterhq/muster/internal/sys/atomicfile"
)

// result is a pointer to the result type R of a load test.
type result[R any] interface {
	*R
	Table() [][]string
	Report(io.Writer) error
}

// answer is a result that embeds harness.Answer. The results of the benchmarks in test/bench do
// not.
type answer interface {
	Headline() string
	Err() error
}

// Measure runs a load test and shows its progress. It then writes the --report file and prints the
// result. If the test fails or is interrupted, Measure may return a partial result together with
// the error. Attempts that have failed although no flag asked for it are an error too.
func Measure[P, R any, PR result[R]](cmd *cobra.Command, o *Options, run func(context.Context, func(P)) (PR, error),
	progress func(P) string) (PR, error) {
	if err := checkWritable(o.report); err != nil {
		return nil, fmt.Errorf("write the report: %w", err)
	}
	ctx := cmd.Context()
	r, err := run(ctx, func(p P) { redraw(o.Env.Stderr, progress(p)) })
	redraw(o.Env.Stderr, "")
	headline := ""
	if a, hasAnswer := any(r).(answer); hasAnswer && r != nil {
		headline = a.Headline() + "\n\n"
		err = errors.Join(err, a.Err())
	}
	if err != nil {
		err = cli.ReportIfInterrupted(ctx, o.Env.Stderr, fmt.Errorf("%s %s: %w", cmd.Parent().Name(), cmd.Name(), err))
	}
	if r == nil {
		return nil, err
	}
	// Write the report before printing the result. If stdout is a closed pipe, printing terminates
	// the process, and the report would be lost.
	if o.report != "" {
		var page bytes.Buffer
		reportErr := r.Report(&page)
		if reportErr == nil {
			reportErr = replace(o.report, page.Bytes())
		}
		if reportErr != nil {
			err = errors.Join(err, fmt.Errorf("write the report: %w", reportErr))
		}
	}
	if o.Output != "json" {
		_, printErr := io.WriteString(o.Env.Stdout, headline)
		return r, errors.Join(err, printErr, printTable(o.Env.Stdout, r.Table()), ctx.Err())
	}
	enc := json.NewEncoder(o.Env.Stdout)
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

// checkWritable checks that a file can be written at path. An empty path is accepted. The check
// does not modify an existing file or leave a new file behind. It skips special files, because
// opening and closing a pipe would send EOF to its reader.
func checkWritable(path string) error {
	if path == "" {
		return nil
	}
	fi, err := os.Stat(path)
	isSpecialFile := err == nil && !fi.Mode().IsRegular() && !fi.IsDir()
	if isSpecialFile {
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

// replace overwrites a file atomically, so that a full disk does not destroy the previous report.
// Some files cannot be replaced by a rename, such as special files and mount points. These are
// written in place.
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
