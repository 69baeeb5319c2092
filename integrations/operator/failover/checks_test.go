package failover

import (
	"testing"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/integrations/operator/failover/plan"
)

func TestOnlyAConnectionWithoutAnyResponseCountsAgainstAMachine(t *testing.T) {
	const (
		connect  = musterv1.CheckFailedPhase_CHECK_FAILED_PHASE_CONNECT
		exchange = musterv1.CheckFailedPhase_CHECK_FAILED_PHASE_EXCHANGE
		timeout  = musterv1.CheckReason_CHECK_REASON_TIMEOUT
		fail     = musterv1.Vote_VOTE_FAIL
	)
	for _, tc := range []struct {
		vote   musterv1.Vote
		reason musterv1.CheckReason
		phase  musterv1.CheckFailedPhase
		want   plan.Evidence
	}{
		{fail, timeout, connect, plan.CannotConnect},
		{fail, musterv1.CheckReason_CHECK_REASON_UNREACHABLE, connect, plan.CannotConnect},
		{fail, musterv1.CheckReason_CHECK_REASON_REFUSED, connect, plan.Reached},
		{fail, musterv1.CheckReason_CHECK_REASON_STATUS, exchange, plan.Reached},
		{fail, timeout, exchange, plan.Reached},
		{fail, timeout, 0, plan.NoEvidence},
		{musterv1.Vote_VOTE_PASS, 0, 0, plan.Reached},
		{musterv1.Vote_VOTE_MISSING, musterv1.CheckReason_CHECK_REASON_DENIED, 0, plan.Denied},
		{musterv1.Vote_VOTE_MISSING, timeout, connect, plan.NoEvidence},
	} {
		vote := &musterv1.NodeVote{Vote: tc.vote, Cause: &musterv1.CheckAttempt{Reason: tc.reason, FailedPhase: tc.phase}}
		if got := evidenceOf(vote); got != tc.want {
			t.Errorf("%v: got %q, want %q", vote, got, tc.want)
		}
	}
}
