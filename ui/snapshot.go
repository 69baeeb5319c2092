package ui

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"math"
	"net/url"
	"slices"
	"strings"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/check"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/places"
)

const (
	// publicGrace is how long the public page hides a lost connection to the cluster. This keeps a
	// short change of the leader invisible to the page's visitors.
	publicGrace = 10 * time.Second
	// maxRendered limits the number of rendered HTTP responses that a snapshot caches.
	maxRendered = 128
	// labelZone is the label that has the zone of a node.
	labelZone = "topology.kubernetes.io/zone"
)

// snapshot is the cluster's state at one moment, prepared for display. It has everything that the
// views show, except the data in the type details. It is never modified. In its lists, the objects
// with problems come first.
type snapshot struct {
	Time     time.Time
	Headline health.State // only Level and Word are set
	// Stale is the error because of which the data may be out of date, or nil. Contact is
	// the last time at which all data was up to date, or zero.
	Stale       error
	Unreachable bool
	Contact     time.Time
	// Began is when the oldest target was added, or zero.
	Began time.Time

	Problems     []*problem
	Notices      []*notice
	Targets      []*target
	Nodes        []*node
	Pods         []*pod
	Unbound      []*pod
	Failovers    []*musterv1.Failover // newest first
	Coordinators *musterv1.ListCoordinatorsResponse
	Receivers    []*musterv1.Receiver
	alertList
	// NoReceiver is true if checks exist, but no receiver is configured for their alerts.
	NoReceiver bool
	// Counts has the number of targets, nodes and pods with each status.
	Counts map[string][]count
	outageList
	troubleList
	publicLists

	checks    map[string]*musterv1.Check
	targets   map[string]*target
	nodes     map[string]*node
	pods      map[string]*pod
	jobs      map[string]*musterv1.Job
	latencies places.Latencies
	// unexplained has the pods for which the mirror requests a diagnosis. It has one pod for each
	// line about pods in Problems, and at most maxExplained pods.
	unexplained []*pod
	rendered    *lru.Cache[string, *response]
}

// row has what all kinds of rows have in common.
type row struct {
	State health.State
	// Title is a check's display name, or else the object's name. It has the namespace as a prefix,
	// unless that is "default".
	Title string
	meta  *musterv1.ObjectMeta
	// order is the sort key among the rows that have the same State.Level.
	order string
}

func newRow(meta *musterv1.ObjectMeta, s health.State) row {
	return row{State: s, Title: title(meta.GetNamespace(), meta.GetName()), meta: meta}
}

// checkRow returns a row about a check. meta may be nil, because the watch of targets can be ahead
// of the watch of checks.
func checkRow(namespace, name string, meta *musterv1.ObjectMeta, s health.State) row {
	text := cmp.Or(strings.TrimSpace(meta.GetAnnotations()[spec.AnnotationDisplayName]), title(namespace, name))
	return row{State: s, Title: text, meta: meta, order: strings.ToLower(text) + " "}
}

type (
	target struct {
		*musterv1.CheckTarget
		row
		Spec *musterv1.CheckSpec
	}
	node struct {
		*musterv1.Node
		row
		Bound []*pod
		// Failing has the targets that fail when this node probes them. Others has the remaining
		// targets that this node probes.
		Failing, Others []nodeTarget
		// Outvoted counts the targets in Failing that are not Down, and pass on another node.
		Outvoted int
		// Usage is the usage of the whole machine. It is nil without a recent measurement.
		Usage *musterv1.Usage
	}
	nodeTarget struct {
		*target
		Vote *musterv1.NodeVote
	}
	pod struct {
		*musterv1.Pod
		row
	}
)

// problem is one line of the overview. Objects that have the same owner and the same status share
// one line.
type problem struct {
	State health.State
	// Kind and Title name the first object, and URL is set if that is a target.
	Kind, Title, URL string
	// Of names the owner of the objects on this line, such as "check shop". Count is the number of
	// these objects.
	Of    string
	Count int
	// Link is the URL of the first object's view. Others is the URL of a view that lists all
	// objects of this line.
	Link, Others string
	// Runbook is the URL of the check's runbook, or "".
	Runbook string
	// object is the first object, or nil for a problem of the whole cluster.
	object any
}

