package agentapi

import (
	"testing"

	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire/wiretest"
)

var invalidTime = &timestamppb.Timestamp{Nanos: -1}

func statuses(complete bool, all ...*musterv1.ReportedStatus) *agentv1.ConnectRequest {
	batch := &agentv1.StatusBatch{Statuses: all, Complete: complete}
	return &agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Statuses{Statuses: batch}}
}

// survives sends a message, and fails unless the session still responds afterwards.
func (a *agent) survives(name string, m *agentv1.ConnectRequest) {
	a.w.t.Helper()
	a.send(m)
	a.send(statuses(false, &musterv1.ReportedStatus{Uid: name}))
	for {
		response, err := a.stream.Recv()
		if err != nil {
			a.w.t.Fatalf("%s has ended the session: %v", name, err)
		}
		if refused := response.GetStatusAck().GetNotYours(); len(refused) > 0 && refused[0].GetUid() == name {
			return
		}
	}
}

func TestUnknownValueInAnyEnumFieldKeepsTheSession(t *testing.T) {
	a := serve(t).connect(1)
	a.open()
	for path, m := range wiretest.WithUnknownEnum(&agentv1.ConnectRequest{}) {
		if m.GetHello() == nil {
			a.survives(path, m)
		}
	}
}

func TestAgentWithUnknownValuesInItsInfoGetsASession(t *testing.T) {
	w := serve(t)
	hello := &agentv1.Hello{Node: "node-1", DataDirId: "i", BootId: "b"}
	for _, info := range wiretest.WithUnknownEnum(&musterv1.NodeInfo{Address: "127.0.0.1"}) {
		stream, err := w.client.Connect(t.Context())
		if err != nil {
			t.Fatal(err)
		}
		hello.Session++
		hello.Info = info
		a := &agent{w, hello.GetSession(), stream}
		a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Hello{Hello: hello}})
		a.open()
	}
}

func TestStatusWithAnUnknownValueIsStored(t *testing.T) {
	w := serve(t)
	base := &musterv1.ReportedStatus{Uid: "uid-web", Epoch: w.bind("web", "node-1"), Status: &musterv1.PodStatus{}}
	a := w.connect(1)
	a.open()
	for path, status := range wiretest.WithUnknownEnum(base) {
		a.send(statuses(false, &musterv1.ReportedStatus{Status: &musterv1.PodStatus{StartTime: invalidTime}}, status))
		if ack := a.recv().GetStatusAck(); len(ack.GetCommitted()) != 1 {
			t.Errorf("%s: got %v", path, ack)
		}
	}
}

func TestInvalidReportKeepsTheSession(t *testing.T) {
	w := serve(t)
	a := w.connect(1)
	a.open()
	node := &musterv1.ObjectReference{Kind: "Node", Name: "node-1"}
	events := []*musterv1.Event{{Involved: node, Meta: &musterv1.ObjectMeta{CreateTime: invalidTime}}, {Involved: node}}
	restarts := []*agentv1.RestartReport{{RestartedAgo: durationpb.New(-1)}}
	for name, m := range map[string]*agentv1.ConnectRequest{
		"unknown type": {},
		"usage":        {Message: &agentv1.ConnectRequest_Usage{Usage: &agentv1.UsageBatch{Handle: []uint32{1}}}},
		"results":      {Message: &agentv1.ConnectRequest_Results{Results: &agentv1.ResultBatch{Handle: []uint32{1}, Unchanged: []uint32{1}}}},
		"events":       {Message: &agentv1.ConnectRequest_Events{Events: &agentv1.EventBatch{Events: events}}},
		"restarts":     {Message: &agentv1.ConnectRequest_Restarts{Restarts: &agentv1.RestartBatch{Reports: restarts}}},
		"info":         {Message: &agentv1.ConnectRequest_Info{Info: &musterv1.NodeInfo{MissingCapabilities: make([]string, 100)}}},
	} {
		a.survives(name, m)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.events) != 1 {
		t.Errorf("got the events %v, want the valid one", w.events)
	}
}

func TestInvalidStatusKeepsThePodsOldBinding(t *testing.T) {
	w := serve(t)
	key := store.OldBindingKey(spec.ObjectName{Namespace: "default", Name: "db"}, 1)
	w.put(key, &spec.Binding{UID: "uid-db", Node: "node-1", Class: spec.Fenced, DataDirID: "i"})
	a := w.connect(1)
	a.open()
	invalid := &musterv1.ReportedStatus{Uid: "uid-db", Epoch: 1, Status: &musterv1.PodStatus{StartTime: invalidTime}}
	a.survives("status", statuses(true, invalid))
	if _, err := w.store.Get(t.Context(), key); err != nil {
		t.Errorf("the pod may still run, but its old binding is gone: %v", err)
	}
}
