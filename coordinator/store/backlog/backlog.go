// Package backlog copies state from memory to the store, in the background. It keeps only the keys
// that have changed, and reads each value just before its write. So a slow or failing store gets
// the latest state, and never delays the owner of that state.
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
	// batchPause is the pause after each batch. It leaves the store free for the writes of a
	// failover.
	batchPause = 50 * time.Millisecond
	// retryPause is how long Run waits after a failed write. It is also how often Run checks the
	// keys that must pause between two writes (see Owner.Record).
	retryPause = 250 * time.Millisecond
	// maxBatchBytes is the size above which no further value is added to a batch. The last value
	// can take the batch above this size. The constant is therefore lower than the store's limit by
	// the size of the largest possible value.
	maxBatchBytes = store.MaxRoundBytes - store.MaxValueBytes
)

// Owner is the component whose state a Writer stores.
type Owner[K comparable] struct {
	// Mutex guards the owner's state, and also the Writer's set of changed keys. So a batch never
	// contains a half-finished change.
	Mutex *sync.Mutex
	// Record returns the write for a key, or nil if no write is needed. The result rest is a
	// minimum pause: after this write, only Flush writes the key again within that duration. Record
	// is called with Mutex held.
	Record func(K) (write *store.Write, rest time.Duration)
	// Companion may be nil. It is called with Mutex held, whenever a key joins a batch. It may
	// change the record of a second key and return that key. The store then gets both records or
	// neither, even if a commit fails.
	Companion func(K) (companion K, ok bool)
	// Commit stores a batch. Its calls never overlap.
	Commit func(context.Context, store.Txn) (revision int64, err error)
	Log    *slog.Logger
}

// Writer stores the records of the keys that were marked as changed with MarkLocked.
type Writer[K comparable] struct {
	owner Owner[K]
	woken chan struct{}
	// writing is a semaphore that keeps the batches in order.
	writing chan struct{}
	marked  map[K]bool
	// resting has the earliest time for the next write of each key that must pause.
	resting map[K]time.Time
	// unfinished is a batch with a companion whose commit has failed. It is guarded by writing.
	unfinished *batch[K]
}

// batch has the writes of one commit.
type batch[K comparable] struct {
	writes       map[K]store.Write
	size         int
	hasCompanion bool
}

// put adds or replaces the write of a key.
func (b *batch[K]) put(key K, write store.Write) {
	b.size += sizeOf(write) - sizeOf(b.writes[key])
	b.writes[key] = write
}

// full reports whether another key, together with its companion, might exceed a limit of the store.
func (b *batch[K]) full() bool { return len(b.writes) >= store.MaxOps-1 || b.size > maxBatchBytes }

func sizeOf(write store.Write) int {
	switch value := write.Value.(type) {
	case *spec.Blob:
		return len(value.Data)
	case *check.TargetRecord:
		return wire.TargetRecordSize(value)
	}
	return 0
}

// New returns a Writer without marked keys.
func New[K comparable](owner Owner[K]) *Writer[K] {
	if owner.Companion == nil {
		owner.Companion = func(key K) (K, bool) { return key, false }
	}
	return &Writer[K]{
		owner: owner, woken: make(chan struct{}, 1), writing: make(chan struct{}, 1), marked: map[K]bool{}, resting: map[K]time.Time{},
	}
}

// MarkLocked notes that a key's record may be out of date. The caller holds Owner.Mutex.
func (w *Writer[K]) MarkLocked(key K) {
	w.marked[key] = true
	wake.Notify(w.woken)
}

// EndRestLocked allows the next write of a key without the pause that Owner.Record has asked for.
// The caller holds Owner.Mutex.
func (w *Writer[K]) EndRestLocked(key K) { delete(w.resting, key) }

// awakeLocked reports whether a key's pause between two writes is over.
func (w *Writer[K]) awakeLocked(key K) bool { return !time.Now().Before(w.resting[key]) }

// pruneRests forgets the pauses that are over, and reports whether a key still waits for its write.
func (w *Writer[K]) pruneRests() (waiting bool) {
	w.owner.Mutex.Lock()
	defer w.owner.Mutex.Unlock()
	maps.DeleteFunc(w.resting, func(key K, _ time.Time) bool { return w.awakeLocked(key) })
	return len(w.marked) > 0
}

