package rules

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/coordinator/problems"
	"github.com/musterhq/muster/coordinator/uptime"
	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// clusterWait is how long a problem of the cluster must last before its alert begins. A message
	// must arrive within 90 s of a power loss.
	// The other 40 s are for electing a new leader, and for the delay in which a chat message
	// collects further alerts.
	clusterWait = 50 * time.Second
	// outpostWait replaces clusterWait for a lost outpost. It is shorter, because an outpost that
	// stops answering still counts as Ready for up to 35 s before this wait begins.
	outpostWait = 38 * time.Second
	// effectWait is how long a problem must last before its alert begins, if a lost node could be
	// the cause. It is longer than clusterWait, so that the alert NodeLost comes first.
	effectWait = 65 * time.Second
	// maxNamedPods limits how many waiting pods, and how many moved pods, an alert about a node
	// lists.
	maxNamedPods = 5
)

// TurnedOff is the resolution of an alert that a user no longer wants.
const TurnedOff = "turned off"

var clusterAlerts = []string{
	NodeFlapping, CoordinatorFlapping, LeaderFlapping,
	NodeLost, NodePartitioned, NodeNetworkBlocked, CoordinatorUnreachable, FailoverFrozen,
	PodCrashLooping, WorkloadUnavailable, FailoverWaiting, JobFailed, CronJobMissed, ProbeErrored, DaemonSetPodNotReady, RolloutStuck,
	ReplicasMissing,
}

// Control has the facts about the coordinators and their store. The zero value is healthy.
type Control struct {
	Coordinators      []Coordinator
	FailuresTolerated int
	// Problems is the list of muster's own problems.
	Problems []problems.Problem
	// Frozen is the reason why the leader has paused moving pods off lost nodes, or "" if failover
	// is not paused.
	Frozen string
	// SplitGroups is a sentence that lists the groups of nodes that can't reach each other. It is
	// set only for a split in which no node gets the verdict Partitioned. SplitNodes has the nodes
	// of all groups.
	SplitGroups string
	SplitNodes  []string
}

// Coordinator is a coordinator as the leader sees it.
type Coordinator struct {
	Name string `json:"Name"`
	Host string `json:"Host"`
	// IPs has the addresses of Host, if that is a DNS name.
	IPs []string `json:"IPs"`
	// Absence explains why the coordinator does not count for the quorum. It is "" for a healthy
	// coordinator.
	Absence string `json:"Absence"`
	// DiskFull and Expiry are never set. They are part of the stored format of Terms.
	DiskFull bool      `json:"DiskFull"`
	Expiry   time.Time `json:"Expiry"`
}

// runsAt reports whether the coordinator runs on the machine of a node with this address.
func (c Coordinator) runsAt(address string) bool {
	return c.Host == address || slices.Contains(c.IPs, address)
}

// Node is a node that is not Ready. It may be an outpost.
type Node struct {
	Host, Cause string
	Outpost     bool
	// Partitioned is true if the node renews its lease, but the other nodes can't reach it. Staying
	// is set only in that case. It has the unfinished pods that keep running on the node.
	Partitioned bool
	Staying     []Pod
	// Pods has the pods that wait for the node to return. Moves has a sentence for each pod that
	// has moved because the node was lost.
	Pods  []Pod
	Moves []string
}

// ClusterFacts describes what is wrong with the cluster. It leaves out the objects whose alerts are
// turned off.
type ClusterFacts struct {
	Control
	Drains Drains
	// Retiring has the ephemeral nodes that shut down. They are as quiet as drained nodes. But no
	// user has accepted an outage, so they cover neither a coordinator nor a workload without a
	// ready pod.
	Retiring map[string]bool
	Terms    Terms
	// The keys of Nodes and Workloads are the subjects of their alerts.
	Nodes     map[string]*Node
	Workloads map[string]*Workload
	// Blocked has the nodes with the condition NetworkBlocked, sorted by name. The key is
	// spec.NodePaths.Cause.
	Blocked map[string][]BlockedNode
	// Resolution returns why a firing alert must end at once, for example because its object was
	// deleted. Otherwise it returns "".
	Resolution func(Key, *Alert) string
	// Why returns the cause of a pod's state, as "muster why" prints it. It returns "" while the
	// cause is being looked up, which can take some seconds. The alert does not begin during that
	// time.
	Why func(Pod) string
}

