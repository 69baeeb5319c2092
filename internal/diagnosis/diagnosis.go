// Package diagnosis explains the latest trouble of a pod or a node for "muster why", also after its
// end.
//
// [Diagnose] is a pure function from an [Input] to a summary and a timeline. diagnosis.go chooses
// what to explain, container.go explains containers, ended.go explains a pod that is healthy again,
// and text.go describes probe attempts and moves. [DiagnoseNode] does the same for a node. Package
// coordinator/api collects the input.
package diagnosis

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

// MaxSteps limits the length of Diagnosis.Steps. The oldest steps are dropped.
const MaxSteps = 64

// MovesAfterPartition is the text for a pod that will move because its node is Partitioned. Such a
// node reaches the coordinator, but the other nodes can't reach it.
const MovesAfterPartition = "the pod stops and moves to another node once its node has been Partitioned for 30s, if witnesses confirm it"

// movesAfterFence is the text for a fenced pod on a Lost node, if nothing else keeps it there.
const movesAfterFence = "the pod is fenced, so it moves when the node's lease has ended: that takes seconds, " +
	"or up to 2.5 minutes after a stop of all coordinators"

// Input is the information about a pod that a diagnosis is based on.
type Input struct {
	Now time.Time
	Pod *spec.Pod
	// Node is the node that the pod is bound to. It is empty if the pod is not bound.
	Node string
	// Epoch is the store revision at which the pod was bound to Node. It is 0 if the pod is not
	// bound.
	Epoch int64
	// Fenced is true if the pod was started on Node with the failover class "fenced", and is not
	// being deleted.
	Fenced bool
	// Status is the pod status as the API shows it.
	Status spec.PodStatus
	// Refusal is the reason why the pod is not scheduled, or why it stays on a node that has failed
	// (is Lost or Partitioned).
	Refusal string
	// Withheld is the reason why the coordinator does not send the pod to the agent of its node, or
	// "".
	Withheld string
	// NodeStatus is the status of the pod's node, or nil if it is unknown.
	NodeStatus *spec.NodeStatus
	// Moves lists the pod's failovers and other moves, oldest first.
	Moves []spec.Failover
	// Probes are the current states of the pod's probes.
	Probes []spec.ProbeState
	// Changes lists the stored changes of the probes' verdicts (their states after the thresholds),
	// oldest first.
	Changes []spec.VerdictChange
	// Events lists the pod's events, in any order.
	Events []spec.Event
	// Histories contains the recent history of each container. It is empty unless FromAgent is
	// true.
	Histories []spec.ContainerHistory
	// FromAgent is true if the agent of the pod's node supplied Histories.
	FromAgent bool
	// AgentError explains why the agent could not be queried. It is used only if FromAgent is
	// false.
	AgentError string
	// Container, if set, limits the diagnosis to one container.
	Container string
	// ShowAnswers adds the bodies of failing HTTP responses to the texts. A body can contain a
	// password, so this must be false for a text that leaves the cluster, such as an alert.
	ShowAnswers bool
}

// Kind classifies the conclusion of a diagnosis.
type Kind uint8

// The values match the API's DiagnosisKind enum.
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

// StepKind classifies a [Step].
type StepKind uint8

// The values match the API's DiagnosisStepKind enum.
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
	Verdict
)

// Diagnosis explains the current state of a pod with a summary and a timeline.
type Diagnosis struct {
	Pod  spec.ObjectName
	UID  string
	Node string
	Kind Kind
	// Summary is the conclusion in one sentence, without timestamps.
	Summary string
	// Since is the time of the event that Summary describes, or zero if the time is unknown.
	Since time.Time
	Steps []Step
	// Notes are hints for the user and caveats, such as missing data.
	Notes     []string
	FromAgent bool
	Time      time.Time
}

// Step is one event in the timeline of a [Diagnosis].
type Step struct {
	// Time is zero if it is unknown.
	Time      time.Time
	Kind      StepKind
	Container string
	Text      string
	// Attempt is set if the step describes a probe attempt. If the step describes a change of a
	// probe's state, Attempt is the attempt that caused the change, if that is known. Otherwise
	// Attempt is nil.
	Attempt *spec.ProbeAttempt
	// Terminated is set only if the step describes a container's termination.
	Terminated *spec.Terminated
	// Phase is set only if the step describes a phase of a failover, such as "detect".
	Phase string
	// Duration depends on the step's kind. It is the length of a failover phase, the delay before a
	// restart, or the grace period for stopping.
	Duration time.Duration
	// Repeats is the number of equal steps that followed this one, and were folded into it. The
	// other fields except Time then describe the last of them.
	Repeats int
	// span is the time from the first to the last of the folded steps.
	span time.Duration
}

