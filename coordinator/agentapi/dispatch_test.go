package agentapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"math"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/network/netmode"
	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/podresults/usage"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/identity"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// world is a Dispatch on an in-memory store, behind an in-process gRPC server.
type world struct {
	t         *testing.T
	store     *memory.Store
	cache     *store.Cache
	probes    *probes.Table
	usage     *usage.Table
	endpoints *endpoints.Table
	d         *Dispatch
	client    agentv1.AgentServiceClient

	delivered chan int64

	mu      sync.Mutex
	events  []spec.Event
	limiter fakeLimiter

	authority  authority
	podNetwork atomic.Pointer[netmode.State]
}

func (w *world) Write(e ...spec.Event) int {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.events = append(w.events, e...)
	return 0
}

// authority is a fake Authority that identifies every caller as node-1. If its revoked field is
// true, it rejects all callers.
type authority struct{ revoked atomic.Bool }

func (*authority) Join(context.Context, string, string, string, identity.Role, []byte) (cert, ca []byte, err error) {
	return nil, nil, errors.New("no")
}
func (*authority) Rejoin(context.Context, string, string, string, identity.Role, []byte) (cert, ca []byte, err error) {
	return nil, nil, errors.New("no")
}
func (*authority) TokenLabels(context.Context, string) (map[string]string, error) {
	return map[string]string{"site": "token"}, nil
}

func (*authority) Readmit(context.Context, string, []byte, []byte) (cert, ca []byte, err error) {
	return nil, nil, errors.New("no")
}
func (*authority) Review(context.Context, string) error { return errors.New("no") }
func (*authority) Rotate(context.Context, []byte) (cert, ca []byte, err error) {
	return nil, nil, errors.New("no")
}
func (a *authority) Caller(context.Context) (node string, err error) {
	if a.revoked.Load() {
		return "", status.Error(codes.PermissionDenied, "revoked")
	}
	return "node-1", nil
}

func serve(t *testing.T) *world {
	t.Helper()
	log := slog.New(slog.DiscardHandler)
	w := &world{t: t, store: memory.New(), probes: probes.New(), usage: usage.New(), delivered: make(chan int64, 100)}
	w.cache = store.NewCache(w.store, log)
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { _ = w.cache.Run(ctx) })
	<-w.cache.Ready()
	w.endpoints = endpoints.New(w.cache)
	wg.Go(func() { _ = w.endpoints.Run(ctx) })
	start := time.Now()
	leases, err := lease.New(lease.Config{Grantor: "me", Revisions: fence.Revisions{Claim: math.MaxInt64}, TTL: 5 * time.Second,
		Now: func() time.Duration { return time.Since(start) + time.Second }}, w.store, w.cache, log)
	if err != nil {
		t.Fatal(err)
	}
	w.podNetwork.Store(&netmode.State{})
	w.d = New(Config{Owner: "me", Version: "0.1.0", GossipSeeds: func() []string { return nil }}, Deps{
		Store: w.store, Cache: w.cache, Leases: leases, Probes: w.probes, Usage: w.usage, Endpoints: w.endpoints,
		Events: w, Authority: &w.authority, Restarts: &w.limiter, PodNetwork: w.podNetwork.Load,
		Delivered: func(_ string, epoch int64) { w.delivered <- epoch },
		Log:       log,
	})
	wg.Go(func() { _ = leases.Run(ctx) })
	wg.Go(func() { _ = w.d.Run(ctx) })
	l := bufconn.Listen(1 << 20)
	server := grpc.NewServer()
	agentv1.RegisterAgentServiceServer(server, w.d)
	wg.Go(func() { _ = server.Serve(l) })
	// Give each stream a timeout, so that a missing message fails the test instead of hanging it.
	bounded := func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, open grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		ctx, cancel := context.WithTimeout(ctx, time.Minute)
		t.Cleanup(cancel)
		return open(ctx, desc, cc, method, opts...)
	}
	conn, err := grpc.NewClient("passthrough:///bufconn", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithStreamInterceptor(bounded),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	w.client = agentv1.NewAgentServiceClient(conn)
	t.Cleanup(func() {
		conn.Close()
		cancel()
		server.Stop()
		_ = w.store.Close()
		wg.Wait()
	})
	return w
}

func (w *world) put(k store.Key, v store.Value) int64 {
	w.t.Helper()
	rev, err := w.store.Commit(w.t.Context(), store.Txn{Then: []store.Write{{Key: k, Value: v}}})
	if err != nil {
		w.t.Fatal(err)
	}
	if err := w.cache.Wait(w.t.Context(), rev); err != nil {
		w.t.Fatal(err)
	}
	return rev
}

