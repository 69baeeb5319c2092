package agentapi

import (
	"encoding/json"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/musterhq/muster/coordinator/backup/restore"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// afterRestore simulates a recent restore from a snapshot. A stored pod is then assigned only if
// its agent reports that it has the pod.
func (w *world) afterRestore() *restore.Recovery {
	w.t.Helper()
	w.restored(true)
	start := time.Now()
	window, err := restore.New(w.cache.View(), time.Second, func() time.Duration { return time.Since(start) + time.Second })
	if err != nil {
		w.t.Fatal(err)
	}
	if err := w.d.Wait(w.t.Context()); err != nil { // avoid a data race: Run reads w.d.deps while it starts
		w.t.Fatal(err)
	}
	w.d.deps.Restored = window
	return window
}

func (w *world) restored(pending bool) {
	w.t.Helper()
	text, err := json.Marshal(restore.State{Generation: 1000, Longest: time.Minute, Pending: pending})
	if err != nil {
		w.t.Fatal(err)
	}
	w.put(restore.Key, &spec.Blob{Data: text})
}

func (w *world) hello(number, generation int64) *agent {
	w.t.Helper()
	stream, err := w.client.Connect(w.t.Context())
	if err != nil {
		w.t.Fatal(err)
	}
	a := &agent{w, number, stream}
	a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Hello{Hello: &agentv1.Hello{
		Node: "node-1", DataDirId: "i", BootId: "b", Session: number, Version: "0.1.0", Info: &musterv1.NodeInfo{Address: "127.0.0.1"},
		Generation: generation,
	}}})
	return a
}

func TestRestoreWindowAssignsOnlyConfirmedPods(t *testing.T) {
	w := serve(t)
	kept, lost := w.bind("kept", "node-1"), w.bind("lost", "node-1")
	w.afterRestore()
	a := w.hello(1, 0)
	if !a.recv().GetWelcome().GetAskLocalPods() {
		t.Fatal("the agent is not asked for its local pods")
	}
	a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_LocalPods{LocalPods: &agentv1.LocalPods{Pods: []*agentv1.LocalPod{
		{Uid: "uid-kept", Epoch: kept, Live: true}, {Uid: "uid-lost", Epoch: lost},
	}}}})
	set := a.full()
	if len(set.GetAssignments()) != 1 || set.GetAssignments()[0].GetEpoch() != kept || !set.GetSpareOthers() {
		t.Fatalf("set %v, want the confirmed pod at epoch %d", set, kept)
	}
	w.restored(false)
	if d := a.recv().GetAssignments(); len(d.GetAssignments()) != 1 || d.GetAssignments()[0].GetEpoch() != lost || d.GetSpareOthers() {
		t.Errorf("delta %v, want the unconfirmed pod at epoch %d", d, lost)
	}
	if w.hello(2, 0).recv().GetWelcome().GetAskLocalPods() {
		t.Error("local pods are still requested after the restore window")
	}
}

func TestAgentRetainsDataUntilTheRestoreWindowEnds(t *testing.T) {
	w := serve(t)
	w.afterRestore()
	text, err := json.Marshal(restore.State{Pending: true, Replaced: true})
	if err != nil {
		t.Fatal(err)
	}
	w.put(restore.Key, &spec.Blob{Data: text})
	w.bind("db", "node-1")
	w.put(store.BindingKey(spec.ObjectName{Namespace: "default", Name: "db"}),
		&spec.Binding{UID: "uid-db", Node: "node-1", Class: spec.Fenced, Cause: spec.CauseRestored})
	a := w.hello(1, 0)
	a.recv()
	a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_LocalPods{LocalPods: &agentv1.LocalPods{}}})
	if set := a.full(); !set.GetRetainData() || len(set.GetAssignments()) != 1 || !set.GetAssignments()[0].GetRestored() {
		t.Fatalf("set %v, want retain_data and a restored pod", set)
	}
	w.restored(false)
	if d := a.recv().GetAssignments(); d == nil || d.GetRetainData() {
		t.Errorf("delta %v, want one without retain_data", d)
	}
}

func TestUnexpectedMessageInsteadOfLocalPodsEndsSession(t *testing.T) {
	w := serve(t)
	w.afterRestore()
	for name, m := range map[string]*agentv1.ConnectRequest{
		"statuses": {Message: &agentv1.ConnectRequest_Statuses{Statuses: &agentv1.StatusBatch{}}},
		"too many": {Message: &agentv1.ConnectRequest_LocalPods{LocalPods: &agentv1.LocalPods{Pods: make([]*agentv1.LocalPod, maxLocalPods+1)}}},
	} {
		if name == "too many" {
			for i := range m.GetLocalPods().GetPods() {
				m.GetLocalPods().Pods[i] = &agentv1.LocalPod{}
			}
		}
		a := w.hello(time.Now().UnixNano(), 0)
		a.recv()
		a.send(m)
		if _, err := a.stream.Recv(); status.Code(err) != codes.InvalidArgument {
			t.Errorf("%s: got %v, want InvalidArgument", name, err)
		}
	}
}

func TestAgentOfNewerGenerationIsRejected(t *testing.T) {
	w := serve(t)
	w.d.cfg.Generation = 1
	if _, err := w.hello(1, 1000).stream.Recv(); status.Code(err) != codes.FailedPrecondition {
		t.Errorf("got %v, want FailedPrecondition", err)
	}
	if w.hello(2, 1).recv().GetWelcome() == nil {
		t.Error("an agent of the current generation is refused")
	}
}
