package failover

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/client"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/kubeclient"
	"github.com/musterhq/muster/internal/model/spec"
)

// The states of a machine. An unhealthy kubelet fails its check, but renews its Lease.
const running, unhealthy, dead = '.', 'u', 'D'

// machine is a Node with its outpost, and with one pod of the same name.
type machine struct {
	name           string
	state          byte
	since, renewed time.Time

	taints               []any
	isUnready, isDeleted bool
	// events counts the Events by their reason.
	events map[string]int
}

func (m *machine) node() object {
	return object{"metadata": object{"name": m.name, "uid": "1"}, "spec": object{"taints": m.taints}, "status": object{
		"addresses": []object{{"type": "InternalIP", "address": "127.0.0.1"}}, "daemonEndpoints": object{"kubeletEndpoint": object{"Port": 1}},
	}}
}

func (m *machine) pod() object {
	owner := object{"apiVersion": "apps/v1", "kind": "ReplicaSet", "controller": true}
	pod := object{
		"metadata": object{"namespace": "shop", "name": m.name, "ownerReferences": []object{owner}}, "spec": object{"nodeName": m.name},
	}
	if !m.isUnready {
		pod["status"] = object{"conditions": []object{{"type": "Ready", "status": "True"}}}
	}
	return pod
}

// target returns the state of the kubelet's check, with the votes of the outposts e and f.
func (m *machine) target() *musterv1.CheckTarget {
	target := &musterv1.CheckTarget{
		Check: "m-kubelets", Target: "https://127.0.0.1:1/healthz?node=" + m.name + "&uid=1", Since: timestamppb.New(m.since),
	}
	for _, name := range []string{"e", "f"} {
		vote := &musterv1.NodeVote{Node: name, Vote: musterv1.Vote_VOTE_PASS, Since: target.Since}
		if m.state != running {
			target.Verdict = musterv1.CheckVerdict_CHECK_VERDICT_DOWN
			vote.Vote = musterv1.Vote_VOTE_FAIL
		}
		if m.state == dead {
			vote.Cause = &musterv1.CheckAttempt{
				Reason: musterv1.CheckReason_CHECK_REASON_TIMEOUT, FailedPhase: musterv1.CheckFailedPhase_CHECK_FAILED_PHASE_CONNECT,
			}
		}
		target.Votes = append(target.Votes, vote)
	}
	return target
}

// world plays Kubernetes and muster for the machines a to f, so that Run can work on fake time.
type world struct {
	kube *kubeclient.Client

	mu       sync.Mutex
	machines map[string]*machine
	// kubeFails makes all requests to Kubernetes fail.
	kubeFails bool
	// changes feeds the latest watch. A nil element breaks it.
	changes chan *musterv1.WatchCheckTargetsResponse
}

// newWorld must be called outside of the bubble, because fake time stands still while a goroutine
// waits for the network.
func newWorld(t *testing.T) *world {
	w := &world{machines: map[string]*machine{}}
	for _, name := range []string{"a", "b", "c", "d", "e", "f"} {
		w.machines[name] = &machine{name: name, state: running, events: map[string]int{}}
	}
	server := httptest.NewUnstartedServer(w)
	server.Config.SetKeepAlivesEnabled(false)
	server.Start()
	t.Cleanup(server.Close)
	file := filepath.Join(t.TempDir(), "kubeconfig")
	config := fmt.Sprintf(`{"apiVersion": "v1", "kind": "Config", "current-context": "c",
		"clusters": [{"name": "c", "cluster": {"server": %q}}], "contexts": [{"name": "c", "context": {"cluster": "c"}}]}`, server.URL)
	err := os.WriteFile(file, []byte(config), 0o600)
	if err == nil {
		w.kube, err = kubeclient.New(file)
	}
	if err != nil {
		t.Fatal(err)
	}
	return w
}

