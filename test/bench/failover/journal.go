package failover

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strconv"
	"time"

	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/test/bench/outage"
)

// Each pod shows that it is running by appending to its journal file at one of these intervals. The
// slow interval is the default, to save CPU. Pods on the failing node use the fast interval. If two
// instances overlap for less than the interval, the test may not notice.
const (
	slowWriteInterval = 200 * time.Millisecond
	fastWriteInterval = 20 * time.Millisecond
	// A pod uses fastWriteInterval while a marker file exists. The marker's path is the path of the
	// pod's journal file plus fastSuffix.
	fastSuffix = ".often"
)

// RunWriter is the program that the pods of a failover test run. It periodically appends a line to
// the pod's journal, which is the file dir/uid. Each line contains the epoch, a random ID of this
// instance, and the time. RunWriter returns when ctx is canceled.
func RunWriter(ctx context.Context, dir, uid, epoch string) error {
	if filepath.Base(uid) != uid || uid == "." {
		return fmt.Errorf("uid %q: this command only runs in the pods of a load test", uid)
	}
	n, err := strconv.ParseInt(epoch, 10, 64)
	if err != nil {
		return fmt.Errorf("epoch: %w", err)
	}
	f, err := os.OpenFile(filepath.Join(dir, uid), os.O_WRONLY|os.O_APPEND|os.O_CREATE, 0o666) //nolint:gosec // any user's pod may write
	if err != nil {
		return err
	}
	defer f.Close()
	for instance := rand.Uint64(); ; {
		// All instances of the pod append to this file. Small appends are atomic, so the lines
		// appear in the order of writing.
		if _, err := fmt.Fprintf(f, "%d %d %d\n", n, instance, outage.Now()); err != nil {
			return err
		}
		every := slowWriteInterval
		if _, err := os.Stat(f.Name() + fastSuffix); err == nil {
			every = fastWriteInterval
		}
		if !wake.Sleep(ctx, every) {
			return nil
		}
	}
}

// journalEntry is one line that RunWriter appended to a pod's journal file.
type journalEntry struct {
	epoch    int64
	instance uint64
	at       time.Duration
}

// overlapDetector finds instances of a pod that ran concurrently. It examines the lines that they
// appended to their shared journal file.
type overlapDetector struct {
	last        journalEntry
	seen        map[uint64]bool
	overlapping map[uint64]bool
	// firstEntries contains each instance's first journal entry.
	firstEntries []journalEntry
}

// add processes the next line that the pod wrote. If a newer instance or a higher epoch has already
// appeared, two instances ran at the same time. In that case, add marks the instance that wrote
// this line as overlapping.
func (w *overlapDetector) add(l journalEntry) {
	if w.seen == nil {
		w.seen, w.overlapping = map[uint64]bool{}, map[uint64]bool{}
	}
	if l.instance != w.last.instance && !w.seen[l.instance] {
		w.firstEntries = append(w.firstEntries, l)
	} else if l.instance != w.last.instance {
		w.overlapping[l.instance] = true
	}
	if l.epoch < w.last.epoch {
		w.overlapping[l.instance] = true
	}
	w.seen[l.instance] = true
	if l.epoch >= w.last.epoch && !w.overlapping[l.instance] {
		w.last = l
	}
}

// startAfter returns when the first instance with a higher epoch has started, or 0 if none has.
func (w *overlapDetector) startAfter(epoch int64) time.Duration {
	for _, first := range w.firstEntries {
		if first.epoch > epoch {
			return first.at
		}
	}
	return 0
}

// journal incrementally reads the file to which a test pod appends lines while it runs. All
// instances of the pod share that file.
type journal struct {
	path   string
	offset int64
	overlapDetector
}

// read processes the lines appended since the last call. It leaves an incomplete line for the next
// call.
func (j *journal) read() error {
	f, err := os.Open(j.path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	if err != nil {
		return err
	}
	defer f.Close()
	buf := make([]byte, 64<<10)
	for {
		n, err := f.ReadAt(buf, j.offset)
		end := bytes.LastIndexByte(buf[:n], '\n') + 1
		for line := range bytes.Lines(buf[:end]) {
			var e journalEntry
			if _, err := fmt.Sscanln(string(line), &e.epoch, &e.instance, &e.at); err != nil {
				return fmt.Errorf("read %s: line %q: %w", j.path, line, err)
			}
			e.at = cmp.Or(e.at, outage.Now()) // a sleeper has no clock
			j.add(e)
		}
		j.offset += int64(end)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if end == 0 {
			return fmt.Errorf("read %s: line too long", j.path)
		}
	}
}
