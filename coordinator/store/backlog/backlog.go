// Package backlog copies state from memory to the store, in the background. It keeps only the keys
// that have changed, and reads each value just before its write. So a slow or failing store gets
// the latest state, and never delays the owner of that state.
package backlog

import (
	"context"
	"iter"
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
	// retryPause is how long Run waits after a failed write.
	retryPause = 250 * time.Millisecond
	// maxBatchBytes is the size above which no further value is added to a batch. The last value
	// can take the batch above this size. The constant is therefore lower than the store's limit by
	// the size of the largest possible value.
	maxBatchBytes = store.MaxRoundBytes - store.MaxValueBytes
	// maxSkipped limits the keys without a write in one batch, and so the time under the owner's
	// lock.
	maxSkipped = 1000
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
	// Urgent reports whether FlushUrgent writes a key. It may be nil.
	Urgent func(K) bool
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
	// resting has a timer for each key that must pause before its next write.
	resting map[K]*time.Timer
	// A changed key is in postponed while it rests, and otherwise in marked. urgent is a subset of
	// marked. So a batch visits only the keys that it writes.
	marked, urgent, postponed map[K]bool
	// unfinished is a batch with a companion whose commit has failed. It is guarded by writing.
	unfinished *batch[K]
}

// batch has the writes of one commit.
type batch[K comparable] struct {
	writes map[K]store.Write
	size   int
	// skipped counts the keys that have needed no write.
	skipped      int
	hasCompanion bool
}

// put adds or replaces the write of a key.
func (b *batch[K]) put(key K, write store.Write) {
	b.size += sizeOf(write) - sizeOf(b.writes[key])
	b.writes[key] = write
}

// full reports whether another key, together with its companion, might exceed a limit.
func (b *batch[K]) full() bool {
	return len(b.writes) >= store.MaxOps-1 || b.size > maxBatchBytes || b.skipped >= maxSkipped
}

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
		owner: owner, woken: make(chan struct{}, 1), writing: make(chan struct{}, 1), resting: map[K]*time.Timer{},
		marked: map[K]bool{}, urgent: map[K]bool{}, postponed: map[K]bool{},
	}
}

// MarkLocked notes that a key's record may be out of date. The caller holds Owner.Mutex.
func (w *Writer[K]) MarkLocked(key K) {
	if w.resting[key] != nil {
		w.postponed[key] = true
		return
	}
	w.marked[key] = true
	if w.owner.Urgent != nil && w.owner.Urgent(key) {
		w.urgent[key] = true
	}
	wake.Notify(w.woken)
}

// EndRestLocked allows the next write of a key without the pause that Owner.Record has asked for.
// The caller holds Owner.Mutex.
func (w *Writer[K]) EndRestLocked(key K) {
	if timer := w.resting[key]; timer != nil {
		timer.Stop()
		delete(w.resting, key)
	}
	if w.postponed[key] {
		delete(w.postponed, key)
		w.MarkLocked(key)
	}
}

func (w *Writer[K]) beginRestLocked(key K, rest time.Duration) {
	var timer *time.Timer
	timer = time.AfterFunc(rest, func() {
		w.owner.Mutex.Lock()
		defer w.owner.Mutex.Unlock()
		// Another pause may have begun during the wait for the lock.
		if w.resting[key] == timer {
			w.EndRestLocked(key)
		}
	})
	w.resting[key] = timer
}

// endRests reads the keys with Owner.Mutex held, and ends their pauses.
func (w *Writer[K]) endRests(keys iter.Seq[K]) {
	w.owner.Mutex.Lock()
	defer w.owner.Mutex.Unlock()
	for key := range keys {
		w.EndRestLocked(key)
	}
}

// Run keeps the store up to date until ctx ends, and then makes a last attempt.
func (w *Writer[K]) Run(ctx context.Context) {
	failed := false
	for ctx.Err() == nil {
		full, err := w.writeBatch(ctx, w.marked)
		if err != nil && !failed && ctx.Err() == nil {
			w.owner.Log.Warn("cannot store records: keeping them in memory", "err", err)
		}
		failed = err != nil
		wake.Sleep(ctx, batchPause)
		switch {
		case failed:
			wake.Sleep(ctx, retryPause)
		case !full:
			wake.Wait(ctx, w.woken)
		}
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Second)
	defer cancel()
	w.Flush(ctx)
	// The timers would keep the owner in memory.
	w.endRests(maps.Keys(w.resting))
}

// Flush writes all keys that are marked as changed, without waiting for the pause between two
// writes of a key. It stops at the first error or when ctx ends. Run then retries the remaining
// keys.
func (w *Writer[K]) Flush(ctx context.Context) {
	w.endRests(maps.Keys(w.postponed))
	_ = w.flush(ctx, w.marked)
}

// FlushUrgent is like Flush, but writes only the keys that Owner.Urgent selects, and leaves the
// keys that must pause to Run. If FlushUrgent returns nil, the store has all changes that were
// marked for the other selected keys before the call.
func (w *Writer[K]) FlushUrgent(ctx context.Context) error { return w.flush(ctx, w.urgent) }

func (w *Writer[K]) flush(ctx context.Context, keys map[K]bool) error {
	for {
		if full, err := w.writeBatch(ctx, keys); err != nil || !full {
			return err
		}
	}
}

// writeBatch makes at most one commit. keys is w.marked or w.urgent. The result full is
// true if the batch has reached its size limit, so that more keys may be waiting.
func (w *Writer[K]) writeBatch(ctx context.Context, keys map[K]bool) (full bool, err error) {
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
	b := w.takeBatch(keys)
	if len(b.writes) == 0 {
		return b.full(), nil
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
func (w *Writer[K]) takeBatch(keys map[K]bool) *batch[K] {
	w.owner.Mutex.Lock()
	defer w.owner.Mutex.Unlock()
	b := &batch[K]{writes: map[K]store.Write{}}
	for key := range keys {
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
	delete(w.urgent, key)
	write, rest := w.owner.Record(key)
	if write == nil {
		b.skipped++
		return
	}
	b.put(key, *write)
	if rest > 0 {
		w.beginRestLocked(key, rest)
	}
}