// bind creates a pod with a liveness probe, binds it to a node and returns the epoch.
func (w *world) bind(name, node string) int64 {
	n := spec.ObjectName{Namespace: "default", Name: name}
	w.put(store.PodKey(n), &spec.Pod{
		Meta: spec.Meta{Namespace: "default", Name: name, UID: "uid-" + name},
		Spec: &spec.PodSpec{
			Containers: []spec.Container{{Name: "c", Liveness: &spec.Probe{Period: time.Second, Handler: spec.Handler{TCP: &spec.TCPAction{}}}}},
		},
	})
	return w.put(store.BindingKey(n), &spec.Binding{UID: "uid-" + name, Node: node, Class: spec.Fast})
}

// agent is the client side of a session.
type agent struct {
	w      *world
	number int64
	stream agentv1.AgentService_ConnectClient
}

func (w *world) connect(number int64) *agent {
	w.t.Helper()
	stream, err := w.client.Connect(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	a := &agent{w, number, stream}
	a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Hello{Hello: &agentv1.Hello{
		Node: "node-1", DataDirId: "i", BootId: "b", Session: number, Version: "0.1.0", Info: &musterv1.NodeInfo{Address: "127.0.0.1"},
	}}})
	return a
}

// send ignores io.EOF. gRPC returns it if the server has already ended the stream, and gives the
// reason to the next Recv.
func (a *agent) send(m *agentv1.ConnectRequest) {
	a.w.t.Helper()
	if err := a.stream.Send(m); err != nil && !errors.Is(err, io.EOF) {
		a.w.t.Fatal(err)
	}
}

func (a *agent) recv() *agentv1.ConnectResponse {
	a.w.t.Helper()
	m, err := a.stream.Recv()
	if err != nil {
		a.w.t.Fatalf("receive: %v", err)
	}
	return m
}

// open reads the Welcome message and the initial state that follows it. It returns the first
// Assignments message.
func (a *agent) open() *agentv1.Assignments {
	a.w.t.Helper()
	if a.recv().GetWelcome() == nil {
		a.w.t.Fatal("the first message is not Welcome")
	}
	return a.full()
}

// full reads the initial state of a session: Services, then ConfigMaps and Secrets, then the first
// Assignments message.
func (a *agent) full() *agentv1.Assignments {
	a.w.t.Helper()
	if m := a.recv(); !m.GetServices().GetFull() {
		a.w.t.Fatalf("got %v, want all services", m)
	}
	if m := a.recv(); !m.GetConfigs().GetFull() {
		a.w.t.Fatalf("got %v, want a full sync of ConfigMaps and Secrets", m)
	}
	set := a.recv().GetAssignments()
	if !set.GetFull() {
		a.w.t.Fatalf("got %v, want a full sync", set)
	}
	return set
}

func (a *agent) report(h *spec.ReportedStatus) *agentv1.StatusAck {
	a.w.t.Helper()
	a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Statuses{Statuses: &agentv1.StatusBatch{
		Statuses: []*musterv1.ReportedStatus{wire.ReportedStatusToProto(h)},
	}}})
	for {
		if m := a.recv(); m.GetStatusAck() != nil {
			return m.GetStatusAck()
		}
	}
}

func TestASessionBeginsWithEverythingThatIsBoundToItsNode(t *testing.T) {
	w := serve(t)
	epoch := w.bind("web", "node-1")
	w.bind("other", "node-2")
	set := w.connect(1).open()
	if len(set.GetAssignments()) != 1 || set.GetMore() {
		t.Fatalf("set %v, want one assignment", set)
	}
	if a := set.GetAssignments()[0]; a.GetEpoch() != epoch || a.GetPod().GetMeta().GetName() != "web" || a.GetFirstProbeHandle() == 0 {
		t.Errorf("assignment %v, want web under epoch %d", a, epoch)
	}
	if rec, err := w.store.Get(t.Context(), store.Key{Family: store.NodeInfo, Name: "node-1"}); err != nil ||
		rec.Value.(*spec.NodeInfo).Address != "127.0.0.1" {
		t.Errorf("info %v, %v", rec, err)
	}
	if got := <-w.delivered; got != epoch {
		t.Errorf("delivered %d, want %d", got, epoch)
	}
}

