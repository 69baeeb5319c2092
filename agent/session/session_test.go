package session

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/agent/container"
	"github.com/musterhq/muster/agent/podconfig"
	"github.com/musterhq/muster/agent/runner"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

const renewEvery = time.Second

// link is one session as the coordinator sees it.
type link struct {
	hello  *agentv1.Hello
	at     time.Time
	stream agentv1.AgentService_ConnectServer
	ended  chan error // receives the error with which the coordinator ends the session
	got    []*agentv1.ConnectRequest
	eof    bool
}

// world is a Session with fakes for all its dependencies and a scripted coordinator.
type world struct {
	agentv1.UnimplementedAgentServiceServer
	agentv1.UnimplementedFollowerServiceServer
	musterv1.UnimplementedCoordinatorServiceServer

	t *testing.T
	s *Session
	// shuttingDown is part of the node info.
	shuttingDown atomic.Bool

	// opening handles each Hello. If it is nil, the coordinator sends Welcome and an empty list of
	// assignments.
	opening func(l *link) error
	// resuming serves ResumeLease. If it is nil, the coordinator is of a build without that call.
	resuming func(agentv1.AgentService_ResumeLeaseServer) error
	// silent keeps the coordinator from acknowledging renewals. successor is the term that the
	// coordinator "other" leads, or nil.
	silent    atomic.Bool
	successor atomic.Pointer[string]
	// followers has the coordinators that the leader names for renewals, or is nil.
	followers *fakeFollowers

	mu    sync.Mutex
	links []*link
	// dials has the time of each attempt to connect. It fails while down is true.
	dials    []time.Time
	down     bool
	renewals []*agentv1.RenewRequest
	renewed  []time.Time
	answers  map[uint64][]*agentv1.AnswerRequest
	answered map[uint64]error
	// clientGone is closed to simulate clients that disconnect before the response is complete.
	clientGone chan struct{}
	// stuck keeps the coordinator from reading its Connect streams.
	stuck bool
	// suspect is the next result of TakeSuspect.
	suspect string

	holds      []spec.LocalPod
	numbers    int64
	sent       []string
	acked      []string
	assigned   []runner.Assignments
	committed  []container.PodRef
	notYours   []container.PodRef
	welcomes   []Welcome
	invitation atomic.Pointer[string]
	network    func(Network)
	statuses   chan []spec.ReportedStatus
	events     chan []spec.Event
	reopen     chan struct{}
	moved      chan struct{}
	changed    chan struct{}
	states     []spec.ProbeState
	logs       func(ctx context.Context, o container.LogOptions, w io.Writer) error
	command    func(ctx context.Context, cmd container.Interaction) (int32, error)
	dial       func(ctx context.Context, port int) (container.Conn, error)
	// commands records the messages of each Interact stream, by request ID.
	commands map[uint64][]*agentv1.InteractRequest
	// input is sent at the start of each Interact stream.
	input []*agentv1.InteractResponse
	usage Usage
	// attempts supplies the probe attempts that the fake Follow delivers.
	attempts chan spec.ProbeAttempt
	// unfollowed is closed when Follow returns.
	unfollowed chan struct{}
	// permits records the restart permits that the agent has received.
	permits     [][]spec.RestartPermit
	allReports  []spec.RestartReport
	restarts    chan []spec.RestartReport
	disconnects int
}

func (w *world) Hello() (int64, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.numbers++
	return w.numbers, nil
}

func (w *world) Sent(session int64, n uint64) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.sent = append(w.sent, fmt.Sprintf("%d/%d", session, n))
}

func (w *world) Longest() time.Duration { return 7 * time.Second }

// lease is a fake Lease. It needs its own type, because the interfaces Lease and Pods have
// different methods named Acked.
type lease struct{ *world }

func (l lease) Acked(session int64, n uint64, ttl time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.acked = append(l.acked, fmt.Sprintf("%d/%d %v", session, n, ttl))
}

func (w *world) Configure(podconfig.ConfigUpdate) {}

func (w *world) SetRestartPermits(all []spec.RestartPermit) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.permits = append(w.permits, all)
}

func (w *world) Disconnected() {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.disconnects++
}

func (w *world) LocalPods(context.Context) []spec.LocalPod { return w.holds }

func (w *world) NextRestarts(ctx context.Context, all bool) ([]spec.RestartReport, error) {
	if all {
		return w.allReports, nil
	}
	return next(ctx, w.restarts)
}
func (w *world) Assign(a runner.Assignments) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.assigned = append(w.assigned, a)
}

func (w *world) All(context.Context) ([]spec.ReportedStatus, bool) {
	return []spec.ReportedStatus{{UID: "u1", Epoch: 3, Status: spec.PodStatus{Phase: spec.PhaseRunning}}}, true
}

func next[T any](ctx context.Context, c chan []T) ([]T, error) {
	select {
	case <-ctx.Done():
		return nil, ctx.Err()
	case v := <-c:
		return v, nil
	}
}

func (w *world) Next(ctx context.Context, _ int) ([]spec.ReportedStatus, error) {
	return next(ctx, w.statuses)
}

func (w *world) Acked(committed, notYours []container.PodRef) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.committed, w.notYours = append(w.committed, committed...), append(w.notYours, notYours...)
}

func (w *world) Reopen() <-chan struct{} { return w.reopen }

func (w *world) Logs(ctx context.Context, uid, container string, _ bool, o container.LogOptions, out io.Writer) error {
	if uid != "u1" || container != "c" {
		return fmt.Errorf("container %s of pod %s: %w", container, uid, runner.ErrNotFound)
	}
	return w.logs(ctx, o, out)
}

func (w *world) ContainerHistory(_ context.Context, uid, _ string) ([]spec.ContainerHistory, error) {
	if uid != "u1" {
		return nil, fmt.Errorf("pod %s: %w", uid, runner.ErrNotFound)
	}
	return []spec.ContainerHistory{{Container: "c", Backoff: 10 * time.Second, Log: []byte("panic")}, {Container: "d"}}, nil
}

func (w *world) Dial(ctx context.Context, uid string, port int) (container.Conn, error) {
	if uid != "u1" {
		return nil, fmt.Errorf("pod %s: %w", uid, runner.ErrNotFound)
	}
	return w.dial(ctx, port)
}

func (w *world) Exec(ctx context.Context, uid, name string, cmd container.Interaction) (int32, error) {
	if uid != "u1" || name != "c" {
		return 0, fmt.Errorf("container %s of pod %s: %w", name, uid, runner.ErrNotFound)
	}
	return w.command(ctx, cmd)
}

type eventQueue chan []spec.Event

func (q eventQueue) Next(ctx context.Context, _ int) ([]spec.Event, error) { return next(ctx, q) }

func (w *world) States() []spec.ProbeState { return w.states }

func (w *world) RunExtra(context.Context, string) []spec.ProbeAttempt { return nil }

func (w *world) Last(id spec.ProbeID, n int) []spec.Attempt {
	as := []spec.Attempt{attempt(1), attempt(2), attempt(3)}
	return as[max(0, len(as)-n):]
}

