// Package story tells what led to where a pod stands: its last restart, unreadiness or move. It is pure: facts in, steps out. Who
// gathers the facts is coordinator/api; who prints the steps is internal/cli.
package diagnosis

import (
	"slices"
	"time"

	"github.com/musterhq/muster/internal/spec"
)

// MaxSteps bounds the steps of a story; of a longer one the oldest are left out.
const MaxSteps = 64

// Input are what a story is told from.
type Input struct {
	Now time.Time
	Pod *spec.Pod
	// Node is the node that the pod is bound to, empty for none.
	Node string
	// Status is the one to show.
	Status spec.PodStatus
	// Stop is set while its holder is asked to stop it.
	Stop *spec.Stop
	// Refusal says why the pod is bound to no node, or why it does not leave a lost one.
	Refusal string
	// NodeStatus is what is believed of the node; nil when nothing is.
	NodeStatus *spec.NodeStatus
	// Moves are the pod's, oldest first.
	Moves []spec.Failover
	// Probes are what is believed of its probes.
	Probes []spec.ProbeState
	// Histories is what is known of its containers: by the agent, or without its Ends, by what the coordinator has.
	Histories []spec.ContainerHistory
	// FromAgent: the agent was asked. Otherwise Unasked says why it could not be.
	FromAgent  bool
	AgentError string
	// Container chooses one; empty: all.
	Container string
}

// Kind is what a story is about.
type Kind uint8

// The kinds of stories, as the API's StoryKind has them.
const (
	Healthy Kind = iota + 1
	Pending
	Starting
	Liveness
	Startup
	OOMKilled
	Crashed
	Hook
	Stopped
	Moved
	Unready
	Node
	Deleting
	Finished
)

// StepKind is what a step tells of.
type StepKind uint8

// The kinds of steps, as the API's StoryStepKind has them.
const (
	Started StepKind = iota + 1
	Attempt
	Kill
	Ended
	Output
	Backoff
	Phase
	State
	Requested
)

// Diagnosis is what led to where a pod stands.
type Diagnosis struct {
	Pod  spec.ObjectName
	UID  string
	Node string
	Kind Kind
	// Summary is one sentence without times.
	Summary string
	// Since is when that happened; zero when it is not known.
	Since time.Time
	Steps []Step
	// Notes say what limits the story.
	Notes     []string
	FromAgent bool
	Time      time.Time
}

// Step is one step.
type Step struct {
	// Time is zero where it is not known.
	Time      time.Time
	Kind      StepKind
	Container string
	Text      string
	// Attempt is set for Attempt, Terminated for Ended, Phase for Phase.
	Attempt    *spec.ProbeAttempt
	Terminated *spec.Terminated
	Phase      string
	// Duration is that of a Phase or a Backoff, or the grace of a Kill.
	Duration time.Duration
}

// Diagnose makes the story.
func Diagnose(f *Input) Diagnosis {
	t := &builder{Input: f, out: Diagnosis{Pod: f.Pod.Key(), UID: f.Pod.UID, Node: f.Node, FromAgent: f.FromAgent, Time: f.Now}}
	t.build()
	if n := len(t.out.Steps); n > MaxSteps {
		t.out.Steps = t.out.Steps[n-MaxSteps:]
		t.note("the story has %d more steps before these", n-MaxSteps)
	}
	return t.out
}

func (t *builder) build() {
	if !t.FromAgent && t.Node != "" {
		t.note("the agent of node %s was not asked: %s; what follows is what the coordinator last had", t.Node, t.AgentError)
	}
	verdict := spec.Verdict("")
	if t.NodeStatus != nil {
		verdict = t.NodeStatus.Verdict
	}
	switch {
	case t.Pod.Deleting():
		t.explainDeleting()
	case t.Node == "":
		t.explainPending()
	case t.Status.Phase.Final():
		t.explainFinished()
	case verdict != "" && verdict != spec.VerdictReady:
		t.explainNode()
	case t.explainDeferredRestart():
	case t.explainProblem():
	default:
		t.explainHealthy()
	}
}

