package verdict

import (
	"reflect"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/checks/deadline"
	"github.com/musterhq/muster/coordinator/checks/paths"
	"github.com/musterhq/muster/coordinator/checks/push"
	"github.com/musterhq/muster/coordinator/checks/series"
	"github.com/musterhq/muster/coordinator/checks/voters"
	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/coordinator/uptime/report"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/spec"
)

// Table is the state of all checks. It is not safe for concurrent use. The times that its methods
// get must never decrease, except after SetClock.
type Table struct {
	// Series records the latencies of the attempts. New sets it to a Recorder that keeps nothing.
	// To keep latencies, replace it before the first SetCheck.
	Series *series.Recorder
	// Archive gets the removed targets, and the outages that a target's past drops. The caller
	// loads, settles and stores it.
	Archive *report.Archive

	nodes    map[string]*nodeState
	checks   map[spec.ObjectName]*checkState
	handles  map[uint64]*targetState
	fleet    *voters.Fleet
	calendar uptime.Calendar
	changes  Changes
	// touched is the next result of TakeTouched.
	touched map[TargetID]bool
	// targets has all targets. order has their IDs by TargetID.SortKey.
	targets map[TargetID]*targetState
	order   ordered.Index[TargetID]

	// eachNodeChecks has the checks with from.eachNode. They get no further pairs while the Table
	// has maxTargets targets.
	eachNodeChecks map[spec.ObjectName]*checkState
	maxTargets     int
	// unfinishedPairs has those of them for which tickPairs has work.
	unfinishedPairs map[*checkState]bool
	// Groups has the sorted IDs of those checks whose latest nodes were all ephemeral. The caller
	// stores it; see UpdateGroups.
	Groups []uint64

	// tokenUsers has the targets of push checks by the hash of their token, oldest first. Only the
	// oldest gets the pings.
	tokenUsers map[string][]*targetState
	pushChecks int
	// lastPingGap is the latest argument of NotePingGap. It also applies to the checks and the
	// queued pings that arrive after that call.
	lastPingGap push.Gap

	traces        paths.Tracker
	traceRequests []TraceRequest
	// pathVotes is a buffer for updatePaths, so that an evaluation allocates nothing.
	pathVotes []paths.Vote

	// awake has the targets that the next Tick evaluates; see schedule.go.
	awake     map[*targetState]bool
	deadlines deadline.Queue[*targetState]
	// due has the targets that the current Tick has yet to evaluate.
	due []*targetState
	// verdicts counts the targets; see counts.go.
	verdicts map[check.Verdict]int
	// mixedQueries has the checks for the next dropQueryFailures.
	mixedQueries map[*checkState]bool

	scopes map[scopeID]*scope
	// changedScopes has the scopes that were added or removed since the last Tick, or have begun or
	// ceased to be down.
	changedScopes map[scopeID]bool
	// dependents has the checks by the name of their dependency, which need not exist.
	dependents map[spec.ObjectName]map[*checkState]bool

	// recentStep is from the last call of SetClock.
	recentStep push.ClockStep
	// ticked is the time of the last Tick. It has no monotonic reading, because it is compared with
	// pauses and stored times.
	ticked time.Time

	lastHandle uint64
	// unsettled and unsettledTargets have the checks and the single targets whose nodes the next
	// Reassign must choose again.
	unsettled        map[spec.ObjectName]*checkState
	unsettledTargets map[*targetState]bool
}

type nodeState struct {
	*voters.Candidate
	// targets has the targets that the node probes. tracing has those that wait for its trace.
	targets, tracing map[*targetState]bool
	suspicion
}

type checkState struct {
	*check.Check
	secrets     string
	pausedUntil time.Time
	absence     absence
	targets     []*targetState // sorted by compareTargets
	sections    []*Section
	poolKey     string
	// pool is nil for a check with eachNode.
	pool *voters.Pool
	// leftOut and sweeps are only for a check with eachNode. leftOut is the number of selected
	// nodes for whose pairs there is no room.
	leftOut int
	sweeps  map[check.Vote]*sweep
	// queryFailures and serving count the targets with share.failsQuery and share.serves.
	queryFailures, serving int
	// attempts caches scope.attempts by node. Each report and each change of a target clears it.
	attempts map[string]*scopeAttempts
	// recoveries caches Table.recoveryOf by node. Each change of a target clears it.
	recoveries map[string]time.Time
}