// Follow forwards the values from w.attempts.
func (w *world) Follow(ctx context.Context, match func(spec.ProbeID) bool, take func([]spec.ProbeAttempt, uint64) error) error {
	defer close(w.unfollowed)
	if err := take(nil, 0); err != nil {
		return err
	}
	for {
		select {
		case <-ctx.Done():
			return ctx.Err()
		case a := <-w.attempts:
			if !match(a.ID) {
				continue
			}
			if err := take([]spec.ProbeAttempt{a}, 7); err != nil {
				return err
			}
		}
	}
}

func attempt(second int64) spec.Attempt {
	return spec.Attempt{Start: time.Unix(second, 0), Outcome: spec.OutcomeSuccess, Result: spec.ResultSuccess, CPU: -1, Lag: -1}
}

// withSession runs f with a running Session in a synctest bubble.
func withSession(t *testing.T, prepare, f func(w *world)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		w := &world{
			t: t, answers: map[uint64][]*agentv1.AnswerRequest{}, answered: map[uint64]error{}, clientGone: make(chan struct{}),
			statuses: make(chan []spec.ReportedStatus), events: make(chan []spec.Event), reopen: make(chan struct{}, 1),
			moved: make(chan struct{}, 1), changed: make(chan struct{}, 1),
			restarts: make(chan []spec.RestartReport),
		}
		if prepare != nil {
			prepare(w)
		}
		l := bufconn.Listen(1 << 20)
		server := grpc.NewServer()
		agentv1.RegisterAgentServiceServer(server, w)
		agentv1.RegisterFollowerServiceServer(server, w)
		musterv1.RegisterCoordinatorServiceServer(server, w)
		go func() { _ = server.Serve(l) }()
		dial := func(address string) (locator.Conn, error) {
			return grpc.NewClient("passthrough:///"+address, grpc.WithTransportCredentials(insecure.NewCredentials()),
				grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) {
					w.mu.Lock()
					w.dials = append(w.dials, time.Now())
					down := w.down
					w.mu.Unlock()
					if down {
						return nil, syscall.ECONNREFUSED
					}
					return l.DialContext(ctx)
				}))
		}
		coordinators := locator.New(locator.Config{Given: []string{"bufconn"}, LeaderOnly: true, Dial: dial})
		w.s = New(Config{
			Node: "node-1", Incarnation: fence.Incarnation{DataDirID: "i", Boot: "b"}, Version: "1.2.3",
			NodeInfo: func() spec.NodeInfo { return spec.NodeInfo{Address: "192.0.2.1", ShuttingDown: w.shuttingDown.Load()} },
			Dial: func(ctx context.Context, lastErr error) (locator.Conn, error) {
				if w.successor.Load() == nil {
					return dial("bufconn")
				}
				return Connect(ctx, coordinators, lastErr)
			},
			Locator: coordinators,
			Network: w.network, AddressLost: w.moved, NodeInfoChanged: w.changed,
			Welcomed:  func(welcome Welcome) { w.welcomes = append(w.welcomes, welcome) },
			GossipRun: func() string { return "run-1" }, GossipInvited: func(address string) { w.invitation.Store(&address) },
		}, Deps{
			Results: NewResults(), Lease: lease{w}, Pods: w, Access: w, Probes: w, Events: eventQueue(w.events),
			Usage: w.usage, Witness: w, Log: slog.New(slog.DiscardHandler),
		})
		ctx, cancel := context.WithCancel(t.Context())
		done := make(chan error, 1)
		go func() { done <- w.s.Run(ctx) }()
		synctest.Wait()
		f(w)
		cancel()
		begun := time.Now()
		if err := <-done; err != nil {
			t.Errorf("Run: %v", err)
		}
		if took := time.Since(begun); took > 2*time.Second {
			t.Errorf("it took %v to stop", took)
		}
		if up, _ := w.s.Up(); up {
			t.Error("the session is up after Run has returned")
		}
		server.Stop()
		synctest.Wait()
	})
}

func (w *world) Connect(stream agentv1.AgentService_ConnectServer) error {
	m, err := stream.Recv()
	if err != nil {
		return err
	}
	l := &link{hello: m.GetHello(), at: time.Now(), stream: stream, ended: make(chan error, 1)}
	w.mu.Lock()
	w.links = append(w.links, l)
	opening := w.opening
	w.mu.Unlock()
	if opening == nil {
		opening = func(l *link) error {
			l.welcome()
			l.assign(&agentv1.Assignments{Full: true})
			return nil
		}
	}
	if err := opening(l); err != nil {
		return err
	}
	go func() {
		for !w.stuck {
			m, err := stream.Recv()
			w.mu.Lock()
			if err != nil {
				l.eof = errors.Is(err, io.EOF)
				if l.eof {
					l.ended <- nil
				}
				w.mu.Unlock()
				return
			}
			l.got = append(l.got, m)
			w.mu.Unlock()
		}
	}()
	select {
	case <-stream.Context().Done():
		return stream.Context().Err()
	case err := <-l.ended:
		return err
	}
}

func (l *link) send(m *agentv1.ConnectResponse) { _ = l.stream.Send(m) } // later checks detect a broken stream

func (l *link) welcome() {
	l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Welcome{Welcome: &agentv1.Welcome{
		Grantor: "me", ClusterId: "c1", Generation: 4, RenewEvery: durationpb.New(renewEvery), LeaseTtl: durationpb.New(5 * time.Second),
		GossipKey: []byte("key"), GossipSeeds: []string{"192.0.2.2:7946"},
	}}})
}

func (l *link) assign(a *agentv1.Assignments) {
	l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Assignments{Assignments: a}})
}

// assign sends assignments and waits until the agent has processed them.
func (w *world) assign(l *link, a *agentv1.Assignments) {
	l.assign(a)
	synctest.Wait()
}

func (w *world) Renew(stream agentv1.AgentService_RenewServer) error {
	for {
		r, err := stream.Recv()
		if err != nil {
			return err
		}
		w.mu.Lock()
		w.renewals, w.renewed = append(w.renewals, r), append(w.renewed, time.Now())
		w.mu.Unlock()
		if w.silent.Load() {
			continue
		}
		ack := &agentv1.RenewResponse{Number: r.GetNumber(), Ttl: durationpb.New(5 * time.Second), Coordinators: []string{"bufconn", "other"}}
		ack.GossipInvitation = "invites " + r.GetGossipRun()
		w.followers.announce(ack)
		if err := stream.Send(ack); err != nil {
			return err
		}
	}
}

func TestRenewalCarriesTheGossipRunAndReturnsTheInvitation(t *testing.T) {
	withSession(t, nil, func(w *world) {
		if got := *cmp.Or(w.invitation.Load(), new("")); got != "invites run-1" {
			w.t.Errorf("got the invitation %q, want the one for run-1", got)
		}
	})
}

