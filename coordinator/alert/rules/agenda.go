package rules

// This file selects the targets whose rules must run. Another run would change nothing until one
// of these events:
//
//   - The table reports the target (verdict.Table.TakeTouched).
//   - One of its alerts changes, or a silence begins or ceases to withhold it (refresh).
//   - A shared input changes. So a rule that reads one must call agenda.watch.
//   - A deadline is due. So a rule that waits must call waitsUntil, waitFor or poll.

import (
	"maps"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/deadline"
	"github.com/musterhq/muster/coordinator/checks/verdict"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// input is something that the rules of many targets read. Only one of its fields is set.
type input struct {
	// check stands for the settings, the verdicts and the alerts of a dependency. The check need
	// not exist.
	check spec.ObjectName
	// nodes stands for Evaluation.Drained, and the alerts NodeLost and NodePartitioned.
	nodes bool
}

var nodesInput = input{nodes: true}

// agenda has the deadline of each target, and the shared inputs that its rules have read.
type agenda struct {
	deadlines deadline.Queue[verdict.TargetID]
	inputs    map[verdict.TargetID][]input
	watchers  map[input]map[verdict.TargetID]bool
}

func newAgenda() *agenda {
	return &agenda{inputs: map[verdict.TargetID][]input{}, watchers: map[input]map[verdict.TargetID]bool{}}
}

// schedule sets the deadline of a target, unless it has an earlier one.
func (a *agenda) schedule(id verdict.TargetID, at time.Time) {
	if current := a.deadlines.Get(id); current.IsZero() || at.Before(current) {
		a.deadlines.Set(id, at)
	}
}

// watch records that the rules of a target have read an input.
func (a *agenda) watch(id verdict.TargetID, read input) {
	if a.watchers[read] == nil {
		a.watchers[read] = map[verdict.TargetID]bool{}
	}
	a.watchers[read][id] = true
	if !slices.Contains(a.inputs[id], read) {
		a.inputs[id] = append(a.inputs[id], read)
	}
}

// unwatch forgets the inputs of a target.
func (a *agenda) unwatch(id verdict.TargetID) {
	for _, read := range a.inputs[id] {
		delete(a.watchers[read], id)
		if len(a.watchers[read]) == 0 {
			delete(a.watchers, read)
		}
	}
	delete(a.inputs, id)
}

// notify makes the watchers of an input due. They stop watching it until their rules read it again.
func (a *agenda) notify(changed input, now time.Time) {
	for id := range a.watchers[changed] {
		a.schedule(id, now)
	}
	delete(a.watchers, changed)
}

// waitsUntil reports whether a time is still ahead. If so, the target's rules run again then.
func (c *Checks) waitsUntil(id verdict.TargetID, end time.Time) bool {
	isAhead := c.Now.Before(end)
	if isAhead {
		c.agenda.schedule(id, end)
	}
	return isAhead
}

// waitFor runs the target's rules again after at most the given time.
func (c *Checks) waitFor(id verdict.TargetID, wait time.Duration) {
	c.agenda.schedule(id, c.Now.Add(wait))
}

// poll runs the target's rules again in the next evaluation. It is for short waits that can end at
// any time.
func (c *Checks) poll(id verdict.TargetID) { c.waitFor(id, 0) }

// watchDependency records that the rules of a target read the check on which another one depends.
func (c *Checks) watchDependency(id verdict.TargetID, of *check.Check) {
	if of.Spec.DependsOn != "" {
		c.agenda.watch(id, input{check: spec.ObjectName{Namespace: of.Namespace, Name: of.Spec.DependsOn}})
	}
}

// basis is what the index and all deadlines rest on. It rarely changes during a term.
type basis struct {
	evaluation  *Evaluation
	table       *verdict.Table
	clockOffset time.Duration
	restored    bool
}

// work has the targets and the firing alerts that one evaluation visits.
type work struct {
	// targets has only those that may need a new alert.
	targets map[verdict.TargetID]*verdict.Facts
	alerts  map[Key]bool
}

// takeWork brings the index up to date, and returns what is due.
func (c *Checks) takeWork() work {
	w := work{targets: map[verdict.TargetID]*verdict.Facts{}, alerts: map[Key]bool{}}
	current := basis{c.Evaluation, c.table, c.ClockOffset, c.Restored}
	if c.basis != current {
		c.basis = current
		c.addEverything(w)
		return w
	}
	c.followSharedInputs()
	for id, hasChanged := range c.table.TakeTouched() {
		if hasChanged {
			c.agenda.notify(input{check: id.Check}, c.Now)
		}
		c.addTarget(w, id, hasChanged)
	}
	for _, id := range c.agenda.deadlines.TakeDue(c.Now) {
		c.addTarget(w, id, true)
	}
	return w
}

// addEverything builds the index and the agenda from scratch.
func (c *Checks) addEverything(w work) {
	c.agenda = newAgenda()
	c.index = newAlertIndex()
	c.drained = maps.Clone(c.Drained)
	for key, alert := range c.Firing {
		c.index.set(key, alert, c.Silences)
		if ruleOf(key) != nil {
			w.alerts[key] = true
		}
	}
	for _, id := range c.table.IDs(ordered.Range{}) {
		c.addTarget(w, id, true)
	}
}

// addTarget adds a target and its alerts to the work. hasChanged is false if the target has only
// got another attempt. That can't change an alert about a group, whose update reads all its
// targets.
func (c *Checks) addTarget(w work, id verdict.TargetID, hasChanged bool) {
	namings := c.index.namings[id]
	for _, n := range namings {
		if hasChanged || !n.rule.grouped {
			w.alerts[n.key] = true
		}
	}
	if w.targets[id] != nil {
		return
	}
	c.agenda.unwatch(id)
	if c.table.IsUnwell(id) || c.hasFailedRuns(id) {
		w.targets[id] = c.table.Facts(id)
	} else if len(namings) == 0 {
		c.agenda.deadlines.Set(id, time.Time{})
	}
}

// followSharedInputs applies what the rules about the cluster and the silences have changed.
func (c *Checks) followSharedInputs() {
	if !maps.Equal(c.drained, c.Drained) {
		c.drained = maps.Clone(c.Drained)
		c.agenda.notify(nodesInput, c.Now)
	}
	for key := range c.Changed {
		c.refresh(key)
	}
	if c.Silences != nil {
		for key := range c.Silences.TakeAffected() {
			c.refresh(key)
		}
	}
}

// refresh indexes the current state of an alert. It makes the targets due whose rules read it.
func (c *Checks) refresh(key Key) {
	if key.Name == NodeLost || key.Name == NodePartitioned {
		c.agenda.notify(nodesInput, c.Now)
	}
	for _, id := range c.index.set(key, c.Firing[key], c.Silences) {
		c.agenda.schedule(id, c.Now)
		c.agenda.notify(input{check: id.Check}, c.Now)
	}
}
