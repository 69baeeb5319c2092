package etcd

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// stallInterval is how often a watch of an external etcd is compared with etcd's revision.
	stallInterval = time.Second
	// stallChecks is the number of such comparisons in a row after which a watch has stalled, if it
	// is behind and does not advance.
	stallChecks = 3
	// maxStallChecks replaces stallChecks after repeated stalls. It lets a large response pass a
	// slow link.
	maxStallChecks = 60
)

var errStalled = errors.New("its watch has stalled")

// watch is a running store.Watch.
type watch struct {
	store.Feed
	// revision is how far the changes were delivered.
	revision atomic.Int64
	// delivering is true while the watch decodes a response or waits for its reader.
	delivering atomic.Bool
}

// Watch implements store.Store.
func (s *Store) Watch(ctx context.Context, after int64) store.Watch {
	w := &watch{Feed: store.Feed{Out: make(chan store.Changes)}}
	w.revision.Store(after)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed.Err() != nil {
		w.End(store.ErrClosed)
		return w
	}
	s.running.Go(func() { w.End(s.follow(ctx, w)) }) // exits when ctx is canceled or the store is closed
	return w
}

func (s *Store) follow(ctx context.Context, w *watch) (err error) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer context.AfterFunc(s.closed, cancel)()
	if s.pool == nil {
		err = s.receive(clientv3.WithRequireLeader(ctx), s.client, w)
	} else {
		err = s.followRoutes(ctx, w)
	}
	if s.closed.Err() != nil {
		return store.ErrClosed
	}
	if ctx.Err() != nil {
		return nil
	}
	return err
}

// followRoutes runs a watch on the current member of an external etcd, and resumes it on each next
// one.
func (s *Store) followRoutes(ctx context.Context, w *watch) error {
	checks := stallChecks
	for ctx.Err() == nil {
		route := s.pool.Current()
		before := w.revision.Load()
		onRoute, cancel := route.Context(ctx)
		g, attempt := errgroup.WithContext(onRoute)
		g.Go(func() error { return s.receive(attempt, route.Client, w) })
		g.Go(func() error { return s.detectStall(attempt, w, checks) })
		err := g.Wait()
		cancel()
		if w.revision.Load() > before {
			checks = stallChecks
		}
		if errors.Is(err, errStalled) {
			s.pool.Leave(route, err)
			checks = min(2*checks, maxStallChecks)
		} else if s.pool.Current() == route {
			return err
		}
	}
	return nil
}

// detectStall returns errStalled when a watch stays behind etcd without advancing, or nil when ctx
// ends.
func (s *Store) detectStall(ctx context.Context, w *watch, checks int) error {
	failed := 0
	for {
		before := w.revision.Load()
		if !wake.Sleep(ctx, stallInterval) {
			return nil
		}
		advances := w.delivering.Load() || w.revision.Load() > before
		if advances || before >= s.pool.Revision() {
			failed = 0
			continue
		}
		failed++
		if failed == checks {
			return errStalled
		}
		// Another application may have raised the revision. A working watch then reports its
		// progress.
		_ = s.Progress(ctx) // after an error, the watch stays behind
	}
}

// receive delivers the changes from one client. It always ends with an error.
func (s *Store) receive(ctx context.Context, c *clientv3.Client, w *watch) error {
	for resp := range c.Watch(ctx, root, clientv3.WithPrefix(), clientv3.WithRev(w.revision.Load()+1)) {
		if resp.CompactRevision != 0 {
			return fmt.Errorf("watch after revision %d: %w: the oldest known is %d", w.revision.Load(), store.ErrCompacted, resp.CompactRevision)
		}
		if err := resp.Err(); err != nil {
			return s.mapError(ctx, err, false)
		}
		if err := s.deliver(ctx, w, &resp); err != nil {
			return err
		}
	}
	return errors.New("the watch ended")
}

// deliver passes one response to the reader of a watch.
func (s *Store) deliver(ctx context.Context, w *watch, resp *clientv3.WatchResponse) error {
	w.delivering.Store(true)
	defer w.delivering.Store(false)
	delivered := w.revision.Load()
	var changes store.Changes
	// A member that lags may report an old revision. After a reconnect, etcd's client resumes from
	// that one, and repeats events. So drop whatever is older than the watch.
	if resp.IsProgressNotify() && resp.Header.Revision >= delivered {
		changes.Revision = resp.Header.Revision
	}
	for _, e := range resp.Events {
		k, ok := parse(string(e.Kv.Key))
		if !ok || e.Kv.ModRevision <= delivered {
			continue
		}
		c := store.Change{Key: k, Revision: e.Kv.ModRevision, Size: len(e.Kv.Value)}
		if e.Type == clientv3.EventTypePut {
			r, err := decode(s.codec, k, e.Kv.Value, e.Kv.ModRevision, e.Kv.CreateRevision)
			if err != nil {
				return err
			}
			c.Key, c.Record = r.Key, &r
		}
		changes.Changes = append(changes.Changes, c)
		changes.Revision = e.Kv.ModRevision
	}
	if changes.Revision == 0 {
		return nil
	}
	select {
	case w.Out <- changes:
		w.revision.Store(changes.Revision)
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// markKey is the key of an empty record that is never read. It is written only for the side effects
// of a write.
var markKey = store.Key{Family: store.Config, Name: "watch-mark"}

// Progress implements store.Store. Old etcd versions can send a progress notification ahead of
// earlier events. With those versions, Progress does not request a notification, but writes a dummy
// key. Watches always receive writes in order.
func (s *Store) Progress(ctx context.Context) error {
	if s.pool == nil {
		// The etcd client selects the watch stream by its metadata, so use the same metadata as
		// Store.follow.
		return s.requestProgress(clientv3.WithRequireLeader(ctx), s.client)
	}
	route := s.pool.Current()
	// Only newer versions hide their status from ordinary users.
	if route.Version == "" || progressInOrder.in(route.Version) {
		ctx, cancel := route.Context(ctx)
		defer cancel()
		return s.requestProgress(ctx, route.Client)
	}
	if _, err := s.Commit(ctx, store.Txn{Then: []store.Write{{Key: markKey, Value: &spec.Blob{}}}}); err != nil {
		return fmt.Errorf("write %s: %w", markKey, err)
	}
	return nil
}

func (s *Store) requestProgress(ctx context.Context, c *clientv3.Client) error {
	bctx, cancel := s.requestContext(ctx)
	defer cancel()
	if err := c.RequestProgress(bctx); err != nil {
		return fmt.Errorf("ask for the progress of watches: %w", s.mapError(ctx, err, false))
	}
	return nil
}
