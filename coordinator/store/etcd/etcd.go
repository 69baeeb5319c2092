// Package etcd implements store.Store on etcd. Open runs an embedded etcd, which can grow into a
// cluster (member.go). Connect uses an external cluster (external.go). All keys are under
// /muster/v1/, and a Codec encodes the values. Copy and Fill read and write raw records for
// snapshots.
// quota.go and reserve.go keep room for the most important writes. compact.go drops old revisions.
//
// # Damaged records
//
// A damaged ConfigMap, Secret or event appears without its data and is marked as unreadable. The
// next apply or delete replaces it. Stopping for such a record would let one ConfigMap disable
// failover for the whole cluster.
//
// Any other damaged record gives store.ErrDamaged, and the coordinator exits with a message that
// names the record. Skipping the record would be unsafe. Without the record that binds a pod to its
// node, a single-instance pod could start twice. Without the record of a Deployment, its pods would
// be deleted.
//
// etcd does not report damaged pages as errors, so Open checks the database before etcd opens it
// (preload.go). If the end of etcd's log is missing, Open fills the gap with empty entries.
package etcd

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"runtime"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/embed"
	"golang.org/x/sync/errgroup"
	"golang.org/x/sync/singleflight"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/etcd/pool"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

const (
	// root is the prefix of every key.
	root = "/muster/v1/"
	// requestTimeout limits each request, so that a hanging etcd cannot block the coordinator.
	requestTimeout = 10 * time.Second
	// reclaimTimeout limits ReclaimIfFull.
	reclaimTimeout = 2 * time.Minute
	// firstPage is the number of records in the first read request for a family of keys, such as
	// pods.
	// It is small, because each record can be 1 MiB.
	firstPage = 16
	// pageBytes is the desired size of each response after the first one. etcd can limit only the
	// number of records in a response, so Store.read estimates that number from the previous
	// response.
	pageBytes = 8 << 20
	// listPage is the most records per request when List reads from an external etcd. It is large,
	// because etcd counts all remaining keys on every request.
	listPage = 20_000
	// embeddedPage is the most records per request when List reads from the embedded etcd.
	embeddedPage = 100_000
	// decodeBatch is the number of records that one goroutine decodes.
	decodeBatch = 1000
)

// Codec turns records into bytes and back.
type Codec interface {
	Encode(value any) ([]byte, error)
	Decode(family string, data []byte) (any, error)
}

// Store is a store.Store on etcd.
type Store struct {
	codec Codec
	log   *slog.Logger
	page  int // largest page size of List

	pool       *pool.Pool // nil for the embedded etcd
	barrier    barrier
	lastStatus atomic.Pointer[etcdserverpb.StatusResponse] // has the last known size of an external etcd

	client   *clientv3.Client // nil for an external etcd
	server   *embed.Etcd      // nil for an external etcd
	reserve  *reserve         // nil for an external etcd
	quota    int64            // in bytes; 0 for an external etcd
	full     atomic.Bool      // true if the last call of checkQuota found no room for users' objects
	unused   chan struct{}    // closed when the embedded etcd may close its database
	stopping *atomic.Bool
	closed   context.Context
	close    context.CancelFunc

	unconfirmed atomic.Bool               // true if the last write is still running, or has failed
	failed      atomic.Pointer[time.Time] // when the last write failed; nil after a success
	probes      singleflight.Group

	mu      sync.Mutex     // keeps watches from starting during Close
	running sync.WaitGroup // the watches and the pool
	preload *preload       // records read at start-up, for the first List of the whole store; guarded by mu
}

var _ store.Store = (*Store)(nil)

// newStore returns a store that still needs a client or a pool.
func newStore(codec Codec, log *slog.Logger) *Store {
	s := &Store{codec: codec, log: log, page: listPage}
	s.closed, s.close = context.WithCancel(context.Background())
	return s
}

// Close implements store.Store.
func (s *Store) Close() error {
	s.mu.Lock()
	was := s.closed.Err() != nil
	s.close()
	unread := s.preload
	s.preload = nil
	s.mu.Unlock()
	if unread != nil {
		unread.stop()
	}
	s.running.Wait()
	if was || s.server == nil {
		return nil
	}
	s.stopping.Store(true)
	err := s.client.Close()
	if errors.Is(err, context.Canceled) {
		err = nil // an in-process client returns context.Canceled after a normal close
	}
	close(s.unused)
	// Stop the server first. Otherwise etcd's Close would try for seconds to hand over Raft's
	// leadership. The caller is responsible for that handover.
	s.server.Server.HardStop()
	s.server.Close()
	// While stopping, etcd has deleted the file that it had prepared for its next WAL segment.
	// Allocate that space again for the next start, even if no free space remains on the disk.
	_ = s.reserve.renewWAL(0)
	return err
}

