package verdict

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/paths"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// voteState is one node's vote for one target.
type voteState struct {
	node *nodeState
	// ofPair means that the target is a pair of a URL and this node; see pairs.go.
	ofPair bool
	// confirming means that Table.Confirm has asked the node for an attempt since its last report.
	confirming bool
	// assigned is when the node got the target.
	assigned time.Time
	// reported is the vote that the node has sent, and since is when that vote began. effective is
	// the vote that the last evaluation used.
	// It equals reported, or is VoteMissing if the reported vote does not count.
	reported, effective check.Vote
	since               time.Time
	// changed is when effective last changed.
	changed time.Time
	// triggersPaid is the state of the rate limit in spendTrigger, which limits how often this node
	// may make the other nodes probe at once.
	// Each use moves this time forward by half a period. After this time, earlier uses no longer
	// count.
	triggersPaid time.Time
	// last is the node's latest attempt. counted is its latest attempt that passed or failed, so it
	// is never errored. cause is its latest attempt whose result agrees with the vote.
	last, counted, cause *check.Attempt
	recent               recentAttempts
	// evidence has the path that the vote shows.
	evidence paths.Evidence
	// score is what the vote has added to the counters of its node.
	score score
}

// apply stores the reported vote, and keeps the attempt as evidence. nodes is the number of the
// target's nodes.
func (v *voteState) apply(report check.VoteReport, nodes int) {
	// If the node could not run its attempts for some time (they were errored), its vote has
	// expired. Clear the cause in that case too, so that the vote counts again only after a new
	// attempt agrees with it.
	expired := v.errored() && v.effective == check.VoteMissing
	if v.reported != report.Vote || expired {
		v.cause = nil
	}
	v.reported, v.since = report.Vote, report.Since
	v.last = report.Attempt
	v.confirming = false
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

// earliestSince returns the earliest start time that is accepted for a vote of an outpost. Without
// this limit, an outpost could backdate an outage. An unchanged vote keeps its start. A new vote
// can't be older than the attempts that it needs to reach the failure threshold, plus Grace. Each
// of those attempts takes at most the timeout or two seconds, whichever is longer.
func (v *voteState) earliestSince(vote check.Vote, probe *check.Probe, now time.Time) time.Time {
	if vote == v.effective {
		return v.since
	}
	return now.Add(-Grace - time.Duration(probe.FailureThreshold)*max(probe.Timeout, 2*time.Second))
}

// spendTrigger reports whether a change of this vote may make the other nodes probe at once, and
// counts that use. Only an outpost is limited, because it could otherwise make the other nodes
// flood a target. It gets two uses in each period, for the start and the end of an outage.
func (v *voteState) spendTrigger(period time.Duration, now time.Time) bool {
	if v.node.Outpost && v.triggersPaid.Sub(now) > period {
		return false
	}
	v.triggersPaid = spec.Later(v.triggersPaid, now).Add(period / 2)
	return true
}

// measures reports whether a report's attempt belongs in the target's series of latencies. It must
// be new, and it must say something about the target rather than about a fault of the node.
func (v *voteState) measures(report check.VoteReport) bool {
	attempt := report.Attempt
	offline := attempt.Outcome == spec.OutcomeFailure && attempt.Time.Before(v.node.Connected)
	return check.VoteOf(attempt.Outcome) != check.VoteMissing && !report.Resent && !offline && !v.distrusted()
}

// distrusted reports whether the vote is ignored because its node is suspect. The verdict of a pair
// is about its node, so that vote counts.
func (v *voteState) distrusted() bool { return v.node.Suspect() && !v.ofPair }

// reportsFailure reports whether the node has sent a failing vote. Unlike the method fails, it is
// also true if that vote does not count.
func (v *voteState) reportsFailure() bool { return v.reported == check.VoteFail }

func (v *voteState) passes() bool { return v.effective == check.VotePass || v.warns() }

func (v *voteState) warns() bool { return v.effective == check.VoteWarn }

func (v *voteState) fails() bool { return v.effective == check.VoteFail }

func (v *voteState) failsWithAnswer() bool { return v.fails() && v.cause.Answered() }

func (v *voteState) flaky() bool { return v.warns() && v.cause.Reason == check.ReasonFlaky }

func (v *voteState) errored() bool { return v.last != nil && v.last.Outcome == spec.OutcomeErrored }

func (v *voteState) denied() bool { return v.errored() && v.last.Reason == check.ReasonDenied }

// lastPass returns when the node's latest counted attempt began, if both that attempt and the vote
// pass. Otherwise it returns zero.
func (v *voteState) lastPass() time.Time {
	if !v.passes() || v.counted.Outcome == spec.OutcomeFailure {
		return time.Time{}
	}
	return v.counted.Time
}

func lacksPassSince(since time.Time) func(*voteState) bool {
	return func(vote *voteState) bool { return vote.lastPass().Before(since) }
}

// failedOffline reports whether the vote fails, but only because of attempts from before the node
// connected. The node's own link may have been down then.
func (v *voteState) failedOffline() bool {
	return v.reported == check.VoteFail && v.cause != nil && v.cause.Time.Before(v.node.Connected)
}

// needsRetry reports whether the node has failed only while it was disconnected, and has made no
// attempt since it connected.
func (v *voteState) needsRetry() bool {
	return v.failedOffline() && v.last.Time.Before(v.node.Connected)
}

// voteLifetime returns how long a vote counts after the node's latest result.
func (c *checkState) voteLifetime() time.Duration {
	return 2*c.Spec.Probe.Period + c.Spec.Probe.Timeout
}

// missing returns why a vote does not count, or "" if it does. A vote that counts always has a
// cause.
func (v *voteState) missing(check *checkState, now time.Time) string {
	switch {
	case !v.node.Ready:
		return "the node is not Ready"
	case v.distrusted():
		return "the node is suspect: it fails many targets that other nodes reach"
	case v.failedOffline():
		return "the node has failed only while it was disconnected"
	case v.cause != nil && now.Sub(v.counted.Time) <= check.voteLifetime():
		return ""
	case v.last != v.counted:
		return cmp.Or(v.last.Message, "the node could not run the attempt")
	case v.cause == nil:
		return "no result yet"
	}
	return "no recent attempt"
}

// maxRecent is the number of attempts that are kept for each node of a target. RecentAttempts is
// the number that all nodes of a target should have together. If a target has too few nodes for
// that, each node keeps more than maxRecent.
const maxRecent, RecentAttempts = 20, 50

// recentAttempt is a past attempt in 24 bytes.
type recentAttempt struct {
	unixNano int64
	duration time.Duration
	// rest has the other fields of the attempt. It is nil if they equal those of the next attempt.
	// That is the usual case, and it leaves the garbage collector fewer pointers to follow.
	rest *check.Attempt
}

// recentAttempts has the last attempts of one node at one target, or the last runs of a job. The
// oldest comes first.
type recentAttempts []recentAttempt

// add appends an attempt, and drops the oldest one if there are too many. nodes is the number of
// the target's nodes.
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
	attempt := withoutTimes(*r.similarTo(i))
	attempt.Time = time.Unix(0, recent[i].unixNano)
	attempt.Duration = recent[i].duration
	return &attempt
}

// lastFailure returns when the latest failed attempt began, or zero.
func (r *recentAttempts) lastFailure() time.Time {
	for _, recent := range slices.Backward(*r) {
		if recent.rest != nil && recent.rest.Outcome == spec.OutcomeFailure {
			return time.Unix(0, recent.unixNano)
		}
	}
	return time.Time{}
}

// similarTo returns an attempt that differs from the one with an index only in its times. It must
// not be modified.
func (r *recentAttempts) similarTo(i int) *check.Attempt {
	recent := *r
	for recent[i].rest == nil {
		i++
	}
	return recent[i].rest
}

func withoutTimes(attempt check.Attempt) check.Attempt {
	attempt.Time = time.Time{}
	attempt.Duration = 0
	attempt.Phases = check.Phases{}
	return attempt
}