func TestASessionEndsWhenTheNodesCertificateIsRevoked(t *testing.T) {
	w := serve(t)
	a := w.connect(1)
	a.open()
	revocation, err := trust.Revocation(w.cache.View(), "node-1", time.Now())
	if err != nil {
		t.Fatal(err)
	}
	w.authority.revoked.Store(true)
	w.put(revocation.Key, revocation.Value)
	if _, err := a.stream.Recv(); status.Code(err) != codes.PermissionDenied {
		t.Errorf("%v, want the session to end", err)
	}
	if _, err := w.connect(2).stream.Recv(); status.Code(err) != codes.PermissionDenied {
		t.Errorf("the next session: %v", err)
	}
}

func TestChangedNodeInfoIsStored(t *testing.T) {
	w := serve(t)
	a := w.connect(1)
	a.recv()
	a.full()
	a.send(&agentv1.ConnectRequest{
		Message: &agentv1.ConnectRequest_Info{Info: &musterv1.NodeInfo{Address: "127.0.0.1", CannotStart: "no space left"}},
	})
	key := store.Key{Family: store.NodeInfo, Name: "node-1"}
	for range 500 {
		if rec := w.cache.View().Lookup(key); rec != nil && rec.Value.(*spec.NodeInfo).CannotStart == "no space left" {
			return
		}
		time.Sleep(10 * time.Millisecond)
	}
	t.Errorf("info %+v", w.cache.View().Lookup(key))
}

func TestLargeFullSyncIsSplitIntoChunks(t *testing.T) {
	w := serve(t)
	const pods = 9
	for i := range pods {
		name := fmt.Sprintf("large-%d", i)
		w.put(store.PodKey(spec.ObjectName{Namespace: "default", Name: name}), &spec.Pod{
			Meta: spec.Meta{Namespace: "default", Name: name, UID: "uid-" + name, Annotations: map[string]string{"a": strings.Repeat("x", 900<<10)}},
			Spec: &spec.PodSpec{Containers: []spec.Container{{Name: "c"}}},
		})
		w.put(store.BindingKey(spec.ObjectName{Namespace: "default", Name: name}), &spec.Binding{
			UID: "uid-" + name, Node: "node-1", Class: spec.Fast,
		})
	}
	a := w.connect(1)
	assigned := map[string]bool{}
	for set := a.open(); ; set = a.recv().GetAssignments() {
		if size := proto.Size(set); size > 2*wire.MaxChunkBytes || !set.GetFull() {
			t.Fatalf("a message of %d bytes, full: %v", size, set.GetFull())
		}
		for _, p := range set.GetAssignments() {
			assigned[p.GetPod().GetMeta().GetName()] = true
		}
		if !set.GetMore() {
			break
		}
	}
	if len(assigned) != pods {
		t.Errorf("%d pods are assigned, want %d", len(assigned), pods)
	}
}

func TestSessionWaitsForOpeningSlot(t *testing.T) {
	w := serve(t)
	for range maxOpening {
		if _, err := w.d.opening.acquire(t.Context(), openSlotTimeout); err != nil {
			t.Fatal(err)
		}
	}
	begun := time.Now()
	w.connect(1).open()
	if took := time.Since(begun); took < openSlotTimeout/2 {
		t.Errorf("session opened after %v, want a wait for the slot timeout of %v", took, openSlotTimeout)
	}
	// The slots of the semaphore w.d.opening time out at slightly different moments, so poll until
	// all are free.
	for end := time.Now().Add(10 * openSlotTimeout); len(w.d.opening) > 0; time.Sleep(time.Millisecond) {
		if time.Now().After(end) {
			t.Fatalf("%d slots are still in use", len(w.d.opening))
		}
	}
}

func TestChangesComeAsDeltas(t *testing.T) {
	w := serve(t)
	a := w.connect(1)
	a.open()
	epoch := w.bind("web", "node-1")
	if d := a.recv().GetAssignments(); d.GetFull() || len(d.GetAssignments()) != 1 || d.GetAssignments()[0].GetEpoch() != epoch {
		t.Fatalf("delta %v, want web", d)
	}
	name := spec.ObjectName{Namespace: "default", Name: "web"}
	w.put(store.StopKey(name), &spec.Stop{Epoch: epoch, Reason: "drain"})
	if d := a.recv().GetAssignments(); len(d.GetAssignments()) != 1 || !d.GetAssignments()[0].GetStop() ||
		d.GetAssignments()[0].GetStopReason() != musterv1.StopReason_STOP_REASON_DRAIN {
		t.Fatalf("delta %v, want a stop", d)
	}
	w.put(store.BindingKey(name), &spec.Binding{UID: "uid-web", Node: "node-2", Class: spec.Fast})
	if d := a.recv().GetAssignments(); len(d.GetRemoved()) != 1 || d.GetRemoved()[0].GetEpoch() != epoch {
		t.Errorf("delta %v, want web removed", d)
	}
}

