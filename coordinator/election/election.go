// Package election elects one coordinator as the leader. The leader owns a key in the store. The key is attached to an etcd
// lease, which the leader keeps alive. This lease is unrelated to node leases.
//
// Every write of the leader requires that the key is unchanged. Delayed writes of a former leader therefore fail.
//
// Only one coordinator is active (see package activelock), so there is only one candidate. The key is still needed: it protects
// the store from delayed writes after a restart, and after the same coordinator has lost and regained the leadership.
package election

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/spec"
	"github.com/musterhq/muster/internal/wake"
)

// ErrNotLeader means that this coordinator is not the leader.
var ErrNotLeader = errors.New("not the leader")

// Key is the store key that names the current leader.
var Key = store.Key{Family: store.Leader, Name: "leader"}

// retryDelay is the pause after a store error.
const retryDelay = 200 * time.Millisecond

// Config configures an Elector.
type Config struct {
	// Owner is the ID of this coordinator. The ID changes with each restart.
	Owner string
	// TTL is how long the leader key remains after the leader has crashed. The default is 5 s and the minimum is 2 s.
	TTL time.Duration
	// Exclusive means that no other coordinator can be active on the store. An existing leader key must then be stale, so the
	// Elector takes it over immediately.
	Exclusive bool
}

// Term is one period of leadership.
type Term struct {
	// Revision is the store revision at which the coordinator became the leader.
	Revision int64
}

// Cond returns a transaction condition that fails once this leadership has ended. The leader must add it to every write.
func (t Term) Cond() store.Cond { return store.Cond{Key: Key, Revision: t.Revision} }

// Elector tries to make this coordinator the leader, and tries again whenever the leadership ends.
type Elector struct {
	cfg   Config
	store store.Store
	log   *slog.Logger
}

// New returns an Elector. Call Run to campaign.
func New(cfg Config, s store.Store, log *slog.Logger) *Elector {
	cfg.TTL = max(cmp.Or(cfg.TTL, 5*time.Second), 2*time.Second)
	return &Elector{cfg: cfg, store: s, log: log}
}

// Run campaigns for leadership and calls the callback each time it is elected. The callback's context is canceled when the
// leadership is lost. If the callback returns nil, Run resigns and campaigns again. If the callback fails, ctx is canceled or the
// store is closed, Run resigns and returns.
func (e *Elector) Run(ctx context.Context, lead func(ctx context.Context, t Term) error) error {
	failing := false
	for {
		term, id, err := e.campaign(ctx)
		elected := err == nil
		if elected {
			failing = false
			e.log.Info("elected", "revision", term.Revision)
			err = e.runTerm(ctx, term, id, lead)
		}
		switch {
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, store.ErrClosed):
			return err
		case errors.Is(err, ErrNotLeader):
			e.log.Warn("leadership lost", "err", err)
		case elected && err != nil:
			return err // the callback returned an error
		case err != nil && !failing:
			failing = true
			e.log.Warn("campaign failed", "err", err)
		}
		if !wake.Sleep(ctx, retryDelay) {
			return nil
		}
	}
}

// campaign blocks until this coordinator owns the leader key.
func (e *Elector) campaign(ctx context.Context) (Term, store.LeaseID, error) {
	id, err := e.store.Grant(ctx, e.cfg.TTL)
	if err != nil {
		return Term{}, 0, err
	}
	term, err := e.claim(ctx, id)
	if err != nil {
		e.revoke(id)
		return Term{}, 0, err
	}
	return term, id, nil
}

func (e *Elector) claim(ctx context.Context, id store.LeaseID) (Term, error) {
	mine := store.Write{Key: Key, Value: &spec.Leadership{Owner: e.cfg.Owner}, Lease: id}
	for {
		recs, revision, err := e.store.List(ctx, store.Leader)
		if err != nil {
			return Term{}, err
		}
		free := store.Cond{Key: Key}
		if i := slices.IndexFunc(recs, func(r store.Record) bool { return r.Key == Key }); i >= 0 {
			// Wait if another coordinator owns the leader key. If the key has our own ID, overwrite it. This can happen if we
			// were the leader before, or if our write succeeded but its response was lost.
			if !e.cfg.Exclusive && recs[i].Value.(*spec.Leadership).Owner != e.cfg.Owner {
				if err := e.awaitVacancy(ctx, revision, id); err != nil {
					return Term{}, err
				}
				continue
			}
			free.Revision = recs[i].Revision
		}
		rev, err := e.store.Commit(ctx, store.Txn{If: []store.Cond{free}, Then: []store.Write{mine}})
		switch {
		case err == nil:
			return Term{Revision: rev}, nil
		case errors.Is(err, store.ErrUnknown):
			if !wake.Sleep(ctx, retryDelay) {
				return Term{}, ctx.Err()
			}
		case !errors.Is(err, store.ErrConflict):
			return Term{}, err
		}
	}
}

