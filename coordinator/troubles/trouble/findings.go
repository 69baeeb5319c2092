package trouble

import (
	"cmp"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/spec"
)

// Pod is the state of one pod of a workload.
type Pod struct {
	*spec.Pod
	// Node and Epoch describe the pod's binding. They are zero if it has none.
	Node  string
	Epoch int64
	// Status is the last status for that binding, whatever has happened to the node since.
	Status spec.PodStatus
	// Stop is the leader's request to leave the node, or nil.
	Stop *spec.Stop
	// Changes has the stored changes of the probes' verdicts, oldest first.
	Changes []spec.VerdictChange
	// Withheld says why the node's new agent does not get the pod. It is usually empty.
	Withheld string
	// Unreported is true if the node has not reported the pod since the store was restored.
	Unreported bool
}

// Node is the state of a node. It is zero for a node that does not exist.
type Node struct {
	Status                 spec.NodeStatus
	Cordoned, ShuttingDown bool
}

// inDoubt reports whether the leader only can't see the node, so that its pods may still work.
func (n *Node) inDoubt() bool {
	return n.Status.Partition == "" && (n.Status.Verdict == spec.VerdictUnreachable || n.Status.Frozen)
}

// finding is one thing that is wrong with one pod, or has happened to it.
type finding struct {
	Key
	message, answer string
	// occurred distinguishes the occurrences of a cause. It comes from the agent's clock, so it is
	// only compared for equality, unless isFenced is true.
	occurred time.Time
	// verdict is that of the node, if the node is the cause.
	verdict spec.Verdict
	// lasts is false for a past event, such as the exit of a container that runs again.
	lasts bool
	// isFenced is true if the container was stopped because its node's lease expired.
	isFenced bool
	// tentative is true if the pod may only be slow to start.
	tentative bool
	// since is when the Tracker first saw the finding.
	since        time.Time
	pod, movedTo string
}

// isRepeatOf reports whether f adds nothing to an earlier finding of the same pod. The text of a
// container's finding may change without a new event: a pull is retried, or the verdict that
// explains an exit leaves the probe's history.
func (f *finding) isRepeatOf(earlier finding) bool {
	switch {
	case !f.occurred.IsZero():
		return f.Container == earlier.Container && f.occurred.Equal(earlier.occurred)
	case f.Node != "":
		return f.Key == earlier.Key && f.verdict == earlier.verdict
	}
	return f.Key == earlier.Key
}

// withDetail appends the detail to a text, if there is one.
func withDetail(text, detail string) string { return strings.TrimSuffix(text+": "+detail, ": ") }

// nodeFinding says why a pod can't serve on the named node, or has to leave it.
func nodeFinding(name string, n *Node) finding {
	reason, what := Moved, "had to give up pods"
	switch {
	case n.ShuttingDown:
		reason, what = NodeLost, "was shut down"
	case n.Status.Verdict == spec.VerdictLost:
		reason, what = NodeLost, withDetail("was Lost", n.Status.Cause)
	case n.Status.Partition != "":
		reason, what = Partitioned, withDetail("was Partitioned", n.Status.Partition)
	case n.Status.PodsNotReady:
		reason, what = NodeLost, withDetail("was "+string(n.Status.Verdict), n.Status.Cause)
	case n.Status.Verdict == "":
		reason, what = NodeLost, "was deleted"
	case n.Cordoned:
		reason, what = Drain, "was drained"
	}
	return finding{Key: Key{Reason: reason, Node: name}, message: "node " + name + " " + what, verdict: n.Status.Verdict, lasts: true}
}

// displacement returns the finding for a pod that does not serve because of its node n, or nil.
func (p *Pod) displacement(n *Node) *finding {
	stillReached := p.Spec.HostNetwork && n.Status.ServesHostNetwork()
	isCutOff := n.Status.PodsNotReady && !stillReached
	isShutDown := n.ShuttingDown && !p.Status.Ready()
	switch {
	case p.Status.Phase.Final():
		return nil
	case p.Withheld != "":
		return &finding{Key: Key{Reason: NodeLost, Node: p.Node}, message: p.Withheld, lasts: true}
	case isCutOff, isShutDown:
		return new(nodeFinding(p.Node, n))
	case p.Stop == nil:
		return nil
	}
	f := nodeFinding(p.Node, n)
	if f.Reason == Moved {
		f.message += " (" + p.Stop.Reason + ")"
	}
	return &f
}

