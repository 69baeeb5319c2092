package agentapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/netip"
	"sync"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/lease"
	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/fence"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/wake"
)

const (
	// helloTimeout is how long an agent may take to send Hello on a new stream.
	helloTimeout = 5 * time.Second
	// localPodsTimeout is how long an agent may take to list its local pods. It is shorter than the
	// agent's own timeout for receiving its first assignments.
	localPodsTimeout = 4 * time.Second
	// maxOpening limits how many sessions are opened concurrently.
	maxOpening = 64
	// openSlotTimeout is the time after which a session that is slow to open no longer counts
	// toward maxOpening.
	openSlotTimeout = 2 * time.Second
	// maxQueued limits the messages queued for a slow agent. An overflow ends the session, and the
	// next session sends the complete state again.
	maxQueued = 256
)

// The reasons for which the coordinator ends a session.
var (
	errStopping  = status.Error(codes.Unavailable, "the coordinator is stopping, or no longer leads")
	errReplaced  = status.Error(codes.Aborted, "a newer session of this node has opened")
	errSlow      = status.Error(codes.ResourceExhausted, "the agent does not keep up with its messages")
	errNoHello   = status.Errorf(codes.DeadlineExceeded, "no hello within %v", helloTimeout)
	errLocalPods = status.Error(codes.DeadlineExceeded, "the agent did not list its local pods in time")
	errLease     = fmt.Errorf("the session is over: %w", lease.ErrSealed)
)

type connectStream = agentv1.AgentService_ConnectServer

// session is the state of one agent's Connect stream.
type session struct {
	node   string
	number int64
	// incarnation identifies the agent's data directory and the boot of its machine.
	incarnation fence.Incarnation
	// remote is the agent's address. All other streams of the session must come from the same
	// connection.
	remote   string
	ctx      context.Context
	cancel   context.CancelCauseFunc
	woken    chan struct{}
	out      chan *agentv1.ConnectResponse
	services *endpoints.Watch

	// inNetwork is true if the node is part of the pod network.
	inNetwork  bool
	capability spec.Capability

	// known contains the digests from Hello, which describe the state that the agent already has.
	// It is nil once the first updates are sent.
	known *agentv1.Digests

	// The fields whose names start with "sent" record the state that was sent to the agent. Only
	// the sending goroutine uses them.
	sent         map[string]*sentPod
	sentRoutes   *routeTable
	sentPodCIDR  netip.Prefix
	sentServices map[spec.ObjectName]uint64 // the digests of the routes
	// servicesDigest is the XOR of the digests in sentServices.
	servicesDigest uint64
	sentConfigs    map[spec.ConfigKey]int64
	sentPermits    []spec.RestartPermit
	sentSpare      bool
	sentRetain     bool
	sentReleased   []string
	sentStandby    *agentv1.StandbyImages
	// sentDeadEndpoints is the revision of the last announcement.
	sentDeadEndpoints int64

	// reported is true once the agent has sent the verdicts of all its probes, or has confirmed
	// them while it waited for its turn.
	// Sessions.mu guards it.
	reported bool

	// unreportedOldBindings contains the node's ended bindings whose pods the agent has not
	// reported in this session. Only the receiving goroutine uses it.
	unreportedOldBindings map[bindingID]store.Key

	renewals renewalOrder

	mu      sync.Mutex
	handles handles
}

// sentPod is the state of a pod as last sent to the agent.
type sentPod struct {
	name            spec.ObjectName
	epoch, revision int64
	// accountRevision is the revision of the ServiceAccount from which the pod has its pull
	// secrets, or 0.
	accountRevision int64
	// claimRevisions is the sum of the revisions of the pod's claims.
	claimRevisions int64
	handle         uint32
	stop           bool
	// ending is true once the agent has been asked to stop the pod.
	ending bool
	// drainStart is when the session began to wait for Services to stop sending traffic to the pod.
	// It is zero if no such wait has begun. See Dispatch.draining.
	drainStart time.Time
}

func (s *session) wake() { wake.Notify(s.woken) }

// send queues a message without blocking; a full queue ends the session.
func (s *session) send(m *agentv1.ConnectResponse) {
	select {
	case s.out <- m:
	default:
		s.cancel(errSlow)
	}
}

