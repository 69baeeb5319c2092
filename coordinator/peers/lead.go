package peers

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/alert/rules"
	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/store"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// heartbeatInterval is the time between two heartbeats to a follower.
	heartbeatInterval = 250 * time.Millisecond
	// loneInterval replaces heartbeatInterval while the leader has no followers. It then only
	// records that the cluster has a leader.
	loneInterval = maxSilence / 2
	// maxAnswerGap is the longest time between two responses of a follower, unless it or the leader
	// is overloaded.
	maxAnswerGap = 3 * heartbeatInterval
	// handOverTimeout limits a hand-over.
	handOverTimeout = time.Second
	// maxClockOffset is the largest difference between the clocks of a follower and the leader that
	// causes no warning. The follower's time comes from a heartbeat response, which may take up to
	// maxSilence to arrive. So the limit must be larger than that.
	maxClockOffset = 2 * maxSilence
	// maxLag is the number of revisions that a coordinator may lack and still count as in sync.
	maxLag = 1000
	// handOverBurst is the number of times that a coordinator may pass on the leadership by its own
	// decision in quick succession. After that, it may do so once per handOverPause. Without a
	// limit, the leadership could circle among coordinators that are equally bad. The burst allows
	// a retry, because a hand-over can fail, or an election can undo it.
	handOverPause, handOverBurst = 30 * time.Second, 3
)

var errLaterTerm = errors.New("another coordinator has begun a later term")

// Followers is the leader's view of the other coordinators during one term. It serves the calls
// that need the leader, and is safe for concurrent use.
type Followers struct {
	*Peers
	musterv1.UnsafeCoordinatorServiceServer
	peerv1.UnsafePeerServiceServer

	term     *election.Term
	termDeps TermDeps
	began    time.Time
	// changing is held during a change of the membership.
	changing sync.Mutex

	answersMu sync.Mutex
	answers   map[string]answer // by ID
}

// answer is a follower's latest response to a heartbeat.
type answer struct {
	*peerv1.HeartbeatResponse
	at  time.Time
	lag int64
	// advanced is the last time at which the follower's copy of the store was up to date, or had
	// made progress.
	advanced time.Time
	// slow is when a response last came after a pause of more than maxAnswerGap.
	slow     time.Time
	distance distance
}

// TermDeps has the functions that Followers needs from components that run only on the leader.
type TermDeps struct {
	// Admit checks the token of a joining coordinator, and returns its credentials. It calls the
	// callback before it uses up the token, and fails if the callback does.
	Admit func(ctx context.Context, req *peerv1.JoinRequest, check func() error) (*peerv1.JoinResponse, error)
	// Revoke ends the credentials that belong to a removed coordinator.
	Revoke func(ctx context.Context, name string) error
	// Reach tests the address of a joining coordinator, as ReachJoining does.
	Reach func(ctx context.Context, address string) error
	// Nodes returns the number of nodes that renew their leases on time, and reports whether more
	// are arriving.
	Nodes func() (onTime int, arriving bool)
	// HandingOver is called before each attempt to hand over, while the term can still write. It
	// may be nil.
	HandingOver func(context.Context)
	// SteadyTime returns the steady time of the term's clock.
	SteadyTime func() time.Time
}

// Followers returns the leader's view of the other coordinators, for a new term (period of
// leadership). The caller must call Run on the result.
func (p *Peers) Followers(t *election.Term, deps TermDeps) *Followers {
	return &Followers{Peers: p, term: t, termDeps: deps, began: time.Now(), answers: map[string]answer{}}
}

