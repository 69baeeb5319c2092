package session

import (
	"context"
	"slices"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/locator"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/reason"
)

func (w *world) ResumeLease(stream agentv1.AgentService_ResumeLeaseServer) error {
	if w.resuming == nil {
		return w.UnimplementedAgentServiceServer.ResumeLease(stream)
	}
	return w.resuming(stream)
}

var errLeaderDied = status.Error(codes.Unavailable, "the connection broke")

func TestLeaseIsRenewedThroughTwoTakeoversUntilTheAgentsTurn(t *testing.T) {
	const ttl = 9 * time.Second
	var leaders, turnsEnded atomic.Int32
	withSession(t, func(w *world) {
		w.resuming = func(stream agentv1.AgentService_ResumeLeaseServer) error {
			leader := leaders.Add(1)
			for n := 0; ; n++ {
				req, err := stream.Recv()
				if err != nil {
					turnsEnded.Add(1)
					return err
				}
				if h := req.GetHello(); n == 0 && (h.GetSession() != 1 || h.GetGeneration() != 4 || h.GetBootId() != "b") {
					t.Errorf("it resumes %v", h)
				}
				if leader == 1 && n == 3 {
					return errLeaderDied
				}
				resp := &agentv1.ResumeLeaseResponse{Ttl: durationpb.New(ttl), Turn: req.GetUrgent()}
				if n == 1 {
					resp.Ttl = nil
				}
				_ = stream.Send(resp)
			}
		}
	}, func(w *world) {
		w.link(1).ended <- errLeaderDied
		time.Sleep(time.Minute)
		synctest.Wait()
		w.mu.Lock()
		// Hello has no acknowledgement. The first leader has missed one renewal, and each leader
		// was uncertain about one.
		if w.numbers != 1 || len(w.sent) < 60 || len(w.acked) != len(w.sent)-4 {
			t.Errorf("%d sessions, %d renewals and %d acknowledgements", w.numbers, len(w.sent), len(w.acked))
		}
		if distinct := slices.Compact(slices.Sorted(slices.Values(w.sent))); len(distinct) != len(w.sent) {
			t.Errorf("a late acknowledgement could count for a later renewal: %v", w.sent)
		}
		w.mu.Unlock()
		w.s.deps.Results.SetState(spec.ProbeState{Verdict: spec.ResultFailure})
		time.Sleep(renewEvery)
		synctest.Wait()
		if w.sessionCount() != 2 || turnsEnded.Load() != 1 {
			t.Errorf("after a new verdict: %d sessions, and %d turns have ended", w.sessionCount(), turnsEnded.Load())
		}
	})
}

func TestRefusedResumptionOpensASessionAtOnce(t *testing.T) {
	sealed, _ := status.New(codes.Unavailable, "sealed").WithDetails(&errdetails.ErrorInfo{Reason: reason.LeaseSealed, Domain: reason.Domain})
	for _, refusal := range []error{nil, sealed.Err(), status.Error(codes.Unimplemented, ""), status.Error(codes.FailedPrecondition, "")} {
		withSession(t, func(w *world) {
			w.resuming = func(agentv1.AgentService_ResumeLeaseServer) error { return refusal }
		}, func(w *world) {
			time.Sleep(stableAfter)
			w.link(1).ended <- errLeaderDied
			synctest.Wait()
			if w.sessionCount() != 2 {
				t.Errorf("%v: no new session", refusal)
			}
		})
	}
}

func TestSessionWithoutItsFullSyncIsNotResumed(t *testing.T) {
	withSession(t, func(w *world) {
		w.opening = func(l *link) error {
			l.welcome()
			return nil
		}
		w.resuming = func(agentv1.AgentService_ResumeLeaseServer) error {
			t.Error("its acknowledgements would extend nothing")
			return nil
		}
	}, func(*world) { time.Sleep(3 * fullSyncTimeout) })
}

func TestLeaderThatStaysSlowCausesOneSearch(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var dials atomic.Int32
		others := locator.New(locator.Config{Given: []string{"a", "b"}, Dial: func(string) (locator.Conn, error) {
			dials.Add(1)
			return nil, context.Canceled
		}})
		watch := &leaderSearch{ctx: t.Context(), locator: others}
		defer watch.close()
		searches := func(delay time.Duration) bool {
			watch.expect("a", maxSilence)
			time.Sleep(delay)
			watch.answered(10 * time.Second)
			synctest.Wait()
			return dials.Swap(0) > 0
		}
		var got []bool
		for _, seconds := range []time.Duration{2, 2, 3, 4, 0, 1} {
			got = append(got, searches(seconds*time.Second))
		}
		if want := []bool{true, false, false, true, false, true}; !slices.Equal(got, want) {
			t.Errorf("searches: got %v, want %v", got, want)
		}
	})
}

func TestAgentWithAStoppedFencedPodAsksForAnUrgentTurn(t *testing.T) {
	for _, stoppedInSession := range []bool{true, false} {
		var leaders atomic.Int32
		withSession(t, func(w *world) {
			w.resuming = func(stream agentv1.AgentService_ResumeLeaseServer) error {
				if leaders.Add(1) == 1 {
					return errLeaderDied
				}
				for {
					req, err := stream.Recv()
					if err != nil {
						return err
					}
					_ = stream.Send(&agentv1.ResumeLeaseResponse{Turn: req.GetUrgent()})
				}
			}
		}, func(w *world) {
			if !stoppedInSession {
				w.link(1).ended <- errLeaderDied
				time.Sleep(time.Minute)
			}
			w.reopen <- struct{}{}
			time.Sleep(2 * renewEvery)
			if w.sessionCount() < 2 {
				t.Errorf("stopped in its session: %t; the pod waits for an ordinary turn", stoppedInSession)
			}
		})
	}
}