type count struct {
	State health.State
	N     int
}

func link(view string, query ...string) string {
	values := url.Values{}
	for pair := range slices.Chunk(query, 2) {
		if pair[1] != "" {
			values.Set(pair[0], pair[1])
		}
	}
	return strings.TrimSuffix("./"+view+"?"+values.Encode(), "?")
}

// targetLink returns the URL of a target's view. With eachNode and an empty node, that view lists
// the targets of all nodes.
func targetLink(t *musterv1.CheckTarget, node string) string {
	return link("target", "namespace", t.GetNamespace(), "name", t.GetCheck(), "target", t.GetTarget(), "node", node)
}

func (t *target) Link() string { return targetLink(t.CheckTarget, t.GetNode()) }

// Name returns the target's URL, and its node if the check has eachNode.
func (t *target) Name() string { return display.Target(t) }

// Guide returns the description and the runbook of the target's check.
func (t *target) Guide() check.Guide { return check.GuideOf(t.meta.GetAnnotations()) }

// Zone returns the node's zone, or "".
func (n *node) Zone() string {
	return cmp.Or(n.meta.GetLabels()[labelZone], n.GetInfo().GetLabels()[labelZone])
}

// CPU returns a text such as "12% of 4 cores", or "" if the node has never connected.
func (n *node) CPU() string {
	cores := float64(n.GetInfo().GetCapacity().GetMilliCpu()) / 1000
	unit := "cores"
	if cores == 1 {
		unit = "core"
	}
	return share(float64(n.Usage.GetMicroCpu())/1e6, cores, unit)
}

// Memory returns a text such as "40% of 7.8 GiB", or "" if the node has never connected.
func (n *node) Memory() string {
	const gibibyte = 1 << 30
	return share(float64(n.Usage.GetMemoryBytes())/gibibyte, float64(n.GetInfo().GetCapacity().GetMemoryBytes())/gibibyte, "GiB")
}

// share formats a usage with its capacity. Without a measurement, used is 0, and the text has only
// the capacity.
func share(used, capacity float64, unit string) string {
	if capacity == 0 {
		return ""
	}
	text := fmt.Sprint(math.Round(10*capacity)/10, " ", unit)
	if used == 0 {
		return text
	}
	return fmt.Sprintf("%.0f%% of %s", 100*used/capacity, text)
}

func (n *node) Link() string { return link("node", "name", n.Title) }
func (p *pod) Link() string {
	return link("pod", "namespace", p.GetMeta().GetNamespace(), "name", p.GetMeta().GetName())
}

func title(namespace, name string) string {
	if namespace == "" || namespace == "default" {
		return name
	}
	return namespace + "/" + name
}

// hasRow is a type that embeds a row.
type hasRow interface{ base() *row }

func (r *row) base() *row { return r }

// Labels returns the object's labels as KEY=VALUE.
func (r *row) Labels() []string { return display.Labels(r.meta.GetLabels()) }

// rows converts each object to a row. It returns the rows twice: as a map with the objects' keys,
// and as a list in display order.
func rows[M any, R hasRow](objects map[string]M, convert func(M) R) (map[string]R, []R) {
	byKey := make(map[string]R, len(objects))
	list := make([]R, 0, len(objects))
	for key, object := range objects {
		r := convert(object)
		r.base().order += key
		byKey[key] = r
		list = append(list, r)
	}
	slices.SortFunc(list, func(x, y R) int {
		a, b := x.base(), y.base()
		if order := max(b.State.Level, health.Neutral) - max(a.State.Level, health.Neutral); order != 0 {
			return int(order)
		}
		return strings.Compare(a.order, b.order)
	})
	return byKey, list
}