// routineWaits lists the values of Waiting.Reason that name no fault of their own.
var routineWaits = []string{"", "CrashLoopBackOff", "ContainerCreating", "PodInitializing", "LeaseExpired", "RestartingAllContainers"}

// findings returns what the pod's status and its probes show.
func (p *Pod) findings() (all []finding) {
	for _, c := range p.Spec.AllContainers() {
		status := p.Status.Container(c.Name)
		if status == nil {
			continue
		}
		if end := cmp.Or(status.State.Terminated, status.Last.Terminated); end != nil && !p.isExpected(c, end) {
			f := p.exitFinding(c, end)
			f.occurred = end.FinishedAt
			f.isFenced = end.Reason == "LeaseExpired"
			f.lasts = status.State.Running == nil && !p.Status.Phase.Final()
			all = append(all, f)
		}
		if w := status.State.Waiting; w != nil && !slices.Contains(routineWaits, w.Reason) && !p.Status.Phase.Final() {
			message := withDetail("container "+c.Name+" could not start: "+w.Reason, w.Message)
			all = append(all, finding{Key: Key{Reason: CannotStart, Container: c.Name}, message: message, lasts: true})
		}
		if status.State.Running == nil {
			continue
		}
		started := status.State.Running.StartedAt
		if change := p.lastChange(c, spec.Readiness, started, time.Time{}); reachedThreshold(change) && !status.Ready {
			all = append(all, probeFinding(c, change, "failed"))
		}
		if change := p.lastChange(c, spec.Liveness, started, time.Time{}); reachedThreshold(change) {
			all = append(all, probeFinding(c, change, "failed"))
		}
	}
	if p.Status.Phase == spec.PhaseFailed && p.Status.Reason != "" {
		all = append(all, finding{Key: Key{Reason: Failed}, message: withDetail("a pod failed: "+p.Status.Reason, p.Status.Message)})
	}
	return all
}

// isExpected reports whether a container has exited because its work is done.
func (p *Pod) isExpected(c *spec.Container, end *spec.Terminated) bool {
	if c.Sidecar() {
		unfinished := func(s spec.ContainerStatus) bool { return s.State.Terminated == nil }
		return p.InJob() && !slices.ContainsFunc(p.Status.Containers, unfinished)
	}
	isInit := slices.ContainsFunc(p.Spec.InitContainers, func(other spec.Container) bool { return other.Name == c.Name })
	return end.ExitCode == 0 && (isInit || p.InJob())
}

func (p *Pod) exitFinding(c *spec.Container, end *spec.Terminated) finding {
	for _, kind := range []spec.ProbeKind{spec.Liveness, spec.Startup} {
		if change := p.lastChange(c, kind, end.StartedAt, end.FinishedAt); reachedThreshold(change) && end.Reason != "OOMKilled" {
			return probeFinding(c, change, "was killed by")
		}
	}
	key := Key{Reason: Crashed, Container: c.Name}
	what := fmt.Sprintf("crashed (exit code %d)", end.ExitCode)
	switch {
	case end.Reason == "OOMKilled":
		key.Reason, what = OOMKilled, "ran out of memory (OOMKilled)"
		if limit := c.Resources.Limits.MemoryBytes; limit > 0 {
			what += "; its limit is " + spec.Quantity(limit)
		}
	case end.Reason == "StartError":
		key.Reason, what = CannotStart, withDetail("could not start", end.Message)
	case slices.Contains([]string{"LeaseExpired", "SupervisorDied", "ContainerStatusUnknown"}, end.Reason):
		key.Reason, what = Failed, "was stopped on node "+p.Node+" ("+end.Reason+")"
		key.Node = p.Node
	case end.Signal != 0:
		what = fmt.Sprintf("crashed (signal %d, exit code %d)", end.Signal, end.ExitCode)
	case end.ExitCode == 0:
		what = "exited (exit code 0)"
	}
	f := finding{Key: key, message: "container " + c.Name + " " + what}
	if key.Reason == Crashed || key.Reason == OOMKilled {
		f.answer = endOfMessage(end.Message)
	}
	return f
}

// endOfMessage fits a termination message into an answer. It keeps the end, where a log has the
// fatal error.
func endOfMessage(message string) string {
	const cut = "…"
	text := excerpt.OneLine(message)
	if len(text) <= spec.MaxAnswer {
		return text
	}
	return cut + strings.ToValidUTF8(text[len(text)-spec.MaxAnswer+len(cut):], "")
}

