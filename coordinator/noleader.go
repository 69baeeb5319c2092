package coordinator

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/atomicfile"
)

const (
	// settingsFile is a file in the data directory. It has an encrypted copy of the cluster's
	// settings (the record trust.SettingsKey).
	settingsFile = "settings.json"
	// alertsFile is a file in the data directory with the state of the alert NoLeader.
	alertsFile = "alerts.json"
	// maxContactAge is how long after the leader's last heartbeat the rule for NoLeader still
	// assumes that there is a leader.
	maxContactAge = 2 * time.Second
)

// watchLeader starts the goroutine that sends the alert NoLeader. It uses only files in the data
// directory, because the store may never open if there is no quorum.
func (r *run) watchLeader() {
	settings, err := r.savedSettings()
	if err != nil {
		r.log.Warn("cannot read the copy of the cluster's settings: NoLeader uses this coordinator's flags until the store answers", "err", err)
		settings = r.cfg.Settings
	}
	r.alertConfig.Store(&settings.Alerts)
	rule := rules.Leaderless(r.cfg.Name, func() bool {
		if !r.hasPeers.Load() {
			return false
		}
		last, _ := r.peers.Contact()
		return time.Since(last) < maxContactAge
	})
	r.spawn(func(ctx context.Context) error {
		alert.RunLocal(ctx, rule, r.alertConfig.Load, r.path(alertsFile), r.log)
		return nil
	})
}

// savedSettings returns the cluster's settings from settingsFile. If a flag of this coordinator has
// changed since the file was written, the flag's new value replaces the saved one. New receivers
// are added to the saved ones.
func (r *run) savedSettings() (Settings, error) {
	data, err := os.ReadFile(r.path(settingsFile))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return Settings{}, err
	}
	stored, err := r.openSettings(data, 0)
	if err != nil {
		return Settings{}, err
	}
	own := r.cfg.Settings.changed()
	for flag, hash := range hashes(own) {
		if hash != stored.Flags[r.directory][flag] && !isReceiverFlag(flag) {
			stored.Values[flag] = own[flag]
		}
	}
	settings, err := stored.settings()
	previous := receiversIn(stored.Own[r.directory])
	for _, s := range receiversIn(own) {
		if !slices.Contains(previous, s) {
			settings.Alerts.Add(s)
		}
	}
	return settings, err
}

// copySettings copies the cluster's settings to r.alertConfig and to settingsFile after each
// change, until ctx ends. With these copies, the alert NoLeader can be sent while the store is
// unavailable.
func (r *run) copySettings(ctx context.Context) error {
	for ctx.Err() == nil {
		settings, awaitChange, err := r.clusterSettings()
		if blob, _, ok := store.Get[*spec.Blob](r.cache.View(), trust.SettingsKey); ok && err == nil {
			r.alertConfig.Store(&settings.Alerts)
			err = atomicfile.WriteDurable(r.path(settingsFile), blob.Data, 0o600)
		}
		if err != nil {
			r.log.Warn("cannot copy the cluster's settings: NoLeader may go to earlier receivers", "err", err)
		}
		// The only possible error is errSettingsChanged, which the next iteration handles.
		_ = awaitChange(ctx)
	}
	return nil
}
