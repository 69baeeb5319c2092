// Package lease is the coordinator's side of node leases. A node may run fenced pods (pods that
// must never run twice) only while its lease is valid.
//
// The package opens a lease for each session of an agent, and acknowledges renewals without writing
// to the store. Before the leader moves fenced pods, it seals the lease of their node, which means
// that further renewals are refused. The package then stores how long the leader must wait before
// it moves the pods. An agent that has lost its connection may continue to renew the lease of its
// previous session, also with a new leader, and also through a follower (forwarded.go). Before a
// graceful shutdown, the package extends all leases (shutdown.go).
//
// The protocol rules are in fence.Grantor. This package adds the clock, the store and a lock per
// node.
package lease

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

// Errors that reject or end a session.
var (
	ErrNodeNameTaken = fence.ErrNameTaken
	ErrSessionStale  = fence.ErrStale
	ErrQuarantined   = fence.ErrQuarantined
	ErrSealed        = fence.ErrNotOpen
)

// Config configures Leases.
type Config struct {
	// Grantor identifies the leader's term, which is one period of its leadership.
	Grantor string
	// Wait is how long after the call of New an earlier leader may still acknowledge renewals.
	Wait time.Duration
	// Revisions decide which sessions of earlier leaders may be resumed.
	Revisions fence.Revisions
	// TTL is how long an acknowledged renewal is valid, from 3 s to 10 min.
	TTL time.Duration
	// Now reads a monotonic clock.
	Now func() time.Duration
	// Certain reports whether this coordinator is sure that it still leads. Only then may it
	// acknowledge a renewal. A nil function is treated as always true. Certain must not block,
	// because Renew calls it while holding a node's lock.
	Certain func() bool
}

// ErrUncertain means that this coordinator cannot be sure that it still leads (see Config.Certain).
var ErrUncertain = errors.New("another coordinator may have taken over")

// Hello is an agent's request to open a lease. It identifies the agent and its session.
type Hello struct {
	Node string
	fence.Hello
}

// Opened describes a newly opened lease.
type Opened struct {
	// Revision is the revision at which the lease was stored. The session's assignments must be
	// read at this revision or later.
	Revision int64
	// TTL is the maximum duration of the lease after each renewal.
	TTL time.Duration
	// RenewEvery is the agent's renewal interval.
	RenewEvery time.Duration
}

// Ack acknowledges a renewal.
type Ack struct{ TTL time.Duration }

// Activity summarizes a node's session and renewals for the leader.
type Activity struct {
	// Ago is the time since the node last opened or renewed its lease.
	Ago time.Duration
	// Seen is true if the node has opened or renewed its lease since this coordinator became the
	// leader.
	Seen bool
	// Connected is true while the agent has an open session, or has reconnected to renew the lease
	// of its previous session (see Resume).
	Connected bool
	// Resumed is true if the agent has lost its session's connection and renews the old lease
	// through Leases.Resume. It becomes false when the agent has received all its pods in a new
	// session.
	Resumed bool
	// Expired is true if the node's lease has certainly expired, even with the worst clock drift.
	// It also accounts for renewals that earlier leaders have acknowledged.
	Expired bool
	// Exited is true if the agent is known to have ended while its machine was still running.
	// Either the agent has announced a restart, or its session has closed soon after a renewal. A
	// quick close must come from the node's machine: if the machine had failed, the coordinator
	// would have needed many seconds to notice that and close the session.
	Exited bool
	// RestartGrace is the time that remains for a planned restart of the agent. It is 0 if the
	// agent has not announced a restart.
	RestartGrace time.Duration
	// RoundTrips has what the agent has measured with this leader. An agent of version 0.1.0
	// measures nothing.
	RoundTrips spec.RoundTrips
}

// slot is the lease state of one node. The leader can seal a lease, which means that further
// renewals are refused. The mutex makes sure that no concurrent renewal is acknowledged after that.
// Never block while holding the mutex.
type slot struct {
	mu              sync.Mutex
	grantor         *fence.Grantor
	session         int64 // number of the open session, or 0
	lastSeen        time.Duration
	seen            bool
	opened          bool // true if the node has opened a session with this leader
	resumed         bool // see Activity.Resumed
	exited          bool // see Activity.Exited
	onlyForwarded   bool // true while this leader has heard from the node only through followers
	restartDeadline time.Duration
	roundTrips      spec.RoundTrips
	lower           *pendingWrite // a queued write that resets an extended lease to the normal TTL; see lowerAll
}

