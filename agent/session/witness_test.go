package session

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// TestPaths reaches only the guard of node-2.
func (w *world) TestPaths(_ context.Context, test *spec.NodePathTest) spec.NodePathReport {
	if test.Target == "node-2" {
		return spec.NodePathReport{Guard: spec.PathAnswered}
	}
	return spec.NodePathReport{Guard: spec.PathSilent}
}

func (w *world) TakeSuspect() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	name := w.suspect
	w.suspect = ""
	return name
}

func TestWitnessAnswersInItsSession(t *testing.T) {
	withSession(t, nil, func(w *world) {
		valid := wire.PathTestToProto(&spec.NodePathTest{Mode: spec.TestPoll, Target: "node-2"})
		for id, test := range map[uint64]*agentv1.PathTest{1: valid, 2: {}} {
			m := ask(id)
			m.GetAsk().Question = &agentv1.Ask_PathTest{PathTest: test}
			w.link(1).send(m)
		}
		synctest.Wait()
		w.mu.Lock()
		defer w.mu.Unlock()
		if got := w.answers[1]; len(got) != 1 || got[0].GetPathReport().GetGuard() != musterv1.PathOutcome_PATH_OUTCOME_ANSWERED {
			t.Errorf("the answer is %v, want one report", got)
		}
		if got := w.answers[2]; len(got) != 1 || got[0].GetError() == nil {
			t.Errorf("the answer to a test without a mode is %v, want an error", got)
		}
	})
}

func TestOneRenewalCarriesASuspect(t *testing.T) {
	withSession(t, nil, func(w *world) {
		w.mu.Lock()
		w.suspect = "node-2"
		w.mu.Unlock()
		time.Sleep(5 * renewEvery)
		w.mu.Lock()
		defer w.mu.Unlock()
		with := slices.DeleteFunc(slices.Clone(w.renewals), func(r *agentv1.RenewRequest) bool { return r.GetSuspect() != "node-2" })
		if len(with) != 1 {
			t.Errorf("%d renewals name the suspect, want 1", len(with))
		}
	})
}
