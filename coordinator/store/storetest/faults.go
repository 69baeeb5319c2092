package storetest

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/store"
)

// Op names a store method into which faults can be injected.
type Op string

// The methods that support fault injection.
const (
	Get        Op = "get"
	List       Op = "list"
	Commit     Op = "commit"
	CommitEach Op = "commit each"
	Grant      Op = "grant"
	KeepAlive  Op = "keep alive"
	Revoke     Op = "revoke"
	Writable   Op = "writable"
)

// Call describes an intercepted call.
type Call struct {
	Op Op
	// Key is set if Op is Get.
	Key store.Key
	// Txns is set for Commit and CommitEach.
	Txns []store.Txn
	// Lease is set for KeepAlive and Revoke.
	Lease store.LeaseID
}

// Fault describes how one call misbehaves. The zero Fault has no effect.
type Fault struct {
	// Delay postpones the call. If its context is canceled during the delay, the call never reaches
	// the store.
	Delay time.Duration
	// Refuse, if set, is returned without calling the store.
	Refuse error
	// If Unanswered is true, the call is executed, but the caller gets ErrUnknown.
	Unanswered bool
	// Late applies only if Unanswered is true. The caller gets its error first, and the call is
	// executed after this delay.
	Late time.Duration
}

// Faults wraps a store and injects faults into it. Create it with NewFaults.
type Faults struct {
	inner   store.Store
	done    chan struct{} // closed by Close
	running sync.WaitGroup

	mu      sync.Mutex
	closed  bool
	decide  func(Call) Fault
	paused  chan struct{} // non-nil while watches are paused
	broken  error
	breaker chan struct{} // closed and replaced when watches break
}

var _ store.Store = (*Faults)(nil)

// NewFaults wraps s. No faults are active initially.
func NewFaults(s store.Store) *Faults {
	return &Faults{inner: s, done: make(chan struct{}), decide: func(Call) Fault { return Fault{} }, breaker: make(chan struct{})}
}

// On sets the callback that chooses the fault for each call. A nil callback disables faults. The
// callback runs under a lock and must not call the store.
func (f *Faults) On(decide func(Call) Fault) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if decide == nil {
		decide = func(Call) Fault { return Fault{} }
	}
	f.decide = decide
}

// HoldWatches pauses all watches until ReleaseWatches. A batch that is already being sent may still
// arrive.
func (f *Faults) HoldWatches() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.paused == nil {
		f.paused = make(chan struct{})
	}
}

// ReleaseWatches resumes the watches, which then deliver the missed changes.
func (f *Faults) ReleaseWatches() {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.paused != nil {
		close(f.paused)
		f.paused = nil
	}
}

// BreakWatches makes all running watches fail with err.
func (f *Faults) BreakWatches(err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.broken = err
	close(f.breaker)
	f.breaker = make(chan struct{})
}

// inject calls f.decide to choose a fault for the store call c. It then runs the call with that
// fault.
func inject[T any](ctx context.Context, f *Faults, c Call, do func(context.Context) (T, error)) (T, error) {
	var none T
	f.mu.Lock()
	fault := f.decide(c)
	f.mu.Unlock()
	if err := f.wait(ctx, fault.Delay); err != nil {
		return none, err
	}
	if fault.Refuse != nil {
		return none, fault.Refuse
	}
	if !fault.Unanswered {
		return do(ctx)
	}
	if fault.Late == 0 {
		_, _ = do(ctx) // simulate a lost response
	} else {
		f.later(func() {
			ctx := context.WithoutCancel(ctx)
			if f.wait(ctx, fault.Late) == nil {
				_, _ = do(ctx)
			}
		})
	}
	return none, fmt.Errorf("%s: the answer was lost: %w", c.Op, store.ErrUnknown)
}

// injectErr is like inject, but for calls that return only an error.
func injectErr(ctx context.Context, f *Faults, c Call, do func(context.Context) error) error {
	_, err := inject(ctx, f, c, func(ctx context.Context) (struct{}, error) { return struct{}{}, do(ctx) })
	return err
}

// later runs a function in a goroutine, unless the store is closed. Close waits for the goroutine.
func (f *Faults) later(do func()) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if !f.closed {
		f.running.Go(do)
	}
}

func (f *Faults) wait(ctx context.Context, d time.Duration) error {
	if d == 0 {
		return nil
	}
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	case <-f.done:
		return store.ErrClosed
	}
}

// Get implements store.Store.
func (f *Faults) Get(ctx context.Context, k store.Key) (store.Record, error) {
	return inject(ctx, f, Call{Op: Get, Key: k}, func(ctx context.Context) (store.Record, error) { return f.inner.Get(ctx, k) })
}

