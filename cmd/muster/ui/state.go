package ui

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
	"github.com/musterhq/muster/internal/model/wire"
)

// readyTime is how long a new pod may run without being ready. startTime is how long the creation of its containers may take.
// The page shows the pod as a problem only after one of these limits has passed.
const readyTime, startTime = 10 * time.Second, 5 * time.Minute

// restartTime is how long a pod has a warning after a restart. Otherwise a pod that keeps crashing would look healthy most of the time.
const restartTime = 2 * time.Minute

// level says how much attention something needs. Its name is a class in the style sheet, which gives it a colour and a shape.
type level int

const (
	ok      level = iota
	neutral       // starting or finishing, such as a new pod
	paused        // under maintenance; only the public page uses it
	unknown       // this level and all higher ones count as problems
	warning
	failing
)

func (l level) String() string {
	return [...]string{"ok", "neutral", "paused", "unknown", "warning", "failing"}[l]
}

// state is what the page says about a target, a node, a pod or a coordinator.
type state struct {
	Level level
	// Word is the status as the command line prints it. Reason is the evidence for that status.
	Word, Reason string
	// Until is the end of a pause.
	Since, Until *timestamppb.Timestamp
	// claim describes a problem in the headline, such as "is down".
	claim string
}

// IsProblem reports whether the state needs attention.
func (s state) IsProblem() bool { return s.Level >= unknown }

func verdictState(v musterv1.CheckVerdict, isPaused bool) state {
	s := state{Level: unknown, Word: display.CheckVerdict(v), claim: "has no verdict"}
	switch v {
	case musterv1.CheckVerdict_CHECK_VERDICT_UP:
		s.Level = ok
	case musterv1.CheckVerdict_CHECK_VERDICT_WARNING:
		s.Level, s.claim = warning, "has a warning"
	case musterv1.CheckVerdict_CHECK_VERDICT_DOWN:
		s.Level, s.claim = failing, "is down"
	}
	if isPaused {
		s.Level = min(s.Level, unknown)
		s.Word += ", paused"
		s.claim = "is paused"
	}
	return s
}

func targetState(t *musterv1.CheckTarget) state {
	s := verdictState(t.GetVerdict(), t.GetPaused())
	s.Since, s.Until = t.GetSince(), t.GetPausedUntil()
	if s.Level != ok {
		s.Reason = display.TargetSummary(t)
	}
	if t.GetFlapping() && !t.GetPaused() {
		s.Word += ", flapping"
		if s.Level == ok {
			s.Level = warning
			s.claim = "is flapping"
			s.Reason = "it has become bad at least three times in 20 minutes"
		}
	}
	return s
}

func voteLevel(v musterv1.Vote) level {
	switch v {
	case musterv1.Vote_VOTE_PASS:
		return ok
	case musterv1.Vote_VOTE_WARN:
		return warning
	case musterv1.Vote_VOTE_FAIL:
		return failing
	}
	return unknown
}

func voteState(v *musterv1.NodeVote) state {
	s := state{Level: voteLevel(v.GetVote()), Word: wire.Text(v.GetVote()), Reason: display.CheckAttempt(v.GetCause()), Since: v.GetSince()}
	switch {
	case s.Level == unknown:
		s.Word, s.Reason = "No vote", v.GetMissing()
	case s.Level == ok && !v.GetCause().GetRedirected():
		// A pass needs no explanation, unless another URL has given it.
		s.Reason = ""
	}
	return s
}

// isRecovering reports whether a target has its warning only for failures that have stopped.
func isRecovering(t *musterv1.CheckTarget) bool {
	return t.GetReason() == musterv1.CheckReason_CHECK_REASON_FLAKY && t.GetFailureRatio() == 0
}

func outcomeLevel(o musterv1.ProbeOutcome) level {
	switch o {
	case musterv1.ProbeOutcome_PROBE_OUTCOME_SUCCESS:
		return ok
	case musterv1.ProbeOutcome_PROBE_OUTCOME_WARNING:
		return warning
	case musterv1.ProbeOutcome_PROBE_OUTCOME_FAILURE:
		return failing
	}
	return unknown
}

func probeState(p *musterv1.ProbeState) state {
	s := state{Level: unknown, Word: display.ProbeVerdict(p), Reason: display.ProbeLast(p), Since: p.GetSince()}
	switch {
	case p.GetStale():
	case p.GetVerdict() == musterv1.ProbeResult_PROBE_RESULT_SUCCESS:
		s.Level = ok
	case p.GetVerdict() == musterv1.ProbeResult_PROBE_RESULT_FAILURE:
		s.Level = failing
	}
	if p.GetLast() == nil && p.GetErroredReason() == "" {
		s.Reason = "no attempt yet"
	}
	return s
}