func TestStatusIsStoredOnlyForCurrentBinding(t *testing.T) {
	w := serve(t)
	epoch := w.bind("web", "node-1")
	theirs := w.bind("other", "node-2")
	a := w.connect(1)
	a.open()
	running := spec.PodStatus{Phase: spec.PhaseRunning}
	for name, tc := range map[string]struct {
		reported  spec.ReportedStatus
		committed bool
	}{
		"an older epoch":     {spec.ReportedStatus{UID: "uid-web", Epoch: epoch - 1, Status: running}, false},
		"another node's pod": {spec.ReportedStatus{UID: "uid-other", Epoch: theirs, Status: running}, false},
		"no pod at all":      {spec.ReportedStatus{UID: "uid-none", Epoch: 1, Status: running}, false},
		"the node's own pod": {spec.ReportedStatus{UID: "uid-web", Epoch: epoch, Status: running}, true},
	} {
		ack := a.report(&tc.reported)
		if got := len(ack.GetCommitted()) == 1; got != tc.committed || len(ack.GetNotYours()) == 1 == tc.committed {
			t.Errorf("%s: %v", name, ack)
		}
	}
	rec, err := w.store.Get(t.Context(), store.StatusKey(spec.ObjectName{Namespace: "default", Name: "web"}))
	if err != nil || rec.Value.(*spec.ReportedStatus).Epoch != epoch {
		t.Errorf("stored %v, %v", rec, err)
	}
	if _, err := w.store.Get(t.Context(), store.StatusKey(spec.ObjectName{Namespace: "default", Name: "other"})); !errors.Is(err,
		store.ErrNotFound) {
		t.Errorf("the other node's pod has a status: %v", err)
	}
}

func TestRepeatedStatusIsNotRewrittenAndStoppedIsFinal(t *testing.T) {
	w := serve(t)
	epoch := w.bind("web", "node-1")
	a := w.connect(1)
	a.open()
	reported := &spec.ReportedStatus{UID: "uid-web", Epoch: epoch, Status: spec.PodStatus{Phase: spec.PhaseRunning}}
	a.report(reported)
	before := w.cache.View().Revision()
	if ack := a.report(reported); len(ack.GetCommitted()) != 1 {
		t.Errorf("repeated status: %v, want committed", ack)
	}
	if after := w.cache.View().Revision(); after != before {
		t.Errorf("an equal status was written: revision %d after %d", after, before)
	}
	stopped := *reported
	stopped.Stopped = true
	a.report(&stopped)
	a.report(reported)
	rec, err := w.store.Get(t.Context(), store.StatusKey(spec.ObjectName{Namespace: "default", Name: "web"}))
	if err != nil || !rec.Value.(*spec.ReportedStatus).Stopped {
		t.Errorf("stored %+v, %v after Stopped was followed by another status", rec.Value, err)
	}
	if again := w.connect(2).open(); len(again.GetAssignments()) != 0 {
		t.Errorf("a permanently stopped pod is assigned again: %v", again)
	}
}

func TestAnAgentIsToldWhichOfItsPodsHaveFinished(t *testing.T) {
	w := serve(t)
	epoch := w.bind("job", "node-1")
	a := w.connect(1)
	if set := a.open(); set.GetAssignments()[0].GetFinished() {
		t.Error("a pod without a status is marked as finished")
	}
	reported := &spec.ReportedStatus{UID: "uid-job", Epoch: epoch, Status: spec.PodStatus{Phase: spec.PhaseSucceeded}}
	a.report(reported)
	b := w.connect(2)
	if set := b.open(); len(set.GetAssignments()) != 1 || !set.GetAssignments()[0].GetFinished() {
		t.Errorf("after it has succeeded: %v, want it finished", set)
	}
	// The agent has lost its state, and reports the finished pod as stopped and Pending.
	b.report(&spec.ReportedStatus{UID: "uid-job", Epoch: epoch, Stopped: true, Status: spec.PodStatus{Phase: spec.PhasePending}})
	rec, err := w.store.Get(t.Context(), store.StatusKey(spec.ObjectName{Namespace: "default", Name: "job"}))
	if err != nil || !rec.Value.(*spec.ReportedStatus).Stopped || rec.Value.(*spec.ReportedStatus).Status.Phase != spec.PhaseSucceeded {
		t.Errorf("stored %+v, %v; want Stopped, and that it has succeeded", rec.Value, err)
	}
	w.bind("job", "node-1")
	if set := w.connect(3).open(); set.GetAssignments()[0].GetFinished() {
		t.Error("the pod is still marked as finished in a newer epoch")
	}
}

