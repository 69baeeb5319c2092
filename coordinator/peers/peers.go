// Package peers keeps the coordinators of a cluster in touch with each other. Package election
// decides who leads, and etcd replicates the store.
//
// The store lists the coordinators (roster.go). The leader sends each of the others a heartbeat
// (lead.go). From it, a follower learns where to pass calls on (this file), and the leader learns
// who could take over. members.go adds, promotes and removes coordinators.
package peers

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/election"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/trust"
	peerv1 "github.com/musterhq/muster/gen/muster/peer/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// maxSilence is how long two coordinators count as connected after a heartbeat or its response.
	maxSilence = 2 * time.Second
	// electionTime is how long a coordinator expects a new leader, after it has lost the old one.
	electionTime = 2 * time.Second
	// lastAnswers is how long a follower still waits for responses to the calls that it has passed
	// on to a leader, after that leader is replaced.
	lastAnswers = 200 * time.Millisecond
	// waitPerNode makes GetLeader block longer in a large fleet. Each node that waits in GetLeader
	// adds this much to the timeout. So all nodes together repeat the call at most 200 times a
	// second.
	waitPerNode = 5 * time.Millisecond
	// window is the size of the flow control window between coordinators, in bytes.
	window = 1 << 20
)

// ErrNoQuorum means that this coordinator did nothing, because the cluster has no leader that it
// can reach.
var ErrNoQuorum = errors.New("no quorum")

// Config describes this coordinator.
type Config struct {
	// Certificate has this coordinator's certificate. It may be nil.
	Certificate *identity.Holder
	// ID is the coordinator's ID in the roster, which is the stored list of coordinators. See
	// RaftID.
	ID   string
	Name string
	// Address is HOST:PORT of its API.
	Address string
	// Known has the addresses of all coordinators, as this coordinator knew them in its last run.
	// They are used until the current list has been read from the store.
	Known []string
	// TLS returns a configuration that has its certificate, and verifies the other coordinators.
	TLS func() *tls.Config
}

// Raft is this coordinator's member of the embedded etcd. The methods are documented on
// etcd.Member.
type Raft interface {
	election.Raft
	Votes(id uint64) bool
	Addresses() []string
	DiskFull() bool
	Removed() <-chan struct{}
	Advertise(ctx context.Context, address string) error
	AddLearner(ctx context.Context, id uint64, address string) error
	Promote(ctx context.Context, id uint64) error
	Remove(ctx context.Context, id uint64) error
	HandOver(ctx context.Context, id uint64) error
}

// Deps are the components that Peers uses.
type Deps struct {
	Cache *store.Cache
	// Raft is nil with an external etcd.
	Raft Raft
	// Memory gets the steady time of each heartbeat.
	Memory *clock.Memory
	// Relay delivers an alert notification on behalf of the leader.
	Relay func(context.Context, *peerv1.RelayRequest) (*peerv1.RelayResponse, error)
	// Problems returns the problems that only this coordinator can see. It must not block, and may
	// be nil.
	Problems func() []problems.Problem
	Log      *slog.Logger
}

// Leader is what a coordinator knows about the leader. Each new period of leadership (term) gets a
// new Leader value.
type Leader struct {
	// Self is true on the leader.
	Self bool
	// Address is HOST:PORT of the leader's API.
	Address string
	// Context ends soon after another term has begun, or when the leader has been silent for 2 s.
	Context context.Context

	term     string
	revision int64
	cancel   context.CancelFunc
	expiry   *time.Timer // nil on the leader
}

// Peers is one coordinator's knowledge of the others. It serves the calls that need no leader, and
// is safe for concurrent use.
type Peers struct {
	cfg       Config
	deps      Deps
	handOvers *rate.Limiter
	// handingOver is true from the start of a hand-over until it fails, or until this coordinator
	// leads again.
	handingOver atomic.Bool
	stopped     chan struct{}
	// decoded caches the result of the method roster.
	decoded atomic.Pointer[Roster]

	mu     sync.Mutex
	leader *Leader
	// contact is the last time at which this coordinator was the leader or got a heartbeat, or
	// zero. lost is when this coordinator last got or lost a leader. Before that, it is when this
	// coordinator started.
	contact, lost time.Time
	changesSeen   int
	addresses     []string
	changed       chan struct{} // closed and replaced when leader or addresses change
	// storeFull is when the store last had no room for an election.
	storeFull time.Time
	// slowDisks is the result of FindSlowDisks.
	slowDisks []string
	// waiting counts the calls of each node that wait in GetLeader for another leader.
	waiting map[string]int
	conns   map[string]*grpc.ClientConn
}

