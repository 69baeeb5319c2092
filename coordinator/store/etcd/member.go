package etcd

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/etcdserver/api/etcdhttp"
	"go.etcd.io/etcd/server/v3/etcdserver/api/membership"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/wake"
)

const peerScheme = "https://"

// maintainInterval is how often Maintain tests the disk. maxStall is how long a test may take
// before Raft's leader hands its leadership to another member. Their sum is small enough that
// another coordinator can take over within 3 s after the disk begins to hang.
const maintainInterval, maxStall = 250 * time.Millisecond, time.Second

// loneMaintainInterval replaces maintainInterval while the member is alone. It has no one to hand
// over to.
const loneMaintainInterval = 2 * time.Second

// Member is the embedded etcd as a member of a Raft cluster. Addresses have the form HOST:PORT. The
// methods that change the membership need a quorum. They don't check whether the cluster still has
// a quorum after the change. The caller must check that.
type Member struct {
	server  *etcdserver.EtcdServer
	reserve *reserve
	store   *Store
}

// Member returns the store's member of Raft, or nil for an external etcd.
func (s *Store) Member() *Member {
	if s.server == nil {
		return nil
	}
	return &Member{s.server.Server, s.reserve, s}
}

// ID returns the member's ID.
func (m *Member) ID() uint64 { return uint64(m.server.MemberID()) }

// Leads reports whether the member believes that it leads Raft.
func (m *Member) Leads() bool { return m.server.Leader() == m.server.MemberID() }

// Alone reports whether there is no other member, with or without a vote.
func (m *Member) Alone() bool {
	all := m.server.Cluster().Members()
	return len(all) == 1 && all[0].ID == m.server.MemberID()
}

// Votes reports whether the member with this ID exists and has a vote.
func (m *Member) Votes(id uint64) bool {
	other := m.server.Cluster().Member(types.ID(id))
	return other != nil && !other.IsLearner
}

// Addresses returns the addresses of all members.
func (m *Member) Addresses() (all []string) {
	for _, other := range m.server.Cluster().Members() {
		all = append(all, strings.TrimPrefix(other.PeerURLs[0], peerScheme))
	}
	return all
}

// DiskFull reports whether the disk is full, so that the member is using up its reserved space.
func (m *Member) DiskFull() bool { return m.reserve.short.Load() }

// Removed is closed when etcd begins to stop by itself. It does that when it learns that the member
// was removed.
func (m *Member) Removed() <-chan struct{} { return m.server.StoppingNotify() }

// Handler serves the other members. It trusts every request, so the caller must authenticate them.
func (m *Member) Handler() http.Handler { return etcdhttp.NewPeerHandler(m.server.Logger(), m.server) }

func raftMember(id uint64, address string, learner bool) membership.Member {
	return membership.Member{
		ID: types.ID(id), RaftAttributes: membership.RaftAttributes{PeerURLs: []string{peerScheme + address}, IsLearner: learner},
	}
}

// Advertise publishes the address at which the other members can reach this member. It does nothing
// if the address is unchanged.
func (m *Member) Advertise(ctx context.Context, address string) error {
	self := m.server.Cluster().Member(m.server.MemberID())
	if self == nil || slices.Equal(self.PeerURLs, []string{peerScheme + address}) {
		return nil
	}
	_, err := m.server.UpdateMember(ctx, raftMember(m.ID(), address, self.IsLearner))
	return err
}

// AddLearner adds a member without a vote. If a member with this ID already exists, AddLearner
// updates its address instead.
func (m *Member) AddLearner(ctx context.Context, id uint64, address string) error {
	change := m.server.AddMember
	if m.server.Cluster().Member(types.ID(id)) != nil {
		change = m.server.UpdateMember
	}
	_, err := change(ctx, raftMember(id, address, true))
	return err
}

// Promote gives a learner a vote. It fails while the learner lacks more than a tenth of the log.
func (m *Member) Promote(ctx context.Context, id uint64) error {
	_, err := m.server.PromoteMember(ctx, id)
	return err
}

// Remove removes a member for good, if it exists.
func (m *Member) Remove(ctx context.Context, id uint64) (err error) {
	if m.server.Cluster().Member(types.ID(id)) != nil {
		_, err = m.server.RemoveMember(ctx, id)
	}
	return err
}

// HandOver makes another member the leader of Raft, and waits until it leads.
func (m *Member) HandOver(ctx context.Context, id uint64) error {
	return m.server.MoveLeader(ctx, m.ID(), id)
}

// Maintain does three jobs until ctx is canceled. On a Raft follower, it refills the disk space
// that is reserved for etcd (on the leader, Commit does that). It detects when a full store has
// room again. On Raft's leader, it hands the leadership to another member if the disk hangs.
//
// Raft itself notices a hanging disk only when it writes to its log, and that write may never
// start. The reason is that a hanging commit of the database blocks all reads, and most writes wait
// for a read (seen with etcd 3.7.5).
func (m *Member) Maintain(ctx context.Context) error {
	var refreshing sync.WaitGroup
	defer refreshing.Wait()
	refreshing.Go(func() { m.store.refreshWhileFull(ctx) })
	var applied uint64
	pause := maintainInterval
	for {
		if !wake.Sleep(ctx, pause) {
			return nil
		}
		if m.Alone() {
			pause = loneMaintainInterval
			continue
		}
		pause = maintainInterval
		hanging, done := context.WithCancel(ctx)
		go m.handOverUntil(hanging)
		// Rev blocks while a commit of the database is running, so it detects a hanging disk.
		m.server.KV().Rev()
		m.reserve.mu.Lock()
		index := m.server.AppliedIndex()
		followerHasWritten := index != applied && !m.Leads()
		if followerHasWritten || m.DiskFull() {
			applied = index
			m.reserve.renew()
		}
		m.reserve.mu.Unlock()
		done()
	}
}

// handOverUntil waits for maxStall, and then tries to give Raft's leadership to another member. It
// repeats this until ctx ends.
func (m *Member) handOverUntil(ctx context.Context) {
	for {
		if !wake.Sleep(ctx, maxStall) {
			return
		}
		// Despite its name, this call does not stop the member. On a follower, it does nothing.
		_ = m.server.TryTransferLeadershipOnShutdown()
	}
}

// Local returns a store whose Get reads this member's copy, which needs no quorum. The copy may be
// out of date. Local first waits until a new member has received its first records. For an external
// etcd, it returns s.
func (s *Store) Local(ctx context.Context) (store.Store, error) {
	m := s.Member()
	if m == nil {
		return s, nil
	}
	for m.server.KV().Rev() <= 1 {
		select {
		case <-m.server.ReadyNotify():
			return localStore{s}, nil
		case <-m.Removed():
			return nil, store.ErrRemoved
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-time.After(20 * time.Millisecond):
		}
	}
	return localStore{s}, nil
}

type localStore struct{ *Store }

func (s localStore) Get(ctx context.Context, k store.Key) (store.Record, error) {
	return s.getRecord(ctx, k, clientv3.WithSerializable())
}