func TestANewerSessionReplacesAnOlderOneAndAnOldNumberIsRefused(t *testing.T) {
	w := serve(t)
	old := w.connect(3)
	old.open()
	w.connect(4).open()
	if _, err := old.stream.Recv(); err == nil {
		t.Error("the older session is still open")
	}
	if _, err := w.connect(4).stream.Recv(); err == nil {
		t.Error("a session number was accepted twice")
	}
}

func TestRenewalsAreAcknowledgedInTheirSessionOnly(t *testing.T) {
	w := serve(t)
	w.connect(1).open()
	renew, err := w.client.Renew(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := renew.Send(&agentv1.RenewRequest{Session: 1, Number: 1, Synced: true}); err != nil {
		t.Fatal(err)
	}
	if m, err := renew.Recv(); err != nil || m.GetNumber() != 1 || m.GetTtl().AsDuration() != 5*time.Second {
		t.Fatalf("answer %v, %v; want 1 for 5 s", m, err)
	}
	if err := renew.Send(&agentv1.RenewRequest{Session: 2, Number: 2, Synced: true}); err != nil {
		t.Fatal(err)
	}
	if m, err := renew.Recv(); err == nil {
		t.Errorf("a renewal of another session was answered: %v", m)
	}
}

func TestRenewalReturnsTheInvitationForItsNodeAndRun(t *testing.T) {
	w := serve(t)
	w.d.cfg.InviteToGossip = func(node, run string) string { return node + " " + run }
	w.connect(1).open()
	renew, err := w.client.Renew(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := renew.Send(&agentv1.RenewRequest{Session: 1, Number: 1, GossipRun: "run-1"}); err != nil {
		t.Fatal(err)
	}
	if m, err := renew.Recv(); m.GetGossipInvitation() != "node-1 run-1" {
		t.Errorf("answer %v, %v; want the invitation for run-1 of node-1", m, err)
	}
}

// refusingLeases rejects every renewal.
type refusingLeases struct{ Leases }

func (refusingLeases) Renew(string, int64, bool, time.Duration) (lease.Ack, error) {
	return lease.Ack{}, lease.ErrSealed
}

func TestARenewalIsAcknowledgedOnlyOnceTheLeaseHasTakenIt(t *testing.T) {
	w := serve(t)
	w.d.deps.Leases = refusingLeases{w.d.deps.Leases}
	w.connect(1).open()
	renew, err := w.client.Renew(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	if err := renew.Send(&agentv1.RenewRequest{Session: 1, Number: 1, Synced: true}); err != nil {
		t.Fatal(err)
	}
	if m, err := renew.Recv(); err == nil {
		t.Errorf("got the acknowledgement %v although the lease refused the renewal", m)
	}
}

func TestProbeResultsAreMatchedByHandle(t *testing.T) {
	w := serve(t)
	w.bind("web", "node-1")
	a := w.connect(1)
	handle := a.open().GetAssignments()[0].GetFirstProbeHandle()
	sub := w.probes.Subscribe(probes.Filter{Match: func(*probes.Row) bool { return true }})
	defer sub.Close()
	sub.Take(10)
	a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Results{Results: &agentv1.ResultBatch{Changes: []*agentv1.ProbeChange{
		{Handle: handle + 99, Verdict: musterv1.ProbeResult_PROBE_RESULT_FAILURE, Since: timestamppb.Now()},
		{Handle: handle, Verdict: musterv1.ProbeResult_PROBE_RESULT_FAILURE, Since: timestamppb.Now()},
	}}}})
	<-sub.C()
	if c := sub.Take(2); len(c) != 1 || c[0].Row.ID != (spec.ProbeID{PodUID: "uid-web", Container: "c", Kind: spec.Liveness}) ||
		c[0].Row.Verdict != spec.ResultFailure {
		t.Errorf("changes %+v, want liveness of web failing", c)
	}
}

func TestANewCoordinatorListsTheStoredVerdictsOfCurrentBindings(t *testing.T) {
	w := serve(t)
	stored := func(name, uid string, epoch int64) {
		w.put(store.ProbesKey(spec.ObjectName{Namespace: "default", Name: name}), &spec.ProbeRecord{UID: uid, Changes: []spec.VerdictChange{
			{Container: "c", Kind: spec.Liveness, Verdict: spec.ResultFailure, Epoch: epoch},
			{Container: "c", Kind: spec.Liveness, Verdict: spec.ResultSuccess, Epoch: epoch},
		}})
	}
	stored("web", "uid-web", w.bind("web", "node-1"))
	stored("moved", "uid-moved", w.bind("moved", "node-1")-1)
	stored("namesake", "uid-earlier", w.bind("namesake", "node-1"))
	table := probes.New()
	table.Declare("uid-gone", spec.ObjectName{Name: "gone"}, "node-1", 1, []spec.ProbeState{{}})
	again := New(Config{}, Deps{Cache: w.cache, Probes: table})
	again.index(w.cache.View())
	again.declareAllProbes(w.cache.View())
	want := map[string]spec.Result{"web": spec.ResultSuccess, "moved": spec.ResultUnknown, "namesake": spec.ResultUnknown}
	rows := table.List(probes.Filter{})
	for _, r := range rows {
		if v, ok := want[r.Pod.Name]; !ok || r.Verdict != v || r.Node != "node-1" || !r.Stale {
			t.Errorf("%+v, want the stale verdict %v", r, v)
		}
	}
	if len(rows) != len(want) {
		t.Errorf("%d probes, want %d", len(rows), len(want))
	}
	// Deleting a pod or its binding must remove the pod's probes, even if no agent is connected.
	for name, family := range map[string]store.Family{"web": store.Pods, "moved": store.Bindings, "namesake": store.Pods} {
		key := store.Key{Family: family, Namespace: "default", Name: name}
		again.apply(store.Changes{
			Revision: w.cache.View().Revision() + 1, Changes: []store.Change{{Key: key, Revision: w.cache.View().Revision() + 1}},
		})
	}
	if rows := table.List(probes.Filter{}); len(rows) != 0 {
		t.Errorf("%+v are left", rows)
	}
}

func TestResponseUsesSeparateStream(t *testing.T) {
	w := serve(t)
	a := w.connect(1)
	a.open()
	if err := w.d.Ask(t.Context(), "node-2", &agentv1.Ask{}, nil); !errors.Is(err, ErrNoSession) {
		t.Errorf("request to a node without a session: %v, want ErrNoSession", err)
	}
	go func() {
		id := a.recv().GetAsk().GetId()
		stream, err := w.client.Answer(context.Background())
		if err != nil {
			return
		}
		for _, piece := range []string{"one ", "two"} {
			_ = stream.Send(&agentv1.AnswerRequest{Id: id, Answer: &agentv1.AnswerRequest_Data{Data: []byte(piece)}})
		}
		_, _ = stream.CloseAndRecv()
	}()
	got := ""
	err := w.d.Ask(t.Context(), "node-1", &agentv1.Ask{Question: &agentv1.Ask_Logs{Logs: &agentv1.LogsAsk{}}},
		func(m *agentv1.AnswerRequest) error {
			got += string(m.GetData())
			return nil
		})
	if err != nil || got != "one two" {
		t.Errorf("answer %q, %v", got, err)
	}
	// An idle response stream ends when the request is canceled.
	ctx, cancel := context.WithCancel(t.Context())
	silent := make(chan error, 1)
	go func() {
		stream, err := w.client.Answer(context.Background())
		if err == nil {
			_ = stream.Send(&agentv1.AnswerRequest{Id: a.recv().GetAsk().GetId()})
			cancel()
			err = stream.RecvMsg(&agentv1.AnswerResponse{})
		}
		silent <- err
	}()
	if err := w.d.Ask(ctx, "node-1", &agentv1.Ask{Question: &agentv1.Ask_Logs{Logs: &agentv1.LogsAsk{}}},
		func(*agentv1.AnswerRequest) error { return nil }); !errors.Is(err, context.Canceled) {
		t.Errorf("canceled request: %v, want context.Canceled", err)
	}
	if err := <-silent; status.Code(err) != codes.Canceled {
		t.Errorf("the idle response stream ended with %v, want Canceled", err)
	}
	stream, err := w.client.Answer(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_ = stream.Send(&agentv1.AnswerRequest{Id: 77})
	if _, err := stream.CloseAndRecv(); err == nil || errors.Is(err, io.EOF) {
		t.Errorf("a response without a request was accepted: %v", err)
	}
}

func TestExecUsesSeparateStream(t *testing.T) {
	w := serve(t)
	a := w.connect(1)
	a.open()
	input := make(chan *agentv1.InteractResponse, 1)
	input <- &agentv1.InteractResponse{Input: &agentv1.InteractResponse_Stdin{Stdin: []byte("hello")}}
	ids := make(chan uint64, 2)
	go func() {
		for range 2 {
			id := a.recv().GetAsk().GetId()
			ids <- id
			stream, err := w.client.Interact(context.Background())
			if err != nil {
				return
			}
			_ = stream.Send(&agentv1.InteractRequest{Id: id})
			m, err := stream.Recv()
			if err != nil {
				return
			}
			_ = stream.Send(&agentv1.InteractRequest{Id: id, Output: &agentv1.InteractRequest_Stdout{Stdout: m.GetStdin()}})
			_ = stream.Send(&agentv1.InteractRequest{Id: id, Output: &agentv1.InteractRequest_ExitCode{ExitCode: 5}})
			_ = stream.CloseSend()
		}
	}()
	ask := func() *agentv1.Ask { return &agentv1.Ask{Question: &agentv1.Ask_Exec{Exec: &agentv1.ExecAsk{}}} }
	var got []*agentv1.InteractRequest
	err := w.d.Exec(t.Context(), "node-1", ask(), input, func(m *agentv1.InteractRequest) error {
		got = append(got, m)
		return nil
	})
	if err != nil || len(got) != 2 || string(got[0].GetStdout()) != "hello" || got[1].GetExitCode() != 5 {
		t.Errorf("%v, %v", got, err)
	}
	<-ids
	// The response to Exec must arrive on an Interact stream, not on an Answer stream.
	ctx, cancel := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- w.d.Exec(ctx, "node-1", ask(), input, nil) }()
	wrong, err := w.client.Answer(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	_ = wrong.Send(&agentv1.AnswerRequest{Id: <-ids, Answer: &agentv1.AnswerRequest_Data{Data: []byte("x")}})
	if _, err := wrong.CloseAndRecv(); err == nil {
		t.Error("an exec request accepted a response on the Answer stream")
	}
	cancel()
	if err := <-ended; !errors.Is(err, context.Canceled) {
		t.Errorf("canceled request: %v, want context.Canceled", err)
	}
}

func TestNodeReportsEventsOnlyForItselfAndItsPods(t *testing.T) {
	w := serve(t)
	epoch := w.bind("web", "node-1")
	w.bind("other", "node-2")
	a := w.connect(1)
	a.open()
	event := func(kind, name string) *musterv1.Event {
		return &musterv1.Event{Reason: name, Involved: &musterv1.ObjectReference{Kind: kind, Namespace: "default", Name: name}}
	}
	a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Events{Events: &agentv1.EventBatch{Events: []*musterv1.Event{
		event("Pod", "web"), event("Pod", "other"), event("Node", "node-1"), event("Node", "node-2"), event("Deployment", "web"),
	}}}})
	// Messages are handled in order. Once this status is acknowledged, the events have been
	// processed.
	a.report(&spec.ReportedStatus{UID: "uid-web", Epoch: epoch})
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.events) != 2 || w.events[0].Involved.Name != "web" || w.events[1].Involved.Name != "node-1" || w.events[0].Node != "node-1" {
		t.Errorf("events %+v, want those of web and node-1", w.events)
	}
}