func (w *world) GetLeader(ctx context.Context, _ *musterv1.GetLeaderRequest) (*musterv1.GetLeaderResponse, error) {
	if w.followers != nil {
		return &musterv1.GetLeaderResponse{Term: "me"}, nil
	}
	for w.successor.Load() == nil && wake.Sleep(ctx, 10*time.Millisecond) {
	}
	return &musterv1.GetLeaderResponse{Term: *cmp.Or(w.successor.Load(), new("")), Leads: true}, nil
}

func (w *world) Answer(stream agentv1.AgentService_AnswerServer) error {
	received := make(chan error)
	go func() {
		for {
			m, err := stream.Recv()
			if err != nil {
				received <- err
				return
			}
			w.mu.Lock()
			w.answers[m.GetId()] = append(w.answers[m.GetId()], m)
			w.mu.Unlock()
		}
	}()
	select {
	case err := <-received:
		if errors.Is(err, io.EOF) {
			return stream.SendAndClose(&agentv1.AnswerResponse{})
		}
		return err
	case <-w.clientGone:
		go func() { <-received }()
		return status.Error(codes.Canceled, "the client has left")
	}
}

func (w *world) Interact(stream agentv1.AgentService_InteractServer) error {
	go func() {
		for _, m := range w.input {
			_ = stream.Send(m) // the stream may have ended
		}
	}()
	received := make(chan error, 1)
	go func() {
		for {
			m, err := stream.Recv()
			if err != nil {
				received <- err
				return
			}
			w.mu.Lock()
			if w.commands == nil {
				w.commands = map[uint64][]*agentv1.InteractRequest{}
			}
			if _, taken := m.GetOutput().(*agentv1.InteractRequest_Taken); m.GetOutput() != nil && !taken {
				w.commands[m.GetId()] = append(w.commands[m.GetId()], m)
			}
			w.mu.Unlock()
		}
	}()
	select {
	case <-received:
		return nil
	case <-w.clientGone:
		return status.Error(codes.Canceled, "the client has left")
	}
}

// link checks that exactly n sessions were opened, and returns the last session.
func (w *world) link(n int) *link {
	w.t.Helper()
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.links) != n {
		w.t.Fatalf("%d sessions, want %d", len(w.links), n)
	}
	return w.links[n-1]
}

func (w *world) sessionCount() int {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	return len(w.links)
}

// received returns and clears the messages that the coordinator has received in a session.
func (w *world) received(l *link) (messages []*agentv1.ConnectRequest) {
	synctest.Wait()
	w.mu.Lock()
	defer w.mu.Unlock()
	messages, l.got = l.got, nil
	return messages
}

func pod(name string) *spec.Pod {
	return &spec.Pod{
		Meta: spec.Meta{Namespace: "default", Name: name, UID: "u-" + name},
		Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "c"}}},
	}
}

func assignment(p *spec.Pod, epoch int64, handle uint32) *agentv1.Assignment {
	return &agentv1.Assignment{
		Pod: wire.PodToProto(p), Epoch: epoch, Class: musterv1.FailoverClass_FAILOVER_CLASS_FAST, FirstProbeHandle: handle,
	}
}

func liveness(p *spec.Pod) spec.ProbeID {
	return spec.ProbeID{PodUID: p.UID, Container: "c", Kind: spec.Liveness}
}

func TestSessionSendsHelloThenAllStatuses(t *testing.T) {
	withSession(t, nil, func(w *world) {
		l := w.link(1)
		if h := l.hello; h.GetNode() != "node-1" || h.GetDataDirId() != "i" || h.GetBootId() != "b" || h.GetSession() != 1 ||
			h.GetVersion() != "1.2.3" || h.GetInfo().GetAddress() != "192.0.2.1" || h.GetGeneration() != 0 {
			t.Errorf("hello: %v", h)
		}
		if up, err := w.s.Up(); !up || err != nil {
			t.Errorf("up %v, %v", up, err)
		}
		if len(w.welcomes) != 1 || w.welcomes[0].ClusterID != "c1" || string(w.welcomes[0].GossipKey) != "key" {
			t.Errorf("welcomed %+v", w.welcomes)
		}
		messages := w.received(l)
		if len(messages) != 1 || !messages[0].GetStatuses().GetComplete() || messages[0].GetStatuses().GetStatuses()[0].GetUid() != "u1" {
			t.Errorf("sent %v, want the statuses of all local pods", messages)
		}
		// When the agent reconnects, its Hello message repeats the value of Welcome.generation from
		// the previous session.
		l.ended <- status.Error(codes.Unavailable, "restart")
		time.Sleep(time.Second)
		if h := w.link(2).hello; h.GetGeneration() != 4 || h.GetSession() != 2 {
			t.Errorf("second hello: %v", h)
		}
	})
}

func TestARenewalGoesOutEveryInterval(t *testing.T) {
	withSession(t, nil, func(w *world) {
		time.Sleep(10*renewEvery + renewEvery/2)
		synctest.Wait()
		// Expect one renewal at the start, one after the assignments arrive, and one per interval.
		if n := len(w.renewals); n != 12 {
			t.Fatalf("%d renewals", n)
		}
		for i := 3; i < len(w.renewed); i++ {
			if d := w.renewed[i].Sub(w.renewed[i-1]); d != renewEvery {
				t.Errorf("renewal %d came after %v", i+1, d)
			}
		}
		for i, r := range w.renewals {
			if r.GetNumber() != uint64(i+1) || r.GetSession() != 1 || r.GetLongest().AsDuration() != 7*time.Second || i > 1 && !r.GetSynced() {
				t.Errorf("renewal %d: %v", i+1, r)
			}
		}
		if w.sent[0] != "1/0" || w.sent[1] != "1/1" || w.sent[12] != "1/12" || w.acked[11] != "1/12 5s" {
			t.Errorf("sent %v, acked %v", w.sent, w.acked)
		}
	})
}

func TestPartialFullSyncIsNotApplied(t *testing.T) {
	p, q := pod("a"), pod("b")
	withSession(t, func(w *world) {
		w.opening = func(l *link) error {
			l.welcome()
			l.assign(&agentv1.Assignments{Full: true, More: true, Assignments: []*agentv1.Assignment{assignment(p, 5, 1)}})
			return nil
		}
	}, func(w *world) {
		time.Sleep(2 * renewEvery)
		l := w.link(1)
		if r := w.renewals[len(w.renewals)-1]; r.GetSynced() || len(w.assigned) != 0 || len(w.received(l)) != 0 {
			t.Errorf("a partial full sync was applied: %v, assigned %v", r, w.assigned)
		}
		n := len(w.renewals)
		w.assign(l, &agentv1.Assignments{Full: true, Assignments: []*agentv1.Assignment{assignment(q, 6, 4)}})
		if len(w.assigned) != 1 || !w.assigned[0].Full || w.assigned[0].Session != 1 || len(w.assigned[0].Assigned) != 2 ||
			w.assigned[0].Assigned[1].Epoch != 6 || w.assigned[0].Assigned[1].Pod.Name != "b" {
			t.Errorf("assigned %+v", w.assigned)
		}
		if len(w.renewals) != n+1 || !w.renewals[n].GetSynced() {
			t.Error("no renewal immediately after the full sync")
		}
	})
}

