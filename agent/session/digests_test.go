package session

import (
	"slices"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
	"github.com/musterhq/muster/internal/reason"
)

// next ends session number n with err, and returns the next one. The coordinator begins that with
// the given assignments.
func (w *world) next(n int, err error, assigned ...*agentv1.Assignment) *link {
	w.t.Helper()
	l := w.link(n)
	w.mu.Lock()
	w.opening = func(l *link) error {
		l.welcome()
		l.assign(&agentv1.Assignments{Full: true, Assignments: assigned})
		return nil
	}
	w.mu.Unlock()
	l.ended <- err
	time.Sleep(time.Second)
	return w.link(n + 1)
}

var errRestart = status.Error(codes.Unavailable, "restart")

func TestHelloHasTheDigestsOfCompleteUpdatesOnly(t *testing.T) {
	withSession(t, nil, func(w *world) {
		l := w.link(1)
		kept, removed := assignment(pod("a"), 3, 1), assignment(pod("b"), 3, 4)
		kept.PodDigest, removed.PodDigest = 1, 2
		w.assign(l, &agentv1.Assignments{Assignments: []*agentv1.Assignment{kept, removed}})
		w.assign(l, &agentv1.Assignments{Removed: []*agentv1.PodRef{{Uid: "u-b", Epoch: 3}}})
		// The agent applies the parts of a network update one by one, but those of other updates
		// only together.
		for _, m := range []*agentv1.Network{{Full: true, Digest: 3}, {More: true}} {
			l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Network{Network: m}})
		}
		for _, m := range []*agentv1.Configs{{Full: true, Digest: 4}, {More: true}} {
			l.send(&agentv1.ConnectResponse{Message: &agentv1.ConnectResponse_Configs{Configs: m}})
		}
		if got := w.next(1, errRestart, kept).hello.GetKnown(); !proto.Equal(got, &agentv1.Digests{Pods: []uint64{1}, Configs: 4}) {
			t.Errorf("digests %v", got)
		}
		revoked, _ := status.New(codes.Unauthenticated, "").WithDetails(&errdetails.ErrorInfo{Domain: reason.Domain, Reason: reason.Revoked})
		if got := w.next(2, revoked.Err()).hello.GetKnown(); proto.Size(got) > 0 {
			t.Errorf("digests %v after the node was deleted", got)
		}
	})
}

func TestReturningAgentReportsOnlyWhatTheCoordinatorLacks(t *testing.T) {
	p := pod("a")
	p.UID = "u1"
	same := spec.ProbeState{ID: liveness(p), Verdict: spec.ResultSuccess, Since: time.Unix(5, 0), RunLength: 7}
	changed := spec.ProbeState{ID: spec.ProbeID{PodUID: "u1", Container: "c", Kind: spec.Readiness}, Verdict: spec.ResultFailure}
	withSession(t, func(w *world) { w.states = []spec.ProbeState{same, changed} }, func(w *world) {
		first := assignment(p, 3, 1)
		first.PodDigest = 11
		w.assign(w.link(1), &agentv1.Assignments{Assignments: []*agentv1.Assignment{first}})
		statuses, _ := w.All(t.Context())
		short := &agentv1.Assignment{
			Epoch: 3, Class: first.GetClass(), FirstProbeHandle: 20, PodDigest: 11, StatusDigest: wire.StatusDigest(&statuses[0]),
			VerdictDigests: []uint64{wire.VerdictDigest(&same), wire.VerdictDigest(&same), 0},
		}
		l := w.next(1, errRestart, short)
		if set := w.assigned[len(w.assigned)-1]; !set.Full || set.Session != 2 || set.Assigned[0].Pod.Name != "a" {
			t.Errorf("the runner got %+v, want the whole pod", set)
		}
		sent := w.received(l)
		if r := sent[0].GetResults(); !slices.Equal(r.GetUnchanged(), []uint32{20}) || !slices.Equal(r.GetRunLength(), []int32{7}) ||
			len(r.GetChanges()) != 1 || r.GetChanges()[0].GetHandle() != 21 {
			t.Errorf("results %v", r)
		}
		if s := sent[1].GetStatuses(); !s.GetComplete() || len(s.GetStatuses()) > 0 || len(w.committed) != 1 {
			t.Errorf("statuses %v, and the runner got acknowledgements for %v", s, w.committed)
		}

		// After the first report, the digest no longer describes the coordinator's state.
		w.s.deps.Results.SetState(same)
		if sent := w.received(l); len(sent[0].GetResults().GetChanges()) != 1 {
			t.Errorf("sent %v, want the state in full", sent)
		}

		short.StatusDigest++
		if sent := w.received(w.next(2, errRestart, short)); len(sent[1].GetStatuses().GetStatuses()) != 1 {
			t.Errorf("sent %v, want the status that differs from the stored one", sent)
		}
	})
}

func TestAssignmentWithAnUnknownDigestEndsTheSession(t *testing.T) {
	withSession(t, nil, func(w *world) {
		w.assign(w.link(1), &agentv1.Assignments{Assignments: []*agentv1.Assignment{{PodDigest: 11}}})
		time.Sleep(time.Second)
		if w.sessionCount() != 2 || len(w.assigned) != 2 {
			t.Errorf("%d sessions, and the runner got %+v", w.sessionCount(), w.assigned)
		}
	})
}

func TestRenewalsMoveToTheGridWithoutBeingLate(t *testing.T) {
	prepare := func(*world) { time.Sleep(renewalGrid / 3) }
	withSession(t, prepare, func(w *world) {
		time.Sleep(3 * renewEvery)
		w.mu.Lock()
		defer w.mu.Unlock()
		for i, at := range w.renewed[1:] {
			if gap := at.Sub(w.renewed[i]); gap > renewEvery || gap > 0 && at.UnixNano()%int64(renewalGrid) != 0 {
				t.Errorf("a renewal at %v, %v after the last", at, gap)
			}
		}
	})
}
