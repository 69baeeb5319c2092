package api

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net"
	"net/netip"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/musterhq/muster/coordinator/alert"
	"github.com/musterhq/muster/coordinator/checks"
	"github.com/musterhq/muster/coordinator/clock"
	"github.com/musterhq/muster/coordinator/leader"
	"github.com/musterhq/muster/coordinator/network/endpoints"
	"github.com/musterhq/muster/coordinator/placement"
	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/podresults/usage"
	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/memory"
	"github.com/musterhq/muster/coordinator/store/storetest"
	"github.com/musterhq/muster/coordinator/troubles"
	"github.com/musterhq/muster/coordinator/trust"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/membership"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/reason"
)

// fixture serves the API in process, on an in-memory store. It also fakes the leader, the sessions
// and the tokens.
type fixture struct {
	t         *testing.T
	api       *API
	store     *memory.Store
	faults    *storetest.Faults // injects faults into the API's calls to the store
	cache     *store.Cache
	probes    *probes.Table
	usage     *usage.Table
	conn      *grpc.ClientConn
	endpoints *endpoints.Table
	log       *slog.Logger
	logged    strings.Builder

	pods        musterv1.PodServiceClient
	nodes       musterv1.NodeServiceClient
	deployments musterv1.DeploymentServiceClient
	budgets     musterv1.PodDisruptionBudgetServiceClient
	events      musterv1.EventServiceClient
	probe       musterv1.ProbeServiceClient
	usages      musterv1.UsageServiceClient
	cluster     musterv1.ClusterServiceClient

	connected map[string]bool
	// onConnected, if set, runs during each call of Connected.
	onConnected func()
	answers     []*agentv1.AnswerRequest
	asked       *agentv1.Ask
	// onAsk, if set, handles the calls of Ask. The answers field is then ignored.
	onAsk       func(ctx context.Context, receive func(*agentv1.AnswerRequest) error) error
	onExec      func(ctx context.Context, input <-chan *agentv1.InteractResponse, receive func(*agentv1.InteractRequest) error) error
	explain     string
	wait        string
	explainMove string
	moveErr     error
	forgotten   []spec.ObjectName
	created     []string
	frozen      string
	// deferredUID is the UID of the Deployment that has deferred restarts.
	deferredUID string
}

func (w *fixture) resumeRestarts(uid string) bool {
	deferred := w.deferredUID == uid
	if deferred {
		w.deferredUID = ""
	}
	return deferred
}

func (w *fixture) Connected(node string) bool {
	if w.onConnected != nil {
		w.onConnected()
	}
	return w.connected[node]
}

func (w *fixture) Ask(ctx context.Context, _ string, ask *agentv1.Ask, receive func(*agentv1.AnswerRequest) error) error {
	w.asked = ask
	if w.onAsk != nil {
		return w.onAsk(ctx, receive)
	}
	for _, a := range w.answers {
		if err := receive(a); err != nil {
			return err
		}
	}
	return nil
}

func (w *fixture) Exec(
	ctx context.Context, _ string, ask *agentv1.Ask, input <-chan *agentv1.InteractResponse, receive func(*agentv1.InteractRequest) error,
) error {
	w.asked = ask
	return w.onExec(ctx, input, receive)
}

func (w *fixture) Frozen() string { return w.frozen }

func (w *fixture) Resume() bool {
	was := w.frozen != ""
	w.frozen = ""
	return was
}

func (w *fixture) Move(context.Context, spec.ObjectName, bool) error { return w.moveErr }

func (w *fixture) Forget(_ context.Context, n spec.ObjectName) error {
	w.forgotten = append(w.forgotten, n)
	return nil
}

func (w *fixture) ColocationWarnings() []string { return nil }
func (w *fixture) DistanceWarning() string      { return "" }

func (w *fixture) ExplainMove(*fleet.Pod) string { return w.explainMove }

func (w *fixture) Evict(ctx context.Context, p *fleet.Pod, txn store.Txn) error {
	txn.If = append(txn.If, store.Cond{Key: store.BindingKey(p.Key()), Revision: p.Epoch})
	txn.Then = append(txn.Then, store.Write{Key: store.StopKey(p.Key()), Value: &spec.Stop{Epoch: p.Epoch, Reason: "drain"}})
	rev, err := w.store.Commit(ctx, txn)
	if err != nil {
		return err
	}
	return w.cache.Wait(ctx, rev)
}

func (w *fixture) Explain(*spec.Pod) string      { return w.explain }
func (w *fixture) ExplainWait(*fleet.Pod) string { return w.wait }

func (w *fixture) ExplainNodes(p *spec.Pod) []placement.Refusal {
	return []placement.Refusal{{Node: "n1", Why: w.explain + " of " + p.Name}, {Node: "n2"}}
}

func (w *fixture) DryRun(*spec.Pod) (node, why string) {
	if w.explain != "" {
		return "", w.explain
	}
	return "n1", ""
}

type tokens struct{ *fixture }

func (k tokens) Create(_ context.Context, role musterv1.Role, ttl time.Duration, uses int, _ map[string]string, _ bool) (string, error) {
	k.created = append(k.created, fmt.Sprintf("%v %v %d", role, ttl, uses))
	return "id.secret", nil
}

func (tokens) List(context.Context) ([]*musterv1.Token, error) {
	return []*musterv1.Token{{Id: "id"}}, nil
}
func (tokens) Revoke(_ context.Context, id string) error {
	return fmt.Errorf("token %s: %w", id, store.ErrNotFound)
}
func (tokens) Login(context.Context, string, string, []byte) (cert, ca []byte, err error) {
	return []byte("cert"), []byte("ca"), nil
}

func serve(t *testing.T) *fixture {
	t.Helper()
	w := &fixture{t: t, store: memory.New(), probes: probes.New(), usage: usage.New(), connected: map[string]bool{}}
	w.log, w.faults = slog.New(slog.NewTextHandler(&w.logged, nil)), storetest.NewFaults(w.store)
	w.cache = store.NewCache(w.store, slog.New(slog.DiscardHandler))
	ctx, cancel := context.WithCancel(context.Background())
	var wg sync.WaitGroup
	wg.Go(func() { _ = w.cache.Run(ctx) })
	<-w.cache.Ready()
	verdicts := checks.New(checks.Deps{Store: w.faults, Cache: w.cache, Log: w.log})
	past := troubles.New(troubles.Deps{Store: memory.New(), Cache: w.cache, Clock: clock.New(clock.Runtime(), time.Hour), Log: w.log})
	wg.Go(func() { _ = past.Run(ctx) })
	w.endpoints = endpoints.New(w.cache)
	w.endpoints.Serving = verdicts.Serving
	wg.Go(func() { _ = w.endpoints.Run(ctx) })
	server := grpc.NewServer(grpc.UnaryInterceptor(UnaryErrors(w.log)), grpc.StreamInterceptor(StreamErrors(w.log)))
	w.api = New(Config{Version: "1.2.3", ClusterID: "c1", LeaseTTL: 5 * time.Second}, Deps{
		Store: w.faults, Cache: w.cache, Fleet: fleet.NewSharedIndex(w.cache), Probes: w.probes, Usage: w.usage, Endpoints: w.endpoints,
		Sessions: w, Leader: w, ResumeRestarts: w.resumeRestarts, Tokens: tokens{w}, Alerter: noReceivers{},
		Checks: verdicts, Troubles: past,
		MemberState: func(string) membership.State { return "alive" },
		Members:     func() []membership.Member { return []membership.Member{{Name: "n1", State: "alive"}} },
		Problems:    func(context.Context) []problems.Problem { return nil },
		Log:         w.log, Now: time.Now,
	})
	w.api.Register(server)
	l := bufconn.Listen(1 << 20)
	wg.Go(func() { _ = server.Serve(l) })
	conn, err := grpc.NewClient("passthrough:///bufconn", grpc.WithTransportCredentials(insecure.NewCredentials()),
		grpc.WithContextDialer(func(ctx context.Context, _ string) (net.Conn, error) { return l.DialContext(ctx) }))
	if err != nil {
		t.Fatal(err)
	}
	w.pods, w.nodes, w.deployments = musterv1.NewPodServiceClient(conn), musterv1.NewNodeServiceClient(conn),
		musterv1.NewDeploymentServiceClient(conn)
	w.events, w.probe, w.cluster = musterv1.NewEventServiceClient(conn),
		musterv1.NewProbeServiceClient(conn), musterv1.NewClusterServiceClient(conn)
	w.budgets = musterv1.NewPodDisruptionBudgetServiceClient(conn)
	w.usages, w.conn = musterv1.NewUsageServiceClient(conn), conn
	t.Cleanup(func() {
		conn.Close()
		cancel()
		server.Stop()
		_ = w.store.Close()
		wg.Wait()
	})
	return w
}

