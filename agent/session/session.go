// Package session maintains an agent's connection to the leading coordinator. It reconnects when
// the connection breaks, or when another coordinator becomes the leader.
//
// A session has two gRPC streams: one for lease renewals and small batches of probe results, and
// one for everything else. It begins with a full sync, in which the coordinator sends all
// assignments and the agent reports all its pods. The two sides compare digests, and skip the data
// that the other side already has. After that, both send only changes. The next full sync repairs
// any lost message.
//
// The agent goes through these states, and returns to the first one after any error:
//
//   - Dialing: it finds the leader and connects to it.
//   - Resuming: it renews the lease of the previous session until the leader has time for its full
//     sync (resume.go). It reports its probe verdicts with these renewals (waiting.go).
//   - Opening: it has sent Hello with a new session number, and waits for Welcome.
//   - Syncing: it renews the new lease and receives all assignments. It reports no statuses or
//     probe results yet.
//   - Synced: it has reported all its pods, and both sides send changes.
//
// session.go opens sessions, and renew.go renews the lease. In a large fleet, most renewals go
// through a follower (follower.go).
// receive.go handles incoming messages, and report.go sends statuses, probe results and events.
// request.go and interact.go serve requests such as logs and exec. The package only transports
// data; the decisions are in agent/lease, agent/runner and agent/probing/prober.
package session

import (
	"context"
	"errors"
	"fmt"
	"hash/maphash"
	"io"
	"log/slog"
	"math/rand/v2"
	"net"
	"net/netip"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/image/prepull"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/agent/runner"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/reason"
	"github.com/musterhq/muster/internal/telemetry"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// welcomeTimeout limits the wait for the coordinator's Welcome message. It is long because a
	// coordinator admits reconnecting agents in batches, and a retry would go to the back of the
	// queue. gRPC keepalives detect a dead coordinator sooner.
	welcomeTimeout = time.Minute
	// fullSyncTimeout limits the time from the Welcome message until all assignments have arrived.
	fullSyncTimeout = 15 * time.Second
	// minRetry is the first back-off before a reconnect. maxRetry is the longest back-off. The
	// agent waits a random time between zero and the current back-off.
	minRetry, maxRetry = 100 * time.Millisecond, 5 * time.Second
	// stableAfter is how long a session must last before the back-off is reset. This avoids
	// frequent reconnects, each of which costs a disk sync and a write to the store.
	stableAfter = 5 * time.Second
	// quickRetry is the longest back-off in two cases: no coordinator can be reached, or a
	// coordinator has temporarily refused a session. It is short because the agent must reconnect
	// before the node's lease expires.
	quickRetry = 500 * time.Millisecond
	// restartTime is the expected downtime that an agent announces when it stops. The coordinator
	// does not move the node's pods during this time.
	restartTime = 30 * time.Second
	// batchStatuses limits the number of pod statuses in one message.
	batchStatuses = 200
	// batchEvents limits the number of events in one message.
	batchEvents = 200
	// batchBytes is the message size at which no more pod statuses are added. A coordinator accepts
	// at most 4 MiB.
	batchBytes = 1 << 20
)

// Lease is the part of lease.Lease that a session uses. The methods are documented on that type.
type Lease interface {
	Hello() (session int64, err error)
	Sent(session int64, n uint64)
	Acked(session int64, n uint64, ttl time.Duration)
	Longest() time.Duration
}

// Pods is the part of runner.Runner that a session uses. The methods are documented on that type.
type Pods interface {
	Assign(a runner.Assignments)
	All(ctx context.Context) (statuses []spec.ReportedStatus, complete bool)
	LocalPods(ctx context.Context) []spec.LocalPod
	Next(ctx context.Context, n int) ([]spec.ReportedStatus, error)
	Acked(committed, notYours []container.PodRef)
	Configure(c podconfig.ConfigUpdate)
	SetRestartPermits(all []spec.RestartPermit)
	Disconnected()
	NextRestarts(ctx context.Context, all bool) ([]spec.RestartReport, error)
	Reopen() <-chan struct{}
}

