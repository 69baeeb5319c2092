// Package serving lets one coordinator at a time serve on a store that others can reach, too. Until several of them can share a
// fleet, the waits after a start rely on it: only the coordinator that serves acknowledges anything.
//
// A record names the run that serves, and stays when that run dies. A second key, under a lease of the store, exists while the run
// lives. Both are written in one transaction, so they share its revision. Two facts keep two runs apart:
//
//   - A run serves for at most proofTTL after it sent a request that proves its claim: a transaction that changes nothing, and
//     succeeds only while both keys have the claim's revision.
//   - Another run serves only TTL after the same kind of transaction has proved that the second key is gone.
//
// Only a transaction is a proof, since a majority of the store's members has to agree. A lease renewal is none: an etcd member that
// has lost its leadership may answer it from memory. In some versions of etcd that is also true of a linearizable read.
package serving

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
)

const (
	// TTL is the life of the lease, and how long the next run waits after the key under it has gone.
	TTL = 15 * time.Second
	// proofTTL is how long a run serves after it asked for a proof. It is shorter than TTL because clocks run at different rates.
	proofTTL = 12 * time.Second
	// interval is the time between two proofs, and between two tries of a run that waits.
	interval = 2 * time.Second
)

// ErrLost means that this run must not serve any more.
var ErrLost = errors.New("this coordinator serves no more")

var (
	recordKey = store.Key{Family: store.Config, Name: "serving"}
	aliveKey  = store.Key{Family: store.Config, Name: "serving-alive"}
	// absentKey never exists. Deleting it changes nothing, and makes a transaction one that a majority has to accept.
	absentKey = store.Key{Family: store.Config, Name: "serving-none"}
)

// record is who serves, or did last.
type record struct {
	// Owner is the run, Home its data directory, where it is: one of the same directory has ended, its lock says so.
	Owner, Home string
	// Name is for people.
	Name string
	// Released is set by an orderly end.
	Released bool
}

// Config is who wants to serve.
type Config struct {
	// Owner is this run's id, Home that of its data directory, which a copy must not share, Name for people.
	Owner, Home, Name string
	// Now reads a clock that goes on while the machine is suspended.
	Now func() time.Duration
}

// Claim is the right to serve.
type Claim struct {
	cfg   Config
	store store.Store
	lease store.LeaseID
	// revision is that of both keys.
	revision int64
	// until is when the last proof ends, on cfg.Now.
	until atomic.Int64
}

// Wait returns once no other run serves, however long that takes. It fails when ctx ends, or the store is closed or damaged.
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
			log.Warn("another coordinator serves on this store: waiting for it to end", "name", other.Name, "run", other.Owner)
		}
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(w.pause()):
		}
	}
}

// candidate is a run that wants to serve.
type candidate struct {
	cfg   Config
	store store.Store
	// ended is the revision of a claim that is proved to have ended, free when its run has certainly stopped, on cfg.Now.
	ended  int64
	freeAt time.Duration
}

// pause is the time until the next try.
func (w *candidate) pause() time.Duration {
	if left := w.freeAt - w.cfg.Now(); left > 0 {
		return min(left, interval)
	}
	return interval
}

// try claims the right to serve. It returns nil and the other run's record while that may serve.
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
		_ = w.store.Revoke(context.WithoutCancel(ctx), id) // else it ends by itself
		return nil, was, ignoreConflict(err)
	}
	c.until.Store(int64(sent + proofTTL))
	return c, was, nil
}

// ignoreConflict returns nil where another run was faster: the next try reads what it wrote.
func ignoreConflict(err error) error {
	if errors.Is(err, store.ErrConflict) {
		return nil
	}
	return err
}

// prove succeeds only if a majority of the store's members agrees that the two keys have these revisions. It writes nothing.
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

// left is how long the last proof still lasts.
func (c *Claim) left() time.Duration { return time.Duration(c.until.Load()) - c.cfg.Now() }

// Valid reports whether no other run can serve now. It may be called from any goroutine and never blocks.
func (c *Claim) Valid() bool { return c.left() > 0 }

// Revision is that of the claim: a reader that has seen it has seen all writes of earlier runs.
func (c *Claim) Revision() int64 { return c.revision }

// Run keeps the claim until ctx ends. It returns ErrLost as soon as the last proof ends, or when the store says that the claim has
// ended.
func (c *Claim) Run(ctx context.Context) error {
	failure := errors.New("no proof in time") // a suspended machine has tried nothing
	pause := interval
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-time.After(min(pause, c.left())):
		}
		if !c.Valid() {
			return fmt.Errorf("%w: the store has not confirmed its claim for %v: %w", ErrLost, proofTTL, failure)
		}
		sent := c.cfg.Now()
		err := c.renew(ctx, sent)
		if errors.Is(err, store.ErrConflict) {
			c.until.Store(0)
			return fmt.Errorf("%w: its claim has expired, or another one has taken its place", ErrLost)
		}
		if err != nil {
			failure = err
		}
		pause = interval - (c.cfg.Now() - sent)
	}
}

// renew renews the lease and asks for a proof, both at once: an etcd member that hangs may get one of the two requests.
func (c *Claim) renew(ctx context.Context, sent time.Duration) error {
	ctx, cancel := context.WithTimeout(ctx, min(interval, c.left()))
	defer cancel()
	var renewing sync.WaitGroup
	defer renewing.Wait()
	renewing.Go(func() { _ = c.store.KeepAlive(ctx, c.lease) }) // without the lease the next proof fails
	err := prove(ctx, c.store, c.revision, c.revision)
	if err == nil {
		c.until.Store(int64(sent + proofTTL))
	}
	return err
}

// Store returns the store for all that this run writes: no write is accepted after another run has claimed the right to serve, also
// not one that was sent before and arrives late.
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

// condition adds the claim to the conditions of a transaction.
func (c *Claim) condition(t store.Txn) store.Txn {
	t.If = append(slices.Clip(t.If), store.Cond{Key: recordKey, Revision: c.revision})
	return t
}

// Release lets the next run serve at once. It is for an orderly end, when this run acknowledges nothing any more.
func (c *Claim) Release(ctx context.Context) {
	text, err := json.Marshal(record{Owner: c.cfg.Owner, Home: c.cfg.Home, Name: c.cfg.Name, Released: true})
	if err != nil {
		return
	}
	_, _ = c.store.Commit(ctx, store.Txn{
		If:   []store.Cond{{Key: recordKey, Revision: c.revision}},
		Then: []store.Write{{Key: recordKey, Value: &spec.Blob{Data: text}}},
	})
	_ = c.store.Revoke(ctx, c.lease)
}