func (w *fixture) put(k store.Key, v store.Value) int64 {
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

// pod returns a minimal valid pod without defaults.
func pod(name string) *musterv1.Pod {
	return &musterv1.Pod{
		Meta: &musterv1.ObjectMeta{Namespace: "default", Name: name},
		Spec: &musterv1.PodSpec{Containers: []*musterv1.Container{{Name: "c", Image: "none", Command: []string{"/bin/true"}}}},
	}
}

func (w *fixture) create(name string) *musterv1.Pod {
	w.t.Helper()
	r, err := w.pods.CreatePod(w.t.Context(), &musterv1.CreatePodRequest{Pod: pod(name)})
	if err != nil {
		w.t.Fatal(err)
	}
	return r.GetPod()
}

// bind binds a stored pod to a node and returns the epoch.
func (w *fixture) bind(p *musterv1.Pod, node string) int64 {
	name := spec.ObjectName{Namespace: p.GetMeta().GetNamespace(), Name: p.GetMeta().GetName()}
	return w.put(store.BindingKey(name), &spec.Binding{UID: p.GetMeta().GetUid(), Node: node, Class: spec.Fast})
}

// wantStatus checks the gRPC code and the reason of err.
func wantStatus(t *testing.T, what string, err error, code codes.Code, why string) {
	t.Helper()
	if status.Code(err) != code || reason.Of(err) != why {
		t.Errorf("%s: %v (%s), want %v %s", what, err, reason.Of(err), code, why)
	}
}

// violations returns the field paths in the BadRequest details of err.
func violations(err error) (fields []string) {
	for _, d := range status.Convert(err).Details() {
		if bad, ok := d.(*errdetails.BadRequest); ok {
			for _, v := range bad.GetFieldViolations() {
				fields = append(fields, v.GetField())
			}
		}
	}
	return fields
}

func TestAPodIsCreatedReadChangedAndDeleted(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	w.explain = "no node has room"
	r, err := w.pods.CreatePod(ctx, &musterv1.CreatePodRequest{Pod: pod("a")})
	if err != nil {
		t.Fatal(err)
	}
	m := r.GetPod().GetMeta()
	if m.GetUid() == "" || m.GetGeneration() != 1 || m.GetRevision() == 0 || m.GetCreateTime() == nil ||
		r.GetPod().GetStatus().GetPhase() != musterv1.PodPhase_POD_PHASE_PENDING || !slices.Contains(r.GetWarnings(), "no node has room") {
		t.Errorf("created %v, warnings %q", r.GetPod(), r.GetWarnings())
	}
	_, err = w.pods.CreatePod(ctx, &musterv1.CreatePodRequest{Pod: pod("a")})
	wantStatus(t, "created again", err, codes.AlreadyExists, "ALREADY_EXISTS")
	got, err := w.pods.GetPod(ctx, &musterv1.GetPodRequest{Name: "a"}) // the namespace defaults to "default"
	if err != nil || !proto.Equal(got.GetPod(), r.GetPod()) {
		t.Errorf("read %v, %v", got, err)
	}

	// The request equals the stored pod once defaults are applied, so the update changes nothing.
	u, err := w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: pod("a")})
	if err != nil || u.GetResult() != musterv1.WriteResult_WRITE_RESULT_UNCHANGED || u.GetPod().GetMeta().GetRevision() != m.GetRevision() {
		t.Errorf("identical update: %v, %v", u, err)
	}
	u, err = w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: got.GetPod()}) // this time with the pod's status
	if err != nil || u.GetResult() != musterv1.WriteResult_WRITE_RESULT_UNCHANGED {
		t.Errorf("update with the object as read: %v, %v", u, err)
	}
	changed := pod("a")
	changed.Meta.Labels = map[string]string{"app": "web"}
	dry, err := w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: changed, ValidateOnly: true})
	if err != nil || dry.GetResult() != musterv1.WriteResult_WRITE_RESULT_CONFIGURED {
		t.Errorf("dry run: %v, %v", dry, err)
	}
	if now, _ := w.pods.GetPod(ctx, &musterv1.GetPodRequest{Name: "a"}); len(now.GetPod().GetMeta().GetLabels()) != 0 {
		t.Error("the dry run stored the pod")
	}
	u, err = w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: changed})
	if err != nil || u.GetResult() != musterv1.WriteResult_WRITE_RESULT_CONFIGURED || u.GetPod().GetMeta().GetGeneration() != 2 ||
		u.GetPod().GetMeta().GetUid() != m.GetUid() || u.GetPod().GetMeta().GetRevision() <= m.GetRevision() {
		t.Errorf("changed: %v, %v", u, err)
	}
	stale := proto.CloneOf(changed)
	stale.Meta.Revision, stale.Meta.Labels = m.GetRevision(), nil
	_, err = w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: stale})
	wantStatus(t, "changed from an old revision", err, codes.Aborted, "REVISION_CONFLICT")
	other := pod("a")
	other.Meta.Uid = "another"
	_, err = w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: other})
	wantStatus(t, "changed with another uid", err, codes.Aborted, "REVISION_CONFLICT")
	fixed := pod("a")
	fixed.Spec.Containers[0].Command = []string{"/bin/false"}
	_, err = w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: fixed})
	wantStatus(t, "immutable field", err, codes.InvalidArgument, "INVALID")
	if len(violations(err)) == 0 {
		t.Errorf("no field is named: %v", err)
	}

	_, err = w.pods.DeletePod(ctx, &musterv1.DeletePodRequest{Name: "a", Uid: "another"})
	wantStatus(t, "deleted with another uid", err, codes.Aborted, "REVISION_CONFLICT")
	_, err = w.pods.DeletePod(ctx, &musterv1.DeletePodRequest{Name: "a", Grace: durationpb.New(-1)})
	wantStatus(t, "deleted with a negative grace", err, codes.InvalidArgument, "INVALID")
	del := func(grace time.Duration, second bool) *musterv1.Pod {
		t.Helper()
		r, err := w.pods.DeletePod(ctx, &musterv1.DeletePodRequest{Name: "a", Grace: durationpb.New(grace), AllowSecondCopy: second})
		if err != nil {
			t.Fatal(err)
		}
		return r.GetPod()
	}
	first := del(20*time.Second, false)
	if g := del(5*time.Second, false).GetMeta(); g.GetDeleteGrace().AsDuration() != 5*time.Second ||
		!proto.Equal(g.GetDeleteTime(), first.GetMeta().GetDeleteTime()) {
		t.Errorf("after shortening the grace period: %v", g)
	}
	if g := del(time.Hour, false).GetMeta().GetDeleteGrace().AsDuration(); g != 5*time.Second {
		t.Errorf("the grace period was extended to %v", g)
	}
	if len(w.forgotten) != 0 {
		t.Error("Forget was called without allow_second_copy")
	}
	del(0, true)
	if len(w.forgotten) != 1 || w.forgotten[0].Name != "a" {
		t.Errorf("Forget was called for %v, want pod a", w.forgotten)
	}
	_, err = w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: changed})
	wantStatus(t, "changed during deletion", err, codes.FailedPrecondition, "DELETING")
}