// New returns Peers that know no leader yet.
func New(cfg Config, deps Deps) *Peers {
	p := &Peers{
		cfg: cfg, deps: deps, lost: time.Now(), addresses: cfg.Known, handOvers: rate.NewLimiter(rate.Every(handOverPause), handOverBurst),
		stopped: make(chan struct{}), changed: make(chan struct{}), conns: map[string]*grpc.ClientConn{}, waiting: map[string]int{},
	}
	if len(p.addresses) < 2 {
		p.addresses = []string{cfg.Address}
	}
	return p
}

// Run watches the stored list of coordinators until ctx is canceled. It returns store.ErrRemoved if
// this coordinator was removed.
func (p *Peers) Run(ctx context.Context) error {
	defer close(p.stopped)
	defer p.setAddresses(nil, false)
	// Stop the timer. Otherwise it would warn of a silent leader after the coordinator has
	// restarted inside the same process.
	defer func() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.leader != nil && p.leader.expiry != nil {
			p.leader.expiry.Stop()
		}
	}()
	var removed <-chan struct{}
	if p.deps.Raft != nil {
		removed = p.deps.Raft.Removed()
	}
	var seen int64
	for {
		changed, view := p.deps.Cache.Changed(), p.deps.Cache.View()
		if record := view.Lookup(RosterKey); record != nil && record.Revision != seen {
			seen = record.Revision
			r, err := ReadRoster(view)
			if err != nil {
				return err
			}
			if slices.Contains(r.Removed, p.cfg.ID) {
				return store.ErrRemoved
			}
			p.setAddresses(r.addresses(), true)
		}
		select {
		case <-ctx.Done():
			return nil
		case <-removed:
			return store.ErrRemoved
		case <-changed:
		}
	}
}

// setAddresses closes the connections to coordinators that are not in the list. If publish is true,
// it also stores the list and wakes the callers of GetLeader.
func (p *Peers) setAddresses(addresses []string, publish bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for address, conn := range p.conns {
		if !slices.Contains(addresses, address) {
			conn.Close()
			delete(p.conns, address)
		}
	}
	if publish && !slices.Equal(addresses, p.addresses) {
		p.addresses = addresses
		p.notifyLocked()
	}
}

func (p *Peers) notifyLocked() {
	close(p.changed)
	p.changed = make(chan struct{})
}

// State returns what GetLeader answers now, and a channel that is closed when that changes. Do not
// modify the result.
func (p *Peers) State() (*musterv1.GetLeaderResponse, <-chan struct{}) {
	p.mu.Lock()
	defer p.mu.Unlock()
	l := cmp.Or(p.leader, &Leader{})
	return &musterv1.GetLeaderResponse{Term: l.term, Leads: l.Self, Coordinators: p.addresses}, p.changed
}

// Addresses returns the addresses of all coordinators. Do not modify the result.
func (p *Peers) Addresses() []string {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.addresses
}

// Contact returns when this coordinator last led or heard from a leader, and how many terms it has
// seen. The time is zero before the first contact.
func (p *Peers) Contact() (last time.Time, terms int) {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.contact, p.changesSeen
}

// Leader returns the current leader. For a short time after the loss of a leader, it returns nil
// and no error, because an election may be under way. After that time it returns ErrNoQuorum.
func (p *Peers) Leader() (*Leader, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	without := time.Since(p.lost)
	if p.leader != nil || without < electionTime {
		return p.leader, nil
	}
	if time.Since(p.storeFull) < electionTime {
		return nil, fmt.Errorf("no leader can be elected: %w", store.ErrFull)
	}
	needs := "its external etcd must answer and have a quorum"
	if p.deps.Raft != nil {
		needs = "more than half of the coordinators must run and reach each other (" + strings.Join(p.addresses, ", ") + ")"
	}
	if len(p.slowDisks) > 0 {
		needs = strings.Join(p.slowDisks, "; ") + ". An election needs fast disks, and " + needs
	}
	return nil, fmt.Errorf("%w: %s has had no leader for %v: %s", ErrNoQuorum, p.cfg.Name, without.Round(time.Second), needs)
}