func newSnapshot(c *copied, public bool, now time.Time) *snapshot {
	s := &snapshot{Time: now, Contact: c.contact, Began: firstAdded(c.targets), Coordinators: c.coordinators}
	s.rendered, _ = lru.New[string, *response](maxRendered) // fails only for a size below 1
	if err := c.behind[contactSource]; err != nil && !errors.Is(err, errConnecting) {
		s.Stale, s.Unreachable = err, true
	} else if len(c.behind) > 0 {
		// Several watches or polls may be out of date. Show the error of the one whose name sorts
		// first, so that the text does not change from one snapshot to the next.
		s.Stale = c.behind[slices.Min(slices.Collect(maps.Keys(c.behind)))]
	}
	if public {
		if now.Before(c.graceEnd) {
			s.Stale, s.Unreachable = nil, false
		}
		s.addPublic(c)
		return s
	}
	s.targets, s.Targets = rows(c.targets, func(t *musterv1.CheckTarget) *target {
		check := c.checks[key(t.GetNamespace(), t.GetCheck(), "")]
		r := checkRow(t.GetNamespace(), t.GetCheck(), check.GetMeta(), health.OfTarget(t))
		// Put the namespace in front of the title, even if the title is a custom display name. The
		// title may already begin with the namespace, so remove that prefix first.
		r.Title = title(t.GetNamespace(), strings.TrimPrefix(r.Title, t.GetNamespace()+"/"))
		return &target{t, r, check.GetSpec()}
	})
	s.nodes, s.Nodes = rows(c.nodes, func(n *musterv1.Node) *node {
		return &node{Node: n, row: newRow(n.GetMeta(), health.OfNode(n)), Usage: c.usages[n.GetMeta().GetName()]}
	})
	s.pods, s.Pods = rows(c.pods, func(p *musterv1.Pod) *pod {
		host := c.nodes[key("", cmp.Or(p.GetNode(), p.GetSpec().GetNodeName()), "")]
		// Pods stop while their node is still Ready, and therefore not yet retired.
		retiring := host.GetInfo().GetEphemeral() && host.GetInfo().GetShuttingDown()
		if retiring && p.GetMeta().GetOwner().GetKind() == spec.KindDaemonSet {
			return &pod{p, newRow(p.GetMeta(), health.State{Level: health.Neutral, Word: scalein.Status, Reason: "it ends with its ephemeral node"})}
		}
		state := health.OfPod(p, now)
		// The pod may have been unready before its node went silent. The status is as old as the
		// node's.
		if state.Word == "Unreachable" {
			state.Since = host.GetStatus().GetSince()
		}
		if d := c.diagnoses[p.GetMeta().GetUid()]; d.word == state.Word && d.summary != "" {
			state.Reason = d.summary
		}
		return &pod{p, newRow(p.GetMeta(), state)}
	})
	for _, p := range s.Pods {
		if n := s.nodes[key("", p.GetNode(), "")]; n != nil {
			n.Bound = append(n.Bound, p)
		} else {
			s.Unbound = append(s.Unbound, p)
		}
	}
	s.addVotes()
	s.latencies = c.latencies
	s.checks, s.outageList = c.checks, c.outages
	s.jobs = c.jobs
	s.troubleList = c.troubles
	s.Notices = currentNotices(c.notices, now, describeForTeam)
	s.alertList, s.Receivers = c.alerts, c.status.GetReceivers()
	s.Failovers = slices.Clone(c.failovers.GetFailovers())
	slices.Reverse(s.Failovers)
	s.Counts = map[string][]count{"checks": counts(s.Targets), "nodes": counts(s.Nodes), "pods": counts(s.Pods)}
	s.addProblems(c)
	return s
}

