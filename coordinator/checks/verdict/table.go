// Package verdict decides which nodes probe the targets of checks, and turns their votes into verdicts. Two rules decide every open
// question: do not blame a target for a fault of the prober, and name the evidence of every verdict. docs/checks.md has the rules for
// users.
//
// The package has no clock, I/O or goroutines. Its caller feeds a [Table] with nodes, checks and reports, and acts on [Changes].
// assign.go chooses the nodes, decide.go has the rules of the verdict, suspect.go finds broken nodes, and history.go counts uptime.
// outages.go lists the outages, idle.go finds the targets that need no evaluation, and push.go judges push checks.
// paths.go adds the results of traces to the votes.
package verdict

import (
	"maps"
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/paths"
	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Node is a node that may probe targets.
type Node struct {
	Name     string
	Labels   map[string]string
	Handlers []spec.CheckHandler
	// Version is the node's check.Version.
	Version int32
	Outpost bool
	// Trace means that the node traces paths on request.
	Trace bool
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
	// Series gets the attempts. At first it keeps nothing. Replace it before the first SetCheck.
	Series *series.Recorder

	nodes   map[string]*nodeState
	checks  map[spec.ObjectName]*checkState
	handles map[uint64]*targetState
	pools   map[string]*pool
	gaps    []Gap
	changes Changes

	// tokenUsers has the targets of push checks by the hash of their token, oldest first. Only the oldest gets the pings.
	tokenUsers map[string][]*targetState
	pushChecks int
	// lastPingGap is the latest argument of NotePingGap. It also applies to the checks and the queued pings that arrive after that call.
	lastPingGap push.Gap

	traces        paths.Tracker
	traceRequests []TraceRequest
	// pathVotes is a buffer for updatePaths, so that an evaluation allocates nothing.
	pathVotes []paths.Vote

	// active has the targets that are not idle; see updateActive.
	active map[*targetState]bool
	// ticked is the time of the last Tick on the wall clock, which pauses and stored records use.
	ticked time.Time

	lastHandle uint64
	// moved and unsettled are the work for Reassign: whether a node has moved, and the checks with an unsettled target.
	moved     bool
	unsettled map[spec.ObjectName]*checkState
}

type nodeState struct {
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
	checks map[*checkState]int
	suspicion
}

type checkState struct {
	*check.Check
	secrets     string
	pausedUntil time.Time
	targets     []*targetState // sorted by URL
	poolKey     string
	pool        *pool
	// triggered is when all targets were last triggered for a check that depends on this one.
	triggered time.Time
	// idleUntil is a time up to which the votes of all idle targets count.
	idleUntil time.Time
}

type targetState struct {
	check     *checkState
	url, host string
	hash      uint64
	handle    uint64
	votes     []*voteState
	// push is nil unless the check is a push check.
	push *pushTarget
	// unsettled means that the target's nodes must be chosen again.
	unsettled bool

	record  check.TargetRecord
	reason  check.Reason
	message string
	// decided is when the last transition was made. The transition's own time may be earlier.
	decided time.Time
	// rewound is when times in the future were last removed from the record, or zero.
	rewound time.Time
	// waiting is when the verdict began to be held for lack of evidence, or zero.
	waiting time.Time
	// dependencyPassed is when the dependency was seen to work during this wait, or zero.
	dependencyPassed time.Time
	// undecided runs while a vote fails, until the votes give a verdict. outvoted runs while a vote fails and another passes.
	undecided, outvoted stopwatch
}

type voteState struct {
	node     *nodeState
	assigned time.Time
	// reported and since are from the node. effective is what the last evaluation used: VoteMissing if the reported vote does not count.
	reported, effective check.Vote
	since               time.Time
	// changed is when effective last changed.
	changed time.Time
	// triggersPaid is when an outpost has all its triggers again; see spendTrigger.
	triggersPaid time.Time
	// last is the latest attempt, counted is the latest that passed or failed, and cause is the latest that agrees with the vote.
	last, counted, cause *check.Attempt
	recent               recentAttempts
	// evidence has the path that the vote shows.
	evidence paths.Evidence
}

// New returns an empty Table. gaps are the intervals in which no coordinator ran, oldest first.
func New(gaps []Gap) *Table {
	return &Table{
		nodes: map[string]*nodeState{}, checks: map[spec.ObjectName]*checkState{}, handles: map[uint64]*targetState{}, pools: map[string]*pool{},
		unsettled: map[spec.ObjectName]*checkState{}, active: map[*targetState]bool{}, gaps: gaps, changes: newChanges(),
		tokenUsers: map[string][]*targetState{},
		Series:     series.New(series.Config{}, func(int) []byte { return nil }, nil),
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
	node := t.nodes[update.Name]
	if node == nil {
		node = &nodeState{hash: hash(update.Name), unready: now, checks: map[*checkState]int{}}
		t.nodes[update.Name] = node
		t.move(node)
	}
	sameAbilities := node.Version == update.Version && slices.Equal(node.Handlers, update.Handlers)
	if node.Outpost != update.Outpost || !maps.Equal(node.Labels, update.Labels) || !sameAbilities {
		t.move(node)
	}
	if node.Ready && !update.Ready {
		node.unready = now
		node.expireChecks()
	}
	node.Node = update
	node.zone = update.Labels[zoneLabel]
}

// RemoveNode forgets a deleted node. It ignores an unknown name.
func (t *Table) RemoveNode(name string) {
	if node := t.nodes[name]; node != nil {
		node.Ready = false
		t.move(node)
		delete(t.nodes, name)
		t.traces.RemoveNode(name)
	}
}

// SetCheck adds or updates a valid check. secrets must change whenever a Secret of the check does. For a push check, it is
// check.HashToken of the token. stored returns the stored record of a target that is new to the Table, or nil. New targets get their nodes
// from Reassign. If the update replaces exactly one URL by another, the new target keeps the history of the old one.
func (t *Table) SetCheck(update *check.Check, secrets string, stored func(url string) *check.TargetRecord, now time.Time) {
	check := t.checks[update.Key()]
	if check == nil || check.UID != update.UID {
		t.RemoveCheck(update.Key())
		check = &checkState{Check: update}
		t.checks[update.Key()] = check
	}
	outdated := check.secrets != secrets || !reflect.DeepEqual(check.Spec.Probe, update.Spec.Probe)
	check.Check = update
	check.secrets = secrets
	check.pausedUntil = update.PausedUntil()
	check.poolKey = poolKey(update)
	t.unsettled[check.Key()] = check

	removed := map[string]*targetState{}
	var previousPush *pushTarget
	for _, target := range check.targets {
		removed[target.url] = target
		previousPush = target.push
		t.removePush(target)
	}
	check.targets = nil
	var added []*targetState
	for _, url := range slices.Sorted(slices.Values(update.Spec.Targets)) {
		target := removed[url]
		if target == nil {
			target = newTarget(check, url, stored(url), now)
			upgrade(&target.record, t.gaps)
			added = append(added, target)
		}
		delete(removed, url)
		if outdated || target.handle == 0 { // reports with the old handle are for the old spec
			t.drop(target)
			t.lastHandle++
			target.handle = t.lastHandle
			t.handles[target.handle] = target
		}
		target.unsettled = true
		check.targets = append(check.targets, target)
		t.publish(target) // the check's labels may have changed
	}
	for _, target := range removed {
		if len(removed) == 1 && len(added) == 1 {
			t.inheritHistory(added[0], target, now)
		}
		t.drop(target)
		t.Series.Release(&target.record)
		t.publishRecord(target)
	}
	for _, target := range check.targets {
		t.Series.Claim(&target.record)
		t.addPush(target, previousPush, now)
	}
}

func newTarget(c *checkState, url string, stored *check.TargetRecord, now time.Time) *targetState {
	parsed, _ := check.ParseTarget(url) // the check is valid
	target := &targetState{check: c, url: url, host: parsed.Host, hash: hash(c.Key().String() + " " + url)}
	target.record = check.TargetRecord{CheckUID: c.UID, Target: url, CreateTime: now}
	if stored != nil && stored.CheckUID == c.UID {
		target.record = *stored
	}
	target.reason, target.message = target.current().Reason, target.current().Message
	return target
}

// RemoveCheck forgets a deleted check. It ignores an unknown name.
func (t *Table) RemoveCheck(name spec.ObjectName) {
	if check := t.checks[name]; check != nil {
		for _, target := range check.targets {
			t.removePush(target)
			t.drop(target)
			t.Series.Release(&target.record)
			t.publishRecord(target)
		}
		delete(t.checks, name)
		delete(t.unsettled, name)
	}
}

// drop takes a target away from its nodes, and invalidates its handle.
func (t *Table) drop(target *targetState) {
	hadResult := target.has(func(vote *voteState) bool { return vote.effective != check.VoteMissing })
	t.setNodes(target, nil, time.Time{})
	delete(t.handles, target.handle)
	delete(t.active, target)
	if hadResult { // otherwise a series of edits would hold the verdict without end
		target.endWait()
	}
}

func (t *targetState) id() TargetID { return TargetID{t.check.Key(), t.url} }

// publish adds a target to the Changes.
func (t *Table) publish(target *targetState) {
	if !t.changes.Targets[target.id()] {
		t.changes.Targets[target.id()] = false
	}
}

// publishRecord is like publish, for a target whose record has changed too.
func (t *Table) publishRecord(target *targetState) { t.changes.Targets[target.id()] = true }

// Observe applies a node's report and returns its target. It reports false and does nothing if the node does not probe that target.
func (t *Table) Observe(node string, report check.VoteReport, now time.Time) (TargetID, bool) {
	target := t.handles[report.Handle]
	if target == nil || target.voteOf(node) == nil {
		return TargetID{}, false
	}
	vote := target.voteOf(node)
	wasErrored, wasFailing := vote.errored(), vote.reportsFailure()
	probe := &target.check.Spec.Probe
	if vote.node.Outpost {
		report.Since = spec.Later(report.Since, vote.earliestSince(report.Vote, probe, now))
	}
	vote.apply(report, len(target.votes))
	if vote.measures(report) && t.Series.Add(&target.record, report.Attempt, now) && len(target.record.Transitions) > 0 {
		t.publishRecord(target) // otherwise the first transition stores the slot
	}
	if vote.errored() != wasErrored {
		target.unsettled = true
		t.unsettled[target.check.Key()] = target.check
	}
	if vote.reportsFailure() != wasFailing && vote.spendTrigger(probe.Period, now) {
		t.trigger(target, func(other *voteState) bool { return other.reportsFailure() != vote.reportsFailure() })
	}
	onlyRenewed := vote.reported == vote.effective && vote.missing(target.check, target.check.idleUntil) == ""
	if !onlyRenewed || t.active[target] || target.check.due(t.ticked, now) {
		t.evaluate(target, now)
	}
	return target.id(), true
}

// earliestSince returns the earliest start that an outpost may claim for a vote, so that it can't backdate an outage. A new vote
// is at most as old as the attempts for the threshold, which follow each other within a timeout or two seconds, plus Grace.
func (v *voteState) earliestSince(vote check.Vote, probe *check.Probe, now time.Time) time.Time {
	if vote == v.effective {
		return v.since
	}
	return now.Add(-Grace - time.Duration(probe.FailureThreshold)*max(probe.Timeout, 2*time.Second))
}

// spendTrigger reports whether a change of the vote may trigger the other nodes. An outpost gets two triggers in each period, for the
// start and the end of an outage. Otherwise it could make the other nodes flood a target.
func (v *voteState) spendTrigger(period time.Duration, now time.Time) bool {
	if v.node.Outpost && v.triggersPaid.Sub(now) > period {
		return false
	}
	v.triggersPaid = spec.Later(v.triggersPaid, now).Add(period / 2)
	return true
}

// apply takes over the reported vote, and keeps the attempt as evidence.
func (v *voteState) apply(report check.VoteReport, nodes int) {
	expired := v.errored() && v.effective == check.VoteMissing // only an attempt that agrees may revive the vote
	if v.reported != report.Vote || expired {
		v.cause = nil
	}
	v.reported, v.since = report.Vote, report.Since
	v.last = report.Attempt
	if !report.Resent || len(v.recent) == 0 {
		v.recent.add(report.Attempt, nodes)
	}
	implied := check.VoteOf(report.Attempt.Outcome)
	if implied == check.VoteMissing {
		return
	}
	v.counted = report.Attempt
	passesWithWarning := implied == check.VoteWarn && report.Vote == check.VotePass
	if implied == report.Vote || passesWithWarning {
		v.cause = report.Attempt
	}
}

// measures reports whether a report has a new attempt that says something about the target, and not about the node.
func (v *voteState) measures(report check.VoteReport) bool {
	attempt := report.Attempt
	offline := attempt.Outcome == spec.OutcomeFailure && attempt.Time.Before(v.node.Connected)
	return check.VoteOf(attempt.Outcome) != check.VoteMissing && !report.Resent && !offline && !v.node.suspect()
}

// reportsFailure is like fails, but also true for a vote that does not count.
func (v *voteState) reportsFailure() bool { return v.reported == check.VoteFail }

func (t *targetState) voteOf(node string) *voteState {
	return t.find(func(vote *voteState) bool { return vote.node.Name == node })
}

// trigger asks the selected nodes of a target to probe it now.
func (t *Table) trigger(target *targetState, selected func(*voteState) bool) {
	for _, vote := range target.votes {
		if vote.node.Ready && selected(vote) {
			t.changes.Triggers[vote.node.Name] = append(t.changes.Triggers[vote.node.Name], target.handle)
		}
	}
}

// Tick applies the passage of time: it replaces nodes, ends waits and updates the suspects. Call it about once per second.
func (t *Table) Tick(now time.Time) {
	t.Reassign(now)
	t.Series.Tick(now)
	t.activateDue(now)
	for target := range t.active {
		t.evaluate(target, now)
		if t.active[target] {
			target.tally()
		}
	}
	t.judgeNodes(now)
	t.Reassign(now)
}
