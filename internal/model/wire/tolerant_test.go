package wire

import (
	"slices"
	"strings"
	"testing"
	"time"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"
	"google.golang.org/protobuf/types/known/timestamppb"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire/wiretest"
)

func TestUnknownValueInAnyEnumFieldKeepsTheVote(t *testing.T) {
	now := time.Now()
	for outcome, reason := range map[spec.Outcome]check.Reason{
		spec.OutcomeSuccess: "", spec.OutcomeWarning: check.ReasonSlow, spec.OutcomeFailure: check.ReasonRefused,
	} {
		vote := check.VoteOf(outcome)
		attempt := &check.Attempt{Time: now, Outcome: outcome, Reason: reason, Message: "text"}
		base := VoteRequestToProto([]check.VoteReport{{Vote: vote, Since: now, Attempt: attempt}}, nil, now)
		for path, report := range wiretest.WithUnknownEnum(base.GetReports()[0]) {
			got, _, err := VoteRequestFromProto(&agentv1.VoteRequest{SendTime: base.GetSendTime(), Reports: []*agentv1.VoteReport{report}}, now)
			if err != nil || got[0].Vote != vote || got[0].Attempt.Outcome != outcome || got[0].Attempt.Message != "text" {
				t.Fatalf("%s of a %s: got %+v, %v", path, outcome, got, err)
			}
			if _, err := parse(enc.voteReports(got)[0], dec.voteReport); err != nil {
				t.Errorf("%s: the unknown value would reach the store: %v", path, err)
			}
		}
	}
}

func TestReasonThatDoesNotFitItsOutcomeKeepsTheVote(t *testing.T) {
	now := time.Now()
	for _, reason := range []check.Reason{"", check.ReasonDenied, check.ReasonDependency, check.ReasonGap} {
		attempt := &check.Attempt{Time: now, Outcome: spec.OutcomeFailure, Reason: reason}
		reports := []check.VoteReport{{Vote: check.VoteFail, Since: now, Attempt: attempt}}
		got, _, err := VoteRequestFromProto(VoteRequestToProto(reports, nil, now), now)
		if err != nil || got[0].Vote != check.VoteFail || got[0].Attempt.Reason != "" {
			t.Errorf("%q: got %+v, %v", reason, got, err)
		}
	}
}

func TestInvalidVoteReportCostsOnlyItself(t *testing.T) {
	now := time.Now()
	valid := check.VoteReport{Handle: 1, Vote: check.VotePass, Since: now, Attempt: &check.Attempt{Time: now, Outcome: spec.OutcomeSuccess}}
	list := []check.VoteReport{valid, {Handle: 2, Vote: check.VotePass}, valid}
	reports, trials, err := VoteRequestFromProto(VoteRequestToProto(list, list, now), now)
	if len(reports) != 2 || len(trials) != 2 || err == nil || !strings.HasPrefix(err.Error(), "reports[1].attempt") {
		t.Errorf("got %d reports, %d trials and %v", len(reports), len(trials), err)
	}
}

func TestUnknownValueInAProbeChangeKeepsAKnownVerdict(t *testing.T) {
	base := &agentv1.ProbeChange{Handle: 1, Verdict: musterv1.ProbeResult_PROBE_RESULT_FAILURE}
	for path, change := range wiretest.WithUnknownEnum(base) {
		want := 2
		if path == "verdict" {
			want = 1
		}
		got, _ := ResultsFromProto(&agentv1.ResultBatch{Changes: []*agentv1.ProbeChange{change, base}})
		if len(got.Changes) != want || got.Changes[0].State.Verdict != spec.ResultFailure {
			t.Errorf("%s: got %+v", path, got.Changes)
		}
	}
}

func TestInvalidPartOfAResultBatchCostsOnlyItself(t *testing.T) {
	attempt := spec.Attempt{Start: time.Unix(1, 0), Outcome: spec.OutcomeSuccess, Result: spec.ResultSuccess}
	base := ResultsToProto(&Results{
		Results: []HandleAttempt{{1, attempt}, {2, attempt}}, Changes: []HandleState{{1, spec.ProbeState{Verdict: spec.ResultSuccess}}},
		Unchanged: []uint32{2}, RunLengths: []int32{5},
	})
	for name, c := range map[string]struct {
		spoil               func(*agentv1.ResultBatch)
		attempts, unchanged int
	}{
		"unknown outcome": {func(b *agentv1.ResultBatch) { b.Outcome[0] = 0x2f }, 1, 1},
		"huge outcome":    {func(b *agentv1.ResultBatch) { b.Outcome[0] = 1 << 20 }, 1, 1},
		"short column":    {func(b *agentv1.ResultBatch) { b.LagUs = nil }, 0, 1},
		"invalid base":    {func(b *agentv1.ResultBatch) { b.Base = &timestamppb.Timestamp{Nanos: -1} }, 0, 1},
		"no run length":   {func(b *agentv1.ResultBatch) { b.RunLength = nil }, 2, 0},
	} {
		batch := proto.CloneOf(base)
		c.spoil(batch)
		got, err := ResultsFromProto(batch)
		if err == nil || len(received(got)) != c.attempts || len(got.Changes) != 1 || len(got.Unchanged) != c.unchanged {
			t.Errorf("%s: got %+v with %d attempts, %v", name, got, len(received(got)), err)
		}
	}
}

func TestInvalidRestartReportCostsOnlyItself(t *testing.T) {
	batch := &agentv1.RestartBatch{Reports: []*agentv1.RestartReport{{Uid: "a", RestartedAgo: durationpb.New(-1)}, {Uid: "b"}}}
	if got, err := RestartReportsFromProto(batch); err == nil || !slices.Equal(got, []spec.RestartReport{{UID: "b"}}) {
		t.Errorf("got %+v, %v", got, err)
	}
}

func TestResponsesOfANewerAgentAreRead(t *testing.T) {
	for path, pb := range wiretest.WithUnknownEnum(&agentv1.ContainerHistory{Container: "c"}) {
		if got, err := ContainerHistoryFromProto(pb); err != nil || got.Container != "c" {
			t.Errorf("%s: got %+v, %v", path, got, err)
		}
	}
	for path, pb := range wiretest.WithUnknownEnum(&agentv1.PathReport{}) {
		if _, err := PathReportFromProto(pb); err != nil {
			t.Errorf("%s: %v", path, err)
		}
	}
}

func TestReportsThatANewerLeaderHasStoredAreRead(t *testing.T) {
	for family, base := range map[string]proto.Message{
		"podstatus": &musterv1.ReportedStatus{}, "nodeinfo": &musterv1.NodeInfo{}, "checkstate": &musterv1.TargetRecord{},
		"probes": &musterv1.ProbeRecord{},
	} {
		for path, pb := range wiretest.WithUnknownEnum(base) {
			data, _ := proto.Marshal(pb)
			if _, err := (Codec{}).Decode(family, data); err != nil {
				t.Errorf("%s, %s: %v", family, path, err)
			}
		}
	}
}
