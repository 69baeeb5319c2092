package backlog

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"maps"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pgregory.net/rapid"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

// fixture has a version of each key in memory, and in a fake store. It needs a synctest bubble.
type fixture struct {
	*Writer[string]
	stop func()

	mu              sync.Mutex
	current, stored map[string]byte
	rest, delay     time.Duration
	err             error
	commits         int
}

func start(t rapid.TB) *fixture {
	f := &fixture{current: map[string]byte{}, stored: map[string]byte{}}
	f.Writer = New(Owner[string]{
		Mutex: &f.mu,
		Log:   slog.New(slog.DiscardHandler),
		Record: func(key string) (*store.Write, time.Duration) {
			return &store.Write{Key: store.Key{Family: store.Config, Name: key}, Value: &spec.Blob{Data: []byte{f.current[key]}}}, f.rest
		},
		Commit: func(ctx context.Context, txn store.Txn) (int64, error) {
			if err := store.CheckTxns([]store.Txn{txn}); err != nil {
				t.Error(err)
			}
			return 0, f.commit(ctx, txn)
		},
	})
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() { f.Run(ctx) })
	f.stop = func() {
		cancel()
		running.Wait()
	}
	return f
}

func (f *fixture) commit(ctx context.Context, txn store.Txn) error {
	f.mu.Lock()
	f.commits++
	delay, err := f.delay, f.err
	f.mu.Unlock()
	wake.Sleep(ctx, delay)
	if err := cmp.Or(err, ctx.Err()); err != nil {
		return err
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, write := range txn.Then {
		f.stored[write.Key.Name] = write.Value.(*spec.Blob).Data[0]
	}
	return nil
}

// change sets how the store behaves, and gives some keys a new version.
func (f *fixture) change(keys int, rest, delay time.Duration, err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.rest = rest
	f.delay = delay
	f.err = err
	for i := range keys {
		f.current[fmt.Sprint(i)]++
		f.MarkLocked(fmt.Sprint(i))
	}
}

func TestStoreHasTheLatestStateAfterAWaitAFlushOrAStop(t *testing.T) {
	anyDuration := rapid.SampledFrom([]time.Duration{0, 100 * time.Millisecond, 2 * time.Second})
	for name, finish := range map[string]func(*fixture){
		"wait":  func(*fixture) { time.Sleep(5 * time.Second) },
		"flush": func(f *fixture) { f.Flush(context.Background()) },
		"stop":  func(f *fixture) { f.stop() },
	} {
		rapid.Check(t, func(t *rapid.T) {
			rapid.SyncTest(t, func(t *rapid.T) {
				f := start(t)
				defer f.stop()
				for range 5 {
					keys := rapid.SampledFrom([]int{1, 2*store.MaxOps + 1}).Draw(t, "keys")
					err := rapid.SampledFrom([]error{nil, store.ErrFull}).Draw(t, "error")
					f.change(keys, anyDuration.Draw(t, "rest"), anyDuration.Draw(t, "delay"), err)
					time.Sleep(anyDuration.Draw(t, "wait"))
				}
				f.change(0, 0, 0, nil)
				finish(f)
				f.mu.Lock()
				defer f.mu.Unlock()
				if !maps.Equal(f.stored, f.current) {
					t.Fatalf("after a %s: stored %v, want %v", name, f.stored, f.current)
				}
			})
		})
	}
}

func TestBusyKeyIsWrittenOncePerPause(t *testing.T) {
	for _, c := range []struct {
		rest  time.Duration
		err   error
		pause time.Duration
	}{{0, nil, batchPause}, {0, store.ErrFull, batchPause + retryPause}, {time.Second, nil, time.Second}} {
		synctest.Test(t, func(t *testing.T) {
			f := start(t)
			for range 1000 {
				f.change(1, c.rest, 0, c.err)
				time.Sleep(c.pause / 100)
			}
			f.stop()
			if f.commits < 10 || f.commits > 13 {
				t.Errorf("%+v: %d commits in ten pauses", c, f.commits)
			}
		})
	}
}

func TestRecordsWithAFullHistoryFitIntoCommits(t *testing.T) {
	record := &check.TargetRecord{Outages: slices.Repeat([]check.Outage{{Message: strings.Repeat("x", 400)}}, 50)}
	written := 0
	w := New(Owner[int]{
		Mutex: &sync.Mutex{},
		Record: func(key int) (*store.Write, time.Duration) {
			return &store.Write{Key: store.Key{Family: store.CheckStates, Name: fmt.Sprint(key)}, Value: record}, 0
		},
		Commit: func(_ context.Context, txn store.Txn) (int64, error) {
			written += len(txn.Then)
			if size := len(txn.Then) * wire.TargetRecordSize(record); size > store.MaxRoundBytes {
				t.Errorf("a commit has %d bytes", size)
			}
			return 0, nil
		},
	})
	for key := range store.MaxOps {
		w.MarkLocked(key)
	}
	w.Flush(t.Context())
	if written != store.MaxOps {
		t.Errorf("%d records were written", written)
	}
}

func TestFlushesVisitEachOfTheirKeysOnce(t *testing.T) {
	const keys = 3 * maxSkipped
	visited := 0
	w := New(Owner[int]{
		Mutex:  &sync.Mutex{},
		Urgent: func(key int) bool { return key == 0 },
		Record: func(int) (*store.Write, time.Duration) {
			visited++
			return nil, 0
		},
	})
	for key := range keys {
		w.MarkLocked(key)
	}
	if err := w.FlushUrgent(t.Context()); err != nil || visited != 1 {
		t.Errorf("FlushUrgent has visited %d keys: %v", visited, err)
	}
	w.Flush(t.Context())
	if visited != keys {
		t.Errorf("%d of %d keys were visited", visited, keys)
	}
}