// renewedWithin reports whether the last renewal is at most that old. A distant node gets more
// time. The caller holds s.mu.
func (s *slot) renewedWithin(now, age time.Duration) bool {
	roundTrip, _ := s.roundTrips.Smallest()
	return now-s.lastSeen <= age+spec.RenewalDelay(roundTrip)
}

// pendingWrite is a write that restores the normal TTL of a lease that was extended for a shutdown.
// The write succeeds only if the stored lease still has the given revision.
type pendingWrite struct {
	rec      fence.Record
	revision int64
}

// Leases manages the leases of all nodes. It is safe for concurrent use.
type Leases struct {
	cfg    Config
	store  store.Store
	writes *store.Batcher
	cache  *store.Cache
	log    *slog.Logger
	start  time.Duration
	wake   chan struct{}
	// takeoverEnd is the last time at which a lease is resumed through a follower.
	takeoverEnd time.Duration

	mu       sync.Mutex
	slots    map[string]*slot
	opening  map[string]int // the running calls of Open, by node
	lastOpen time.Duration  // when the last session opened; initially, when this coordinator became the leader
	// returned counts the nodes that have opened or directly resumed a lease here. lastReturn is
	// when it last grew. Initially, that is when this coordinator became the leader.
	returned   int
	lastReturn time.Duration
	// arrival is the latest time at which any node opened or resumed its first session with this
	// leader. Initially, it is the time at which this coordinator became the leader.
	arrival   time.Duration
	extending bool // true once shutdown has begun; a lease that opens then also gets the longer TTL
}

// New returns the Leases for a coordinator that has just become the leader. The cache must contain
// all writes of earlier leaders.
func New(cfg Config, s store.Store, c *store.Cache, log *slog.Logger) (*Leases, error) {
	if err := fence.CheckTTL(cfg.TTL); err != nil {
		return nil, err
	}
	if cfg.Certain == nil {
		cfg.Certain = func() bool { return true }
	}
	return &Leases{
		cfg: cfg, store: s, cache: c, log: log, start: cfg.Now() + cfg.Wait, wake: make(chan struct{}, 1), slots: map[string]*slot{},
		writes: store.NewBatcher(s), lastOpen: cfg.Now(), arrival: cfg.Now(), lastReturn: cfg.Now(),
		opening: map[string]int{}, takeoverEnd: cfg.Now() + takeoverTime(c.View().Len(store.NodeLeases)),
	}, nil
}

func key(node string) store.Key { return store.Key{Family: store.NodeLeases, Name: node} }

// Record converts a stored lease for package fence. It returns the zero Record for nil.
func Record(l *spec.NodeLease) fence.Record {
	if l == nil {
		return fence.Record{}
	}
	return fence.Record{
		State: fence.State(l.State), Grantor: l.Grantor, Session: l.Session,
		Incarnation: fence.Incarnation{DataDirID: l.DataDirID, Boot: l.Boot, Directory: l.Directory, Machine: l.Machine},
		TTL:         l.TTL, Remaining: l.Remaining, Quarantined: l.Quarantined,
	}
}

// Spec converts a lease to its stored form.
func Spec(r fence.Record) *spec.NodeLease {
	return &spec.NodeLease{
		State: spec.LeaseState(r.State), Grantor: r.Grantor, Session: r.Session,
		DataDirID: r.DataDirID, Boot: r.Boot, Directory: r.Directory, Machine: r.Machine,
		TTL: r.TTL, Remaining: r.Remaining, Quarantined: r.Quarantined,
	}
}

// slot returns the in-memory lease state of a node. On first use, it loads that state from the
// store's cache.
func (l *Leases) slot(node string) *slot {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := l.slots[node]
	if s == nil {
		rec, revision, _ := store.Get[*spec.NodeLease](l.cache.View(), key(node))
		s = &slot{grantor: fence.NewGrantor(l.cfg.Grantor, l.cfg.TTL, Record(rec), revision, l.start, l.cfg.Now())}
		l.slots[node] = s
	}
	return s
}