// lastChange returns the last change of a probe's verdict during one run of its container, or nil.
// end is zero if the container still runs.
func (p *Pod) lastChange(c *spec.Container, kind spec.ProbeKind, start, end time.Time) *spec.VerdictChange {
	for i := range slices.Backward(p.Changes) {
		change := &p.Changes[i]
		isOfProbe := change.Epoch == p.Epoch && change.Container == c.Name && change.Kind == kind
		isInRun := !change.Time.Before(start) && (end.IsZero() || !change.Time.After(end))
		if isOfProbe && isInRun {
			return change
		}
	}
	return nil
}

// reachedThreshold reports whether attempts have made a probe fail. A probe also has the verdict
// failure when its container starts or exits.
func reachedThreshold(change *spec.VerdictChange) bool {
	return change != nil && change.Verdict == spec.ResultFailure && change.Reason == spec.ReasonThreshold
}

var probeReasons = map[spec.ProbeKind]Reason{spec.Readiness: Unready, spec.Liveness: Liveness, spec.Startup: Startup}

// probeFinding describes a failing probe. Its output differs between pods and attempts, so only the
// HTTP status and a timeout distinguish two causes.
func probeFinding(c *spec.Container, change *spec.VerdictChange, verb string) finding {
	attempt := cmp.Or(change.Cause, &spec.Attempt{})
	f := finding{Key: Key{Reason: probeReasons[change.Kind], Container: c.Name}, answer: attempt.Answer, occurred: change.Time, lasts: true}
	f.message = fmt.Sprintf("container %s %s its %s probe", c.Name, verb, change.Kind)
	if attempt.HTTPStatus != 0 {
		f.Variant = strconv.Itoa(int(attempt.HTTPStatus))
	} else if probe := c.Probe(change.Kind); probe != nil && attempt.Duration > probe.Timeout*99/100 {
		f.Variant = "timeout"
		if probe.Exec == nil { // the output of an exec probe already has the timeout
			f.message += ", which timed out after " + probe.Timeout.String()
		}
	}
	f.message = withDetail(f.message, attempt.Output)
	return f
}

// waitFinding says what an unready pod without a known fault waits for.
func (p *Pod) waitFinding() finding {
	if p.Node == "" {
		return finding{Key: Key{Reason: Unschedulable}, message: "a pod could not be scheduled on any node"}
	}
	for _, c := range p.Spec.AllContainers() {
		status := p.Status.Container(c.Name)
		if status == nil || status.Ready || status.State.Running == nil {
			continue
		}
		change := p.lastChange(c, spec.Readiness, status.State.Running.StartedAt, time.Time{})
		if change != nil && change.Cause != nil && change.Verdict != spec.ResultSuccess {
			return probeFinding(c, change, "failed")
		}
	}
	ready := cmp.Or(p.Status.Condition(spec.ConditionReady), &spec.Condition{})
	return finding{Key: Key{Reason: Unready, Variant: "waiting"}, message: withDetail("a pod was not ready", ready.Message)}
}

// crashedAtOnce reports whether the pod only seemed ready from the given time of its agent's clock.
// A container without probes is ready as soon as it runs, even if its program exits right away.
func (p *Pod) crashedAtOnce(readyTime time.Time) bool {
	return slices.ContainsFunc(p.Spec.Containers, func(c spec.Container) bool {
		status := p.Status.Container(c.Name)
		if status == nil || status.Ready || c.Readiness != nil || c.Startup != nil {
			return false
		}
		end := cmp.Or(status.State.Terminated, status.Last.Terminated)
		return end != nil && end.Signal == 0 && end.FinishedAt.Sub(readyTime) < minService
	})
}

// hasLostReadiness reports whether the verdicts show that the pod was ready before a failure. A
// success alone proves nothing, because it may be stored before the pod's first ready status.
func (p *Pod) hasLostReadiness() bool {
	passed := map[string]bool{}
	for _, change := range p.Changes {
		if change.Kind != spec.Readiness || change.Verdict == spec.ResultUnknown {
			continue
		}
		isUnready := func(c *spec.Container) bool { return c.Readiness != nil && !passed[c.Name] }
		if change.Verdict == spec.ResultFailure && !slices.ContainsFunc(p.Spec.AllContainers(), isUnready) {
			return len(p.Spec.ReadinessGates) == 0
		}
		passed[change.Container] = change.Verdict == spec.ResultSuccess
	}
	return false
}
