package session

import (
	"fmt"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// newLeader lets the agent wait until turn is set.
type newLeader struct {
	turn     atomic.Bool
	requests chan *agentv1.ResumeLeaseRequest
}

// withNewLeader runs a test from the moment at which the agent loses its leader. The agent has the
// pod "a" with epoch 3, and these states.
// The function receipt answers each report.
func withNewLeader(
	t *testing.T, states []spec.ProbeState, receipt func(*agentv1.VerdictReport) *agentv1.VerdictReceipt, test func(*world, *newLeader),
) {
	l := &newLeader{}
	withSession(t, func(w *world) {
		l.requests = make(chan *agentv1.ResumeLeaseRequest, 100)
		w.states = states
		w.opening = func(l *link) error {
			l.welcome()
			l.assign(&agentv1.Assignments{Full: true, Assignments: []*agentv1.Assignment{assignment(pod("a"), 3, 1)}})
			return nil
		}
		w.resuming = func(stream agentv1.AgentService_ResumeLeaseServer) error {
			for {
				req, err := stream.Recv()
				if err != nil {
					return err
				}
				resp := &agentv1.ResumeLeaseResponse{Turn: l.turn.Load()}
				if !resp.GetTurn() && req.GetVerdicts() != nil {
					resp.Verdicts = receipt(req.GetVerdicts())
				}
				_ = stream.Send(resp)
				l.requests <- req
			}
		}
	}, func(w *world) {
		time.Sleep(stableAfter)
		w.link(1).ended <- errLeaderDied
		test(w, l)
	})
}

// sessionVerdicts gives the agent its turn, and returns the verdicts that its new session begins
// with.
func (l *newLeader) sessionVerdicts(w *world) (verdicts []musterv1.ProbeResult) {
	l.turn.Store(true)
	time.Sleep(2 * renewEvery)
	for _, c := range w.received(w.link(2))[0].GetResults().GetChanges() {
		verdicts = append(verdicts, c.GetVerdict())
	}
	return verdicts
}

func livenessAt(second int64, verdict spec.Result) spec.ProbeState {
	return spec.ProbeState{ID: liveness(pod("a")), Verdict: verdict, Since: time.Unix(second, 0)}
}

const passed, failed = musterv1.ProbeResult_PROBE_RESULT_SUCCESS, musterv1.ProbeResult_PROBE_RESULT_FAILURE

func TestWaitingAgentSendsDigestsThenWhatDiffersThenEachChangeOnce(t *testing.T) {
	same, differs := livenessAt(1, spec.ResultSuccess), livenessAt(1, spec.ResultSuccess)
	same.ID.Kind = spec.Readiness
	receipt := func(r *agentv1.VerdictReport) *agentv1.VerdictReceipt {
		known := func(digest uint64) bool { return digest == wire.NamedVerdictDigest(&same, 3) }
		return &agentv1.VerdictReceipt{UnknownDigests: slices.DeleteFunc(slices.Clone(r.GetDigests()), known)}
	}
	withNewLeader(t, []spec.ProbeState{same, differs}, receipt, func(w *world, l *newLeader) {
		if r := (<-l.requests).GetVerdicts(); len(r.GetDigests()) != 2 || len(r.GetChanges()) > 0 {
			t.Errorf("first report %v, want two digests", r)
		}
		req := <-l.requests
		if c := req.GetVerdicts().GetChanges(); len(c) != 1 || c[0].GetKind() != musterv1.ProbeKind_PROBE_KIND_LIVENESS ||
			c[0].GetPod().GetEpoch() != 3 || req.GetUrgent() {
			t.Errorf("second request %v, want the state that differs, and no urgency", req)
		}
		if req := <-l.requests; req.GetVerdicts() != nil || req.GetUrgent() {
			t.Errorf("request %v, although nothing has changed", req)
		}
		w.s.deps.Results.SetState(livenessAt(2, spec.ResultFailure))
		if c := (<-l.requests).GetVerdicts().GetChanges(); len(c) != 1 || c[0].GetState().GetVerdict() != failed {
			t.Errorf("changes %v, want the failure", c)
		}
		if req := <-l.requests; req.GetVerdicts() != nil || !req.GetUrgent() {
			t.Errorf("request %v, want only urgency, because the pod's status needs a session", req)
		}
		if got := l.sessionVerdicts(w); slices.Contains(got, failed) {
			t.Errorf("the session begins with %v, which repeats a change that the leader has", got)
		}
	})
}

func TestChangesWithoutAReceiptGoToTheNextSessionInOrder(t *testing.T) {
	for name, receipt := range map[string]func(*agentv1.VerdictReport) *agentv1.VerdictReceipt{
		"an older leader": func(*agentv1.VerdictReport) *agentv1.VerdictReceipt { return nil },
		"only the digests are accepted": func(r *agentv1.VerdictReport) *agentv1.VerdictReceipt {
			if len(r.GetDigests()) == 0 {
				return nil
			}
			return &agentv1.VerdictReceipt{}
		},
	} {
		last := livenessAt(3, spec.ResultSuccess)
		withNewLeader(t, []spec.ProbeState{last}, receipt, func(w *world, l *newLeader) {
			<-l.requests // the old session has ended
			for _, s := range []spec.ProbeState{livenessAt(2, spec.ResultFailure), last} {
				w.s.deps.Results.SetState(s)
				time.Sleep(2 * renewEvery)
			}
			if got, want := l.sessionVerdicts(w), []musterv1.ProbeResult{failed, passed}; !slices.Equal(got, want) {
				t.Errorf("%s: the session begins with %v, want %v", name, got, want)
			}
		})
	}
}

func TestReportIsCompletedAlthoughNoStateIsLeftToSend(t *testing.T) {
	// The digest stands for a probe that has gone since the agent's first report.
	lacksOne := func(*agentv1.VerdictReport) *agentv1.VerdictReceipt {
		return &agentv1.VerdictReceipt{UnknownDigests: []uint64{1}}
	}
	withNewLeader(t, nil, lacksOne, func(_ *world, l *newLeader) {
		<-l.requests
		if r := (<-l.requests).GetVerdicts(); r == nil || r.GetMore() {
			t.Errorf("second report %v, want an empty one that is complete", r)
		}
	})
}

func TestLargeReportIsSplitAndOnlyItsLastPartIsComplete(t *testing.T) {
	var states []spec.ProbeState
	for i := range wire.MaxReportChanges + 1 {
		s := livenessAt(1, spec.ResultFailure)
		s.ID.Container = fmt.Sprint(i)
		states = append(states, s)
	}
	knowsNothing := func(r *agentv1.VerdictReport) *agentv1.VerdictReceipt {
		return &agentv1.VerdictReceipt{UnknownDigests: r.GetDigests()}
	}
	withNewLeader(t, states, knowsNothing, func(_ *world, l *newLeader) {
		<-l.requests
		for _, want := range []int{wire.MaxReportChanges, 1} {
			if r := (<-l.requests).GetVerdicts(); len(r.GetChanges()) != want || r.GetMore() != (want > 1) {
				t.Errorf("%d changes and more=%t, want %d changes", len(r.GetChanges()), r.GetMore(), want)
			}
		}
	})
}
