package coordinator

import (
	"cmp"
	"path/filepath"

	"github.com/musterhq/muster/coordinator/snapshot"
	"github.com/musterhq/muster/internal/telemetry"
)

// startSnapshots starts the periodic snapshots and registers their metrics, if a schedule is configured.
func (r *run) startSnapshots() error {
	schedule := r.cfg.Snapshots
	if schedule.Every == 0 {
		return nil
	}
	schedule.Dir = cmp.Or(schedule.Dir, filepath.Join(r.dir.Path(), "snapshots"))
	scheduler := snapshot.NewScheduler(schedule, r.authority.ClusterID(), r.writeSnapshot, r.log)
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
