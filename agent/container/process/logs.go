package process

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/supervisor"
	"github.com/musterhq/muster/internal/wake"
)

// followInterval is how often Logs checks for new lines if LogOptions.Follow is true.
const followInterval = 100 * time.Millisecond

// Logs implements container.Runtime.
func (r *Runtime) Logs(ctx context.Context, id container.ContainerID, opts container.LogOptions, w io.Writer) error {
	uid, name, instance := splitID(id)
	var dirs []string
	p, _, _, err := r.resolve(id)
	if err == nil {
		dirs = []string{filepath.Join(p.dir, supervisor.InstanceDir(name, instance)), lastLogDir(p.dir, name, instance)}
	}
	for _, ref := range r.dirs.retainedPods() {
		if ref.UID == uid {
			dirs = append(dirs, lastLogDir(r.dirs.retainedDir(ref), name, instance))
		}
	}
	found := slices.IndexFunc(dirs, func(dir string) bool { return exists(filepath.Join(dir, supervisor.StateFile)) })
	if found < 0 {
		return fmt.Errorf("read logs of container %s: %w", id, container.ErrNotFound)
	}
	dir := dirs[found]
	l := &logReader{dir: dir, opts: opts, out: bufio.NewWriter(w)}
	defer l.close()
	if err := l.begin(); err != nil {
		return fmt.Errorf("read logs of container %s: %w", name, err)
	}
	for {
		// First check whether the container is running, and then read the log. In the opposite
		// order, the container could write its last lines and exit between the two steps, and Logs
		// would miss those lines.
		running := opts.Follow && p != nil && p.running(name, instance)
		if err := l.copy(ctx); err != nil {
			return fmt.Errorf("read logs of container %s: %w", name, err)
		}
		if !running || !wake.Sleep(ctx, followInterval) {
			return nil
		}
	}
}

// running reports whether a container instance is running. It reads the state from disk, so it
// works without a supervisor.
func (p *pod) running(name, instance string) bool {
	recs, err := supervisor.ReadContainerRecords(p.dir)
	return err == nil && slices.ContainsFunc(recs, func(c supervisor.ContainerRecord) bool {
		return c.Name == name && c.Instance == instance && c.Running
	})
}

// logReader reads the log of a container instance. When the log is rotated, it continues with the
// new file.
type logReader struct {
	dir  string
	opts container.LogOptions
	out  *bufio.Writer
	f    *os.File
	in   *bufio.Reader
	part []byte // the start of a log entry whose end has not been written yet
	// midLine is keyed by the stream's name (stdout or stderr). A value is true if the last output
	// of that stream did not end with a newline.
	midLine map[string]bool
}

// begin opens the oldest log file and skips the lines that opts.Tail excludes.
func (l *logReader) begin() error {
	l.midLine = map[string]bool{}
	skip := 0
	if l.opts.Tail >= 0 {
		total := 0
		for _, name := range []string{supervisor.OldLogFile, supervisor.LogFile} {
			n, err := l.countLines(name)
			if err != nil {
				return err
			}
			total += n
		}
		skip = max(total-l.opts.Tail, 0)
	}
	if err := l.advance(); err != nil {
		return err
	}
	for skip > 0 {
		e, err := l.next()
		if errors.Is(err, io.EOF) {
			return nil // the log was rotated after its lines were counted, so it is shorter now
		}
		if err != nil {
			return err
		}
		if e.Full && l.wanted(e) {
			skip--
		}
	}
	return nil
}

func (l *logReader) wanted(e supervisor.LogEntry) bool {
	return l.opts.Since.IsZero() || !e.Time.Before(l.opts.Since)
}

