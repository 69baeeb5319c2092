package checks

import (
	"slices"
	"testing"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// trailing counts the last attempts in a row that have one of the outcomes.
func trailing(attempts []*spec.CheckAttempt, outcomes ...spec.Outcome) (n int32) {
	for _, attempt := range slices.Backward(attempts) {
		if !slices.Contains(outcomes, attempt.Outcome) {
			break
		}
		n++
	}
	return n
}

// voteAfter applies the thresholds to the whole history of attempts that were not errored.
func voteAfter(was spec.Vote, attempts []*spec.CheckAttempt, probe *spec.CheckProbe) spec.Vote {
	successes := trailing(attempts, spec.OutcomeSuccess)
	recovered := trailing(attempts, spec.OutcomeSuccess, spec.OutcomeWarning) >= probe.SuccessThreshold
	switch {
	case trailing(attempts, spec.OutcomeFailure) >= probe.FailureThreshold:
		return spec.VoteFail
	case was == spec.VoteFail && !recovered:
		return was
	case trailing(attempts, spec.OutcomeWarning) >= probe.FailureThreshold:
		return spec.VoteWarn
	case successes >= probe.SuccessThreshold, successes > 0 && recovered && was != spec.VoteWarn:
		return spec.VotePass
	}
	return was
}

func TestTallyAgreesWithTheWholeHistoryOfEverySeries(t *testing.T) {
	var probe spec.CheckProbe
	var extend func(before tally, history []*spec.CheckAttempt, series []spec.Outcome)
	extend = func(before tally, history []*spec.CheckAttempt, series []spec.Outcome) {
		for outcome := spec.OutcomeSuccess; outcome <= spec.OutcomeErrored && len(series) < 7; outcome++ {
			attempt := &spec.CheckAttempt{Time: time.Unix(int64(len(series)), 0), Outcome: outcome}
			got, want := before, before
			undecided := got.add(attempt, &probe)
			counted := history
			if outcome != spec.OutcomeErrored {
				counted = append(counted, attempt)
				want.vote = voteAfter(before.vote, counted, &probe)
				if want.vote == outcome.Vote() {
					want.cause = attempt
				}
			}
			if want.vote != before.vote {
				want.since = counted[len(counted)-int(trailing(counted, outcome))].Time
			}
			differs := outcome != spec.OutcomeErrored && outcome.Vote() != want.vote
			if got.vote != want.vote || !got.since.Equal(want.since) || got.cause != want.cause || got.last != attempt || undecided != differs {
				t.Fatalf("thresholds %d and %d, %v, then %v: got %+v and %t, want %+v",
					probe.FailureThreshold, probe.SuccessThreshold, series, outcome, got, undecided, want)
			}
			extend(got, counted, append(series, outcome))
		}
	}
	for i := range int32(9) {
		probe.FailureThreshold, probe.SuccessThreshold = 1+i/3, 1+i%3
		extend(tally{vote: spec.VoteMissing}, nil, nil)
	}
}