// addVotes adds each target to the list Failing or Others of every node that probes the target.
func (s *snapshot) addVotes() {
	for _, t := range s.Targets {
		for _, v := range t.GetVotes() {
			switch n := s.nodes[key("", v.GetNode(), "")]; {
			case n == nil:
			case v.GetVote() == musterv1.Vote_VOTE_FAIL:
				n.Failing = append(n.Failing, nodeTarget{t, v})
				passing := display.CountVotes(t.CheckTarget, musterv1.Vote_VOTE_PASS, musterv1.Vote_VOTE_WARN)
				if passing > 0 && t.GetVerdict() != musterv1.CheckVerdict_CHECK_VERDICT_DOWN {
					n.Outvoted++
				}
			default:
				n.Others = append(n.Others, nodeTarget{t, v})
			}
		}
	}
}

// newGrid arranges a sorted list of targets by place. The other parameters are those of
// places.NewGrid.
func (s *snapshot) newGrid(targets []*target, by, zone string) *places.Grid {
	c := places.Cluster{Targets: make([]places.Target, len(targets)), Lost: map[string]places.LostNode{}, Latencies: s.latencies}
	for i, t := range targets {
		c.Targets[i] = places.Target{CheckTarget: t.CheckTarget, Title: t.Title, State: t.State, URLs: t.Spec.GetTargets()}
	}
	for _, n := range problemsOf(s.Nodes) {
		if n.State.Level == health.Failing {
			c.Lost[n.Title] = places.LostNode{Zone: n.Zone(), State: n.State}
		}
	}
	return places.NewGrid(c, by, zone)
}

func counts[R hasRow](list []R) (all []count) {
	for _, r := range list {
		s := r.base().State
		i := slices.IndexFunc(all, func(c count) bool { return c.State.Word == s.Word && c.State.Level == s.Level })
		if i < 0 {
			i = len(all)
			all = append(all, count{State: s})
		}
		all[i].N++
	}
	return all
}

