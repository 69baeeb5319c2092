package operator

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/musterhq/muster/client"
	"github.com/musterhq/muster/coordinator"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/operator/failover"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
	"github.com/musterhq/muster/internal/model/spec"
)

// quietTime is how long a test waits for a write that must not come. It is enough for several
// rounds.
const quietTime = 4 * time.Second

// threeNodes is a real coordinator with the outposts a, b and c, and a fake Kubernetes with those
// Nodes. The kubelet of "a" accepts no connection. That Node has the pod "web" of a ReplicaSet, and
// a Lease that was renewed an hour ago.
type threeNodes struct {
	*operator
	t *testing.T
	// stopOutpost stops the outpost "a".
	stopOutpost func()
	// address is that of all kubelets, and ports has the port of each.
	address string
	ports   map[string]int

	mu                   sync.Mutex
	taints               json.RawMessage
	renewed              time.Time
	isUnready, isDeleted bool
	// writes has "METHOD PATH" of each successful write, and events has "REASON: MESSAGE" of each
	// Event.
	writes, events []string
	// fault returns 0 to let a request pass, a status to fail it, or hang.
	fault func(*http.Request) int
}

const hang = -1

// newThreeNodes starts no outposts.
func newThreeNodes(t *testing.T, op *operator) *threeNodes {
	k := &threeNodes{operator: op, t: t, address: "127.0.0.1", taints: json.RawMessage("null"), renewed: time.Now().Add(-time.Hour)}
	k.ports = map[string]int{"a": silentPort(t), "b": kubeletPort(t), "c": kubeletPort(t)}
	op.Kube = serveAPI(t, k)
	return k
}

func startThreeNodes(t *testing.T) *threeNodes {
	api, op := startOne(t)
	k := newThreeNodes(t, op)
	token := api.get("m-outpost", tokenKey)
	k.stopOutpost = op.startOutpost(t, "a", token)
	op.startOutpost(t, "b", token)
	op.startOutpost(t, "c", token)
	return k
}

func kubeletPort(t *testing.T) int {
	refuse := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusUnauthorized) }
	server := httptest.NewUnstartedServer(http.HandlerFunc(refuse))
	server.Config.ErrorLog = log.New(io.Discard, "", 0)
	server.StartTLS()
	t.Cleanup(server.Close)
	return server.Listener.Addr().(*net.TCPAddr).Port
}

// silentPort returns a port whose queue is full, so that Linux drops each SYN.
func silentPort(t *testing.T) int {
	l := must(net.ListenTCP("tcp", &net.TCPAddr{IP: net.IPv4(127, 0, 0, 1)}))
	t.Cleanup(func() { l.Close() })
	must(l.SyscallConn()).Control(func(fd uintptr) { must(0, syscall.Listen(int(fd), 0)) })
	conn := must(net.Dial("tcp", l.Addr().String()))
	t.Cleanup(func() { conn.Close() })
	return l.Addr().(*net.TCPAddr).Port
}

// locked runs a function while the fake Kubernetes serves no request.
func (k *threeNodes) locked(f func()) {
	k.mu.Lock()
	defer k.mu.Unlock()
	f()
}