// Connect implements AgentService. It opens the node's lease, sends the agent its complete state,
// and then exchanges updates until the session ends.
func (d *Dispatch) Connect(stream agentv1.AgentService_ConnectServer) error {
	s := &session{}
	s.ctx, s.cancel = context.WithCancelCause(stream.Context())
	defer s.cancel(nil)
	err := onOwnStack(func() error { return d.open(stream, s) })
	if admitted := s.node != ""; admitted {
		defer d.dismiss(s)
		defer d.turns.awaited.Delete(s.node)
	}
	if s.services != nil {
		defer s.services.Close()
	}
	if err != nil {
		return err
	}
	received := make(chan error, 1)
	go func() { received <- d.receive(stream, s) }() // exits when this handler returns
	err = d.sendLoop(stream, s, received)
	d.deps.Log.Info("session ended", "node", s.node, "session", s.number, "err", err)
	return err
}

// onOwnStack calls f in a new goroutine and waits for it. This saves memory in the long-lived
// handler of a stream. One deep call would grow the handler's stack from 8 to 16 KiB. The stack
// would keep that size for the whole session, because Go shrinks a stack only if less than a
// quarter of it is in use.
func onOwnStack(f func() error) error {
	done := make(chan error)
	go func() { done <- f() }()
	return <-done
}

// open fills in s, registers it as the node's current session, and sends the agent its complete
// state.
func (d *Dispatch) open(stream connectStream, s *session) error {
	first, err := receiveHello(d, stream)
	if err != nil {
		return err
	}
	hello := first.GetHello()
	ctx := s.ctx
	log := d.deps.Log.With("node", hello.GetNode(), "session", hello.GetSession())
	capability := spec.Capability(hello.GetInfo().GetCapability())
	if !d.deps.PodNetwork().Admits(capability) {
		log.Warn("session refused", "err", errTooOld)
		return errTooOld
	}
	// Wait until fewer than maxOpening sessions are being opened. Do this before Leases.Open, or
	// the wait would make the agent's first lease renewal late.
	release, err := d.opening.acquire(ctx, openSlotTimeout)
	if err != nil {
		return err
	}
	defer release()

	opened, err := d.deps.Leases.Open(ctx, leaseHello(hello))
	if err != nil {
		log.Warn("session refused", "err", err)
		return fmt.Errorf("open session of node %s: %w", hello.GetNode(), err)
	}
	*s = session{
		node: hello.GetNode(), number: hello.GetSession(), incarnation: leaseHello(hello).Incarnation, remote: remote(ctx),
		ctx: ctx, cancel: s.cancel,
		woken: make(chan struct{}, 1), out: make(chan *agentv1.ConnectResponse, maxQueued),
		inNetwork: wire.Text(hello.GetInfo().GetNetwork()) == spec.NetworkHostGW, known: hello.GetKnown(), capability: capability,
		sent: map[string]*sentPod{}, sentServices: map[spec.ObjectName]uint64{}, sentConfigs: map[spec.ConfigKey]int64{},
	}
	d.admit(s)
	log.Info("session opened", "revision", opened.Revision)

	// Wait until the cache contains this session's lease. With an older cache, the agent could be
	// assigned a pod that has already moved to another node, and that must never run twice.
	if err := d.deps.Cache.Wait(ctx, opened.Revision); err != nil {
		return fmt.Errorf("wait for revision %d: %w", opened.Revision, err)
	}
	if _, err := d.deps.Authority.Caller(ctx); err != nil { // the certificate may have been revoked while the session was opening
		return err
	}
	info, err := nodeInfo(hello.GetInfo())
	if err != nil {
		return status.Errorf(codes.InvalidArgument, "hello.info: %v", err)
	}
	if err := d.Register(ctx, s.node, info); err != nil {
		return err
	}
	ask := false
	if d.deps.Restored != nil {
		_, ask = d.deps.Restored.Pending(d.deps.Cache.View())
	}
	welcome := &agentv1.Welcome{
		AskLocalPods: ask, Grantor: d.cfg.Owner, LeaseTtl: durationpb.New(opened.TTL), RenewEvery: durationpb.New(opened.RenewEvery),
		ClusterId: d.cfg.ClusterID, Generation: d.cfg.Generation, Version: d.cfg.Version,
		GossipKey: d.cfg.GossipKey, NextGossipKey: d.cfg.NextGossipKey, GossipSeeds: d.cfg.GossipSeeds(),
		MaxReconnectDelay: durationpb.New(reconnectSpread(d.deps.Cache.View())),
	}
	if err := stream.Send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Welcome{Welcome: welcome}}); err != nil {
		return err
	}
	if ask {
		if err := d.receiveLocalPods(stream, s); err != nil {
			return err
		}
	}
	if err := d.sendNetwork(stream, s, true); err != nil {
		return err
	}
	if err := d.deps.Endpoints.Wait(ctx); err != nil {
		return err
	}
	s.services = d.deps.Endpoints.Watch(ordered.Range{})
	if err := d.sendServices(stream, s, s.services, true); err != nil {
		return err
	}
	// Load the node's old bindings, the records of pods that have left the node but may still run
	// there. If the agent does not report such a pod, handleStatuses deletes the record. This is
	// safe because the session never assigns an old binding, so the agent cannot start that pod
	// later.
	if s.unreportedOldBindings, err = d.oldBindings(s); err != nil {
		return err
	}
	if err := d.sendPods(stream, s, true); err != nil {
		return err
	}
	s.known = nil
	return nil
}

