package etcd

import (
	"context"
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// sizeTimeout limits how long a write waits for the size of an external etcd.
const sizeTimeout = 500 * time.Millisecond

// fullMargin is how many bytes a full store must shrink before it accepts users' objects again. The
// measured size includes the old pages of the last two commits. After large writes, the size
// therefore falls by megabytes although nothing was deleted. The margin keeps the store from
// treating that drop as free space.
const fullMargin = 32 << 20

const (
	// commitInterval is the period of the timer on which etcd commits its database. It is etcd's
	// default.
	commitInterval = 100 * time.Millisecond
	// reclaimCommits limits the commits for which reclaim waits. Three are enough, unless a read
	// keeps the old pages in use.
	reclaimCommits = 10
	// refreshInterval is the time between two calls of refreshSize in a full store.
	refreshInterval = 2 * time.Second
)

// priority is the importance of a write. When the quota or the disk space runs out, writes with the
// lowest priority are refused first.
type priority int64

const (
	// latencies is the priority of the latency history of checks. These writes are refused when the
	// store has used four fifths of its quota.
	latencies priority = iota - 1
	// userObjects is the priority of events and of the objects that users create.
	userObjects
	// ownObjects is the priority of nodes and of the objects that workloads create, such as the
	// pods of a Deployment.
	ownObjects
	// clusterState is the priority of all other records, such as bindings of pods to nodes,
	// statuses, verdicts and alerts. It also applies to a write that marks an object as being
	// deleted.
	clusterState
	// leadership is the priority of leader elections and node leases. If these writes fail,
	// single-instance pods stop, and no user can delete anything.
	leadership
	// removal is the priority of a write that deletes a record. Such a write is never refused.
	removal
)

// priorityOf returns the lowest priority of all writes.
func priorityOf(txns []store.Txn) priority {
	lowest := removal
	for _, t := range txns {
		for _, w := range t.Then {
			switch object, isObject := w.Value.(spec.Object); {
			case w.Value == nil:
			case w.Key.Family == store.Leader, w.Key.Family == store.NodeLeases:
				lowest = min(lowest, leadership)
			case w.Key.Family == store.CheckSeries && w.Key.Namespace == "":
				return latencies
			case !isObject, object.ObjectMeta().Deleting():
				lowest = min(lowest, clusterState)
			case w.Key.Family == store.Nodes, object.ObjectMeta().Owner != nil:
				lowest = min(lowest, ownObjects)
			default:
				return userObjects
			}
		}
	}
	return lowest
}

// checkQuota returns store.ErrFull if the store is too large for a write of the given priority.
// Users' objects may fill the quota, and each higher priority may use another eighth of the quota.
// etcd's own quota is not enough, because it has no priorities. It refuses every put, so the
// coordinators could not even elect a leader on a full store.
func (s *Store) checkQuota(ctx context.Context, p priority) error {
	var used, quota int64
	if s.server != nil && p < leadership {
		used, quota = s.UsedBytes(), s.quota
	} else if s.server == nil && p < clusterState {
		status := s.externalStatus(ctx)
		used, quota = status.GetDbSizeInUse(), externalQuota(status)
		// Also check the size of the whole file, because etcd's own quota applies to that size. The
		// file can grow although it has free pages, if they are too scattered for a large value.
		// Latencies and users' objects are refused when the file reaches 85% of etcd's quota, and
		// ownObjects when it reaches 95%.
		if size := status.GetDbSize(); quota > 0 && size >= quota+quota/16+quota/8*int64(max(p, userObjects)) {
			return fmt.Errorf("%w: etcd's file has %d MiB, which is near its quota", store.ErrFull, size>>20)
		}
	}
	// Allow the write if the quota is unknown, or does not apply to this priority. An external etcd
	// reports its quota only since version 3.6.
	if quota <= 0 {
		return nil
	}
	limit := quota
	if s.full.Load() {
		limit -= min(quota/4, fullMargin)
	}
	s.full.Store(used >= limit)
	if p == latencies {
		limit = quota / 5 * 4
	} else if p > userObjects {
		limit = quota + quota/8*int64(p)
	}
	if used < limit {
		return nil
	}
	return fmt.Errorf("%w: it has reached its quota of %d MiB", store.ErrFull, quota>>20)
}

// externalStatus returns the status of an external etcd. If the request fails, it returns the last
// known status, or nil. A full store must not accept writes just because it responds slowly.
func (s *Store) externalStatus(ctx context.Context) *etcdserverpb.StatusResponse {
	ctx, cancel := context.WithTimeout(ctx, sizeTimeout)
	defer cancel()
	status, err := repeatable(ctx, s, func(ctx context.Context, c *clientv3.Client) (*etcdserverpb.StatusResponse, error) {
		return etcdserverpb.NewMaintenanceClient(c.ActiveConnection()).Status(ctx, &etcdserverpb.StatusRequest{})
	})
	if err != nil {
		return s.lastStatus.Load()
	}
	s.lastStatus.Store(status)
	return status
}

// externalQuota returns the bytes that users' objects may fill in an external etcd, or 0 if that is
// unknown.
func externalQuota(status *etcdserverpb.StatusResponse) int64 { return status.GetDbSizeQuota() / 5 * 4 }

// UsedShare returns the used part of the quota, where 1 is all of it. It does no I/O: for an
// external etcd it uses the last known size, which Writable refreshes. It returns 0 if the quota is
// unknown.
func (s *Store) UsedShare() float64 {
	if s.server != nil {
		return float64(s.UsedBytes()) / float64(s.quota)
	}
	status := s.lastStatus.Load()
	if externalQuota(status) <= 0 {
		return 0
	}
	return float64(status.GetDbSizeInUse()) / float64(externalQuota(status))
}

// UsedBytes returns how much of its quota an embedded store uses. Free space inside the database
// file is not counted, because etcd reuses it.
func (s *Store) UsedBytes() int64 { return s.server.Server.Backend().SizeInUse() }

func (s *Store) almostFull() bool { return s.UsedBytes() >= s.quota/4*3 }

// ReclaimIfFull frees the space of deleted records in an embedded store that is almost full.
// Otherwise that takes up to 10 minutes.
func (s *Store) ReclaimIfFull(ctx context.Context) {
	if s.server == nil {
		return
	}
	if s.almostFull() {
		if err := s.reclaim(ctx); err != nil {
			s.log.Warn("cannot free space in the full store", "err", err)
		}
	}
}

// reclaim compacts the history. It does not defragment the database, because that can block the
// store for longer than a node lease lasts.
func (s *Store) reclaim(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, reclaimTimeout)
	defer cancel()
	_, err := s.client.Compact(ctx, s.server.Server.KV().Rev(), clientv3.WithCompactPhysical())
	if err != nil && !errors.Is(err, rpctypes.ErrCompacted) {
		return err
	}
	for range reclaimCommits {
		if !s.almostFull() {
			break
		}
		if err := s.refreshSize(ctx); err != nil {
			return err
		}
		wake.Sleep(ctx, commitInterval)
	}
	return nil
}

