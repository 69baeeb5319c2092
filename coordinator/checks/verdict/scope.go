package verdict

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// scope is a set of targets on which others can depend: all targets of a check, or its pairs of one
// node. It is never empty. Thousands of targets may depend on one scope, so they share all work
// that visits its targets.
type scope struct {
	check *checkState
	node  string
	// size is the number of targets. failed counts those that are Down, and excused those with
	// share.excused.
	size, failed, excused int
	// triggered is when the nodes were last asked to probe at once for a dependent target.
	triggered time.Time
}

type scopeID struct {
	check spec.ObjectName
	node  string
}

func (s *scope) targets() []*targetState { return s.check.targetsFor(s.node) }

// down reports whether each target is Down, or is Unknown because its own dependency is down.
func (s *scope) down() bool { return s.failed+s.excused == s.size }

// addToScope counts a target if sign is 1, and undoes that if sign is -1.
func (t *Table) addToScope(c *checkState, node string, target share, sign int) {
	id := scopeID{c.Key(), node}
	s := t.scopes[id]
	isNew := s == nil
	if isNew {
		s = &scope{check: c, node: node}
		t.scopes[id] = s
	}
	wasDown := s.down()
	s.size += sign
	if target.excused {
		s.excused += sign
	} else if target.verdict == check.Down {
		s.failed += sign
	}
	if s.size == 0 {
		delete(t.scopes, id)
	}
	if isNew || s.size == 0 || s.down() != wasDown {
		t.changedScopes[id] = true
	}
}

// dependsOn returns the name of the check's dependency. Its field Name is empty if there is none.
func (c *checkState) dependsOn() spec.ObjectName {
	return spec.ObjectName{Namespace: c.Namespace, Name: c.Spec.DependsOn}
}

// dependencyOf returns the targets that a check's targets on a node depend on, or nil if there are
// none. If both checks have eachNode, a pair depends only on the pairs of its own node.
func (t *Table) dependencyOf(c *checkState, node string) *scope {
	all := t.scopes[scopeID{c.dependsOn(), noNode}]
	if all != nil && all.check.Spec.From.EachNode {
		return t.scopes[scopeID{c.dependsOn(), node}]
	}
	return all
}

func (t *Table) addDependent(c *checkState) {
	if c.Spec.DependsOn == "" {
		return
	}
	if t.dependents[c.dependsOn()] == nil {
		t.dependents[c.dependsOn()] = map[*checkState]bool{}
	}
	t.dependents[c.dependsOn()][c] = true
}

func (t *Table) removeDependent(c *checkState) {
	delete(t.dependents[c.dependsOn()], c)
	if len(t.dependents[c.dependsOn()]) == 0 {
		delete(t.dependents, c.dependsOn())
	}
}

// wakeDependents wakes the targets that depend on the changed scopes.
func (t *Table) wakeDependents() {
	for id := range t.changedScopes {
		for c := range t.dependents[id.check] {
			if id.node == noNode {
				t.wake(c.targets...)
			} else {
				t.wake(c.targetsOn(id.node)...)
			}
		}
	}
	t.changedScopes = map[scopeID]bool{}
}

// triggerScope asks the selected nodes of a scope's targets to probe now, at most once a second.
func (t *Table) triggerScope(s *scope, selected func(*voteState) bool, now time.Time) {
	if now.Sub(s.triggered) < time.Second {
		return
	}
	s.triggered = now
	for _, target := range s.targets() {
		t.trigger(target, selected)
	}
}

// scopeAttempts sums up the attempts at the targets of a scope.
type scopeAttempts struct {
	// canBeProbed means that a target has a node whose attempts are not errored.
	canBeProbed bool
	// passed is the latest time since which one node has passed. worked is the latest time since
	// which so many nodes of one target have passed that the others can't make it Down.
	passed, worked time.Time
	// failed has the votes with a failure among their recent attempts.
	failed []*voteState
}

// attempts visits the targets only if one of them has changed since the last call.
func (s *scope) attempts() *scopeAttempts {
	if known := s.check.attempts[s.node]; known != nil {
		return known
	}
	sum := &scopeAttempts{}
	for _, target := range s.targets() {
		sum.add(target)
	}
	if s.check.attempts == nil {
		s.check.attempts = map[string]*scopeAttempts{}
	}
	s.check.attempts[s.node] = sum
	return sum
}

func (a *scopeAttempts) add(target *targetState) {
	for _, vote := range target.votes {
		a.canBeProbed = a.canBeProbed || !vote.errored()
		if !vote.recent.lastFailure().IsZero() {
			a.failed = append(a.failed, vote)
		}
		passed := vote.lastPass()
		a.passed = spec.Later(a.passed, passed)
		if passed.After(a.worked) && !target.suffices(lacksPassSince(passed)) {
			a.worked = passed
		}
	}
}

// hasNewFailure reports whether a target has failed an attempt since a time. It ignores the votes
// that began to fail more than Grace earlier, such as those for a dead host.
func (s *scope) hasNewFailure(since time.Time) bool {
	return slices.ContainsFunc(s.attempts().failed, func(vote *voteState) bool {
		isOld := vote.reportsFailure() && since.Sub(vote.since) > Grace
		return !isOld && !vote.recent.lastFailure().Before(since)
	})
}

// excuse returns the verdict for a target that is not blamed because the scope is down.
func (s *scope) excuse() conclusion {
	return conclusion{check.Unknown, check.ReasonDependency, "the check " + s.check.Name + " is Down"}
}