func TestMissingObjectIsNotFoundUnlessAllowMissing(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	_, err := w.pods.GetPod(ctx, &musterv1.GetPodRequest{Name: "a"})
	wantStatus(t, "get", err, codes.NotFound, "NOT_FOUND")
	_, err = w.pods.GetPod(ctx, &musterv1.GetPodRequest{})
	wantStatus(t, "get without a name", err, codes.InvalidArgument, "INVALID")
	_, err = w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: pod("a")})
	wantStatus(t, "update", err, codes.NotFound, "NOT_FOUND")
	_, err = w.pods.DeletePod(ctx, &musterv1.DeletePodRequest{Name: "a"})
	wantStatus(t, "delete", err, codes.NotFound, "NOT_FOUND")
	_, err = w.deployments.GetDeployment(ctx, &musterv1.GetDeploymentRequest{Name: "a"})
	wantStatus(t, "get deployment", err, codes.NotFound, "NOT_FOUND")
	_, err = w.deployments.DeleteDeployment(ctx, &musterv1.DeleteDeploymentRequest{Name: "a"})
	wantStatus(t, "delete deployment", err, codes.NotFound, "NOT_FOUND")
	_, err = w.nodes.GetNode(ctx, &musterv1.GetNodeRequest{Name: "a"})
	wantStatus(t, "get node", err, codes.NotFound, "NOT_FOUND")
	_, err = w.nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: "a"})
	wantStatus(t, "delete node", err, codes.NotFound, "NOT_FOUND")
	_, err = w.events.GetEvent(ctx, &musterv1.GetEventRequest{Name: "a"})
	wantStatus(t, "get event", err, codes.NotFound, "NOT_FOUND")
	_, err = w.cluster.RevokeToken(ctx, &musterv1.RevokeTokenRequest{Id: "a"})
	wantStatus(t, "revoke", err, codes.NotFound, "NOT_FOUND")

	r, err := w.pods.CreatePod(ctx, &musterv1.CreatePodRequest{Pod: pod("a"), ValidateOnly: true})
	if err != nil || r.GetPod().GetSpec().GetRestartPolicy() == 0 {
		t.Errorf("dry run: %v, %v", r, err)
	}
	if w.cache.View().Len(store.Pods) != 0 {
		t.Error("the dry run stored the pod")
	}
	u, err := w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: pod("a"), AllowMissing: true})
	if err != nil || u.GetResult() != musterv1.WriteResult_WRITE_RESULT_CREATED || u.GetPod().GetMeta().GetUid() == "" {
		t.Errorf("%v, %v", u, err)
	}
}

func TestValidationErrorNamesEveryField(t *testing.T) {
	w := serve(t)
	bad := pod("Not_A_Name")
	bad.Spec.Containers = append(bad.Spec.Containers, &musterv1.Container{Name: "c", Image: "none"})
	_, err := w.pods.CreatePod(t.Context(), &musterv1.CreatePodRequest{Pod: bad})
	wantStatus(t, "a bad pod", err, codes.InvalidArgument, "INVALID")
	if got := violations(err); !slices.Contains(got, "metadata.name") || !slices.Contains(got, "spec.containers[1].name") {
		t.Errorf("fields %q", got)
	}
	if !strings.HasPrefix(status.Convert(err).Message(), "pod/Not_A_Name: ") {
		t.Errorf("message %q", err)
	}
	uid := pod("a")
	uid.Meta.Uid = "mine"
	for field, err := range map[string]error{
		"pod": func() error {
			_, err := w.pods.CreatePod(t.Context(), &musterv1.CreatePodRequest{})
			return err
		}(),
		"metadata.uid": func() error {
			_, err := w.pods.CreatePod(t.Context(), &musterv1.CreatePodRequest{Pod: uid})
			return err
		}(),
		"deployment": func() error {
			_, err := w.deployments.CreateDeployment(t.Context(), &musterv1.CreateDeploymentRequest{})
			return err
		}(),
		"page_size": func() error {
			_, err := w.pods.ListPods(t.Context(), &musterv1.ListPodsRequest{PageSize: maxPage + 1})
			return err
		}(),
		"page_token": func() error {
			_, err := w.pods.ListPods(t.Context(), &musterv1.ListPodsRequest{PageToken: "!"})
			return err
		}(),
		"filter.label_selector": func() error {
			_, err := w.nodes.ListNodes(t.Context(), &musterv1.ListNodesRequest{LabelSelector: strings.Repeat("a", maxSelector+1)})
			return err
		}(),
		"filter.kind": func() error {
			_, err := w.probe.ListProbes(t.Context(), &musterv1.ListProbesRequest{Filter: &musterv1.ProbeFilter{Kind: 77}})
			return err
		}(),
		"limit": func() error {
			_, err := w.probe.ListProbeResults(t.Context(), &musterv1.ListProbeResultsRequest{Pod: "a", Limit: maxResults + 1})
			return err
		}(),
	} {
		wantStatus(t, field, err, codes.InvalidArgument, "INVALID")
		if got := violations(err); !slices.Equal(got, []string{field}) {
			t.Errorf("fields %q, want %s", got, field)
		}
	}
}

func deployment(name string, replicas int32) *musterv1.Deployment {
	labels := map[string]string{"app": name}
	return &musterv1.Deployment{
		Meta: &musterv1.ObjectMeta{Namespace: "default", Name: name},
		Spec: &musterv1.DeploymentSpec{
			Replicas: &replicas, Selector: &musterv1.LabelSelector{MatchLabels: labels},
			Template: &musterv1.PodTemplate{Labels: labels, Spec: pod("x").Spec},
		},
	}
}