func leaseHello(h *agentv1.Hello) lease.Hello {
	incarnation := fence.Incarnation{DataDirID: h.GetDataDirId(), Boot: h.GetBootId(), Directory: h.GetDirectory(), Machine: h.GetMachine()}
	return lease.Hello{Node: h.GetNode(), Hello: fence.Hello{Session: h.GetSession(), Generation: h.GetGeneration(), Incarnation: incarnation}}
}

// receiver is the receiving half of a stream.
type receiver[M any] interface {
	Context() context.Context
	Recv() (M, error)
}

// receiveHello reads the first message of a stream, and checks its Hello.
func receiveHello[M interface{ GetHello() *agentv1.Hello }](d *Dispatch, stream receiver[M]) (m M, err error) {
	node, err := d.deps.Authority.Caller(stream.Context())
	if err != nil {
		return m, err
	}
	m, err = receiveWithin(stream.Context(), stream, helloTimeout, errNoHello)
	if err != nil {
		return m, err
	}
	return m, d.checkHello(m.GetHello(), node)
}

// checkHello checks the Hello of an agent whose certificate is for the given node.
func (d *Dispatch) checkHello(h *agentv1.Hello, node string) error {
	switch {
	case h == nil:
		return status.Error(codes.InvalidArgument, "the first message must be Hello")
	case h.GetNode() != node:
		return status.Errorf(codes.PermissionDenied, "hello.node is %q, the certificate is for %q", h.GetNode(), node)
	case h.GetDataDirId() == "" || h.GetBootId() == "" || h.GetSession() <= 0:
		return status.Error(codes.InvalidArgument, "hello.data_dir_id, hello.boot_id and hello.session are required")
	case h.GetGeneration() > d.cfg.Generation && d.cfg.Generation > 0:
		return status.Errorf(codes.FailedPrecondition,
			"this coordinator's data is older than the cluster's last restore: it has generation %d, but the agent has seen %d",
			d.cfg.Generation, h.GetGeneration())
	case skewed(h.GetVersion(), d.cfg.Version):
		return status.Errorf(codes.FailedPrecondition,
			"agent %s and coordinator %s are more than one minor version apart", h.GetVersion(), d.cfg.Version)
	}
	return nil
}

// receiveWithin reads one message. If no message arrives within the duration d, it returns the
// given timeout error. After an error, the read may still be pending. The gRPC handler must then
// return, so that the read ends.
func receiveWithin[M any](ctx context.Context, stream receiver[M], d time.Duration, timeout error) (M, error) {
	var m, none M
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		m, err = stream.Recv()
	}()
	ctx, cancel := context.WithTimeoutCause(ctx, d, timeout)
	defer cancel()
	if !wake.Wait(ctx, done) {
		return none, context.Cause(ctx)
	}
	return m, err
}

// maxLocalPods limits the number of local pods that an agent may report.
const maxLocalPods = 5000

// receiveLocalPods reads the list of pods that the agent has on its node. After a restore from a
// snapshot, this list shows which of the stored bindings are still valid.
func (d *Dispatch) receiveLocalPods(stream connectStream, s *session) error {
	m, err := receiveWithin(s.ctx, stream, localPodsTimeout, errLocalPods)
	h := m.GetLocalPods()
	switch {
	case err != nil:
		return err
	case h == nil:
		return status.Error(codes.InvalidArgument, "the message after Welcome must be LocalPods")
	case len(h.GetPods()) > maxLocalPods:
		return status.Errorf(codes.InvalidArgument, "local_pods: %d, at most %d", len(h.GetPods()), maxLocalPods)
	}
	all := make([]spec.LocalPod, len(h.GetPods()))
	for i, pb := range h.GetPods() {
		all[i] = spec.LocalPod{UID: pb.GetUid(), Epoch: pb.GetEpoch(), Live: pb.GetLive(), Final: pb.GetFinal()}
	}
	d.deps.Restored.ReportLocalPods(d.deps.Cache.View(), s.node, all)
	return nil
}

