package partition

import (
	"cmp"
	"slices"
	"time"

	"github.com/musterhq/muster/coordinator/ordered"
	"github.com/musterhq/muster/coordinator/store"
	"github.com/musterhq/muster/coordinator/store/fleet"
	"github.com/musterhq/muster/coordinator/store/fleet/fleettest"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// step is the time between two inspections.
	step = 500 * time.Millisecond
	// reactionTime is how long a verdict may outlast its cause. A survey may have begun before the
	// change, and the next one must end.
	reactionTime = 12 * time.Second
	// verdictTime is the time from a cut to its verdict, without packet loss.
	verdictTime = 25 * time.Second
	// quietVerdictTime replaces verdictTime if only the regular tests of paths can find the cut.
	quietVerdictTime = 60 * time.Second
	// goodTime is how long a node must be reached before its verdict ends.
	goodTime = 15 * time.Second
	// roundTime is the time in which the leader tests all paths of a small cluster.
	roundTime = 35 * time.Second
	// recoveryTime is the time from a repair to the end of the verdict.
	recoveryTime = reactionTime + goodTime
	// steadyTime is the time after the last change from which the leader must write nothing about
	// nodes.
	steadyTime = 90 * time.Second
)

// history is what the judge remembers about a node.
type history struct {
	status spec.NodeStatus
	// cutFor is how long two connected witnesses or its own test have missed the node's pods, since
	// it last had time to recover.
	// cutEnd is when they last did.
	cutFor, cutEnd time.Duration
	// aloneFor is how long the node has run without any witness that could reach it.
	aloneFor time.Duration
	// partitionedAt is when the node got the verdict, or 0. A restart of its agent does not end
	// that.
	partitionedAt time.Duration
	// previousPartitionedAt is partitionedAt of the previous inspection.
	previousPartitionedAt time.Duration
	// isolatedAt is when the node was last out of reach of all other nodes, including one on the
	// leader's machine.
	isolatedAt time.Duration
	// offAt is when the machine was last seen off.
	offAt time.Duration
}

// judge compares what users see with the true state of the cluster.
type judge struct {
	*cluster
	histories []history
	pods      map[string]fleet.Pod
	// changed is the time of the last fault, repair or takeover.
	changed time.Duration
	// refusalsKnown is when the leader must have tested all paths since a firewall began to refuse
	// connections.
	refusalsKnown time.Duration
	// meshed is true if all nodes have reached each other for some time.
	meshed bool
	// seen counts the situations that the history has reached.
	seen map[string]int
	// flapping is the node whose link comes and goes in an otherwise healthy cluster, or nil.
	flapping *node

	// The fields below describe the current moment.
	// links says whose pods a node reaches, and smallLinks whose it reaches at least with small
	// packets.
	// hostLinks says whom it reaches on any path.
	links, smallLinks, hostLinks [][]bool
	// ownTestFails is true for a node that reports failed forwarding.
	ownTestFails []bool
	// dropsPackets is true for a node that does not forward, even if its own test has not found
	// that yet.
	dropsPackets []bool
	states       []machineState
	// remote is false for a node that is no witness, because it is on the leader's machine in a
	// cluster of more than three.
	remote          []bool
	lossy, filtered bool
}

func newJudge(c *cluster) *judge {
	return &judge{cluster: c, histories: make([]history, len(c.nodes)), pods: map[string]fleet.Pod{}, seen: map[string]int{}}
}

// change applies a change to the cluster, under its lock.
func (j *judge) change(what string, apply func()) {
	j.logf("%s", what)
	j.changed = j.now()
	j.mu.Lock()
	defer j.mu.Unlock()
	apply()
}

// run lets time pass, and inspects the cluster after each step.
func (j *judge) run(d time.Duration) {
	for range d / step {
		j.readTruth()
		time.Sleep(step)
		view := j.cache.View()
		for i, n := range j.nodes {
			stored, _ := fleet.LookupNode(view, n.name)
			j.inspectNode(i, stored.Status)
		}
		j.inspectGroups()
		j.inspectPods(view)
		j.inspectServices(view)
	}
}

func (j *judge) stableFor() time.Duration { return j.now() - j.changed }

