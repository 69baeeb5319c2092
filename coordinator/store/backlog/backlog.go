// Package backlog copies state from memory to the store, in the background. It keeps only the keys that have changed, and reads each
// value just before its write. So a slow or failing store gets the latest state, and never delays the owner of that state.
package backlog

import (
	"context"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// batchPause is the pause after each batch. It leaves the store free for the writes of a failover.
	batchPause = 50 * time.Millisecond
	// retryPause is the time until failed and resting keys are tried again.
	retryPause = 250 * time.Millisecond
	// maxBatchBytes is the size at which a batch takes no further keys. The last value may exceed it, so it leaves room for the largest
	// value.
	maxBatchBytes = store.MaxRoundBytes - store.MaxValueBytes
)

// Owner is the component whose state a Writer stores.
type Owner[K comparable] struct {
	// Mutex guards the state, and the Writer's keys. So a batch never sees half of a change.
	Mutex *sync.Mutex
	// Record returns the write for a key, or nil if none is needed. The key then rests: Run does not write it again for the returned
	// duration. Record is called with Mutex held.
	Record func(K) (write *store.Write, rest time.Duration)
	// Commit stores a batch. Its calls never overlap.
	Commit func(context.Context, store.Txn) (revision int64, err error)
	Log    *slog.Logger
}

// Writer stores the records of marked keys.
type Writer[K comparable] struct {
	owner Owner[K]
	woken chan struct{}
	// writing is a semaphore that keeps the batches in order.
	writing chan struct{}
	marked  map[K]bool
}

// New returns a Writer without marked keys.
func New[K comparable](owner Owner[K]) *Writer[K] {
	return &Writer[K]{owner: owner, woken: make(chan struct{}, 1), writing: make(chan struct{}, 1), marked: map[K]bool{}}
}

// MarkLocked notes that a key's record may be out of date. The caller holds Owner.Mutex.
func (w *Writer[K]) MarkLocked(key K) {
	w.marked[key] = true
	wake.Notify(w.woken)
}

// Run keeps the store up to date until ctx ends, and then makes a last attempt.
func (w *Writer[K]) Run(ctx context.Context) {
	resting := map[K]time.Time{}
	failed := false
	for ctx.Err() == nil {
		maps.DeleteFunc(resting, func(_ K, until time.Time) bool { return time.Until(until) <= 0 })
		full, err := w.writeBatch(ctx, resting, nil)
		if err != nil && !failed && ctx.Err() == nil {
			w.owner.Log.Warn("cannot store records: keeping them in memory", "err", err)
		}
		failed = err != nil
		wake.Sleep(ctx, batchPause)
		switch {
		case failed:
			wake.Sleep(ctx, retryPause)
		case len(resting) == 0:
			wake.Wait(ctx, w.woken)
		case !full:
			wake.WaitAtMost(ctx, w.woken, retryPause)
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	w.Flush(ctx)
}

// Flush writes all marked keys now, including those that rest. It gives up at an error or when ctx ends, and Run retries.
func (w *Writer[K]) Flush(ctx context.Context) { _ = w.FlushSome(ctx, nil) }

// FlushSome is like Flush, but writes only the selected keys. A nil function selects all. If it returns nil, all changes that were marked
// for these keys before the call are stored.
func (w *Writer[K]) FlushSome(ctx context.Context, selected func(K) bool) error {
	for {
		if full, err := w.writeBatch(ctx, map[K]time.Time{}, selected); err != nil || !full {
			return err
		}
	}
}

// writeBatch makes at most one commit. full means that more keys may be waiting. resting has the end of each key's rest.
func (w *Writer[K]) writeBatch(ctx context.Context, resting map[K]time.Time, selected func(K) bool) (full bool, err error) {
	select {
	case w.writing <- struct{}{}:
	case <-ctx.Done():
		// Don't wait forever for the semaphore, because the commit that holds it may hang.
		return false, ctx.Err()
	}
	defer func() { <-w.writing }()
	batch, full := w.takeBatch(resting, selected)
	if len(batch) == 0 {
		return false, nil
	}
	if _, err = w.owner.Commit(ctx, store.Txn{Then: slices.Collect(maps.Values(batch))}); err != nil {
		w.owner.Mutex.Lock()
		defer w.owner.Mutex.Unlock()
		for key := range batch {
			w.MarkLocked(key)
		}
	}
	return full, err
}

// takeBatch removes the marks before the commit, so that a change during the commit causes another write.
func (w *Writer[K]) takeBatch(resting map[K]time.Time, selected func(K) bool) (batch map[K]store.Write, full bool) {
	w.owner.Mutex.Lock()
	defer w.owner.Mutex.Unlock()
	batch = map[K]store.Write{}
	size := 0
	for key := range w.marked {
		_, rests := resting[key]
		wanted := selected == nil || selected(key)
		if rests || !wanted {
			continue
		}
		delete(w.marked, key)
		write, rest := w.owner.Record(key)
		if write == nil {
			continue
		}
		batch[key] = *write
		resting[key] = time.Now().Add(rest)
		switch value := write.Value.(type) {
		case *spec.Blob:
			size += len(value.Data)
		case *check.TargetRecord:
			size += wire.TargetRecordSize(value)
		}
		if len(batch) == store.MaxOps || size > maxBatchBytes {
			return batch, true
		}
	}
	return batch, false
}
