package checks

import (
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// trailing counts the last attempts in a row that have one of the outcomes.
func trailing(attempts []*check.Attempt, outcomes ...spec.Outcome) (n int32) {
	for _, attempt := range slices.Backward(attempts) {
		if !slices.Contains(outcomes, attempt.Outcome) {
			break
		}
		n++
	}
	return n
}

// voteAfter applies the thresholds to the whole history of attempts that were not errored.
func voteAfter(was check.Vote, attempts []*check.Attempt, probe *check.Probe) check.Vote {
	successes := trailing(attempts, spec.OutcomeSuccess)
	recovered := trailing(attempts, spec.OutcomeSuccess, spec.OutcomeWarning) >= probe.SuccessThreshold
	switch {
	case trailing(attempts, spec.OutcomeFailure) >= probe.FailureThreshold:
		return check.VoteFail
	case was == check.VoteFail && !recovered:
		return was
	case trailing(attempts, spec.OutcomeWarning) >= probe.FailureThreshold:
		return check.VoteWarn
	case successes >= probe.SuccessThreshold, successes > 0 && recovered && was != check.VoteWarn:
		return check.VotePass
	}
	return was
}

func TestTallyAgreesWithTheWholeHistoryOfEverySeries(t *testing.T) {
	var probe check.Probe
	var extend func(before tally, history []*check.Attempt, series []spec.Outcome)
	extend = func(before tally, history []*check.Attempt, series []spec.Outcome) {
		for outcome := spec.OutcomeSuccess; outcome <= spec.OutcomeErrored && len(series) < 7; outcome++ {
			attempt := &check.Attempt{Time: time.Unix(int64(len(series)), 0), Outcome: outcome}
			got, want := before, before
			undecided := got.add(attempt, &probe)
			counted := history
			if outcome != spec.OutcomeErrored {
				counted = append(counted, attempt)
				want.vote = voteAfter(before.vote, counted, &probe)
				if want.vote == check.VoteOf(outcome) {
					want.cause = attempt
				}
			}
			if want.vote != before.vote {
				want.since = counted[len(counted)-int(trailing(counted, outcome))].Time
			}
			differs := outcome != spec.OutcomeErrored && check.VoteOf(outcome) != want.vote
			if got.vote != want.vote || !got.since.Equal(want.since) || got.cause != want.cause || got.last != attempt || undecided != differs {
				t.Fatalf("thresholds %d and %d, %v, then %v: got %+v and %t, want %+v",
					probe.FailureThreshold, probe.SuccessThreshold, series, outcome, got, undecided, want)
			}
			extend(got, counted, append(series, outcome))
		}
	}
	for i := range int32(9) {
		probe.FailureThreshold, probe.SuccessThreshold = 1+i/3, 1+i%3
		extend(tally{vote: check.VoteMissing}, nil, nil)
	}
}