// Access is the part of runner.Runner that serves users' requests. The methods are documented on
// that type.
type Access interface {
	Logs(ctx context.Context, uid, container string, previous bool, o container.LogOptions, w io.Writer) error
	ContainerHistory(ctx context.Context, uid, container string) ([]spec.ContainerHistory, error)
	Exec(ctx context.Context, uid, container string, cmd container.Interaction) (int32, error)
	Dial(ctx context.Context, uid string, port int) (container.Conn, error)
}

// Probes is the part of prober.Prober and history.History that a session uses. The methods are
// documented on those types.
type Probes interface {
	States() []spec.ProbeState
	RunExtra(ctx context.Context, podUID string) []spec.ProbeAttempt
	Last(id spec.ProbeID, n int) []spec.Attempt
	Follow(ctx context.Context, match func(spec.ProbeID) bool, take func(attempts []spec.ProbeAttempt, dropped uint64) error) error
}

// Events is the queue of the agent's unsent events.
type Events interface {
	// Next waits for events, removes at most n from the queue and returns them.
	Next(ctx context.Context, n int) ([]spec.Event, error)
}

// Witness tests for the coordinator whether this node can reach other nodes. It is the part of
// membership.Membership that a session uses. The methods are documented on that type.
type Witness interface {
	TestPaths(ctx context.Context, test *spec.NodePathTest) spec.NodePathReport
	TakeSuspect() string
}

// Welcome is the coordinator's first message in a session.
type Welcome struct {
	ClusterID string
	// GossipKey is the current key for the gossip between the nodes. NextGossipKey is the key that
	// will replace it, and is nil unless the key is being rotated.
	GossipKey, NextGossipKey []byte
	GossipSeeds              []string
}

// Config identifies the agent and provides its callbacks.
type Config struct {
	Node, Version string
	Incarnation   fence.Incarnation
	// NodeInfo returns the current description of the node.
	NodeInfo func() spec.NodeInfo
	// NodeInfoChanged is notified when the result of NodeInfo changes. It may be nil.
	NodeInfoChanged <-chan struct{}
	// AddressLost is notified when the node's IP address is removed from the machine. The session
	// then ends. The channel may be nil.
	AddressLost <-chan struct{}
	// Locator learns the addresses of the coordinators, and looks for another leader if the current
	// one stops responding. The function in the field Dial must use the same Locator. The field
	// Locator may be nil.
	Locator *locator.Locator
	// Connected is called with the local address of each connection, before NodeInfo. It may be
	// nil.
	Connected func(local netip.Addr)
	// Dial connects to a coordinator for a new session. lastErr is the error that ended the
	// previous session, or nil.
	Dial func(ctx context.Context, lastErr error) (locator.Conn, error)
	// Welcomed is called at the start of each session. It must not block.
	Welcomed func(Welcome)
	// GossipRun is Membership.RunToConfirm, whose result the agent sends with each lease renewal.
	// GossipInvited is Membership.AcceptInvitation, and is called when the leader invites this node
	// to join the gossip through an address.
	// Both functions must not block, and may be nil.
	GossipRun     func() string
	GossipInvited func(address string)
	// RevokedUsers receives the revoked certificates of users, if there are any. It must not block,
	// and may be nil.
	RevokedUsers func(identity.Revocations)
	// Services receives all Services at the start of each session, then each change. Calls are
	// sequential and must not block.
	Services func(spec.ServiceUpdate)
	// Network receives the full configuration of the pod network at the start of each session and
	// after each change. Calls are sequential and should return quickly. The field is nil on a node
	// without a pod network.
	Network func(Network)
	// TestTunnel tests the tunnel to the node with a pod CIDR. Calls are concurrent. The field is
	// nil on a node without a pod network.
	TestTunnel func(ctx context.Context, pods netip.Prefix) error
	// DeadEndpoints is called when the leader has dead endpoints up to a revision. The function
	// list requests them, and returns context.Canceled once the session has ended. DeadEndpoints
	// may be nil, and must not block.
	DeadEndpoints func(revision int64, list func(after int64) (spec.DeadEndpoints, error))
	// Vote probes the targets of checks, and reports the results over the given connection. It is
	// called once for each session, and must return when its context ends. It may be nil.
	Vote func(context.Context, grpc.ClientConnInterface)
}