// addProblems builds the overview's list and its headline. Causes come before their effects: the
// cluster, nodes, targets and pods.
func (s *snapshot) addProblems(c *copied) {
	var h health.Headline
	groups := map[string]*problem{}
	add := func(total int, p problem) (first bool) {
		if !p.State.IsProblem() {
			return false
		}
		h.Add(p.Kind, total, p.State)
		group := key(p.Kind, p.State.Word, p.Of)
		first = p.Of == "" || groups[group] == nil
		if first {
			groups[group] = &p
			s.Problems = append(s.Problems, &p)
		}
		groups[group].Count++
		return first
	}
	if why := c.status.GetFrozenReason(); why != "" {
		reason := why + `. If the nodes are really down, run "muster resume".`
		frozen := health.State{Level: health.Failing, Word: "Frozen", Reason: reason, Claim: "failover is frozen"}
		add(0, problem{Title: "Failover", State: frozen})
	}
	if c.status != nil && !c.status.GetWritable() {
		add(0, problem{Title: "Store", State: health.State{Level: health.Failing, Word: "Read-only", Claim: "the store is read-only"}})
	}
	for i, w := range c.status.GetWarnings() {
		reason := kind.DetailOfWarning(c.status.GetWarningDetails(), i).GetReason()
		// This warning gets its own banner. It is not a problem of health, so it stays out of the
		// headline.
		if reason == musterv1.WarningReason_WARNING_REASON_NO_RECEIVER {
			s.NoReceiver = true
			continue
		}
		// Replicas on one node are healthy, and the user may want them there. The overview lists
		// only faults.
		if reason == musterv1.WarningReason_WARNING_REASON_REPLICAS_ON_ONE_NODE {
			continue
		}
		// The same holds for a pod network that is open, or that uses public addresses.
		if reason == musterv1.WarningReason_WARNING_REASON_POD_NETWORK_EXPOSED {
			continue
		}
		claim := "the cluster has a warning"
		if reason == musterv1.WarningReason_WARNING_REASON_RECEIVER_FAILS {
			claim = "alerts do not reach a receiver"
		}
		add(0, problem{Title: "Cluster", State: health.State{Level: health.Warning, Word: "Warning", Reason: w, Claim: claim}})
	}
	for _, co := range c.coordinators.GetCoordinators() {
		state := health.OfCoordinator(co)
		if state.Level == health.Failing {
			state.Reason += ". The quorum is " + display.Quorum(c.coordinators.GetFailuresTolerated())
		}
		line := problem{Kind: "coordinator", Title: co.GetName(), State: state, Link: link("nodes"), object: co}
		add(len(c.coordinators.GetCoordinators()), line)
	}
	for _, n := range s.Nodes {
		// Count this node in the headline, but give it no line. The cluster's warnings already have
		// one line for all nodes that are blocked for the same reason.
		if n.State.Claim == health.ClaimBlocked {
			h.Add("node", len(s.Nodes), n.State)
			continue
		}
		add(len(s.Nodes), problem{Kind: "node", Title: n.Title, State: n.State, Link: n.Link(), object: n})
	}
	for _, t := range problemsOf(s.Targets) {
		name := title(t.GetNamespace(), t.GetCheck())
		add(len(s.Targets), problem{
			Kind: "target", Title: t.Title, URL: t.Name(), Of: "check " + name, State: t.State,
			Link: t.Link(), Others: link("checks", "q", "check="+name), object: t,
			Runbook: t.Guide().RunbookURL,
		})
	}
	for _, p := range problemsOf(s.Pods) {
		line := problem{Kind: "pod", Title: p.Title, State: p.State, Link: p.Link(), object: p}
		if owner := title(p.GetMeta().GetNamespace(), p.GetMeta().GetOwner().GetName()); p.State.Word == "Unreachable" {
			line.Of, line.Others = "node "+p.GetNode(), link("node", "name", p.GetNode())
		} else if p.GetMeta().GetOwner() != nil {
			line.Of, line.Others = strings.ToLower(p.GetMeta().GetOwner().GetKind())+" "+owner, link("pods", "q", owner)
		}
		if add(len(s.Pods), line) && len(s.unexplained) < maxExplained {
			s.unexplained = append(s.unexplained, p)
		}
	}
	for _, k := range slices.Sorted(maps.Keys(c.deployments)) {
		d := c.deployments[k]
		name := title(d.GetMeta().GetNamespace(), d.GetMeta().GetName())
		add(len(c.deployments), problem{Kind: "deployment", Title: name, State: health.OfDeployment(d), Link: link("pods", "q", name), object: d})
	}
	for _, j := range health.FailedJobs(c.jobs) {
		name := title(j.GetMeta().GetNamespace(), j.GetMeta().GetName())
		end := kind.JobCondition(j, spec.JobFailed)
		failed := health.State{
			Level: health.Failing, Word: "Failed", Reason: end.GetMessage(), Since: end.GetTransitionTime(), Claim: "has failed",
		}
		add(len(c.jobs), problem{Kind: "job", Title: name, State: failed, Link: link("pods", "q", name), object: j})
	}
	slices.SortStableFunc(s.Problems, func(a, b *problem) int { return int(b.State.Level - a.State.Level) })
	s.Headline = h.Sentence("Nothing is wrong")
	if len(s.Problems)+len(s.Targets)+len(s.Pods) == 0 {
		s.Headline = health.State{Level: health.Neutral, Word: "There are no checks or pods yet"}
	}
}

// problemsOf returns the rows that are problems. The list must be sorted with the problems first.
func problemsOf[R hasRow](list []R) []R {
	if i := slices.IndexFunc(list, func(r R) bool { return !r.base().State.IsProblem() }); i >= 0 {
		return list[:i]
	}
	return list
}

// firstAdded returns the time at which the oldest of the targets was added, or zero if no target
// has a history.
func firstAdded(targets map[string]*musterv1.CheckTarget) (oldest time.Time) {
	for _, t := range targets {
		created := t.GetHistory().GetCreateTime()
		if created == nil {
			continue
		}
		if oldest.IsZero() || created.AsTime().Before(oldest) {
			oldest = created.AsTime()
		}
	}
	return oldest
}
