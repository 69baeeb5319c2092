// Package activelock is a lock that allows only one active coordinator on an external etcd. If two coordinators acknowledged the
// nodes' lease renewals, a single-instance pod could run twice. An embedded etcd needs no such lock, because only one process can
// open it.
//
// [Wait] acquires the lock and returns it as a [Claim]. [Claim.Run] keeps renewing the lock. [Claim.Store] rejects writes once
// another coordinator has taken over.
//
// The lock consists of two keys that are written in one transaction. The first names the active coordinator and is permanent. The
// second is attached to an etcd lease and disappears when that coordinator dies. The coordinator regularly proves that it still
// has the lock. A proof is a transaction that changes nothing, and succeeds only if both keys are unchanged.
//
// Two rules ensure that two coordinators are never active together:
//
//   - A coordinator is active for at most proofTTL (12 s) after it sent its last successful proof.
//   - Another coordinator must prove that the second key is gone, and then wait for [TTL] before it takes over.
//
// The second rule does not apply if the previous coordinator has certainly stopped. This is the case if it released the lock, or
// if it used the same data directory as the new one.
//
// A proof must be a transaction, because a transaction needs a quorum. Other requests are not safe. A former etcd leader may
// still renew etcd leases without a quorum. In some etcd versions, it may even answer linearizable reads.
package activelock

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// TTL is the duration of the etcd lease. After the lease has expired, the next coordinator waits one more TTL before it takes over.
	TTL = 15 * time.Second
	// proofTTL is how long a coordinator may stay active after it sends a successful request to acquire or renew its Claim. It is
	// shorter than the etcd lease (TTL) to allow for clock drift.
	proofTTL = 12 * time.Second
	// interval is the time between attempts to acquire or renew a Claim.
	interval = 2 * time.Second
)

// ErrLost means that this coordinator has lost the right to be the active one, and must stop serving.
var ErrLost = errors.New("this coordinator is no longer the active one")

var (
	recordKey = store.Key{Family: store.Config, Name: "serving"}
	aliveKey  = store.Key{Family: store.Config, Name: "serving-alive"}
	// absentKey is never stored, so deleting it changes nothing. The deletion still counts as a write, so its transaction needs
	// an etcd quorum.
	absentKey = store.Key{Family: store.Config, Name: "serving-none"}
)

// record describes the coordinator that is active, or that was active last. It is stored as JSON.
type record struct {
	// Owner identifies the coordinator. It changes each time the coordinator starts.
	Owner string
	// Home identifies the coordinator's data directory. A new coordinator with the same Home may take over immediately. Only one
	// process can lock the directory, so the earlier coordinator must have exited.
	Home string
	// Name is the coordinator's name, for logs.
	Name string
	// Released is set by a graceful shutdown.
	Released bool
}

// Config identifies the coordinator that wants to become active.
type Config struct {
	// Owner is unique for each start of a coordinator.
	Owner string
	// Home identifies the data directory. A coordinator takes over immediately from an earlier one with the same Home. A copy of
	// the directory must therefore have a different Home.
	Home string
	// Name is the coordinator's name, for logs.
	Name string
	// Now reads a monotonic clock that keeps counting while the machine is suspended.
	Now func() time.Duration
}

// Claim is the exclusive right to be the active coordinator.
type Claim struct {
	cfg   Config
	store store.Store
	lease store.LeaseID
	// revision is the revision at which recordKey and aliveKey were written.
	revision int64
	// until is the time at which the claim expires unless it is renewed. It is a reading of the clock cfg.Now.
	until atomic.Int64
}

// Wait blocks until this coordinator has become the active one. It fails only if ctx is canceled or the store is closed or damaged.
func Wait(ctx context.Context, cfg Config, s store.Store, log *slog.Logger) (*Claim, error) {
	w := candidate{cfg: cfg, store: s}
	logged, failing := "", false
	for {
		c, other, err := w.try(ctx)
		switch {
		case c != nil:
			return c, nil
		case errors.Is(err, store.ErrClosed), errors.Is(err, store.ErrDamaged):
			return nil, err
		case err != nil && !failing && ctx.Err() == nil:
			failing = true
			log.Warn("the store does not answer: waiting for it", "err", err)
		case err == nil && other.Owner != logged:
			logged, failing = other.Owner, false
			log.Warn("another coordinator serves on this store: waiting for it to stop", "name", other.Name, "run", other.Owner)
		}
		if !wake.Sleep(ctx, w.pause()) {
			return nil, ctx.Err()
		}
	}
}

