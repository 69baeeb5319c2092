package wire

import (
	"cmp"

	agentv1 "github.com/musterhq/muster/gen/muster/agent/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// parseVoteReport converts a report without validating it. A newer agent may send values that this
// build does not know, and its vote must still count. So these rules apply:
//   - A reason is left out if it is unknown, or if this build does not expect it with the outcome.
//     The message stays.
//   - An unknown outcome is taken from the vote, and an unknown vote from the outcome. If both are
//     unknown, the report is invalid.
//   - Any other unknown enum value is left out.
func parseVoteReport(pb *agentv1.VoteReport) (check.VoteReport, error) {
	report, err := parse(pb, dec.voteReport)
	if err != nil {
		report, err = parse(withKnownVote(pb), dec.voteReport)
	}
	if attempt := report.Attempt; attempt != nil && !explains(attempt.Reason, attempt.Outcome) {
		attempt.Reason = ""
	}
	return report, err
}

// withKnownVote returns a copy of a report in which unknown enum values are replaced, by the rules
// on parseVoteReport.
func withKnownVote(pb *agentv1.VoteReport) *agentv1.VoteReport {
	known := WithoutUnknownEnums(pb)
	vote, voteErr := parseEnum(pb.GetVote(), decodeVote)
	outcome, outcomeErr := parseEnum(pb.GetAttempt().GetOutcome(), decodeOutcome)
	switch {
	case !isKnown(pb.GetVote()) && outcomeErr == nil:
		known.Vote = encodeVote(check.VoteOf(outcome))
	case !isKnown(pb.GetAttempt().GetOutcome()) && voteErr == nil:
		known.Attempt.Outcome = encodeOutcome(cmp.Or(outcomeOfVote[vote], spec.OutcomeInconclusive))
	}
	return known
}

var outcomeOfVote = map[check.Vote]spec.Outcome{
	check.VotePass: spec.OutcomeSuccess, check.VoteWarn: spec.OutcomeWarning, check.VoteFail: spec.OutcomeFailure,
}
