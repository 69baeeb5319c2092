package coordinator

import (
	"context"
	"os"
	"time"

	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/proc"
	"github.com/musterhq/muster/internal/wake"
)

// touchInterval is how often a coordinator records in datadir.AliveFile that the cluster has a leader.
const touchInterval = 15 * time.Second

// knownBootID returns the ID of the machine's current boot, or "" if that is unknown.
func knownBootID() string {
	if id := proc.BootID(); id != proc.UnknownBoot {
		return id
	}
	return ""
}

// loadAliveFile reads when this coordinator last saw a leader before the current start.
func (r *run) loadAliveFile() error {
	r.leaderMemory = clock.NewMemory(clock.Source{Wall: time.Now, Boot: proc.Boottime})
	path := r.path(datadir.AliveFile)
	file, err := os.Stat(path)
	if err != nil {
		return nil //nolint:nilerr // a new coordinator has no such file
	}
	data, err := os.ReadFile(path)
	if err == nil {
		err = r.leaderMemory.Load(data, knownBootID())
	}
	age := r.leaderMemory.Last().Age
	// The file has no usable content after a restore, an older build or a loss of power. Its modification time is still right.
	if err != nil {
		age = max(0, time.Since(file.ModTime()))
	}
	r.lastAlive = time.Now().Add(-age)
	return nil
}

// keepAliveFile writes datadir.AliveFile while the cluster has a leader. After the next start, the file shows since when no leader has
// evaluated the checks.
func (r *run) keepAliveFile(ctx context.Context) error {
	warned := false
	for {
		if !r.peers.AwaitLeader(ctx) {
			return nil
		}
		if err := os.WriteFile(r.path(datadir.AliveFile), r.leaderMemory.Save(knownBootID()), 0o600); err != nil && !warned {
			warned = true
			r.log.Warn("cannot record that the coordinator runs: after its next start, uptime counts less time as measured", "err", err)
		}
		wake.Sleep(ctx, touchInterval)
	}
}

// buildClock builds the clock of the term, and finds the end of the previous term. It must run before the first heartbeat.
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