// candidate is a coordinator that is waiting to become the active one.
type candidate struct {
	cfg   Config
	store store.Store
	// ended identifies the previous coordinator to which freeAt applies. It is the revision of that coordinator's recordKey, and is
	// set once its etcd lease has certainly expired.
	ended int64
	// freeAt is the time by which the previous coordinator has certainly stopped serving. Compare it with cfg.Now().
	freeAt time.Duration
}

// pause returns how long to wait before trying again to become the active coordinator.
func (w *candidate) pause() time.Duration {
	if left := w.freeAt - w.cfg.Now(); left > 0 {
		return min(left, interval)
	}
	return interval
}

// try makes one attempt to become the active coordinator. If another coordinator may still be active, try returns a nil Claim and
// a description of that coordinator.
func (w *candidate) try(ctx context.Context) (*Claim, record, error) {
	was, revision, err := read(ctx, w.store)
	if err != nil {
		return nil, was, err
	}
	alive, err := w.store.Get(ctx, aliveKey)
	if err != nil && !errors.Is(err, store.ErrNotFound) {
		return nil, was, err
	}
	if revision != 0 && !was.Released && was.Home != w.cfg.Home {
		if alive.Revision != 0 {
			return nil, was, nil
		}
		if w.ended != revision {
			if err := prove(ctx, w.store, revision, 0); err != nil {
				return nil, was, ignoreConflict(err)
			}
			w.ended, w.freeAt = revision, w.cfg.Now()+TTL
		}
		if w.cfg.Now() < w.freeAt {
			return nil, was, nil
		}
	}
	sent := w.cfg.Now()
	id, err := w.store.Grant(ctx, TTL)
	if err != nil {
		return nil, was, err
	}
	c := &Claim{cfg: w.cfg, store: w.store, lease: id}
	text, err := json.Marshal(record{Owner: w.cfg.Owner, Home: w.cfg.Home, Name: w.cfg.Name})
	if err != nil {
		return nil, was, err
	}
	c.revision, err = w.store.Commit(ctx, store.Txn{
		If: []store.Cond{{Key: recordKey, Revision: revision}, {Key: aliveKey, Revision: alive.Revision}},
		Then: []store.Write{
			{Key: recordKey, Value: &spec.Blob{Data: text}},
			{Key: aliveKey, Value: &spec.Blob{Data: []byte(w.cfg.Owner)}, Lease: id},
		},
	})
	if err != nil {
		_ = w.store.Revoke(context.WithoutCancel(ctx), id) // if this call fails, the etcd lease expires by itself
		return nil, was, ignoreConflict(err)
	}
	c.until.Store(int64(sent + proofTTL))
	return c, was, nil
}

// ignoreConflict returns nil instead of ErrConflict. A conflict only means that another coordinator became active first. The
// caller will see this when it retries.
func ignoreConflict(err error) error {
	if errors.Is(err, store.ErrConflict) {
		return nil
	}
	return err
}

// prove checks that recordKey and aliveKey have the given revisions. A majority of the etcd members must confirm this. prove does
// not change the store.
func prove(ctx context.Context, s store.Store, recordRevision, aliveRevision int64) error {
	_, err := s.Commit(ctx, store.Txn{
		If:   []store.Cond{{Key: recordKey, Revision: recordRevision}, {Key: aliveKey, Revision: aliveRevision}},
		Then: []store.Write{{Key: absentKey}},
	})
	return err
}

