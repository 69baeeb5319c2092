package loadtest

import (
	"bytes"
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

	"golang.org/x/sys/unix"
)

// A pod of a test of failover writes every slowWriteInterval, and every fastWriteInterval from when its node is about to be lost until all is well
// again: an instance that lives on for less than that beside the next one may go unseen. Many that write often would take the
// processors from what is measured.
const (
	slowWriteInterval = 200 * time.Millisecond
	fastWriteInterval = 20 * time.Millisecond
	// fastSuffix ends the name of the file that tells a pod to write often, beside its own.
	fastSuffix = ".often"
)

// monotonic is the clock that all processes of this machine share.
func monotonic() time.Duration {
	var ts unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts) // it is always there
	return time.Duration(ts.Nano())
}

// RunWriter is what a pod of a test of failover does until ctx ends: it appends a line to the file of its uid in dir again and again,
// with its epoch, the instance, and the time. It is not for people to call.
func RunWriter(ctx context.Context, dir, uid, epoch string) error {
	if filepath.Base(uid) != uid || uid == "." {
		return fmt.Errorf("uid %q: this is no pod of a load test", uid)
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
		// One write of a few bytes: the order of the lines is that of the writes.
		if _, err := fmt.Fprintf(f, "%d %d %d\n", n, instance, monotonic()); err != nil {
			return err
		}
		every := slowWriteInterval
		if _, err := os.Stat(f.Name() + fastSuffix); err == nil {
			every = fastWriteInterval
		}
		if !sleep(ctx, every) {
			return nil
		}
	}
}

// journalEntry is a line.
type journalEntry struct {
	epoch    int64
	instance uint64
	at       time.Duration
}

func parseWritten(line []byte) (w journalEntry, err error) {
	fields := bytes.Fields(line)
	if len(fields) != 3 {
		return w, fmt.Errorf("line %q: want an epoch, an instance and a time", line)
	}
	if w.epoch, err = strconv.ParseInt(string(fields[0]), 10, 64); err != nil {
		return w, err
	}
	if w.instance, err = strconv.ParseUint(string(fields[1]), 10, 64); err != nil {
		return w, err
	}
	at, err := strconv.ParseInt(string(fields[2]), 10, 64)
	w.at = time.Duration(at)
	return w, err
}

// overlapDetector tells from the lines of one pod's instances whether ever two of them were there at a time.
type overlapDetector struct {
	last        journalEntry
	seen        map[uint64]bool
	overlapping map[uint64]bool
	// began is the first line of each instance that was not told yet.
	began []journalEntry
}

// add takes the next line. An instance that writes after another one has begun, or with an older epoch, was a second writer.
func (w *overlapDetector) add(l journalEntry) {
	if w.seen == nil {
		w.seen, w.overlapping = map[uint64]bool{}, map[uint64]bool{}
	}
	if l.instance != w.last.instance && !w.seen[l.instance] {
		w.began = append(w.began, l)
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

// journal follows the file of one pod.
type journal struct {
	path   string
	offset int64
	overlapDetector
}

// read takes what has been written since the last time. A line that is not whole yet waits.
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
			w, err := parseWritten(line)
			if err != nil {
				return fmt.Errorf("read %s: %w", j.path, err)
			}
			j.add(w)
		}
		j.offset += int64(end)
		if errors.Is(err, io.EOF) {
			return nil
		}
		if err != nil {
			return err
		}
		if end == 0 {
			return fmt.Errorf("read %s: a line without an end", j.path)
		}
	}
}