// Deps are the components of the agent that exchange data with the coordinator through a session.
type Deps struct {
	Lease   Lease
	Pods    Pods
	Access  Access
	Probes  Probes
	Results *Results
	Events  Events
	Witness Witness
	// Usage is optional. Without it, no resource usage is reported.
	Usage Usage
	// Images is nil on a node that does not run images.
	Images container.Images
	// StandbyImages receives the images that this node should pull in advance, because their pods
	// may move here when another node fails. It is called only if Images is set, and must not
	// block.
	StandbyImages func([]prepull.Image)
	Log           *slog.Logger
}

// Session keeps the agent connected to a coordinator. It opens a new session whenever the previous
// session ends.
type Session struct {
	cfg  Config
	deps Deps
	// generation increases each time the cluster is restored from a snapshot. The value comes from
	// the coordinator's last Welcome message. Only Run accesses this field.
	generation int64
	// spread is the period, in nanoseconds, over which the agents spread their reconnects after
	// they have lost the leader. The leader sends it, and it grows with the size of the fleet.
	spread atomic.Int64
	// previous describes the last session, whose lease the agent renews until a new session opens.
	// It is zero if there is no such lease. Only Run and the goroutine that sends renewals access
	// it.
	previous previous
	// renewals is the number of the last renewal in the latest session.
	renewals atomic.Uint64
	// resumedDirectly is set when a leader answers ResumeLease. The bridge clears it, and skips one
	// renewal.
	resumedDirectly atomic.Bool
	// followers has the coordinators through which the leader wants to get renewals. It is nil
	// until the leader names some.
	followers atomic.Pointer[agentv1.Followers]
	// follower is the stream for the renewals of the latest session, or nil. avoided has the
	// addresses of the followers that have failed, each with the time of its next try. Only Run and
	// the goroutine that sends renewals access the two fields.
	follower *follower
	avoided  map[string]time.Time
	// seed decides which follower this agent prefers.
	seed maphash.Seed
	// received has the data from the coordinator that the agent keeps from one session to the next.
	// Run reads it, and only the receiving goroutine changes it.
	received received

	mu      sync.Mutex
	up      bool
	lastErr error
}

// New returns a Session. It does not connect before Run.
func New(cfg Config, deps Deps) *Session {
	return &Session{cfg: cfg, deps: deps, avoided: map[string]time.Time{}, seed: maphash.MakeSeed()}
}

// Up reports whether a session is open. If not, it also returns why the last session ended or could
// not be opened.
func (s *Session) Up() (bool, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.up, s.lastErr
}

// nodes estimates the number of nodes in the fleet. It uses s.spread, the period over which the
// agents spread their reconnects, because that period grows with the fleet.
func (s *Session) nodes() int { return int(time.Duration(s.spread.Load()) / locator.SpreadPerNode) }

// nodesForSpares is like nodes, for Locator.KeepSpares. Renewals through followers need the spare
// connections of a large fleet, also if the leader asks for them in a small one.
func (s *Session) nodesForSpares() int {
	if len(s.followers.Load().GetAddresses()) > 0 {
		return max(s.nodes(), locator.LargeFleet)
	}
	return s.nodes()
}

// responseTimeout returns how long the agent waits for the leader's response before it looks for
// another leader. It applies while the agent opens a session. All other agents may be reconnecting
// to the same leader. So the timeout includes s.spread, the whole period over which the agents
// spread their reconnects.
func (s *Session) responseTimeout() time.Duration { return maxSilence + time.Duration(s.spread.Load()) }

