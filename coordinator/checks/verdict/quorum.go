package verdict

import (
	"cmp"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// size returns the number of nodes whose votes the target needs. A node that must not reach the target is not one of them.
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

// suffices reports whether the selected votes are a quorum. The default quorum must span two zones if another zone could disagree.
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

// otherZoneCounts reports whether a failure that one zone has seen since a time needs the vote of another zone. A node that can't probe
// the target does not count, or it would hide every outage. A lost node counts only if it was lost together with the target, because
// that is what a broken uplink of the one zone looks like.
func (t *targetState) otherZoneCounts(zone string, since time.Time) bool {
	// An edit or a restart may have replaced the votes that failed first.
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