func TestADeploymentIsCreatedChangedAndDeleted(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	r, err := w.deployments.CreateDeployment(ctx, &musterv1.CreateDeploymentRequest{Deployment: deployment("d", 2)})
	if err != nil || r.GetDeployment().GetMeta().GetUid() == "" {
		t.Fatalf("%v, %v", r, err)
	}
	_, err = w.deployments.CreateDeployment(ctx, &musterv1.CreateDeploymentRequest{Deployment: deployment("d", 2)})
	wantStatus(t, "created again", err, codes.AlreadyExists, "ALREADY_EXISTS")
	update := func(d *musterv1.Deployment, missing bool) (musterv1.WriteResult, int64) {
		t.Helper()
		u, err := w.deployments.UpdateDeployment(ctx, &musterv1.UpdateDeploymentRequest{Deployment: d, AllowMissing: missing})
		if err != nil {
			t.Fatal(err)
		}
		return u.GetResult(), u.GetDeployment().GetMeta().GetGeneration()
	}
	if got, gen := update(deployment("d", 2), false); got != musterv1.WriteResult_WRITE_RESULT_UNCHANGED || gen != 1 {
		t.Errorf("identical update: %v, generation %d", got, gen)
	}
	if got, gen := update(deployment("d", 3), false); got != musterv1.WriteResult_WRITE_RESULT_CONFIGURED || gen != 2 {
		t.Errorf("scaled: %v, generation %d", got, gen)
	}
	if got, gen := update(deployment("e", 1), true); got != musterv1.WriteResult_WRITE_RESULT_CREATED || gen != 1 {
		t.Errorf("missing: %v, generation %d", got, gen)
	}
	// A read returns the status that the leader has stored. An update ignores the status.
	w.put(store.Key{Family: store.DeployState, Namespace: "default", Name: "d"}, &spec.DeploymentStatus{Replicas: 3})
	got, err := w.deployments.GetDeployment(ctx, &musterv1.GetDeploymentRequest{Name: "d"})
	if err != nil || got.GetDeployment().GetStatus().GetReplicas() != 3 {
		t.Fatalf("%v, %v", got, err)
	}
	if res, _ := update(got.GetDeployment(), false); res != musterv1.WriteResult_WRITE_RESULT_UNCHANGED {
		t.Errorf("update with the object as read: %v", res)
	}
	_, err = w.deployments.DeleteDeployment(ctx, &musterv1.DeleteDeploymentRequest{Name: "d", Uid: "another"})
	wantStatus(t, "another uid", err, codes.Aborted, "REVISION_CONFLICT")
	for range 2 { // deletion is idempotent
		del, err := w.deployments.DeleteDeployment(ctx, &musterv1.DeleteDeploymentRequest{Name: "d"})
		if err != nil || del.GetDeployment().GetMeta().GetDeleteTime() == nil {
			t.Errorf("deleted: %v, %v", del, err)
		}
	}
}

func TestDeleteRetriesAfterConflict(t *testing.T) {
	w := serve(t)
	ctx, services := t.Context(), musterv1.NewServiceServiceClient(w.conn)
	w.create("a")
	w.budget("a", numberOf(1), nil)
	_, err := w.deployments.CreateDeployment(ctx, &musterv1.CreateDeploymentRequest{Deployment: deployment("a", 1)})
	_, err2 := services.CreateService(ctx, &musterv1.CreateServiceRequest{Service: service("a")})
	if err != nil || err2 != nil {
		t.Fatal(err, err2)
	}
	for what, remove := range map[string]func() error{
		"pod": func() error {
			_, err := w.pods.DeletePod(ctx, &musterv1.DeletePodRequest{Name: "a"})
			return err
		},
		"budget": func() error {
			_, err := w.budgets.DeletePodDisruptionBudget(ctx, &musterv1.DeletePodDisruptionBudgetRequest{Name: "a"})
			return err
		},
		"deployment": func() error {
			_, err := w.deployments.DeleteDeployment(ctx, &musterv1.DeleteDeploymentRequest{Name: "a"})
			return err
		},
		"service": func() error {
			_, err := services.DeleteService(ctx, &musterv1.DeleteServiceRequest{Name: "a"})
			return err
		},
	} {
		var calls []storetest.Op
		w.faults.On(func(c storetest.Call) (f storetest.Fault) {
			calls = append(calls, c.Op)
			if len(calls) == 2 {
				f.Refuse = store.ErrConflict
			}
			return f
		})
		want := []storetest.Op{storetest.Get, storetest.CommitEach, storetest.Get, storetest.CommitEach}
		if err := remove(); err != nil || !slices.Equal(calls, want) {
			t.Errorf("%s: %v, after %v", what, err, calls)
		}
	}
}

func TestListIsSortedAndPaged(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	var want []string
	for i := range 25 {
		ns := []string{"a", "a-b", "b"}[i%3]
		p, d := pod(fmt.Sprintf("p%02d", i)), deployment(fmt.Sprintf("p%02d", i), 0)
		p.Meta.Namespace, d.Meta.Namespace = ns, ns
		if _, err := w.pods.CreatePod(ctx, &musterv1.CreatePodRequest{Pod: p}); err != nil {
			t.Fatal(err)
		}
		if _, err := w.deployments.CreateDeployment(ctx, &musterv1.CreateDeploymentRequest{Deployment: d}); err != nil {
			t.Fatal(err)
		}
		w.put(store.Key{Family: store.Events, Namespace: ns, Name: p.Meta.Name}, &spec.Event{
			Meta: spec.Meta{Namespace: ns, Name: p.Meta.Name}, LastTime: time.Unix(int64(100-i), 0),
		})
		w.put(store.Key{Family: store.Failovers, Name: fmt.Sprint(i)}, &spec.Failover{
			ID: fmt.Sprint(i), Class: spec.Fast, Time: time.Unix(int64(i), 0),
		})
		want = append(want, ns+"\x00"+p.Meta.Name)
	}
	slices.Sort(want)
	type lister func(token string) (metas []*musterv1.ObjectMeta, next string, err error)
	for kind, list := range map[string]lister{
		"pods": func(token string) (ms []*musterv1.ObjectMeta, _ string, _ error) {
			r, err := w.pods.ListPods(ctx, &musterv1.ListPodsRequest{PageSize: 4, PageToken: token})
			for _, o := range r.GetPods() {
				ms = append(ms, o.GetMeta())
			}
			return ms, r.GetNextPageToken(), err
		},
		"deployments": func(token string) (ms []*musterv1.ObjectMeta, _ string, _ error) {
			r, err := w.deployments.ListDeployments(ctx, &musterv1.ListDeploymentsRequest{PageSize: 4, PageToken: token})
			for _, o := range r.GetDeployments() {
				ms = append(ms, o.GetMeta())
			}
			return ms, r.GetNextPageToken(), err
		},
		"events": func(token string) (ms []*musterv1.ObjectMeta, _ string, _ error) {
			r, err := w.events.ListEvents(ctx, &musterv1.ListEventsRequest{PageSize: 4, PageToken: token})
			for _, o := range r.GetEvents() {
				ms = append(ms, o.GetMeta())
			}
			return ms, r.GetNextPageToken(), err
		},
	} {
		var got []string
		for token, pages := "", 0; ; pages++ {
			ms, next, err := list(token)
			if err != nil || len(ms) > 4 || pages > 10 {
				t.Fatalf("%s: page %d of %d, %v", kind, pages, len(ms), err)
			}
			for _, m := range ms {
				got = append(got, m.GetNamespace()+"\x00"+m.GetName())
			}
			token = next
			if token == "" {
				break
			}
		}
		if kind == "events" { // events are sorted by time, and p24 is the oldest
			if got[0][len(got[0])-3:] != "p24" || got[24][len(got[24])-3:] != "p00" {
				t.Errorf("events: %q", got)
			}
			slices.Sort(got)
		}
		if !slices.Equal(got, want) {
			t.Errorf("%s: %q, want %q", kind, got, want)
		}
	}
	r, err := w.cluster.ListFailovers(ctx, &musterv1.ListFailoversRequest{})
	if err != nil || len(r.GetFailovers()) != 25 || !slices.IsSortedFunc(r.GetFailovers(), func(a, b *musterv1.Failover) int {
		return a.GetTime().AsTime().Compare(b.GetTime().AsTime())
	}) {
		t.Errorf("failovers are not oldest first: %v, %v", r, err)
	}
	head, _ := w.cluster.ListFailovers(ctx, &musterv1.ListFailoversRequest{PageSize: 20})
	rest, err := w.cluster.ListFailovers(ctx, &musterv1.ListFailoversRequest{PageToken: head.GetNextPageToken()})
	if len(head.GetFailovers()) != 20 || len(rest.GetFailovers()) != 5 || rest.GetNextPageToken() != "" {
		t.Errorf("the pages of failovers are %v and %v, %v", head, rest, err)
	}
}