func (j *judge) readTruth() {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.lossy = j.loss > 0
	j.filtered = len(j.rules) > 0
	j.ownTestFails = nil
	j.dropsPackets = nil
	live := 0
	for _, n := range j.nodes {
		j.filtered = j.filtered || n.fault == noForwarding
		j.ownTestFails = append(j.ownTestFails, n.reported == noForwarding)
		j.dropsPackets = append(j.dropsPackets, n.fault == noForwarding)
		if n.reported == noForwarding && n.fault == noDNS {
			j.changed = j.now() // the agent needs longer to notice this repair
		}
		if n.state != off {
			live++
		}
	}
	if j.links != nil && j.stableFor() > 2*time.Second {
		return
	}
	j.links, j.smallLinks, j.hostLinks, j.states, j.remote = nil, nil, nil, nil, nil
	for _, from := range j.nodes {
		var row, smallRow, hostRow []bool
		for _, to := range j.nodes {
			bothRun := from != to && to.state != off && from.state != off
			outcome := j.filterLocked(from.machine, to.machine, spec.PathPodNetwork)
			row = append(row, bothRun && outcome == spec.PathAnswered)
			smallRow = append(smallRow, bothRun && outcome.Reached())
			hostRow = append(hostRow, bothRun && j.connectedLocked(from.machine, to.machine))
		}
		j.links = append(j.links, row)
		j.smallLinks = append(j.smallLinks, smallRow)
		j.hostLinks = append(j.hostLinks, hostRow)
		j.states = append(j.states, from.state)
		j.remote = append(j.remote, from.machine != j.leaderMachine || live <= 3)
	}
}

// hasWitnessesAgainst reports whether two remote nodes that reach each other both fail to reach
// node i.
func (j *judge) hasWitnessesAgainst(i int) bool {
	fails := func(w int) bool { return w != i && j.remote[w] && !j.links[w][i] }
	for a := range j.nodes {
		for b := range a {
			if fails(a) && fails(b) && j.smallLinks[a][b] && j.smallLinks[b][a] {
				return true
			}
		}
	}
	return false
}

func (j *judge) inspectNode(i int, status *spec.NodeStatus) {
	h := &j.histories[i]
	name := j.nodes[i].name
	now := j.now()
	j.updateTruth(i)
	if status == nil {
		return
	}
	before := h.status
	h.status = *status
	h.previousPartitionedAt = h.partitionedAt
	if j.flapping == j.nodes[i] && h.partitionedAt != 0 {
		j.seen["flap"]++
		if status.Verdict != spec.VerdictPartitioned {
			j.failf("%s is %s, although its link was open for less than 15s", name, status.Verdict)
		}
	}
	switch {
	case status.Verdict == spec.VerdictReady:
		h.partitionedAt = 0
	case status.Verdict == spec.VerdictPartitioned && h.partitionedAt == 0:
		h.partitionedAt = now
		j.seen["Partitioned"]++
		if h.cutFor < 10*time.Second-step || now-h.cutEnd > reactionTime {
			j.failf("%s is Partitioned after a cut of %v that ended %v ago", name, h.cutFor, now-h.cutEnd)
		}
		if len(j.nodes) == 3 && j.leaderMachine < 3 {
			j.seen["three machines"]++
		}
		if status.ServesHostNetwork() {
			j.seen["pod network"]++
		}
	}
	blocked := status.Paths.Cause() != ""
	if blocked && before.Paths.Cause() == "" {
		j.seen["NetworkBlocked"]++
	}
	if h.aloneFor > time.Minute && status.Verdict == spec.VerdictReady && !blocked && !j.ownTestFails[i] {
		j.failf("no peer has reached %s for a minute, and it has neither a verdict nor a condition", name)
	}
	calm := !j.filtered && !j.lossy && j.states[i] == running
	if calm && j.stableFor() > recoveryTime && status.Verdict != spec.VerdictReady {
		j.failf("%s is %s in a healthy network", name, status.Verdict)
	}
	if calm && j.stableFor() > 45*time.Second && blocked {
		j.failf("%s is blocked in a healthy network: %s", name, status.Paths.Message)
	}
	written := status.Verdict != before.Verdict || !status.Paths.Equal(before.Paths)
	isSmall := len(j.nodes) <= 5 // in a larger cluster, a round may take long to draw the one witness that fails
	if written && isSmall && !j.lossy && j.stableFor() > steadyTime {
		j.failf("the status of %s still changes: %+v %+v", name, status, status.Paths)
	}
	j.inspectLoss(i)
}

