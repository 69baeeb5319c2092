package wire

import (
	"fmt"
	"strings"
	"testing"
	"time"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/spec"
)

func TestReportsAreShiftedToTheCoordinatorsClock(t *testing.T) {
	now, expiry := time.Unix(1e9, 0), time.Unix(2e9, 0)
	for _, skew := range []time.Duration{-time.Hour, time.Hour} {
		sent := now.Add(skew)
		attempt := &spec.CheckAttempt{Time: sent.Add(time.Minute), Outcome: spec.OutcomeSuccess, CertificateExpiry: expiry}
		pb := VoteRequestToProto([]spec.VoteReport{{Vote: spec.VotePass, Since: sent.Add(-time.Second), Attempt: attempt}}, nil, sent)
		got, _, err := VoteRequestFromProto(pb, now)
		if err != nil || now.Sub(got[0].Since) != time.Second || !got[0].Attempt.Time.Equal(now) ||
			!got[0].Attempt.CertificateExpiry.Equal(expiry) {
			t.Errorf("skew %v: got %+v, %v", skew, got, err)
		}
	}
}

func TestOversizedReportsAreRejectedByName(t *testing.T) {
	one := func(a spec.CheckAttempt) []spec.VoteReport {
		a.Outcome = spec.OutcomeFailure
		return []spec.VoteReport{{Vote: spec.VoteFail, Attempt: &a}}
	}
	for want, reports := range map[string][]spec.VoteReport{
		"reports: 1001":              make([]spec.VoteReport, MaxVoteReports+1),
		"reports[0].attempt: ":       one(spec.CheckAttempt{Message: strings.Repeat("x", spec.MaxCheckMessage+1)}),
		"reports[0].attempt.address": one(spec.CheckAttempt{Address: "\x1b[2J"}),
	} {
		if _, _, err := VoteRequestFromProto(VoteRequestToProto(reports, nil, time.Now()), time.Now()); err == nil ||
			!strings.HasPrefix(err.Error(), want) {
			t.Errorf("got %v, want %q", err, want)
		}
	}
}

func TestHandlersOfANewerAgentAreIgnored(t *testing.T) {
	info, err := NodeInfoFromProto(&musterv1.NodeInfo{CheckHandlers: []musterv1.CheckHandler{99, musterv1.CheckHandler_CHECK_HANDLER_DNS}})
	if err != nil || len(info.CheckHandlers) != 1 || info.CheckHandlers[0] != spec.HandlerDNS {
		t.Errorf("got %+v, %v", info, err)
	}
}

func TestReportsThatContradictThemselvesAreRejected(t *testing.T) {
	now := time.Now()
	for _, c := range []struct {
		attempt spec.CheckAttempt
		want    string
	}{
		{spec.CheckAttempt{Outcome: spec.OutcomeErrored}, "attempt.message"},
		{spec.CheckAttempt{Outcome: spec.OutcomeInconclusive}, "attempt.reason"},
		{spec.CheckAttempt{Outcome: spec.OutcomeFailure}, "attempt.reason"},
		{spec.CheckAttempt{Outcome: spec.OutcomeFailure, Reason: spec.CheckDenied}, "attempt.reason"},
		{spec.CheckAttempt{Outcome: spec.OutcomeWarning, Reason: spec.CheckDependency}, "attempt.reason"},
		{spec.CheckAttempt{Outcome: spec.OutcomeSuccess, Reason: spec.CheckTimeout}, "attempt.reason"},
		{spec.CheckAttempt{Outcome: spec.OutcomeSuccess, Message: "two\nlines"}, "control characters"},
		{spec.CheckAttempt{Outcome: spec.OutcomeSuccess, Duration: -1}, "attempt.duration"},
		{spec.CheckAttempt{Outcome: spec.OutcomeSuccess}, "since"},
	} {
		reports := []spec.VoteReport{{Vote: spec.VoteFail, Attempt: &c.attempt}}
		for _, pb := range []*agentv1.VoteRequest{VoteRequestToProto(reports, nil, now), VoteRequestToProto(nil, reports, now)} {
			if _, _, err := VoteRequestFromProto(pb, now); !strings.Contains(fmt.Sprint(err), c.want) {
				t.Errorf("%+v: got %v, want %q", c.attempt, err, c.want)
			}
		}
	}
}

func TestEveryAttemptOfAnAgentIsAcceptedWithEveryVote(t *testing.T) {
	now := time.Now()
	for outcome, reasons := range map[spec.Outcome][]spec.CheckReason{
		spec.OutcomeSuccess: {""},
		spec.OutcomeErrored: {"", spec.CheckDenied},
		spec.OutcomeWarning: {spec.CheckSlow, spec.CheckCertificateExpires, spec.CheckExit},
		spec.OutcomeFailure: {
			spec.CheckDNS, spec.CheckRefused, spec.CheckUnreachable, spec.CheckTimeout, spec.CheckTLSFailed, spec.CheckCertificate,
			spec.CheckStatusCode, spec.CheckContent, spec.CheckExit,
		},
	} {
		for _, reason := range reasons {
			attempt := &spec.CheckAttempt{Time: now, Outcome: outcome, Reason: reason, Message: "größer", Address: "fe80::1%eth0"}
			reports := []spec.VoteReport{{Vote: spec.VoteMissing, Attempt: attempt}}
			for _, vote := range []spec.Vote{spec.VotePass, spec.VoteWarn, spec.VoteFail} {
				reports = append(reports, spec.VoteReport{Vote: vote, Since: now.Add(time.Hour), Attempt: attempt}) // the clock was set back
			}
			if _, _, err := VoteRequestFromProto(VoteRequestToProto(reports, nil, now), now); err != nil {
				t.Error(err)
			}
		}
	}
}
