package snapshot

import (
	"context"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func writeEmpty(_ context.Context, out io.Writer) error {
	w, err := NewWriter(out, head)
	if err != nil {
		return err
	}
	return w.Close()
}

// runFor runs an hourly schedule that keeps two snapshots. The fake clock starts on 2000-01-01 at
// 00:00.
func runFor(t *testing.T, d time.Duration, dir string, write func(context.Context, io.Writer) error) (age time.Duration, failures int64) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), d+time.Second)
	defer cancel()
	s := NewScheduler(Schedule{Dir: dir, Every: time.Hour, Keep: 2}, "c1", write, slog.New(slog.DiscardHandler))
	if err := s.Run(ctx); err != nil {
		t.Fatal(err)
	}
	last, failures := s.Status()
	return time.Since(time.Unix(last, 0)).Truncate(time.Minute), failures
}

func expectFiles(t *testing.T, dir string, want ...string) {
	t.Helper()
	got, _ := filepath.Glob(dir + "/*")
	for i := range got {
		got[i] = filepath.Base(got[i])
	}
	slices.Sort(want)
	if !slices.Equal(got, want) {
		t.Errorf("got files %v, want %v", got, want)
	}
}

func TestSchedulerPrunesOnlyItsOwnOldSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		others := []string{"muster-c1-manual.snapshot", "muster-c2-19990101T000000Z.snapshot", "muster-c1-20300101T000000Z.snapshot"}
		for _, name := range append(others, ".muster-c1-19990101T000000Z.snapshot.123.tmp") {
			if err := os.WriteFile(filepath.Join(dir, name), nil, 0o600); err != nil {
				t.Fatal(err)
			}
		}
		runFor(t, 3*time.Hour, dir, writeEmpty)
		expectFiles(t, dir, append(others, "muster-c1-20000101T020000Z.snapshot", "muster-c1-20000101T030000Z.snapshot")...)
	})
}

func TestSchedulerKeepsTheFileThatAnotherCoordinatorIsWriting(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir, unfinished := t.TempDir(), ".muster-c1-20000101T000000Z.snapshot.123.tmp"
		if path := filepath.Join(dir, unfinished); os.WriteFile(path, nil, 0o600) != nil || os.Chtimes(path, time.Now(), time.Now()) != nil {
			t.Fatal("cannot create the file")
		}
		runFor(t, time.Minute, dir, writeEmpty)
		expectFiles(t, dir, unfinished, "muster-c1-20000101T000000Z.snapshot")
	})
}

func TestSnapshotAgeSurvivesARestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		runFor(t, 20*time.Minute, dir, writeEmpty)
		if age, _ := runFor(t, 20*time.Minute, dir, writeEmpty); age != 40*time.Minute {
			t.Errorf("the age is %v, want 40m", age)
		}
		expectFiles(t, dir, "muster-c1-20000101T000000Z.snapshot")
	})
}

func TestDamagedSnapshotsNeverReplaceGoodOnes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		runFor(t, time.Hour, dir, writeEmpty)
		truncated := func(_ context.Context, out io.Writer) error {
			_, err := NewWriter(out, head)
			return err
		}
		if age, failures := runFor(t, 62*time.Minute, dir, truncated); age != 62*time.Minute || failures != 3 {
			t.Errorf("got age %v and %d failures, want 62m and 3", age, failures)
		}
		expectFiles(t, dir, "muster-c1-20000101T000000Z.snapshot", "muster-c1-20000101T010000Z.snapshot")
	})
}

func TestInvalidScheduleNamesTheFlag(t *testing.T) {
	for flag, s := range map[string]Schedule{"every": {Every: -1, Keep: 1}, "keep": {Every: time.Hour}} {
		if err := s.Check(); err == nil || !strings.HasPrefix(err.Error(), "--snapshot-"+flag) {
			t.Errorf("%+v: got %v", s, err)
		}
	}
}

func TestRestartsNeitherSkipNorAddSnapshots(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		for range 150 {
			runFor(t, time.Minute-time.Second, dir, writeEmpty)
		}
		expectFiles(t, dir, "muster-c1-20000101T010000Z.snapshot", "muster-c1-20000101T020000Z.snapshot")
	})
}

func TestSnapshotsAreOverdueAfterTwoIntervalsOfFailuresOrHangs(t *testing.T) {
	for name, write := range map[string]func(context.Context, io.Writer) error{
		"works": writeEmpty,
		"fails": func(context.Context, io.Writer) error { return os.ErrPermission },
		"hangs": func(ctx context.Context, _ io.Writer) error {
			<-ctx.Done()
			return ctx.Err()
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			runFor(t, 0, dir, writeEmpty)
			s := NewScheduler(Schedule{Dir: dir, Every: time.Hour, Keep: 2}, "c1", write, slog.New(slog.DiscardHandler))
			if err := s.Overdue(time.Time{}); err != nil {
				t.Errorf("%s, before the first attempt: %v", name, err)
			}
			go s.Run(t.Context())
			time.Sleep(119 * time.Minute)
			if err := s.Overdue(time.Time{}); err != nil {
				t.Errorf("%s, within two intervals: %v", name, err)
			}
			time.Sleep(2 * time.Minute)
			if err := s.Overdue(time.Time{}); (err == nil) != (name == "works") {
				t.Errorf("%s, after two intervals: %v", name, err)
			}
		})
	}
}
