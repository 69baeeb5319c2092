package store_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/internal/model/spec"
)

// slowStore takes a second for each CommitEach, and records the number of its transactions.
type slowStore struct {
	store.Store
	sizes []int
}

func (s *slowStore) CommitEach(ctx context.Context, ts []store.Txn) (int64, []error, error) {
	s.sizes = append(s.sizes, len(ts))
	time.Sleep(time.Second)
	return s.Store.CommitEach(ctx, ts)
}

func create(name string) store.Txn {
	return store.Swap(store.Key{Family: store.Config, Name: name}, 0, &spec.Blob{})
}

func TestBatcherCombinesWaitingTransactionsAndGivesEachItsResult(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowStore{Store: memory.New()}
		b := store.NewBatcher(s)
		names := []string{"first", "twice", "twice"}
		for i := range store.MaxOps {
			names = append(names, fmt.Sprint(i))
		}
		var writers sync.WaitGroup
		for i, name := range names {
			writers.Go(func() {
				revision, err := b.Commit(t.Context(), create(name))
				stored, _ := s.Get(t.Context(), create(name).Then[0].Key)
				if conflict := i == 2; conflict != errors.Is(err, store.ErrConflict) || !conflict && (err != nil || revision != stored.Revision) {
					t.Errorf("write %d: revision %d, stored at %d, %v", i, revision, stored.Revision, err)
				}
			})
			synctest.Wait()
		}
		writers.Wait()
		if !slices.Equal(s.sizes, []int{1, store.MaxOps, 2}) {
			t.Errorf("requests of %v transactions", s.sizes)
		}
	})
}

func TestCanceledWriterReturnsAtOnceAndDoesNotFailTheOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &slowStore{Store: memory.New()}
		b, start := store.NewBatcher(s), time.Now()
		var writers sync.WaitGroup
		for i, patience := range []time.Duration{time.Hour, 500 * time.Millisecond, 1500 * time.Millisecond, time.Hour} {
			writers.Go(func() {
				ctx, cancel := context.WithTimeout(t.Context(), patience)
				defer cancel()
				_, err := b.Commit(ctx, create(fmt.Sprint(i)))
				if patience == time.Hour && err != nil || patience < time.Hour && (!errors.Is(err, store.ErrUnknown) || time.Since(start) != patience) {
					t.Errorf("write %d: %v after %v", i, err, time.Since(start))
				}
			})
			synctest.Wait()
		}
		writers.Wait()
		if !slices.Equal(s.sizes, []int{1, 2}) {
			t.Errorf("requests of %v transactions, want none for the writer that left before its turn", s.sizes)
		}
	})
}

func TestBatcherNeverRepeatsARequestWithAnUnknownOutcome(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := storetest.NewFaults(memory.New())
		s.On(func(c storetest.Call) storetest.Fault { return storetest.Fault{Unanswered: len(c.Txns) > 1} })
		for _, result := range storetest.CommitTogether(t, s, []store.Txn{create("a"), create("b")}) {
			if !errors.Is(result.Err, store.ErrUnknown) {
				t.Error(result.Err)
			}
		}
	})
}

func TestWritersDoNotPileUpBehindASlowStore(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		storetest.CommitTogether(t, &slowStore{Store: memory.New()}, slices.Repeat([]store.Txn{create("a")}, 100))
		if took := time.Since(start); took > 20*time.Second {
			t.Errorf("the last writer has waited for %v", took)
		}
		time.Sleep(time.Second) // the last request ends
	})
}