func (t *builder) explainDeleting() {
	since := t.Pod.DeleteTime
	t.conclude(Deleting, since, "the pod is being deleted")
	t.step(Step{Time: since, Kind: Requested, Text: "deletion was asked for, with a grace of " + durationText(t.Pod.DeleteGrace), Duration: t.Pod.DeleteGrace})
	if c, e := t.lastTermination(); e != nil {
		t.addTermination(c, e)
	}
}

func (t *builder) explainPending() {
	why := t.Refusal
	if why == "" {
		why = "it was not placed yet"
	}
	since := t.Pod.CreateTime
	if m := t.lastMove(); m != nil && m.To == "" {
		since = m.Time
		t.addMove(m)
	}
	t.conclude(Pending, since, "the pod is on no node: "+why)
	t.step(Step{Time: since, Kind: State, Text: "waits for a node: " + why})
}

func (t *builder) explainNode() {
	n := t.NodeStatus
	what := "node " + t.Node + " is " + string(n.Verdict)
	if n.Cause != "" {
		what += ": " + n.Cause
	}
	t.conclude(Node, n.Since, what)
	if c, e := t.lastTermination(); e != nil {
		t.addTermination(c, e)
	}
	for _, sc := range t.containers() {
		t.addResults(sc, 0, "")
	}
	t.step(Step{Time: n.Since, Kind: State, Text: what})
	if t.Refusal != "" {
		t.step(Step{Time: n.Since, Kind: State, Text: "stays there: " + t.Refusal})
	}
	if m := t.lastMove(); m != nil && m.From == t.Node {
		t.addMove(m)
	}
}

func (t *builder) explainFinished() {
	word := "succeeded"
	if t.Status.Phase == spec.PhaseFailed {
		word = "failed"
	}
	what := "the pod has " + word + " and is not started again"
	if t.Status.Reason != "" {
		what += ": " + t.Status.Reason
	}
	if t.Status.Message != "" {
		what += ": " + t.Status.Message
	}
	t.conclude(Finished, time.Time{}, what)
	if c, e := t.lastTermination(); e != nil {
		t.out.Since = e.FinishedAt
		t.addTermination(c, e)
	}
}

// explainDeferredRestart is for a pod whose liveness fails and whose restart is held; false for others.
func (t *builder) explainDeferredRestart() bool {
	c := t.Status.Condition(spec.ConditionRestartHeld)
	if c == nil || c.Status != spec.ConditionTrue || t.Container != "" {
		return false
	}
	t.conclude(Liveness, c.TransitionTime, "a liveness probe fails, and the restart is held: "+c.Message)
	for _, sc := range t.containers() {
		if results := t.resultsOf(sc, spec.Liveness, ""); consecutiveFailures(results) > 0 {
			t.addResults(sc, spec.Liveness, "")
		}
	}
	t.step(Step{Time: c.TransitionTime, Kind: State, Text: "the restart is held: " + c.Message})
	slices.SortStableFunc(t.out.Steps, func(a, b Step) int { return a.Time.Compare(b.Time) })
	return true
}

// explainHealthy is for a pod that is well: the last thing that has happened to it.
func (t *builder) explainHealthy() {
	m := t.lastMove()
	c, e := t.lastTermination()
	ready := t.Status.Condition(spec.ConditionReady)
	switch {
	case m != nil && m.To == t.Node && (e == nil || e.FinishedAt.Before(m.Time)):
		t.conclude(Moved, m.Time, "the pod moved from "+m.From+" to "+m.To+": "+causeText(m))
		t.addMove(m)
	case e != nil:
		t.explainTermination(c, e)
		t.addRestart(c)
	default:
		since := t.Status.StartTime
		if ready != nil && ready.Status == spec.ConditionTrue {
			since = ready.TransitionTime
		}
		t.conclude(Healthy, since, "nothing has happened to the pod since it became ready")
		for _, sc := range t.containers() {
			if st := t.Status.Container(sc.Name); st != nil && st.State.Running != nil {
				t.step(Step{Time: st.State.Running.StartedAt, Kind: Started, Container: sc.Name, Text: "started"})
			}
		}
		t.step(Step{Time: since, Kind: State, Text: "ready"})
	}
}