func TestAListIsFiltered(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	labelled := pod("b")
	labelled.Meta.Labels = map[string]string{"app": "web"}
	if _, err := w.pods.CreatePod(ctx, &musterv1.CreatePodRequest{Pod: labelled}); err != nil {
		t.Fatal(err)
	}
	w.bind(w.create("a"), "n1")
	for want, f := range map[string]*musterv1.PodFilter{
		"[a b]": {Namespace: "default"}, "[]": {Namespace: "other"}, "[a]": {Node: "n1"}, "[b]": {LabelSelector: "app=web"},
	} {
		r, err := w.pods.ListPods(ctx, &musterv1.ListPodsRequest{Filter: f})
		names := []string{}
		for _, p := range r.GetPods() {
			names = append(names, p.GetMeta().GetName())
		}
		if fmt.Sprint(names) != want || err != nil {
			t.Errorf("%v: %v, %v", f, names, err)
		}
	}
}

// next receives one watch response and returns it as a text such as "ADDED a on n1", with its
// revision.
func next(t *testing.T, s musterv1.PodService_WatchPodsClient) (string, int64) {
	t.Helper()
	m, err := s.Recv()
	if err != nil {
		t.Fatal(err)
	}
	text := strings.TrimPrefix(m.GetType().String(), "CHANGE_TYPE_")
	if m.GetPod() != nil {
		text += " " + m.GetPod().GetMeta().GetName()
	}
	if m.GetPod().GetNode() != "" {
		text += " on " + m.GetPod().GetNode()
	}
	return text, m.GetRevision()
}