// New returns an empty Table.
func New() *Table {
	return &Table{
		nodes: map[string]*nodeState{}, checks: map[spec.ObjectName]*checkState{}, handles: map[uint64]*targetState{},
		targets:   map[TargetID]*targetState{},
		unsettled: map[spec.ObjectName]*checkState{}, unsettledTargets: map[*targetState]bool{}, changes: newChanges(),
		tokenUsers: map[string][]*targetState{}, eachNodeChecks: map[spec.ObjectName]*checkState{}, maxTargets: check.MaxClusterTargets,
		awake: map[*targetState]bool{}, verdicts: map[check.Verdict]int{}, touched: map[TargetID]bool{},
		unfinishedPairs: map[*checkState]bool{}, mixedQueries: map[*checkState]bool{},
		scopes: map[scopeID]*scope{}, changedScopes: map[scopeID]bool{}, dependents: map[spec.ObjectName]map[*checkState]bool{},
		Archive: report.NewArchive(), fleet: voters.NewFleet(),
		Series: series.New(series.Config{}, func(int) []byte { return nil }, nil),
	}
}

// SetGaps replaces the intervals in which no coordinator ran. They are in steady time.
func (t *Table) SetGaps(gaps []uptime.Gap) {
	t.calendar = uptime.Calendar{Gaps: gaps}.WithOffset(t.calendar.Offset)
	t.WakeAll()
}

// SetNode adds or updates a node; see voters.Fleet.Set.
func (t *Table) SetNode(update voters.Node, now time.Time) {
	node := t.nodes[update.Name]
	if node == nil {
		node = &nodeState{targets: map[*targetState]bool{}, tracing: map[*targetState]bool{}}
		node.outvotedHosts = map[string]int{}
		t.nodes[update.Name] = node
	} else if !reflect.DeepEqual(node.Node, update) {
		t.wakeTargetsOf(node)
	}
	node.Candidate = t.fleet.Set(update, now)
}

// RemoveNode forgets a deleted node. It ignores an unknown name.
func (t *Table) RemoveNode(name string) {
	if node := t.nodes[name]; node != nil {
		t.fleet.Remove(node.Candidate)
		t.wakeTargetsOf(node)
		delete(t.nodes, name)
		t.traces.RemoveNode(name)
	}
}

// SetCheck adds or updates a valid check. New targets get their nodes from the next Reassign. If
// the update replaces a URL by another, the new target keeps the history of the old one; see
// check.Successors.
//
// secrets is a text that changes whenever a Secret of the check changes. For a push check, it is
// check.HashToken of the token. The function stored returns the stored record of a target that is
// new to the Table, in steady time, or nil.
func (t *Table) SetCheck(update *check.Check, secrets string, stored func(TargetID) *check.TargetRecord, now time.Time) {
	check := t.checks[update.Key()]
	if check == nil || check.UID != update.UID {
		t.RemoveCheck(update.Key(), now)
		check = &checkState{Check: update}
		t.checks[update.Key()] = check
	}
	switched := check.Spec.From.EachNode != update.Spec.From.EachNode
	outdated := check.secrets != secrets || !reflect.DeepEqual(check.Spec.Probe, update.Spec.Probe) || switched
	nodes := t.nodesToKeep(check, update, stored)
	successors := check.successorsIn(update)
	serving := t.Serving(update.Key())
	t.removeDependent(check)
	check.Check = update
	t.addDependent(check)
	check.secrets = secrets
	check.pausedUntil = update.PausedUntil()
	check.absence = absenceOf(update)
	check.poolKey = voters.PoolKey(update)
	t.unsettled[check.Key()] = check
	t.registerEachNode(check)
	if switched {
		t.changedScopes[scopeID{check.Key(), noNode}] = true
	}

	removed := map[TargetID]*targetState{}
	var previousPush *pushTarget
	for _, target := range check.targets {
		removed[target.id()] = target
		previousPush = target.push
		t.removePush(target)
	}
	targetsBefore := len(check.targets)
	var targets []*targetState
	for _, id := range targetIDs(update, nodes) {
		target := removed[id]
		if target == nil {
			target = t.newTarget(check, id, stored(id), now)
			// A URL also has the name of a user or a database. So an address keeps its state in a
			// Service until the new URL proves another one.
			if !target.hasRecord {
				t.setReady(target, serving[target.endpoint])
			}
		}
		delete(removed, id)
		// Give the target a new handle, so that late reports for the old settings are ignored.
		if outdated || target.handle == 0 {
			t.renewHandle(target)
		}
		targets = append(targets, target)
		t.publish(target) // the check's labels may have changed
	}
	check.setTargets(targets)
	for _, target := range removed {
		if successor := t.target(TargetID{update.Key(), successors[target.url], target.node}); successor != nil {
			t.inheritHistory(successor, target, now)
		}
		t.remove(target, targetsBefore, now)
	}
	for _, target := range check.targets {
		t.Series.Claim(&target.position)
		t.addPush(target, previousPush, now)
		t.setShare(target, target.verdictShare())
	}
}