// LastLeader returns when the cluster last had a leader, or zero if that is unknown. If this
// coordinator has had no contact for some time, it asks the others, which takes up to 250 ms.
// Deps.Memory then gets their answers too. Call it before Followers.Run.
func (p *Peers) LastLeader(ctx context.Context) time.Time {
	last, _ := p.Contact()
	// The contact also looks recent after a suspend or a freeze. Only the Memory knows better.
	if max(time.Since(last), p.deps.Memory.Last().Age) < maxSilence+electionTime {
		return last
	}
	ctx, cancel := context.WithTimeout(ctx, heartbeatInterval)
	defer cancel()
	var mu sync.Mutex
	var asking sync.WaitGroup
	p.ask(ctx, &asking, &peerv1.HeartbeatRequest{}, func(resp *peerv1.HeartbeatResponse) {
		mu.Lock()
		defer mu.Unlock()
		if at := time.Now().Add(-resp.GetSinceLeader().AsDuration()); resp.GetSinceLeader() != nil && at.After(last) {
			last = at
		}
		if steady := resp.GetLeaderSteadyTime(); steady != nil {
			p.deps.Memory.Learn(steady.AsTime(), resp.GetLeaderSteadyAge().AsDuration())
		}
	})
	asking.Wait()
	return last
}

// Yield is called when this coordinator's etcd member has won a Raft election. If the previous
// leader is still active, Yield gives Raft's leadership back to it, and reports whether it did. In
// a large fleet, a leader that is busy for a moment can cause such an election.
// Changing the leader would then cost a full sync of every node, and make the next leader even
// busier.
func (p *Peers) Yield(ctx context.Context) bool {
	nodes := p.deps.Cache.View().Len(store.NodeLeases)
	if nodes < locator.LargeFleet {
		return false
	}
	// Ask the other coordinators whether one of them is still the leader. If the leader is dead,
	// this wait does not delay the takeover, because agents wait longer than this timeout for a
	// silent leader anyway.
	question, cancel := context.WithTimeout(ctx, time.Duration(nodes)*locator.SpreadPerNode/2)
	defer cancel()
	var leader atomic.Uint64
	var asking sync.WaitGroup
	p.ask(question, &asking, &peerv1.HeartbeatRequest{}, func(resp *peerv1.HeartbeatResponse) {
		if resp.GetKeepsTerm() && !resp.GetDiskFull() {
			leader.Store(Member{ID: resp.GetId()}.raftID())
			cancel()
		}
	})
	asking.Wait()
	if leader.Load() == 0 {
		return false
	}
	ctx, cancel = context.WithTimeout(ctx, handOverTimeout)
	defer cancel()
	err := p.deps.Raft.HandOver(ctx, leader.Load())
	p.deps.Log.Warn("returning Raft to the leader, which was only slow", "err", err)
	return err == nil || !p.Leads()
}

// AllAnswer reports whether all other coordinators answer within 2 s.
func (p *Peers) AllAnswer(ctx context.Context) bool {
	var answers atomic.Int64
	var asking sync.WaitGroup
	p.ask(ctx, &asking, &peerv1.HeartbeatRequest{}, func(*peerv1.HeartbeatResponse) { answers.Add(1) })
	asking.Wait()
	return int(answers.Load()) >= len(p.Members())-1
}

// ask starts a heartbeat to each other coordinator, and passes the responses to the callback.
func (p *Peers) ask(ctx context.Context, asking *sync.WaitGroup, req *peerv1.HeartbeatRequest, answered func(*peerv1.HeartbeatResponse)) {
	for _, m := range p.Members() {
		if m.ID == p.cfg.ID || m.Address == p.cfg.Address {
			continue
		}
		asking.Go(func() {
			ctx, cancel := context.WithTimeout(ctx, maxSilence)
			defer cancel()
			if conn, err := p.Conn(m.Address); err == nil {
				if resp, err := peerv1.NewPeerServiceClient(conn).Heartbeat(ctx, req); err == nil {
					answered(resp)
				}
			}
		})
	}
}

