package checks

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
	"github.com/musterhq/muster/internal/wire"
)

const (
	// writePause is the pause after each batch of records. It leaves the store free for the writes of a failover.
	writePause = 50 * time.Millisecond
	// flapPause is the shortest time between two writes of a flapping target.
	flapPause = time.Minute
	// maxRecordBytes limits a stored record. The oldest votes are left out to fit.
	maxRecordBytes = 8 << 10
	// minGap is the shortest time without a leader that counts as a gap. A shorter one changes no verdict, because the agents keep probing.
	minGap = verdict.Grace
	// maxGaps limits the stored gaps.
	maxGaps = 1000
)

// gapsKey has the intervals in which no coordinator ran, as JSON.
var gapsKey = store.Key{Family: store.Config, Name: "checkgaps"}

func recordKey(id verdict.TargetID) store.Key {
	sum := sha256.Sum256([]byte(id.URL))
	return store.Key{Family: store.CheckStates, Namespace: id.Check.Namespace, Name: fmt.Sprintf("%s.%x", id.Check.Name, sum[:8])}
}

// CheckOf returns the name of the check to which a key of store.Checks or store.CheckStates belongs.
func CheckOf(key store.Key) spec.ObjectName {
	if key.Family == store.CheckStates {
		key.Name = key.Name[:max(0, strings.LastIndex(key.Name, "."))]
	}
	return key.ObjectName()
}

// writeRecords stores the changed records until ctx ends, and then makes a last attempt.
func (c *Checks) writeRecords(ctx context.Context) {
	c.Do(func(t *verdict.Table, _ time.Time) { // the last coordinator may have stopped before it deleted these records
		for rec := range c.deps.Cache.View().All(store.CheckStates) {
			if id := (verdict.TargetID{Check: CheckOf(rec.Key), URL: rec.Value.(*spec.TargetRecord).Target}); t.Record(id) == nil {
				c.unstored[id] = true
			}
		}
	})
	flapping := map[verdict.TargetID]time.Time{}
	for failed := false; ctx.Err() == nil; {
		n, err := c.writeBatch(ctx, flapping)
		if err != nil && !failed && ctx.Err() == nil {
			c.deps.Log.Warn("cannot store the verdicts of checks: keeping them in memory", "err", err)
		}
		pause := writePause
		if failed = err != nil; failed || n == 0 {
			pause *= 5
		}
		wake.Sleep(ctx, pause)
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	c.Flush(ctx)
}

// Flush writes the changed records now. It gives up at the first error.
func (c *Checks) Flush(ctx context.Context) {
	for n := store.MaxOps; n == store.MaxOps; {
		n, _ = c.writeBatch(ctx, map[verdict.TargetID]time.Time{}) // writeRecords retries, and logs the error
	}
}

// writeBatch writes some of the changed records, and returns their number. flapping has the last write of each flapping target.
func (c *Checks) writeBatch(ctx context.Context, flapping map[verdict.TargetID]time.Time) (int, error) {
	c.writing.Lock()
	defer c.writing.Unlock()
	var ids []verdict.TargetID
	var txn store.Txn
	c.Do(func(t *verdict.Table, now time.Time) {
		if c.gapsUnstored {
			data, _ := json.Marshal(c.gaps) // never fails
			c.gapsUnstored, txn.Then = false, []store.Write{{Key: gapsKey, Value: &spec.Blob{Data: data}}}
		}
		for id, written := range flapping {
			if now.Sub(written) >= flapPause {
				delete(flapping, id)
			}
		}
		for id := range c.unstored {
			if _, waits := flapping[id]; waits {
				continue
			}
			w := store.Write{Key: recordKey(id)}
			if record := t.Record(id); record != nil {
				if w.Value = fit(record); verdict.Flapping(record, now) {
					flapping[id] = now
				}
			}
			delete(c.unstored, id)
			if ids, txn.Then = append(ids, id), append(txn.Then, w); len(txn.Then) == store.MaxOps {
				break
			}
		}
	})
	if len(txn.Then) == 0 {
		return 0, nil
	}
	_, err := c.deps.Store.Commit(ctx, txn)
	if err == nil {
		return len(txn.Then), nil
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.gapsUnstored = c.gapsUnstored || txn.Then[0].Key == gapsKey
	for _, id := range ids {
		c.unstored[id] = true
	}
	return 0, err
}

// fit drops the oldest votes of a record until it has at most maxRecordBytes.
func fit(record *spec.TargetRecord) *spec.TargetRecord {
	for i := range record.Transitions {
		if record.Transitions[i].Votes == nil {
			continue
		}
		if wire.TargetRecordSize(record) <= maxRecordBytes {
			break
		}
		record.Transitions = slices.Clone(record.Transitions)
		record.Transitions[i].Votes = nil
	}
	return record
}

// loadGaps reads the stored gaps.
func (c *Checks) loadGaps() {
	if blob, _, ok := store.Get[*spec.Blob](c.deps.Cache.View(), gapsKey); ok {
		if err := json.Unmarshal(blob.Data, &c.gaps); err != nil {
			c.deps.Log.Warn("cannot read the downtimes of the coordinator: uptime counts them as measured", "err", err)
		}
	}
}

// noteGapLocked records a gap if the coordinator has not run for minGap, because it was stopped, frozen or suspended.
func (c *Checks) noteGapLocked(now time.Time) {
	gap := verdict.Gap{From: c.lastRun, To: now.Round(0)} // the monotonic clock stands still during a suspend
	c.lastRun = gap.To
	if gap.From.IsZero() || gap.To.Sub(gap.From) < minGap || c.deps.Cache.View().Len(store.Checks) == 0 {
		return
	}
	var kept []verdict.Gap
	for _, old := range c.gaps[max(0, len(c.gaps)+1-maxGaps):] {
		switch {
		case old.To.After(gap.From): // they overlap, because the last term ended before its time was recorded
			gap.From = slices.MinFunc([]time.Time{old.From, gap.From}, time.Time.Compare)
		case now.Sub(old.To) <= verdict.KeptDays*24*time.Hour:
			kept = append(kept, old)
		}
	}
	c.gaps = append(kept, gap)
	c.gapsUnstored = true
	c.table.SetGaps(c.gaps)
}