func (l *logReader) countLines(name string) (int, error) {
	f, err := os.Open(filepath.Join(l.dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	defer f.Close()
	n := 0
	in := bufio.NewReader(f)
	for {
		// A log entry may be longer than the buffer. That is harmless, because only e.Time and
		// e.Full are needed, and both are at the start of the entry.
		line, err := in.ReadSlice('\n')
		e, ok := supervisor.ParseLogEntry(line)
		for errors.Is(err, bufio.ErrBufferFull) {
			_, err = in.ReadSlice('\n')
		}
		if err != nil {
			return n, nil
		}
		if ok && e.Full && l.wanted(e) {
			n++
		}
	}
}

// advance opens the next log file. If no file is open, it opens the oldest file. l.f stays nil if
// no log file exists yet.
func (l *logReader) advance() error {
	var previous fs.FileInfo
	if l.f != nil {
		var err error
		if previous, err = l.f.Stat(); err != nil {
			return err
		}
	}
	// Open the current log file before checking the rotated one. In the opposite order, a rotation
	// between the two steps would make the reader skip a whole file.
	if err := l.open(supervisor.LogFile); err != nil {
		return err
	}
	old, err := os.Stat(filepath.Join(l.dir, supervisor.OldLogFile))
	if err == nil && os.SameFile(old, previous) {
		return nil
	}
	return l.open(supervisor.OldLogFile)
}

// open switches to the named log file. It does nothing if the file does not exist.
func (l *logReader) open(name string) error {
	f, err := os.Open(filepath.Join(l.dir, name))
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	l.close()
	l.f, l.in = f, bufio.NewReaderSize(f, 32<<10)
	return nil
}

func (l *logReader) close() {
	if l.f != nil {
		l.f.Close()
		l.f = nil
	}
}

// next returns the next log entry, or io.EOF if none is available yet. At the end of a rotated file
// it continues with the next file.
func (l *logReader) next() (supervisor.LogEntry, error) {
	for {
		if l.f == nil {
			if err := l.advance(); err != nil {
				return supervisor.LogEntry{}, err
			}
			if l.f == nil {
				return supervisor.LogEntry{}, io.EOF
			}
		}
		b, err := l.in.ReadBytes('\n')
		l.part = append(l.part, b...)
		if err == nil {
			e, ok := supervisor.ParseLogEntry(l.part)
			l.part = nil
			if !ok {
				continue
			}
			return e, nil
		}
		if !errors.Is(err, io.EOF) {
			return supervisor.LogEntry{}, err
		}
		moved, err := l.rotated()
		if err != nil {
			return supervisor.LogEntry{}, err
		}
		if !moved {
			return supervisor.LogEntry{}, io.EOF
		}
		l.part = nil
		if err := l.advance(); err != nil {
			return supervisor.LogEntry{}, err
		}
	}
}

// rotated reports whether the open file has been rotated and read completely.
func (l *logReader) rotated() (bool, error) {
	current, err := os.Stat(filepath.Join(l.dir, supervisor.LogFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err != nil {
		return false, err
	}
	// The size in this result is final if the file has been rotated, because a rotated file gets no
	// more writes.
	opened, err := l.f.Stat()
	if err != nil {
		return false, err
	}
	if os.SameFile(opened, current) {
		return false, nil
	}
	// The file is rotated, but it may have grown after the last read. Check that it was read to its
	// end.
	pos, err := l.f.Seek(0, io.SeekCurrent)
	return err == nil && pos >= opened.Size(), err
}

// copy writes all currently available log entries to l.out.
func (l *logReader) copy(ctx context.Context) error {
	for ctx.Err() == nil {
		e, err := l.next()
		if errors.Is(err, io.EOF) {
			return l.out.Flush()
		}
		if err != nil {
			return err
		}
		if !l.wanted(e) {
			continue
		}
		if l.opts.Timestamps && !l.midLine[e.Stream] {
			l.out.WriteString(e.Time.Format(time.RFC3339Nano))
			l.out.WriteByte(' ')
		}
		l.out.Write(e.Text)
		l.midLine[e.Stream] = !e.Full
		if e.Full {
			if err := l.out.WriteByte('\n'); err != nil {
				return err
			}
		}
	}
	return nil
}
