// Package verdict decides which nodes probe the targets of checks, and turns their votes into verdicts. Two rules decide every open
// question: do not blame a target for a fault of the prober, and name the evidence of every verdict. docs/checks.md has the rules for
// users.
//
// The package has no clock, I/O or goroutines. Its caller feeds a [Table] with nodes, checks and reports, and acts on [Changes].
// assign.go chooses the nodes, decide.go has the rules of the verdict, suspect.go finds broken nodes, and history.go counts uptime.
package verdict

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// Node is a node that may probe targets.
type Node struct {
	Name     string
	Labels   map[string]string
	Handlers []spec.CheckHandler
	Outpost  bool
	// Ready means that the node is connected and healthy. The votes of other nodes are missing.
	Ready bool
	// Lost means that the node is known to be dead, so it is replaced without a wait.
	Lost bool
	// Connected is when the node's stream opened. An earlier failure proves nothing, because the node's own link may have been down.
	Connected time.Time
	// UnreadySince is when the node stopped being Ready, if an earlier coordinator may have seen that. It may be zero.
	UnreadySince time.Time
}

// TargetID identifies a target.
type TargetID struct {
	Check spec.ObjectName
	URL   string
}

// Changes is the work that a Table has for its caller.
type Changes struct {
	// Assignments has, for each node, the checks whose Table.Assignment has changed. The inner map goes from the UID to the name.
	Assignments map[string]map[string]spec.ObjectName
	// Triggers has, for each node, the handles of the targets that it should probe now.
	Triggers map[string][]uint64
	// Targets has the targets that were added or removed, or whose verdict, reason or votes changed. The value is true if the
	// result of Table.Record has changed too.
	Targets map[TargetID]bool
}

// Table is the state of all checks. It is not safe for concurrent use. The times that its methods get must never decrease.
type Table struct {
	nodes   map[string]*node
	checks  map[spec.ObjectName]*check
	handles map[uint64]*target
	pools   map[string]*pool
	gaps    []Gap
	changes Changes

	lastHandle uint64
	// moved and unsettled are the work for Reassign: whether a node has moved, and the checks with an unsettled target.
	moved     bool
	unsettled map[spec.ObjectName]*check
}

type node struct {
	Node
	zone string
	hash uint64
	// unready is when the node stopped being Ready.
	unready time.Time
	// available is true until the node has been unready for replaceAfter.
	available bool
	// moved means that the node's rank or eligibility has changed since the last Reassign.
	moved bool
	// checks counts the node's targets per check.
	checks map[*check]int
	suspicion
}

type check struct {
	*spec.Check
	secrets     string
	pausedUntil time.Time
	targets     []*target // sorted by URL
	poolKey     string
	pool        *pool
	// triggered is when all targets were last triggered for a check that depends on this one.
	triggered time.Time
}

type target struct {
	check     *check
	url, host string
	hash      uint64
	handle    uint64
	votes     []*vote
	// unsettled means that the target's nodes must be chosen again.
	unsettled bool

	record  spec.TargetRecord
	reason  spec.CheckReason
	message string
	// decided is when the last transition was made. The transition's own time may be earlier.
	decided time.Time
	// waiting is when the verdict began to be held for lack of evidence, or zero.
	waiting time.Time
	// dependencyPassed is when the dependency was seen to work during this wait, or zero.
	dependencyPassed time.Time
}

type vote struct {
	node     *node
	assigned time.Time
	// vote and since are as the node reported them. counts is the vote that the last evaluation used.
	vote, counts spec.Vote
	since        time.Time
	// changed is when counts last changed.
	changed time.Time
	// last is the latest attempt, counted is the latest that passed or failed, and cause is the latest that agrees with the vote.
	last, counted, cause *spec.CheckAttempt
	// outvoted is when the failing vote began to disagree with a verdict of Up or Warning, or zero.
	outvoted time.Time
	recent   []recentAttempt
}

// New returns an empty Table. gaps are the intervals in which no coordinator ran, oldest first.
func New(gaps []Gap) *Table {
	return &Table{
		nodes: map[string]*node{}, checks: map[spec.ObjectName]*check{}, handles: map[uint64]*target{}, pools: map[string]*pool{},
		unsettled: map[spec.ObjectName]*check{}, gaps: gaps, changes: newChanges(),
	}
}

func newChanges() Changes {
	return Changes{map[string]map[string]spec.ObjectName{}, map[string][]uint64{}, map[TargetID]bool{}}
}

// SetGaps replaces the intervals in which no coordinator ran.
func (t *Table) SetGaps(gaps []Gap) { t.gaps = gaps }

// Take returns the changes since its last call.
func (t *Table) Take() Changes {
	taken := t.changes
	if len(taken.Assignments)+len(taken.Triggers)+len(taken.Targets) == 0 {
		return Changes{}
	}
	t.changes = newChanges()
	return taken
}

// SetNode adds or updates a node. A new node that is not Ready gets the usual time to connect.
func (t *Table) SetNode(update Node, now time.Time) {
	n := t.nodes[update.Name]
	if n == nil {
		n = &node{hash: hash(update.Name), unready: now, checks: map[*check]int{}}
		t.nodes[update.Name] = n
		t.move(n)
	}
	if n.Outpost != update.Outpost || !maps.Equal(n.Labels, update.Labels) || !slices.Equal(n.Handlers, update.Handlers) {
		t.move(n)
	}
	if n.Ready && !update.Ready {
		n.unready = now
	}
	n.Node = update
	n.zone = update.Labels[zoneLabel]
}

// RemoveNode forgets a deleted node. It ignores an unknown name.
func (t *Table) RemoveNode(name string) {
	if n := t.nodes[name]; n != nil {
		n.Ready = false
		t.move(n)
		delete(t.nodes, name)
	}
}

