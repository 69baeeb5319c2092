package api

import (
	"context"
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/musterhq/muster/coordinator/agentapi"
	"github.com/musterhq/muster/coordinator/podresults/probes"
	"github.com/musterhq/muster/coordinator/store"
	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

func historyAnswer(e *agentv1.ContainerHistory) *agentv1.AnswerRequest {
	return &agentv1.AnswerRequest{Answer: &agentv1.AnswerRequest_History{History: e}}
}

func TestDiagnosisUsesAgentHistoryIfAvailable(t *testing.T) {
	w := serve(t)
	ctx := t.Context()
	w.explain = "0/0 nodes fit"
	a := w.create("a")
	tell := func() *musterv1.PodDiagnosis {
		t.Helper()
		r, err := w.pods.GetPodDiagnosis(ctx, &musterv1.GetPodDiagnosisRequest{Name: "a"})
		if err != nil {
			t.Fatal(err)
		}
		return r.GetDiagnosis()
	}
	if s := tell(); s.GetKind() != musterv1.DiagnosisKind_DIAGNOSIS_KIND_PENDING ||
		!strings.Contains(s.GetSummary(), "0/0 nodes fit") || w.asked != nil {
		t.Errorf("unbound: diagnosis %v, agent request %v", s, w.asked)
	}
	w.bind(a, "n1")
	w.connected["n1"] = true
	end := &agentv1.TerminationRecord{Terminated: &musterv1.ContainerTerminated{ExitCode: 3, Id: "i", FinishedAt: timestamppb.Now()}}
	w.answers = []*agentv1.AnswerRequest{
		historyAnswer(&agentv1.ContainerHistory{Container: "c", Terminations: []*agentv1.TerminationRecord{end}, Log: []byte("bye")}),
	}
	s := tell()
	if s.GetKind() != musterv1.DiagnosisKind_DIAGNOSIS_KIND_CRASHED || !s.GetFromAgent() || len(s.GetNotes()) != 0 ||
		w.asked.GetHistory().GetUid() != a.GetMeta().GetUid() {
		t.Errorf("diagnosis %v, agent request %v", s, w.asked)
	}
	if !slices.ContainsFunc(s.GetSteps(), func(st *musterv1.DiagnosisStep) bool { return st.GetTerminated().GetExitCode() == 3 }) {
		t.Errorf("the diagnosis lacks the termination: %v", s)
	}

	for why, answer := range map[string]*agentv1.AnswerError{
		"not supported":       {Reason: "UNSUPPORTED", Message: "this request is not supported"},
		"no such pod is here": {Reason: "NOT_FOUND", Message: "no such pod is here"},
	} {
		w.answers = []*agentv1.AnswerRequest{{Answer: &agentv1.AnswerRequest_Error{Error: answer}}}
		if s := tell(); s.GetFromAgent() || len(s.GetNotes()) != 1 || !strings.Contains(s.GetNotes()[0], why) {
			t.Errorf("%s: %v", why, s)
		}
	}
	many := &agentv1.ContainerHistory{Container: "c"}
	for range spec.MaxTerminationRecords + 1 {
		many.Terminations = append(many.Terminations, end)
	}
	w.answers = []*agentv1.AnswerRequest{historyAnswer(many)}
	if s := tell(); s.GetFromAgent() {
		t.Errorf("too many termination records were accepted: %v", s)
	}
	_, err := w.pods.GetPodDiagnosis(ctx, &musterv1.GetPodDiagnosisRequest{Name: "a", Container: "nope"})
	wantStatus(t, "no such container", err, codes.InvalidArgument, "INVALID")
	_, err = w.pods.GetPodDiagnosis(ctx, &musterv1.GetPodDiagnosisRequest{Name: "b"})
	wantStatus(t, "no such pod", err, codes.NotFound, "NOT_FOUND")
}

// moved creates pod "a" on node n2. Its liveness probe has a stored change on n1, a stored one on
// n2 and an unstored one on n2.
func (w *fixture) moved() {
	a := w.create("a")
	epoch := w.bind(a, "n2")
	id := spec.ProbeID{PodUID: a.GetMeta().GetUid(), Container: "c", Kind: spec.Liveness}
	name := spec.ObjectName{Namespace: "default", Name: "a"}
	cause := &spec.Attempt{Start: time.Unix(1, 0), Outcome: spec.OutcomeFailure, Result: spec.ResultFailure, Output: "no database"}
	w.put(store.ProbesKey(name), &spec.ProbeRecord{UID: id.PodUID, Changes: []spec.VerdictChange{
		{Time: time.Unix(1, 0), Container: "c", Kind: spec.Liveness, Verdict: spec.ResultFailure, Cause: cause, Node: "n1", Epoch: epoch - 1},
		{Time: time.Unix(2, 0), Container: "c", Kind: spec.Liveness, Verdict: spec.ResultSuccess, Node: "n2", Epoch: epoch},
	}})
	w.probes.Declare(id.PodUID, name, "n2", epoch, []spec.ProbeState{{ID: id, Pod: name}})
	w.probes.SetVerdict(w.probes.Handle(probes.Key{ProbeID: id, Epoch: epoch}),
		&spec.ProbeState{Verdict: spec.ResultFailure, Since: time.Unix(3, 0), Reason: spec.ReasonContainerExited})
}

func TestDiagnosisShowsTheChangesThatTheAgentCannotShow(t *testing.T) {
	w := serve(t)
	w.moved()
	diagnose := func() (changes, notes []string) {
		r, err := w.pods.GetPodDiagnosis(t.Context(), &musterv1.GetPodDiagnosisRequest{Name: "a"})
		if err != nil {
			t.Fatal(err)
		}
		for _, step := range r.GetDiagnosis().GetSteps() {
			if step.GetKind() == musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_VERDICT {
				changes = append(changes, step.GetText())
			}
		}
		return changes, r.GetDiagnosis().GetNotes()
	}
	want := []string{
		"liveness verdict on node n1: failure; probe failed: no database (took 0s)",
		"liveness verdict on node n2: success",
		"liveness verdict on node n2: failure (container exited)",
	}
	w.connected["n2"] = true
	if changes, notes := diagnose(); !slices.Equal(changes, want[:1]) || len(notes) != 0 {
		t.Errorf("with the agent: changes %q and notes %q, want only %q", changes, notes, want[0])
	}
	w.onAsk = func(context.Context, func(*agentv1.AnswerRequest) error) error { return agentapi.ErrNoSession }
	changes, notes := diagnose()
	if !slices.Equal(changes, want) {
		t.Errorf("without the agent: changes %q, want %q", changes, want)
	}
	if len(notes) != 1 || !strings.Contains(notes[0], "no session") || !strings.Contains(notes[0], "attempts are not available") {
		t.Errorf("no note about the missing session: %q", notes)
	}
}

func TestVerdictChangesAreListedWithoutAnAgent(t *testing.T) {
	w := serve(t)
	w.moved()
	list := func(req *musterv1.ListVerdictChangesRequest) (*musterv1.ListVerdictChangesResponse, error) {
		return w.probe.ListVerdictChanges(t.Context(), req)
	}
	r, err := list(&musterv1.ListVerdictChangesRequest{Pod: "a", Container: "c", Kind: musterv1.ProbeKind_PROBE_KIND_LIVENESS})
	if c := r.GetChanges(); err != nil || len(c) != 3 || c[0].GetNode() != "n1" || c[0].GetCause().GetOutput() != "no database" ||
		c[0].GetEpoch() == r.GetEpoch() || c[2].GetEpoch() != r.GetEpoch() || c[2].GetReason() != musterv1.VerdictChange_REASON_CONTAINER_EXITED {
		t.Errorf("got %v, %v, want one change on n1 and two on n2", r, err)
	}
	if r, err := list(&musterv1.ListVerdictChangesRequest{Pod: "a", Kind: musterv1.ProbeKind_PROBE_KIND_STARTUP}); err != nil ||
		len(r.GetChanges()) != 0 {
		t.Errorf("another kind: got %v, %v, want no changes", r, err)
	}
	_, err = list(&musterv1.ListVerdictChangesRequest{Pod: "a", Container: "nope"})
	wantStatus(t, "no such container", err, codes.InvalidArgument, "INVALID")
	_, err = list(&musterv1.ListVerdictChangesRequest{Pod: "a", Kind: 9})
	wantStatus(t, "no such kind", err, codes.InvalidArgument, "INVALID")
	_, err = list(&musterv1.ListVerdictChangesRequest{Pod: "b"})
	wantStatus(t, "no such pod", err, codes.NotFound, "NOT_FOUND")
}

func TestListProbesIncludesRecentAttemptsOnRequest(t *testing.T) {
	w := serve(t)
	id := spec.ProbeID{PodUID: "u", Container: "c", Kind: spec.Liveness}
	w.probes.Declare("u", spec.ObjectName{Namespace: "default", Name: "a"}, "n1", 5, []spec.ProbeState{{ID: id}})
	for i := range 12 {
		w.observe(probes.Key{ProbeID: id, Epoch: 5}, spec.Attempt{
			Start: time.Unix(int64(i), 0), Outcome: spec.OutcomeFailure, Result: spec.ResultFailure,
		})
	}
	for include, want := range map[bool][]int64{false: nil, true: {4, 5, 6, 7, 8, 9, 10, 11}} {
		r, err := w.probe.ListProbes(t.Context(), &musterv1.ListProbesRequest{IncludeRecent: include})
		if err != nil {
			t.Fatal(err)
		}
		var got []int64
		for _, a := range r.GetProbes()[0].GetRecent() {
			got = append(got, a.GetTime().GetSeconds())
		}
		if !slices.Equal(got, want) {
			t.Errorf("include_recent %v: attempts at %v, want %v", include, got, want)
		}
	}
}

func TestDiagnosisShowsFailedSandboxesAndMissingPullSecrets(t *testing.T) {
	w := serve(t)
	a := w.create("a")
	w.bind(a, "n1")
	w.put(store.Key{Family: store.Events, Namespace: "default", Name: "e"}, &spec.Event{
		Involved: spec.ObjectRef{UID: a.GetMeta().GetUid()}, Reason: spec.ReasonSandboxFailed, Message: "invalid sysctl",
	})
	w.put(store.Key{Family: store.Events, Namespace: "default", Name: "f"}, &spec.Event{
		Involved: spec.ObjectRef{UID: a.GetMeta().GetUid()}, Reason: spec.ReasonPullSecretMissing, Message: "no such secret",
	})
	r, err := w.pods.GetPodDiagnosis(t.Context(), &musterv1.GetPodDiagnosisRequest{Name: "a"})
	if err != nil || !strings.Contains(r.String(), "invalid sysctl") || !strings.Contains(r.String(), "no such secret") {
		t.Errorf("got %v, %v; want the events' messages", r, err)
	}
}

func TestDiagnosisNamesTheRemedyForAPodThatItsNodesNewAgentDoesNotGet(t *testing.T) {
	w := serve(t)
	a := w.create("a")
	w.put(store.BindingKey(spec.ObjectName{Namespace: "default", Name: "a"}),
		&spec.Binding{UID: a.GetMeta().GetUid(), Node: "n1", DataDirID: "old", Class: spec.Stay, WritesShared: true})
	w.put(store.Key{Family: store.NodeInfo, Name: "n1"}, &spec.NodeInfo{DataDirID: "new"})
	for _, state := range []string{"not started", "being deleted"} {
		r, err := w.pods.GetPodDiagnosis(t.Context(), &musterv1.GetPodDiagnosisRequest{Name: "a"})
		if err != nil || !strings.Contains(r.GetDiagnosis().GetSummary(), "muster move a --accept-risk") {
			t.Errorf("%s: got %v, %v", state, r, err)
		}
		if _, err := w.pods.DeletePod(t.Context(), &musterv1.DeletePodRequest{Name: "a"}); err != nil {
			t.Fatal(err)
		}
	}
}

func TestDiagnosisNamesTheLeadersWaitWhereverThePodIs(t *testing.T) {
	w := serve(t)
	w.wait = "the safety wait"
	pod := w.create("a")
	expect := func(where string) {
		t.Helper()
		r, err := w.pods.GetPodDiagnosis(t.Context(), &musterv1.GetPodDiagnosisRequest{Name: "a"})
		if err != nil || !strings.Contains(r.String(), w.wait) {
			t.Errorf("%s: got %v, %v", where, r, err)
		}
	}
	expect("without a node")
	binding := &spec.Binding{UID: pod.GetMeta().GetUid(), Node: "n1", Class: spec.Fenced}
	w.put(store.BindingKey(spec.ObjectName{Namespace: "default", Name: "a"}), binding)
	for _, verdict := range []spec.Verdict{spec.VerdictReady, spec.VerdictLost} {
		w.put(store.Key{Family: store.NodeStatus, Name: "n1"}, &spec.NodeStatus{Verdict: verdict})
		expect("on a node that is " + string(verdict))
	}
}

func TestADiagnosisHasTheAnswerToAProbeAndAnAlertDoesNot(t *testing.T) {
	w := serve(t)
	a := w.create("a")
	w.bind(a, "n1")
	w.setVerdict(spec.VerdictReady)
	name := spec.ObjectName{Namespace: "default", Name: "a"}
	w.put(store.ProbesKey(name), &spec.ProbeRecord{UID: a.GetMeta().GetUid(), Changes: []spec.VerdictChange{{
		Container: "c", Kind: spec.Readiness, Verdict: spec.ResultFailure,
		Cause: &spec.Attempt{Outcome: spec.OutcomeFailure, Output: "503", Answer: "secret"},
	}}})
	r, err := w.pods.GetPodDiagnosis(t.Context(), &musterv1.GetPodDiagnosisRequest{Name: "a"})
	if !strings.Contains(r.String(), "503: secret") {
		t.Errorf("the diagnosis is %v, %v", r, err)
	}
	if text := w.api.Why(t.Context(), name); !strings.Contains(text, "503") || strings.Contains(text, "secret") {
		t.Errorf("the alert has %q", text)
	}
}
