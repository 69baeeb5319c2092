package verdict

import (
	"iter"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Facts is what the alert rules know about a target. Its slices must not be modified.
type Facts struct {
	ID    TargetID
	Check *check.Check
	// State is the last transition, with the current reason and message.
	State check.Transition
	// Transitions is never empty. It and UnsteadySince are from the target's record, without those of a previous URL.
	Transitions   []check.Transition
	UnsteadySince time.Time
	// Rewound is when the times of a wrong clock were replaced, or zero. The true age of that state is unknown.
	Rewound time.Time
	// Undecided is how long votes have failed without giving a verdict, in this term.
	Undecided time.Duration
	// Nodes counts the target's nodes, and the other fields their valid votes. Passing includes Warning. The pings of a push check
	// count as one vote without a node.
	Nodes, Passing, Warning, Failing int
	// AttemptFailed means that the latest attempt of a sound node has failed. Its vote may follow.
	AttemptFailed bool
	// Errored means that the latest attempt of a node is errored.
	Errored bool
	// LastHop is like CheckTarget.LastHop.
	LastHop string
	// Unready has the target's nodes that are not Ready.
	Unready []string
	// Dependencies has the chain of failing checks behind the reason Dependency. It is empty while their recovery is being confirmed.
	Dependencies []*check.Check
}

// Unwell returns the targets that are not Up, or have no passing vote.
func (t *Table) Unwell() iter.Seq[*Facts] {
	return func(yield func(*Facts) bool) {
		for target := range t.active {
			well := target.current().Verdict == check.Up && (target.has((*voteState).passes) || target.push != nil) ||
				target.reason == check.ReasonNoPing
			if !well && !yield(t.factsOf(target)) {
				return
			}
		}
	}
}

// Facts returns the facts about a target, or nil if it does not exist.
func (t *Table) Facts(id TargetID) *Facts {
	if target := t.target(id); target != nil {
		return t.factsOf(target)
	}
	return nil
}

func (t *Table) factsOf(target *targetState) *Facts {
	facts := &Facts{
		ID: target.id(), Check: target.check.Check, State: target.current(), Rewound: target.rewound, Undecided: target.undecided.total,
		Transitions: sinceURLChange(&target.record), Nodes: len(target.votes),
		Passing: target.count((*voteState).passes), Warning: target.count((*voteState).warns), Failing: target.count((*voteState).fails),
		Errored: target.has((*voteState).errored), LastHop: target.lastHop(),
	}
	facts.State.Reason, facts.State.Message = target.reason, target.message
	if target.push != nil && target.push.job.Down() {
		facts.Failing = 1
	} else if target.push != nil {
		facts.Passing = 1
	}
	if len(facts.Transitions) == len(target.record.Transitions) {
		facts.UnsteadySince = target.record.UnsteadySince
	}
	if len(facts.Transitions) == 0 {
		facts.Transitions = []check.Transition{facts.State}
	}
	for _, vote := range target.votes {
		if !vote.node.Ready {
			facts.Unready = append(facts.Unready, vote.node.Name)
		} else if vote.last != nil && vote.last.Outcome == spec.OutcomeFailure && !vote.node.suspect() {
			facts.AttemptFailed = true
		}
	}
	if target.blamesDependency() {
		facts.Dependencies = t.failingDependencies(target.check)
	}
	return facts
}

func (t *targetState) blamesDependency() bool { return t.reason == check.ReasonDependency }

func (t *Table) failingDependencies(check *checkState) (chain []*check.Check) {
	for {
		check = t.dependencyOf(check)
		if check == nil || !check.down() {
			return nil
		}
		cycle := slices.Contains(chain, check.Check) // two edits at the same time can make one
		chain = append(chain, check.Check)
		if cycle || !slices.ContainsFunc(check.targets, (*targetState).blamesDependency) {
			return chain
		}
	}
}