// renewalTimeout returns how long the agent waits for the response to a lease renewal before it
// looks for another leader. It includes half of s.spread, the period over which the agents spread
// their reconnects. The reason is that a new leader waits for the same time after the old leader
// stops responding, and then begins to serve. With a longer timeout, the agent would use up its
// lease although the new leader is ready.
func (s *Session) renewalTimeout() time.Duration {
	return maxSilence + time.Duration(s.spread.Load())/2
}

func (s *Session) setUp(up bool, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.up = up
	s.lastErr = err
}

// Run keeps a session open, reconnecting with back-off. When ctx ends, Run returns. If it is still
// connected, it first tells the coordinator that the agent is stopping.
func (s *Session) Run(ctx context.Context) error {
	if s.cfg.Locator != nil {
		var spares sync.WaitGroup
		defer spares.Wait()
		spares.Go(func() { s.cfg.Locator.KeepSpares(ctx, s.nodesForSpares) })
	}
	defer s.closeFollower()
	pause := time.Duration(0)
	var repeats telemetry.Repeats
	for {
		begun := time.Now()
		opened, err := s.runOnce(ctx)
		s.setUp(false, err)
		s.previous.fenced = s.previous.fenced || errors.Is(err, errReopen)
		if ctx.Err() != nil {
			return nil
		}
		s.bridge()
		if text := status.Convert(err).Message(); repeats.Due(text) || opened {
			switch status.Code(err) {
			case codes.PermissionDenied, codes.Unauthenticated, codes.InvalidArgument, codes.FailedPrecondition:
				s.deps.Log.Error("session refused", "err", text)
			default:
				s.deps.Log.Warn("session ended", "err", text)
			}
		}
		pause = min(max(2*pause, minRetry), longestPause(opened, err))
		wasStable := opened && time.Since(begun) >= stableAfter
		if wasStable || errors.Is(err, errOtherLeader) {
			pause = 0
		}
		stagger := s.stagger(err)
		if !wake.Sleep(ctx, max(rand.N(pause+1), stagger)) {
			return nil
		}
		if opened && stagger > 0 && !s.yieldToFollower(ctx, stagger) {
			return nil
		}
	}
}

// stagger returns a random delay before the agent reconnects. When the leader of a large fleet
// fails, all agents lose it at the same moment, and must not all reconnect at once. Even the
// shortest delay is above zero, because the coordinators need their CPUs for the election first.
// stagger returns 0 if the fleet is small, or if err does not mean that the leader is gone.
func (s *Session) stagger(err error) time.Duration {
	if !leaderGone(err) || s.nodes() < locator.LargeFleet {
		return 0
	}
	spread := s.staggerSpread()
	return spread/4 + rand.N(spread)
}

// staggerSpread returns the length of the period in which the results of stagger lie. It is
// limited, so that none exceeds maxRetry.
func (s *Session) staggerSpread() time.Duration {
	return min(time.Duration(s.spread.Load()), maxRetry*4/5)
}

// yieldToFollower waits some more after the given stagger, if the agent has a follower. It returns
// false if ctx ends.
//
// A new leader gets all leases back in a few batches from its followers, unless a crowd of agents
// takes its CPUs. So the first agents of the crowd wait for those batches. An agent whose lease is
// back has time, and spreads the crowd further. An agent whose follower has not renewed the lease
// waits no longer than the longest stagger.
func (s *Session) yieldToFollower(ctx context.Context, stagger time.Duration) bool {
	f := s.follower
	if f == nil || f.ctx.Err() != nil {
		return true
	}
	spread := s.staggerSpread()
	isEarly := stagger < spread*3/4
	if isEarly && !wake.Sleep(ctx, spread/2) {
		return false
	}
	f.waitWhileAcknowledged(ctx, rand.N(spread), s.previous.renewEvery)
	return ctx.Err() == nil
}