func TestAssignmentCarriesFinished(t *testing.T) {
	done, runs := assignment(pod("a"), 5, 1), assignment(pod("b"), 6, 4)
	done.Finished = true
	withSession(t, func(w *world) {
		w.opening = func(l *link) error {
			l.welcome()
			l.assign(&agentv1.Assignments{Full: true, Assignments: []*agentv1.Assignment{done, runs}})
			return nil
		}
	}, func(w *world) {
		time.Sleep(renewEvery)
		if set := w.assigned[0].Assigned; !set[0].Finished || set[1].Finished {
			t.Errorf("assigned %+v, want the first finished", set)
		}
	})
}

func TestSessionReopensIfFullSyncTimesOut(t *testing.T) {
	withSession(t, func(w *world) {
		w.opening = func(l *link) error {
			l.welcome()
			return nil
		}
	}, func(w *world) {
		time.Sleep(fullSyncTimeout - time.Millisecond)
		w.link(1)
		time.Sleep(2*time.Millisecond + minRetry)
		w.link(2)
	})
}

func TestSessionWaitsForWelcomeUntilTimeout(t *testing.T) {
	for name, tc := range map[string]struct {
		welcome  time.Duration
		sessions int
	}{
		"on time":  {welcomeTimeout - time.Millisecond, 1},
		"too late": {welcomeTimeout + time.Millisecond, 2},
	} {
		t.Run(name, func(t *testing.T) {
			withSession(t, func(w *world) {
				w.opening = func(l *link) error {
					select {
					case <-time.After(tc.welcome):
						l.welcome()
					case <-l.stream.Context().Done():
					}
					return nil
				}
			}, func(w *world) {
				time.Sleep(welcomeTimeout + fullSyncTimeout/2)
				w.link(tc.sessions)
			})
		})
	}
}

func TestSessionStaysOpenAfterFullSync(t *testing.T) {
	withSession(t, nil, func(w *world) {
		time.Sleep(10 * fullSyncTimeout)
		w.link(1)
	})
}

func TestSecondFullSyncEndsSession(t *testing.T) {
	withSession(t, nil, func(w *world) {
		w.assign(w.link(1), &agentv1.Assignments{Full: true})
		if _, err := w.s.Up(); err == nil || !strings.Contains(err.Error(), "second full sync") {
			t.Errorf("ended with %v", err)
		}
	})
}

func TestShortSessionsBackOff(t *testing.T) {
	bad := &agentv1.Assignment{PodDigest: 99}
	for name, opening := range map[string]func(l *link) error{
		"after welcome": func(l *link) error {
			l.welcome()
			return status.Error(codes.Internal, "no")
		},
		"on an invalid assignment": func(l *link) error {
			l.welcome()
			l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Assignments{
				Assignments: &agentv1.Assignments{Full: true, Assignments: []*agentv1.Assignment{bad}},
			}})
			return nil
		},
		"refused": func(*link) error { return status.Error(codes.PermissionDenied, "no") },
	} {
		t.Run(name, func(t *testing.T) {
			withSession(t, func(w *world) { w.opening = opening }, func(w *world) {
				time.Sleep(time.Minute)
				// The agent waits a random time before it reconnects. The maximum wait starts at
				// 0.1 s and doubles up to 5 s.
				// That gives about 31 sessions in a minute.
				if n := w.sessionCount(); n < 10 || n > 100 {
					t.Errorf("%d sessions in a minute", n)
				}
			})
		})
	}
}

// outage ends the first session, and refuses all connections for a minute. It returns the pauses
// between the attempts to connect.
func (w *world) outage() (pauses []time.Duration) {
	l := w.link(1)
	w.mu.Lock()
	w.down, w.dials = true, nil
	w.mu.Unlock()
	l.ended <- status.Error(codes.Unavailable, "restart")
	time.Sleep(time.Minute)
	w.mu.Lock()
	defer w.mu.Unlock()
	for i := 1; i < len(w.dials); i++ {
		pauses = append(pauses, w.dials[i].Sub(w.dials[i-1]))
	}
	return pauses
}

func TestPauseDuringAnOutageFollowsTheSizeOfTheCluster(t *testing.T) {
	for told, want := range map[time.Duration]time.Duration{0: quickRetry, 2 * time.Second: 2500 * time.Millisecond, time.Hour: maxRetry} {
		withSession(t, func(w *world) {
			w.opening = func(l *link) error {
				welcome := &agentv1.Welcome{RenewEvery: durationpb.New(renewEvery), MaxReconnectDelay: durationpb.New(told)}
				l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Welcome{Welcome: welcome}})
				return nil
			}
		}, func(w *world) {
			if longest := slices.Max(w.outage()); longest > want || longest < want/4 {
				t.Errorf("told %v: the longest pause is %v, want up to %v", told, longest, want)
			}
			if w.numbers != 1 {
				t.Errorf("%d session numbers were saved, want none during the outage", w.numbers)
			}
		})
	}
}

func TestSessionWithASilentLeaderEndsOnlyWhenAnotherLeads(t *testing.T) {
	withSession(t, nil, func(w *world) {
		w.silent.Store(true)
		time.Sleep(time.Minute)
		if w.sessionCount() != 1 {
			t.Fatalf("%d sessions, although no other coordinator leads", w.sessionCount())
		}
		w.silent.Store(false)
		time.Sleep(2 * renewEvery)
		w.successor.Store(new("next"))
		time.Sleep(time.Minute)
		if w.sessionCount() != 1 {
			t.Fatalf("%d sessions, although the leader answers again", w.sessionCount())
		}
		w.silent.Store(true)
		time.Sleep(renewEvery + maxSilence + time.Millisecond)
		if w.sessionCount() < 2 {
			t.Error("the agent has stayed with the silent leader")
		}
	})
}

func TestAgentOfALargeFleetLeavesASilentLeaderAsSoonAsASuccessorCanServe(t *testing.T) {
	// An election takes less than 750 ms. The successor then waits 0.25 ms per node for the old
	// leader.
	for nodes, want := range map[int]time.Duration{3000: 1500 * time.Millisecond, 5000: 2 * time.Second} {
		withSession(t, func(w *world) {
			w.opening = func(l *link) error {
				spread := durationpb.New(time.Duration(nodes) * locator.SpreadPerNode)
				welcome := &agentv1.Welcome{Grantor: "me", RenewEvery: durationpb.New(renewEvery), MaxReconnectDelay: spread}
				l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Welcome{Welcome: welcome}})
				l.assign(&agentv1.Assignments{Full: true})
				return nil
			}
		}, func(w *world) {
			w.successor.Store(new("next"))
			w.silent.Store(true)
			unanswered := time.Now().Add(renewEvery)
			time.Sleep(renewEvery + want - time.Millisecond)
			w.link(1)
			time.Sleep(2 * time.Millisecond)
			if w.sessionCount() != 2 {
				t.Errorf("%d nodes: the agent is still with the leader, %v after a renewal without a response", nodes, time.Since(unanswered))
			}
		})
	}
}