func TestWatchSendsExistingObjectsThenChanges(t *testing.T) {
	w := serve(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	a := w.create("a")
	s, err := w.pods.WatchPods(ctx, &musterv1.WatchPodsRequest{Filter: &musterv1.PodFilter{Namespace: "default"}})
	if err != nil {
		t.Fatal(err)
	}
	want := func(want string) int64 {
		t.Helper()
		got, rev := next(t, s)
		if got != want {
			t.Fatalf("%q, want %q", got, want)
		}
		return rev
	}
	want("ADDED a")
	synced := want("SYNCED")
	w.bind(a, "n1")
	bound := want("MODIFIED a on n1")
	w.create("b")
	want("ADDED b")
	if _, err := w.store.Commit(ctx, store.Txn{Then: []store.Write{
		{Key: store.PodKey(spec.ObjectName{Namespace: "default", Name: "a"})},
		{Key: store.BindingKey(spec.ObjectName{Namespace: "default", Name: "a"})},
	}}); err != nil {
		t.Fatal(err)
	}
	gone := want("DELETED a on n1")
	if synced >= bound || bound >= gone {
		t.Errorf("revisions %d, %d, %d do not increase", synced, bound, gone)
	}
	// A resumed watch sends only the changes after its revision.
	if s, err = w.pods.WatchPods(ctx, &musterv1.WatchPodsRequest{Revision: bound}); err != nil {
		t.Fatal(err)
	}
	want("MODIFIED b")
	want("DELETED a")
}

func TestWatchReportsObjectsEnteringAndLeavingFilter(t *testing.T) {
	w := serve(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	w.create("a")
	s, err := w.pods.WatchPods(ctx, &musterv1.WatchPodsRequest{Filter: &musterv1.PodFilter{LabelSelector: "app"}})
	if err != nil {
		t.Fatal(err)
	}
	label := func(labels map[string]string) {
		p := pod("a")
		p.Meta.Labels = labels
		if _, err := w.pods.UpdatePod(ctx, &musterv1.UpdatePodRequest{Pod: p}); err != nil {
			t.Fatal(err)
		}
	}
	var got []string
	for range 3 {
		text, _ := next(t, s)
		got = append(got, text)
		label(map[string]string{"app": "x"})
		if len(got) == 2 {
			label(nil)
		}
	}
	if !slices.Equal(got, []string{"SYNCED", "ADDED a", "DELETED a"}) {
		t.Errorf("%q", got)
	}
}

func TestResumedWatchRespectsFilter(t *testing.T) {
	w := serve(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	elsewhere := pod("a")
	elsewhere.Meta.Namespace = "elsewhere"
	other, err := w.pods.CreatePod(ctx, &musterv1.CreatePodRequest{Pod: elsewhere})
	if err != nil {
		t.Fatal(err)
	}
	a := w.create("a")
	w.bind(other.GetPod(), "n1")
	w.bind(w.create("b"), "n1")
	after := w.bind(a, "n1")
	w.put(store.Key{Family: store.NodeStatus, Name: "n1"}, &spec.NodeStatus{Verdict: spec.VerdictLost}) // affects all three pods
	s, err := w.pods.WatchPods(ctx, &musterv1.WatchPodsRequest{Filter: &musterv1.PodFilter{Namespace: "default", Name: "a"}, Revision: after})
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"MODIFIED a on n1", "MODIFIED a on n2"} {
		if got, _ := next(t, s); got != want {
			t.Errorf("%q, want %q", got, want)
		}
		w.bind(a, "n2")
	}
}

func TestAVerdictOnANodeChangesItsPods(t *testing.T) {
	w := serve(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	a := w.create("a")
	epoch := w.bind(a, "n1")
	w.put(store.StatusKey(spec.ObjectName{Namespace: "default", Name: "a"}), &spec.ReportedStatus{
		UID: a.GetMeta().GetUid(), Epoch: epoch, Status: spec.PodStatus{
			Phase: spec.PhaseRunning, Conditions: []spec.Condition{{Type: "Ready", Status: spec.ConditionTrue}},
		},
	})
	s, err := w.pods.WatchPods(ctx, &musterv1.WatchPodsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	next(t, s)
	next(t, s)
	w.put(store.Key{Family: store.NodeStatus, Name: "n1"}, &spec.NodeStatus{Verdict: spec.VerdictLost, PodsNotReady: true})
	if got, _ := next(t, s); got != "MODIFIED a on n1" {
		t.Errorf("%q", got)
	}
}

func TestWatchResumedWithinBatchMissesNothing(t *testing.T) {
	w := serve(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	var both store.Txn
	for _, name := range []string{"a", "b"} {
		p := w.create(name)
		both.Then = append(both.Then, store.Write{
			Key: store.BindingKey(spec.ObjectName{Namespace: "default", Name: name}), Value: &spec.Binding{
				UID: p.GetMeta().GetUid(), Node: "n1", Class: spec.Fast,
			},
		})
	}
	s, err := w.pods.WatchPods(ctx, &musterv1.WatchPodsRequest{})
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"ADDED a", "ADDED b"} {
		if got, after := next(t, s); got != want || after != 0 {
			t.Errorf("got %q at revision %d; want %q at revision 0", got, after, want)
		}
	}
	next(t, s)
	if _, err := w.store.Commit(ctx, both); err != nil {
		t.Fatal(err)
	}
	_, after := next(t, s)
	if s, err = w.pods.WatchPods(ctx, &musterv1.WatchPodsRequest{Revision: after}); err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"MODIFIED a on n1", "MODIFIED b on n1"} {
		if got, _ := next(t, s); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}

func TestWatchFromCompactedRevisionFails(t *testing.T) {
	w := serve(t)
	w.create("a")
	w.create("b")
	w.store.Compact(w.cache.View().Revision())
	cache := store.NewCache(w.store, slog.New(slog.DiscardHandler)) // a new cache cannot replay earlier changes
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() { _ = cache.Run(ctx) }()
	<-cache.Ready()
	err := watcher{}.run(ctx, cache, kind.Request{Revision: 1}, nil)
	wantStatus(t, "watch", Status(err).Err(), codes.OutOfRange, "REVISION_COMPACTED")
}

func TestSlowWatchFailsWithRevisionToResume(t *testing.T) {
	w := serve(t)
	entered, release := make(chan struct{}, 1), make(chan struct{})
	done := make(chan error, 1)
	go func() {
		done <- watcher{
			kind: kind.Pod,
			all:  func() []spec.ObjectName { return nil },
			lookup: func(v *store.View, _ spec.ObjectName, _ time.Time) *version {
				return &version{object: &musterv1.Event{Count: int32(v.Revision())}}
			},
		}.run(t.Context(), w.cache, kind.Request{}, func(r kind.Response) error {
			entered <- struct{}{}
			if r.Type != musterv1.ChangeType_CHANGE_TYPE_SYNCED {
				<-release
			}
			return nil
		})
	}()
	<-entered
	for i := range watchBuffer + 5 {
		w.put(store.Key{Family: store.Events, Namespace: "default", Name: "x"}, &spec.Event{Count: int32(i)})
	}
	go func() {
		for range entered { // drain the buffered responses
		}
	}()
	close(release)
	err := <-done
	close(entered)
	wantStatus(t, "watch", Status(err).Err(), codes.ResourceExhausted, "WATCH_TOO_SLOW")
	if !strings.Contains(err.Error(), "resume after revision") {
		t.Errorf("%v", err)
	}
}

func TestNodeIsUpdatedAndDeletedOnlyWhenUnused(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	w.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{Labels: map[string]string{"os": "linux", "zone": "a"}})
	got, err := w.nodes.GetNode(ctx, &musterv1.GetNodeRequest{Name: "n1"})
	if err != nil || got.GetNode().GetMeta().GetLabels()["os"] != "linux" {
		t.Fatalf("%v, %v", got, err)
	}
	n := got.GetNode()
	n.Unschedulable, n.Meta.Labels["zone"] = true, "b"
	u, err := w.nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: n})
	if err != nil || u.GetResult() != musterv1.WriteResult_WRITE_RESULT_CONFIGURED || !u.GetNode().GetUnschedulable() ||
		u.GetNode().GetMeta().GetLabels()["zone"] != "b" || u.GetNode().GetMeta().GetGeneration() != 1 {
		t.Errorf("%v, %v", u, err)
	}
	// The node record stores only the label that the user changed, not the other labels that the
	// agent reported.
	if stored, _, _ := store.Get[*spec.Node](w.cache.View(), store.Key{Family: store.Nodes, Name: "n1"}); len(stored.Labels) != 1 ||
		stored.Labels["zone"] != "b" {
		t.Errorf("stored labels %v", stored.Labels)
	}
	again, err := w.nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: u.GetNode()})
	if err != nil || again.GetResult() != musterv1.WriteResult_WRITE_RESULT_UNCHANGED {
		t.Errorf("update with the object as read: %v, %v", again, err)
	}
	_, err = w.nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: got.GetNode()})
	wantStatus(t, "from an old revision", err, codes.Aborted, "REVISION_CONFLICT")

	n = again.GetNode()
	n.Taints = []*musterv1.Taint{{Key: "gpu", Value: "yes", Effect: musterv1.TaintEffect_TAINT_EFFECT_NO_SCHEDULE}}
	u, err = w.nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: n})
	if err != nil || len(u.GetNode().GetTaints()) != 1 || u.GetNode().GetTaints()[0].GetValue() != "yes" || !u.GetNode().GetUnschedulable() {
		t.Errorf("tainted: %v, %v", u, err)
	}
	u.GetNode().GetTaints()[0].Effect = 0
	_, err = w.nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: u.GetNode()})
	wantStatus(t, "a taint without an effect", err, codes.InvalidArgument, "INVALID")
	u.GetNode().GetTaints()[0].Effect = 77
	_, err = w.nodes.UpdateNode(ctx, &musterv1.UpdateNodeRequest{Node: u.GetNode()})
	wantStatus(t, "a taint with an unknown effect", err, codes.InvalidArgument, "INVALID")

	w.connected["n1"] = true
	_, err = w.nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: "n1"})
	wantStatus(t, "with a session", err, codes.FailedPrecondition, "NODE_IN_USE")
	w.connected["n1"] = false
	a := w.create("a")
	w.bind(a, "n1")
	_, err = w.nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: "n1"})
	wantStatus(t, "with a pod", err, codes.FailedPrecondition, "NODE_IN_USE")
	if revoked(w, "n1") {
		t.Error("a rejected deletion revoked the certificate")
	}
	_, err = w.nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: "n1", Force: true})
	wantStatus(t, "with a pod, by force", err, codes.FailedPrecondition, "NODE_IN_USE")
	if !revoked(w, "n1") {
		t.Error("a forced deletion did not revoke the certificate")
	}
	cidr := store.Key{Family: store.NodeNetworks, Name: "n1"}
	w.put(cidr, &spec.NodeNetwork{PodCIDR: netip.MustParsePrefix("10.77.3.0/24")})
	if got, err := w.nodes.GetNode(ctx, &musterv1.GetNodeRequest{Name: "n1"}); err != nil || got.GetNode().GetPodCidr() != "10.77.3.0/24" {
		t.Errorf("%v, %v, want its pod CIDR", got, err)
	}
	if l, err := w.nodes.ListNodes(ctx, &musterv1.ListNodesRequest{LabelSelector: "zone=b"}); err != nil ||
		len(l.GetNodes()) != 1 || l.GetNodes()[0].GetPods() != 1 {
		t.Errorf("%v, %v", l, err)
	}
	name := spec.ObjectName{Namespace: "default", Name: "a"}
	w.put(store.BindingKey(name), nil)
	bare, owned := store.OldBindingKey(name, 1), store.OldBindingKey(name, 2)
	w.put(bare, &spec.Binding{Node: "n1", Class: spec.Fast})
	w.put(owned, &spec.Binding{Node: "n1", Class: spec.Fast, Owner: "d"})
	w.connected["n1"] = true
	if _, err = w.nodes.DeleteNode(ctx, &musterv1.DeleteNodeRequest{Name: "n1", Force: true}); err != nil {
		t.Error(err)
	}
	if v := w.cache.View(); v.Lookup(bare) == nil || v.Lookup(owned) != nil {
		t.Errorf("old bindings: bare pod %v, Deployment's pod %v; want only the first", v.Lookup(bare), v.Lookup(owned))
	}
	if w.cache.View().Lookup(cidr) != nil {
		t.Error("the deleted node still has a pod CIDR")
	}
	if w.cache.View().Lookup(store.Key{Family: store.Config, Name: "freedcidrs"}) == nil {
		t.Error("its pod CIDR is not reused last")
	}
	_, err = w.nodes.GetNode(ctx, &musterv1.GetNodeRequest{Name: "n1"})
	wantStatus(t, "get after deletion", err, codes.NotFound, "NOT_FOUND")
}