// Run keeps the store up to date until ctx ends, and then makes a last attempt.
func (w *Writer[K]) Run(ctx context.Context) {
	failed := false
	for ctx.Err() == nil {
		full, err := w.writeBatch(ctx, w.awakeLocked)
		if err != nil && !failed && ctx.Err() == nil {
			w.owner.Log.Warn("cannot store records: keeping them in memory", "err", err)
		}
		failed = err != nil
		wake.Sleep(ctx, batchPause)
		waiting := w.pruneRests()
		switch {
		case failed:
			wake.Sleep(ctx, retryPause)
		case !waiting:
			wake.Wait(ctx, w.woken)
		case !full:
			wake.WaitAtMost(ctx, w.woken, retryPause)
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	w.Flush(ctx)
}

// Flush writes all keys that are marked as changed, without waiting for the pause between two
// writes of a key. It stops at the first error or when ctx ends. Run then retries the remaining
// keys.
func (w *Writer[K]) Flush(ctx context.Context) { _ = w.flush(ctx, func(K) bool { return true }) }

// FlushSome is like Flush, but writes only the keys that the callback selects, and leaves the keys
// that must pause to Run. If FlushSome returns nil, the store has all changes that were marked for
// the other selected keys before the call.
func (w *Writer[K]) FlushSome(ctx context.Context, selected func(K) bool) error {
	return w.flush(ctx, func(key K) bool { return selected(key) && w.awakeLocked(key) })
}

func (w *Writer[K]) flush(ctx context.Context, selected func(K) bool) error {
	for {
		if full, err := w.writeBatch(ctx, selected); err != nil || !full {
			return err
		}
	}
}

// writeBatch makes at most one commit. It calls selected with Owner.Mutex held. The result full is
// true if the batch has reached its size limit, so that more keys may be waiting.
func (w *Writer[K]) writeBatch(ctx context.Context, selected func(K) bool) (full bool, err error) {
	select {
	case w.writing <- struct{}{}:
	case <-ctx.Done():
		// Don't wait forever for the semaphore, because the commit that holds it may hang.
		return false, ctx.Err()
	}
	defer func() { <-w.writing }()
	// A later batch may have the same companion without the keys that belong to it. So a failed
	// batch with a companion is repeated unchanged, before any other.
	if w.unfinished != nil {
		if err := w.commit(ctx, w.unfinished); err != nil {
			return false, err
		}
		w.unfinished = nil
		return true, nil
	}
	b := w.takeBatch(selected)
	if len(b.writes) == 0 {
		return false, nil
	}
	if err = w.commit(ctx, b); err == nil {
		return b.full(), nil
	}
	if b.hasCompanion {
		w.unfinished = b
	}
	w.owner.Mutex.Lock()
	defer w.owner.Mutex.Unlock()
	for key := range b.writes {
		w.MarkLocked(key)
		w.EndRestLocked(key)
	}
	return b.full(), err
}

func (w *Writer[K]) commit(ctx context.Context, b *batch[K]) error {
	_, err := w.owner.Commit(ctx, store.Txn{Then: slices.Collect(maps.Values(b.writes))})
	return err
}

// takeBatch returns the writes for the next commit, and removes their keys from w.marked. If one of
// these keys changes during the commit, it is marked again and gets another write.
func (w *Writer[K]) takeBatch(selected func(K) bool) *batch[K] {
	w.owner.Mutex.Lock()
	defer w.owner.Mutex.Unlock()
	b := &batch[K]{writes: map[K]store.Write{}}
	for key := range w.marked {
		if !selected(key) {
			continue
		}
		w.takeLocked(b, key)
		if companion, ok := w.owner.Companion(key); ok {
			w.takeLocked(b, companion)
			b.hasCompanion = true
		}
		if b.full() {
			break
		}
	}
	return b
}

// takeLocked adds the current record of a key to a batch.
func (w *Writer[K]) takeLocked(b *batch[K], key K) {
	delete(w.marked, key)
	write, rest := w.owner.Record(key)
	if write == nil {
		return
	}
	b.put(key, *write)
	if rest > 0 {
		w.resting[key] = time.Now().Add(rest)
	}
}
