package wire

import (
	"testing"
	"time"

	"github.com/google/go-cmp/cmp"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestContainerHistoryRoundTrips(t *testing.T) {
	at := time.Unix(100, 5).UTC()
	attempt := spec.Attempt{
		Start: at, Outcome: spec.OutcomeFailure, Result: spec.ResultFailure, Duration: time.Second, CPU: -1, Lag: 3, Instance: "i", Output: "no",
		HTTPStatus: 503,
	}
	e := &spec.ContainerHistory{Container: "c", RestartTime: at, Backoff: time.Minute, Log: []byte("x"),
		Terminations: []spec.TerminationRecord{
			{Terminated: spec.Terminated{ExitCode: 1, Reason: "Error", ID: "h", StartedAt: at, FinishedAt: at}},
			{Terminated: spec.Terminated{ExitCode: 137, Signal: 9, Message: "m", ID: "i", StartedAt: at, FinishedAt: at},
				Attempt: 1, Probe: spec.Liveness,
				HookFailed: true, Why: "w", Hint: "h", StopTime: at, Grace: time.Second,
				Attempts: []spec.Attempt{attempt}, MemoryBytes: 5, MemoryTime: at},
		},
		Results: []spec.ProbeAttempt{{ID: spec.ProbeID{Container: "c", Kind: spec.Readiness}, Attempt: attempt}},
	}
	got, err := ContainerHistoryFromProto(ContainerHistoryToProto(e))
	if err != nil {
		t.Fatal(err)
	}
	if diff := cmp.Diff(e, got); diff != "" {
		t.Error(diff)
	}
}

func TestOversizedContainerHistoryIsRejected(t *testing.T) {
	a := &musterv1.ProbeAttempt{}
	many := func(n int) (all []*musterv1.ProbeAttempt) {
		for range n {
			all = append(all, a)
		}
		return all
	}
	for name, pb := range map[string]*agentv1.ContainerHistory{
		"too many termination records":   {Terminations: make([]*agentv1.TerminationRecord, spec.MaxTerminationRecords+1)},
		"results":                        {Results: many(len(spec.ProbeKinds)*spec.MaxRecordedAttempts + 1)},
		"too many results in one record": {Terminations: []*agentv1.TerminationRecord{{Attempts: many(spec.MaxRecordedAttempts + 1)}}},
	} {
		if got, err := ContainerHistoryFromProto(pb); err == nil {
			t.Errorf("%s: %+v", name, got)
		}
	}
}
