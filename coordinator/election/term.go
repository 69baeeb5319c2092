package election

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// verifyInterval is how often the leader asks the store to confirm that it still owns the
	// leader key. One confirmation is valid for fence.Certainty, so three requests in a row may
	// fail before it expires.
	verifyInterval = fence.Certainty / 4
	// maxDoubt is how long a leader stays in office after the store's last confirmation has
	// expired, provided that its etcd member still leads Raft. Such a leader is probably only
	// overloaded. If it stepped down, it would win the next election too, and all agents would have
	// to reconnect for nothing.
	maxDoubt = 5 * time.Second
)

var (
	errReplaced  = errors.New("the key of the leader has changed")
	errUncertain = fmt.Errorf("the store has not confirmed it for %v", fence.Certainty)
	// absentKey is a key that is never stored. The method verify deletes it to confirm the
	// leadership. That deletion changes nothing, but etcd still treats it as a write, which needs a
	// quorum.
	absentKey = store.Key{Family: store.Leader, Name: "none"}
)

// Term is one period of leadership. It is safe for concurrent use.
type Term struct {
	// ID is the coordinator's name, a slash and a random text.
	ID string
	// Revision is the store revision at which this leader wrote the leader key. All writes of
	// earlier terms have lower revisions.
	Revision int64
	// Wait is how long earlier leaders may still renew the leases of nodes after the start of this
	// term.
	Wait time.Duration

	elector *Elector
	lease   store.LeaseID // 0 with the embedded etcd
	// until is when the store's last confirmation of this term expires, on the clock Config.Now.
	until atomic.Int64
	ctx   context.Context
	end   context.CancelCauseFunc
}

// End ends the term. The coordinator campaigns again, after a pause if the cause is ErrHandOver.
func (t *Term) End(cause error) { t.end(cause) }

func (t *Term) left() time.Duration { return time.Duration(t.until.Load()) - t.elector.cfg.Now() }

// Certain reports whether this coordinator is sure that it is still the leader, so that it may
// renew a node's lease now. It never waits for the store.
func (t *Term) Certain() bool { return t.ctx.Err() == nil && (t.left() > 0 || t.elector.alone()) }

// Confirm makes the cache safe for a linearizable read. It returns nil once a quorum has confirmed
// the term, and the cache has all writes that were complete before the call. If another coordinator
// has taken over, it ends the term and returns ErrNotLeader.
func (t *Term) Confirm(ctx context.Context) error {
	if t.elector.alone() {
		return nil
	}
	var revision int64
	var err error
	done := make(chan struct{})
	// Read in a goroutine, because the embedded etcd ignores ctx while its disk hangs.
	go func() {
		revision, err = t.read(ctx)
		close(done)
	}()
	if !wake.Wait(ctx, done) {
		return ctx.Err()
	}
	if err != nil {
		return err
	}
	return t.elector.cache.Wait(ctx, revision)
}

// read checks the key with a linearizable read, and returns the store's revision.
func (t *Term) read(ctx context.Context) (int64, error) {
	records, revision, err := t.elector.store.List(ctx, store.Leader)
	if err == nil && !slices.ContainsFunc(records, func(r store.Record) bool { return r.Key == Key && r.Revision == t.Revision }) {
		t.end(errReplaced)
		return 0, ErrNotLeader
	}
	return revision, err
}

// keepVerifying verifies the key once in each interval, and returns when the term must end. Each
// verification has its own goroutine, so one that hangs does not delay the next.
func (t *Term) keepVerifying(requests *sync.WaitGroup) error {
	var pause time.Duration
	for {
		if !wake.Sleep(t.ctx, pause) {
			return nil
		}
		left := t.left()
		if left <= 0 && !t.elector.alone() {
			raft := t.elector.cfg.Raft
			mayRecover := raft != nil && raft.Leads() && left > -maxDoubt
			if !mayRecover {
				return errUncertain
			}
		}
		pause = verifyInterval
		if left > 0 {
			pause = min(pause, left)
		}
		requests.Go(t.verify)
		if t.lease != 0 {
			requests.Go(func() { _ = t.elector.store.KeepAlive(t.ctx, t.lease) }) // if the lease expires, the key disappears
		}
	}
}

// verify asks a quorum to confirm that this term still owns the leader key. On success, it extends
// the time in which Certain is true. For an external etcd it uses a transaction, because some
// versions of etcd renew leases and answer linearizable reads without a quorum
// (docs/design/decisions/0015).
func (t *Term) verify() {
	until := int64(t.elector.cfg.Now() + fence.Certainty)
	ctx, cancel := context.WithTimeout(t.ctx, fence.Certainty)
	defer cancel()
	var err error
	switch {
	case t.elector.alone():
		// A member that has always been alone is its own quorum. It still extends the time, so that
		// it stays certain when a second one joins.
		// That is safe, because until was computed before this test, and any other leader begins
		// its wait after it.
	case t.lease == 0:
		_, err = t.read(ctx)
	default:
		_, err = t.elector.store.Commit(ctx, t.guard(store.Txn{Then: []store.Write{{Key: absentKey}}}))
	}
	if errors.Is(err, store.ErrConflict) {
		t.end(errReplaced)
	}
	if err != nil {
		return
	}
	// Calls of verify overlap, so a later call may have finished first. Never replace t.until with
	// an earlier time.
	for {
		was := t.until.Load()
		if until <= was || t.until.CompareAndSwap(was, until) {
			return
		}
	}
}

// watchKey returns when the cache shows another revision of the key, or when the term has ended.
func (t *Term) watchKey() error {
	cache := t.elector.cache
	for {
		changed := cache.Changed()
		if r := cache.View().Lookup(Key); r == nil || r.Revision != t.Revision {
			return errReplaced
		}
		if !wake.Wait(t.ctx, changed) {
			return nil
		}
	}
}

func (t *Term) guard(txn store.Txn) store.Txn {
	txn.If = append(slices.Clip(txn.If), store.Cond{Key: Key, Revision: t.Revision})
	return txn
}

// Store returns the store for the writes of this term. Once another term has begun, they fail with
// ErrNotLeader. That includes writes that were already sent.
func (t *Term) Store() store.Store { return termStore{t.elector.store, t} }

type termStore struct {
	store.Store
	term *Term
}

func (s termStore) Commit(ctx context.Context, txn store.Txn) (int64, error) {
	revision, err := s.Store.Commit(ctx, s.term.guard(txn))
	if errors.Is(err, store.ErrConflict) && s.deposed(ctx) {
		return 0, ErrNotLeader
	}
	return revision, err
}

func (s termStore) CommitEach(ctx context.Context, txns []store.Txn) (int64, []error, error) {
	guarded := make([]store.Txn, len(txns))
	for i, txn := range txns {
		guarded[i] = s.term.guard(txn)
	}
	revision, errs, err := s.Store.CommitEach(ctx, guarded)
	if len(errs) > 0 && !slices.Contains(errs, nil) && s.deposed(ctx) {
		return 0, nil, ErrNotLeader
	}
	return revision, errs, err
}

// deposed is called after a conflict. It reports whether the cause may be that this term has lost
// the key. It must read the key, because etcd does not say which condition has failed.
func (s termStore) deposed(ctx context.Context) bool {
	if s.term.elector.alone() && s.term.ctx.Err() == nil {
		return false
	}
	_, err := s.term.read(ctx)
	return err != nil
}