func TestStableSessionReconnectsImmediately(t *testing.T) {
	withSession(t, nil, func(w *world) {
		for n := 1; n <= 5; n++ {
			time.Sleep(10 * time.Second)
			w.link(n).ended <- status.Error(codes.Unavailable, "restart")
			time.Sleep(time.Millisecond)
			w.link(n + 1)
		}
	})
}

func TestAFencedPodThatNeedsANewSessionGetsOne(t *testing.T) {
	withSession(t, nil, func(w *world) {
		time.Sleep(10 * time.Second)
		w.link(1)
		w.reopen <- struct{}{}
		time.Sleep(time.Millisecond)
		w.link(2)
	})
}

func TestAMachineThatHasLostItsAddressOpensANewSession(t *testing.T) {
	withSession(t, nil, func(w *world) {
		time.Sleep(10 * time.Second)
		w.link(1)
		w.moved <- struct{}{}
		time.Sleep(time.Millisecond)
		w.link(2)
	})
}

func TestNodeInfoChangesAreSent(t *testing.T) {
	withSession(t, nil, func(w *world) {
		l := w.link(1)
		w.changed <- struct{}{}
		time.Sleep(time.Second)
		w.mu.Lock()
		defer w.mu.Unlock()
		if !slices.ContainsFunc(l.got, func(m *agentv1.ConnectRequest) bool { return m.GetInfo().GetAddress() == "192.0.2.1" }) {
			t.Error("the node info was not reported")
		}
	})
}

func TestResultsAreAttachedToRenewals(t *testing.T) {
	p := pod("a")
	withSession(t, nil, func(w *world) {
		l := w.link(1)
		w.assign(l, &agentv1.Assignments{Assignments: []*agentv1.Assignment{assignment(p, 5, 7)}})
		w.received(l)
		n := len(w.renewals)
		w.s.deps.Results.AddAttempt(liveness(p), attempt(1))
		w.s.deps.Results.AddAttempt(spec.ProbeID{PodUID: "unknown"}, attempt(2))
		time.Sleep(renewEvery + renewEvery/2)
		synctest.Wait()
		var got []uint32
		for _, r := range w.renewals[n:] {
			got = append(got, r.GetResults().GetHandle()...)
		}
		if len(got) != 1 || got[0] != 7 {
			t.Errorf("renewals had the results of handles %v", got)
		}
		if messages := w.received(l); len(messages) != 0 {
			t.Errorf("the main stream had %v", messages)
		}
	})
}

func TestLargeResultBatchesUseMainStream(t *testing.T) {
	p := pod("a")
	withSession(t, nil, func(w *world) {
		l := w.link(1)
		w.assign(l, &agentv1.Assignments{Assignments: []*agentv1.Assignment{assignment(p, 5, 7)}})
		w.received(l)
		n := len(w.renewals)
		for range 5000 {
			w.s.deps.Results.AddAttempt(liveness(p), attempt(1))
		}
		time.Sleep(2 * renewEvery)
		results := 0
		for _, m := range w.received(l) {
			results += len(m.GetResults().GetHandle())
		}
		if results != 5000 {
			t.Errorf("the main stream had %d results", results)
		}
		for _, r := range w.renewals[n:] {
			if r.GetResults() != nil {
				t.Errorf("a renewal has %d results", len(r.GetResults().GetHandle()))
			}
		}
	})
}

func TestResultsBeyondTheBoundDropTheOldestAndAreCounted(t *testing.T) {
	p := pod("a")
	withSession(t, func(w *world) {
		w.opening = func(l *link) error {
			l.welcome()
			time.Sleep(time.Second)
			l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Assignments{
				Assignments: &agentv1.Assignments{Full: true, Assignments: []*agentv1.Assignment{assignment(p, 5, 7)}},
			}})
			return nil
		}
	}, func(w *world) {
		for i := range maxQueuedAttempts + 10 {
			w.s.deps.Results.AddAttempt(liveness(p), attempt(int64(i)))
		}
		time.Sleep(3 * time.Second)
		var results int
		var dropped uint64
		var base time.Time
		for _, m := range w.received(w.link(1)) {
			if b := m.GetResults(); len(b.GetHandle()) > 0 {
				got, err := wire.ResultsFromProto(b)
				if err != nil {
					t.Fatal(err)
				}
				for _, a := range got.Attempts() {
					if results == 0 {
						base = a.Start
					}
					results++
				}
				dropped += got.Dropped
			}
		}
		if results != maxQueuedAttempts || dropped != 10 || base.Unix() != 10 {
			t.Errorf("%d results starting at %v, %d dropped", results, base.Unix(), dropped)
		}
	})
}

func TestTheCountOfDroppedResultsWaitsForABatch(t *testing.T) {
	o := &connection{Session: New(Config{}, Deps{Results: NewResults()}), synced: true, handles: map[spec.ProbeID]uint32{{PodUID: "a"}: 1}}
	for range maxQueuedAttempts + 3 {
		o.deps.Results.AddAttempt(spec.ProbeID{PodUID: "gone"}, attempt(1))
	}
	if b := o.batch(true); b != nil {
		t.Fatalf("batch %v", b)
	}
	o.deps.Results.AddAttempt(spec.ProbeID{PodUID: "a"}, attempt(1))
	if b := o.batch(true); b.GetDropped() != 3 {
		t.Errorf("%d dropped, want 3", b.GetDropped())
	}
}

func TestVerdictsAreSentImmediatelyAndInEachSession(t *testing.T) {
	p := pod("a")
	state := spec.ProbeState{ID: liveness(p), Verdict: spec.ResultFailure}
	withSession(t, func(w *world) {
		w.opening = func(l *link) error {
			l.welcome()
			l.assign(&agentv1.Assignments{Full: true, Assignments: []*agentv1.Assignment{assignment(p, 5, 7)}})
			return nil
		}
	}, func(w *world) {
		time.Sleep(10 * time.Second)
		l := w.link(1)
		w.received(l)
		w.s.deps.Results.SetState(state)
		changes := func(l *link) (handles []uint32) {
			for _, m := range w.received(l) {
				for _, c := range m.GetResults().GetChanges() {
					handles = append(handles, c.GetHandle())
				}
			}
			return handles
		}
		if got := changes(l); !slices.Equal(got, []uint32{7}) { // no time has passed
			t.Errorf("changes for handles %v", got)
		}
		w.states = []spec.ProbeState{state}
		l.ended <- status.Error(codes.Unavailable, "restart")
		time.Sleep(time.Millisecond)
		if got := changes(w.link(2)); !slices.Equal(got, []uint32{7}) {
			t.Errorf("in the next session, changes for handles %v", got)
		}
	})
}