// Run sends heartbeats to the other coordinators until ctx ends, so that they know the leader. It
// gives a vote to new coordinators (learners) that are in sync, and hands over if another
// coordinator would be a better leader.
func (f *Followers) Run(ctx context.Context) error {
	self := &Leader{Self: true, Address: f.cfg.Address, term: f.term.ID, revision: f.term.Revision}
	f.handingOver.Store(false)
	f.deps.Memory.Hear(self.term, f.termDeps.SteadyTime())
	f.mu.Lock()
	f.followLocked(self)
	f.mu.Unlock()
	var working sync.WaitGroup
	defer working.Wait()
	defer f.forget(self)
	// End the term when a later leader sends a heartbeat. If this coordinator's disk hangs, it
	// can't learn that from the store.
	defer context.AfterFunc(self.Context, func() { f.term.End(errLaterTerm) })()
	working.Go(func() { f.supervise(ctx) })
	for ctx.Err() == nil {
		// If the store has not confirmed the leadership recently, this leader may be cut off. It
		// then sends no heartbeats, so that followers stop passing calls to it.
		if f.term.Certain() {
			req := &peerv1.HeartbeatRequest{
				Term: self.term, Revision: self.revision, Address: self.Address, SteadyTime: timestamppb.New(f.termDeps.SteadyTime()),
			}
			f.mu.Lock()
			f.hearLocked(req)
			f.mu.Unlock()
			revision := f.deps.Cache.View().Revision()
			sent := time.Now()
			f.ask(ctx, &working, req, func(resp *peerv1.HeartbeatResponse) { f.record(resp, revision, sent) })
		}
		f.awaitNextHeartbeat(ctx)
	}
	return nil
}

// awaitNextHeartbeat blocks until the next heartbeat is due, or until ctx ends. For the first
// follower, it is due at once.
func (f *Followers) awaitNextHeartbeat(ctx context.Context) {
	if f.hasOthers(f.deps.Cache.View()) {
		wake.Sleep(ctx, heartbeatInterval)
		return
	}
	ctx, cancel := context.WithTimeout(ctx, loneInterval)
	defer cancel()
	f.deps.Cache.WaitUntil(ctx, f.hasOthers)
}

// record keeps the response to a heartbeat that the leader has sent at the given revision and time.
func (f *Followers) record(resp *peerv1.HeartbeatResponse, revision int64, sent time.Time) {
	f.answersMu.Lock()
	defer f.answersMu.Unlock()
	was := f.answers[resp.GetId()]
	now := answer{resp, time.Now(), max(0, revision-resp.GetRevision()), time.Now(), was.slow, was.distance}
	now.distance.measure(sent)
	if !was.at.IsZero() && now.at.Sub(was.at) > maxAnswerGap {
		now.slow = now.at
	}
	if now.lag > 0 && now.GetRevision() == was.GetRevision() {
		now.advanced = was.advanced
	}
	f.answers[resp.GetId()] = now
}

// status is a coordinator as the leader sees it.
type status struct {
	Member
	answer
	self, votes, reachable bool
}

// ready reports whether the coordinator has a current copy of the store. A coordinator still
// answers heartbeats if its disk hangs, or if it has lost its external etcd. In a quiet cluster,
// its lag then stays small for hours. So its revision must also advance.
func (s status) ready() bool {
	if s.self {
		return true
	}
	closeBehind := s.GetRevision() > 0 && s.lag <= maxLag
	advancing := s.at.Sub(s.advanced) < maxSilence
	return s.reachable && closeBehind && advancing
}

func (f *Followers) statuses() (all []status) {
	raft := f.deps.Raft
	members := f.Members()
	f.answersMu.Lock()
	defer f.answersMu.Unlock()
	for _, m := range members {
		s := status{Member: m, answer: f.answers[m.ID], self: m.ID == f.cfg.ID, votes: raft == nil || raft.Votes(m.raftID())}
		s.reachable = s.self || time.Since(s.at) < maxSilence
		all = append(all, s)
	}
	return all
}