func TestVersionsMoreThanOneMinorApartAreRefused(t *testing.T) {
	for _, tc := range []struct {
		a, b string
		want bool
	}{
		{"0.1.0", "0.1.9", false}, {"0.1.0", "0.2.0", false}, {"0.3.0", "0.1.0", true}, {"1.0.0", "0.9.0", true}, {"devel", "0.1.0", false},
	} {
		if got := skewed(tc.a, tc.b); got != tc.want {
			t.Errorf("skewed(%s, %s) = %v, want %v", tc.a, tc.b, got, tc.want)
		}
	}
}

func TestOversizedStatusDoesNotBlockOthers(t *testing.T) {
	w := serve(t)
	w.d.deps.Store = sizeLimitedStore{w.store}
	big, small := w.bind("big", "node-1"), w.bind("small", "node-1")
	a := w.connect(1)
	a.open()
	status := spec.PodStatus{Phase: spec.PhaseRunning}
	large := status
	large.Message = "too large"
	a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Statuses{Statuses: &agentv1.StatusBatch{
		Statuses: []*musterv1.ReportedStatus{
			wire.ReportedStatusToProto(&spec.ReportedStatus{UID: "uid-big", Epoch: big, Status: large}),
			wire.ReportedStatusToProto(&spec.ReportedStatus{UID: "uid-small", Epoch: small, Status: status}),
		}}}})
	for {
		if ack := a.recv().GetStatusAck(); ack != nil {
			if len(ack.GetCommitted()) != 1 || ack.GetCommitted()[0].GetUid() != "uid-small" {
				t.Errorf("acknowledged %v, want small", ack)
			}
			return
		}
	}
}

