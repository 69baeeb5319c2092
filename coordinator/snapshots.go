package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"syscall"

	"github.com/musterhq/muster/coordinator/backup/snapshot"
	"github.com/musterhq/muster/internal/datadir"
	"github.com/musterhq/muster/internal/telemetry"
)

// startSnapshots starts the periodic snapshots and registers their metrics, if a schedule is configured.
func (r *run) startSnapshots() error {
	schedule := r.cfg.Snapshots
	if schedule.Every == 0 {
		return nil
	}
	schedule.Dir = cmp.Or(schedule.Dir, filepath.Join(r.dir.Path(), "snapshots"))
	write := func(ctx context.Context, w io.Writer) error {
		if r.cfg.Etcd == nil {
			if err := checkSnapshotSpace(schedule.Dir, r.etcdDir(), r.db.UsedBytes()); err != nil {
				return err
			}
		}
		return r.writeSnapshot(ctx, w)
	}
	scheduler := snapshot.NewScheduler(schedule, r.authority.ClusterID(), write, r.log)
	r.spawn(scheduler.Run)
	return r.meters.Observe(telemetry.Help{
		"muster_snapshot_last_success_timestamp_seconds": "Unix time of the newest scheduled snapshot, or 0 if there is none.",
		"muster_snapshot_interval_seconds":               "Value of --snapshot-every.",
		"muster_snapshot_failures_total":                 "Failed attempts to save or prune scheduled snapshots.",
	}, func(report telemetry.Report) {
		last, failures := scheduler.Status()
		report("muster_snapshot_last_success_timestamp_seconds", float64(last))
		report("muster_snapshot_interval_seconds", schedule.Every.Seconds())
		report("muster_snapshot_failures_total", float64(failures))
	})
}

// checkSnapshotSpace fails if a snapshot of the given size, in bytes, would leave less than minFreeBytes on the store's disk. The
// store would refuse writes if that disk filled up. If dir is on another disk, its free space is not checked.
func checkSnapshotSpace(dir, storeDir string, size int64) error {
	var a, b syscall.Stat_t
	space, err := datadir.SpaceOf(dir)
	if err := cmp.Or(err, syscall.Stat(dir, &a), syscall.Stat(storeDir, &b)); err != nil {
		return fmt.Errorf("check the free disk space: %w", err)
	}
	if a.Dev == b.Dev && space.Bytes > 0 && space.FreeBytes-size < minFreeBytes {
		return errors.New("the store's disk is almost full: free some space, or set --snapshot-dir to another disk")
	}
	return nil
}
