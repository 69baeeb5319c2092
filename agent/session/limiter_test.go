package session

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

// restartReports returns the restart reports that the coordinator has received in session n,
// counted from 0.
func (w *world) restartReports(n int) (reports []*agentv1.RestartReport) {
	w.mu.Lock()
	defer w.mu.Unlock()
	l := w.links[n]
	for _, m := range l.got {
		reports = append(reports, m.GetRestarts().GetReports()...)
	}
	return reports
}

func TestRestartPermitsAndReportsAreExchanged(t *testing.T) {
	deferred := spec.RestartReport{UID: "u1", Epoch: 3, Version: 4, Deferred: true}
	withSession(t, func(w *world) { w.allReports = []spec.RestartReport{deferred} }, func(w *world) {
		l := w.links[0]
		if got := w.restartReports(0); len(got) != 1 || got[0].GetUid() != "u1" || got[0].GetVersion() != 4 ||
			!got[0].GetDeferred() || got[0].GetRestartedAgo() != nil {
			t.Fatalf("at the start: %v, want the reports of all pods", got)
		}
		l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_RestartPermits{
			RestartPermits: &agentv1.RestartPermits{Pods: []*agentv1.RestartPermit{
				{Uid: "u1", Epoch: 3, Allowed: true, Version: 5, Limiting: true, ReleaseAfter: durationpb.New(time.Minute)},
				{Uid: "u2", Epoch: 1, ReleaseAfter: durationpb.New(10 * time.Minute)},
			}},
		}})
		synctest.Wait()
		want := spec.RestartPermit{UID: "u1", Epoch: 3, Allowed: true, Version: 5, Limiting: true, ReleaseAfter: time.Minute}
		if len(w.permits) != 1 || len(w.permits[0]) != 2 || w.permits[0][0] != want || w.permits[0][1].ReleaseAfter != 10*time.Minute {
			t.Errorf("got %+v", w.permits)
		}
		w.restarts <- []spec.RestartReport{{UID: "u1", Epoch: 3, Version: 5, Allowed: true, Restarted: true, Ago: time.Second, Live: true}}
		synctest.Wait()
		if got := w.restartReports(0); len(got) != 2 || got[1].GetRestartedAgo().AsDuration() != time.Second ||
			!got[1].GetLive() || !got[1].GetAllowed() {
			t.Errorf("then: %v", got)
		}
		if w.disconnects != 0 {
			t.Error("disconnected while the session is open")
		}
		l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_RestartPermits{
			RestartPermits: &agentv1.RestartPermits{Pods: []*agentv1.RestartPermit{
				{Uid: "u1", ReleaseAfter: durationpb.New(time.Millisecond)}, {Uid: "u2", ReleaseAfter: durationpb.New(time.Minute)},
			}},
		}})
		synctest.Wait()
		if len(w.permits) != 2 || len(w.permits[1]) != 1 || w.disconnects != 0 {
			t.Errorf("got %+v and %d disconnects, want an invalid permit to cost only itself", w.permits, w.disconnects)
		}
		l.ended <- errors.New("the coordinator stops")
		time.Sleep(10 * time.Second)
		w.mu.Lock()
		cutOff := w.disconnects
		links := len(w.links)
		w.mu.Unlock()
		if cutOff != 1 || links != 2 {
			t.Errorf("%d disconnects, %d sessions, want 1 and 2", cutOff, links)
		}
		if got := w.restartReports(1); len(got) != 1 || got[0].GetVersion() != 4 {
			t.Errorf("in the next session: %v, want all reports again", got)
		}
	})
}

func TestAssignmentCarriesLimitRestarts(t *testing.T) {
	withSession(t, nil, func(w *world) {
		pod := &musterv1.Pod{Meta: &musterv1.ObjectMeta{Namespace: "default", Name: "a", Uid: "u1"}, Spec: &musterv1.PodSpec{}}
		w.assign(w.links[0], &agentv1.Assignments{Assignments: []*agentv1.Assignment{
			{Pod: pod, Epoch: 1, Class: musterv1.FailoverClass_FAILOVER_CLASS_FAST, LimitRestarts: true},
		}})
		if last := w.assigned[len(w.assigned)-1]; len(last.Assigned) != 1 || !last.Assigned[0].LimitRestarts {
			t.Errorf("assigned %+v", last)
		}
	})
}

func TestAssignmentsCarryWhatKeepsDataAfterARestore(t *testing.T) {
	withSession(t, nil, func(w *world) {
		pod := &musterv1.Pod{Meta: &musterv1.ObjectMeta{Namespace: "default", Name: "a", Uid: "u1"}, Spec: &musterv1.PodSpec{}}
		w.assign(w.links[0], &agentv1.Assignments{RetainData: true, Assignments: []*agentv1.Assignment{
			{Pod: pod, Epoch: 1, Class: musterv1.FailoverClass_FAILOVER_CLASS_FAST, Restored: true},
		}})
		if last := w.assigned[len(w.assigned)-1]; !last.RetainData || len(last.Assigned) != 1 || !last.Assigned[0].Restored {
			t.Errorf("assigned %+v", last)
		}
	})
}