// Cluster has the rules about nodes, coordinators, the store and workloads. All of them begin and
// end their alerts through wait.go.
type Cluster struct {
	*Evaluation
	facts ClusterFacts
	waits map[Key]*Wait
	// step is the time between the last two evaluations.
	step      time.Duration
	evaluated time.Time
}

// NewCluster returns the rules for a new leader. The parameter waits has the timers of the
// problems, as the previous leader last stored them (see [Cluster.Waits]).
func NewCluster(waits []Wait) *Cluster {
	c := &Cluster{waits: map[Key]*Wait{}}
	for _, w := range waits {
		c.waits[w.Key] = &w
	}
	return c
}

// Evaluate begins and ends the alerts. It handles causes, such as a lost node, before their
// effects, such as a workload without pods. So the rule for an effect can see that an alert already
// reports the cause.
func (c *Cluster) Evaluate(e *Evaluation, facts ClusterFacts) {
	c.Evaluation = e
	c.facts = facts
	firing := c.Alerts(e)
	if c.evaluated.IsZero() {
		c.inheritNamedCoordinators()
	}
	e.followStep(&c.evaluated)
	for _, w := range c.waits {
		e.followStep(&w.start, &w.seen)
	}
	c.step = min(e.Now.Sub(c.evaluated), e.Now.Sub(e.TermStart), maxStep)
	c.evaluated = e.Now
	for key, alert := range firing {
		if resolution := facts.Resolution(key, alert); resolution != "" {
			e.End(key, resolution, e.Now)
			delete(c.waits, key)
		} else if c.waits[key] == nil {
			c.waits[key] = &Wait{Key: key}
		}
	}
	for name, node := range facts.Nodes {
		c.judgePartition(name, node)
		c.judgeNode(name, node)
	}
	c.judgeSplit()
	for cause, nodes := range facts.Blocked {
		c.judgeBlocked(cause, nodes)
	}
	c.judgeFreeze()
	c.judgeProblems()
	c.judgeTerms()
	for _, coordinator := range facts.Coordinators {
		c.judgeCoordinator(coordinator)
	}
	for subject, workload := range facts.Workloads {
		c.judgeWorkload(subject, workload)
	}
	c.judgeAbsences()
	c.countRecoveries()
	e.Drained = c.drainedNodes()
}

// Alerts returns the firing alerts of these rules.
func (c *Cluster) Alerts(e *Evaluation) map[Key]*Alert {
	// There may be 100,000 alerts about targets. After the first evaluation, the waits avoid a scan
	// of them.
	keys := maps.Keys(c.waits)
	if c.evaluated.IsZero() {
		keys = maps.Keys(e.Firing)
	}
	alerts := map[Key]*Alert{}
	for key := range keys {
		isOwn := slices.Contains(clusterAlerts, key.Name) || comesFromList(key)
		if alert := e.Firing[key]; isOwn && alert != nil {
			alerts[key] = alert
		}
	}
	return alerts
}

// inheritNamedCoordinators sets Wait.NamedBy from the alerts of the previous leader. That leader
// may have died after it stored an alert NodeLost, and before it stored the waits.
func (c *Cluster) inheritNamedCoordinators() {
	for lost, alert := range c.Firing {
		coordinator := alert.Labels["coordinator"]
		if lost.Name != NodeLost || coordinator == "" {
			continue
		}
		key := keyOf(CoordinatorUnreachable, coordinator)
		if c.waits[key] == nil {
			c.waits[key] = &Wait{Key: key}
		}
		c.waits[key].NamedBy = lost.Subject
	}
}

