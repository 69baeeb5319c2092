// Package election chooses the coordinator that leads. The leader owns the key "leader" in the
// store. One period of ownership is a [Term].
//
// With the embedded etcd, the coordinator whose member leads Raft claims the key. With an external
// etcd, the key has an etcd lease, and any coordinator claims the key once it is gone. These two
// rules only decide who tries. Three other rules make the election safe:
//
//   - A claim succeeds only if the key still has the revision that the candidate has seen. A write
//     of a term succeeds only if the key still has the revision of that term's claim.
//   - Twice a second, the leader verifies with a quorum that it still owns the key. The leader is
//     then certain of its term for fence.Certainty, counted from when it sent the request. It
//     acknowledges the renewals of node leases only while it is certain.
//   - A new leader assumes that earlier leaders still acknowledge renewals for fence.TakeoverWait
//     after its own claim was confirmed.
//
// An embedded member that has always been alone needs neither the verification nor the wait,
// because only one process can open its store.
package election

import (
	"context"
	"crypto/rand"
	"errors"
	"log/slog"
	"strings"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

var (
	// ErrNotLeader means that this coordinator did nothing, because it is not the leader.
	ErrNotLeader = errors.New("not the leader")
	// ErrHandOver is the cause with which a leader voluntarily ends its term (its period of
	// leadership), so that another coordinator takes over.
	ErrHandOver = errors.New("it hands over to another coordinator")
)

// Key is the store key that names the current leader.
var Key = store.Key{Family: store.Leader, Name: "leader"}

const (
	// pollInterval is how often a coordinator checks whether it may write the leader key, and so
	// become the leader.
	pollInterval = 25 * time.Millisecond
	// retryDelay is the pause after a store error.
	retryDelay = 200 * time.Millisecond
	// leaseTTL is how long the leader key stays in an external etcd after the leader has died. It
	// is the shortest lease that etcd grants by default.
	leaseTTL = 2 * time.Second
	// abstention is how long a coordinator does not try to become the leader after it has handed
	// over (ErrHandOver).
	// Another coordinator can win in that time.
	abstention = time.Second
)

// Raft is a member of the embedded etcd.
type Raft interface {
	// Leads reports whether the member believes that it leads Raft. A member that hangs can be
	// wrong for a long time.
	Leads() bool
	// Alone reports whether there has never been another member. Removed members count too, because
	// a member that was just removed may still act as the leader for a short time.
	Alone() bool
}

// Config identifies a candidate.
type Config struct {
	Name string
	// Home identifies the coordinator's data directory, and is stored in the leader key. Only one
	// process can lock that directory. So if the key has this Home, an earlier run of this
	// coordinator wrote it and has ended, and this run may take the key at once. A copy of the
	// directory must have another Home.
	Home string
	// Raft is nil with an external etcd.
	Raft Raft
	// Now reads a monotonic clock that keeps counting while the machine is suspended.
	Now func() time.Duration
	// Yield is called before each attempt to become the leader, if etcd is embedded. If it returns
	// true, the previous leader continues, and the attempt is skipped. It may be nil.
	Yield func(context.Context) bool
	// StoreFull is called each time that the leader key can't be written because the store is full.
	// It may be nil.
	StoreFull func()
}

// Elector makes this coordinator the leader whenever that is its turn.
type Elector struct {
	cfg   Config
	store store.Store
	cache *store.Cache
	log   *slog.Logger
}

// New returns an Elector. The cache must be running and ready.
func New(cfg Config, s store.Store, c *store.Cache, log *slog.Logger) *Elector {
	return &Elector{cfg: cfg, store: s, cache: c, log: log}
}

// Run tries to become the leader until ctx is canceled. It calls the function lead for each term
// (period of leadership) that it wins. At that call, the cache has all writes of earlier terms. The
// context of lead ends with the term, and its cause says why. If lead returns, the term ends. If
// lead fails, Run returns its error.
func (e *Elector) Run(ctx context.Context, lead func(context.Context, *Term) error) error {
	var repeats telemetry.Repeats
	var pause time.Duration
	for {
		if !wake.Sleep(ctx, pause) {
			return nil
		}
		pause = pollInterval
		held, revision, _ := store.Get[*spec.Leadership](e.cache.View(), Key)
		if !e.mayClaim(held) {
			continue
		}
		if e.cfg.Yield != nil && e.cfg.Yield(ctx) {
			continue
		}
		t, err := e.claim(ctx, revision)
		switch {
		case err == nil:
			if err := t.run(lead); err != nil {
				return err
			}
			if errors.Is(context.Cause(t.ctx), ErrHandOver) {
				pause = abstention
			}
		case errors.Is(err, store.ErrClosed):
			return err
		case !errors.Is(err, store.ErrConflict) && ctx.Err() == nil:
			pause = retryDelay
			if errors.Is(err, store.ErrFull) && e.cfg.StoreFull != nil {
				e.cfg.StoreFull()
			}
			if repeats.Due(err.Error()) {
				e.log.Warn("campaign failed", "err", err)
			}
		}
	}
}

// mayClaim reports whether it is this coordinator's turn to claim the key. held is the key's value,
// or nil if the key is absent.
func (e *Elector) mayClaim(held *spec.Leadership) bool {
	if e.cfg.Raft != nil {
		return e.cfg.Raft.Leads()
	}
	return held == nil || held.Home == e.cfg.Home
}

func (e *Elector) alone() bool { return e.cfg.Raft != nil && e.cfg.Raft.Alone() }

// claim writes the key if it still has the given revision. If the store does not respond, the write
// may still succeed. That is harmless, because the next claim replaces it.
func (e *Elector) claim(ctx context.Context, revision int64) (_ *Term, err error) {
	t := &Term{ID: e.cfg.Name + "/" + strings.ToLower(rand.Text()[:12]), elector: e}
	request := ctx
	if !e.alone() {
		var cancel context.CancelFunc
		// A confirmation by the store lets this coordinator act as the leader for fence.Certainty,
		// counted from the request. A response that takes longer than that is useless, so stop
		// waiting then.
		request, cancel = context.WithTimeout(ctx, fence.Certainty)
		defer cancel()
		t.Wait = fence.TakeoverWait
	}
	if e.cfg.Raft == nil {
		if t.lease, err = e.store.Grant(request, leaseTTL); err != nil {
			return nil, err
		}
	}
	txn := store.Swap(Key, revision, &spec.Leadership{Owner: t.ID, Home: e.cfg.Home})
	txn.Then[0].Lease = t.lease
	t.until.Store(int64(e.cfg.Now() + fence.Certainty))
	if t.Revision, err = e.store.Commit(request, txn); err != nil {
		t.revoke()
		return nil, err
	}
	t.ctx, t.end = context.WithCancelCause(ctx)
	return t, nil
}

// run calls the function lead. It ends the term when another coordinator takes over, or when the
// store has not confirmed the leadership for too long.
func (t *Term) run(lead func(context.Context, *Term) error) (err error) {
	defer t.revoke()
	e := t.elector
	e.log.Info("elected", "term", t.ID, "revision", t.Revision)
	var guards sync.WaitGroup
	guards.Go(func() { t.end(t.keepVerifying(&guards)) })
	if e.cache.Wait(t.ctx, t.Revision) == nil {
		guards.Go(func() { t.end(t.watchKey()) })
		err = lead(t.ctx, t)
	}
	t.end(err)
	guards.Wait()
	if cause := context.Cause(t.ctx); err == nil && !errors.Is(cause, context.Canceled) {
		e.log.Warn("leadership ended", "term", t.ID, "cause", cause)
	}
	return err
}

// revoke deletes the leader key from an external etcd, so that the next leader need not wait until
// the key's lease expires.
func (t *Term) revoke() {
	if t.lease != 0 {
		ctx, cancel := context.WithTimeout(context.Background(), time.Second)
		defer cancel()
		_ = t.elector.store.Revoke(ctx, t.lease) // otherwise the lease expires
	}
}
