package verdict

import (
	"cmp"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// size returns the number of nodes whose votes the target needs. A node whose access rules deny the
// target's address does not count.
func (t *targetState) size() int {
	if denied := t.count((*voteState).denied); denied > 0 || t.check.Spec.From.EachNode {
		return min(t.check.size(), len(t.votes)-denied)
	}
	return t.check.size()
}

// quorum returns the number of failing votes that make a target Down.
func (t *targetState) quorum() int {
	size := t.size()
	wanted := cmp.Or(int(t.check.Spec.From.Quorum), size/2+1)
	return max(1, min(wanted, size))
}

// suffices reports whether the selected votes are enough to make the target Down. Their number must
// reach the quorum. If they all come from one zone, another zone may have to confirm them (see
// otherZoneCounts). That rule does not apply if the check sets its own quorum.
func (t *targetState) suffices(selected func(*voteState) bool) bool {
	if t.count(selected) < t.quorum() {
		return false
	}
	if t.check.Spec.From.Quorum != 0 || t.size() < 2 {
		return true
	}
	first := t.find(selected)
	since := first.since
	for _, vote := range t.votes {
		if !selected(vote) {
			continue
		}
		if vote.node.Zone != first.node.Zone {
			return true
		}
		since = spec.Earlier(since, vote.since)
	}
	return !t.otherZoneCounts(first.node.Zone, since)
}

// otherZoneCounts reports whether another zone must confirm a failure that only the given zone has
// seen. The parameter since is when the failure began.
//
// A confirmation is needed in two cases. First, another zone has a node that can probe the target.
// Nodes that can't probe it are ignored, because they would never confirm any outage. Second, a
// node of another zone was lost at about the time of the failure. The failing zone may then have a
// broken uplink, which cuts it off from both that node and the target.
func (t *targetState) otherZoneCounts(zone string, since time.Time) bool {
	// The failure may be older than its votes, because an edit or a restart replaces the votes.
	if t.current().Verdict == check.Unknown && t.past.LastKnown() != check.Unknown {
		since = spec.Earlier(since, t.past.VerdictSince().Add(-2*Grace))
	}
	if t.undecided.running {
		since = spec.Earlier(since, t.undecided.lastRun.Add(-t.undecided.total))
	}
	for other, lost := range t.check.pool.Lost {
		lostTogether := since.Sub(lost) < t.check.voteLifetime()
		if other != zone && lostTogether && t.current().Verdict != check.Down {
			return true
		}
	}
	return t.has(func(vote *voteState) bool {
		if vote.node.Zone == zone || !vote.node.Available {
			return false
		}
		if !t.unsound(vote.node.Candidate) {
			return true
		}
		return t.retryWait.total < t.check.voteLifetime() && t.failedBeforeReturnOf(vote.node)
	})
}

// failedBeforeReturnOf reports whether a vote from another zone fails because of an attempt from
// before the given node connected.
//
// This matters when one zone's broken uplink works again. The nodes of the other zones then
// reconnect before the failing nodes have probed again. Normally the verdict waits for the vote of
// a reconnected node. But it does not wait for a node that is suspect or whose attempts are
// errored, because such a node has no vote that counts. The old failures alone would then make a
// healthy target Down. So that node's zone still has to confirm the failure, until the failing
// nodes have probed again.
func (t *targetState) failedBeforeReturnOf(node *nodeState) bool {
	if t.current().Verdict == check.Down {
		return false
	}
	return t.has(func(vote *voteState) bool {
		return vote.fails() && vote.node.Zone != node.Zone && vote.cause.Time.Before(node.Connected)
	})
}

// updateRetryWait measures how long a quorum of failing votes has waited because of
// failedBeforeReturnOf.
//
// An unsound node that reconnects again and again would start one such wait after another, and so
// hide a real outage. Therefore all waits together end after the lifetime of a vote. In that time,
// each failing node makes at least one new attempt.
func (t *targetState) updateRetryWait(now time.Time) {
	if t.count((*voteState).fails) < t.quorum() {
		t.retryWait.reset()
		return
	}
	waits := t.has(func(vote *voteState) bool {
		return vote.node.Available && t.unsound(vote.node.Candidate) && t.failedBeforeReturnOf(vote.node)
	})
	t.retryWait.update(waits, now)
}