func TestAVerdictThatChangesWhileASessionBeginsIsNotLost(t *testing.T) {
	p := pod("a")
	o := &connection{Session: New(Config{}, Deps{Results: NewResults()}), synced: true, handles: map[spec.ProbeID]uint32{liveness(p): 7}}
	o.deps.Results.SetState(spec.ProbeState{ID: liveness(p), Verdict: spec.ResultUnknown}) // queued before the session starts
	o.deps.Results.resync(func() []spec.ProbeState {
		o.deps.Results.SetState(spec.ProbeState{ID: liveness(p), Verdict: spec.ResultFailure}) // a concurrent attempt changes the verdict
		return []spec.ProbeState{{ID: liveness(p), Verdict: spec.ResultSuccess}}
	})
	if c := o.batch(true).GetChanges(); len(c) != 2 || c[1].GetVerdict() != musterv1.ProbeResult_PROBE_RESULT_FAILURE {
		t.Errorf("sent %v, want the queued verdict and then a failure", c)
	}
}

func TestTheLastTenChangesWithoutASessionAreSentInOrder(t *testing.T) {
	p := pod("a")
	o := &connection{Session: New(Config{}, Deps{Results: NewResults()}), synced: true, handles: map[spec.ProbeID]uint32{liveness(p): 7}}
	var state spec.ProbeState
	for i := range 15 {
		state = spec.ProbeState{ID: liveness(p), Verdict: spec.Result(1 + i%2), Since: time.Unix(int64(i), 0)}
		o.deps.Results.SetState(state)
	}
	state.RunLength = 9
	o.deps.Results.resync(func() []spec.ProbeState { return []spec.ProbeState{state} })
	changes := o.batch(true).GetChanges()
	var got []int64
	for _, c := range changes {
		got = append(got, c.GetSince().GetSeconds())
	}
	if want := []int64{5, 6, 7, 8, 9, 10, 11, 12, 13, 14}; !slices.Equal(got, want) || changes[9].GetRunLength() != 9 {
		t.Errorf("sent %v, want the changes at %v, the last with the current run length", changes, want)
	}
}

func TestTheLastVerdictOfARemovedProbeIsSentInTheNextSession(t *testing.T) {
	p := pod("a")
	o := &connection{Session: New(Config{}, Deps{Results: NewResults()}), synced: true, handles: map[spec.ProbeID]uint32{liveness(p): 7}}
	o.deps.Results.SetState(spec.ProbeState{ID: liveness(p), Verdict: spec.ResultFailure})
	o.deps.Results.resync(func() []spec.ProbeState { return nil })
	if c := o.batch(true).GetChanges(); len(c) != 1 || c[0].GetVerdict() != musterv1.ProbeResult_PROBE_RESULT_FAILURE {
		t.Errorf("sent %v, want a failure", c)
	}
}

func TestASessionSendsAllVerdictsBeforeItsFirstStatuses(t *testing.T) {
	p := pod("a")
	withSession(t, func(w *world) {
		w.states = []spec.ProbeState{{ID: liveness(p), Verdict: spec.ResultFailure}}
		w.opening = func(l *link) error {
			l.welcome()
			l.assign(&agentv1.Assignments{Full: true, Assignments: []*agentv1.Assignment{assignment(p, 5, 7)}})
			return nil
		}
	}, func(w *world) {
		time.Sleep(10 * time.Second)
		sent := w.received(w.link(1))
		verdicts := slices.IndexFunc(sent, func(m *agentv1.ConnectRequest) bool { return len(m.GetResults().GetChanges()) > 0 })
		statuses := slices.IndexFunc(sent, func(m *agentv1.ConnectRequest) bool { return m.GetStatuses() != nil })
		if verdicts < 0 || statuses < verdicts {
			t.Errorf("verdicts are message %d and statuses are message %d of %v", verdicts, statuses, sent)
		}
	})
}

func TestVerdictsOfUnassignedPodsAreDropped(t *testing.T) {
	o := &connection{Session: New(Config{}, Deps{Results: NewResults()}), synced: true}
	o.deps.Results.SetState(spec.ProbeState{ID: spec.ProbeID{PodUID: "moved"}, Verdict: spec.ResultFailure})
	if b := o.batch(true); b != nil || len(o.deps.Results.verdicts) != 0 {
		t.Errorf("sent %v, %d verdicts are still queued", b, len(o.deps.Results.verdicts))
	}
}

// Like the real coordinator, the fake ends the session if a message exceeds 4 MiB.
func TestLargeReportsAreSplitIntoBatches(t *testing.T) {
	p := pod("a")
	p.Spec.Containers = nil
	text := strings.Repeat("x", 1<<10)
	var states []spec.ProbeState
	for i := range 1200 {
		name := fmt.Sprint("c", i)
		p.Spec.Containers = append(p.Spec.Containers, spec.Container{Name: name})
		for _, kind := range spec.ProbeKinds {
			last := attempt(1)
			last.Output = text
			states = append(states, spec.ProbeState{ID: spec.ProbeID{PodUID: p.UID, Container: name, Kind: kind}, ErroredReason: text, Last: &last})
		}
	}
	statuses := make([]spec.ReportedStatus, batchStatuses)
	for i := range statuses {
		statuses[i] = spec.ReportedStatus{
			UID: fmt.Sprint(i), Epoch: 1, Status: spec.PodStatus{Phase: spec.PhaseRunning, Message: strings.Repeat(text, 30)},
		}
	}
	withSession(t, func(w *world) {
		w.states = states
		w.opening = func(l *link) error {
			l.welcome()
			l.assign(&agentv1.Assignments{Full: true, Assignments: []*agentv1.Assignment{assignment(p, 5, 7)}})
			return nil
		}
	}, func(w *world) {
		w.statuses <- statuses
		time.Sleep(time.Second)
		changes, messages := 0, 0
		for _, m := range w.received(w.link(1)) {
			changes += len(m.GetResults().GetChanges())
			messages += len(m.GetStatuses().GetStatuses())
		}
		if changes != len(states) || messages != 1+len(statuses) {
			t.Errorf("sent %d verdicts and %d statuses, want %d and %d", changes, messages, len(states), 1+len(statuses))
		}
	})
}

func TestBlockedMainStreamDoesNotDelayRenewals(t *testing.T) {
	p := pod("a")
	withSession(t, func(w *world) { w.stuck = true }, func(w *world) {
		l := w.link(1)
		w.assign(l, &agentv1.Assignments{Assignments: []*agentv1.Assignment{assignment(p, 5, 7)}})
		n := len(w.renewals)
		for range 10 {
			for range maxQueuedAttempts {
				w.s.deps.Results.AddAttempt(liveness(p), attempt(1<<30))
			}
			time.Sleep(renewEvery)
		}
		synctest.Wait()
		if got := len(w.renewals) - n; got < 9 {
			t.Errorf("%d renewals in 10 intervals while the coordinator does not read the main stream", got)
		}
	})
}

