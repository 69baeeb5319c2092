package etcd

import (
	"context"
	"errors"
	"slices"
	"sync"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd/pool"
	"github.com/musterhq/muster/internal/model/spec"
)

// UnhealthyMembers returns the members of an external etcd that have failed for 3 s. It does no
// I/O.
func (s *Store) UnhealthyMembers() []pool.Failure {
	if s.pool == nil {
		return nil
	}
	return s.pool.Unhealthy()
}

// repeatable makes a call that may safely run twice. If the pool leaves the member of an external
// etcd before it responds, the call starts again on the next one.
func repeatable[T any](ctx context.Context, s *Store, call func(context.Context, *clientv3.Client) (T, error)) (T, error) {
	if s.pool == nil {
		return call(ctx, s.client)
	}
	for {
		route := s.pool.Current()
		attempt, cancel := route.Context(ctx)
		resp, err := call(attempt, route.Client)
		cancel()
		interrupted := ambiguous(err) && s.pool.Current() != route
		if !interrupted || ctx.Err() != nil {
			return resp, err
		}
	}
}

var (
	// barrierKey is the key of an empty record that all coordinators share. Only its revision
	// matters.
	barrierKey = store.Key{Family: store.Config, Name: "write-barrier"}
	// errNotApplied means that a write has had no effect and never will, so it may be sent again.
	errNotApplied = errors.New("not applied")
	// errAbandoned replaces context.Canceled, which would mean that the caller has canceled the
	// write.
	errAbandoned = errors.New("the member of etcd did not respond")
)

// barrier keeps an abandoned write from taking effect after later writes.
//
// A member that hangs may still have a write in its queue, and propose it minutes later. That write
// could replace a newer value, or create a deleted record again. So each write to an external etcd
// is conditional on the revision of barrierKey. Before the first write on a new route, the store
// raises the barrier: it writes that key.
type barrier struct {
	mu    sync.Mutex
	state barrierState
}

type barrierState struct {
	// route is the route of the latest write.
	route *pool.Route
	// revision is the last known revision of barrierKey, or 0.
	revision int64
	// mustRaise means that writes on an earlier route may be conditional on this revision.
	mustRaise bool
}

// next returns the state for a write. It gets the route under the lock, so that no write combines
// an old route with a revision that was raised to stop it.
func (b *barrier) next(p *pool.Pool) barrierState {
	b.mu.Lock()
	defer b.mu.Unlock()
	route := p.Current()
	if b.state.route != nil && b.state.route != route {
		b.state.mustRaise = true
	}
	b.state.route = route
	return b.state
}

// moved records a new revision of barrierKey, unless a concurrent write has done so first.
func (b *barrier) moved(from, to int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.state.revision == from {
		b.state.revision = to
		b.state.mustRaise = false
	}
}

// commit sends a transaction once. It returns errNotApplied if the barrier has moved.
func (b *barrier) commit(ctx context.Context, at barrierState, conds []clientv3.Cmp, ops ...clientv3.Op) (*clientv3.TxnResponse, error) {
	conds = slices.Concat(conds, compares([]store.Cond{{Key: barrierKey, Revision: at.revision}}))
	resp, err := at.route.Client.Txn(ctx).If(conds...).Then(ops...).Else(clientv3.OpGet(path(barrierKey))).Commit()
	if err != nil || resp.Succeeded {
		return resp, err
	}
	var revision int64
	if kvs := resp.Responses[0].GetResponseRange().GetKvs(); len(kvs) > 0 {
		revision = kvs[0].ModRevision
	}
	if revision == at.revision {
		return resp, nil
	}
	b.moved(at.revision, revision)
	return nil, errNotApplied
}

// txn applies a transaction at most once.
func (s *Store) txn(ctx context.Context, conds []clientv3.Cmp, ops []clientv3.Op) (*clientv3.TxnResponse, error) {
	if s.pool == nil {
		return s.client.Txn(ctx).If(conds...).Then(ops...).Commit()
	}
	for ctx.Err() == nil {
		resp, err := s.tryTxn(ctx, conds, ops)
		if errors.Is(err, context.Canceled) && ctx.Err() == nil {
			return nil, errAbandoned
		}
		if !errors.Is(err, errNotApplied) {
			return resp, err
		}
	}
	return nil, ctx.Err()
}

// tryTxn sends a transaction on the current route of an external etcd, or returns errNotApplied.
func (s *Store) tryTxn(ctx context.Context, conds []clientv3.Cmp, ops []clientv3.Op) (*clientv3.TxnResponse, error) {
	at := s.barrier.next(s.pool)
	ctx, cancel := at.route.Context(ctx)
	defer cancel()
	// The client would wait for the connection too, but could not tell afterwards that it has sent
	// nothing.
	if at.route.AwaitConnection(ctx) != nil {
		return nil, errNotApplied
	}
	if at.mustRaise {
		switch err := s.raiseBarrier(ctx, at); {
		case errors.Is(err, rpctypes.ErrNoSpace): // a full etcd refuses abandoned puts too, and deletions must still work
		case err == nil, ctx.Err() != nil:
			return nil, errNotApplied
		default:
			return nil, err
		}
	}
	return s.barrier.commit(ctx, at, conds, ops...)
}

func (s *Store) raiseBarrier(ctx context.Context, at barrierState) error {
	empty, err := s.codec.Encode(&spec.Blob{})
	if err != nil {
		return err
	}
	resp, err := s.barrier.commit(ctx, at, nil, clientv3.OpPut(path(barrierKey), string(empty)))
	if err != nil {
		return err
	}
	s.barrier.moved(at.revision, resp.Header.Revision)
	return nil
}