// count returns the number of coordinators that have a vote. The result spare is how many more of
// them may fail before the cluster stops.
// spare is negative if the cluster has no quorum.
func (f *Followers) count(all []status) (voters, spare int) {
	for _, s := range all {
		if s.votes {
			voters++
			if s.ready() {
				spare++
			}
		}
	}
	if f.deps.Raft == nil {
		return voters, spare - 1
	}
	return voters, spare - (voters/2 + 1)
}

// settled is like statuses, but a new leader first waits up to 1 s for the responses to its first
// heartbeats.
// Without them, all followers would look dead.
func (f *Followers) settled() []status {
	for {
		all := f.statuses()
		allAnswered := !slices.ContainsFunc(all, func(s status) bool { return !s.reachable })
		if allAnswered || time.Since(f.began) > time.Second {
			return all
		}
		time.Sleep(10 * time.Millisecond)
	}
}

// List describes all coordinators.
func (f *Followers) List() *musterv1.ListCoordinatorsResponse {
	all := f.settled()
	voters, spare := f.count(all)
	resp := &musterv1.ListCoordinatorsResponse{FailuresTolerated: int32(max(0, spare))}
	for _, s := range all {
		// Stopping a coordinator that is already unreachable changes nothing, as long as the others
		// still have a quorum.
		alreadyAway := !s.reachable && spare == 0
		c := &musterv1.Coordinator{
			Name: s.Name, Role: musterv1.CoordinatorRole_COORDINATOR_ROLE_FOLLOWER, Address: s.Address, Version: s.Version,
			Reachable: s.reachable, Lag: s.lag, Message: f.problem(s, voters), MayStop: spare > 0 || !s.votes || alreadyAway,
		}
		if s.self {
			c.Role = musterv1.CoordinatorRole_COORDINATOR_ROLE_LEADER
		} else if !s.votes {
			c.Role = musterv1.CoordinatorRole_COORDINATOR_ROLE_LEARNER
		}
		resp.Coordinators = append(resp.Coordinators, c)
	}
	return resp
}

// Facts describes the coordinators for alerts.
func (f *Followers) Facts() rules.Control {
	all := f.settled()
	voters, spare := f.count(all)
	facts := rules.Control{FailuresTolerated: spare}
	for _, s := range all {
		c := rules.Coordinator{Name: s.Name}
		c.Host, _, _ = net.SplitHostPort(s.Address)
		if stalled := !s.ready() && !s.GetDiskFull(); stalled || !s.reachable {
			c.Absence = f.problem(s, voters)
		}
		facts.Coordinators = append(facts.Coordinators, c)
	}
	return facts
}

func (f *Followers) problem(s status, voters int) string {
	switch raft := f.deps.Raft; {
	case !s.reachable && s.Version == "":
		return "has joined, but not started"
	case !s.reachable && s.at.IsZero():
		return fmt.Sprintf("no answer for at least %v", time.Since(f.began).Round(time.Second))
	case !s.reachable:
		return fmt.Sprintf("no answer for %v", time.Since(s.at).Round(time.Second))
	case s.GetDiskFull(), s.self && raft != nil && raft.DiskFull():
		return "its disk is full"
	case !s.ready():
		return "is catching up with the store"
	case !s.votes && voters%2 == 1:
		return "gets its vote together with one more coordinator, because an even number of voters survives no more losses"
	}
	return ""
}

// clockWarnings describes the coordinators whose clocks differ from the leader's.
func (f *Followers) clockWarnings() (warnings []string) {
	for _, s := range f.statuses() {
		offset := s.GetTime().AsTime().Sub(s.at)
		direction := "ahead of"
		if offset < 0 {
			direction = "behind"
		}
		if s.reachable && s.GetTime() != nil && offset.Abs() > maxClockOffset {
			warnings = append(warnings, fmt.Sprintf("the clock of %s is %v %s that of %s: check the time service on both",
				s.Name, offset.Abs().Round(time.Second), direction, f.cfg.Name))
		}
	}
	return warnings
}