// NoteFullStore makes Leader return store.ErrFull in place of ErrNoQuorum, for the next 2 s.
func (p *Peers) NoteFullStore() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.storeFull = time.Now()
}

// followLocked records l as the current leader. If l is nil, this coordinator has no leader.
func (p *Peers) followLocked(l *Leader) {
	if p.leader != nil {
		time.AfterFunc(lastAnswers, p.leader.cancel)
	}
	p.leader = l
	p.lost = time.Now()
	if l != nil {
		p.changesSeen++
		l.Context, l.cancel = context.WithCancel(context.Background())
	}
	p.notifyLocked()
}

// forget drops l, if it is still the leader.
func (p *Peers) forget(l *Leader) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.leader == l {
		p.followLocked(nil)
		if !l.Self {
			p.deps.Log.Warn("the leader is silent: without another one, single-instance pods stop when their lease ends", "term", l.term)
		}
	}
}

// RegisterServices adds the methods that every coordinator serves itself. Followers has the other
// methods.
func (p *Peers) RegisterServices(s grpc.ServiceRegistrar) {
	for _, desc := range []grpc.ServiceDesc{peerv1.PeerService_ServiceDesc, musterv1.CoordinatorService_ServiceDesc} {
		desc.Methods = slices.DeleteFunc(slices.Clone(desc.Methods), func(m grpc.MethodDesc) bool {
			return !slices.Contains([]string{"Heartbeat", "Relay", "GetLeader", "GetTime"}, m.MethodName)
		})
		s.RegisterService(&desc, &Followers{Peers: p})
	}
}

// Heartbeat implements PeerService.
func (p *Peers) Heartbeat(_ context.Context, req *peerv1.HeartbeatRequest) (*peerv1.HeartbeatResponse, error) {
	resp := p.describeSelf()
	p.mu.Lock()
	defer p.mu.Unlock()
	resp.KeepsTerm = p.leader != nil && p.leader.Self && !p.handingOver.Load() && time.Since(p.contact) < maxAnswerGap
	resp.WaitingNodes = int32(len(p.waiting))
	if !p.contact.IsZero() {
		resp.SinceLeader = durationpb.New(time.Since(p.contact))
	}
	if last := p.deps.Memory.Last(); !last.Steady.IsZero() && !last.Estimated {
		resp.LeaderSteadyTime = timestamppb.New(last.Steady)
		resp.LeaderSteadyAge = durationpb.New(last.Age)
	}
	switch l := p.leader; {
	case req.GetTerm() == "", l != nil && req.GetRevision() < l.revision:
		// The caller only asks for this coordinator's state, or it is the leader of an older term.
	case l != nil && req.GetTerm() == l.term:
		if l.expiry != nil {
			p.hearLocked(req)
			l.expiry.Reset(maxSilence)
		}
	default:
		next := &Leader{Address: req.GetAddress(), term: req.GetTerm(), revision: req.GetRevision()}
		next.expiry = time.AfterFunc(maxSilence, func() { p.forget(next) })
		p.hearLocked(req)
		p.followLocked(next)
		p.deps.Log.Info("following", "term", next.term)
	}
	return resp, nil
}

// describeSelf returns the fields of the response to a heartbeat that do not depend on the leader.
func (p *Peers) describeSelf() *peerv1.HeartbeatResponse {
	return &peerv1.HeartbeatResponse{
		Id: p.cfg.ID, Revision: p.deps.Cache.View().Revision(), DiskFull: p.deps.Raft != nil && p.deps.Raft.DiskFull(),
		Time: timestamppb.Now(), CertificateExpiry: p.certificateExpiry(), Capability: int32(spec.OwnCapability), Problems: p.ownProblems(),
		// A leader of version 0.1.0 stores the verdict Partitioned only if all followers set this
		// field.
		ReadsPartitioned: true,
	}
}

