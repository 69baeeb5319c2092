package wire

import (
	"strings"
	"testing"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/spec"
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