// requestContext returns a context that is canceled after requestTimeout or when the store is
// closed.
func (s *Store) requestContext(ctx context.Context) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(ctx, requestTimeout)
	stop := context.AfterFunc(s.closed, cancel)
	return ctx, func() {
		stop()
		cancel()
	}
}

func path(k store.Key) string { return root + k.String() }

// parse converts an etcd key to a store.Key. It is the inverse of the function path, and returns
// false for keys in any other format.
func parse(p string) (store.Key, bool) {
	rest, ok := strings.CutPrefix(p, root)
	if !ok {
		return store.Key{}, false
	}
	parts := strings.Split(rest, "/")
	switch len(parts) {
	case 2:
		return store.Key{Family: store.Family(parts[0]), Name: parts[1]}, true
	case 3:
		return store.Key{Family: store.Family(parts[0]), Namespace: parts[1], Name: parts[2]}, true
	}
	return store.Key{}, false
}

// mapError converts an etcd error to a store error. Pass write=true if the request may have
// modified data.
func (s *Store) mapError(ctx context.Context, err error, write bool) error {
	switch {
	case s.closed.Err() != nil:
		return store.ErrClosed
	case errors.Is(err, rpctypes.ErrNoSpace):
		return store.ErrFull
	case errors.Is(err, rpctypes.ErrTooManyOps), errors.Is(err, rpctypes.ErrRequestTooLarge):
		return store.ErrTooLarge
	case errors.Is(err, rpctypes.ErrLeaseNotFound):
		return fmt.Errorf("lease: %w", store.ErrNotFound)
	case errors.Is(err, rpctypes.ErrCompacted):
		return store.ErrCompacted
	case write && ambiguous(err):
		return fmt.Errorf("%w: %w", store.ErrUnknown, err)
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return err
}

// ambiguous reports whether the outcome of a write that failed with err is unknown. Such a write
// may have been applied already, or may be applied later.
func ambiguous(err error) bool {
	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) || errors.Is(err, errAbandoned) {
		return true
	}
	if e, ok := errors.AsType[rpctypes.EtcdError](err); ok {
		return e.Code() == codes.Unavailable || e.Code() == codes.DeadlineExceeded
	}
	switch status.Code(err) {
	case codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown:
		return true
	}
	return false
}

func decode(codec Codec, k store.Key, data []byte, mod, created int64) (store.Record, error) {
	v, err := codec.Decode(string(k.Family), data)
	if errors.Is(err, wire.ErrUnknownFamily) {
		return store.Record{}, fmt.Errorf("the record %s was %w", path(k), store.ErrTooNew)
	}
	if err != nil {
		v = placeholder(k, err.Error())
		if v == nil {
			return store.Record{}, fmt.Errorf("the record %s is %w: %w", path(k), store.ErrDamaged, err)
		}
	}
	wire.Intern((*string)(&k.Family), &k.Namespace, &k.Name)
	wire.InternRecord(v)
	return store.Record{Key: k, Value: v, Revision: mod, Created: created}, nil
}

// placeholder returns a substitute for a record that cannot be decoded. It does so only for
// ConfigMaps, Secrets and events, which do not affect where pods run and can be recreated. For
// other kinds a substitute would be unsafe, so it returns nil.
func placeholder(k store.Key, why string) store.Value {
	meta := spec.Meta{Namespace: k.Namespace, Name: k.Name}
	switch k.Family {
	case store.ConfigMaps:
		meta.Annotations = map[string]string{spec.AnnotationUnreadable: why}
		return &spec.ConfigMap{Meta: meta}
	case store.Secrets:
		return &spec.Secret{Meta: meta, Unreadable: why}
	case store.Events:
		return &spec.Event{Meta: meta, Type: spec.EventWarning, Reason: "Unreadable", Message: why, Count: 1}
	}
	return nil
}