// leaderGone reports whether err means that the connection to the leader has broken, or that this
// coordinator no longer leads. Such errors have the code Unavailable. The leader also returns that
// code when it has sealed the node's lease (it refuses further renewals).
// leaderGone returns false for that error, because the leader still works.
func leaderGone(err error) bool {
	return status.Code(err) == codes.Unavailable && reason.Of(err) != reason.LeaseSealed
}

// longestPause returns the limit of the back-off after an attempt that ended with err.
func longestPause(opened bool, err error) time.Duration {
	switch r := reason.Of(err); {
	case r == reason.LeaseSealed, r == reason.NodeQuarantined, r == reason.NotLeader, !opened && status.Code(err) == codes.Unavailable:
		return quickRetry
	}
	return maxRetry
}

// Reasons for the agent to end a session.
var (
	errReopen      = errors.New("a fenced pod needs a new session to restart")
	errOtherLeader = errors.New("the leader is silent, and another coordinator leads")
	errAddressLost = errors.New("this machine no longer has the node's address")
)

// runOnce opens one session and runs it until it ends. The first result reports whether the
// coordinator accepted the session.
func (s *Session) runOnce(ctx context.Context) (opened bool, err error) {
	_, lastErr := s.Up()
	if reason.Of(lastErr) == reason.Revoked {
		// The node was deleted from the cluster, and the agent then drops its Services and routes.
		// Forget their digests too, so that the next session receives all data again.
		s.received = received{}
	}
	conn, err := s.cfg.Dial(ctx, lastErr)
	if err != nil {
		return false, err
	}
	defer func() { s.release(conn, err) }()
	client := agentv1.NewAgentServiceClient(conn)

	// The streams outlive ctx briefly, so that the Bye message can still be sent.
	streamCtx, end := context.WithCancelCause(context.WithoutCancel(ctx))
	cancel := func() { end(nil) }
	search := &leaderSearch{ctx: streamCtx, locator: s.cfg.Locator, found: func() { end(errOtherLeader) }}
	defer func() {
		cancel()
		search.close()
		if errors.Is(context.Cause(streamCtx), errOtherLeader) {
			err = errOtherLeader
		}
	}()
	search.expect("", s.responseTimeout())
	stopOpening := context.AfterFunc(ctx, cancel)
	defer stopOpening()
	turn, endTurn := context.WithCancel(streamCtx)
	defer endTurn()
	if err := s.resume(turn, client, search); err != nil {
		return false, err
	}
	search.expect("", s.responseTimeout())
	stream, err := client.Connect(streamCtx)
	if err != nil {
		return false, err
	}
	if remote, ok := peer.FromContext(stream.Context()); ok && s.cfg.Connected != nil {
		s.cfg.Connected(remote.LocalAddr.(*net.TCPAddr).AddrPort().Addr().Unmap())
	}
	// The agent never renews an older session after the Hello of a new one.
	s.closeFollower()
	// Lease.Hello is slow, because it syncs the new session number to the disk. So call it only
	// after the connection has succeeded.
	number, err := s.deps.Lease.Hello()
	if err != nil {
		return false, fmt.Errorf("save the session number: %w", err)
	}
	s.renewals.Store(0)
	info := s.cfg.NodeInfo()
	s.deps.Lease.Sent(number, 0)
	hello := s.hello(number)
	hello.Info = wire.NodeInfoToProto(&info)
	hello.Known = s.received.digests()
	o := &connection{
		Session: s, number: number, client: client, stream: stream, cancel: cancel, search: search, endTurn: endTurn,
		sending: make(chan struct{}, 1), assigned: make(chan struct{}, 1), handles: map[spec.ProbeID]uint32{},
		storedStatuses: map[string]uint64{}, storedVerdicts: map[uint32]uint64{},
	}
	if err := o.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Hello{Hello: hello}}); err != nil {
		return false, recvError(stream, err)
	}
	watchdog := time.AfterFunc(welcomeTimeout, cancel)
	first, err := stream.Recv()
	if err != nil {
		return false, err
	}
	welcome := first.GetWelcome()
	if welcome == nil {
		return false, errors.New("the coordinator's first message must be Welcome")
	}
	search.answered(0)
	watchdog.Reset(fullSyncTimeout)
	s.generation = welcome.GetGeneration()
	s.spread.Store(int64(welcome.GetMaxReconnectDelay().AsDuration()))
	s.cfg.Welcomed(Welcome{
		ClusterID: welcome.GetClusterId(), GossipKey: welcome.GetGossipKey(), NextGossipKey: welcome.GetNextGossipKey(),
		GossipSeeds: welcome.GetGossipSeeds(),
	})
	s.setStandbyImages(nil)
	if welcome.GetAskLocalPods() {
		// The coordinator was restored from a snapshot, and asks which pods still run here. Make
		// this list only after Welcome, when the old coordinator is gone. An earlier list could
		// include a pod that the old coordinator then moved to another node. That pod would run
		// twice (docs/design/decisions/0029).
		pods := localPodsToProto(s.deps.Pods.LocalPods(ctx))
		if err := o.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_LocalPods{LocalPods: pods}}); err != nil {
			return false, recvError(stream, err)
		}
	}
	if !stopOpening() {
		return false, ctx.Err()
	}
	s.setUp(true, nil)
	s.deps.Log.Info("session opened", "session", number, "coordinator", welcome.GetGrantor())
	defer s.deps.Pods.Disconnected()
	if s.cfg.Vote != nil {
		var voting sync.WaitGroup
		voting.Go(func() { s.cfg.Vote(streamCtx, conn) })
		defer voting.Wait()
		defer cancel()
	}
	return true, o.run(ctx, streamCtx, welcome, watchdog)
}