// sizeLimitedStore returns ErrTooLarge for every status whose Message field is set.
type sizeLimitedStore struct{ store.Store }

func (s sizeLimitedStore) CommitEach(ctx context.Context, ts []store.Txn) (int64, []error, error) {
	for _, t := range ts {
		if h, ok := t.Then[0].Value.(*spec.ReportedStatus); ok && h.Status.Message != "" {
			return 0, nil, store.ErrTooLarge
		}
	}
	return s.Store.CommitEach(ctx, ts)
}

func TestRequeuedStatusDoesNotReplaceNewerOne(t *testing.T) {
	name := spec.ObjectName{Namespace: "default", Name: "web"}
	input := func(phase spec.Phase, epoch int64, stopped bool) pendingStatus {
		return pendingStatus{
			name: name, report: &spec.ReportedStatus{UID: "uid-web", Epoch: epoch, Stopped: stopped, Status: spec.PodStatus{Phase: phase}},
		}
	}
	const earlier, later = spec.PhasePending, spec.PhaseRunning
	for what, tc := range map[string]struct {
		input, back pendingStatus
		want        spec.Phase
	}{
		"a newer status is kept":                   {input(later, 1, false), input(earlier, 1, false), later},
		"the status of a newer binding is kept":    {input(later, 2, false), input(earlier, 1, true), later},
		"Stopped is final for a binding":           {input(later, 1, false), input(earlier, 1, true), earlier},
		"a status without a newer one is requeued": {pendingStatus{}, input(earlier, 1, false), earlier},
		"a newer Stopped is kept":                  {input(later, 1, true), input(earlier, 1, false), later},
	} {
		q := newStatusQueue()
		if tc.input.report != nil {
			q.put(tc.input)
		}
		q.putBack(tc.back)
		if batch := q.take(10); len(batch) != 1 || batch[0].report.Status.Phase != tc.want {
			t.Errorf("%s: %+v, want one status of phase %s", what, batch, tc.want)
		}
	}
}