func (w *world) ServeHTTP(out http.ResponseWriter, r *http.Request) {
	var body struct {
		Reason         string
		InvolvedObject struct{ Name string }
		Spec           struct{ Taints []any }
	}
	_ = json.NewDecoder(r.Body).Decode(&body) // a GET has none
	w.mu.Lock()
	defer w.mu.Unlock()
	out.Header()["Date"] = nil // it would have the real time
	resource, isStatus := strings.CutSuffix(r.URL.Path, "/status")
	name := path.Base(resource)
	_, selected, _ := strings.Cut(r.FormValue("fieldSelector"), "=")
	var items []object
	response := object{"kind": "List", "items": &items}
	switch {
	case w.kubeFails:
		out.WriteHeader(http.StatusInternalServerError)
	case name == "nodes":
		for _, m := range w.machines {
			if selected == "" || selected == m.name {
				items = append(items, m.node())
			}
		}
	case name == "pods":
		if m := w.machines[selected]; !m.isDeleted {
			items = append(items, m.pod())
		}
	case name == "events":
		w.machines[body.InvolvedObject.Name].events[body.Reason]++
	case r.Method == http.MethodGet:
		response = object{"kind": "Lease", "spec": object{"renewTime": w.machines[name].renewed}}
	case r.Method == http.MethodDelete:
		w.machines[name].isDeleted = true
	case isStatus:
		w.machines[name].isUnready = true
	default:
		w.machines[name].taints = body.Spec.Taints
	}
	if r.Method != http.MethodGet {
		response = object{"kind": "Status"}
	}
	_ = json.NewEncoder(out).Encode(response)
}

// muster returns a client whose calls never leave the process.
func (w *world) muster(t *testing.T) *client.Client {
	conn, err := grpc.NewClient("passthrough:///unused",
		grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithUnaryInterceptor(w.call), grpc.WithStreamInterceptor(w.watch))
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { conn.Close() })
	return &client.Client{ClientConn: conn, Checks: musterv1.NewCheckServiceClient(conn), Nodes: musterv1.NewNodeServiceClient(conn)}
}

// call answers a unary call. The response stays empty if that is enough for the controller.
func (w *world) call(_ context.Context, _ string, req, resp any, _ *grpc.ClientConn, _ grpc.UnaryInvoker, _ ...grpc.CallOption) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	switch resp := resp.(type) {
	case *musterv1.UpdateCheckResponse:
		resp.Check = req.(*musterv1.UpdateCheckRequest).GetCheck()
	case *musterv1.ListCheckTargetsResponse:
		for _, m := range w.machines {
			if m.state != running {
				resp.Targets = append(resp.Targets, m.target())
			}
		}
	case *musterv1.GetNodeResponse:
		resp.Node = &musterv1.Node{Meta: &musterv1.ObjectMeta{Labels: map[string]string{OwnerLabel: "m"}}}
		resp.Node.Info = &musterv1.NodeInfo{Outpost: true}
	case *musterv1.RunCheckResponse:
		outpost := req.(*musterv1.RunCheckRequest).GetCheck().GetSpec().GetFrom().GetNodeSelector()[spec.LabelHostname]
		if w.machines[outpost].state != dead {
			resp.Results = []*musterv1.CheckResult{{}}
		}
	}
	return nil
}

func (w *world) watch(
	ctx context.Context, _ *grpc.StreamDesc, _ *grpc.ClientConn, _ string, _ grpc.Streamer, _ ...grpc.CallOption,
) (grpc.ClientStream, error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	w.changes = make(chan *musterv1.WatchCheckTargetsResponse, 100)
	for _, m := range w.machines {
		w.publishLocked(m)
	}
	w.changes <- &musterv1.WatchCheckTargetsResponse{Type: musterv1.ChangeType_CHANGE_TYPE_SYNCED}
	return targetStream{ctx: ctx, changes: w.changes}, nil
}

func (w *world) publishLocked(m *machine) {
	w.changes <- &musterv1.WatchCheckTargetsResponse{Type: musterv1.ChangeType_CHANGE_TYPE_MODIFIED, Target: m.target()}
}

type targetStream struct {
	grpc.ClientStream
	ctx     context.Context
	changes chan *musterv1.WatchCheckTargetsResponse
}

func (s targetStream) Context() context.Context { return s.ctx }
func (targetStream) SendMsg(any) error          { return nil }
func (targetStream) CloseSend() error           { return nil }

func (s targetStream) RecvMsg(resp any) error {
	select {
	case <-s.ctx.Done():
		return s.ctx.Err()
	case change := <-s.changes:
		if change == nil {
			return io.EOF
		}
		proto.Merge(resp.(proto.Message), change)
		return nil
	}
}
