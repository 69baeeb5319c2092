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
	"github.com/musterhq/muster/internal/wake"
)

// writePause is the pause after each batch of records. It leaves the store free for the writes of a failover.
const writePause = 50 * time.Millisecond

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
		if json.Unmarshal(blob.Data, &stored) != nil || stored.Alert == nil || stored.Alert.Annotations == nil {
			continue // at worst, the alert is sent again
		}
		if a.unstored[stored.Key] = true; stored.Alert.firing() { // its receivers may have changed
			a.firing[stored.Key] = stored.Alert
		}
		for _, r := range a.receivers {
			if slices.Contains(stored.Waiting, shortHash(r.url)) {
				r.pending[stored.Key] = stored.Alert
			}
		}
	}
}

// writeRecords keeps the store up to date until ctx ends, and then makes a last attempt.
func (a *Alerter) writeRecords(ctx context.Context) {
	for wake.WaitAtMost(ctx, a.changed, time.Second) {
		for a.writeBatch(ctx) && wake.Sleep(ctx, writePause) {
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	for a.writeBatch(ctx) {
	}
}

// writeBatch writes some of the changed records, and reports whether it has written any.
func (a *Alerter) writeBatch(ctx context.Context) bool {
	a.writing <- struct{}{}
	defer func() { <-a.writing }()
	var txn store.Txn
	var keys []key
	a.mu.Lock()
	for k := range a.unstored {
		delete(a.unstored, k)
		if w, changed := a.recordLocked(k); changed {
			if txn.Then, keys = append(txn.Then, w), append(keys, k); len(keys) == store.MaxOps {
				break
			}
		}
	}
	a.mu.Unlock()
	if len(keys) == 0 {
		return false
	}
	if a.deps.Flush != nil { // with an older verdict than the alert, the next leader would end the alert or begin it again
		a.deps.Flush(ctx)
	}
	revision, err := a.deps.Store.Commit(ctx, txn)
	if err == nil && a.deps.Cache.Wait(ctx, revision) == nil { // the next batch compares with the cache
		return true
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	for _, k := range keys {
		a.unstored[k] = true
	}
	return false
}

// recordLocked returns the write for an alert, and reports whether it would change the store.
func (a *Alerter) recordLocked(k key) (w store.Write, changed bool) {
	want := record{Key: k, Alert: a.firing[k]}
	for _, r := range a.receivers {
		if state := r.pending[k]; state != nil {
			want.Alert, want.Waiting = state, append(want.Waiting, shortHash(r.url))
		}
	}
	w.Key = store.Key{Family: store.Alerts, Name: shortHash(fmt.Sprintf("%q", k))}
	var data []byte
	if want.Alert != nil {
		data, _ = json.Marshal(want) // never fails
		w.Value = &spec.Blob{Data: data}
	}
	stored, _, _ := store.Get[*spec.Blob](a.deps.Cache.View(), w.Key)
	return w, !bytes.Equal(data, cmp.Or(stored, &spec.Blob{}).Data)
}