// get sends one range request. It repeats a request that an election has interrupted.
func (s *Store) get(ctx context.Context, key string, opts ...clientv3.OpOption) (*clientv3.GetResponse, error) {
	bctx, cancel := s.requestContext(ctx)
	defer cancel()
	get := func(ctx context.Context, c *clientv3.Client) (*clientv3.GetResponse, error) {
		return c.Get(ctx, key, opts...)
	}
	resp, err := repeatable(bctx, s, get)
	for errors.Is(err, rpctypes.ErrLeaderChanged) && bctx.Err() == nil {
		resp, err = repeatable(bctx, s, get)
	}
	if err == nil {
		err = ctx.Err() // the embedded etcd may respond although ctx is canceled
	}
	if err != nil {
		return nil, s.mapError(ctx, err, false)
	}
	return resp, nil
}

// Get implements store.Store.
func (s *Store) Get(ctx context.Context, k store.Key) (store.Record, error) {
	return s.getRecord(ctx, k)
}

func (s *Store) getRecord(ctx context.Context, k store.Key, opts ...clientv3.OpOption) (store.Record, error) {
	resp, err := s.get(ctx, path(k), opts...)
	if err != nil {
		return store.Record{}, fmt.Errorf("get %s: %w", k, err)
	}
	if len(resp.Kvs) == 0 {
		return store.Record{}, fmt.Errorf("%s: %w", k, store.ErrNotFound)
	}
	kv := resp.Kvs[0]
	return decode(s.codec, k, kv.Value, kv.ModRevision, kv.CreateRevision)
}

// List implements store.Store.
func (s *Store) List(ctx context.Context, families ...store.Family) ([]store.Record, int64, error) {
	prefixes := []string{root}
	if len(families) == 0 {
		if records, revision, err := s.listPreloaded(ctx); err == nil {
			return records, revision, nil
		}
	} else {
		prefixes = nil
		for _, f := range families {
			prefixes = append(prefixes, root+string(f)+"/")
		}
	}
	// Decode each batch of records in parallel while the next one is read.
	var chunks [][]store.Record
	var g errgroup.Group
	g.SetLimit(runtime.GOMAXPROCS(0))
	revision, err := s.read(ctx, prefixes, s.page, func(_ int64, kvs []*mvccpb.KeyValue) error {
		for part := range slices.Chunk(kvs, decodeBatch) {
			out := make([]store.Record, len(part))
			chunks = append(chunks, out)
			g.Go(func() error { return s.decodeAll(out, part) })
		}
		return nil
	})
	decodeErr := g.Wait()
	if err != nil {
		return nil, 0, err
	}
	if decodeErr != nil {
		return nil, 0, decodeErr
	}
	return slices.DeleteFunc(slices.Concat(chunks...), func(r store.Record) bool { return r.Revision == 0 }), revision, nil
}

// decodeAll decodes each kvs[i] into out[i]. It leaves out[i] unchanged if the key has an unknown
// format.
func (s *Store) decodeAll(out []store.Record, kvs []*mvccpb.KeyValue) (err error) {
	for i, kv := range kvs {
		if k, ok := parse(string(kv.Key)); ok && err == nil {
			out[i], err = decode(s.codec, k, kv.Value, kv.ModRevision, kv.CreateRevision)
		}
	}
	return err
}

// read lists the keys under the prefixes, and passes them to the callback in pages of at most size
// records. It reads all pages at the same revision, and returns that revision. Within a family, the
// pages grow until they reach pageBytes.
func (s *Store) read(ctx context.Context, prefixes []string, size int, page func(int64, []*mvccpb.KeyValue) error) (int64, error) {
	var revision int64 // 0 reads the current revision
	for _, prefix := range prefixes {
		prefixEnd := clientv3.GetPrefixRangeEnd(prefix)
		for from, end, limit := prefix, prefixEnd, firstPage; from != prefixEnd; {
			resp, err := s.get(ctx, from, clientv3.WithRange(end), clientv3.WithLimit(int64(limit)), clientv3.WithRev(revision))
			if err != nil {
				return 0, fmt.Errorf("list %s: %w", prefix, err)
			}
			if revision == 0 {
				revision = resp.Header.Revision
			}
			if err := page(revision, resp.Kvs); err != nil {
				return 0, err
			}
			if !resp.More {
				from = end
				end = prefixEnd
				limit = firstPage
				continue
			}
			last := string(resp.Kvs[len(resp.Kvs)-1].Key)
			bytes := 1
			for _, kv := range resp.Kvs {
				bytes += len(kv.Value)
			}
			family, _, _ := strings.Cut(last[len(root):], "/")
			from = last + "\x00"
			end = clientv3.GetPrefixRangeEnd(root + family + "/")
			limit = max(1, min(size, 2*limit, limit*pageBytes/bytes))
		}
	}
	return revision, nil
}

