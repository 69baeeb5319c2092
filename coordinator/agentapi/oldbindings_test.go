package agentapi

import (
	"testing"
	"time"

	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestOldBindingEndsWithAgentReport(t *testing.T) {
	w := serve(t)
	name := spec.ObjectName{Namespace: "default", Name: "db"}
	old := func(epoch int64, instance string) store.Key {
		k := store.OldBindingKey(name, epoch)
		w.put(k, &spec.Binding{UID: "uid-db", Node: "node-1", Class: spec.Fast, DataDirID: instance})
		return k
	}
	unnamed, running, another := old(1, "i"), old(2, "i"), old(3, "previous machine")
	left := func() (n int) {
		for _, k := range []store.Key{unnamed, running, another} {
			if w.cache.View().Lookup(k) != nil {
				n++
			}
		}
		return n
	}
	say := func(a *agent, stopped, complete bool) {
		a.send(&agentv1.ConnectRequest{Message: &agentv1.ConnectRequest_Statuses{Statuses: &agentv1.StatusBatch{
			Statuses: []*musterv1.ReportedStatus{
				{Uid: "uid-db", Epoch: 2, Stopped: stopped, Status: &musterv1.PodStatus{Phase: musterv1.PodPhase_POD_PHASE_RUNNING}},
			},
			Complete: complete,
		}}})
		if ack := a.recv().GetStatusAck(); len(ack.GetNotYours()) != 1 {
			t.Fatalf("got %v, want not_yours", ack)
		}
	}
	wait := func(want int, when string) {
		t.Helper()
		for end := time.Now().Add(10 * time.Second); left() != want; time.Sleep(time.Millisecond) {
			if time.Now().After(end) {
				t.Fatalf("%d old bindings are left %s, want %d", left(), when, want)
			}
		}
	}
	a := w.connect(1)
	a.open()
	say(a, false, false)
	wait(3, "before the agent has reported all local pods")
	say(a, false, true)
	wait(2, "while one pod still runs and another belongs to a different data directory")
	say(a, true, false)
	wait(1, "after the running pod has stopped")
	if w.cache.View().Lookup(another) == nil {
		t.Error("the agent's report deleted the old binding of another data directory")
	}
}

func TestAssignmentReportsThatANeverPodMayHaveStarted(t *testing.T) {
	for name, c := range map[string]struct {
		class             spec.FailoverClass
		instance, id      string
		generation        int64
		assigned, started bool
	}{
		"new":                     {class: spec.Fenced, instance: "i", assigned: true},
		"start reported":          {class: spec.Fenced, instance: "i", id: "process://c", assigned: true, started: true},
		"restored":                {class: spec.Fenced, instance: "i", generation: 1000, assigned: true, started: true},
		"data directory replaced": {class: spec.Fenced, instance: "old", assigned: true, started: true},
		"orphaned":                {class: spec.Stay, instance: "old"},
	} {
		t.Run(name, func(t *testing.T) {
			w := serve(t)
			w.d.cfg.Generation = c.generation
			p := &spec.Pod{Meta: spec.Meta{Namespace: "default", Name: "job", UID: "u"}, Spec: &spec.PodSpec{RestartPolicy: spec.RestartNever}}
			w.put(store.PodKey(p.Key()), p)
			epoch := w.put(store.BindingKey(p.Key()), &spec.Binding{UID: "u", Node: "node-1", Class: c.class, DataDirID: c.instance})
			status := spec.PodStatus{Phase: spec.PhasePending, InitContainers: []spec.ContainerStatus{{Name: "c", ID: c.id}}}
			w.put(store.StatusKey(p.Key()), &spec.ReportedStatus{UID: "u", Epoch: epoch, Status: status})
			got := w.connect(1).open().GetAssignments()
			if (len(got) == 1) != c.assigned || c.assigned && got[0].GetMayHaveStarted() != c.started {
				t.Errorf("got %v, want %+v", got, c)
			}
		})
	}
}