func TestOldBindingAffectsNoPod(t *testing.T) {
	k := store.OldBindingKey(spec.ObjectName{Namespace: "default", Name: "a"}, 7)
	if pods := affectedPods(&store.View{}, store.Change{Key: k}); len(pods) != 0 {
		t.Errorf("affected pods: %v, want none", pods)
	}
}

func TestChangingRunningPodToFencedWarns(t *testing.T) {
	w := serve(t)
	fast := pod("a")
	fast.Meta.Annotations = map[string]string{spec.AnnotationFailover: string(spec.Fast)}
	made, err := w.pods.CreatePod(t.Context(), &musterv1.CreatePodRequest{Pod: fast})
	if err != nil {
		t.Fatal(err)
	}
	w.bind(made.GetPod(), "n1") // bind always uses the failover class "fast"
	u, err := w.pods.UpdatePod(t.Context(), &musterv1.UpdatePodRequest{Pod: pod("a")})
	if err != nil || len(u.GetWarnings()) != 1 || !strings.Contains(u.GetWarnings()[0], "muster move a") {
		t.Errorf("%v, %v", u, err)
	}
	w.put(store.Key{Family: store.NodeStatus, Name: "n1"}, &spec.NodeStatus{Verdict: spec.VerdictLost})
	s, err := w.pods.GetPodDiagnosis(t.Context(), &musterv1.GetPodDiagnosisRequest{Name: "a"})
	if err != nil || !slices.ContainsFunc(s.GetDiagnosis().GetSteps(), func(st *musterv1.DiagnosisStep) bool {
		return strings.Contains(st.GetText(), "muster move a --accept-risk")
	}) {
		t.Errorf("diagnosis on a lost node: %v, %v", s, err)
	}
}

func TestNodeDeletionIsUndoneIfPodIsBoundConcurrently(t *testing.T) {
	w := serve(t)
	w.put(store.Key{Family: store.Nodes, Name: "n1"}, &spec.Node{Meta: spec.Meta{Name: "n1", UID: "u"}})
	w.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{Address: "192.0.2.1"})
	a := w.create("a")
	w.onConnected = func() { w.bind(a, "n1") }
	_, err := w.nodes.DeleteNode(t.Context(), &musterv1.DeleteNodeRequest{Name: "n1"})
	w.onConnected = nil
	wantStatus(t, "deletion during a binding", err, codes.FailedPrecondition, "NODE_IN_USE")
	got, err := w.nodes.GetNode(t.Context(), &musterv1.GetNodeRequest{Name: "n1"})
	if err != nil || got.GetNode().GetMeta().GetUid() != "u" || got.GetNode().GetInfo().GetAddress() != "192.0.2.1" {
		t.Errorf("got %v, %v; want the restored node", got, err)
	}
	if revoked(w, "n1") {
		t.Error("the certificate of the restored node is revoked")
	}
}

// revoked reports whether the node's certificate has been revoked.
func revoked(w *fixture, node string) bool {
	w.t.Helper()
	r, err := trust.Revocation(w.cache.View(), node, time.Now())
	if err != nil {
		w.t.Fatal(err)
	}
	_, err = w.store.Get(w.t.Context(), r.Key)
	return err == nil
}

func TestLogsAndProbeResultsComeFromAgent(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	a := w.create("a")
	logs := func() (string, error) {
		s, err := w.pods.ReadPodLogs(ctx, &musterv1.ReadPodLogsRequest{Name: "a"})
		if err != nil {
			t.Fatal(err)
		}
		var out strings.Builder
		for {
			m, err := s.Recv()
			if err != nil {
				return out.String(), err
			}
			out.Write(m.GetData())
		}
	}
	_, err := logs()
	wantStatus(t, "unbound", err, codes.FailedPrecondition, "NOT_BOUND")
	w.bind(a, "n1")
	_, err = logs()
	wantStatus(t, "no session", err, codes.Unavailable, "NODE_UNREACHABLE")
	w.connected["n1"] = true
	data := func(s string) *agentv1.AnswerRequest {
		return &agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_Data{Data: []byte(s)}}
	}
	w.answers = []*agentv1.AnswerRequest{data("one\n"), {}, data("two\n")}
	if text, _ := logs(); text != "one\ntwo\n" || w.asked.GetLogs().GetContainer() != "c" ||
		w.asked.GetLogs().GetUid() != a.GetMeta().GetUid() {
		t.Errorf("logs %q, agent request %v", text, w.asked)
	}
	w.answers = []*agentv1.AnswerRequest{
		{Answer: &agentv1.AnswerRequest_Error{Error: &agentv1.AnswerError{Reason: reason.NotFound, Message: "no such"}}},
	}
	_, err = logs()
	wantStatus(t, "logs not found", err, codes.NotFound, "NOT_FOUND")
	_, err = w.probe.ListProbeResults(ctx, &musterv1.ListProbeResultsRequest{Pod: "a"})
	wantStatus(t, "results not found", err, codes.NotFound, "NOT_FOUND")
	many := &musterv1.ProbeAttempt{}
	w.answers = []*agentv1.AnswerRequest{
		{Answer: &agentv1.AnswerRequest_Results{Results: &agentv1.ProbeResults{Results: []*musterv1.ProbeAttempt{many, many}}}},
	}
	r, err := w.probe.ListProbeResults(ctx, &musterv1.ListProbeResultsRequest{Pod: "a", Limit: 2})
	if err != nil || len(r.GetResults()) != 2 || w.asked.GetResults().GetLimit() != 2 {
		t.Errorf("%v, %v", r, err)
	}
	_, err = w.probe.ListProbeResults(ctx, &musterv1.ListProbeResultsRequest{Pod: "a", Limit: 1})
	wantStatus(t, "more results than the limit", err, codes.Internal, "INTERNAL")
}

func TestProbesAreListedByFilterAndWatched(t *testing.T) {
	w := serve(t)
	ctx, cancel := context.WithTimeout(t.Context(), 10*time.Second)
	defer cancel()
	a := spec.ProbeID{PodUID: "u", Container: "c", Kind: spec.Liveness}
	b := spec.ProbeID{PodUID: "u", Container: "c", Kind: spec.Readiness}
	name := spec.ObjectName{Namespace: "default", Name: "a"}
	w.probes.Declare("u", name, "n1", 5, []spec.ProbeState{
		{ID: a, Pod: name, Verdict: spec.ResultSuccess}, {ID: b, Pod: name, Verdict: spec.ResultFailure},
	})
	for kind, n := range map[musterv1.ProbeKind]int{
		musterv1.ProbeKind_PROBE_KIND_UNSPECIFIED: 2, musterv1.ProbeKind_PROBE_KIND_LIVENESS: 1, musterv1.ProbeKind_PROBE_KIND_STARTUP: 0,
	} {
		r, err := w.probe.ListProbes(ctx, &musterv1.ListProbesRequest{Filter: &musterv1.ProbeFilter{Kind: kind}})
		if err != nil || len(r.GetProbes()) != n || n > 0 && r.GetProbes()[0].GetNode() != "n1" {
			t.Errorf("%v: %v, %v", kind, r, err)
		}
	}
	s, err := w.probe.WatchProbes(ctx, &musterv1.WatchProbesRequest{
		Filter: &musterv1.ProbeFilter{Verdict: musterv1.ProbeResult_PROBE_RESULT_FAILURE},
	})
	if err != nil {
		t.Fatal(err)
	}
	want := func(typ musterv1.ChangeType, kind musterv1.ProbeKind) {
		t.Helper()
		m, err := s.Recv()
		if err != nil || m.GetType() != typ || m.GetProbe().GetKind() != kind {
			t.Fatalf("%v, %v, want %v %v", m, err, typ, kind)
		}
	}
	want(musterv1.ChangeType_CHANGE_TYPE_ADDED, musterv1.ProbeKind_PROBE_KIND_READINESS)
	want(musterv1.ChangeType_CHANGE_TYPE_SYNCED, 0)
	w.probes.SetVerdict(w.probes.Handle(probes.Key{ProbeID: a, Epoch: 5}), &spec.ProbeState{ID: a, Verdict: spec.ResultFailure})
	want(musterv1.ChangeType_CHANGE_TYPE_ADDED, musterv1.ProbeKind_PROBE_KIND_LIVENESS)
	w.probes.SetVerdict(w.probes.Handle(probes.Key{ProbeID: b, Epoch: 5}), &spec.ProbeState{ID: b, Verdict: spec.ResultSuccess})
	want(musterv1.ChangeType_CHANGE_TYPE_DELETED, musterv1.ProbeKind_PROBE_KIND_READINESS)
}

