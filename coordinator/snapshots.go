package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"syscall"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/telemetry"
)

// startSnapshots starts the periodic snapshots and registers their metrics. Every coordinator saves
// its own, so each machine has a backup.
func (r *run) startSnapshots() error {
	// The age of the data directory survives restarts, so they can't hide that no snapshot has ever
	// succeeded.
	id, err := os.Stat(r.path(directoryIDFile))
	if err != nil {
		return err
	}
	r.local.add(func() []problems.Problem { return r.snapshotProblems(id.ModTime()) })
	r.spawn(func(ctx context.Context) error {
		for ctx.Err() == nil {
			settings, awaitChange, err := r.clusterSettings()
			if err != nil {
				return err
			}
			g, ctx := errgroup.WithContext(ctx)
			spawn(ctx, g, awaitChange)
			scheduler := r.newScheduler(settings.Snapshots)
			r.snapshots.Store(scheduler)
			if scheduler != nil {
				spawn(ctx, g, scheduler.Run)
			}
			_ = g.Wait() // the only error is errSettingsChanged
		}
		return nil
	})
	return r.meters.Observe(telemetry.Help{
		"muster_snapshot_last_success_timestamp_seconds": "Unix time of the newest scheduled snapshot, or 0 if there is none.",
		"muster_snapshot_interval_seconds":               "Value of --snapshot-every.",
		"muster_snapshot_failures_total":                 "Failed attempts to save or prune scheduled snapshots.",
	}, func(report telemetry.Report) {
		if scheduler := r.snapshots.Load(); scheduler != nil {
			last, failures := scheduler.Status()
			report("muster_snapshot_last_success_timestamp_seconds", float64(last))
			report("muster_snapshot_interval_seconds", scheduler.Interval().Seconds())
			report("muster_snapshot_failures_total", float64(failures))
		}
	})
}

// snapshotProblems reports two missed intervals. Without any snapshot, they count from the given
// time.
func (r *run) snapshotProblems(since time.Time) []problems.Problem {
	scheduler := r.snapshots.Load()
	if scheduler == nil {
		return nil
	}
	cause := scheduler.Overdue(since)
	if cause == nil {
		return nil
	}
	return []problems.Problem{{
		Name: problems.SnapshotsFailing, Coordinator: r.cfg.Name,
		Summary: "coordinator " + r.cfg.Name + " has saved no snapshot for two intervals",
		Remedy:  fmt.Sprintf("%v; repair that, or set another --snapshot-dir", cause),
	}}
}

// snapshotStatus implements api.Deps.SnapshotStatus.
func (r *run) snapshotStatus() (interval time.Duration, newest time.Time) {
	scheduler := r.snapshots.Load()
	if scheduler == nil {
		return 0, newest
	}
	if last, _ := scheduler.Status(); last != 0 {
		newest = time.Unix(last, 0)
	}
	return scheduler.Interval(), newest
}

// newScheduler returns nil if periodic snapshots are off.
func (r *run) newScheduler(schedule snapshot.Schedule) *snapshot.Scheduler {
	if schedule.Off() {
		return nil
	}
	schedule.Dir = cmp.Or(schedule.Dir, r.path("snapshots"))
	return snapshot.NewScheduler(schedule, r.authority.ClusterID(), func(ctx context.Context, w io.Writer) error {
		space, err := datadir.SpaceOf(schedule.Dir)
		if err != nil {
			return fmt.Errorf("check the free disk space: %w", err)
		}
		hasData := onSameDisk(schedule.Dir, r.dir.Path()) || onSameDisk(schedule.Dir, r.etcdDir())
		return r.writeSnapshot(ctx, &boundedWriter{out: w, room: snapshotRoom(space, hasData)})
	}, r.log)
}

// onSameDisk reports whether two paths exist on one file system.
func onSameDisk(path, other string) bool {
	var a, b syscall.Stat_t
	return syscall.Stat(path, &a) == nil && syscall.Stat(other, &b) == nil && a.Dev == b.Dev
}

// snapshotRoom returns the largest size of a snapshot, in bytes. hasData is true if the disk also
// has the coordinator's data, which needs minFreeBytes.
//
// An agent evicts pods when less than a tenth of its disk is free, so a snapshot leaves that much.
// But a large disk may be fuller for other reasons, and a small snapshot does no harm there. So it
// may always use a tenth of the free space.
func snapshotRoom(space datadir.Space, hasData bool) int64 {
	if space.Bytes == 0 {
		return math.MaxInt64
	}
	room := max(space.FreeBytes-space.Bytes/10, space.FreeBytes/10)
	if hasData {
		return min(room, space.FreeBytes-minFreeBytes)
	}
	return room
}

// boundedWriter refuses to write more than room bytes.
type boundedWriter struct {
	out  io.Writer
	room int64
}

func (w *boundedWriter) Write(data []byte) (int, error) {
	w.room -= int64(len(data))
	if w.room < 0 {
		return 0, errors.New("the disk is almost full, and has no space for a snapshot")
	}
	return w.out.Write(data)
}