// awaitVacancy blocks until the leader key may have changed. While it waits, it keeps the given etcd lease alive.
func (e *Elector) awaitVacancy(ctx context.Context, after int64, id store.LeaseID) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	w := e.store.Watch(ctx, after)
	alive := time.Tick(e.cfg.TTL / 3)
	for {
		select {
		case <-alive:
			if err := e.keepAlive(ctx, id); err != nil {
				return err
			}
		case changes, ok := <-w.C():
			if !ok {
				if err := w.Err(); err != nil && !errors.Is(err, store.ErrCompacted) {
					return err
				}
				if !wake.Sleep(ctx, retryDelay) {
					return ctx.Err()
				}
				return nil // the watch may have missed a change
			}
			if slices.ContainsFunc(changes.Changes, func(c store.Change) bool { return c.Key == Key }) {
				return nil
			}
		}
	}
}

// keepAlive renews the etcd lease once. The call times out when the next renewal is due.
func (e *Elector) keepAlive(ctx context.Context, id store.LeaseID) error {
	ctx, cancel := context.WithTimeout(ctx, e.cfg.TTL/3)
	defer cancel()
	return e.store.KeepAlive(ctx, id)
}

// runTerm calls lead for one period of leadership, and then resigns. It cancels lead's context if the leadership is lost.
func (e *Elector) runTerm(ctx context.Context, t Term, id store.LeaseID, lead func(context.Context, Term) error) error {
	defer e.revoke(id)
	ctx, depose := context.WithCancelCause(ctx)
	var watching sync.WaitGroup
	watching.Go(func() { depose(e.watch(ctx, t)) })
	watching.Go(func() { depose(e.renewLease(ctx, id)) })
	err := lead(ctx, t)
	if cause := context.Cause(ctx); errors.Is(cause, ErrNotLeader) {
		err = cause
	}
	depose(nil)
	watching.Wait()
	return err
}

// renewLease keeps the etcd lease of the leader key alive. It returns nil when ctx is canceled, and an error if the leadership is lost.
func (e *Elector) renewLease(ctx context.Context, id store.LeaseID) error {
	alive := time.Tick(e.cfg.TTL / 3)
	kept := time.Now()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-alive:
		}
		asked := time.Now()
		err := e.keepAlive(ctx, id)
		switch {
		case err == nil:
			kept = asked
		case ctx.Err() != nil:
			return nil
		case errors.Is(err, store.ErrNotFound), errors.Is(err, store.ErrClosed):
			return fmt.Errorf("keep the leadership: %w: %w", ErrNotLeader, err)
		case time.Since(kept) >= e.cfg.TTL:
			return fmt.Errorf("the store has not answered for %v: %w: %w", e.cfg.TTL, ErrNotLeader, err)
		}
	}
}

// watch watches the leader key. It returns nil when ctx is canceled, and an error if the leadership is lost.
func (e *Elector) watch(ctx context.Context, t Term) error {
	for after := t.Revision; ; {
		w := e.store.Watch(ctx, after)
		for changes := range w.C() {
			for _, c := range changes.Changes {
				if c.Key == Key {
					return fmt.Errorf("the leader's key changed at revision %d: %w", c.Revision, ErrNotLeader)
				}
			}
			after = changes.Revision
		}
		err := w.Err()
		if errors.Is(err, store.ErrClosed) {
			return fmt.Errorf("watch the leader's key: %w: %w", ErrNotLeader, err)
		}
		if !wake.Sleep(ctx, retryDelay) {
			return nil
		}
		if !errors.Is(err, store.ErrCompacted) {
			continue
		}
		recs, revision, err := e.store.List(ctx, store.Leader)
		if err != nil {
			continue // the next iteration gets ErrCompacted again and retries List
		}
		if !slices.ContainsFunc(recs, func(r store.Record) bool { return r.Key == Key && r.Revision == t.Revision }) {
			return fmt.Errorf("the leader's key changed by revision %d: %w", revision, ErrNotLeader)
		}
		after = revision
	}
}

// revoke revokes the etcd lease, which deletes the leader key. The next leader then does not have to wait for the TTL. The call
// uses a separate context, because it must also work during shutdown.
func (e *Elector) revoke(id store.LeaseID) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	if err := e.store.Revoke(ctx, id); err != nil && !errors.Is(err, store.ErrNotFound) && !errors.Is(err, store.ErrClosed) {
		e.log.Warn("cannot revoke the leadership lease", "err", err)
	}
}
