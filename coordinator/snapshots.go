package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"sync/atomic"
	"syscall"

	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/internal/sys/datadir"
	"github.com/musterhq/muster/internal/telemetry"
)

// startSnapshots starts the periodic snapshots and registers their metrics. Every coordinator saves
// its own, so each machine has a backup.
func (r *run) startSnapshots() error {
	var current atomic.Pointer[snapshot.Scheduler]
	r.spawn(func(ctx context.Context) error {
		for ctx.Err() == nil {
			settings, awaitChange, err := r.clusterSettings()
			if err != nil {
				return err
			}
			g, ctx := errgroup.WithContext(ctx)
			spawn(ctx, g, awaitChange)
			current.Store(r.newScheduler(settings.Snapshots))
			if current.Load() != nil {
				spawn(ctx, g, current.Load().Run)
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
		if scheduler := current.Load(); scheduler != nil {
			last, failures := scheduler.Status()
			report("muster_snapshot_last_success_timestamp_seconds", float64(last))
			report("muster_snapshot_interval_seconds", scheduler.Interval().Seconds())
			report("muster_snapshot_failures_total", float64(failures))
		}
	})
}

// newScheduler returns nil if periodic snapshots are off.
func (r *run) newScheduler(schedule snapshot.Schedule) *snapshot.Scheduler {
	if schedule.Every == 0 {
		return nil
	}
	schedule.Dir = cmp.Or(schedule.Dir, r.path("snapshots"))
	return snapshot.NewScheduler(schedule, r.authority.ClusterID(), func(ctx context.Context, w io.Writer) error {
		if r.cfg.Etcd == nil {
			if err := checkSnapshotSpace(schedule.Dir, r.etcdDir(), r.db.UsedBytes()); err != nil {
				return err
			}
		}
		return r.writeSnapshot(ctx, w)
	}, r.log)
}

// checkSnapshotSpace fails if a snapshot of the given size, in bytes, would leave less than
// minFreeBytes on the store's disk. The store would refuse writes if that disk filled up. If dir is
// on another disk, its free space is not checked.
func checkSnapshotSpace(dir, storeDir string, size int64) error {
	var a, b syscall.Stat_t
	space, err := datadir.SpaceOf(dir)
	if err == nil {
		err = syscall.Stat(dir, &a)
	}
	if err == nil {
		err = syscall.Stat(storeDir, &b)
	}
	if err != nil {
		return fmt.Errorf("check the free disk space: %w", err)
	}
	if a.Dev == b.Dev && space.Bytes > 0 && space.FreeBytes-size < minFreeBytes {
		return errors.New("the store's disk is almost full: free some space, or set --snapshot-dir to another disk")
	}
	return nil
}
