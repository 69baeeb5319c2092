package store

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/internal/wake"
)

// batchTimeout limits a call of Batcher.Commit, so that callers do not pile up behind a store that
// hangs. It allows for two timeouts of etcd: the running request and the caller's own.
const batchTimeout = 20 * time.Second

// Batcher commits concurrent transactions in one request. Their results are those of some serial
// order, and one that fails does not fail the others. A Batcher is safe for concurrent use.
//
// It sends one request at a time, and an idle Batcher adds no delay. Writes that must not wait for
// each other, such as leases and users' objects, need separate Batchers.
type Batcher struct {
	store Store

	mu      sync.Mutex
	waiting []*batchedTxn
	running bool
}

type batchedTxn struct {
	ctx      context.Context
	txn      Txn
	done     chan struct{}
	revision int64
	err      error
}

// abandoned reports whether the caller has stopped waiting for the result.
func (t *batchedTxn) abandoned() bool { return t.ctx.Err() != nil }

// uses reports whether a condition or a write has one of the keys.
func (t *batchedTxn) uses(keys map[Key]bool) bool {
	reads := slices.ContainsFunc(t.txn.If, func(c Cond) bool { return keys[c.Key] })
	writes := slices.ContainsFunc(t.txn.Then, func(w Write) bool { return keys[w.Key] })
	return reads || writes
}

// NewBatcher returns a Batcher that writes to s.
func NewBatcher(s Store) *Batcher { return &Batcher{store: s} }

// Commit is like Store.Commit. It returns ErrUnknown when ctx ends, or after 20 s.
//
// Transactions in the same request get the same revision. So do not use it for a binding, whose
// revision is its epoch.
func (b *Batcher) Commit(ctx context.Context, t Txn) (revision int64, err error) {
	ctx, cancel := context.WithTimeout(ctx, batchTimeout)
	defer cancel()
	own := &batchedTxn{ctx: ctx, txn: t, done: make(chan struct{})}
	b.mu.Lock()
	b.waiting = append(b.waiting, own)
	if !b.running {
		b.running = true
		// The goroutine ends when no transaction is waiting.
		go b.run()
	}
	b.mu.Unlock()
	if !wake.Wait(ctx, own.done) {
		return 0, fmt.Errorf("%w: %w", ErrUnknown, ctx.Err())
	}
	return own.revision, own.err
}

func (b *Batcher) run() {
	for {
		batch := b.take()
		if len(batch) == 0 {
			return
		}
		b.commit(batch)
	}
}

// take returns the transactions for the next request. The store evaluates all conditions before any
// write. So a transaction waits for a later request if it uses a key that the batch already writes.
func (b *Batcher) take() (batch []*batchedTxn) {
	b.mu.Lock()
	defer b.mu.Unlock()
	written := map[Key]bool{}
	b.waiting = slices.DeleteFunc(b.waiting, (*batchedTxn).abandoned)
	b.waiting = slices.DeleteFunc(b.waiting, func(t *batchedTxn) bool {
		if len(batch) == MaxOps || t.uses(written) {
			return false
		}
		for _, w := range t.txn.Then {
			written[w.Key] = true
		}
		batch = append(batch, t)
		return true
	})
	b.running = len(batch) > 0
	return batch
}

// commit sends a batch to the store, and gives each transaction its result.
func (b *Batcher) commit(batch []*batchedTxn) {
	batch = slices.DeleteFunc(batch, (*batchedTxn).abandoned)
	if len(batch) == 0 {
		return
	}
	txns := make([]Txn, len(batch))
	for i, t := range batch {
		txns[i] = t.txn
	}
	// One caller's cancellation must not fail the other transactions. The store has its own
	// timeout.
	revision, errs, err := b.store.CommitEach(context.WithoutCancel(batch[0].ctx), txns)
	// The store refuses a whole request if that is too large, or if one transaction is invalid or
	// gets no room. Only the store knows the encoded sizes and its limits, so try each half.
	refused := err != nil && !errors.Is(err, ErrUnknown)
	if refused && len(batch) > 1 {
		half := len(batch) / 2
		b.commit(batch[:half])
		b.commit(batch[half:])
		return
	}
	for i, t := range batch {
		t.revision, t.err = revision, err
		if err == nil {
			t.err = errs[i]
		}
		close(t.done)
	}
}