func TestClusterStatusResumeMembersAndTokens(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	w.put(store.Key{Family: store.Leader, Name: "leader"}, &spec.Leadership{Owner: "me"})
	w.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{})
	w.create("a")
	w.frozen = "too many"
	w.probes.Declare("u", spec.ObjectName{Name: "a"}, "n1", 1, []spec.ProbeState{
		{ID: spec.ProbeID{PodUID: "u", Container: "c", Kind: spec.Liveness}, Verdict: spec.ResultFailure},
		{ID: spec.ProbeID{PodUID: "u", Container: "c", Kind: spec.Readiness}},
	})
	h := w.probes.Handle(probes.Key{ProbeID: spec.ProbeID{PodUID: "u", Container: "c", Kind: spec.Liveness}, Epoch: 1})
	w.probes.Observe(func(yield func(probes.Handle, *spec.Attempt) bool) { yield(h, &spec.Attempt{Start: time.Now()}) })
	r, err := w.cluster.GetStatus(ctx, &musterv1.GetStatusRequest{})
	if r.GetProbeResults() != 1 {
		t.Errorf("got %d probe results, want 1", r.GetProbeResults())
	}
	if !maps.Equal(r.GetProbes(), map[string]int32{"failure": 1, "unknown": 1}) {
		t.Errorf("probes are %v", r.GetProbes())
	}
	if err != nil || r.GetLeader() != "me" || r.GetVersion() != "1.2.3" || r.GetNodes()["Unknown"] != 1 || r.GetPods()["Pending"] != 1 ||
		!r.GetFrozen() || r.GetFrozenReason() != "too many" || !r.GetWritable() {
		t.Errorf("%v, %v", r, err)
	}
	resume := func(target, namespace string) error {
		_, err := w.cluster.Resume(ctx, &musterv1.ResumeRequest{Target: target, Namespace: namespace})
		return err
	}
	wantStatus(t, "resume of a pod", resume("pod/d", "default"), codes.InvalidArgument, "INVALID")
	wantStatus(t, "resume without a namespace", resume("deployment/d", ""), codes.InvalidArgument, "INVALID")
	wantStatus(t, "resume of a missing Deployment", resume("deployment/d", "default"), codes.NotFound, reason.NotFound)
	w.put(store.Key{Family: store.Deployments, Namespace: "default", Name: "d"}, &spec.Deployment{
		Meta: spec.Meta{Namespace: "default", Name: "d", UID: "d1"},
	})
	wantStatus(t, "resume without deferred restarts", resume("deployment/d", "default"), codes.FailedPrecondition, "NOT_DEFERRED")
	w.deferredUID = "d1"
	if err := resume("deployment/d", "default"); err != nil || w.deferredUID != "" {
		t.Errorf("resume of deferred restarts: %v", err)
	}
	if _, err := w.cluster.Resume(ctx, &musterv1.ResumeRequest{}); err != nil {
		t.Error(err)
	}
	_, err = w.cluster.Resume(ctx, &musterv1.ResumeRequest{})
	wantStatus(t, "resume while failover is not frozen", err, codes.FailedPrecondition, "NOT_FROZEN")
	if m, err := w.cluster.ListMembers(ctx, &musterv1.ListMembersRequest{}); err != nil ||
		len(m.GetMembers()) != 1 || m.GetMembers()[0].GetState() != musterv1.MemberState_MEMBER_STATE_ALIVE {
		t.Errorf("%v, %v", m, err)
	}
	for _, req := range []*musterv1.CreateTokenRequest{{}, {Role: musterv1.Role_ROLE_ADMIN, Ttl: durationpb.New(time.Minute), Uses: 7}} {
		if r, err := w.cluster.CreateToken(ctx, req); err != nil || r.GetToken() != "id.secret" {
			t.Errorf("%v, %v", r, err)
		}
	}
	if want := []string{"ROLE_NODE 1h0m0s 1", "ROLE_ADMIN 1m0s 7"}; !slices.Equal(w.created, want) {
		t.Errorf("created %q", w.created)
	}
}

func TestLeaderErrorsKeepReasonAndMessage(t *testing.T) {
	w := serve(t)
	for _, c := range []struct {
		err  error
		code codes.Code
		why  string
	}{
		{leader.ErrSecondInstanceRisk, codes.FailedPrecondition, "SECOND_INSTANCE_RISK"},
		{leader.ErrNotBound, codes.FailedPrecondition, "NOT_BOUND"},
		{store.ErrNotFound, codes.NotFound, "NOT_FOUND"},
	} {
		w.moveErr = fmt.Errorf("pod default/a: %w", c.err)
		_, err := w.pods.MovePod(t.Context(), &musterv1.MovePodRequest{Name: "a"})
		wantStatus(t, "move", err, c.code, c.why)
		if got := status.Convert(err).Message(); got != w.moveErr.Error() {
			t.Errorf("message %q", got)
		}
	}
}

func TestStatusMapsEveryErrorInTable(t *testing.T) {
	for _, row := range errorTable {
		err := Status(fmt.Errorf("write x: %w", row.err)).Err()
		wantStatus(t, row.err.Error(), err, row.code, row.reason)
		if !strings.Contains(err.Error(), row.err.Error()) {
			t.Errorf("%v lacks the original message", err)
		}
	}
	if s := Status(status.Error(codes.Unauthenticated, "who")); s.Code() != codes.Unauthenticated || s.Message() != "who" {
		t.Errorf("an existing status was changed to %v", s)
	}
}

func TestTheCauseOfAnInternalErrorIsLoggedAndNotSent(t *testing.T) {
	w := serve(t)
	w.moveErr = errors.New("secret detail")
	_, err := w.pods.MovePod(t.Context(), &musterv1.MovePodRequest{Name: "a"})
	wantStatus(t, "move", err, codes.Internal, "INTERNAL")
	if strings.Contains(err.Error(), "secret") || !strings.Contains(w.logged.String(), "secret detail") {
		t.Errorf("sent %v, logged %q", err, w.logged.String())
	}
}

type noReceivers struct{ Alerter }

func (noReceivers) ReceiverNames() []string           { return nil }
func (noReceivers) Receivers() []alert.ReceiverStatus { return nil }
func (noReceivers) Warnings() []alert.Warning         { return nil }
func (noReceivers) Silenced(string) int               { return 0 }
