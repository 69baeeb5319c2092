package verdict

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/paths"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

type voteState struct {
	node     *nodeState
	assigned time.Time
	// reported and since are from the node. effective is what the last evaluation used: VoteMissing if the reported vote does not count.
	reported, effective check.Vote
	since               time.Time
	// changed is when effective last changed.
	changed time.Time
	// triggersPaid is when an outpost has all its triggers again; see spendTrigger.
	triggersPaid time.Time
	// last is the latest attempt, counted is the latest that passed or failed, and cause is the latest that agrees with the vote.
	last, counted, cause *check.Attempt
	recent               recentAttempts
	// evidence has the path that the vote shows.
	evidence paths.Evidence
}

// apply takes over the reported vote, and keeps the attempt as evidence.
func (v *voteState) apply(report check.VoteReport, nodes int) {
	expired := v.errored() && v.effective == check.VoteMissing // only an attempt that agrees may revive the vote
	if v.reported != report.Vote || expired {
		v.cause = nil
	}
	v.reported, v.since = report.Vote, report.Since
	v.last = report.Attempt
	if !report.Resent || len(v.recent) == 0 {
		v.recent.add(report.Attempt, nodes)
	}
	implied := check.VoteOf(report.Attempt.Outcome)
	if implied == check.VoteMissing {
		return
	}
	v.counted = report.Attempt
	passesWithWarning := implied == check.VoteWarn && report.Vote == check.VotePass
	if implied == report.Vote || passesWithWarning {
		v.cause = report.Attempt
	}
}

// earliestSince returns the earliest start that an outpost may claim for a vote, so that it can't backdate an outage. A new vote
// is at most as old as the attempts for the threshold, which follow each other within a timeout or two seconds, plus Grace.
func (v *voteState) earliestSince(vote check.Vote, probe *check.Probe, now time.Time) time.Time {
	if vote == v.effective {
		return v.since
	}
	return now.Add(-Grace - time.Duration(probe.FailureThreshold)*max(probe.Timeout, 2*time.Second))
}

// spendTrigger reports whether a change of the vote may trigger the other nodes. An outpost gets two triggers in each period, for the
// start and the end of an outage. Otherwise it could make the other nodes flood a target.
func (v *voteState) spendTrigger(period time.Duration, now time.Time) bool {
	if v.node.Outpost && v.triggersPaid.Sub(now) > period {
		return false
	}
	v.triggersPaid = spec.Later(v.triggersPaid, now).Add(period / 2)
	return true
}

// measures reports whether a report has a new attempt that says something about the target, and not about the node.
func (v *voteState) measures(report check.VoteReport) bool {
	attempt := report.Attempt
	offline := attempt.Outcome == spec.OutcomeFailure && attempt.Time.Before(v.node.Connected)
	return check.VoteOf(attempt.Outcome) != check.VoteMissing && !report.Resent && !offline && !v.node.suspect()
}

// reportsFailure is like fails, but also true for a vote that does not count.
func (v *voteState) reportsFailure() bool { return v.reported == check.VoteFail }

func (v *voteState) passes() bool { return v.effective == check.VotePass || v.warns() }

func (v *voteState) warns() bool { return v.effective == check.VoteWarn }

func (v *voteState) fails() bool { return v.effective == check.VoteFail }

func (v *voteState) flaky() bool { return v.warns() && v.cause.Reason == check.ReasonFlaky }

func (v *voteState) errored() bool { return v.last != nil && v.last.Outcome == spec.OutcomeErrored }

func (v *voteState) denied() bool { return v.errored() && v.last.Reason == check.ReasonDenied }

// failedOffline reports whether the vote fails, but only by attempts that began before the node connected.
func (v *voteState) failedOffline() bool {
	return v.reported == check.VoteFail && v.cause != nil && v.cause.Time.Before(v.node.Connected)
}

// needsRetry reports whether the node has failed offline, and has made no attempt since.
func (v *voteState) needsRetry() bool {
	return v.failedOffline() && v.last.Time.Before(v.node.Connected)
}

// voteLifetime returns how long a vote counts after the node's latest result.
func (c *checkState) voteLifetime() time.Duration {
	return 2*c.Spec.Probe.Period + c.Spec.Probe.Timeout
}

// missing returns why a vote does not count, or "" if it does. A vote that counts always has a cause.
func (v *voteState) missing(check *checkState, now time.Time) string {
	switch {
	case !v.node.Ready:
		return "the node is not Ready"
	case v.node.suspect():
		return "the node is suspect: it fails many targets that other nodes reach"
	case v.failedOffline():
		return "the node has failed only while it was disconnected"
	case v.cause != nil && now.Sub(v.counted.Time) <= check.voteLifetime():
		return ""
	case v.last != v.counted:
		return cmp.Or(v.last.Message, "the attempt is errored")
	case v.cause == nil:
		return "no result yet"
	}
	return "no recent attempt"
}

// recentAttempt is a past attempt in 24 bytes.
type recentAttempt struct {
	unixNano int64
	duration time.Duration
	// rest is nil if the next attempt differs only in its times. The garbage collector then has fewer pointers to follow.
	rest *check.Attempt
}

// recentAttempts has the last attempts of one node at one target, or the last runs of a job. The oldest comes first.
type recentAttempts []recentAttempt

// add appends an attempt, and drops the oldest one if there are too many. nodes is the number of the target's nodes.
func (r *recentAttempts) add(attempt *check.Attempt, nodes int) {
	limit := max(maxRecent, RecentAttempts/nodes)
	recent := *r
	if count := len(recent); count == 0 {
		recent = make(recentAttempts, 0, limit)
	} else if previous := &recent[count-1]; withoutTimes(*previous.rest) == withoutTimes(*attempt) {
		previous.rest = nil
	}
	recent = slices.Delete(recent, 0, max(0, len(recent)+1-limit))
	*r = append(recent, recentAttempt{attempt.Time.UnixNano(), attempt.Duration, attempt})
}

// at returns the attempt with an index. It lacks the durations of the phases.
func (r *recentAttempts) at(i int) *check.Attempt {
	recent := *r
	next := i
	for recent[next].rest == nil {
		next++
	}
	attempt := withoutTimes(*recent[next].rest)
	attempt.Time = time.Unix(0, recent[i].unixNano)
	attempt.Duration = recent[i].duration
	return &attempt
}

func withoutTimes(attempt check.Attempt) check.Attempt {
	attempt.Time = time.Time{}
	attempt.Duration = 0
	attempt.Phases = check.Phases{}
	return attempt
}