// compares converts conditions to etcd comparisons.
func compares(conds []store.Cond) []clientv3.Cmp {
	out := make([]clientv3.Cmp, len(conds))
	for i, c := range conds {
		out[i] = clientv3.Compare(clientv3.ModRevision(path(c.Key)), "=", c.Revision)
	}
	return out
}

func (s *Store) ops(writes []store.Write, budget *int) ([]clientv3.Op, error) {
	out := make([]clientv3.Op, 0, len(writes))
	for _, w := range writes {
		if w.Value == nil {
			out = append(out, clientv3.OpDelete(path(w.Key)))
			continue
		}
		data, err := s.codec.Encode(w.Value)
		if err != nil {
			return nil, fmt.Errorf("encode %s: %w", w.Key, err)
		}
		if len(data) > store.MaxValueBytes {
			return nil, fmt.Errorf("write %s: %d bytes, at most %d: %w", w.Key, len(data), store.MaxValueBytes, store.ErrTooLarge)
		}
		*budget -= len(data)
		if *budget < 0 {
			return nil, fmt.Errorf("write %s: more than %d bytes in one round: %w", w.Key, store.MaxRoundBytes, store.ErrTooLarge)
		}
		out = append(out, clientv3.OpPut(path(w.Key), string(data), clientv3.WithLease(clientv3.LeaseID(w.Lease))))
	}
	return out, nil
}

// Commit implements store.Store.
func (s *Store) Commit(ctx context.Context, t store.Txn) (int64, error) {
	if err := store.CheckTxns([]store.Txn{t}); err != nil {
		return 0, err
	}
	budget := store.MaxRoundBytes
	ops, err := s.ops(t.Then, &budget)
	if err != nil {
		return 0, err
	}
	resp, err := s.write(ctx, compares(t.If), ops, store.MaxRoundBytes-budget, t)
	if err != nil {
		return 0, err
	}
	if !resp.Succeeded {
		if err := ctx.Err(); err != nil {
			return resp.Header.Revision, err
		}
		return resp.Header.Revision, store.ErrConflict
	}
	return resp.Header.Revision, nil
}

// CommitEach implements store.Store with nested etcd transactions.
func (s *Store) CommitEach(ctx context.Context, ts []store.Txn) (int64, []error, error) {
	if err := store.CheckTxns(ts); err != nil {
		return 0, nil, err
	}
	nested := make([]clientv3.Op, len(ts))
	budget := store.MaxRoundBytes
	for i, t := range ts {
		ops, err := s.ops(t.Then, &budget)
		if err != nil {
			return 0, nil, err
		}
		nested[i] = clientv3.OpTxn(compares(t.If), ops, nil)
	}
	// The quota of an older etcd, such as 3.4.23, ignores nested puts. That etcd does not report
	// its quota to checkQuota either. A plain put makes it refuse further objects when it is full.
	if s.server == nil && priorityOf(ts) < clusterState {
		mark, err := s.ops([]store.Write{{Key: markKey, Value: &spec.Blob{}}}, &budget)
		if err != nil {
			return 0, nil, err
		}
		nested = append(nested, mark...)
	}
	resp, err := s.write(ctx, nil, nested, store.MaxRoundBytes-budget, ts...)
	if err != nil {
		return 0, nil, err
	}
	errs := make([]error, len(ts))
	for i, r := range resp.Responses[:len(ts)] {
		if !r.GetResponseTxn().GetSucceeded() {
			errs[i] = store.ErrConflict
		}
	}
	return resp.Header.Revision, errs, nil
}

// write sends one request to etcd, if the quota and the disk have room for it. conds and ops are
// the encoded form of the transactions ts.
// The parameter bytes is the total size of their values.
func (s *Store) write(
	ctx context.Context, conds []clientv3.Cmp, ops []clientv3.Op, bytes int, ts ...store.Txn,
) (resp *clientv3.TxnResponse, err error) {
	for _, t := range ts {
		bytes += len(t.Then) * writeOverhead
	}
	bctx, cancel := s.requestContext(ctx)
	defer cancel()
	err = s.admit(bctx, priorityOf(ts), bytes)
	if errors.Is(err, store.ErrFull) {
		return nil, err
	}
	s.unconfirmed.Store(true)
	if err == nil {
		resp, err = s.txn(bctx, conds, ops)
	}
	s.unconfirmed.Store(err != nil)
	if err != nil {
		s.failed.Store(new(time.Now()))
		return nil, s.mapError(ctx, err, true)
	}
	s.failed.Store(nil)
	return resp, nil
}