func read(ctx context.Context, s store.Store) (was record, revision int64, err error) {
	r, err := s.Get(ctx, recordKey)
	if errors.Is(err, store.ErrNotFound) {
		return was, 0, nil
	}
	if err != nil {
		return was, 0, err
	}
	blob, ok := r.Value.(*spec.Blob)
	if !ok {
		return was, 0, fmt.Errorf("%s: a %T", recordKey, r.Value)
	}
	if err := json.Unmarshal(blob.Data, &was); err != nil {
		return was, 0, fmt.Errorf("the record %s is %w: %w", recordKey, store.ErrDamaged, err)
	}
	return was, r.Revision, nil
}

// left returns how much longer the claim is valid without another renewal.
func (c *Claim) left() time.Duration { return time.Duration(c.until.Load()) - c.cfg.Now() }

// Valid reports whether this coordinator is certainly the only active one. It is safe for concurrent use and never blocks.
func (c *Claim) Valid() bool { return c.left() > 0 }

// Revision returns the revision at which this coordinator became active. All writes of earlier coordinators have lower revisions.
func (c *Claim) Revision() int64 { return c.revision }

// Run renews the claim until ctx is canceled. It returns ErrLost if no renewal succeeds in time, or if the store reports that the
// claim is gone.
func (c *Claim) Run(ctx context.Context) error {
	// This error is reported if c expires before any renewal has failed, for example after a system suspend.
	failure := errors.New("no proof in time")
	pause := interval
	for wake.Sleep(ctx, min(pause, c.left())) {
		if !c.Valid() {
			return fmt.Errorf("%w: the store has not confirmed its claim for %v: %w", ErrLost, proofTTL, failure)
		}
		sent := c.cfg.Now()
		err := c.renew(ctx, sent)
		if errors.Is(err, store.ErrConflict) {
			c.until.Store(0)
			return fmt.Errorf("%w: its claim has expired, or another coordinator has taken over", ErrLost)
		}
		if err != nil {
			failure = err
		}
		pause = interval - (c.cfg.Now() - sent)
	}
	return nil
}

// renew renews the etcd lease, and checks in the store that this coordinator is still the active one. The two requests run
// concurrently, so a request that hangs does not delay the other.
func (c *Claim) renew(ctx context.Context, sent time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, min(interval, c.left()))
	defer cancel()
	var renewing sync.WaitGroup
	defer renewing.Wait()
	// Ignore the error. If the etcd lease expires, the next call to prove() reports an error.
	renewing.Go(func() { _ = c.store.KeepAlive(ctx, c.lease) })
	err := prove(ctx, c.store, c.revision, c.revision)
	if err == nil {
		c.until.Store(int64(sent + proofTTL))
	}
	return err
}

// Store returns a store whose writes succeed only while the claim is held. Once another coordinator has taken over, all writes
// fail, including writes that were already sent.
func (c *Claim) Store() store.Store { return claimedStore{c.store, c} }

type claimedStore struct {
	store.Store
	claim *Claim
}

// Commit implements store.Store.
func (s claimedStore) Commit(ctx context.Context, t store.Txn) (int64, error) {
	if !s.claim.Valid() {
		return 0, ErrLost
	}
	return s.Store.Commit(ctx, s.claim.condition(t))
}

// CommitEach implements store.Store.
func (s claimedStore) CommitEach(ctx context.Context, ts []store.Txn) (int64, []error, error) {
	if !s.claim.Valid() {
		return 0, nil, ErrLost
	}
	own := make([]store.Txn, len(ts))
	for i, t := range ts {
		own[i] = s.claim.condition(t)
	}
	return s.Store.CommitEach(ctx, own)
}

// condition adds a condition to t, so that t fails if another coordinator has taken over.
func (c *Claim) condition(t store.Txn) store.Txn {
	t.If = append(slices.Clip(t.If), store.Cond{Key: recordKey, Revision: c.revision})
	return t
}

// Release lets the next coordinator take over immediately. Call it only after this coordinator has stopped acknowledging lease renewals.
func (c *Claim) Release(ctx context.Context) {
	text, err := json.Marshal(record{Owner: c.cfg.Owner, Home: c.cfg.Home, Name: c.cfg.Name, Released: true})
	if err != nil {
		return
	}
	_, _ = c.store.Commit(ctx, store.Swap(recordKey, c.revision, &spec.Blob{Data: text}))
	_ = c.store.Revoke(ctx, c.lease)
}