func TestPreviousNodeCannotDisplaceQueuedStatus(t *testing.T) {
	w := serve(t)
	lost := w.bind("web", "node-1")
	has := w.put(store.BindingKey(spec.ObjectName{Namespace: "default", Name: "web"}), &spec.Binding{
		UID: "uid-web", Node: "node-2", Class: spec.Fast,
	})
	d := New(w.d.cfg, w.d.deps) // d.Run is not called, so statuses stay in the queue
	say := func(node string, epoch int64) *session {
		s := &session{node: node, out: make(chan *agentv1.ConnectResponse, 1)}
		if err := d.handleStatuses(s, &agentv1.StatusBatch{Statuses: []*musterv1.ReportedStatus{
			wire.ReportedStatusToProto(&spec.ReportedStatus{UID: "uid-web", Epoch: epoch, Status: spec.PodStatus{Phase: spec.PhaseRunning}}),
		}}); err != nil {
			t.Fatal(err)
		}
		return s
	}
	say("node-2", has)
	back := say("node-1", lost)
	if len(back.out) != 1 || len((<-back.out).GetStatusAck().GetNotYours()) != 1 {
		t.Error("the previous node did not get not_yours")
	}
	if batch := d.statuses.of(spec.ObjectName{Namespace: "default", Name: "web"}).take(10); len(batch) != 1 || batch[0].report.Epoch != has {
		t.Errorf("queued %+v, want the status of epoch %d", batch, has)
	}
}

func TestStoppedIsAttributedToLatestSession(t *testing.T) {
	over, now := &session{number: 1}, &session{number: 2}
	input := func(from *session, stopped bool) pendingStatus {
		return pendingStatus{name: spec.ObjectName{Name: "web"}, report: &spec.ReportedStatus{Epoch: 1, Stopped: stopped}, from: from}
	}
	for what, add := range map[string]func(q *statusQueue){
		"reported again": func(q *statusQueue) {
			q.put(input(over, true))
			q.put(input(now, true))
		},
		"requeued after a failed write": func(q *statusQueue) {
			q.put(input(now, true))
			q.putBack(input(over, true))
		},
	} {
		q := newStatusQueue()
		add(q)
		if batch := q.take(10); len(batch) != 1 || batch[0].from != now || !batch[0].report.Stopped {
			t.Errorf("%s: %+v, want Stopped from the session that is open", what, batch)
		}
	}
}