func (j *judge) updateTruth(i int) {
	h := &j.histories[i]
	now := j.now()
	if j.hasWitnessesAgainst(i) || j.ownTestFails[i] || j.dropsPackets[i] {
		if now-h.cutEnd > recoveryTime {
			h.cutFor = 0
		}
		h.cutFor += step
		h.cutEnd = now
	}
	reached, hasWitness := false, false
	for w, n := range j.nodes {
		reached = reached || j.links[w][i] && j.remote[w]
		hasWitness = hasWitness || w != i && j.remote[w] && !n.old && !j.ownTestFails[w] && j.states[w] == running
	}
	h.aloneFor += step
	if reached || !hasWitness || j.states[i] != running {
		h.aloneFor = 0
	}
	if !slices.ContainsFunc(j.hostLinks, func(reaches []bool) bool { return reaches[i] }) {
		h.isolatedAt = now
	}
	if j.states[i] == off {
		h.offAt = now
	}
}

func (j *judge) machinesOff() int {
	return len(slices.DeleteFunc(slices.Clone(j.states), func(s machineState) bool { return s != off }))
}

// inspectLoss checks that a single dead machine is Lost, and that failover does not freeze.
func (j *judge) inspectLoss(i int) {
	if j.states[i] != off || len(j.nodes) < 4 || j.lossy || j.machinesOff() > 1 {
		return
	}
	limit := 25 * time.Second
	if !j.filtered && j.histories[i].status.Paths.Cause() == "" {
		limit = 5 * time.Second
	}
	if j.stableFor() <= limit {
		return
	}
	j.seen["Lost"]++
	if verdict := j.histories[i].status.Verdict; verdict != spec.VerdictLost {
		j.failf("%s is %s, %v after it lost power", j.nodes[i].name, verdict, j.stableFor())
	}
	if why := j.currentTerm().leader.Frozen(); why != "" {
		j.failf("failover is frozen: %s", why)
	}
}

// closure returns the nodes that the seed reaches, directly or through other remote nodes.
func (j *judge) closure(seed int) []int {
	group := []int{seed}
	for next := 0; next < len(group); next++ {
		for to := range j.nodes {
			if from := group[next]; j.remote[from] && j.links[from][to] && !slices.Contains(group, to) {
				group = append(group, to)
			}
		}
	}
	return group
}

// largestGroup returns the largest set of remote nodes that all reach each other, directly or not.
// tie is true if there are several.
func (j *judge) largestGroup() (largest []int, tie bool) {
	closures := make([][]int, len(j.nodes))
	for i := range j.nodes {
		closures[i] = j.closure(i)
	}
	for i := range j.nodes {
		group := slices.DeleteFunc(slices.Clone(closures[i]), func(k int) bool { return !j.remote[k] || !slices.Contains(closures[k], i) })
		switch {
		case j.states[i] == off, slices.Contains(largest, i):
		case len(group) > len(largest):
			largest, tie = group, false
		case len(group) == len(largest):
			tie = true
		}
	}
	return largest, tie
}

func (j *judge) hasSmallMTU() bool { return !slices.EqualFunc(j.links, j.smallLinks, slices.Equal) }

// timeToFindGroups returns how long the leader may need after a change until it knows all groups.
func (j *judge) timeToFindGroups() time.Duration {
	if j.hasSmallMTU() {
		return quietVerdictTime // only the regular tests of paths find a small MTU
	}
	limit := reactionTime
	if len(j.nodes) > 32 { // a survey of a sample comes before that of all nodes
		limit += reactionTime / 2
	}
	if j.delays != nil { // each question without an answer takes longer
		limit += reactionTime / 2
	}
	return limit
}