// claimBlocked is the headline's text for a node whose only problem is the condition NetworkBlocked.
const claimBlocked = "has a blocked network path"

func nodeState(n *musterv1.Node) state {
	s := state{Level: failing, Word: display.NodeStatus(n), Reason: display.NodeCause(n), Since: n.GetStatus().GetSince()}
	switch info := n.GetInfo(); n.GetStatus().GetVerdict() {
	case musterv1.NodeVerdict_NODE_VERDICT_LOST:
		s.claim = "is lost"
	case musterv1.NodeVerdict_NODE_VERDICT_UNREACHABLE:
		s.claim = "is unreachable"
	case musterv1.NodeVerdict_NODE_VERDICT_AGENT_DOWN:
		s.claim = "has no agent"
	case musterv1.NodeVerdict_NODE_VERDICT_PARTITIONED:
		s.claim = "is partitioned"
	case musterv1.NodeVerdict_NODE_VERDICT_READY:
		s.Level = ok
		s.Reason = cmp.Or(info.GetCannotStart(), info.GetNetworkUnavailable())
		if s.Reason != "" {
			s.Level = warning
			s.claim = "can't start pods"
			s.Since = nil
		} else if why := display.NetworkBlocked(n); why != "" {
			s.Level = warning
			s.Reason = why
			s.claim = claimBlocked
			s.Since = nil
		}
	default:
		s.Level, s.claim = unknown, "has no verdict"
	}
	return s
}

func coordinatorState(c *musterv1.Coordinator) state {
	s := state{Word: wire.Text(c.GetRole()), Reason: c.GetMessage()}
	if !c.GetReachable() {
		s.Level = failing
		s.Word = "Unreachable"
		s.claim = "is unreachable"
	} else if s.Reason != "" {
		s.Level, s.claim = warning, "has a warning"
	}
	return s
}

func podState(p *musterv1.Pod, now time.Time) state {
	status := p.GetStatus()
	ready := &musterv1.Condition{}
	for _, c := range status.GetConditions() {
		if c.GetType() == spec.ConditionReady {
			ready = c
		}
	}
	s := state{
		Level: failing, Word: strings.TrimPrefix(display.PodStatus(p), "Pending,"), claim: "is not ready",
		Since: cmp.Or(p.GetMeta().GetDeleteTime(), ready.GetTransitionTime(), p.GetMeta().GetCreateTime()),
	}
	// A pod that is stopping in time, or has succeeded, is no problem. The failed pod of a Job is none either, because
	// failedJobs reports the Job itself.
	switch age := now.Sub(s.Since.AsTime()); {
	case s.Word == "Terminating" && age < startTime+p.GetMeta().GetDeleteGrace().AsDuration(),
		status.GetPhase() == musterv1.PodPhase_POD_PHASE_SUCCEEDED,
		status.GetPhase() == musterv1.PodPhase_POD_PHASE_FAILED && p.GetMeta().GetOwner().GetKind() == spec.KindJob:
		return state{Level: neutral, Word: s.Word, Since: s.Since}
	case s.Word == "Terminating":
		s.Level, s.claim = warning, "is slow to stop"
	case ready.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE:
		s.Level, s.Word = ok, "Ready"
	case strings.HasSuffix(s.Word, "CrashLoopBackOff"):
		// Show no start time for this problem. The time of the latest crash would make an old problem look new.
		s.Since = nil
	case s.Word == "Running", s.Word == "Completed":
		// The pod has not succeeded, so "Completed" means here that only some of its containers have finished.
		s.Word = "NotReady"
		if justStarted(p, now) {
			s.Level, s.Word = neutral, "Starting"
		}
	case slices.Contains([]string{"Pending", "ContainerCreating", "PodInitializing"}, s.Word), isInitProgress(s.Word):
		s.Level = neutral
		if age > startTime {
			s.Level, s.claim = warning, "is slow to start"
		}
	}
	for _, c := range containerStatuses(p) {
		s.Reason = cmp.Or(s.Reason, c.GetState().GetWaiting().GetMessage())
		if end := c.GetLast().GetTerminated(); s.Level < unknown && end != nil && now.Sub(end.GetFinishedAt().AsTime()) < restartTime {
			s.Level = warning
			s.Word += ", restarted"
			s.claim = "has just restarted"
			s.Since = end.GetFinishedAt()
		}
	}
	s.Reason = cmp.Or(status.GetMessage(), s.Reason, ready.GetMessage())
	return s
}

func containerStatuses(p *musterv1.Pod) []*musterv1.ContainerStatus {
	return slices.Concat(p.GetStatus().GetInitContainers(), p.GetStatus().GetContainers())
}

