package diagnosis

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// briefAbsence is how long an agent may be away during its restart or a takeover.
	briefAbsence = 30 * time.Second
	// seriousFor is how long a trouble that affected pods takes precedence over later harmless
	// ones.
	seriousFor = 24 * time.Hour
	// maxPodSteps limits the steps about pods. The rest of MaxSteps is for the node's own steps.
	maxPodSteps = MaxSteps - 12
	// maxListedNodes limits the names of nodes in one text.
	maxListedNodes = 5
)

// NodeInput is the information about a node that a diagnosis is based on.
type NodeInput struct {
	Now  time.Time
	Name string
	// Status is nil if the leader has not judged the node yet.
	Status *spec.NodeStatus
	// Cordon is the node's latest cordon, or nil.
	Cordon *spec.NodeCordon
	// Moves lists the moves from the node, oldest first.
	Moves []spec.Failover
	// Pods has the unfinished pods that are on the node, or have the owner of a pod in Cordon.
	Pods []PlacedPod
}

// PlacedPod is a pod with its node.
type PlacedPod struct {
	*spec.Pod
	// Node is empty if the pod is not bound.
	Node string
}

// NodeDiagnosis explains the latest trouble of a node with a summary and a timeline.
type NodeDiagnosis struct {
	Node string
	// Summary is the conclusion in one sentence, without timestamps.
	Summary string
	// Since and EndTime limit the time that Summary describes. EndTime is zero while it lasts.
	Since, EndTime time.Time
	Steps          []Step
	Notes          []string
	Time           time.Time
}

// episode is a trouble or a cordon of a node.
type episode struct {
	// end is zero while the episode lasts.
	start, end time.Time
	summary    string
	// harmless is true if the episode has not affected the node's pods.
	harmless bool
	// own has the steps of the node, and pods has one step for each of its pods.
	own, pods []Step
}

// DiagnoseNode returns the diagnosis of a node. The summary describes the latest episode, and the
// timeline also has the others of the last day.
func DiagnoseNode(in *NodeInput) NodeDiagnosis {
	out := NodeDiagnosis{Node: in.Name, Time: in.Now, Summary: "its agent has not connected yet"}
	var episodes []episode
	if in.Status != nil {
		out.Summary = "the node is Ready, and no trouble is recorded"
		out.Since = in.Status.Since
		// A status from version 0.1.0 has only a verdict. TroublesAfter adds its trouble.
		for _, trouble := range in.Status.TroublesAfter(in.Status) {
			episodes = append(episodes, in.troubleEpisode(&trouble))
		}
		if in.Status.Paths.Cause() != "" {
			out.Notes = append(out.Notes, in.Status.Paths.Message)
		}
	}
	if in.Cordon != nil {
		episodes = append(episodes, in.cordonEpisode())
	}
	if len(episodes) == 0 {
		return out
	}
	in.sortByRelevance(episodes)
	out.Summary = episodes[0].summary
	out.Since, out.EndTime = episodes[0].start, episodes[0].end
	var pods []Step
	for i, e := range episodes {
		if i == 0 || in.isRecent(&e) {
			out.Steps = append(out.Steps, e.own...)
			pods = append(pods, e.pods...)
		}
	}
	if len(pods) > maxPodSteps {
		out.Notes = append(out.Notes, fmt.Sprintf(`%d more pods are omitted: see "muster get failovers"`, len(pods)-maxPodSteps))
		pods = pods[:maxPodSteps]
	}
	out.Steps = append(out.Steps, pods...)
	slices.SortStableFunc(out.Steps, func(a, b Step) int { return a.Time.Compare(b.Time) })
	out.Steps = slices.Compact(out.Steps) // two episodes may have the same pod
	return out
}

func (in *NodeInput) isRecent(e *episode) bool {
	return e.end.IsZero() || in.Now.Sub(e.end) < seriousFor
}

// sortByRelevance puts the recent episodes that are not harmless first. Within both groups, those
// that last keep their order, and the others follow with the latest end first.
func (in *NodeInput) sortByRelevance(episodes []episode) {
	group := func(e *episode) int {
		serious := !e.harmless && in.isRecent(e)
		switch {
		case serious && e.end.IsZero():
			return 0
		case serious:
			return 1
		case e.end.IsZero():
			return 2
		}
		return 3
	}
	slices.SortStableFunc(episodes, func(a, b episode) int { return cmp.Or(group(&a)-group(&b), b.end.Compare(a.end)) })
}

func (in *NodeInput) troubleEpisode(trouble *spec.NodeTrouble) episode {
	e := episode{
		start: trouble.StartTime, end: trouble.EndTime, summary: "the node " + troubleText(trouble), own: troubleSteps(in.Name, trouble),
	}
	var targets []string
	for _, m := range in.Moves {
		// A node that shuts down moves its pods shortly before its verdict changes.
		before := placedAt(&m).Before(e.start) && m.Cause != "shutdown"
		after := !e.end.IsZero() && placedAt(&m).After(e.end) && m.Time.After(e.start)
		if m.FollowsLoss(e.start) && !before && !after {
			e.pods = append(e.pods, moveStep(&m))
			targets = append(targets, m.To)
		}
	}
	if e.end.IsZero() {
		e.summary = "the node is " + string(in.Status.Verdict) + suffix(in.Status.Cause)
		for _, p := range in.Pods {
			if p.Node == in.Name {
				e.pods = append(e.pods, in.stayStep(p.Key()))
			}
		}
	} else {
		e.harmless = !trouble.PodsNotReady && len(targets) == 0 && e.end.Sub(e.start) < briefAbsence
	}
	switch {
	case len(targets) == 0:
		e.summary += "; no move of a pod is recorded"
	case slices.Contains(targets, ""):
		e.summary += "; " + english.Plural(len(targets), "pod", "") + " left it"
	default:
		e.summary += "; " + english.Plural(len(targets), "pod", "") + " moved to " + nodesText(targets)
	}
	return e
}

