package ui

import (
	"slices"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/ui/health"
	"github.com/musterhq/muster/ui/kept"
)

// problem is what the overview says about an object that needs attention.
type problem struct {
	State health.State
	// Kind and Title name the object, and URL is set if that is a target.
	Kind, Title, URL string
	// Of names the owner of the object, such as "check shop".
	Of string
	// Link is the URL of the object's view. Others is the URL of a view that lists all objects of
	// its owner.
	Link, Others string
	// Runbook is the URL of the check's runbook, or "".
	Runbook string
	// object is nil for a problem of the whole cluster.
	object any
}

// problemLine is one line of the overview. Objects that have the same owner and the same status
// share one line, which has the problem of the first.
type problemLine struct {
	*problem
	Count int
}

// problemList has the problems of one kind of object.
type problemList struct {
	lines    []problemLine
	headline health.Headline
}

// add gives a state its own line, if it is a problem. total is the number of objects of its kind.
func (l *problemList) add(total int, p *problem) {
	if p.State.IsProblem() {
		l.headline.Add(p.Kind, total, p.State)
		l.lines = append(l.lines, problemLine{p, 1})
	}
}

// addProblems builds the overview's list and its headline. Causes come before their effects: the
// cluster, nodes, targets and pods.
func (s *snapshot) addProblems(c *copied) {
	pods := summary(s, "problems of pods", s.Pods, rowProblems)
	for _, line := range first(pods.lines, maxExplained) {
		s.unexplained = append(s.unexplained, line.object.(*pod))
	}
	lists := []problemList{
		s.clusterProblems(c),
		summary(s, "problems of nodes", s.Nodes, rowProblems),
		summary(s, "problems of targets", s.Targets, rowProblems),
		pods,
		summary(s, "problems of deployments", s.deployments.Sorted, rowProblems),
		kept.Result(s.summaries, "problems of jobs", []any{s.jobs}, func() problemList { return jobProblems(c.jobs) }),
	}
	var h health.Headline
	for _, l := range lists {
		s.Problems = append(s.Problems, l.lines...)
		h = append(h, l.headline...)
	}
	slices.SortStableFunc(s.Problems, func(a, b problemLine) int { return int(b.State.Level - a.State.Level) })
	s.Headline = h.Sentence("Nothing is wrong")
	if len(s.Problems)+len(s.Targets)+len(s.Pods) == 0 {
		s.Headline = health.State{Level: health.Neutral, Word: "There are no checks or pods yet"}
	}
}

// clusterProblems returns the problems of the cluster and its coordinators. It also sets
// NoReceiver.
func (s *snapshot) clusterProblems(c *copied) (l problemList) {
	if why := c.status.GetFrozenReason(); why != "" {
		reason := why + `. If the nodes are really down, run "muster resume".`
		frozen := health.State{Level: health.Failing, Word: "Frozen", Reason: reason, Claim: "failover is frozen"}
		l.add(0, &problem{Title: "Failover", State: frozen})
	}
	if c.status != nil && !c.status.GetWritable() {
		l.add(0, &problem{Title: "Store", State: health.State{Level: health.Failing, Word: "Read-only", Claim: "the store is read-only"}})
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
		l.add(0, &problem{Title: "Cluster", State: health.State{Level: health.Warning, Word: "Warning", Reason: w, Claim: claim}})
	}
	for _, co := range c.coordinators.GetCoordinators() {
		state := health.OfCoordinator(co)
		if state.Level == health.Failing {
			state.Reason += ". The quorum is " + display.Quorum(c.coordinators.GetFailuresTolerated())
		}
		line := &problem{Kind: "coordinator", Title: co.GetName(), State: state, Link: link("nodes"), object: co}
		l.add(len(c.coordinators.GetCoordinators()), line)
	}
	return l
}

// rowProblems returns the problems in a sorted list of rows.
func rowProblems[R hasRow](list []R) (l problemList) {
	type lineID struct{ owner, status string }
	positions := map[lineID]int{}
	for _, r := range problemsOf(list) {
		p := r.base().problem
		l.headline.Add(p.Kind, len(list), p.State)
		// The cluster's warnings already have one line for all nodes that are blocked for the same
		// reason.
		if p.State.Claim == health.ClaimBlocked {
			continue
		}
		id := lineID{p.Of, p.State.Word}
		if i, found := positions[id]; found && p.Of != "" {
			l.lines[i].Count++
			continue
		}
		positions[id] = len(l.lines)
		l.lines = append(l.lines, problemLine{p, 1})
	}
	return l
}

func jobProblems(jobs map[string]*musterv1.Job) (l problemList) {
	for _, j := range health.FailedJobs(jobs) {
		name := title(j.GetMeta().GetNamespace(), j.GetMeta().GetName())
		end := kind.JobCondition(j, spec.JobFailed)
		failed := health.State{
			Level: health.Failing, Word: "Failed", Reason: end.GetMessage(), Since: end.GetTransitionTime(), Claim: "has failed",
		}
		l.add(len(jobs), &problem{Kind: "job", Title: name, State: failed, Link: link("pods", "q", name), object: j})
	}
	return l
}

// problemsOf returns the rows that are problems. The list must be sorted with the problems first.
func problemsOf[R hasRow](list []R) []R {
	if i := slices.IndexFunc(list, func(r R) bool { return !r.base().State.IsProblem() }); i >= 0 {
		return list[:i]
	}
	return list
}