// refreshWhileFull lets a full store notice that it has room again. It runs until ctx is canceled.
func (s *Store) refreshWhileFull(ctx context.Context) {
	for {
		if !wake.Sleep(ctx, refreshInterval) {
			return
		}
		if s.checkQuota(ctx, userObjects) != nil {
			// The write fails without a quorum or on a full disk. Other parts report both, and the
			// next round tries again.
			_ = s.refreshSize(ctx)
		}
	}
}

// refreshSize writes an empty record, even above the quota, so that etcd soon updates the result of
// UsedBytes.
//
// etcd 3.7.5 measures its database only at a commit, and its timer commits only after a write
// (storage/backend/backend.go). A page counts as free two commits after its release. A full store
// refuses most writes, so it could otherwise stay full after all records are deleted.
//
// Do not force a commit instead. On a follower that receives a snapshot, Backend().ForceCommit()
// may panic, and KV().Commit() may deadlock.
func (s *Store) refreshSize(ctx context.Context) error {
	if err := s.reserve.admit(userObjects, writeOverhead); err != nil {
		return err
	}
	empty, err := s.codec.Encode(&spec.Blob{})
	if err != nil {
		return err
	}
	ctx, cancel := s.requestContext(ctx)
	defer cancel()
	_, err = s.client.Put(ctx, path(markKey), string(empty))
	return err
}