func (in *NodeInput) cordonEpisode() episode {
	e := episode{start: in.Cordon.StartTime, end: in.Cordon.EndTime}
	left := 0
	for _, p := range in.Cordon.Pods {
		stays := func(other PlacedPod) bool { return other.UID == p.UID && other.Node == in.Name }
		failedOver := func(m spec.Failover) bool {
			return m.PodUID == p.UID && m.FollowsLoss(e.start) && placedAt(&m).After(e.start)
		}
		switch {
		case slices.ContainsFunc(in.Moves, failedOver):
			// The node has failed during the cordon. That trouble lists the pod.
		case e.end.IsZero() && slices.ContainsFunc(in.Pods, stays):
			e.pods = append(e.pods, in.stayStep(spec.ObjectName{Namespace: p.Namespace, Name: p.Name}))
		default:
			e.pods = append(e.pods, in.evictionStep(&p))
			left++
		}
	}
	e.harmless = left == 0
	state := "cordoned"
	if left > 0 {
		state = "drained"
	}
	e.summary = "the node is " + state
	e.own = []Step{{Time: e.start, Kind: Requested, Text: "node " + in.Name + " was cordoned"}}
	if !e.end.IsZero() {
		e.summary = "the node was " + state + " for " + lengthText(e.end.Sub(e.start))
		e.own = append(e.own, Step{Time: e.end, Kind: Requested, Text: "node " + in.Name + " was uncordoned"})
	}
	switch {
	case left > 0 && len(in.Cordon.Pods) == spec.MaxCordonedPods:
		e.summary += "; at least " + english.Plural(left, "pod", "") + " left it"
	case left > 0:
		e.summary += "; " + english.Plural(left, "pod", "") + " left it"
	}
	return e
}

// evictionStep describes where a pod of a cordoned node went. A pod with an owner does not move.
// The owner creates another pod, and nothing records which one. So the step names the nodes of all
// pods that the owner has created since the cordon.
func (in *NodeInput) evictionStep(p *spec.CordonedPod) Step {
	start := in.Cordon.StartTime
	for _, m := range in.Moves {
		if m.PodUID == p.UID && !placedAt(&m).Before(start) {
			return moveStep(&m)
		}
	}
	var owner string
	var nodes []string
	for _, other := range in.Pods {
		sameOwner := other.Owner != nil && other.Owner.UID == p.Owner
		if sameOwner && !other.CreateTime.Before(start.Truncate(time.Second)) && other.UID != p.UID {
			owner = strings.ToLower(other.Owner.Kind) + "/" + other.Owner.Name
			nodes = append(nodes, other.Node)
		}
	}
	text := "pod " + p.Namespace + "/" + p.Name + " left the node"
	if len(nodes) > 0 {
		text += "; the newer pods of " + owner + " are on " + nodesText(nodes)
	}
	return Step{Time: start, Kind: State, Text: text}
}

func (in *NodeInput) stayStep(pod spec.ObjectName) Step {
	return Step{Time: in.Now, Kind: State, Text: "pod " + pod.String() + " is still on the node"}
}

// placedAt returns when a pod that moved was bound to its new node.
func placedAt(m *spec.Failover) time.Time {
	p := &m.Phases
	return m.Time.Add(max(p.Detect, 0) + max(p.Confirm, 0) + max(p.Fence, 0) + max(p.Place, 0))
}

func moveStep(m *spec.Failover) Step {
	text := "pod " + m.Pod.String() + " moved to " + m.To
	if m.To == "" { // the pod may still wait, or may have been deleted
		text = "pod " + m.Pod.String() + " left the node; no new node is recorded"
	}
	if p := &m.Phases; p.Ready >= 0 {
		text += ", and was ready " + durationText(max(p.Deliver, 0)+max(p.Start, 0)+p.Ready) + " later"
	}
	return Step{Time: placedAt(m), Kind: State, Text: text}
}

// nodesText lists each node once. An empty name stands for a pod that is not bound.
func nodesText(nodes []string) string {
	nodes = slices.Compact(slices.Sorted(slices.Values(nodes)))
	nodes = slices.DeleteFunc(nodes, func(name string) bool { return name == "" })
	if more := len(nodes) - maxListedNodes; more > 0 {
		nodes = append(nodes[:maxListedNodes], fmt.Sprintf("%d more", more))
	}
	return cmp.Or(english.WordSeries(nodes, "and"), "no node yet")
}

// troubleText describes an ended trouble. It completes a sentence that starts with "node NAME".
func troubleText(t *spec.NodeTrouble) string {
	return "was " + string(t.Verdict) + " for " + lengthText(t.EndTime.Sub(t.StartTime)) + suffix(t.Cause)
}

func troubleSteps(node string, t *spec.NodeTrouble) []Step {
	steps := []Step{{Time: t.StartTime, Kind: State, Text: "node " + node + " stopped being Ready, and became " + string(t.Verdict)}}
	if !t.EndTime.IsZero() {
		steps = append(steps, Step{Time: t.EndTime, Kind: State, Text: "node " + node + " was Ready again"})
	}
	return steps
}

// suffix returns a cause with a colon before it, or "" for an empty cause.
func suffix(cause string) string {
	if cause == "" {
		return ""
	}
	return ": " + cause
}