// Reachable returns the addresses of the other coordinators that answer.
func (f *Followers) Reachable() (addresses []string) {
	for _, s := range f.statuses() {
		if s.reachable && !s.self {
			addresses = append(addresses, s.Address)
		}
	}
	return addresses
}

// Capabilities returns the capability of each coordinator, by name. It lacks those that have not
// answered this leader yet.
func (f *Followers) Capabilities() map[string]spec.Capability {
	all := map[string]spec.Capability{}
	for _, s := range f.statuses() {
		if s.self {
			all[s.Name] = spec.OwnCapability
		} else if s.HeartbeatResponse != nil {
			all[s.Name] = spec.Capability(s.GetCapability())
		}
	}
	return all
}

// supervise promotes learners and hands over, until ctx ends. It sleeps while there is no other
// coordinator.
func (f *Followers) supervise(ctx context.Context) {
	before := ""
	for {
		if !f.deps.Cache.WaitUntil(ctx, f.hasOthers) || !wake.Sleep(ctx, heartbeatInterval) {
			return
		}
		all := f.statuses()
		f.promote(ctx, all)
		why := f.weakness(all)
		// Hand over only if the same reason is seen twice in a row. Reconnecting agents briefly ask
		// all coordinators for the leader. For a moment, it can then seem that more agents reach
		// another coordinator.
		if why != "" && why == before && f.handOvers.Allow() {
			f.HandOver(ctx, why)
		}
		before = why
	}
}

// weakness returns why another coordinator would be a better leader, or "".
func (f *Followers) weakness(all []status) string {
	best, ok := successor(all)
	if raft := f.deps.Raft; ok && raft != nil && raft.DiskFull() {
		return "its disk is full"
	}
	// Agents that can't reach this leader wait at the other coordinators. But they also do so if
	// this leader is only overloaded. A hand-over would not help then, because the successor would
	// have even more work. So don't hand over if the responses to heartbeats are slow, which is the
	// sign of overload.
	overloaded := time.Since(best.at) > maxAnswerGap || time.Since(best.slow) < maxSilence
	if best.GetWaitingNodes() > 0 && !overloaded {
		if onTime, arriving := f.termDeps.Nodes(); !arriving && int(best.GetWaitingNodes()) > onTime {
			return "more agents reach another coordinator"
		}
	}
	return ""
}

// successor returns the best coordinator to hand over to. It prefers the one at which the most
// agents wait for a leader.
func successor(all []status) (status, bool) {
	fit := slices.DeleteFunc(slices.Clone(all), func(s status) bool { return s.self || !s.votes || !s.ready() || s.GetDiskFull() })
	if len(fit) == 0 {
		return status{}, false
	}
	return slices.MinFunc(fit, func(a, b status) int {
		return cmp.Or(cmp.Compare(b.GetWaitingNodes(), a.GetWaitingNodes()), cmp.Compare(a.lag, b.lag), b.at.Compare(a.at))
	}), true
}

// HandOver ends the term so that another coordinator takes over, and reports whether one will. It
// takes at most 1 s, after the call of TermDeps.HandingOver.
func (f *Followers) HandOver(ctx context.Context, why string) bool {
	next, ok := successor(f.statuses())
	if !ok {
		return false
	}
	if announce := f.termDeps.HandingOver; announce != nil {
		announce(ctx)
	}
	f.handingOver.Store(true)
	if raft := f.deps.Raft; raft != nil {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), handOverTimeout)
		defer cancel()
		if err := raft.HandOver(ctx, next.raftID()); err != nil {
			f.handingOver.Store(false)
			f.deps.Log.Warn("cannot hand over", "to", next.Name, "why", why, "err", err)
			return false
		}
	}
	f.term.End(fmt.Errorf("%w: %s", election.ErrHandOver, why))
	return true
}
