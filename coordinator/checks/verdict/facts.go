package verdict

import (
	"net"
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Facts is what the alert rules know about a target. Its slices must not be modified.
type Facts struct {
	ID TargetID
	// Check has the pause of this target, which may be longer than that of the check's other
	// targets.
	Check *check.Check
	// State is the last transition, with the current reason and message.
	State check.Transition
	// Timeline has the target's past since it got its current URL. It has at least one transition.
	uptime.Timeline
	// Confirmed is the latest time at which the target is known to have been in its state. For a
	// state that rests on failing votes or on warnings, that is the start of the latest such
	// attempt. It is zero for other states, which need no attempt as evidence.
	Confirmed time.Time
	// ExpiringCertificate is when the target's certificate expires, if most passing nodes see that
	// within the check's certificateWarningDays. Otherwise it is zero. It is also set if another
	// reason hides that warning.
	ExpiringCertificate time.Time
	// Rewound is when the record's times were corrected because a clock had been ahead, or zero.
	// After such a correction, it is unknown how long the target has really been in its state.
	Rewound time.Time
	// Undecided is how long some nodes have been failing without making the target Down or Warning.
	Undecided time.Duration
	// Nodes is the number of nodes that probe the target. Passing, Warning and Failing are the
	// numbers of their valid votes with each result.
	// A vote with a warning also counts in Passing. A push check has no nodes, and its job counts
	// as one vote.
	Nodes, Passing, Warning, Failing int
	// AttemptFailed is true if the latest attempt of some node has failed. That node's vote may
	// still pass, because the failure threshold is not reached yet. Nodes that are not Ready or are
	// suspect (seem to have a broken network) are ignored.
	AttemptFailed bool
	// Errored is true if some node could not run its latest attempt (the outcome Errored).
	Errored bool
	// LastHop is the router after which the traced paths of the failing nodes end, or "". See
	// CheckTarget.LastHop.
	LastHop string
	// Unready has the target's nodes that are not Ready.
	Unready []string
	// NodeAway is set only if the ID has a node. It is the last time at which the cluster knew that
	// this node was not Ready, or zero.
	NodeAway time.Time
}

// IsUnwell reports whether a target is not Up, or has no passing vote. It is false if the target
// has nothing to observe, or does not exist.
func (t *Table) IsUnwell(id TargetID) bool {
	target := t.target(id)
	if target == nil {
		return false
	}
	hasEvidence := target.has((*voteState).passes) || target.push != nil
	provenUp := target.current().Verdict == check.Up && hasEvidence
	return !provenUp && target.reason != check.ReasonNoPing && !t.scaledToZero(target.check)
}

// Facts returns the facts about a target, or nil if it does not exist.
func (t *Table) Facts(id TargetID) *Facts {
	if target := t.target(id); target != nil {
		return t.factsOf(target)
	}
	return nil
}

// ConcernsOnly reports whether the state of a target is only about the given nodes. No other node
// may probe it. And it must be on their own machines, or none of them may have a result. An error
// counts as a result.
func (t *Table) ConcernsOnly(id TargetID, nodes map[string]bool) bool {
	if id.Node != noNode {
		return nodes[id.Node]
	}
	target := t.target(id)
	isOther := func(vote *voteState) bool { return !nodes[vote.node.Name] }
	if target == nil || len(target.votes) == 0 || target.has(isOther) {
		return false
	}
	isLocal := target.host == "localhost" || net.ParseIP(target.host).IsLoopback()
	return isLocal || !target.has(func(vote *voteState) bool { return vote.passes() || vote.fails() || vote.errored() })
}

func (t *Table) factsOf(target *targetState) *Facts {
	facts := &Facts{
		ID: target.id(), Check: target.checkAt(t.ticked), State: target.current(), Rewound: target.rewound,
		Undecided: target.undecided.totalAt(t.ticked),
		Confirmed: target.confirmed(), ExpiringCertificate: target.expiringCertificate(),
		Nodes:   len(target.votes),
		Passing: target.count((*voteState).passes), Warning: target.count((*voteState).warns), Failing: target.count((*voteState).fails),
		Errored: target.has((*voteState).errored), LastHop: target.lastHop(),
	}
	facts.State.Reason, facts.State.Message = target.reason, target.message
	if target.push != nil && target.push.job.Down() {
		facts.Failing = 1
	} else if target.push != nil {
		facts.Passing = 1
	}
	facts.Timeline = target.past.Timeline(t.calendar).WithInitialState(facts.State)
	for _, vote := range target.votes {
		if !vote.node.Ready {
			facts.Unready = append(facts.Unready, vote.node.Name)
		} else if vote.last != nil && vote.last.Outcome == spec.OutcomeFailure && !vote.distrusted() {
			facts.AttemptFailed = true
		}
	}
	if node := t.nodes[target.node]; node != nil {
		facts.NodeAway = node.Away
	}
	return facts
}

// showsTrouble reports whether a vote counts, and fails or has a warning.
func (v *voteState) showsTrouble() bool { return v.fails() || v.warns() }

// confirmed computes Facts.Confirmed.
func (t *targetState) confirmed() (latest time.Time) {
	isWarning := t.current().Verdict == check.Warning
	for _, vote := range t.votes {
		warnsToo := isWarning && vote.warns()
		if vote.fails() || warnsToo {
			latest = spec.Later(latest, vote.cause.Time, t.current().Time)
		}
	}
	return latest
}

// Confirm asks the nodes whose votes fail or have a warning to probe a target now. It ignores an
// unknown target.
//
// In a large outage, reports are late, and further attempts would delay them even more. So a node
// is asked again only after its next report. A new stream also begins with a report.
func (t *Table) Confirm(id TargetID) {
	target := t.target(id)
	if target == nil {
		return
	}
	t.trigger(target, func(vote *voteState) bool { return vote.showsTrouble() && !vote.confirming })
	for _, vote := range target.votes {
		vote.confirming = vote.node.Ready && vote.showsTrouble()
	}
}