// Diagnose returns the diagnosis of a pod. Input.Now and Input.Pod are required, and all other
// fields are optional.
func Diagnose(f *Input) Diagnosis {
	t := &builder{Input: f, out: Diagnosis{Pod: f.Pod.Key(), UID: f.Pod.UID, Node: f.Node, FromAgent: f.FromAgent, Time: f.Now}}
	t.build()
	t.addChanges()
	t.addWarnings()
	t.addProbeErrors()
	t.out.Steps = fold(t.out.Steps)
	if n := len(t.out.Steps); n > MaxSteps {
		t.out.Steps = t.out.Steps[n-MaxSteps:]
		t.note("%d earlier steps are omitted", n-MaxSteps)
	}
	return t.out
}

func (t *builder) build() {
	if !t.FromAgent && t.Node != "" {
		t.note("the agent of node %s could not be queried: %s; showing the stored changes, because single probe attempts are not available",
			t.Node, t.AgentError)
	}
	switch {
	case t.Withheld != "":
		t.conclude(Pending, time.Time{}, "the pod waits: "+t.Withheld)
	case t.Pod.Deleting():
		t.explainDeleting()
	case t.Node == "":
		t.explainPending()
	case t.Status.Phase.Final():
		t.explainFinished()
	case t.NodeStatus != nil && t.NodeStatus.Verdict != "" && t.NodeStatus.Verdict != spec.VerdictReady:
		t.explainNode()
	case t.explainDeferredRestart():
	case t.explainProblem():
	default:
		t.explainHealthy()
	}
}

// addChanges inserts the stored changes of the probes' states into the timeline. If the agent has
// answered, the timeline already has the single probe attempts on the current node. addChanges then
// skips the changes on that node.
func (t *builder) addChanges() {
	for _, c := range t.Changes {
		shownByAttempts := t.FromAgent && c.Epoch == t.Epoch
		otherContainer := t.Container != "" && c.Container != t.Container
		if shownByAttempts || otherContainer {
			continue
		}
		step := Step{Time: c.Time, Kind: Verdict, Container: c.Container, Text: t.changeText(&c)}
		if c.Cause != nil {
			step.Attempt = &spec.ProbeAttempt{ID: spec.ProbeID{PodUID: t.Pod.UID, Container: c.Container, Kind: c.Kind}, Attempt: *c.Cause}
		}
		t.insert(step)
	}
}

// addWarnings inserts warning events into the timeline: a limit that was hit, a permission that was
// denied, or data that was left behind. A pod can keep running after these, so its status may not
// show them.
func (t *builder) addWarnings() {
	for _, e := range slices.SortedFunc(slices.Values(t.Events), func(a, b spec.Event) int { return a.LastTime.Compare(b.LastTime) }) {
		_, name, _ := strings.Cut(strings.TrimSuffix(e.Involved.FieldPath, "}"), "{")
		leftBehind := e.Reason == spec.ReasonDataLeftBehind
		sandboxFails := e.Reason == spec.ReasonSandboxFailed && t.out.Kind == Starting
		lacksPullSecret := e.Reason == spec.ReasonPullSecretMissing && t.out.Kind != Healthy
		relevant := leftBehind || sandboxFails || lacksPullSecret || e.IsLimitHit() || e.IsDenial()
		alreadyShown := e.Reason == spec.ReasonOOMKilled && t.out.Kind == OOMKilled
		otherContainer := t.Container != "" && name != "" && name != t.Container
		if !relevant || alreadyShown || otherContainer {
			continue
		}
		t.insert(Step{Time: e.LastTime, Kind: State, Container: name, Text: e.Message})
		switch {
		case t.out.Kind != Healthy:
		case leftBehind:
			t.conclude(Healthy, t.out.Since, "the pod is ready, but it runs without its earlier data")
		case e.IsDenial():
			t.conclude(Healthy, e.LastTime, "the pod is ready, but it lacked a permission when it started ("+e.Reason+")")
		default:
			t.conclude(Healthy, e.LastTime, "the pod is ready, but it has hit a limit ("+e.Reason+")")
		}
	}
}