// finished reports whether a container has exited without an error.
func finished(c *musterv1.ContainerStatus) bool {
	return c.GetState().GetTerminated() != nil && c.GetState().GetTerminated().GetExitCode() == 0
}

// explanation returns the summary of a diagnosis, with its latest evidence: a failed attempt, or an exit and the last output.
func explanation(d *musterv1.PodDiagnosis) string {
	var evidence []string
	for _, step := range d.GetSteps() {
		switch {
		case step.GetAttempt().GetOutcome() == musterv1.ProbeOutcome_PROBE_OUTCOME_FAILURE && step.GetAttempt().GetOutput() != "":
			evidence = []string{excerpt.OneLine(step.GetAttempt().GetOutput())}
		case step.GetTerminated() != nil && d.GetKind() != musterv1.DiagnosisKind_DIAGNOSIS_KIND_LIVENESS:
			evidence = []string{step.GetText()}
		case step.GetKind() == musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_OUTPUT:
			evidence = append(first(evidence, 1), excerpt.OneLine(step.GetText()))
		}
	}
	switch d.GetKind() {
	case musterv1.DiagnosisKind_DIAGNOSIS_KIND_HEALTHY, musterv1.DiagnosisKind_DIAGNOSIS_KIND_PENDING,
		musterv1.DiagnosisKind_DIAGNOSIS_KIND_MOVED, musterv1.DiagnosisKind_DIAGNOSIS_KIND_NODE, musterv1.DiagnosisKind_DIAGNOSIS_KIND_DELETING:
		// For these kinds of diagnosis, any attempt or exit belongs to an earlier problem.
		evidence = nil
	}
	return strings.TrimSuffix(fmt.Sprintf("%s: %.300s", d.GetSummary(), strings.Join(evidence, "; ")), ": ")
}

// isInitProgress reports whether a pod's status has the form "Init:1/2".
func isInitProgress(word string) bool {
	_, err := fmt.Sscanf(word, "Init:%d/%d", new(int), new(int))
	return err == nil
}

// justStarted reports whether a pod is unready only because it is new. Each unready container must be in its first run.
// It must also have run for less than readyTime, or still be waiting for its startup probe.
func justStarted(p *musterv1.Pod, now time.Time) bool {
	late := func(c *musterv1.ContainerStatus) bool {
		age := now.Sub(c.GetState().GetRunning().GetStartedAt().AsTime())
		crashed := c.GetLast().GetTerminated() != nil
		slowToGetReady := c.GetStarted() && age > readyTime
		overdue := crashed || slowToGetReady || age > startTime
		return !c.GetReady() && overdue
	}
	return now.Sub(p.GetStatus().GetStartTime().AsTime()) < startTime && !slices.ContainsFunc(p.GetStatus().GetContainers(), late) &&
		!slices.ContainsFunc(p.GetStatus().GetInitContainers(), func(c *musterv1.ContainerStatus) bool { return !finished(c) && late(c) })
}

// deploymentState returns a problem of a Deployment that the states of its pods don't show. There are two such problems: a rollout is
// stuck, or muster has postponed restarts after failed liveness probes and needs an operator's decision.
func deploymentState(d *musterv1.Deployment) state {
	for _, c := range d.GetStatus().GetConditions() {
		s := state{Level: warning, Word: c.GetType(), Reason: c.GetMessage(), Since: c.GetTransitionTime(), claim: "has deferred restarts"}
		switch holds := c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE; {
		case c.GetType() == "RestartsDeferred" && holds:
			return s
		case c.GetType() == "Progressing" && c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_FALSE:
			s.Word, s.claim = "RolloutStuck", "is stuck in a rollout"
			return s
		}
	}
	return state{}
}

// failedJobs returns the Jobs that have failed, sorted by name. It omits those whose CronJob has had a success since then.
func failedJobs(jobs map[string]*musterv1.Job) (failed []*musterv1.Job) {
	lastSuccess := map[string]time.Time{} // by the CronJob's UID
	for _, j := range jobs {
		if owner, at := j.GetMeta().GetOwner().GetUid(), j.GetStatus().GetCompletionTime().AsTime(); owner != "" && at.After(lastSuccess[owner]) {
			lastSuccess[owner] = at
		}
	}
	for _, key := range slices.Sorted(maps.Keys(jobs)) {
		end := kind.JobCondition(jobs[key], spec.JobFailed)
		if end != nil && end.GetTransitionTime().AsTime().After(lastSuccess[jobs[key].GetMeta().GetOwner().GetUid()]) {
			failed = append(failed, jobs[key])
		}
	}
	return failed
}
