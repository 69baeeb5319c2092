package verdict

import (
	"iter"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Dependency describes a check that a target depends on, directly or through other checks.
type Dependency struct {
	Check *check.Check
	// Node is set if the target depends only on the pairs of this node.
	Node string
	// Down is true if each of the targets is Down, or has the reason Dependency. BlamesNext is true
	// if some have that reason.
	Down, BlamesNext bool
	// Recovered is when the check ceased to be down. It is zero unless that was during the current
	// state of the dependent target.
	Recovered time.Time
}

// Dependencies yields the check that a target depends on, then the dependency of that check, and so
// on. The target must exist.
func (t *Table) Dependencies(id TargetID) iter.Seq[Dependency] {
	return func(yield func(Dependency) bool) {
		target := t.target(id)
		// The API refuses a cycle of dependencies, but two concurrent edits can still create one.
		seen := []*checkState{target.check}
		for s := t.dependencyOf(target.check, target.node); s != nil && !slices.Contains(seen, s.check); s = t.dependencyOf(s.check, s.node) {
			seen = append(seen, s.check)
			dependency := Dependency{Check: s.check.Check, Node: s.node, Down: s.down()}
			if dependency.Down {
				dependency.BlamesNext = s.excused > 0
			} else if recovered := t.recoveryOf(s); !recovered.Before(target.current().Time) {
				dependency.Recovered = recovered
			}
			if !yield(dependency) {
				return
			}
		}
	}
}

func (t *targetState) blamesDependency() bool { return t.reason == check.ReasonDependency }

// recoveryOf returns firstRecovery for a scope. It visits the targets only if one of them has
// changed since the last call.
func (t *Table) recoveryOf(s *scope) time.Time {
	if s.check.recoveries == nil {
		s.check.recoveries = map[string]time.Time{}
	}
	if _, known := s.check.recoveries[s.node]; !known {
		s.check.recoveries[s.node] = t.firstRecovery(s.targets())
	}
	return s.check.recoveries[s.node]
}

// firstRecovery returns when the first of the targets ceased to be down. It returns zero if one of
// them has never been down.
func (t *Table) firstRecovery(targets []*targetState) (first time.Time) {
	for _, target := range targets {
		var recovered time.Time
		wasDown := false
		for _, state := range target.past.Timeline(t.calendar).Backward() {
			wasDown = uptime.IsDown(state) || state.Reason == check.ReasonDependency
			if wasDown {
				break
			}
			recovered = state.Time
		}
		switch {
		case !wasDown:
			return time.Time{}
		case first.IsZero():
			first = recovered
		case !recovered.IsZero():
			first = spec.Earlier(first, recovered)
		}
	}
	return first
}

// ConfirmPass reports whether a target of a dependency has passed an attempt since a time. If none
// has, it asks their nodes to probe, at most once a second. A check that no node can probe counts
// as passed.
func (t *Table) ConfirmPass(dependency Dependency, since time.Time) bool {
	s := t.scopes[scopeID{dependency.Check.Key(), dependency.Node}]
	attempts := s.attempts()
	hasPassed := !attempts.passed.IsZero() && !attempts.passed.Before(since)
	if hasPassed || !attempts.canBeProbed {
		return true
	}
	t.triggerScope(s, func(*voteState) bool { return true }, t.ticked)
	return false
}