func (k *threeNodes) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	var body struct {
		Reason, Message string
		Spec            struct{ Taints json.RawMessage }
	}
	// The server notices that a client has gone only after the body was read.
	data, _ := io.ReadAll(r.Body)
	_ = json.Unmarshal(data, &body)
	status := 0
	k.locked(func() {
		if k.fault != nil {
			status = k.fault(r)
		}
	})
	if status == hang {
		<-r.Context().Done()
		return
	}
	if status != 0 {
		w.WriteHeader(status)
		return
	}
	k.mu.Lock()
	defer k.mu.Unlock()
	request := r.Method + " " + r.URL.Path
	switch request {
	case "GET /api/v1/nodes":
		fmt.Fprintf(w, `{"kind": "NodeList", "items": [%s, %s, %s]}`, k.node("a", k.taints), k.node("b", []byte("[]")), k.node("c", []byte("[]")))
		return
	case "GET /api/v1/pods":
		fmt.Fprintf(w, `{"kind": "PodList", "items": [%s]}`, k.pod())
		return
	case "GET /apis/coordination.k8s.io/v1/namespaces/kube-node-lease/leases/a":
		fmt.Fprintf(w, `{"kind": "Lease", "metadata": {"managedFields": [{"time": %q}]}, "spec": {"renewTime": %q}}`,
			k.renewed.Format(time.RFC3339), k.renewed.Format(time.RFC3339Nano))
		return
	case "POST /api/v1/namespaces/default/events":
		k.events = append(k.events, body.Reason+": "+body.Message)
		fmt.Fprint(w, `{"kind": "Event"}`)
		return
	case patchNode:
		k.taints = body.Spec.Taints
	case patchPod:
		k.isUnready = true
	case deletePod:
		k.isDeleted = true
	default:
		w.WriteHeader(http.StatusNotFound)
		return
	}
	k.writes = append(k.writes, request)
	fmt.Fprint(w, `{"kind": "Status"}`)
}

const (
	patchNode = "PATCH /api/v1/nodes/a"
	patchPod  = "PATCH /api/v1/namespaces/shop/pods/web/status"
	deletePod = "DELETE /api/v1/namespaces/shop/pods/web"
)

func (k *threeNodes) node(name string, taints []byte) string {
	return fmt.Sprintf(`{"metadata": {"name": %q, "uid": "1"}, "spec": {"taints": %s}, "status": {
		"addresses": [{"type": "InternalIP", "address": %q}], "daemonEndpoints": {"kubeletEndpoint": {"Port": %d}}}}`,
		name, taints, k.address, k.ports[name])
}

func (k *threeNodes) pod() string {
	if k.isDeleted {
		return ""
	}
	return fmt.Sprintf(`{"metadata": {"namespace": "shop", "name": "web", "uid": "1",
		"ownerReferences": [{"apiVersion": "apps/v1", "kind": "ReplicaSet", "controller": true}]},
		"spec": {"nodeName": "a"}, "status": {"conditions": [{"type": "Ready", "status": %q}]}}`,
		map[bool]string{false: "True", true: "False"}[k.isUnready])
}

// start runs failover until the test ends, or until the result is called.
func (k *threeNodes) start(mode plan.Mode) (stop func()) {
	k.Mode = mode
	cfg := k.failoverConfig(k.muster)
	return background(k.t, func(ctx context.Context) error {
		failover.Run(ctx, cfg)
		return nil
	})
}

func (k *threeNodes) countEvents(text string) (count int) {
	k.locked(func() { count = strings.Count(strings.Join(k.events, "\n"), text) })
	return count
}

func (k *threeNodes) awaitEvent(text string) {
	k.t.Helper()
	eventually(k.t, "an Event says "+text, func() bool { return k.countEvents(text) > 0 })
}

// wantWrites checks all writes so far, after a time in which further ones could come.
func (k *threeNodes) wantWrites(want ...string) {
	k.t.Helper()
	time.Sleep(quietTime)
	k.mu.Lock()
	defer k.mu.Unlock()
	if !slices.Equal(k.writes, want) {
		k.t.Fatalf("got the writes %q, want %q. The Events are %q", k.writes, want, k.events)
	}
}

func (k *threeNodes) steps() string {
	return k.outpost(k.t, "a").GetMeta().GetAnnotations()[spec.AnnotationFailoverSteps]
}