func (d *Dispatch) dismiss(s *session) {
	d.mu.Lock()
	if d.sessions[s.node] == s {
		delete(d.sessions, s.node)
		d.updateStaleLocked(s.node)
	}
	d.mu.Unlock()
	d.deps.Leases.Closed(s.node, s.number)
	d.deps.Usage.Forget(s.node, s.number)
	d.requests.drop(s)
}

// remote returns the peer address of a gRPC call.
func remote(ctx context.Context) string {
	if p, ok := peer.FromContext(ctx); ok {
		return p.Addr.String()
	}
	return ""
}

// nodeInfo converts the node info that an agent reports.
func nodeInfo(pb *musterv1.NodeInfo) (*spec.NodeInfo, error) {
	info, err := wire.Tolerant(wire.NodeInfoFromProto)(pb)
	if err != nil {
		return nil, err
	}
	// Ignore what the agent claims here. Only its certificate decides whether it is an outpost.
	info.Outpost = false
	return info, nil
}

// handleInfo stores a change of the node info. If the new info is invalid, the stored one stays.
func (d *Dispatch) handleInfo(s *session, pb *musterv1.NodeInfo) error {
	info, err := nodeInfo(pb)
	if err != nil {
		d.logInvalid(s, "info", err)
		return nil
	}
	return d.Register(s.ctx, s.node, info)
}

// Register stores a node's info if it has changed. For a new node, it also creates the Node object.
// If the stored info was restored from a snapshot, Register writes it even without a change, so
// that the leader can tell which nodes have connected since the restore.
func (d *Dispatch) Register(ctx context.Context, node string, info *spec.NodeInfo) (err error) {
	info.Ephemeral = trust.Principal(ctx).Ephemeral // only the caller's certificate decides this
	key := store.Key{Family: store.NodeInfo, Name: node}
	var rec store.Record
	if known := d.deps.Cache.View().Lookup(key); known != nil {
		rec = *known
	}
	for {
		if info.Outpost {
			if info.Labels, err = outpostLabels(ctx, d.deps.Authority, node, rec); err != nil {
				return err
			}
		}
		if rec.Revision != 0 && rec.Revision >= d.cfg.Generation && wire.Equal(rec.Value, info) {
			return nil // the usual case for a reconnecting agent
		}
		txn := store.Swap(key, rec.Revision, info)
		if rec.Revision == 0 {
			// Create the Node object on the first connection, unless it already exists.
			object := store.Key{Family: store.Nodes, Name: node}
			if _, err := d.deps.Store.Get(ctx, object); errors.Is(err, store.ErrNotFound) {
				meta := spec.Meta{Name: node, UID: fleet.NewUID(), CreateTime: time.Now(), Generation: 1}
				txn.If = append(txn.If, store.Cond{Key: object})
				txn.Then = append(txn.Then, store.Write{Key: object, Value: &spec.Node{Meta: meta}})
			} else if err != nil {
				return fmt.Errorf("read node %s: %w", node, err)
			}
		}
		if _, err = d.deps.Store.Commit(ctx, txn); !errors.Is(err, store.ErrConflict) {
			return err
		}
		if rec, err = d.deps.Store.Get(ctx, key); err != nil && !errors.Is(err, store.ErrNotFound) {
			return fmt.Errorf("read info of node %s: %w", node, err)
		}
	}
}

// outpostLabels returns the labels of an outpost. A known outpost keeps its stored labels. A new
// outpost gets a hostname label and the labels of its join token.
func outpostLabels(ctx context.Context, authority Authority, node string, stored store.Record) (map[string]string, error) {
	if info, ok := stored.Value.(*spec.NodeInfo); ok && info.Outpost {
		return info.Labels, nil
	}
	labels := map[string]string{spec.LabelHostname: spec.HostnameLabel(node)}
	granted, err := authority.TokenLabels(ctx, node)
	maps.Copy(labels, granted)
	return labels, err
}

// sendLoop sends updates to the agent after Connect has sent the initial state. No other goroutine
// may send on the stream.
func (d *Dispatch) sendLoop(stream connectStream, s *session, received <-chan error) error {
	for {
		var err error
		select {
		case <-s.ctx.Done():
			return context.Cause(s.ctx)
		case err := <-received:
			if errors.Is(err, io.EOF) {
				return nil
			}
			return err
		case m := <-s.out:
			err = stream.Send(m)
		case <-s.services.C():
			err = onOwnStack(func() error { return d.sendServices(stream, s, s.services, false) })
		case <-s.woken:
			err = onOwnStack(func() error {
				if err := d.sendNetwork(stream, s, false); err != nil {
					return err
				}
				return d.sendPods(stream, s, false)
			})
		}
		if err != nil {
			return err
		}
	}
}

