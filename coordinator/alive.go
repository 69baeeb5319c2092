package coordinator

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"golang.org/x/sys/unix"

	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/sys/exitnote"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// saveInterval is how often a coordinator writes datadir.AliveFile while the cluster has a
	// leader. A write costs about 20 kB on ext4, with the journal. After a loss of power, a gap
	// begins at the last write. So this interval and a restart within 10 s must stay below the
	// minute from which a gap is reported.
	saveInterval = 45 * time.Second
	// noteInterval is how often the exit note gets the time since that write. So a crash of the
	// process loses at most this much time.
	noteInterval = 5 * time.Second
	// maxSaveTime is how long a write may take before the disk counts as hanging.
	maxSaveTime = 10 * time.Second

	// aliveBytes is the size of datadir.AliveFile. A disk writes one sector completely or not at
	// all.
	aliveBytes = 512
	// exitNoteFile is a file in the data directory. It exists while the cluster has a leader, and
	// after a crash. Its number is the seconds for which the cluster had a leader after the time in
	// datadir.AliveFile.
	exitNoteFile = "alive.note"
)

// aliveFile carries the last time at which the cluster had a leader across a restart. After the
// next start, it shows since when no leader has evaluated the checks. Only wasSlow and the method
// checkDisk are safe for concurrent use.
type aliveFile struct {
	dir    string
	source clock.Source
	memory *clock.Memory
	log    *slog.Logger

	// warnings limits the log lines about a disk that keeps failing.
	warnings telemetry.Repeats
	// savingSince is when the current write began, on the boot clock. It is nil between two writes.
	savingSince atomic.Pointer[time.Duration]
	// wasSlow is true after a sync that took slowSync. It tells the diskTimer of an idle store to
	// test the disk.
	wasSlow atomic.Bool
}

// knownBootID returns the ID of the machine's current boot, or "" if that is unknown.
func knownBootID() string {
	if id := proc.BootID(); id != proc.UnknownBoot {
		return id
	}
	return ""
}

// loadAliveFile reads when this coordinator last saw a leader before the current start.
func (r *run) loadAliveFile() error {
	source := clock.Source{Wall: time.Now, Boot: proc.Boottime}
	r.leaderMemory = clock.NewMemory(source)
	r.alive = &aliveFile{dir: r.dir.Path(), source: source, memory: r.leaderMemory, log: r.log}
	r.lastAlive = r.alive.load(knownBootID())
	return nil
}

// keepAliveFile keeps the files current while the cluster has a leader.
func (r *run) keepAliveFile(ctx context.Context) error {
	hasLeader := func() bool {
		state, _ := r.peers.State()
		return state.GetTerm() != ""
	}
	for {
		if !r.peers.AwaitLeader(ctx) {
			return nil
		}
		r.alive.keep(ctx, hasLeader)
	}
}

// load fills the memory. It returns the last wall time at which the cluster is known to have had a
// leader, or zero for a new coordinator.
func (a *aliveFile) load(bootID string) time.Time {
	path := filepath.Join(a.dir, datadir.AliveFile)
	file, err := os.Stat(path)
	if err != nil {
		return time.Time{}
	}
	data, err := os.ReadFile(path)
	if err == nil {
		err = a.memory.Load(data, bootID)
	}
	// The file has no usable content after a restore. Its modification time is still right.
	if err != nil {
		return time.Now().Add(-max(0, time.Since(file.ModTime())))
	}
	// The note has a number only if the process has crashed and the machine has kept running.
	if seconds, err := exitnote.Read(filepath.Join(a.dir, exitNoteFile)); err == nil {
		a.memory.Extend(time.Duration(seconds) * time.Second)
	}
	return time.Now().Add(-a.memory.Last().Age)
}

// keep records the contact with the leader, until hasLeader returns false or ctx ends. It then
// writes the exact end of that contact.
func (a *aliveFile) keep(ctx context.Context, hasLeader func() bool) {
	setNote := func(seconds int) {}
	if note, err := exitnote.Create(filepath.Join(a.dir, exitNoteFile)); err == nil {
		defer note.Close()
		setNote = note.Set
	} else {
		a.log.Warn("cannot create the exit note: after a crash, uptime counts less time as measured", "err", err)
	}
	// period is the interval of the wall clock in which the file was written, and saved is the
	// steady time in the file.
	var period, saved time.Time
	written := func() {
		saved = a.memory.Last().Steady
		setNote(0)
	}
	for {
		// A large step of the wall clock also begins a new period, so the file gets the new offset
		// soon.
		if now := a.source.Wall().Truncate(saveInterval); !now.Equal(period) {
			period = now
			a.save(written)
		}
		if !saved.IsZero() {
			setNote(int(a.memory.Last().Steady.Sub(saved) / time.Second))
		}
		if !wake.SleepToPhase(ctx, noteInterval, 0) || !hasLeader() {
			a.save(written)
			return
		}
	}
}

// save writes the memory to the disk, and logs a failure. It calls written when the file has the
// new content, before the slow sync.
func (a *aliveFile) save(written func()) {
	a.savingSince.Store(new(a.source.Boot()))
	defer a.savingSince.Store(nil)
	// Overwrite the content in place. A truncation would free and allocate a block, and a loss of
	// power could leave the file empty.
	file, err := os.OpenFile(filepath.Join(a.dir, datadir.AliveFile), os.O_WRONLY|os.O_CREATE, 0o600)
	if err == nil {
		defer file.Close()
		_, err = fmt.Fprintf(file, "%-*s", aliveBytes, a.memory.Save(knownBootID()))
	}
	if err == nil {
		written()
		began := time.Now()
		err = os.NewSyscallError("fdatasync", unix.Fdatasync(int(file.Fd())))
		a.wasSlow.Store(time.Since(began) >= slowSync)
	}
	if err != nil && a.warnings.Due(err.Error()) {
		a.log.Warn("cannot record that the coordinator runs: after its next start, uptime counts less time as measured", "err", err)
	}
}

// checkDisk fails while a write hangs. An idle store can't notice that, because it may not write
// for hours.
func (a *aliveFile) checkDisk() error {
	if since := a.savingSince.Load(); since != nil && a.source.Boot()-*since > maxSaveTime {
		return fmt.Errorf("its disk has not finished a write within %v", maxSaveTime)
	}
	return nil
}

// buildClock builds the clock of the term, and finds the end of the previous term. It must run
// before the first heartbeat.
func (t *term) buildClock() {
	t.clock = t.leaderMemory.Continue(checks.StoredClockOffset(t.cache.View()))
	now := t.clock.Read().Steady()
	inSteadyTime := func(moment time.Time) time.Time {
		if moment.IsZero() {
			return moment
		}
		return now.Add(-time.Since(moment))
	}
	t.lastRun = t.leaderMemory.Last().Steady
	if t.lastRun.IsZero() {
		t.lastRun = inSteadyTime(spec.Later(t.lastLeader, t.lastAlive))
	}
	if t.plannedStart.IsZero() {
		t.plannedStart = inSteadyTime(t.cfg.PlannedStart)
	}
}
