package coordinator

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"os/exec"
	"path/filepath"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/clock/clocktest"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/wake"
)

func newAliveFile(dir string, machine *clocktest.Machine) *aliveFile {
	return &aliveFile{dir: dir, source: machine.Source(), memory: clock.NewMemory(machine.Source()), log: slog.New(slog.DiscardHandler)}
}

// keepWithLeader keeps the files in dir until the test ends. The cluster has a leader until the
// result is set to false.
func keepWithLeader(t *testing.T, dir string, machine *clocktest.Machine) *atomic.Bool {
	file := newAliveFile(dir, machine)
	hasLeader := &atomic.Bool{}
	hasLeader.Store(true)
	file.memory.Hear("term", time.Now())
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { file.keep(ctx, hasLeader.Load) })
	running.Go(func() {
		for wake.Sleep(ctx, 250*time.Millisecond) && hasLeader.Load() {
			file.memory.Hear("term", time.Now())
		}
	})
	t.Cleanup(func() {
		cancel()
		running.Wait()
	})
	return hasLeader
}

// copyOfDisk returns what a loss of power leaves of a directory.
func copyOfDisk(t *testing.T, dir string) string {
	synctest.Wait()
	copied := t.TempDir()
	if err := os.CopyFS(copied, os.DirFS(dir)); err != nil {
		t.Fatal(err)
	}
	return copied
}

// The test runs itself as the process that is killed. Both processes have the same fake clock.
func TestKilledCoordinatorKnowsWhenItStopped(t *testing.T) {
	const lifetime = 2*saveInterval - time.Second
	if dir := os.Getenv("KILLED_IN"); dir != "" {
		synctest.Test(t, func(t *testing.T) {
			keepWithLeader(t, dir, clocktest.Boot(0))
			time.Sleep(lifetime)
			syscall.Kill(os.Getpid(), syscall.SIGKILL)
		})
	}
	dir := t.TempDir()
	child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^"+t.Name()+"$")
	child.Env = append(os.Environ(), "KILLED_IN="+dir)
	if out, err := child.CombinedOutput(); fmt.Sprint(err) != "signal: killed" {
		t.Fatalf("%v: %s", err, out)
	}
	synctest.Test(t, func(t *testing.T) {
		file := newAliveFile(dir, clocktest.Boot(0))
		time.Sleep(lifetime)
		killed := time.Now()
		time.Sleep(10 * time.Second)
		lastAlive := file.load(knownBootID())
		for _, got := range []time.Time{lastAlive, file.memory.Last().Steady} {
			if early := killed.Sub(got); early < 0 || early > noteInterval+time.Second {
				t.Errorf("the stop is %v too early", early)
			}
		}
	})
}

func TestPowerLossIsAGapOnlyIfItIsLong(t *testing.T) {
	for _, down := range []time.Duration{10 * time.Second, verdict.Grace} {
		for lifetime := saveInterval - time.Second; lifetime < 2*saveInterval; lifetime += noteInterval {
			synctest.Test(t, func(t *testing.T) {
				dir := t.TempDir()
				keepWithLeader(t, dir, clocktest.Boot(0))
				time.Sleep(lifetime)
				lost := time.Now()
				dir = copyOfDisk(t, dir)
				time.Sleep(down)
				lastAlive := newAliveFile(dir, clocktest.Boot(0)).load("the next boot")
				gap := time.Since(lastAlive)
				if isGap := gap >= verdict.Grace; isGap != (down >= verdict.Grace) || lastAlive.After(lost) {
					t.Errorf("down for %v after %v: the gap is %v", down, lifetime, gap)
				}
			})
		}
	}
}

func TestEndOfTheLeaderIsKnownAfterAPowerLoss(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		hasLeader := keepWithLeader(t, dir, clocktest.Boot(0))
		time.Sleep(saveInterval / 3)
		hasLeader.Store(false)
		ended := time.Now()
		time.Sleep(time.Hour)
		lastAlive := newAliveFile(copyOfDisk(t, dir), clocktest.Boot(0)).load("the next boot")
		if early := ended.Sub(lastAlive); early.Abs() > time.Second {
			t.Errorf("the end is %v too early", early)
		}
	})
}

func TestAliveFileIsWrittenOncePerIntervalWithOrWithoutAnExitNote(t *testing.T) {
	for _, blocked := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			dir := t.TempDir()
			if blocked {
				os.Mkdir(filepath.Join(dir, exitNoteFile), 0o700)
			}
			keepWithLeader(t, dir, clocktest.Boot(0))
			const length = 5 * saveInterval
			contents := map[string]bool{}
			for range length / time.Second {
				synctest.Wait()
				contents[string(must(os.ReadFile(filepath.Join(dir, datadir.AliveFile))))] = true
				time.Sleep(time.Second)
			}
			if want := int(length / saveInterval); len(contents) != want {
				t.Errorf("note blocked %v: got %d writes, want %d", blocked, len(contents), want)
			}
		})
	}
}

func TestHangingWriteIsReportedUntilItEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := newAliveFile(t.TempDir(), clocktest.Boot(0))
		file.save(func() {
			if err := file.checkDisk(); err != nil {
				t.Errorf("at the start of the write: %v", err)
			}
			time.Sleep(maxSaveTime + time.Second)
			if file.checkDisk() == nil {
				t.Error("the hang is not reported")
			}
		})
		if err := file.checkDisk(); err != nil {
			t.Errorf("after the write: %v", err)
		}
	})
}
