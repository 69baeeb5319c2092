package alert

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
)

// record is a stored alert, in JSON. It exists until the alert has ended and all receivers know that.
type record struct {
	Key   key
	Alert *alert
	// Waiting has the IDs of the receivers that lack this state of the alert.
	Waiting []string
}

// shortHash hides a text, which may be a secret URL.
func shortHash(text string) string { return fmt.Sprintf("%.16x", sha256.Sum256([]byte(text))) }

// loadRecords continues where the previous coordinator has stopped.
func (a *Alerter) loadRecords() {
	a.mu.Lock()
	defer a.mu.Unlock()
	for blob := range store.AllOf[*spec.Blob](a.deps.Cache.View(), store.Alerts) {
		var stored record
		if err := json.Unmarshal(blob.Data, &stored); err != nil || stored.Alert == nil || stored.Alert.Annotations == nil {
			continue // at worst, the alert is sent again
		}
		a.backlog.MarkLocked(stored.Key) // its receivers may have changed
		if stored.Alert.firing() {
			a.firing[stored.Key] = stored.Alert
		}
		for _, receiver := range a.receivers {
			if slices.Contains(stored.Waiting, shortHash(receiver.url)) {
				receiver.pending[stored.Key] = stored.Alert
			}
		}
	}
}

// commit implements backlog.Owner.Commit.
func (a *Alerter) commit(ctx context.Context, txn store.Txn) (int64, error) {
	if a.deps.Flush != nil { // with an older verdict than the alert, the next leader would end the alert or begin it again
		a.deps.Flush(ctx)
	}
	revision, err := a.deps.Store.Commit(ctx, txn)
	if err != nil {
		return 0, err
	}
	return revision, a.deps.Cache.Wait(ctx, revision) // the next batch compares with the cache
}

// recordLocked implements backlog.Owner.Record.
func (a *Alerter) recordLocked(k key) (write *store.Write, rest time.Duration) {
	want := record{Key: k, Alert: a.firing[k]}
	for _, receiver := range a.receivers {
		if state := receiver.pending[k]; state != nil {
			want.Alert = state
			want.Waiting = append(want.Waiting, shortHash(receiver.url))
		}
	}
	write = &store.Write{Key: store.Key{Family: store.Alerts, Name: shortHash(fmt.Sprintf("%q", k))}}
	var data []byte
	if want.Alert != nil {
		data, _ = json.Marshal(want) // never fails
		write.Value = &spec.Blob{Data: data}
	}
	stored, _, _ := store.Get[*spec.Blob](a.deps.Cache.View(), write.Key)
	if bytes.Equal(data, cmp.Or(stored, &spec.Blob{}).Data) {
		return nil, 0
	}
	return write, 0
}