// reload updates the node's lease state s directly from the store, without using the cache.
func (l *Leases) reload(ctx context.Context, node string, s *slot) error {
	rec, err := l.store.Get(ctx, key(node))
	if errors.Is(err, store.ErrNotFound) {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.grantor.Missing()
		return nil
	}
	if err != nil {
		return fmt.Errorf("read lease of node %s: %w", node, err)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.grantor.Observe(l.cfg.Now(), Record(rec.Value.(*spec.NodeLease)), rec.Revision)
	return nil
}

// Open stores an open lease for a new session. It returns an error if the session is rejected. The
// agent's Hello message counts as the first renewal.
func (l *Leases) Open(ctx context.Context, h Hello) (Opened, error) {
	received := l.cfg.Now()
	l.countOpening(h.Node, 1)
	defer l.countOpening(h.Node, -1)
	s := l.slot(h.Node)
	// The first attempt uses the lease in memory, which may be out of date. That is safe, because
	// the write is conditional.
	// After a refusal or a conflict, the next attempt first reads the lease from the store.
	for fresh := false; ; fresh = true {
		if !l.cfg.Certain() {
			return Opened{}, fmt.Errorf("node %s: %w", h.Node, ErrUncertain)
		}
		if fresh {
			if err := l.reload(ctx, h.Node, s); err != nil {
				return Opened{}, err
			}
		}
		s.mu.Lock()
		rec, err := s.grantor.Admit(l.cfg.Now(), h.Hello)
		_, revision := s.grantor.Record()
		s.mu.Unlock()
		if err != nil && !fresh {
			continue
		}
		if err != nil {
			return Opened{}, fmt.Errorf("node %s: %w", h.Node, err)
		}
		opened, err := l.write(ctx, h.Node, rec, revision)
		if errors.Is(err, store.ErrConflict) {
			continue
		}
		if err != nil {
			return Opened{}, fmt.Errorf("open lease of node %s: %w", h.Node, err)
		}
		if err := l.markOpen(ctx, h, s, received, rec, opened); err != nil {
			return Opened{}, fmt.Errorf("node %s: %w", h.Node, err)
		}
		return Opened{Revision: opened, TTL: rec.TTL, RenewEvery: fence.RenewInterval(l.cfg.TTL)}, nil
	}
}

// markOpen records that a session is open. It returns ErrSealed if the coordinator has already seen
// a later revision of the node's lease.
func (l *Leases) markOpen(ctx context.Context, h Hello, s *slot, received time.Duration, rec fence.Record, revision int64) error {
	s.mu.Lock()
	if !s.grantor.Opened(received, rec, revision) {
		s.mu.Unlock()
		return ErrSealed
	}
	if !s.hasReturned() {
		l.countReturn()
	}
	first := !s.opened
	s.opened = true
	s.session = h.Session
	s.lastSeen = received
	s.seen = true
	s.restartDeadline = 0
	s.exited = false
	s.onlyForwarded = false
	s.mu.Unlock()
	l.mu.Lock()
	extending := l.extending
	l.lastOpen = l.cfg.Now()
	if first {
		l.arrival = l.lastOpen
	}
	l.mu.Unlock()
	if extending {
		l.extendOne(ctx, h.Node, s)
	}
	return nil
}

// write stores the lease rec if the stored lease still has the given revision. If the outcome of
// the write is unknown, it reads the lease again to find out whether the write succeeded.
func (l *Leases) write(ctx context.Context, node string, rec fence.Record, revision int64) (int64, error) {
	rev, err := l.writes.Commit(ctx, store.Swap(key(node), revision, Spec(rec)))
	if !errors.Is(err, store.ErrUnknown) {
		return rev, err
	}
	now, readErr := l.store.Get(ctx, key(node))
	if readErr == nil && now.Revision > revision && Record(now.Value.(*spec.NodeLease)) == rec {
		return now.Revision, nil
	}
	return 0, err
}

// Renew acknowledges a renewal. It does no I/O. If it returns ErrUncertain, the renewal still shows
// that the node is alive, but the caller must not acknowledge it. After any other error, the
// session must end.
//
// Pass synced=true once the agent has received all pods that are assigned to its node. maxRemaining
// is the longest time for which any fenced pod on the node may still run without another renewal. A
// fenced pod is a pod that must never run twice.
func (l *Leases) Renew(node string, session int64, synced bool, maxRemaining time.Duration) (Ack, error) {
	s := l.slot(node)
	s.mu.Lock()
	defer s.mu.Unlock()
	now := l.cfg.Now()
	ttl, err := s.grantor.Renew(now, session)
	if err != nil {
		return Ack{}, fmt.Errorf("node %s session %d: %w", node, session, err)
	}
	// An agent can't run pods until it has received the list of its pods. Until then, leave
	// lastSeen unchanged, so that the agent's renewals don't make the node Ready.
	if synced {
		s.lastSeen = now
		s.resumed = false
	}
	if !l.cfg.Certain() {
		return Ack{}, fmt.Errorf("node %s session %d: %w", node, session, ErrUncertain)
	}
	if rec, ok := s.grantor.LowerTTL(maxRemaining); ok && s.lower == nil {
		_, revision := s.grantor.Record()
		s.lower = &pendingWrite{rec, revision}
		wake.Notify(l.wake)
	}
	return Ack{TTL: ttl}, nil
}

// Resume is like Renew, for a session whose connection has ended. An earlier leader may have opened
// that session. If Resume returns ErrSealed, the lease can't be renewed any more, and the agent
// must open a new session.
func (l *Leases) Resume(h Hello) (Ack, error) {
	s := l.slot(h.Node)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err := s.grantor.Resume(h.Hello, l.cfg.Revisions); err != nil {
		return Ack{}, err
	}
	now := l.cfg.Now()
	if !s.hasReturned() {
		l.countReturn()
		l.mu.Lock()
		l.arrival = now
		l.mu.Unlock()
	}
	s.onlyForwarded = false
	return l.renewResumedLocked(s, h.Session, now)
}

// renewResumedLocked handles the renewal of a session that the node's Grantor has resumed. The
// caller holds s.mu.
func (l *Leases) renewResumedLocked(s *slot, session int64, now time.Duration) (Ack, error) {
	s.session = session
	s.lastSeen = now
	s.seen = true
	s.resumed = true
	s.exited = false
	ttl, err := s.grantor.Renew(now, session)
	if !l.cfg.Certain() {
		return Ack{}, ErrUncertain
	}
	return Ack{TTL: ttl}, err
}

// Revision returns the revision of the node's stored lease, or false if the given session is over.
// Callers make their writes conditional on this revision, so that an old session cannot write.
//
// The revision can change during a session: when the TTL is extended for a shutdown, and when it
// returns to normal.
func (l *Leases) Revision(node string, session int64) (int64, bool) {
	s := l.slot(node)
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.grantor.Revision(session)
}

// promptClose is used to distinguish an agent that has exited from a machine that has stopped
// responding. If a session ends within this time after the last renewal, the agent has exited (see
// Activity.Exited). The value allows for one late renewal.
const promptClose = 2 * time.Second

// Closed records that a session has disconnected. Its lease stays valid until it expires.
func (l *Leases) Closed(node string, session int64) {
	s := l.slot(node)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.session == session {
		s.session = 0
		s.exited = s.exited || s.renewedWithin(l.cfg.Now(), promptClose)
	}
}

// Bye records that an agent is shutting down. The agent expects to be back within the given
// duration.
func (l *Leases) Bye(node string, session int64, restart time.Duration) {
	s := l.slot(node)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.session == session {
		s.restartDeadline = l.cfg.Now() + restart
		s.exited = true
	}
}

// RecordRoundTrip records how long a node has waited for an acknowledgement. It is kept only in
// memory, and has no effect on the lease.
func (l *Leases) RecordRoundTrip(node string, roundTrip time.Duration) {
	s := l.slot(node)
	s.mu.Lock()
	defer s.mu.Unlock()
	s.roundTrips.Add(roundTrip)
}

// Activity returns the current state of a node's session and lease.
func (l *Leases) Activity(node string) Activity {
	s := l.slot(node)
	s.mu.Lock()
	defer s.mu.Unlock()
	now := l.cfg.Now()
	a := Activity{
		Connected: s.session != 0, Resumed: s.resumed, Seen: s.seen, Expired: s.grantor.Expired(now),
		Exited: s.exited, RestartGrace: max(0, s.restartDeadline-now), RoundTrips: s.roundTrips,
	}
	if s.seen {
		a.Ago = now - s.lastSeen
	}
	// The agent has had enough time to come to this leader itself.
	if s.onlyForwarded && now > l.takeoverEnd {
		a.Connected = false
		a.Resumed = false
	}
	return a
}

// arrivalPerNode is the extra time, per node of the cluster, that agents get to reconnect to a new
// leader. Without it, the leader of a large cluster could conclude too early that the agents can't
// reach it. It would then hand over its leadership, and all agents would have to reconnect again.
const arrivalPerNode = 5 * time.Millisecond

// Renewing counts the nodes that have renewed their leases within the given time. The second result
// is true if agents are still connecting, which means that a session has opened within the given
// time. A longer time applies to a node's first session with this leader: arrivalPerNode is added
// for each node of the cluster, up to a third of the TTL. A node that has reached only a follower
// does not count.
func (l *Leases) Renewing(within time.Duration) (nodes int, opened bool) {
	now := l.cfg.Now()
	for _, s := range l.allSlots() {
		s.mu.Lock()
		if s.session != 0 && !s.onlyForwarded && s.renewedWithin(now, within) {
			nodes++
		}
		s.mu.Unlock()
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	longer := min(time.Duration(len(l.slots))*arrivalPerNode, l.cfg.TTL/3)
	return nodes, now-l.lastOpen <= within || now-l.arrival <= within+longer
}

const (
	// maxReturnTime is the longest time after a leader change in which Returning can report that
	// leases are still returning.
	maxReturnTime = time.Minute
	// returnPause lets Returning become false earlier. If no lease has returned for this time, no
	// further ones are expected.
	returnPause = 2 * time.Second
	// returnedPercent is the share of the nodes after which the rest is no crowd. A large fleet
	// always has some dead nodes.
	returnedPercent = 95
)

// hasReturned reports whether the node has come to this leader itself, and not only through a
// follower. The caller must hold s.mu.
func (s *slot) hasReturned() bool { return s.seen && !s.onlyForwarded }

// countReturn records that a node has come to this leader itself for the first time, to open or
// resume its lease.
func (l *Leases) countReturn() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.returned++
	l.lastReturn = l.cfg.Now()
}

// Returning reports whether nodes are still coming to this leader for the first time. A node that
// has resumed its lease directly has returned, although it still waits for its new session. One
// that has only reached a follower has not.
func (l *Leases) Returning() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := l.cfg.Now()
	mostAreBack := 100*l.returned >= returnedPercent*l.cache.View().Len(store.NodeLeases)
	return now-l.start < maxReturnTime && now-l.lastReturn < returnPause && !mostAreBack
}