// hearLocked records a heartbeat of the current leader.
func (p *Peers) hearLocked(req *peerv1.HeartbeatRequest) {
	p.contact = time.Now()
	p.deps.Memory.Hear(req.GetTerm(), req.GetSteadyTime().AsTime())
}

func (p *Peers) certificateExpiry() *timestamppb.Timestamp {
	if p.cfg.Certificate == nil {
		return nil
	}
	return timestamppb.New(p.cfg.Certificate.Get().Leaf.NotAfter)
}

// Relay implements PeerService.
func (p *Peers) Relay(ctx context.Context, req *peerv1.RelayRequest) (*peerv1.RelayResponse, error) {
	return p.deps.Relay(ctx, req)
}

// GetLeader implements CoordinatorService.
func (p *Peers) GetLeader(ctx context.Context, req *musterv1.GetLeaderRequest) (*musterv1.GetLeaderResponse, error) {
	state, changed := p.State()
	if req.GetPrevious() == nil || !proto.Equal(state, req.GetPrevious()) {
		return state, nil
	}
	crowd := 0
	if caller := trust.Principal(ctx); caller.Role == identity.RoleNode {
		crowd = p.countWaiting(caller.Name, 1) - 1
		defer p.countWaiting(caller.Name, -1)
	}
	ctx, cancel := context.WithTimeout(ctx, max(locator.MaxWait(state), time.Duration(crowd)*waitPerNode))
	defer cancel()
	for ctx.Err() == nil {
		select {
		case <-changed:
		case <-ctx.Done():
		case <-p.stopped:
			return nil, store.ErrClosed
		}
		state, changed = p.State()
		if crowd < locator.LargeFleet {
			break
		}
		// In a large fleet, the nodes must not all reconnect at once. So a follower does not
		// respond before the timeout, and the leader responds after a random delay. A node still
		// learns of the new leader, because it calls GetLeader on all coordinators.
		if state.GetLeads() {
			wake.Sleep(ctx, rand.N(time.Duration(crowd)*locator.SpreadPerNode))
			break
		}
	}
	return state, nil
}

// GetTime implements CoordinatorService.
func (p *Peers) GetTime(ctx context.Context, _ *musterv1.GetTimeRequest) (*musterv1.GetTimeResponse, error) {
	return &musterv1.GetTimeResponse{Time: timestamppb.Now(), CallerIp: trust.CallerIP(ctx)}, nil
}

// countWaiting adds to a node's waiting calls, and returns the number of nodes that wait.
func (p *Peers) countWaiting(node string, calls int) int {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.waiting[node] += calls
	if p.waiting[node] == 0 {
		delete(p.waiting, node)
	}
	return len(p.waiting)
}

// AwaitLeader blocks until the cluster has a leader, and reports whether ctx is still active.
func (p *Peers) AwaitLeader(ctx context.Context) bool {
	for {
		state, changed := p.State()
		if state.GetTerm() != "" {
			return ctx.Err() == nil
		}
		if !wake.Wait(ctx, changed) {
			return false
		}
	}
}

// Conn returns the shared connection to a coordinator. Do not close it.
func (p *Peers) Conn(address string) (conn *grpc.ClientConn, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	conn = p.conns[address]
	if conn == nil {
		if conn, err = p.Dial(address); err == nil {
			p.conns[address] = conn
		}
	}
	return conn, err
}

// Dial returns a new connection to a coordinator. The caller must close it.
func (p *Peers) Dial(address string) (*grpc.ClientConn, error) {
	return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(credentials.NewTLS(p.cfg.TLS())), grpc.WithNoProxy(),
		grpc.WithConnectParams(grpc.ConnectParams{
			Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, Multiplier: 2, MaxDelay: heartbeatInterval},
			MinConnectTimeout: maxSilence,
		}),
		// gRPC also closes a connection if sent data is not acknowledged within this Timeout. After
		// a network outage, a new connection then works sooner than TCP's retransmissions would
		// repair the old one.
		grpc.WithKeepaliveParams(keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 2 * maxSilence}),
		grpc.WithDefaultCallOptions(grpc.MaxCallRecvMsgSize(64<<20)),
		grpc.WithStaticStreamWindowSize(window), grpc.WithStaticConnWindowSize(window))
}