// receive handles the agent's messages until the stream ends.
func (d *Dispatch) receive(stream connectStream, s *session) error {
	for {
		m, err := stream.Recv()
		if err != nil {
			return err
		}
		switch m := m.GetMessage().(type) {
		case *agentv1.ConnectRequest_Statuses:
			err = d.handleStatuses(s, m.Statuses)
		case *agentv1.ConnectRequest_Results:
			d.handleResults(s, m.Results)
		case *agentv1.ConnectRequest_Events:
			err = d.handleEvents(s, m.Events)
		case *agentv1.ConnectRequest_Restarts:
			d.handleRestarts(s, m.Restarts)
		case *agentv1.ConnectRequest_Info:
			err = d.handleInfo(s, m.Info)
		case *agentv1.ConnectRequest_Usage:
			d.handleUsage(s, m.Usage)
		case *agentv1.ConnectRequest_Bye:
			d.deps.Leases.Bye(s.node, s.number, min(m.Bye.GetRestart().AsDuration(), 10*time.Minute))
		case nil:
			d.logInvalid(s, "message", errUnknownMessage)
		default:
			err = status.Error(codes.InvalidArgument, "hello and local_pods are allowed only at the start of a session")
		}
		if err != nil {
			return err
		}
	}
}

// handleResults records a batch of probe results. Each result identifies its probe by a number.
// Results with an unknown number belong to removed pods and are dropped.
func (d *Dispatch) handleResults(s *session, pb *agentv1.ResultBatch) {
	batch, err := wire.ResultsFromProto(pb)
	d.logInvalid(s, "results", err)
	s.mu.Lock()
	defer s.mu.Unlock()
	d.deps.Probes.Observe(func(yield func(probes.Handle, *spec.Attempt) bool) {
		var of *handleRange
		i := 0
		for number, a := range batch.Attempts() {
			of, i = s.handles.find(number, of)
			if of != nil && !yield(of.probes[i], a) {
				return
			}
		}
	})
	for i := range batch.Changes {
		if of, at := s.handles.find(batch.Changes[i].Handle, nil); of != nil {
			d.deps.Probes.SetVerdict(of.probes[at], &batch.Changes[i].State)
		}
	}
	for i, number := range batch.Unchanged {
		if of, at := s.handles.find(number, nil); of != nil {
			d.deps.Probes.SetRunLength(of.probes[at], batch.RunLengths[i])
		}
	}
}

const maxEvents = 500

func (d *Dispatch) handleEvents(s *session, pb *agentv1.EventBatch) error {
	if n := len(pb.GetEvents()); n > maxEvents {
		return status.Errorf(codes.InvalidArgument, "events: %d, at most %d", n, maxEvents)
	}
	for _, e := range pb.GetEvents() {
		event, err := wire.Tolerant(wire.EventFromProto)(e)
		if err != nil {
			d.logInvalid(s, "events", err)
			continue
		}
		event.Source, event.Node = "agent", s.node
		v := d.deps.Cache.View()
		// A node may report events only about itself and about its own pods.
		allowed := isBoundTo(v, s.node, event.Involved)
		if event.Involved.Kind == "Node" {
			allowed = event.Involved.Name == s.node
		}
		if !allowed {
			continue
		}
		d.deps.Events.Write(*event)
	}
	return nil
}

func isBoundTo(v *store.View, node string, ref spec.ObjectRef) bool {
	name := spec.ObjectName{Namespace: ref.Namespace, Name: ref.Name}
	b, _, ok := store.Get[*spec.Binding](v, store.BindingKey(name))
	return ref.Kind == "Pod" && ok && b.Node == node
}

// skewed reports whether two versions are more than one minor version apart. A version that does
// not start with MAJOR.MINOR, such as a development build, is compatible with all others.
func skewed(a, b string) bool {
	var aMajor, aMinor, bMajor, bMinor int
	if _, err := fmt.Sscanf(a, "%d.%d", &aMajor, &aMinor); err != nil {
		return false
	}
	if _, err := fmt.Sscanf(b, "%d.%d", &bMajor, &bMinor); err != nil {
		return false
	}
	return aMajor != bMajor || aMinor-bMinor > 1 || bMinor-aMinor > 1
}