func (c *Cluster) fires(name, subject string) bool { return c.Firing[keyOf(name, subject)] != nil }

func keyOf(name, subject string) Key { return Key{Name: name, Subject: subject} }

// reportsNode reports whether a firing alert says that a node is not Ready.
func (e *Evaluation) reportsNode(name string) bool {
	return e.Firing[keyOf(NodeLost, name)] != nil || e.Firing[keyOf(NodePartitioned, name)] != nil
}

// coversNode is like reportsNode, but it skips the alerts that a silence withholds.
func (e *Evaluation) coversNode(name string) bool {
	return e.covers(NodeLost, name) || e.covers(NodePartitioned, name)
}

// explainsPodsOn reports whether the pods on a node need no alert of their own, because the node is
// the cause. That is so while an alert says that the node is not Ready. It is also so while a
// drained or flapping node is away.
func (c *Cluster) explainsPodsOn(node string) bool {
	if c.facts.Nodes[node] == nil {
		return c.coversNode(node)
	}
	// A series of absences counts before its alert begins, because it either stays short or leads
	// to such an alert.
	w := c.waits[keyOf(NodeLost, node)]
	awayAgain := w != nil && w.Absences.Count > 1 && !c.withholds(NodeLost, node) && !c.withholds(NodeFlapping, node)
	return awayAgain || c.covers(NodeFlapping, node) || c.expectsAbsence(node) || c.coversNode(node)
}

// lossIsCovered reports whether the alert NodeLost is unnecessary for a node that is not Ready.
// That is the case if a user has drained the node, or if the node gets the alert NodePartitioned
// instead.
func (c *Cluster) lossIsCovered(name string) bool {
	return c.expectsAbsence(name) || c.partitionCovers(name)
}

// explainPods returns a sentence for each of the first maxNamedPods pods, such as "Pod web waits:
// …". explained is false while the cause of one of them is still unknown.
func (c *Cluster) explainPods(pods []Pod, verb string) (sentences []string, explained bool) {
	explained = true
	for _, pod := range pods[:min(len(pods), maxNamedPods)] {
		why := c.facts.Why(pod)
		explained = explained && why != ""
		sentences = append(sentences, fmt.Sprintf("Pod %s %s: %s", pod.Name, verb, why))
	}
	return sentences, explained
}

func (c *Cluster) judgeNode(name string, node *Node) {
	lost := problem{key: keyOf(NodeLost, name), wait: clusterWait, covered: c.lossIsCovered(name)}
	kind := "Node"
	if node.Outpost {
		kind = "Outpost"
		lost.wait = outpostWait
	}
	due := c.isLost(lost)
	if c.expectsAbsence(name) {
		c.waits[lost.key].Drained = true
	}
	if !due {
		return
	}
	sentences, explained := c.explainPods(node.Pods, "waits")
	if !explained {
		return
	}
	// A long text is truncated in a chat. So the short sentences about moved pods come first.
	sentences = slices.Concat(node.Moves[:min(len(node.Moves), maxNamedPods)], sentences, []string{node.Cause})
	summary := kind + " " + name + " is lost"
	if len(sentences) > 1 {
		summary += fmt.Sprintf(" (pods: %d moved, %d waiting)", len(node.Moves), len(node.Pods))
	}
	var coordinators []string
	labels := map[string]string{"node": name}
	for _, coordinator := range c.facts.Coordinators {
		if w := c.waits[keyOf(CoordinatorUnreachable, coordinator.Name)]; w != nil && w.Good == 0 && coordinator.runsAt(node.Host) {
			w.NamedBy = name
			labels["coordinator"] = coordinator.Name
			coordinators = append(coordinators, coordinator.Name)
		}
	}
	if len(coordinators) > 0 {
		summary += ", with coordinator " + strings.Join(coordinators, " and ")
		sentences = slices.Insert(sentences, 0, c.quorumText())
	}
	alert := c.beginLoss(lost.key, kind+" lost: "+name, summary, strings.Join(sentences, ". "))
	alert.Page = "/node?name=" + name
	maps.Copy(alert.Labels, labels)
}

