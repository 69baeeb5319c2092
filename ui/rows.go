package ui

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/scalein"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/ui/chart"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/kept"
	"github.com/musterhq/muster/ui/places"
)

// tables has what a snapshot takes over from the one before it. A row is never modified. It is made
// again if its object changes, or something else that it was made from. Each update method names
// these inputs.
type tables struct {
	checks      *kept.Index[musterv1.Check]
	targets     *kept.Table[target]
	nodes       *kept.Table[node]
	pods        *kept.Table[pod]
	deployments *kept.Table[row]
	jobs        *kept.Index[musterv1.Job]
	diagnoses   map[string]diagnosis

	publicChecks  *kept.Table[publicCheck]
	publicTargets *kept.Index[musterv1.CheckTarget]

	// summaries has what was computed from whole lists, such as counts and groups. html has the
	// rendered rows.
	summaries, html *kept.Memo
}

func newTables() tables {
	return tables{
		checks:        kept.NewIndex[musterv1.Check](),
		targets:       kept.NewTable(displayOrder[*target]),
		nodes:         kept.NewTable(displayOrder[*node]),
		pods:          kept.NewTable(displayOrder[*pod]),
		deployments:   kept.NewTable(displayOrder[*row]),
		jobs:          kept.NewIndex[musterv1.Job](),
		publicChecks:  kept.NewTable(displayOrder[*publicCheck]),
		publicTargets: kept.NewIndex[musterv1.CheckTarget](),
		summaries:     kept.NewMemo(maxSummaries),
		html:          kept.NewMemo(maxRenderedRows),
	}
}

// displayOrder puts the worst rows first.
func displayOrder[R hasRow](x, y R) int {
	a, b := x.base(), y.base()
	if order := max(b.State.Level, health.Neutral) - max(a.State.Level, health.Neutral); order != 0 {
		return int(order)
	}
	return strings.Compare(a.order, b.order)
}

// rowsOf converts changed objects to rows. The row of a deleted object is nil.
func rowsOf[M any, R hasRow](changed map[string]*M, convert func(key string, object *M) R) map[string]R {
	rows := make(map[string]R, len(changed))
	// Summaries read the rows almost in the order of their keys. That is faster if the rows were
	// allocated in the same order.
	for _, key := range slices.Sorted(maps.Keys(changed)) {
		var r R
		if object := changed[key]; object != nil {
			r = convert(key, object)
			r.base().order += key
		}
		rows[key] = r
	}
	return rows
}

// updateTargets makes the rows of the changed targets, and of all targets of an edited check.
func (s *snapshot) updateTargets(c *copied, changed objects) {
	due := map[string]*musterv1.CheckTarget{}
	for k, check := range changed.checks {
		if !sameSettings(s.checks.Get(k), check) {
			for t := range s.targets.Values(k) {
				due[targetKey(t.CheckTarget)] = t.CheckTarget
			}
		}
	}
	maps.Copy(due, changed.targets)
	s.checks = s.checks.With(changed.checks)
	s.targets = s.targets.With(rowsOf(due, func(k string, t *musterv1.CheckTarget) *target {
		return newTarget(t, c.checks[checkKey(t)], s.targets.Get(k))
	}))
	s.Targets = s.targets.Sorted
}

// sameSettings reports whether two versions of a check agree in all that the rows of its targets
// show. Its status changes with each of their verdicts.
func sameSettings(a, b *musterv1.Check) bool {
	return maps.Equal(a.GetMeta().GetLabels(), b.GetMeta().GetLabels()) &&
		maps.Equal(a.GetMeta().GetAnnotations(), b.GetMeta().GetAnnotations()) && proto.Equal(a.GetSpec(), b.GetSpec())
}

// newTarget returns the row of a target. Its check and its previous row may be nil.
func newTarget(pb *musterv1.CheckTarget, check *musterv1.Check, previous *target) *target {
	namespace := pb.GetNamespace()
	t := &target{CheckTarget: pb, Spec: check.GetSpec()}
	t.row = checkRow(namespace, pb.GetCheck(), check.GetMeta(), health.OfTarget(pb))
	// Put the namespace in front of the title, even if the title is a custom display name. The
	// title may already begin with the namespace, so remove that prefix first.
	t.Title = title(namespace, strings.TrimPrefix(t.Title, namespace+"/"))
	t.past = chart.PastOf(pb)
	t.words = sync.OnceValue(t.findWords)
	var placed *places.Row
	if previous != nil {
		placed = previous.placed
	}
	t.placed = places.NewRow(&places.Target{CheckTarget: pb, Title: t.Title, State: t.State, URLs: t.Spec.GetTargets()}, placed)
	if t.State.IsProblem() {
		name := title(namespace, pb.GetCheck())
		t.problem = &problem{
			Kind: "target", Title: t.Title, URL: t.Name(), Of: "check " + name, State: t.State,
			Link: t.Link(), Others: link("checks", "q", "check="+name), Runbook: t.Guide().RunbookURL, object: t,
		}
	}
	return t
}

