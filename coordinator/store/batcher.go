package store

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/musterhq/muster/internal/wake"
)

// Batcher commits concurrent transactions in one request. A transaction waits only while an earlier
// request is running, so an idle Batcher adds no delay. A Batcher is safe for concurrent use.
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

// NewBatcher returns a Batcher that writes to s.
func NewBatcher(s Store) *Batcher { return &Batcher{store: s} }

// Commit is like Store.Commit, for a transaction with one small write. Transactions in the same
// request get the same revision.
func (b *Batcher) Commit(ctx context.Context, t Txn) (revision int64, err error) {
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
		txns := make([]Txn, len(batch))
		for i, t := range batch {
			txns[i] = t.txn
		}
		// One caller's cancellation must not fail the other transactions. The store has its own
		// timeout.
		revision, errs, err := b.store.CommitEach(context.WithoutCancel(batch[0].ctx), txns)
		for i, t := range batch {
			t.revision, t.err = revision, err
			if err == nil {
				t.err = errs[i]
			}
			close(t.done)
		}
	}
}

// take returns the transactions for the next request. A second write of the same key waits for a
// later request.
func (b *Batcher) take() (batch []*batchedTxn) {
	b.mu.Lock()
	defer b.mu.Unlock()
	written := map[Key]bool{}
	b.waiting = slices.DeleteFunc(b.waiting, func(t *batchedTxn) bool {
		key := t.txn.Then[0].Key
		switch {
		case t.ctx.Err() != nil: // Drop the transaction, because its caller no longer waits for it.
		case written[key] || len(batch) == MaxOps:
			return false
		default:
			written[key] = true
			batch = append(batch, t)
		}
		return true
	})
	b.running = len(batch) > 0
	return batch
}