// List implements store.Store.
func (f *Faults) List(ctx context.Context, families ...store.Family) ([]store.Record, int64, error) {
	type listed struct {
		recs     []store.Record
		revision int64
	}
	out, err := inject(ctx, f, Call{Op: List}, func(ctx context.Context) (l listed, err error) {
		l.recs, l.revision, err = f.inner.List(ctx, families...)
		return l, err
	})
	return out.recs, out.revision, err
}

// Commit implements store.Store.
func (f *Faults) Commit(ctx context.Context, t store.Txn) (int64, error) {
	return inject(ctx, f, Call{Op: Commit, Txns: []store.Txn{t}}, func(ctx context.Context) (int64, error) { return f.inner.Commit(ctx, t) })
}

// CommitEach implements store.Store.
func (f *Faults) CommitEach(ctx context.Context, ts []store.Txn) (int64, []error, error) {
	type round struct {
		revision int64
		errs     []error
	}
	out, err := inject(ctx, f, Call{Op: CommitEach, Txns: ts}, func(ctx context.Context) (r round, err error) {
		r.revision, r.errs, err = f.inner.CommitEach(ctx, ts)
		return r, err
	})
	return out.revision, out.errs, err
}

// Grant implements store.Store.
func (f *Faults) Grant(ctx context.Context, ttl time.Duration) (store.LeaseID, error) {
	return inject(ctx, f, Call{Op: Grant}, func(ctx context.Context) (store.LeaseID, error) { return f.inner.Grant(ctx, ttl) })
}

// KeepAlive implements store.Store.
func (f *Faults) KeepAlive(ctx context.Context, id store.LeaseID) error {
	return injectErr(ctx, f, Call{Op: KeepAlive, Lease: id}, func(ctx context.Context) error { return f.inner.KeepAlive(ctx, id) })
}

// Revoke implements store.Store.
func (f *Faults) Revoke(ctx context.Context, id store.LeaseID) error {
	return injectErr(ctx, f, Call{Op: Revoke, Lease: id}, func(ctx context.Context) error { return f.inner.Revoke(ctx, id) })
}

// Writable implements store.Store.
func (f *Faults) Writable(ctx context.Context) error {
	return injectErr(ctx, f, Call{Op: Writable}, f.inner.Writable)
}

// Progress implements store.Store.
func (f *Faults) Progress(ctx context.Context) error { return f.inner.Progress(ctx) }

// Close implements store.Store. It discards calls that are still delayed by Fault.Late.
func (f *Faults) Close() error {
	f.mu.Lock()
	if !f.closed {
		f.closed = true
		close(f.done)
	}
	f.mu.Unlock()
	f.running.Wait()
	return f.inner.Close()
}

// Watch implements store.Store.
func (f *Faults) Watch(ctx context.Context, after int64) store.Watch {
	ctx, cancel := context.WithCancel(ctx)
	w := &faultyWatch{faults: f, inner: f.inner.Watch(ctx, after), Feed: store.Feed{Out: make(chan store.Changes)}}
	f.mu.Lock()
	defer f.mu.Unlock()
	w.breaker = f.breaker
	if f.closed {
		cancel()
		w.End(store.ErrClosed)
		return w
	}
	f.running.Go(func() { // exits when ctx is canceled, the store is closed or BreakWatches is called
		defer cancel()
		w.End(w.run(ctx))
	})
	return w
}

type faultyWatch struct {
	faults  *Faults
	inner   store.Watch
	breaker chan struct{}
	store.Feed
}

func (w *faultyWatch) run(ctx context.Context) error {
	for {
		select {
		case <-w.breaker:
			return w.why()
		case <-w.faults.done:
			return store.ErrClosed
		case changes, ok := <-w.inner.C():
			if !ok {
				return w.inner.Err()
			}
			if err, over := w.deliver(ctx, changes); over {
				return err
			}
		}
	}
}

// deliver sends the changes to the watcher. While watches are paused, it waits. The second result
// is true if the watch ended before the changes were sent.
func (w *faultyWatch) deliver(ctx context.Context, changes store.Changes) (err error, over bool) {
	for {
		w.faults.mu.Lock()
		paused := w.faults.paused
		w.faults.mu.Unlock()
		out := w.Out
		if paused != nil {
			out = nil
		}
		select {
		case out <- changes:
			return nil, false
		case <-paused:
		case <-w.breaker:
			return w.why(), true
		case <-ctx.Done():
			return nil, true
		case <-w.faults.done:
			return store.ErrClosed, true
		}
	}
}

func (w *faultyWatch) why() error {
	w.faults.mu.Lock()
	defer w.faults.mu.Unlock()
	return w.faults.broken
}
