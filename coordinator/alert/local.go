package alert

import (
	"context"
	"encoding/json"
	"errors"
	"io/fs"
	"log/slog"
	"maps"
	"os"
	"reflect"
	"sync"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/sys/atomicfile"
	"github.com/musterhq/muster/internal/wake"
)

// RunLocal runs a rule on this coordinator and delivers its alerts, until ctx ends. It works
// without a leader and without the store, because it keeps its alerts in the file at path. It sends
// no heartbeats. It calls config each second, and starts again when the settings have changed.
func RunLocal(ctx context.Context, rule func(*rules.Evaluation), config func() *Config, path string, log *slog.Logger) {
	file := &recordFile{records: map[string]*spec.Blob{}, unsaved: make(chan []byte, 1)}
	data, err := os.ReadFile(path)
	if err == nil {
		err = json.Unmarshal(data, &file.records)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		log.Warn("cannot read this coordinator's alerts: their ends may be missing", "file", path, "err", err)
	}
	var saving sync.WaitGroup
	defer saving.Wait()
	defer close(file.unsaved)
	saving.Go(func() {
		for data := range file.unsaved {
			if err := atomicfile.WriteDurable(path, data, 0o600); err != nil {
				log.Warn("cannot save this coordinator's alerts: a restart may repeat them or lose their ends", "err", err)
			}
		}
	})
	localClock := clock.New(clock.Runtime(), 0)
	for ctx.Err() == nil {
		cfg := config()
		running, restart := context.WithCancel(ctx)
		evaluate := func(e *rules.Evaluation) {
			switch {
			case !reflect.DeepEqual(cfg, config()):
				restart()
			case cfg.ClusterAlerts:
				rule(e)
			default:
				for key := range e.Firing {
					e.End(key, "turned off", e.Now)
				}
			}
		}
		own := *cfg
		own.Heartbeats = nil
		// Turn off the alert NotificationsFailing for this local Alerter. Only the leader reports
		// failing receivers.
		own.ClusterAlerts = false
		deps := Deps{Rules: []func(*rules.Evaluation){evaluate}, Store: file, Clock: localClock, Log: log}
		_ = newAlerter(own, deps, maps.Values(file.records)).Run(running) // it never fails
		restart()
	}
}

// recordFile takes the place of the store for RunLocal. It keeps the records in memory, and passes
// their latest encoding to a goroutine that writes the file. So a hanging disk delays no
// notification.
type recordFile struct {
	records map[string]*spec.Blob
	unsaved chan []byte
}

// Commit implements Committer.
func (f *recordFile) Commit(_ context.Context, txn store.Txn) (int64, error) {
	for _, w := range txn.Then {
		delete(f.records, w.Key.Name)
		if blob, ok := w.Value.(*spec.Blob); ok {
			f.records[w.Key.Name] = blob
		}
	}
	data, err := json.Marshal(f.records)
	wake.Clear(f.unsaved)
	f.unsaved <- data
	return 0, err
}