func TestEachModeGoesFurtherAndAnotherOperatorUndoesIt(t *testing.T) {
	k := startThreeNodes(t)
	stop := k.start(plan.Report)
	k.awaitEvent("FailoverRefused: muster leaves the Node alone, because its own outpost answers. Votes: ")
	k.stopOutpost()
	k.awaitEvent("FailoverReport: muster would delete 1 pod")
	k.wantWrites()
	if count := k.countEvents("FailoverReport"); count != 3 {
		t.Errorf("got %d Events for three steps", count)
	}
	stop()

	stop = k.start(plan.Traffic)
	k.awaitEvent("FailoverPodsNotReady: muster took 1 pod out of traffic")
	k.wantWrites(patchNode, patchPod)
	stop()

	stop = k.start(plan.Replace)
	k.awaitEvent("Pods: shop/web. Votes: ")
	k.awaitEvent("FailoverPodsDeleted")
	eventually(t, "the outpost has the step", func() bool { return strings.Contains(k.steps(), "muster deleted 1 pod") })
	stop()

	k.locked(func() { k.renewed = time.Now() })
	k.start(plan.Replace)
	k.awaitEvent("FailoverUndone: muster removed its taint from the Node, because its kubelet has renewed the Lease")
	k.wantWrites(patchNode, patchPod, deletePod, patchNode)
	if steps := k.steps(); !strings.Contains(steps, "muster deleted 1 pod") || !strings.Contains(steps, "removed its taint") {
		t.Errorf("the outpost has the steps %q", steps)
	}
}

func TestRequestsThatHangOrFailAreRepeatedAndNamed(t *testing.T) {
	k := startThreeNodes(t)
	k.stopOutpost()
	seen := map[string]bool{}
	isForbidden := true
	k.fault = func(r *http.Request) int {
		request := r.Method + " " + r.URL.Path
		if !seen[request] {
			seen[request] = true
			return hang
		}
		if request == deletePod && isForbidden {
			return http.StatusForbidden
		}
		return 0
	}
	k.start(plan.Replace)
	k.awaitEvent("FailoverTainted")
	k.awaitEvent("FailoverFailed: muster keeps trying, but a request fails: " + deletePod + ": 403")
	k.locked(func() { isForbidden = false })
	k.awaitEvent("FailoverPodsDeleted")
}

func TestVotesOfAChangedCheckCountForNothing(t *testing.T) {
	k := startThreeNodes(t)
	k.start(plan.Traffic)
	k.awaitEvent("its own outpost answers")
	get := func() *musterv1.Check {
		return must(k.muster.Checks.GetCheck(t.Context(), &musterv1.GetCheckRequest{Name: "m-kubelets"})).GetCheck()
	}
	// The operator can restore its check only after a list of all Nodes.
	k.locked(func() {
		k.fault = func(r *http.Request) int {
			if r.URL.Path == "/api/v1/nodes" && r.FormValue("fieldSelector") == "" {
				return http.StatusInternalServerError
			}
			return 0
		}
	})
	time.Sleep(time.Second)
	changed := get()
	changed.Spec.From.Quorum = 1
	must(k.muster.Checks.UpdateCheck(t.Context(), &musterv1.UpdateCheckRequest{Check: changed}))
	k.stopOutpost()
	k.wantWrites()

	k.locked(func() { k.fault = nil })
	k.awaitEvent("FailoverTainted")
	if quorum := get().GetSpec().GetFrom().GetQuorum(); quorum != plan.Quorum {
		t.Errorf("the check still has the quorum %d", quorum)
	}
}

func TestPodsLoseTheirTrafficAlthoughTheTaintKeepsFailing(t *testing.T) {
	k := startThreeNodes(t)
	k.stopOutpost()
	k.fault = func(r *http.Request) int {
		if r.Method+" "+r.URL.Path == patchNode {
			return http.StatusInternalServerError
		}
		return 0
	}
	k.start(plan.Replace)
	k.awaitEvent("FailoverPodsNotReady")
	k.wantWrites(patchPod)
}

func TestANodeWhoseAddressIsDeniedGetsAnEvent(t *testing.T) {
	k := startThreeNodes(t)
	k.address = "127.0.0.2"
	k.start(plan.Report)
	k.awaitEvent("add it to outpost.allow")
}