// Run watches the stored leases until ctx is canceled. It seals a lease (refuses further renewals)
// when the leader asks for that. If a coordinator has extended leases before its shutdown, Run
// restores their normal TTL.
func (l *Leases) Run(ctx context.Context) error {
	var lowering sync.WaitGroup
	defer lowering.Wait()
	lowering.Go(func() {
		for {
			if !wake.Wait(ctx, l.wake) {
				return
			}
			l.lowerAll(ctx)
		}
	})
	l.cache.Follow(ctx, func(v *store.View) {
		for rec := range v.All(store.NodeLeases) {
			l.observe(ctx, rec)
		}
	}, func(changes store.Changes) {
		for _, c := range changes.Changes {
			if c.Key.Family == store.NodeLeases && c.Record != nil {
				l.observe(ctx, c.Record)
			}
		}
		if slices.ContainsFunc(changes.Changes, deletesLease) {
			l.forgetDeletedNodes()
		}
	})
	return nil
}

// observe handles a lease record from the store. If the leader has asked to seal the lease, observe
// makes sure that no further renewal is acknowledged. It then stores how long the lease remains
// valid, and retries that write on errors. This also works for a lease that an earlier leader has
// granted.
func (l *Leases) observe(ctx context.Context, r *store.Record) {
	node := r.Key.Name
	s := l.slot(node)
	for ctx.Err() == nil {
		s.mu.Lock()
		s.grantor.Observe(l.cfg.Now(), Record(r.Value.(*spec.NodeLease)), r.Revision)
		rec, ok := s.grantor.Seal(l.cfg.Now())
		_, revision := s.grantor.Record()
		s.mu.Unlock()
		if !ok {
			return
		}
		err := l.update(ctx, node, s, rec, revision)
		switch {
		case err == nil:
			l.log.Info("lease sealed", "node", node, "remaining", rec.Remaining, "quarantined", rec.Quarantined)
			return
		case errors.Is(err, store.ErrConflict):
			return // the watch will deliver the newer record
		}
		l.log.Warn("cannot seal lease, retrying", "node", node, "err", err)
		wake.Sleep(ctx, 100*time.Millisecond)
	}
}

// update writes a node's lease to the store. If the write succeeds, it also updates the lease in
// memory.
func (l *Leases) update(ctx context.Context, node string, s *slot, rec fence.Record, revision int64) error {
	written, err := l.write(ctx, node, rec, revision)
	if err == nil {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.grantor.Written(l.cfg.Now(), rec, written)
	}
	return err
}