// inspectGroups checks the rules about groups, once the leader has had time to see the last change.
func (j *judge) inspectGroups() {
	var partitioned []int
	for i := range j.nodes {
		if j.histories[i].status.Verdict == spec.VerdictPartitioned {
			partitioned = append(partitioned, i)
		}
	}
	if 3*len(partitioned) > len(j.nodes) {
		j.failf("%d of %d nodes are Partitioned", len(partitioned), len(j.nodes))
	}
	allRun := !slices.ContainsFunc(j.states, func(s machineState) bool { return s != running })
	remoteNodes := len(slices.DeleteFunc(slices.Clone(j.remote), func(remote bool) bool { return !remote }))
	neverFiltered := j.changed == 0 && j.now() > 10*time.Second
	wasTested := neverFiltered || j.stableFor() > 45*time.Second
	if allRun && !j.filtered && remoteNodes >= 2 && wasTested {
		j.meshed = true
	}
	// With packet loss, a survey can miss the only witness that reaches a node. An agent of 0.1.0
	// proves no broken pod network.
	onlyEveryFewSeconds := j.now()%(4*time.Second) < step
	if !onlyEveryFewSeconds || j.stableFor() < j.timeToFindGroups() || j.lossy || !allRun || j.old > 0 || !j.meshed || remoteNodes < 2 {
		return
	}
	largest, tie := j.largestGroup()
	isOneWay := false
	for a := range j.nodes {
		for b := range a {
			isOneWay = isOneWay || j.links[a][b] != j.links[b][a]
		}
	}
	reached := j.closure(largest[0])
	var outsiders []int
	for i := range j.nodes {
		if !slices.Contains(reached, i) {
			outsiders = append(outsiders, i)
		}
	}
	remoteOutsiders := len(slices.DeleteFunc(slices.Clone(outsiders), func(i int) bool { return !j.remote[i] }))
	hasMajority := !tie && len(largest) >= 2 && len(largest) > remoteOutsiders && 3*len(outsiders) <= len(j.nodes)
	// A group that reaches the others, although they can't reach it, is not clearly apart from
	// them.
	if isOneWay && !hasMajority {
		return
	}
	for _, i := range partitioned {
		isOutsider := slices.Contains(outsiders, i)
		mayRecover := !isOutsider && j.stableFor() <= j.timeToFindGroups()+goodTime
		isJustified := hasMajority && isOutsider
		if !isJustified && !mayRecover {
			j.failf("%s is Partitioned; the largest group is %v (tie: %v), and it does not reach %v", j.nodes[i].name, largest, tie, outsiders)
		}
	}
	isQuiet := func(i int) bool { return j.hostLinks[largest[0]][i] && !j.ownTestFails[i] }
	limit := verdictTime
	if slices.ContainsFunc(outsiders, isQuiet) {
		limit = quietVerdictTime
	}
	if j.stableFor() > limit && len(outsiders) > 0 {
		j.inspectProgress(outsiders, hasMajority)
	}
}

// hasCondition reports whether a node has a condition that leads to the alert NodeNetworkBlocked.
func (j *judge) hasCondition() bool {
	return len(j.blocked()) > 0 || slices.Contains(j.ownTestFails, true)
}

// inspectProgress checks that a lasting cut has had its effects.
func (j *judge) inspectProgress(outsiders []int, hasMajority bool) {
	groups, _ := j.currentTerm().leader.Split()
	if !hasMajority {
		j.seen["split"]++
		someCutsSpareHosts := !slices.EqualFunc(j.links, j.hostLinks, slices.Equal) || slices.Contains(j.ownTestFails, true)
		hasOtherAlert := someCutsSpareHosts && j.hasCondition()
		if groups == "" && !hasOtherAlert {
			j.failf("the leader names no groups, although %v are cut off", outsiders)
		}
		return
	}
	for _, i := range outsiders {
		if verdict := j.histories[i].status.Verdict; verdict != spec.VerdictPartitioned {
			j.failf("%s is %s, %v after the cut", j.nodes[i].name, verdict, j.stableFor())
		}
	}
	if groups != "" {
		j.failf("the leader reports a split, although there is a majority: %s", groups)
	}
}