func TestRemovedAssignmentFreesProbeHandles(t *testing.T) {
	o := &connection{Session: New(Config{}, Deps{Results: NewResults()}), handles: map[spec.ProbeID]uint32{}}
	set := runner.Assignments{}
	for i := range int64(3) {
		if err := o.gather(&set,
			&agentv1.Assignments{Assignments: []*agentv1.Assignment{assignment(pod("a"), i, 1), assignment(pod("b"), i, 4)}}, nil); err != nil {
			t.Fatal(err)
		}
		if err := o.gather(&set, &agentv1.Assignments{Removed: []*agentv1.PodRef{{Uid: "u-a", Epoch: i}}}, nil); err != nil {
			t.Fatal(err)
		}
	}
	if _, gone := o.handles[liveness(pod("a"))]; gone || len(o.handles) != len(spec.ProbeKinds) {
		t.Errorf("handles left: %v", o.handles)
	}
	if len(set.Removed) != 3 {
		t.Errorf("removed %v", set.Removed)
	}
}

func TestChangedStatusesAndEventsAreReportedAndAcknowledged(t *testing.T) {
	withSession(t, nil, func(w *world) {
		l := w.link(1)
		w.received(l)
		many := make([]spec.ReportedStatus, batchStatuses+1)
		for i := range many {
			many[i] = spec.ReportedStatus{UID: fmt.Sprint(i), Status: spec.PodStatus{Phase: spec.PhaseRunning}}
		}
		w.statuses <- many
		w.events <- []spec.Event{{Reason: "Started"}}
		var sizes []int
		var reasons []string
		for _, m := range w.received(l) {
			if b := m.GetStatuses(); b != nil {
				sizes = append(sizes, len(b.GetStatuses()))
				if b.GetComplete() {
					t.Error("an incremental update is marked as a full sync")
				}
			}
			for _, e := range m.GetEvents().GetEvents() {
				reasons = append(reasons, e.GetReason())
			}
		}
		if !slices.Equal(sizes, []int{batchStatuses, 1}) || !slices.Equal(reasons, []string{"Started"}) {
			t.Errorf("batches of %v, events %v", sizes, reasons)
		}
		l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_StatusAck{StatusAck: &agentv1.StatusAck{
			Committed: []*agentv1.PodRef{{Uid: "u1", Epoch: 3}}, NotYours: []*agentv1.PodRef{{Uid: "u2", Epoch: 4}},
		}}})
		synctest.Wait()
		if !slices.Equal(w.committed, []container.PodRef{{UID: "u1", Epoch: 3}}) ||
			!slices.Equal(w.notYours, []container.PodRef{{UID: "u2", Epoch: 4}}) {
			t.Errorf("committed %v, not yours %v", w.committed, w.notYours)
		}
	})
}

func TestAnAgentThatStopsAtOnceStillAnnouncesTheShutdownOfItsMachine(t *testing.T) {
	var l *link
	withSession(t, nil, func(w *world) {
		l = w.link(1)
		w.shuttingDown.Store(true)
	})
	if !slices.ContainsFunc(l.got, func(m *agentv1.ConnectRequest) bool { return m.GetInfo().GetShuttingDown() }) {
		t.Errorf("the messages are %v", l.got)
	}
}

func TestShutdownSendsByeLast(t *testing.T) {
	var l *link
	var w *world
	withSession(t, nil, func(world *world) { w, l = world, world.link(1) })
	if len(l.got) == 0 {
		t.Fatal("no message was sent")
	}
	if bye := l.got[len(l.got)-1].GetBye(); bye.GetRestart().AsDuration() != 30*time.Second || !l.eof {
		t.Errorf("last message %v, closed %v", l.got[len(l.got)-1], l.eof)
	}
	if n := len(w.links); n != 1 {
		t.Errorf("%d sessions", n)
	}
}

func ask(id uint64) *agentv1.ConnectResponse {
	return &agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Ask{Ask: &agentv1.Ask{Id: id}}}
}

func askLogs(id uint64, uid string) *agentv1.ConnectResponse {
	m := ask(id)
	m.GetAsk().Question = &agentv1.Ask_Logs{Logs: &agentv1.LogsAsk{Uid: uid, Container: "c", Follow: true}}
	return m
}

func TestResponsesAreSentInChunks(t *testing.T) {
	p := pod("a")
	withSession(t, func(w *world) {
		w.states = []spec.ProbeState{{ID: liveness(p)}}
		w.logs = func(_ context.Context, o container.LogOptions, out io.Writer) error {
			if o.Tail != -1 || !o.Follow || !o.Since.IsZero() {
				t.Errorf("got options %+v", o)
			}
			_, err := out.Write(make([]byte, chunkBytes+1))
			return err
		}
	}, func(w *world) {
		l := w.link(1)
		l.send(askLogs(1, "u1"))
		l.send(askLogs(2, "u9"))
		l.send(ask(3))
		results := ask(4)
		results.GetAsk().Question = &agentv1.Ask_Results{Results: &agentv1.ResultsAsk{Uid: p.UID, Limit: 2}}
		l.send(results)
		none := ask(5)
		none.GetAsk().Question = &agentv1.Ask_Results{Results: &agentv1.ResultsAsk{Uid: "u9", Limit: 2}}
		l.send(none)
		negative := ask(6)
		negative.GetAsk().Question = &agentv1.Ask_Results{Results: &agentv1.ResultsAsk{Uid: p.UID, Limit: -5}}
		l.send(negative)
		kept := ask(7)
		kept.GetAsk().Question = &agentv1.Ask_History{History: &agentv1.HistoryAsk{Uid: "u1"}}
		l.send(kept)
		synctest.Wait()
		w.mu.Lock()
		defer w.mu.Unlock()
		if a := w.answers[7]; len(a) != 2 || a[0].GetHistory().GetContainer() != "c" || string(a[0].GetHistory().GetLog()) != "panic" ||
			a[0].GetHistory().GetBackoff().AsDuration() != 10*time.Second || a[1].GetHistory().GetContainer() != "d" {
			t.Errorf("container histories: %v", a)
		}
		if a := w.answers[1]; len(a) != 2 || len(a[0].GetData()) != chunkBytes || len(a[1].GetData()) != 1 {
			t.Errorf("%d log chunks", len(a))
		}
		if a := w.answers[2]; len(a) != 1 || a[0].GetError().GetReason() != "NOT_FOUND" || !strings.Contains(a[0].GetError().GetMessage(), "u9") {
			t.Errorf("unknown pod: %v", a)
		}
		if a := w.answers[3]; len(a) != 1 || !strings.Contains(a[0].GetError().GetMessage(), "upgrade the agent") {
			t.Errorf("an unknown request: %v", a)
		}
		if a := w.answers[4]; len(a) != 1 || len(a[0].GetResults().GetResults()) != 2 ||
			a[0].GetResults().GetResults()[1].GetTime().GetSeconds() != 3 {
			t.Errorf("results: %v", a)
		}
		for _, id := range []uint64{5, 6} {
			if a := w.answers[id]; len(a) != 1 || a[0].GetAnswer() != nil {
				t.Errorf("no results: %v", a)
			}
		}
	})
}