// release handles the connection of a session that has ended. Normally it returns the connection to
// the Locator for reuse, because the same coordinator may lead again. It closes the connection if
// the coordinator refused its credentials, or if its local address is gone.
func (s *Session) release(conn locator.Conn, cause error) {
	refused := status.Code(cause) == codes.Unauthenticated || status.Code(cause) == codes.PermissionDenied
	if s.cfg.Locator == nil || refused || errors.Is(cause, errAddressLost) {
		conn.Close()
		return
	}
	s.cfg.Locator.Release(conn)
}

// hello returns a Hello message with only the fields that identify the agent and the session.
func (s *Session) hello(number int64) *agentv1.Hello {
	self := s.cfg.Incarnation
	return &agentv1.Hello{
		Node: s.cfg.Node, Session: number, DataDirId: self.DataDirID, BootId: self.Boot, Directory: self.Directory, Machine: self.Machine,
		Version: s.cfg.Version, Generation: s.generation,
	}
}

func localPodsToProto(all []spec.LocalPod) *agentv1.LocalPods {
	pb := &agentv1.LocalPods{}
	for _, h := range all {
		pb.Pods = append(pb.Pods, &agentv1.LocalPod{Uid: h.UID, Epoch: h.Epoch, Live: h.Live, Final: h.Final})
	}
	return pb
}

// recvError returns the real cause of a failed Send. gRPC returns io.EOF from Send and the cause
// from Recv.
func recvError(stream agentv1.AgentService_ConnectClient, err error) error {
	if !errors.Is(err, io.EOF) {
		return err
	}
	_, err = stream.Recv()
	return err
}