// targetIDs returns the IDs of a check's URLs on sorted nodes, in the order of compareTargets.
func targetIDs(c *check.Check, nodes []string) (ids []TargetID) {
	urls := slices.Sorted(slices.Values(c.Spec.Targets))
	for _, node := range nodes {
		for _, url := range urls {
			ids = append(ids, TargetID{c.Key(), url, node})
		}
	}
	return ids
}

// successorsIn returns check.Successors for an update of the check.
func (c *checkState) successorsIn(update *check.Check) map[string]string {
	if slices.Equal(c.Spec.Targets, update.Spec.Targets) {
		return nil
	}
	return check.Successors(c.Spec.Targets, update.Spec.Targets)
}

// RemoveCheck forgets a deleted check. It ignores an unknown name.
func (t *Table) RemoveCheck(name spec.ObjectName, now time.Time) {
	if check := t.checks[name]; check != nil {
		for _, target := range check.targets {
			t.removePush(target)
			t.remove(target, len(check.targets), now)
		}
		delete(t.checks, name)
		delete(t.unsettled, name)
		delete(t.eachNodeChecks, name)
		delete(t.unfinishedPairs, check)
		delete(t.mixedQueries, check)
		t.removeDependent(check)
	}
}

// renewHandle gives a target a new handle, and takes it away from its nodes. The first handle adds
// the target to the Table.
func (t *Table) renewHandle(target *targetState) {
	if isNew := target.handle == 0; isNew {
		t.targets[target.id()] = target
		t.order.Set(target.id().SortKey(), target.id())
	}
	t.drop(target)
	t.lastHandle++
	target.handle = t.lastHandle
	t.handles[target.handle] = target
}

// remove deletes a target with its history, except for its monthly totals. The caller takes it out
// of checkState.targets, which has had the given number of targets.
func (t *Table) remove(target *targetState, targets int, now time.Time) {
	t.drop(target)
	t.setShare(target, share{})
	delete(t.targets, target.id())
	t.order.Delete(target.id().SortKey())
	t.Series.Release(&target.position)
	t.Archive.HoldRemoved(t.snapshot(target.id(), target.past, targets, now))
	t.publishRecord(target)
}

// drop takes a target away from its nodes, and invalidates its handle.
func (t *Table) drop(target *targetState) {
	hadResult := target.has(func(vote *voteState) bool { return vote.effective != check.VoteMissing })
	t.setNodes(target, nil, time.Time{})
	delete(t.handles, target.handle)
	delete(t.awake, target)
	delete(t.unsettledTargets, target)
	t.deadlines.Set(target, time.Time{})
	// A target without enough votes keeps its old verdict for a limited time. Restart that time
	// only if the old nodes have voted. Otherwise a series of quick edits would keep the old
	// verdict forever.
	if hadResult {
		target.endWait()
	}
}