func TestATaintIsRemovedWithoutALeader(t *testing.T) {
	t.Parallel()
	api := newFakeAPI(t)
	only := startPod(t, api, []string{freeAddress()}, 0, coordinator.DefaultSettings())
	k := newThreeNodes(t, newOperator(t, api, only))
	only.stop()
	k.taints = json.RawMessage(`[{"key": "muster.dev/lost", "value": "1", "effect": "NoSchedule"}]`)
	k.Mode = plan.Traffic
	background(t, func(ctx context.Context) error {
		k.runFailover(ctx)
		return nil
	})
	k.awaitEvent("FailoverUndone")
}

func TestMoreThan1000NodesGetSeveralChecksAndOffRemovesThem(t *testing.T) {
	api, op := startOne(t)
	setNodes := func(count int) {
		var nodes []string
		for n := range count {
			nodes = append(nodes, fmt.Sprintf(`{"metadata": {"name": "node-%d"}, "status": {
				"addresses": [{"type": "InternalIP", "address": "127.0.0.1"}], "daemonEndpoints": {"kubeletEndpoint": {"Port": 1}}}}`, n))
		}
		api.setNodes("[" + strings.Join(nodes, ",") + "]")
	}
	awaitChecks := func(wantChecks, wantTargets int) {
		t.Helper()
		eventually(t, fmt.Sprint(wantChecks, " checks have ", wantTargets, " targets"), func() bool {
			checks, targets := 0, 0
			for check, err := range client.List[*musterv1.Check](t.Context(), op.muster, &musterv1.ListChecksRequest{}) {
				checks++
				targets += len(must(check, err).GetSpec().GetTargets())
			}
			return checks == wantChecks && targets == wantTargets
		})
	}
	op.Mode = plan.Report
	for _, tc := range []struct{ nodes, checks int }{{2500, 4}, {1001, 2}, {1000, 1}} {
		setNodes(tc.nodes)
		stop := background(t, func(ctx context.Context) error {
			failover.Run(ctx, op.failoverConfig(op.muster))
			return nil
		})
		awaitChecks(tc.checks, tc.nodes)
		stop()
	}
	if err := failover.RemoveChecks(t.Context(), op.failoverConfig(op.muster)); err != nil {
		t.Fatal(err)
	}
	awaitChecks(0, 0)
}

func TestOldStepsLeaveAnOutpostOnlyWhenItIsReady(t *testing.T) {
	api, op := startOne(t)
	old, recent := spec.FormatUTC(time.Now().Add(-time.Hour))+": old", spec.FormatUTC(time.Now().Add(time.Hour))+": recent"
	steps := map[string]string{"past": old, "new": old + "\n" + recent, "lost": old}
	for name, lines := range steps {
		stop := op.startOutpost(t, name, api.get("m-outpost", tokenKey))
		if name == "lost" {
			stop()
		}
		eventually(t, name+" has its verdict", func() bool {
			return (op.outpost(t, name).GetStatus().GetVerdict() == musterv1.NodeVerdict_NODE_VERDICT_READY) == (name != "lost")
		})
		outpost := op.outpost(t, name)
		outpost.Meta.Annotations = map[string]string{spec.AnnotationFailoverSteps: lines}
		must(op.muster.Nodes.UpdateNode(t.Context(), &musterv1.UpdateNodeRequest{Node: outpost}))
	}
	api.setNodes(`[{"metadata": {"name": "past"}}, {"metadata": {"name": "new"}}, {"metadata": {"name": "lost"}}]`)
	if err := op.followNodes(t.Context()); err != nil {
		t.Fatal(err)
	}
	steps["past"] = ""
	for name, want := range steps {
		if got := op.outpost(t, name).GetMeta().GetAnnotations()[spec.AnnotationFailoverSteps]; got != want {
			t.Errorf("%s has the steps %q, want %q", name, got, want)
		}
	}
}
