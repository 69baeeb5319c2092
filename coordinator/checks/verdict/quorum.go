package verdict

import (
	"cmp"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// size returns the number of nodes whose votes the target needs. A node whose access rules deny the target's address does not count.
func (t *targetState) size() int {
	if denied := t.count((*voteState).denied); denied > 0 {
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

// suffices reports whether the selected votes are a quorum. If the check sets no quorum of its own, votes from a single zone are enough
// only if no other zone could disagree.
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
		if vote.node.zone != first.node.zone {
			return true
		}
		since = spec.Earlier(since, vote.since)
	}
	return !t.otherZoneCounts(first.node.zone, since)
}

// otherZoneCounts is for a failure that only one zone has seen, since the given time. It reports whether another zone must confirm it.
//
// That is the case if another zone has a node that can probe the target. A node that can't probe it does not count, or it would hide every
// outage. It is also the case if a node of another zone was lost at about the time of the failure. The one zone may then have a broken
// uplink, which cuts it off from both the node and the target.
func (t *targetState) otherZoneCounts(zone string, since time.Time) bool {
	// The failure may be older than its votes, because an edit or a restart replaces the votes.
	if t.current().Verdict == check.Unknown && t.lastKnown() != check.Unknown {
		since = spec.Earlier(since, t.verdictSince().Add(-2*Grace))
	}
	if t.undecided.running {
		since = spec.Earlier(since, t.undecided.lastRun.Add(-t.undecided.total))
	}
	for other, lost := range t.check.pool.lost {
		lostTogether := since.Sub(lost) < t.check.voteLifetime()
		if other != zone && lostTogether && t.current().Verdict != check.Down {
			return true
		}
	}
	return t.has(func(vote *voteState) bool {
		if vote.node.zone == zone || !vote.node.available {
			return false
		}
		return !t.unsound(vote.node) || t.failedBeforeSuspectReturned(vote.node)
	})
}

// failedBeforeSuspectReturned reports whether a node is suspect, and a vote fails by an attempt from before that node connected.
//
// When a broken uplink works again, the nodes of the other zones reconnect before the failing nodes make their next attempts. A sound
// node then still has to vote, and that holds the verdict. A suspect has no vote that counts. So its zone must count until the failing
// nodes have tried again, or the old failures would make a healthy target Down.
func (t *targetState) failedBeforeSuspectReturned(node *nodeState) bool {
	if !node.suspect() || t.current().Verdict == check.Down {
		return false
	}
	return t.has(func(vote *voteState) bool { return vote.fails() && vote.cause.Time.Before(node.Connected) })
}