func (c *Cluster) quorumText() string {
	if c.facts.FailuresTolerated > 0 {
		return fmt.Sprintf("The cluster survives the loss of %d more of its coordinators", c.facts.FailuresTolerated)
	}
	return "The quorum is at risk: one more lost coordinator stops the cluster"
}

func (c *Cluster) judgeFreeze() {
	f := c.facts
	frozen := problem{key: keyOf(FailoverFrozen, ""), wait: clusterWait, covered: c.onlyDrainedNodesAreAway()}
	if f.Frozen != "" && c.due(frozen) {
		c.begin(frozen.key, Critical, "Failover frozen", "Failover is frozen, so pods stay on lost nodes",
			f.Frozen+`. Run "muster resume" only if the nodes are really down.`).Page = "/nodes"
	}
}

func (c *Cluster) judgeCoordinator(coordinator Coordinator) {
	if coordinator.Absence == "" {
		return
	}
	name := coordinator.Name
	drained := c.facts.Drains.hasCoordinator(coordinator)
	w := c.waits[keyOf(CoordinatorUnreachable, name)]
	named := w != nil && c.covers(NodeLost, w.NamedBy)
	var lostWithIt []string
	for nodeName, node := range c.facts.Nodes {
		if !coordinator.runsAt(node.Host) {
			continue
		}
		lostWithIt = append(lostWithIt, nodeName)
		willBeNamed := !c.lossIsCovered(nodeName) && !c.fires(NodeLost, nodeName)
		named = named || willBeNamed
	}
	if key := keyOf(CoordinatorUnreachable, name); c.isLost(problem{key: key, wait: effectWait, covered: named || drained}) {
		summary := "Coordinator " + name + " is unreachable"
		alert := c.beginLoss(key, summary, summary, coordinator.Absence+". "+c.quorumText())
		alert.Labels["coordinator"] = name
		alert.Nodes = lostWithIt
	}
}

// GapKey returns the key of the alert about a monitoring gap, which is a time in which no leader
// has watched the targets.
func GapKey(gap uptime.Gap) Key { return keyOf(MonitoringGap, gap.To.UTC().Format(time.RFC3339)) }

// ReportGap reports a past time in which no leader has watched the targets. The alert begins and
// ends in the same evaluation. The gap is in steady time, so its key stays the same when the clock
// steps.
func ReportGap(e *Evaluation, gap uptime.Gap) {
	key := GapKey(gap)
	summary := fmt.Sprint("muster could not watch for ", gap.To.Sub(gap.From).Round(time.Second))
	from, to := gap.From.Add(e.ClockOffset), gap.To.Add(e.ClockOffset)
	alert := New(MonitoringGap, Warning, from, "Monitoring gap", summary,
		"The cluster had no leader. Outages in that time got no alert, and uptime does not count it.")
	alert.Labels["until"] = to.UTC().Format(time.RFC3339)
	e.Fire(key, alert)
	e.End(key, "resolved", to)
}

// RestoreKey is the key of the alert about a restore.
var RestoreKey = keyOf(ClusterRestored, "")

// ReportRestore reports what a restore has undone. The parameters are the wall times of the
// snapshot and of the restore. The alert begins and ends in the same evaluation.
func ReportRestore(e *Evaluation, taken, restored time.Time) {
	summary := "The cluster was restored, so alerts, silences and revocations since the snapshot of " +
		spec.FormatUTC(taken) + " are forgotten"
	alert := New(ClusterRestored, Warning, spec.Earlier(taken, e.Now), "Cluster restored", summary,
		`Those alerts may get no end: "muster get alerts" lists what fires now. Revoke users and tokens again, and delete nodes again.`)
	alert.Labels["restored_at"] = restored.UTC().Format(time.RFC3339)
	e.Fire(RestoreKey, alert)
	e.End(RestoreKey, "resolved", spec.Earlier(restored, e.Now))
}