// updateNodes makes the rows of the changed nodes, and of those with a new usage.
func (s *snapshot) updateNodes(c *copied, changed objects) {
	due := map[string]*musterv1.Node{}
	for _, n := range s.nodes.Sorted {
		if n.Usage != c.usages[n.meta.GetName()] {
			due[objectKey(n.Node)] = n.Node
		}
	}
	maps.Copy(due, changed.nodes)
	s.nodes = s.nodes.With(rowsOf(due, func(_ string, pb *musterv1.Node) *node {
		n := &node{Node: pb, row: newRow(pb.GetMeta(), health.OfNode(pb)), Usage: c.usages[pb.GetMeta().GetName()]}
		n.words = sync.OnceValue(n.findWords)
		if n.State.IsProblem() {
			n.problem = &problem{Kind: "node", Title: n.Title, State: n.State, Link: n.Link(), object: n}
		}
		return n
	}))
	s.Nodes = s.nodes.Sorted
}

// updatePods makes the rows of the changed pods. A row also depends on the pod's node, its Job, its
// diagnosis and its age.
func (s *snapshot) updatePods(c *copied, changed objects) {
	due := map[string]*musterv1.Pod{}
	hasNewDiagnoses := !maps.Equal(s.diagnoses, c.diagnoses)
	for _, p := range s.pods.Sorted {
		_, hasNewNode := changed.nodes[p.nodeKey]
		_, hasNewJob := changed.jobs[p.ownerKey]
		hasNewDiagnosis := hasNewDiagnoses && s.diagnoses[p.meta.GetUid()] != c.diagnoses[p.meta.GetUid()]
		hasAged := p.transient != nil && *p.transient != health.OfPod(p.Pod, s.Time)
		if hasNewNode || hasNewJob || hasNewDiagnosis || hasAged {
			due[objectKey(p.Pod)] = p.Pod
		}
	}
	maps.Copy(due, changed.pods)
	s.diagnoses = c.diagnoses
	s.jobs = s.jobs.With(changed.jobs)
	s.pods = s.pods.With(rowsOf(due, func(_ string, pb *musterv1.Pod) *pod { return s.newPod(pb, c) }))
	s.Pods = s.pods.Sorted
}

func (s *snapshot) newPod(pb *musterv1.Pod, c *copied) *pod {
	meta := pb.GetMeta()
	p := &pod{Pod: pb, row: newRow(meta, health.OfPod(pb, s.Time))}
	p.words = sync.OnceValue(p.findWords)
	if p.State != health.OfPod(pb, s.Time.Add(forever)) {
		p.transient = new(p.State)
	}
	if owner := meta.GetOwner(); owner != nil {
		p.ownerKey = key(meta.GetNamespace(), owner.GetName(), "")
		p.Workload = workloadTitle(meta.GetNamespace(), owner.GetKind()+"/"+owner.GetName())
	}
	kind, name := s.topOwner("Pod", meta)
	p.topWorkload = workloadTitle(meta.GetNamespace(), kind+"/"+name)

	p.nodeKey = key("", cmp.Or(pb.GetNode(), pb.GetSpec().GetNodeName()), "")
	host := c.nodes[p.nodeKey]
	if host != nil {
		p.boundTo = pb.GetNode()
	}
	// Pods stop while their node is still Ready, and therefore not yet retired.
	retiring := host.GetInfo().GetEphemeral() && host.GetInfo().GetShuttingDown()
	if retiring && meta.GetOwner().GetKind() == spec.KindDaemonSet {
		p.State = health.State{Level: health.Neutral, Word: scalein.Status, Reason: "it ends with its ephemeral node"}
		return p
	}
	// The pod may have been unready before its node went silent. The status is as old as the
	// node's.
	if p.State.Word == "Unreachable" {
		p.State.Since = host.GetStatus().GetSince()
	}
	if d := c.diagnoses[meta.GetUid()]; d.word == p.State.Word && d.summary != "" {
		p.State.Reason = d.summary
	}
	if p.State.IsProblem() {
		p.problem = podProblem(p)
	}
	return p
}

// forever is longer than each time limit of a pod.
const forever = 100 * 365 * 24 * time.Hour

func podProblem(p *pod) *problem {
	line := &problem{Kind: "pod", Title: p.Title, State: p.State, Link: p.Link(), object: p}
	if p.State.Word == "Unreachable" {
		line.Of, line.Others = "node "+p.GetNode(), link("node", "name", p.GetNode())
	} else if owner := p.meta.GetOwner(); owner != nil {
		name := title(p.meta.GetNamespace(), owner.GetName())
		line.Of, line.Others = strings.ToLower(owner.GetKind())+" "+name, link("pods", "q", name)
	}
	return line
}

// updateDeployments makes the rows of the changed Deployments.
func (s *snapshot) updateDeployments(changed objects) {
	s.deployments = s.deployments.With(rowsOf(changed.deployments, func(_ string, d *musterv1.Deployment) *row {
		r := newRow(d.GetMeta(), health.OfDeployment(d))
		if r.State.IsProblem() {
			r.problem = &problem{Kind: "deployment", Title: r.Title, State: r.State, Link: link("pods", "q", r.Title), object: d}
		}
		return &r
	}))
}

// updatePublicChecks makes the rows of the changed checks, and of those with a changed target.
func (s *snapshot) updatePublicChecks(c *copied, changed objects) {
	due := map[string]*musterv1.Check{}
	for k, t := range changed.targets {
		check := checkKey(cmp.Or(t, s.publicTargets.Get(k)))
		due[check] = c.checks[check]
	}
	maps.Copy(due, changed.checks)
	s.publicTargets = s.publicTargets.With(changed.targets)
	s.publicChecks = s.publicChecks.With(rowsOf(due, func(k string, pb *musterv1.Check) *publicCheck {
		return newCheck(pb, slices.Collect(s.publicTargets.Values(k)))
	}))
	s.Checks = s.publicChecks.Sorted
}