// connection is the state of one open session.
type connection struct {
	*Session
	number int64
	client agentv1.AgentServiceClient
	stream agentv1.AgentService_ConnectClient
	cancel context.CancelFunc
	search *leaderSearch
	// endTurn tells the leader that this agent has finished its full sync, so that the next agent
	// can begin. See Session.resume.
	endTurn context.CancelFunc

	// sending is a lock for stream.Send, which is not safe for concurrent use.
	sending chan struct{}
	// sendingResults is held while probe results are sent, so that the verdicts arrive in order.
	sendingResults sync.Mutex

	// assigned is notified when assignments arrive. It triggers an immediate lease renewal, because
	// a new pod that needs the lease (a fenced pod) can start only after a renewal.
	assigned chan struct{}

	mu sync.Mutex
	// synced is true once the complete list of assignments has arrived in this session.
	synced  bool
	handles map[spec.ProbeID]uint32
	// storedStatuses has the digests of the pod statuses that the coordinator had when the session
	// began, by pod UID. storedVerdicts has the same for probe verdicts, by the probe's number in
	// handles. The agent uses each digest once, to check whether its first report about the pod or
	// probe contains anything new.
	storedStatuses map[string]uint64
	storedVerdicts map[uint32]uint64
}

func (o *connection) send(m *agentv1.ConnectRequest) error {
	o.sending <- struct{}{}
	defer func() { <-o.sending }()
	return o.stream.Send(m)
}

// push sends a message. If the stream is broken, push waits until the receiving goroutine has read
// the real error and ended the session.
func (o *connection) push(ctx context.Context, m *agentv1.ConnectRequest) error {
	if o.send(m) == nil {
		return nil
	}
	<-ctx.Done()
	return ctx.Err()
}

// run runs the session's goroutines until one fails or ctx ends.
func (o *connection) run(ctx, streamCtx context.Context, welcome *agentv1.Welcome, watchdog *time.Timer) error {
	defer watchdog.Stop()
	synced := make(chan struct{})
	g, gctx := errgroup.WithContext(ctx)
	// Canceling the streams unblocks the goroutines that are in Recv.
	context.AfterFunc(gctx, func() {
		if ctx.Err() != nil {
			o.bye()
		}
		o.cancel()
	})
	g.Go(func() error { return o.receive(gctx, synced, watchdog) })
	g.Go(func() error { return o.renew(gctx, streamCtx, g, welcome) })
	g.Go(func() error { return o.reportEvents(gctx) })
	g.Go(func() error { return o.reportNodeInfo(gctx) })
	g.Go(func() error {
		if !wake.Wait(gctx, synced) {
			return gctx.Err()
		}
		o.endTurn()
		g.Go(func() error { return o.report(gctx, g) })
		// Reopen asks for a new session, which a pod needs to restart after its lease has expired.
		// Read Reopen only after the full sync, because the full sync clears any request from
		// before this session.
		select {
		case <-gctx.Done():
			return gctx.Err()
		case <-o.deps.Pods.Reopen():
			return errReopen
		case <-o.cfg.AddressLost:
			return errAddressLost
		}
	})
	return g.Wait()
}

// bye tells the coordinator that the agent is stopping and expects to restart soon. It waits up to
// 1.5 s for the message to be delivered.
//
// At a shutdown of the machine, an agent without pods stops before reportNodeInfo has run. So bye
// then sends the node info first, and waits up to 5 s, because the coordinator must store it.
func (o *connection) bye() {
	info := o.cfg.NodeInfo()
	patience := 500 * time.Millisecond
	if info.ShuttingDown {
		patience = 4 * time.Second
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		if info.ShuttingDown && o.send(infoMessage(info)) != nil {
			return
		}
		bye := &agentv1.Bye{Restart: durationpb.New(restartTime)}
		if o.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Bye{Bye: bye}}) != nil {
			return
		}
		o.sending <- struct{}{}
		defer func() { <-o.sending }()
		_ = o.stream.CloseSend()
	}()
	select {
	case <-done:
		// The coordinator closes the stream after it has read Bye.
		wake.Sleep(o.stream.Context(), patience)
	case <-time.After(time.Second):
	}
}

func (o *connection) isSynced() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.synced
}