func (j *judge) inspectPods(view *store.View) {
	moveTime := 40 * time.Second
	if j.hasSmallMTU() { // a survey with large packets takes longer
		moveTime += reactionTime
	}
	all := fleettest.Pods(view)
	room := 0
	for i := range j.nodes {
		if j.histories[i].status.Verdict == spec.VerdictReady {
			room += int(j.maxPods)
		}
	}
	for _, p := range all {
		if p.Binding == nil || p.Stop != nil || j.historyOf(p.Node()).status.Verdict == spec.VerdictReady {
			room--
		}
	}
	for _, p := range all {
		before, known := j.pods[p.Name]
		j.pods[p.Name] = p
		wasAtHome := known && before.Binding != nil && before.Stop == nil
		if wasAtHome && (p.Stop != nil || p.Epoch != before.Epoch) {
			j.inspectDeparture(&before, p.Stop != nil, room)
		}
		if p.Binding == nil {
			continue
		}
		h := j.historyOf(p.Node())
		partitionedFor := time.Duration(0)
		if h.status.Verdict == spec.VerdictPartitioned {
			partitionedFor = j.now() - h.partitionedAt
		}
		if known && p.Epoch != before.Epoch && partitionedFor > step {
			j.failf("pod %s was placed on the Partitioned node %s", p.Name, p.Node())
		}
		overdue := partitionedFor > moveTime && j.stableFor() > moveTime && !j.lossy && j.old == 0 && !p.Spec.HostNetwork
		witnessed := overdue && j.hasWitnessesAgainst(j.byName[p.Node()].machine)
		if witnessed && room > 0 && p.Stop == nil && p.FailoverClass() != spec.Stay && j.machinesOff() == 0 {
			j.failf("pod %s is still on %s, %v after the verdict", p.Name, p.Node(), partitionedFor)
		}
	}
}

func (j *judge) historyOf(node string) *history { return &j.histories[j.byName[node].machine] }

// hasNewFirewall reports whether the leader's polls of a node are blocked, and the leader may not
// know that yet.
func (j *judge) hasNewFirewall(node string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	isBlocked := func(path spec.NodePath) bool {
		return !j.filterLocked(j.leaderMachine, j.byName[node].machine, path).Reached()
	}
	return isBlocked(spec.PathGuard) && isBlocked(spec.PathGossipUDP) && j.stableFor() < roundTime
}

// inspectDeparture checks that a pod has a reason to leave its node. Unless it is stopped first,
// the leader has judged that node Lost.
// room is the number of free places that remain.
func (j *judge) inspectDeparture(p *fleet.Pod, stopped bool, room int) {
	h := j.historyOf(p.Node())
	now := j.now()
	// Within one step, the leader can stop a pod and then find its node Ready again.
	partitionedAt := cmp.Or(h.partitionedAt, h.previousPartitionedAt)
	wasCutOff := now-max(h.cutEnd, h.isolatedAt) < reactionTime
	switch {
	case p.FailoverClass() == spec.Stay:
		j.failf("pod %s has the class stay, and leaves %s", p.Name, p.Node())
	case h.offAt > 0 && now-h.offAt < reactionTime:
	case !stopped && wasCutOff && j.lossy: // it has missed a renewal, and has answered no poll
	case !stopped && j.lossy && j.hasNewFirewall(p.Node()): // the same, although its pod network would have answered
	case !stopped && now < j.refusalsKnown: // a firewall's refusal looks like that of a machine without muster
	case partitionedAt == 0 || now-partitionedAt < 30*time.Second-step || now-h.cutEnd > reactionTime:
		j.failf("pod %s leaves %s, which is %s: %s", p.Name, p.Node(), h.status.Verdict, h.status.Cause)
	case room < 0 && j.stableFor() > reactionTime && !j.lossy:
		j.failf("pod %s was stopped, but no Ready node has room", p.Name)
	default:
		j.seen["move"]++
	}
}

// inspectServices checks that pods on Partitioned nodes get traffic exactly if their Service has no
// other ready pod.
func (j *judge) inspectServices(view *store.View) {
	scan, before := j.endpoints.Scan(ordered.Range{}, func(*spec.Meta) bool { return true })
	all := ordered.Values(scan)
	if _, after := j.endpoints.Scan(ordered.Range{}, nil); before != view.Revision() || after != before {
		return
	}
	for _, service := range all {
		isolated := func(e spec.Endpoint) bool { return j.historyOf(e.Node).status.Verdict == spec.VerdictPartitioned }
		hasOthers := slices.ContainsFunc(service.Endpoints, func(e spec.Endpoint) bool {
			return e.Ready && j.historyOf(e.Node).partitionedAt == 0
		})
		for _, e := range service.Endpoints {
			pod := j.pods[e.Pod]
			if isolated(e) && pod.Stop == nil && !pod.Spec.HostNetwork && e.Ready == hasOthers {
				j.failf("endpoint %s of Service %s: ready is %v, and other ready ones exist: %v", e.Pod, service.Name, e.Ready, hasOthers)
			}
		}
	}
}
