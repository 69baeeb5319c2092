package verdict

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// size returns the number of votes that each target of the check should have.
func (c *checkState) size() int {
	if c.Spec.From.EachNode {
		return 1
	}
	return min(int(c.Spec.From.Nodes), len(c.pool.Nodes))
}

// Reassign gives each target the nodes that package voters chooses. Call it after a series of
// changes to nodes and checks, and before any other method.
func (t *Table) Reassign(now time.Time) {
	reranked := t.fleet.Refresh(len(t.checks), now)
	for _, candidate := range reranked {
		if node := t.nodes[candidate.Name]; node != nil {
			t.wakeTargetsOf(node)
		}
	}
	checks := t.unsettled
	if len(reranked) > 0 {
		checks = t.checks
	}
	for _, check := range checks {
		if check.Spec.From.EachNode {
			t.reassignPairs(check, now)
		} else {
			check.pool = t.fleet.Pool(check.poolKey, check.Check)
		}
		isEdited := t.unsettled[check.Key()] != nil
		for _, target := range check.targets {
			if isEdited {
				t.unsettledTargets[target] = true
			} else {
				t.followPool(target, now)
			}
		}
	}
	unsettled := slices.SortedFunc(maps.Keys(t.unsettledTargets), compareHandles)
	for _, target := range unsettled {
		if !target.check.Spec.From.EachNode {
			t.chooseNodes(target, now)
		}
	}
	t.fleet.Settle()
	// Evaluate new and edited checks now. The API's response to the write must already show a
	// pause, or a lack of nodes.
	t.evaluate(now, unsettled...)
	clear(t.unsettled)
	t.unsettledTargets = map[*targetState]bool{}
}

// Await lets nodes that are about to reconnect keep their targets; see voters.Fleet.Await. Call it
// before each Tick.
func (t *Table) Await(returning func(node string) bool, now time.Time) {
	for _, name := range t.fleet.Await(returning, now) {
		t.wakeTargetsOf(t.nodes[name])
	}
}

func (t *Table) chooseNodes(target *targetState, now time.Time) {
	t.setNodes(target, target.check.pool.Choose(target.hash, target.check.size(), target.unsound), now)
}

// followPool updates the nodes of a target after some nodes were reranked.
func (t *Table) followPool(target *targetState, now time.Time) {
	// A node that does not probe the target can still change its quorum or its message.
	if !target.isHealthy() {
		t.wake(target)
	}
	if target.check.Spec.From.EachNode || t.unsettledTargets[target] {
		return
	}
	pool := target.check.pool
	size := target.check.size()
	switch {
	case len(target.votes) < size || target.has(func(vote *voteState) bool { return vote.node.Reranked }):
		t.chooseNodes(target, now)
	case pool.HasReranked():
		current := make([]*voters.Candidate, 0, 8) // a constant capacity keeps the slice on the stack
		for _, vote := range target.votes {
			current = append(current, vote.node.Candidate)
		}
		t.setNodes(target, pool.Revise(target.hash, current, size, target.unsound), now)
	}
}

// setNodes replaces the nodes of a target. The nodes that stay keep their votes.
func (t *Table) setNodes(target *targetState, nodes []*voters.Candidate, now time.Time) {
	leaves := func(vote *voteState) bool { return !slices.Contains(nodes, vote.node.Candidate) }
	if len(nodes) == len(target.votes) && !target.has(leaves) {
		return
	}
	t.publish(target)
	inform := func(node *nodeState) {
		if t.changes.Assignments[node.Name] == nil {
			t.changes.Assignments[node.Name] = map[string]spec.ObjectName{}
		}
		t.changes.Assignments[node.Name][target.check.UID] = target.check.Key()
	}
	for _, vote := range target.votes {
		if leaves(vote) {
			vote.setScore(provesNothing, target.host)
			delete(vote.node.targets, target)
			delete(vote.node.tracing, target)
			inform(vote.node)
		}
	}
	target.votes = slices.DeleteFunc(target.votes, leaves)
	for _, candidate := range nodes {
		if target.voteOf(candidate.Name) == nil {
			node := t.nodes[candidate.Name]
			vote := &voteState{node: node, ofPair: target.isPair(), assigned: now, reported: check.VoteMissing, effective: check.VoteMissing}
			target.restorePath(vote)
			target.votes = append(target.votes, vote)
			node.targets[target] = true
			inform(node)
		}
	}
}

// AssignedTarget is a target that a node probes.
type AssignedTarget struct {
	Handle uint64
	URL    string
	// Urgent is true if the node should probe the target soon. Too few other nodes pass so far, so
	// the target could still turn out to be Down.
	Urgent bool
}

// AssignedChecks returns the names of the checks that a node probes, by UID.
func (t *Table) AssignedChecks(name string) map[string]spec.ObjectName {
	names := map[string]spec.ObjectName{}
	if node := t.nodes[name]; node != nil {
		for target := range node.targets {
			names[target.check.UID] = target.check.Key()
		}
	}
	return names
}

// Assignment returns a check and those of its targets that a node probes. The check is nil if it
// does not exist.
func (t *Table) Assignment(node string, name spec.ObjectName) (_ *check.Check, targets []AssignedTarget) {
	check := t.checks[name]
	if check == nil {
		return nil, nil
	}
	for _, target := range check.targetsFor(node) {
		if target.voteOf(node) != nil {
			othersPassing := target.count(func(vote *voteState) bool { return vote.passes() && vote.node.Name != node })
			mayBeDown := target.size()-othersPassing >= target.quorum()
			targets = append(targets, AssignedTarget{Handle: target.handle, URL: target.url, Urgent: mayBeDown})
		}
	}
	return check.Check, targets
}

// TrialNodes returns the nodes that probe each target of a valid check, by URL. For a check that is
// not stored, it returns the nodes that would be chosen. If the parameter all is true, it returns
// every node that may probe the check.
// With eachNode, it returns all selected nodes, also those with an Obstacle. whyNone is the
// explanation for an empty result.
func (t *Table) TrialNodes(check *check.Check, all bool) (nodes map[string][]string, whyNone string) {
	nodes = map[string][]string{}
	trial := &checkState{Check: check, pool: t.fleet.NewPool(check)}
	if check.Spec.From.EachNode {
		selected := t.fleet.Selected(check)
		for _, url := range check.Spec.Targets {
			nodes[url] = selected
		}
		return nodes, voters.WhyNone(check, trial.pool)
	}
	for _, url := range check.Spec.Targets {
		chosen := trial.pool.Nodes
		if !all {
			id := TargetID{Check: check.Key(), URL: url}
			target := t.target(id)
			if target == nil {
				target = t.newTarget(trial, id, nil, time.Time{})
			}
			chosen = trial.pool.Choose(target.hash, trial.size(), target.unsound)
		}
		for _, node := range chosen {
			nodes[url] = append(nodes[url], node.Name)
		}
	}
	return nodes, voters.WhyNone(check, trial.pool)
}