func TestIdleLogFollowEndsWhenClientLeaves(t *testing.T) {
	var ended chan struct{}
	withSession(t, func(w *world) {
		ended = make(chan struct{})
		w.logs = func(ctx context.Context, _ container.LogOptions, out io.Writer) error {
			_, _ = out.Write([]byte("one\n"))
			<-ctx.Done() // keep the log stream open without writing more
			close(ended)
			return ctx.Err()
		}
	}, func(w *world) {
		w.link(1).send(askLogs(1, "u1"))
		synctest.Wait()
		select {
		case <-ended:
			t.Fatal("the log stream ended early")
		default:
		}
		close(w.clientGone)
		synctest.Wait()
		select {
		case <-ended:
		default:
			t.Error("the log is still followed after the client left")
		}
	})
}

func TestRenewalWithMaxResultsStaysSmall(t *testing.T) {
	o := &connection{
		Session: New(Config{}, Deps{Results: NewResults()}), synced: true, handles: map[spec.ProbeID]uint32{{PodUID: "a"}: 1 << 31},
	}
	for i := range maxRenewalResults {
		o.deps.Results.AddAttempt(spec.ProbeID{PodUID: "a"}, spec.Attempt{
			Start: time.Unix(int64(i)*100, 0), Outcome: spec.OutcomeSuccess, Result: spec.ResultSuccess,
			Duration: time.Hour, CPU: time.Hour, Lag: time.Hour,
		})
	}
	if n := proto.Size(&agentv1.RenewRequest{Results: o.batch(false)}); n > 4<<10 {
		t.Errorf("%d bytes", n)
	}
}

func askExec(id uint64, uid string, q *agentv1.ExecAsk) *agentv1.ConnectResponse {
	m := ask(id)
	q.Uid, q.Container = uid, "c"
	m.GetAsk().Question = &agentv1.Ask_Exec{Exec: q}
	return m
}

func TestExecForwardsInputAndChunksOutput(t *testing.T) {
	withSession(t, func(w *world) {
		w.input = []*agentv1.InteractResponse{
			{Input: &agentv1.InteractResponse_Stdin{Stdin: []byte("one ")}},
			{Input: &agentv1.InteractResponse_Size{Size: &musterv1.TerminalSize{Columns: 90, Rows: 20}}},
			{Input: &agentv1.InteractResponse_Size{Size: &musterv1.TerminalSize{Columns: 100_000, Rows: 30}}},
			{Input: &agentv1.InteractResponse_Stdin{Stdin: []byte("two")}},
			{Input: &agentv1.InteractResponse_StdinClosed{StdinClosed: true}},
		}
		w.command = func(_ context.Context, cmd container.Interaction) (int32, error) {
			if cmd.Argv[0] == "broken" {
				return 0, fmt.Errorf("container c: %w: no such file", container.ErrCannotStart)
			}
			if first := <-cmd.Sizes; first.Columns != 80 || !cmd.TTY {
				t.Errorf("initial size %+v, terminal %v", first, cmd.TTY)
			}
			text, err := io.ReadAll(cmd.Stdin)
			if err != nil || string(text) != "one two" {
				t.Errorf("read %q, %v", text, err)
			}
			if last := <-cmd.Sizes; last.Columns != 65535 || last.Rows != 30 {
				t.Errorf("final size %+v, want the newest", last)
			}
			_, _ = cmd.Stdout.Write(make([]byte, chunkBytes+1))
			_, _ = cmd.Stderr.Write([]byte("err"))
			return 7, nil
		}
	}, func(w *world) {
		l := w.link(1)
		l.send(askExec(1, "u1", &agentv1.ExecAsk{
			Command: []string{"x"}, Stdin: true, Tty: true, Size: &musterv1.TerminalSize{Columns: 80, Rows: 24},
		}))
		l.send(askExec(2, "u9", &agentv1.ExecAsk{Command: []string{"x"}}))
		l.send(askExec(3, "u1", &agentv1.ExecAsk{Command: []string{"broken"}}))
		synctest.Wait()
		w.mu.Lock()
		defer w.mu.Unlock()
		if c := w.commands[1]; len(c) != 4 || len(c[0].GetStdout()) != chunkBytes || len(c[1].GetStdout()) != 1 ||
			string(c[2].GetStderr()) != "err" || c[3].GetExitCode() != 7 {
			t.Errorf("got %d messages: %v", len(c), c[max(0, len(c)-2):])
		}
		if c := w.commands[2]; len(c) != 1 || c[0].GetError().GetReason() != "NOT_FOUND" {
			t.Errorf("unknown pod: %v", c)
		}
		if c := w.commands[3]; len(c) != 1 || c[0].GetError().GetReason() != "CANNOT_START" {
			t.Errorf("a command that cannot start: %v", c)
		}
	})
}

func TestIdleExecEndsWhenClientLeaves(t *testing.T) {
	var ended chan struct{}
	withSession(t, func(w *world) {
		ended = make(chan struct{})
		for range maxInbox / chunkBytes { // fill the agent's input buffer
			w.input = append(w.input, &agentv1.InteractResponse{Input: &agentv1.InteractResponse_Stdin{Stdin: make([]byte, chunkBytes)}})
		}
		w.command = func(ctx context.Context, _ container.Interaction) (int32, error) {
			<-ctx.Done()
			close(ended)
			return 0, ctx.Err()
		}
	}, func(w *world) {
		w.link(1).send(askExec(1, "u1", &agentv1.ExecAsk{Command: []string{"x"}, Stdin: true}))
		synctest.Wait()
		close(w.clientGone)
		synctest.Wait()
		select {
		case <-ended:
		default:
			t.Error("still running after the client left")
		}
	})
}

func TestLocalPodsAreSentOnceOnRequest(t *testing.T) {
	for _, ask := range []bool{true, false} {
		var messages *agentv1.LocalPods
		withSession(t, func(w *world) {
			w.holds = []spec.LocalPod{{UID: "a", Epoch: 5, Live: true}, {UID: "b", Epoch: 6, Final: true}}
			w.opening = func(l *link) error {
				welcome := &agentv1.Welcome{RenewEvery: durationpb.New(renewEvery), LeaseTtl: durationpb.New(5 * time.Second), AskLocalPods: ask}
				if err := l.stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Welcome{Welcome: welcome}}); err != nil {
					return err
				}
				if ask {
					m, err := l.stream.Recv()
					if err != nil {
						return err
					}
					messages = m.GetLocalPods()
				}
				l.assign(&agentv1.Assignments{Full: true})
				return nil
			}
		}, func(w *world) {
			time.Sleep(2 * renewEvery)
			l := w.link(1)
			if got := len(messages.GetPods()); ask &&
				(got != 2 || messages.GetPods()[0].GetEpoch() != 5 || !messages.GetPods()[0].GetLive() || !messages.GetPods()[1].GetFinal()) {
				t.Errorf("got %v", messages)
			}
			w.mu.Lock()
			defer w.mu.Unlock()
			for _, m := range l.got {
				if m.GetLocalPods() != nil {
					t.Error("the local pods were sent twice or without a request")
				}
			}
		})
	}
}