// admit returns store.ErrFull if the quota or the disk has no room for a write. ctx must have a
// deadline.
func (s *Store) admit(ctx context.Context, p priority, bytes int) error {
	if err := s.checkQuota(ctx, p); err != nil {
		return err
	}
	deadline, _ := ctx.Deadline()
	admitted := make(chan error, 1)
	// Use a goroutine, because the call blocks for as long as the disk hangs.
	go func() { admitted <- s.reserve.admit(p, bytes) }()
	select {
	case err := <-admitted:
		return err
	case <-time.After(time.Until(deadline)):
		return context.DeadlineExceeded
	}
}

// fix describes which etcd versions contain a certain bug fix. It maps each minor version of etcd 3
// to the first patch release with the fix. Minor versions that are newer than all listed versions
// always contain the fix.
type fix map[int]int

var (
	// progressInOrder lists the etcd versions that fix issue 15220. They answer a watch progress
	// request only after sending all earlier events. Kubernetes also relies on this.
	progressInOrder = fix{4: 31, 5: 13}
	// freshReads lists the etcd versions that fix issue 20418. In these versions, a linearizable
	// read never returns stale data, even from a member that was paused or has lost its leadership.
	freshReads = fix{4: 42, 5: 28, 6: 9}
)

// in reports whether the given etcd version contains the bug fix f.
func (f fix) in(version string) bool {
	var major, minor, patch int
	if _, err := fmt.Sscanf(version, "%d.%d.%d", &major, &minor, &patch); err != nil {
		return false
	}
	if major != 3 {
		return major > 3
	}
	if least, known := f[minor]; known {
		return patch >= least
	}
	return minor > slices.Max(slices.Collect(maps.Keys(f)))
}

// Grant implements store.Store.
func (s *Store) Grant(ctx context.Context, ttl time.Duration) (store.LeaseID, error) {
	bctx, cancel := s.requestContext(ctx)
	defer cancel()
	seconds := int64(max(2*time.Second, ttl)+time.Second-1) / int64(time.Second)
	resp, err := repeatable(bctx, s, func(ctx context.Context, c *clientv3.Client) (*clientv3.LeaseGrantResponse, error) {
		return c.Grant(ctx, seconds) // a second lease has no keys, and expires
	})
	if err != nil {
		return 0, fmt.Errorf("grant a lease: %w", s.mapError(ctx, err, false))
	}
	return store.LeaseID(resp.ID), nil
}

// KeepAlive implements store.Store.
func (s *Store) KeepAlive(ctx context.Context, id store.LeaseID) error {
	bctx, cancel := s.requestContext(ctx)
	defer cancel()
	_, err := repeatable(bctx, s, func(ctx context.Context, c *clientv3.Client) (*clientv3.LeaseKeepAliveResponse, error) {
		return c.KeepAliveOnce(ctx, clientv3.LeaseID(id))
	})
	if err != nil {
		return fmt.Errorf("keep lease %d alive: %w", id, s.mapError(ctx, err, false))
	}
	return nil
}

// Revoke implements store.Store.
func (s *Store) Revoke(ctx context.Context, id store.LeaseID) error {
	bctx, cancel := s.requestContext(ctx)
	defer cancel()
	_, err := repeatable(bctx, s, func(ctx context.Context, c *clientv3.Client) (*clientv3.LeaseRevokeResponse, error) {
		return c.Revoke(ctx, clientv3.LeaseID(id))
	})
	if err != nil {
		return fmt.Errorf("revoke lease %d: %w", id, s.mapError(ctx, err, true))
	}
	return nil
}

// alarms returns etcd's active alarms. For the embedded etcd, it reads them from the local member
// and avoids the call AlarmList. That call adds an entry to Raft's log, so it makes every member
// sync its disk.
func (s *Store) alarms(ctx context.Context) ([]*etcdserverpb.AlarmMember, error) {
	if s.server != nil {
		return s.server.Server.Alarms(), s.closed.Err()
	}
	resp, err := repeatable(ctx, s, func(ctx context.Context, c *clientv3.Client) (*clientv3.AlarmResponse, error) {
		return c.AlarmList(ctx)
	})
	if err != nil {
		return nil, err
	}
	return resp.Alarms, nil
}