// addProbeErrors adds the probes that can't run to the summary. Such a probe causes no restart, and
// does not change the readiness. So the rest of the diagnosis does not show it.
func (t *builder) addProbeErrors() {
	c := t.Status.Condition(spec.ConditionProbeErrored)
	if c == nil || c.Status != spec.ConditionTrue {
		return
	}
	outOfDate := slices.Contains([]Kind{Pending, Node, Deleting, Finished}, t.out.Kind)
	inContainer := func(p spec.ProbeState) bool { return p.ID.Container == t.Container && p.ErroredReason != "" }
	otherContainer := t.Container != "" && !slices.ContainsFunc(t.Probes, inContainer)
	if outOfDate || otherContainer {
		return
	}
	what := "a probe can't run: " + c.Message
	if t.out.Kind == Healthy {
		t.conclude(Healthy, c.TransitionTime, "the pod is ready, but "+what)
	} else {
		t.out.Summary += "; " + what
	}
	t.insert(Step{Time: c.TransitionTime, Kind: State, Text: what})
	t.note(`a probe that can't run neither passes nor fails: correct it in the manifest, and run "muster apply -f FILE"`)
}

// insert adds a step to the timeline, before the first later step.
func (t *builder) insert(step Step) {
	at := slices.IndexFunc(t.out.Steps, func(s Step) bool { return s.Time.IsZero() || s.Time.After(step.Time) })
	if at < 0 {
		at = len(t.out.Steps)
	}
	t.out.Steps = slices.Insert(t.out.Steps, at, step)
}

func (t *builder) explainDeleting() {
	since := t.Pod.DeleteTime
	t.conclude(Deleting, since, "the pod is being deleted")
	if t.Node != "" && t.Refusal != "" {
		t.out.Summary += ", but " + t.Refusal
	}
	t.step(Step{Time: since, Kind: Requested, Text: "deletion requested with a grace period of " + durationText(t.Pod.DeleteGrace),
		Duration: t.Pod.DeleteGrace})
	if c, e := t.lastTermination(); e != nil {
		t.addTermination(c, e)
	}
}

func (t *builder) explainPending() {
	why := cmp.Or(t.Refusal, "the scheduler has not placed it yet")
	since := t.Pod.CreateTime
	if m := t.lastMove(); m != nil && m.To == "" {
		since = m.Time
		t.addMove(m)
	}
	t.conclude(Pending, since, "the pod is not scheduled: "+why)
	t.step(Step{Time: since, Kind: State, Text: "waiting for a node: " + why})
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
	for _, text := range t.whatThePodAwaits() {
		t.step(Step{Time: n.Since, Kind: State, Text: text})
	}
	if m := t.lastMove(); m != nil && m.From == t.Node {
		t.addMove(m)
	}
}

// whatThePodAwaits returns why a pod stays on its failed node, or when it moves. The result is
// empty if there is nothing to say.
func (t *builder) whatThePodAwaits() (texts []string) {
	if t.Refusal != "" {
		return []string{"stays on the node: " + t.Refusal}
	}
	node := t.NodeStatus
	if node.Verdict == spec.VerdictPartitioned {
		texts = append(texts, MovesAfterPartition)
	}
	// A rollout may keep the pod on its failed node. Only the leader's control loop knows about
	// this. It reports the reason in a FailoverWaits event, so show that event.
	for _, e := range t.Events {
		if e.Reason == "FailoverWaits" && !e.LastTime.Before(node.Since) {
			texts = append(texts, e.Message)
		}
	}
	if len(texts) == 0 && node.Verdict == spec.VerdictLost && t.Fenced {
		return []string{movesAfterFence}
	}
	return texts
}

func (t *builder) explainFinished() {
	word := "succeeded"
	if t.Status.Phase == spec.PhaseFailed {
		word = "failed"
	}
	what := "the pod has " + word + " and will not be restarted"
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

// explainDeferredRestart reports whether a restart after a liveness failure has to wait. Liveness
// probes may restart at most half of a Deployment's pods at a time. If the restart waits,
// explainDeferredRestart fills in the diagnosis.
func (t *builder) explainDeferredRestart() bool {
	c := t.Status.Condition(spec.ConditionRestartDeferred)
	if c == nil || c.Status != spec.ConditionTrue || t.Container != "" {
		return false
	}
	t.conclude(Liveness, c.TransitionTime, "a liveness probe fails, and the restart is deferred: "+c.Message)
	for _, sc := range t.containers() {
		if results := t.resultsOf(sc, spec.Liveness, ""); consecutiveFailures(results) > 0 {
			t.addResults(sc, spec.Liveness, "")
		}
	}
	t.step(Step{Time: c.TransitionTime, Kind: State, Text: "the restart is deferred: " + c.Message})
	slices.SortStableFunc(t.out.Steps, func(a, b Step) int { return a.Time.Compare(b.Time) })
	return true
}
