package snapshot

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/internal/wake"
)

const (
	// timeLayout is the time format for the last part of a scheduled snapshot's file name. Names in
	// this format sort by time.
	timeLayout = "20060102T150405Z.snapshot"
	// maxSleep limits how long Scheduler.Run sleeps. Waking up regularly lets it retry a failed
	// snapshot and notice clock changes.
	maxSleep = time.Minute
	// abandonedAfter is the age at which a temporary file is deleted. A newer one is kept, because
	// another coordinator may still be writing it.
	abandonedAfter = 10 * time.Minute
	// retryFactor is how many times longer than a failed attempt the pause after it is, up to the
	// interval. It limits the load from a large snapshot that never fits.
	retryFactor = 20
)

// The defaults of a Schedule.
const (
	DefaultEvery = 24 * time.Hour
	DefaultKeep  = 3
)

// Schedule configures periodic snapshots.
type Schedule struct {
	// Dir is the directory for the snapshots. It is created if it is missing.
	Dir string
	// Every is the interval between snapshots. Zero disables them.
	Every time.Duration
	// Keep is the number of snapshots to retain.
	Keep int
}

// Off reports whether the schedule takes no snapshots. Version 0.1.0 accepted Keep 0 without an
// interval, so that also turns off the default interval.
func (s Schedule) Off() bool {
	keepsNone := s.Every == DefaultEvery && s.Keep == 0
	return s.Every == 0 || keepsNone
}

// Check validates the schedule. An error names the invalid flag.
func (s Schedule) Check() error {
	switch {
	case s.Off():
	case s.Every < time.Second:
		return fmt.Errorf("--snapshot-every %v: must be 0 or at least 1s", s.Every)
	case s.Keep < 1:
		return fmt.Errorf("--snapshot-keep %d: must be at least 1", s.Keep)
	}
	return nil
}

// Scheduler saves snapshots as muster-CLUSTER-TIME.snapshot and deletes the oldest ones. The file
// names are its only persistent state. It never touches other files, so several clusters and
// coordinators can share a directory.
type Scheduler struct {
	schedule       Schedule
	prefix         string
	write          func(context.Context, io.Writer) error
	log            *slog.Logger
	last, failures atomic.Int64
	// failure is the error of the last attempt, or nil. busySince is when the running attempt
	// began, or nil.
	failure   atomic.Pointer[error]
	busySince atomic.Pointer[time.Time]
}

// NewScheduler returns a scheduler for the cluster with the given ID. The callback produces the
// content of one snapshot.
func NewScheduler(s Schedule, cluster string, write func(context.Context, io.Writer) error, log *slog.Logger) *Scheduler {
	return &Scheduler{schedule: s, prefix: "muster-" + cluster + "-", write: write, log: log}
}

// Status returns the Unix time of the newest snapshot and the number of failed attempts. The time
// is 0 if no snapshot is known.
func (s *Scheduler) Status() (last, failures int64) { return s.last.Load(), s.failures.Load() }

// Interval returns the time between two snapshots.
func (s *Scheduler) Interval() time.Duration { return s.schedule.Every }

// Overdue returns the cause if there has been no snapshot for two intervals. Without any snapshot,
// they count from the given time.
//
// A coordinator that was off, or whose clock has stepped, is about to catch up. So Overdue returns
// nil unless an attempt has failed or hangs.
func (s *Scheduler) Overdue(since time.Time) error {
	if last := s.last.Load(); last != 0 {
		since = time.Unix(last, 0)
	}
	limit := 2 * s.schedule.Every
	if time.Since(since) <= limit {
		return nil
	}
	if failure := s.failure.Load(); failure != nil {
		return *failure
	}
	if began := s.busySince.Load(); began != nil && time.Since(*began) > min(limit, abandonedAfter) {
		return fmt.Errorf("the write to %s does not finish", s.schedule.Dir)
	}
	return nil
}

// Run saves a snapshot whenever the newest one is older than the interval, until ctx is canceled.
// It logs and retries failures.
func (s *Scheduler) Run(ctx context.Context) error {
	for {
		began := time.Now()
		s.busySince.Store(&began)
		err := s.saveIfDue(ctx)
		s.busySince.Store(nil)
		delay := min(time.Until(s.due()), maxSleep)
		if err == nil {
			s.failure.Store(nil)
		} else if ctx.Err() == nil {
			s.failure.Store(&err)
			s.failures.Add(1)
			s.log.Warn("scheduled snapshot failed", "dir", s.schedule.Dir, "err", err)
			delay = min(s.schedule.Every, max(maxSleep, retryFactor*time.Since(began)))
		}
		if !wake.Sleep(ctx, delay) {
			return nil
		}
	}
}

func (s *Scheduler) due() time.Time { return time.Unix(s.last.Load(), 0).Add(s.schedule.Every) }

// saveIfDue saves a new snapshot if the interval has passed. It deletes old snapshots only after
// the new snapshot is verified and synced to disk.
func (s *Scheduler) saveIfDue(ctx context.Context) error {
	now := time.Now().UTC()
	old, err := s.scan(now)
	if err != nil || now.Before(s.due()) {
		return err
	}
	path := filepath.Join(s.schedule.Dir, s.prefix+now.Format(timeLayout))
	summary, err := Save(path, false, func(w io.Writer) error { return s.write(ctx, w) })
	if err != nil {
		return err
	}
	s.last.Store(now.Unix())
	s.log.Info("snapshot saved", "path", path, "revision", summary.Revision)
	for _, expired := range old[:max(0, len(old)+1-s.schedule.Keep)] {
		err = errors.Join(err, os.Remove(expired))
	}
	return err
}

// scan returns the paths of this cluster's snapshots, oldest first, and updates s.last. It also
// removes temporary files left by a crash.
//
// If the clock was set back, a snapshot can have a future date. Such a snapshot is ignored, because
// it would delay the next snapshot until that date.
func (s *Scheduler) scan(now time.Time) (paths []string, err error) {
	if err := os.MkdirAll(s.schedule.Dir, 0o700); err != nil {
		return nil, err
	}
	entries, err := os.ReadDir(s.schedule.Dir)
	if err != nil {
		return nil, err
	}
	last := int64(0)
	for _, e := range entries {
		path := filepath.Join(s.schedule.Dir, e.Name())
		stamp, ours := strings.CutPrefix(e.Name(), s.prefix)
		if at, err := time.Parse(timeLayout, stamp); ours && err == nil && !at.After(now) {
			paths = append(paths, path)
			last = at.Unix()
		} else if temporary, _ := filepath.Match(tempPattern(s.prefix+"*"), e.Name()); temporary {
			if info, err := e.Info(); err == nil && now.Sub(info.ModTime()).Abs() > abandonedAfter {
				_ = os.Remove(path) // the next scan retries
			}
		}
	}
	s.last.Store(last)
	return paths, nil
}
