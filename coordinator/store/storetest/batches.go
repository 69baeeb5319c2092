package storetest

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
)

// Result is the result of one transaction.
type Result struct {
	Revision int64
	Err      error
}

// delayed postpones its first CommitEach, so that transactions can queue behind it.
type delayed struct {
	store.Store
	first sync.Once
	busy  chan struct{}
}

func (s *delayed) CommitEach(ctx context.Context, ts []store.Txn) (int64, []error, error) {
	s.first.Do(func() {
		close(s.busy)
		time.Sleep(5 * time.Millisecond)
	})
	return s.Store.CommitEach(ctx, ts)
}

// CommitTogether passes the transactions concurrently to a store.Batcher that is busy.
func CommitTogether(t *testing.T, s store.Store, txns []store.Txn) []Result {
	slow := &delayed{Store: s, busy: make(chan struct{})}
	batcher := store.NewBatcher(slow)
	var writers sync.WaitGroup
	writers.Go(func() { _, _ = batcher.Commit(t.Context(), store.Txn{}) })
	<-slow.busy
	results := make([]Result, len(txns))
	for i, txn := range txns {
		writers.Go(func() { results[i].Revision, results[i].Err = batcher.Commit(t.Context(), txn) })
	}
	writers.Wait()
	return results
}

// revisions has the revision of each stored key.
type revisions map[store.Key]int64

// attempt is a transaction with its result.
type attempt struct {
	store.Txn
	Result
}

// serializable reports whether some order of the attempts explains their results, and leads from
// one state to the other.
func serializable(before, after revisions, attempts []attempt) bool {
	if len(attempts) == 0 {
		return maps.Equal(before, after)
	}
	for i, first := range attempts {
		next, explained := before.apply(first)
		if explained && serializable(next, after, slices.Concat(attempts[:i], attempts[i+1:])) {
			return true
		}
	}
	return false
}

// apply returns the state after an attempt, and reports whether its result is right for r.
func (r revisions) apply(a attempt) (next revisions, explained bool) {
	if store.CheckTxns([]store.Txn{a.Txn}) != nil {
		return r, a.Err != nil
	}
	if slices.ContainsFunc(a.If, func(c store.Cond) bool { return r[c.Key] != c.Revision }) {
		return r, errors.Is(a.Err, store.ErrConflict)
	}
	next = maps.Clone(r)
	for _, w := range a.Then {
		if w.Value == nil {
			delete(next, w.Key)
		} else {
			next[w.Key] = a.Revision
		}
	}
	return next, a.Err == nil
}

// randomTxn uses so few keys that transactions often depend on each other. Some are invalid,
// because they write a key twice.
func randomTxn(random *rand.Rand, current revisions) (txn store.Txn) {
	randomKey := func() store.Key { return key(fmt.Sprint(random.IntN(5))) }
	for range random.IntN(4) {
		k := randomKey()
		txn.If = append(txn.If, store.Cond{Key: k, Revision: current[k]})
	}
	for range 1 + random.IntN(2) {
		w := store.Write{Key: randomKey()}
		if random.IntN(4) > 0 {
			w.Value = on("n1")
		}
		txn.Then = append(txn.Then, w)
	}
	return txn
}

func serialBatches(t *testing.T, h Harness) {
	random := rand.New(rand.NewPCG(1, 1))
	before := revisions{}
	for range 50 {
		txns := make([]store.Txn, 6)
		for i := range txns {
			txns[i] = randomTxn(random, before)
		}
		var attempts []attempt
		for i, result := range CommitTogether(t, h.Store, txns) {
			attempts = append(attempts, attempt{txns[i], result})
		}
		records, _, err := h.Store.List(t.Context(), store.Bindings)
		if err != nil {
			t.Fatal(err)
		}
		after := revisions{}
		for _, r := range records {
			after[r.Key] = r.Revision
		}
		if !serializable(before, after, attempts) {
			t.Fatalf("no order of %+v leads from %v to %v", attempts, before, after)
		}
		before = after
	}
}

func largeBatches(t *testing.T, h Harness) {
	var txns []store.Txn
	for i, size := range []int{store.MaxValueBytes + 1, store.MaxValueBytes, store.MaxValueBytes / 2} {
		txns = append(txns, store.Swap(store.Key{Family: store.Config, Name: fmt.Sprint(i)}, 0, &spec.Blob{Data: make([]byte, size)}))
	}
	var wide store.Txn
	for i := range store.MaxOps {
		wide.Then = append(wide.Then, put(fmt.Sprint("wide", i), "n1"))
		txns = append(txns, store.Swap(key(fmt.Sprint(i)), 0, on("n1")))
	}
	results := CommitTogether(t, h.Store, slices.Insert(txns, len(txns)/2, wide))
	if !errors.Is(results[0].Err, store.ErrTooLarge) {
		t.Errorf("a value over the limit: %v", results[0].Err)
	}
	for _, result := range results[1:] {
		if result.Err != nil {
			t.Fatal(result.Err)
		}
	}
}