// SetCheck adds or updates a valid check. secrets must change whenever a Secret of the check does. stored returns the stored record
// of a target that is new to the Table, or nil. New targets get their nodes from Reassign.
func (t *Table) SetCheck(update *spec.Check, secrets string, stored func(url string) *spec.TargetRecord, now time.Time) {
	c := t.checks[update.Key()]
	if c == nil || c.UID != update.UID {
		t.RemoveCheck(update.Key())
		c = &check{Check: update}
		t.checks[update.Key()] = c
	}
	outdated := c.secrets != secrets || !reflect.DeepEqual(c.Spec.Probe, update.Spec.Probe)
	c.Check = update
	c.secrets = secrets
	c.pausedUntil = update.PausedUntil()
	c.poolKey = poolKey(update)
	t.unsettled[c.Key()] = c

	removed := map[string]*target{}
	for _, g := range c.targets {
		removed[g.url] = g
	}
	c.targets = nil
	for _, url := range slices.Sorted(slices.Values(update.Spec.Targets)) {
		g := removed[url]
		if g == nil {
			g = newTarget(c, url, stored(url), now)
		}
		delete(removed, url)
		if outdated || g.handle == 0 { // reports with the old handle are for the old spec
			t.drop(g)
			t.lastHandle++
			g.handle = t.lastHandle
			t.handles[g.handle] = g
		}
		g.unsettled = true
		c.targets = append(c.targets, g)
		t.publish(g) // the check's labels may have changed
	}
	for _, g := range removed {
		t.drop(g)
		t.publishRecord(g)
	}
}

func newTarget(c *check, url string, stored *spec.TargetRecord, now time.Time) *target {
	parsed, _ := spec.ParseTarget(url) // the check is valid
	g := &target{check: c, url: url, host: parsed.Host, hash: hash(c.Key().String() + " " + url)}
	g.record = spec.TargetRecord{CheckUID: c.UID, Target: url, CreateTime: now}
	if stored != nil && stored.CheckUID == c.UID {
		g.record = *stored
	}
	g.reason, g.message = g.current().Reason, g.current().Message
	return g
}

// RemoveCheck forgets a deleted check. It ignores an unknown name.
func (t *Table) RemoveCheck(name spec.ObjectName) {
	if c := t.checks[name]; c != nil {
		for _, g := range c.targets {
			t.drop(g)
			t.publishRecord(g)
		}
		delete(t.checks, name)
		delete(t.unsettled, name)
	}
}

// drop takes a target away from its nodes, and invalidates its handle.
func (t *Table) drop(g *target) {
	t.setNodes(g, nil, time.Time{})
	delete(t.handles, g.handle)
	g.waiting = time.Time{}
}

func (g *target) id() TargetID { return TargetID{g.check.Key(), g.url} }

// publish adds a target to the Changes.
func (t *Table) publish(g *target) {
	if !t.changes.Targets[g.id()] {
		t.changes.Targets[g.id()] = false
	}
}

// publishRecord is like publish, for a target whose record has changed too.
func (t *Table) publishRecord(g *target) { t.changes.Targets[g.id()] = true }

// Observe applies a node's report and returns its target. It reports false and does nothing if the node does not probe that target.
func (t *Table) Observe(node string, report spec.VoteReport, now time.Time) (TargetID, bool) {
	g := t.handles[report.Handle]
	if g == nil || g.voteOf(node) == nil {
		return TargetID{}, false
	}
	v := g.voteOf(node)
	wasErrored, wasFailing := v.errored(), v.reportsFailure()
	v.apply(report)
	if v.errored() != wasErrored {
		g.unsettled = true
		t.unsettled[g.check.Key()] = g.check
	}
	if v.reportsFailure() != wasFailing {
		t.trigger(g, func(other *vote) bool { return other.reportsFailure() != v.reportsFailure() })
	}
	t.evaluate(g, now)
	return g.id(), true
}

// apply takes over the reported vote, and keeps the attempt as evidence.
func (v *vote) apply(report spec.VoteReport) {
	if v.vote != report.Vote {
		v.cause = nil
		v.outvoted = time.Time{}
	}
	v.vote, v.since = report.Vote, report.Since
	v.last = report.Attempt
	if !report.Resent || len(v.recent) == 0 {
		v.remember(report.Attempt)
	}
	implied := report.Attempt.Outcome.Vote()
	if implied == spec.VoteMissing {
		return
	}
	v.counted = report.Attempt
	passesWithWarning := implied == spec.VoteWarn && report.Vote == spec.VotePass
	if implied == report.Vote || passesWithWarning {
		v.cause = report.Attempt
	}
}

// reportsFailure is like fails, but also true for a vote that does not count.
func (v *vote) reportsFailure() bool { return v.vote == spec.VoteFail }

func (g *target) voteOf(node string) *vote {
	return g.find(func(v *vote) bool { return v.node.Name == node })
}

// trigger asks the selected nodes of a target to probe it now.
func (t *Table) trigger(g *target, selected func(*vote) bool) {
	for _, v := range g.votes {
		if v.node.Ready && selected(v) {
			t.changes.Triggers[v.node.Name] = append(t.changes.Triggers[v.node.Name], g.handle)
		}
	}
}

// Tick applies the passage of time: it replaces nodes, ends waits and updates the suspects. Call it about once per second.
func (t *Table) Tick(now time.Time) {
	t.Reassign(now)
	for _, c := range t.checks {
		for _, g := range c.targets {
			t.evaluate(g, now)
			g.tally()
		}
	}
	for _, n := range t.nodes {
		t.judge(n, now)
	}
	t.Reassign(now)
}
