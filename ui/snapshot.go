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
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/ui/chart"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/kept"
	"github.com/musterhq/muster/ui/places"
)

const (
	// publicGrace is how long the public page hides a lost connection to the cluster. This keeps a
	// short change of the leader invisible to the page's visitors.
	publicGrace = 10 * time.Second
	// maxRendered limits the number of rendered HTTP responses that a snapshot caches.
	maxRendered = 128
	// maxSummaries and maxRenderedRows limit the results that later snapshots can reuse. Each is
	// dropped if no view has used it for reuseTime.
	maxSummaries, maxRenderedRows, reuseTime = 128, 4096, 10 * time.Second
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
	// Past is that of all targets.
	chart.Past

	Problems     []problemLine
	Notices      []*notice
	Targets      []*target
	Nodes        []*node
	Pods         []*pod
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

	tables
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
	// group and groupTitle are set if the row's check has the label "group".
	group, groupTitle string
	// past is set if the row has a bar.
	past chart.Past
	// problem is set if the state is a problem that the overview counts.
	problem *problem
	// words returns the text in which a filter searches. Most rows are never searched, so the
	// first call makes it.
	words func() string
}

func newRow(meta *musterv1.ObjectMeta, s health.State) row {
	return row{State: s, Title: title(meta.GetNamespace(), meta.GetName()), meta: meta}
}

// checkRow returns a row about a check. meta may be nil, because the watch of targets can be ahead
// of the watch of checks.
func checkRow(namespace, name string, meta *musterv1.ObjectMeta, s health.State) row {
	text := cmp.Or(strings.TrimSpace(meta.GetAnnotations()[spec.AnnotationDisplayName]), title(namespace, name))
	r := row{State: s, Title: text, meta: meta, order: strings.ToLower(text) + " "}
	r.group, r.groupTitle = groupOf(meta)
	return r
}

type (
	target struct {
		*musterv1.CheckTarget
		row
		Spec   *musterv1.CheckSpec
		placed *places.Row
	}
	node struct {
		*musterv1.Node
		row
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
		// Workload is the pod's owner as KIND/NAME, or "" if it has none. topWorkload is the
		// topmost owner, or the pod itself.
		Workload, topWorkload string
		// boundTo is the name of the pod's node, or "" if that node does not exist.
		boundTo           string
		nodeKey, ownerKey string
		// transient is the result of health.OfPod, if time alone will change it.
		transient *health.State
	}
)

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

// newSnapshot builds a snapshot from nothing.
func newSnapshot(c *copied, public bool, now time.Time) *snapshot {
	return nextSnapshot(newTables(), c, c.objects, public, now)
}

// nextSnapshot builds a snapshot from the tables of the last one, and the objects that have changed
// since then. The result is the same as that of newSnapshot, if the time has not gone back.
func nextSnapshot(last tables, c *copied, changed objects, public bool, now time.Time) *snapshot {
	s := &snapshot{Time: now, Contact: c.contact, Coordinators: c.coordinators, tables: last}
	s.summaries.DropUnused(reuseTime)
	s.html.DropUnused(reuseTime)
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
		s.updatePublicChecks(c, changed)
		s.addPublic(c)
		return s
	}
	s.updateTargets(c, changed)
	s.updateNodes(c, changed)
	s.updatePods(c, changed)
	s.updateDeployments(changed)
	s.Past = summary(s, "past", s.Targets, pastOf)
	s.outageList = c.outages
	s.troubleList = c.troubles
	s.Notices = currentNotices(c.notices, now, describeForTeam)
	s.alertList, s.Receivers = c.alerts, c.status.GetReceivers()
	s.Failovers = slices.Clone(c.failovers.GetFailovers())
	slices.Reverse(s.Failovers)
	s.Counts = map[string][]count{
		"checks": summary(s, "counts of targets", s.Targets, counts),
		"nodes":  summary(s, "counts of nodes", s.Nodes, counts),
		"pods":   summary(s, "counts of pods", s.Pods, counts),
	}
	s.addProblems(c)
	return s
}

// summary returns compute(list), which the caller must not modify. Later snapshots reuse it while
// the list is the same. The name must identify all else that the result depends on.
func summary[E, T any](s *snapshot, name string, list []E, compute func([]E) T) T {
	return kept.Result(s.summaries, name, []any{kept.List(list)}, func() T { return compute(list) })
}

func pastOf[R hasBar](list []R) (all chart.Past) {
	for _, r := range list {
		all.Add(r.base().past)
	}
	return all
}

func counts[R hasRow](list []R) (all []count) {
	for _, r := range list {
		s := &r.base().State
		i := slices.IndexFunc(all, func(c count) bool { return c.State.Word == s.Word && c.State.Level == s.Level })
		if i < 0 {
			i = len(all)
			all = append(all, count{State: *s})
		}
		all[i].N++
	}
	return all
}
