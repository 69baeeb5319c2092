package health

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	musterv1 "github.com/musterhq/muster/gen/muster/v1"
	"github.com/musterhq/muster/internal/excerpt"
	"github.com/musterhq/muster/internal/model/kind"
	"github.com/musterhq/muster/internal/model/kind/display"
	"github.com/musterhq/muster/internal/model/spec"
)

// readyTime is how long a new pod may run without being ready. startTime is how long the creation
// of its containers may take.
// The page shows the pod as a problem only after one of these limits has passed.
const readyTime, startTime = 10 * time.Second, 5 * time.Minute

// restartTime is how long a pod has a warning after a restart. Otherwise a pod that keeps crashing
// would look healthy most of the time.
const restartTime = 2 * time.Minute

// OfPod returns the state of a pod at the given time.
func OfPod(p *musterv1.Pod, now time.Time) State {
	status := p.GetStatus()
	ready := &musterv1.Condition{}
	for _, c := range status.GetConditions() {
		if c.GetType() == spec.ConditionReady {
			ready = c
		}
	}
	s := State{
		Level: Failing, Word: strings.TrimPrefix(display.PodStatus(p), "Pending,"), Claim: "is not ready",
		Since: cmp.Or(p.GetMeta().GetDeleteTime(), ready.GetTransitionTime(), p.GetMeta().GetCreateTime()),
	}
	// A pod that is stopping in time, or has succeeded, is no problem. The failed pod of a Job is
	// none either, because FailedJobs reports the Job itself.
	switch age := now.Sub(s.Since.AsTime()); {
	case s.Word == "Terminating" && age < startTime+p.GetMeta().GetDeleteGrace().AsDuration(),
		status.GetPhase() == musterv1.PodPhase_POD_PHASE_SUCCEEDED,
		status.GetPhase() == musterv1.PodPhase_POD_PHASE_FAILED && p.GetMeta().GetOwner().GetKind() == spec.KindJob:
		return State{Level: Neutral, Word: s.Word, Since: s.Since}
	case s.Word == "Terminating":
		s.Level, s.Claim = Warning, "is slow to stop"
	case ready.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE:
		s.Level, s.Word = OK, "Ready"
	case strings.HasSuffix(s.Word, "CrashLoopBackOff"):
		// Show no start time for this problem. The time of the latest crash would make an old
		// problem look new.
		s.Since = nil
	case s.Word == "Running", s.Word == "Completed":
		// The pod has not succeeded, so "Completed" means here that only some of its containers
		// have finished.
		s.Word = "NotReady"
		if justStarted(p, now) {
			s.Level, s.Word = Neutral, "Starting"
		}
	case slices.Contains([]string{"Pending", "ContainerCreating", "PodInitializing"}, s.Word), isInitProgress(s.Word):
		s.Level = Neutral
		if age > startTime {
			s.Level, s.Claim = Warning, "is slow to start"
		}
	}
	for _, c := range containerStatuses(p) {
		s.Reason = cmp.Or(s.Reason, c.GetState().GetWaiting().GetMessage())
		if end := c.GetLast().GetTerminated(); s.Level < Unknown && end != nil && now.Sub(end.GetFinishedAt().AsTime()) < restartTime {
			s.Level = Warning
			s.Word += ", restarted"
			s.Claim = "has just restarted"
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

// TroubledContainer returns the first container of a pod that is neither ready nor done. Otherwise
// it returns the one that was restarted last, or "".
func TroubledContainer(p *musterv1.Pod) (name string) {
	var latest time.Time
	for _, c := range containerStatuses(p) {
		if !c.GetReady() && !finished(c) {
			return c.GetName()
		}
		if end := c.GetLast().GetTerminated().GetFinishedAt(); end != nil && end.AsTime().After(latest) {
			name = c.GetName()
			latest = end.AsTime()
		}
	}
	return name
}

// PreviousRun returns how a container ended before its last restart, or nil. It also returns nil
// while the container waits for a restart, because its log is then still that of the ended run.
func PreviousRun(p *musterv1.Pod, container string) *musterv1.ContainerTerminated {
	for _, c := range containerStatuses(p) {
		if c.GetName() == container && c.GetState().GetWaiting() == nil {
			return c.GetLast().GetTerminated()
		}
	}
	return nil
}

// Restarts returns the sum of the restarts of a pod's containers.
func Restarts(p *musterv1.Pod) (n int32) {
	for _, c := range containerStatuses(p) {
		n += c.GetRestarts()
	}
	return n
}

// Explanation returns the summary of a diagnosis, with its latest evidence: a failed attempt, or an
// exit and the last output.
func Explanation(d *musterv1.PodDiagnosis) string {
	var evidence []string
	for _, step := range d.GetSteps() {
		switch {
		case step.GetAttempt().GetOutcome() == musterv1.ProbeOutcome_PROBE_OUTCOME_FAILURE && step.GetAttempt().GetOutput() != "":
			evidence = []string{display.AttemptOutput(step.GetAttempt())}
		case step.GetTerminated() != nil && d.GetKind() != musterv1.DiagnosisKind_DIAGNOSIS_KIND_LIVENESS:
			evidence = []string{step.GetText()}
		case step.GetKind() == musterv1.DiagnosisStepKind_DIAGNOSIS_STEP_KIND_OUTPUT:
			evidence = append(evidence[:min(1, len(evidence))], excerpt.OneLine(step.GetText()))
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

// justStarted reports whether a pod is unready only because it is new. Each unready container must
// be in its first run.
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

// OfDeployment returns a problem of a Deployment that the states of its pods don't show. There are
// two such problems: a rollout is stuck, or muster has postponed restarts after failed liveness
// probes and needs an operator's decision.
func OfDeployment(d *musterv1.Deployment) State {
	for _, c := range d.GetStatus().GetConditions() {
		s := State{Level: Warning, Word: c.GetType(), Reason: c.GetMessage(), Since: c.GetTransitionTime(), Claim: "has deferred restarts"}
		switch holds := c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_TRUE; {
		case c.GetType() == "RestartsDeferred" && holds:
			return s
		case c.GetType() == "Progressing" && c.GetStatus() == musterv1.ConditionStatus_CONDITION_STATUS_FALSE:
			s.Word, s.Claim = "RolloutStuck", "is stuck in a rollout"
			return s
		}
	}
	return State{}
}

// FailedJobs returns the Jobs that have failed, sorted by name. It omits those whose CronJob has
// had a success since then.
func FailedJobs(jobs map[string]*musterv1.Job) (failed []*musterv1.Job) {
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
