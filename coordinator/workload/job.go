package workload

import (
	"cmp"
	"fmt"
	"hash/crc32"
	"maps"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// The delay after a failed pod doubles from minBackoff to maxBackoff, as in Kubernetes'
	// documentation.
	minBackoff, maxBackoff = 10 * time.Second, 6 * time.Minute
	// minTTL keeps a finished Job long enough for a client that starts to watch it after creating
	// it, as Helm does.
	minTTL = 5 * time.Second
	// maxFinishedPods limits how many succeeded pods a Job keeps. The same limit applies separately
	// to its failed pods.
	maxFinishedPods = 1000
)

// These constants are for the warning that a Job may repeat work, because the result of a pod is
// unknown. ReasonResultUnknown is the reason of that event. MayRunAgain is the end of its message.
const (
	ReasonResultUnknown = "ResultUnknown"
	MayRunAgain         = ". Its work may have succeeded, and a retry would repeat it"
)

// decideJob runs pods until enough have succeeded. It counts and replaces a pod only after that pod
// has stopped.
//
// Each pod has a number, and the status lists the numbers of the pods that have no result yet. A
// single write of the status removes a pod's number and counts its result, so no result counts
// twice. No result is lost either, because the leader removes a deleted pod only after that write.
func decideJob(j *spec.Job, in Input) Decision {
	c := &job{Job: j, controller: newController(spec.KindJob, j, 0, in), status: j.Status}
	st := &c.status
	st.ObservedGeneration = j.Generation
	st.Conditions = slices.Clone(st.Conditions)
	// Record this wait first, because only the first call of waitFor in a decision is shown to the
	// user.
	if c.Restoring && st.Finished() == nil {
		c.waitFor(spec.EventWarning, ReasonResultUnknown, fmt.Sprintf("the cluster was restored, and work that has succeeded since the "+
			`snapshot may run again: "muster delete job %s -n %s" prevents that`, c.Name, c.Namespace))
	}
	for _, p := range c.Pods {
		c.waitFor(spec.EventWarning, "PodStuck", p.Stuck)
	}
	switch end, ttl := st.Finished(), j.Spec.TTLAfterFinished; {
	case j.Deleting():
		c.remove()
	case end == nil:
		c.explainPause()
		c.countResults()
		c.advance()
	case ttl != nil && c.reached(end.TransitionTime.Add(max(*ttl, minTTL))):
		c.deleteWorkload(j)
	}
	c.prune(spec.PhaseSucceeded)
	c.prune(spec.PhaseFailed)
	c.updateWaiting(&st.Waiting)
	if !reflect.DeepEqual(*st, j.Status) {
		c.out.Status = st
	}
	return c.out
}

// job is the working state of one call of decideJob.
type job struct {
	*spec.Job
	controller
	status spec.JobStatus
	// active has the pods that should keep running. stopping has the pods that are being deleted
	// and may still run.
	active, stopping []Pod
	// done has one entry for each index of an indexed Job. An entry is true if a pod with that
	// index has succeeded.
	done []bool
	// interruption is set if this decision has counted a deleted pod as failed. It describes that
	// pod, in the same form as the result of lastFailure.
	interruption string
}

func byPodNumber(a, b Pod) int {
	return cmp.Compare(labelNumber(a, spec.LabelJobPod), labelNumber(b, spec.LabelJobPod))
}

// explainPause records why the Job starts no pods, if the Job is suspended or its parallelism is 0.
func (c *job) explainPause() {
	const apply = ` in its manifest, and run "muster apply -f FILE"`
	switch {
	case c.Spec.Suspend:
		c.waitFor(spec.EventNormal, "Suspended", "the Job is suspended: set spec.suspend to false"+apply)
	case *c.Spec.Parallelism == 0:
		c.waitFor(spec.EventNormal, "NoParallelism", "spec.parallelism is 0: raise it"+apply)
	}
}

// countResults adds the new results to the status, and fills c.active, c.stopping and c.done.
// Afterwards, UncountedPods and DismissedPods in the status list only pods that are stopping. The
// method scale later adds the active pods.
func (c *job) countResults() {
	st := &c.status
	st.UncountedPods, st.DismissedPods = nil, nil
	lost := map[string]bool{}
	seen := map[int64]bool{}
	failures := int32(0)
	succeeded := c.status.Succeeded
	if c.Spec.Indexed {
		c.done = parseIndexes(st.CompletedIndexes, *c.Spec.Completions)
	}
	for _, p := range c.Pods {
		n := labelNumber(p, spec.LabelJobPod)
		seen[n] = true
		_, uncounted := slices.BinarySearch(c.Status.UncountedPods, n)
		_, dismissed := slices.BinarySearch(c.Status.DismissedPods, n)
		unwanted := !uncounted && n < c.Status.NextPod
		if !p.Phase.Final() && (p.Deleting() || unwanted) {
			c.stopping = append(c.stopping, p)
			if !p.Deleting() {
				c.delete(p)
			}
		}
		// The pod is in neither list of the status, so an earlier decision has already counted its
		// result.
		if unwanted && !dismissed {
			continue
		}
		st.NextPod = max(st.NextPod, n+1)
		removable := p.Deleting() && p.Node == ""
		failed := p.Phase == spec.PhaseFailed || removable
		switch index := labelNumber(p, spec.LabelCompletionIndex); {
		case p.Phase == spec.PhaseSucceeded && !c.Spec.Indexed:
			st.Succeeded++
		case p.Phase == spec.PhaseSucceeded:
			if !c.done[index] {
				st.Succeeded++
				c.done[index] = true
			}
		case p.LostWith != "":
			st.Failed++
			lost[p.LostWith] = true
			c.record(spec.EventWarning, ReasonResultUnknown, "A pod was lost with node "+p.LostWith+MayRunAgain)
		case dismissed && failed:
		case dismissed:
			st.DismissedPods = append(st.DismissedPods, n)
		case failed:
			failures++
			if p.Deleting() {
				c.interruption = ": pod " + p.Name + " was deleted or drained, and ended without success"
			}
		case p.Deleting():
			st.UncountedPods = append(st.UncountedPods, n)
		default:
			c.active = append(c.active, p)
		}
	}
	failures += c.countRemoved(c.Status.UncountedPods, seen)
	c.countRemoved(c.Status.DismissedPods, seen)
	st.Failed += failures
	st.Failures += failures + int32(len(lost))
	if st.Succeeded > succeeded {
		st.ConsecutiveFailures = 0
		st.RetryTime = time.Time{}
		st.CompletedIndexes = formatIndexes(c.done)
	}
	if failures > 0 {
		st.ConsecutiveFailures += failures
		st.RetryTime = c.Now.Add(min(minBackoff<<min(st.ConsecutiveFailures-1, 10), maxBackoff))
	}
}

// countRemoved finds the pods with the given numbers that were removed before they reported a
// result. It records a warning for each, and returns their count.
func (c *job) countRemoved(numbers []int64, exists map[int64]bool) (removed int32) {
	for _, n := range numbers {
		if !exists[n] {
			removed++
			c.interruption = ": a pod was deleted, and its node never reported the result"
			c.record(spec.EventWarning, ReasonResultUnknown, "A pod was deleted, and its node never reported the result"+MayRunAgain)
		}
	}
	return removed
}

// advance sets the conditions, and creates or deletes pods. A Job ends only after all its pods have
// stopped.
func (c *job) advance() {
	st := &c.status
	c.followSuspension()
	if st.Holds(spec.JobFailureTarget) == nil && !c.complete() {
		c.enforceLimits()
	}
	failure := st.Holds(spec.JobFailureTarget)
	if failure != nil {
		st.Failed += int32(len(c.active))
		c.scale(0)
		// The Job has failed. As in Kubernetes, ignore the results of the pods that are still
		// stopping, even if they succeed.
		st.DismissedPods = nil
	} else {
		c.scale(c.wanted())
	}
	if st.Terminating > 0 {
		return
	}
	if failure != nil {
		c.setCondition(spec.JobFailed, spec.ConditionTrue, failure.Reason, failure.Message)
		c.record(spec.EventWarning, failure.Reason, failure.Message)
	} else if c.complete() {
		c.setCondition(spec.JobComplete, spec.ConditionTrue, "CompletionsReached", "Reached expected number of succeeded pods")
		st.CompletionTime = c.Now
		c.record(spec.EventNormal, "Completed", "Job completed")
	}
}

// followSuspension sets the condition Suspended and the start time. A resumed Job gets a new start
// time.
func (c *job) followSuspension() {
	st := &c.status
	if c.Spec.Suspend {
		c.setCondition(spec.JobSuspended, spec.ConditionTrue, "JobSuspended", "Job suspended")
		st.StartTime = time.Time{}
		return
	}
	if st.StartTime.IsZero() {
		st.StartTime = c.Now
	}
	if st.Holds(spec.JobSuspended) != nil {
		c.setCondition(spec.JobSuspended, spec.ConditionFalse, "JobResumed", "Job resumed")
	}
}

// complete reports whether enough pods have succeeded, and all others have a result.
func (c *job) complete() bool {
	if len(c.active) > 0 {
		return false
	}
	if c.Spec.Completions == nil {
		return c.status.Succeeded > 0
	}
	return c.remaining() == 0
}

// enforceLimits sets the condition FailureTarget if the Job has failed too often, or has run too
// long.
func (c *job) enforceLimits() {
	if c.exceedsBackoffLimit() {
		detail := c.interruption
		if detail == "" {
			detail = c.lastFailure()
		}
		message := "Job has reached the specified backoff limit" + detail
		c.setCondition(spec.JobFailureTarget, spec.ConditionTrue, "BackoffLimitExceeded", message)
		return
	}
	deadline := c.Spec.ActiveDeadline
	if deadline != nil && !c.Spec.Suspend && c.reached(c.status.StartTime.Add(*deadline)) {
		c.setCondition(spec.JobFailureTarget, spec.ConditionTrue, "DeadlineExceeded", "Job was active longer than specified deadline")
	}
}

// lastFailure describes the newest failed pod, or returns "" if there is none. The text is appended
// to the Job's condition, so that the cause is still known after the pod is deleted.
func (c *job) lastFailure() (text string) {
	newest := int64(-1)
	for _, p := range c.Pods {
		if n := labelNumber(p, spec.LabelJobPod); n > newest && p.Failure != "" {
			newest = n
			text = ": pod " + p.Name + ": " + p.Failure
		}
	}
	return text
}

func (c *job) remaining() int { return int(max(0, *c.Spec.Completions-c.status.Succeeded)) }

// wanted returns the number of pods that should run.
func (c *job) wanted() int {
	switch {
	case c.Spec.Suspend:
		return 0
	case c.Spec.Completions != nil:
		return min(c.remaining(), int(*c.Spec.Parallelism))
	case c.status.Succeeded > 0:
		// Without spec.completions, the first success means that the work queue is empty. Let the
		// other pods finish, and start no more.
		return len(c.active)
	}
	return int(*c.Spec.Parallelism)
}

// exceedsBackoffLimit reports whether the Job has failed too often. As in Kubernetes, that is the
// case if the number of failed pods is above backoffLimit, or if the number of container restarts
// has reached backoffLimit.
func (c *job) exceedsBackoffLimit() bool {
	restarts := int32(0)
	limit := *c.Spec.BackoffLimit
	for _, p := range c.active {
		restarts += p.Restarts
	}
	tooManyRestarts := c.template.Spec.RestartPolicy == spec.RestartOnFailure && restarts >= max(1, limit)
	return c.status.Failures > limit || tooManyRestarts
}

// scale creates or stops pods to reach the wanted number, and updates the pod counts in the status.
// It only lists a surplus pod in DismissedPods, and the next decision deletes the pod. By then, the
// stored status shows that the Job stops the pod on purpose. So the pod is not counted as failed.
func (c *job) scale(want int) {
	st := &c.status
	slices.SortFunc(c.active, byPodNumber)
	kept := c.active[:min(want, len(c.active))]
	for _, p := range c.active[len(kept):] {
		st.DismissedPods = append(st.DismissedPods, labelNumber(p, spec.LabelJobPod))
	}
	for _, p := range kept {
		st.UncountedPods = append(st.UncountedPods, labelNumber(p, spec.LabelJobPod))
	}
	slices.Sort(st.UncountedPods)
	slices.Sort(st.DismissedPods)
	st.Active = int32(len(kept))
	st.Ready = int32(count(kept, func(p Pod) bool { return p.Ready }))
	st.Terminating = int32(len(c.stopping) + len(c.active) - len(kept))
	if missing := want - len(c.active) - len(c.stopping); missing > 0 && c.reached(st.RetryTime) {
		c.createPods(missing)
	} else if missing > 0 {
		c.waitFor(spec.EventNormal, "BackOff", fmt.Sprintf(`a pod has failed, and the next one starts at %s: `+
			`"muster delete job %s -n %s" ends the retries`, st.RetryTime.UTC().Format(time.RFC3339), c.Name, c.Namespace))
	}
}

// createPods creates n pods, with the lowest free indexes.
func (c *job) createPods(n int) {
	taken := slices.Clone(c.done)
	index := -1
	for _, p := range slices.Concat(c.active, c.stopping) {
		if c.Spec.Indexed {
			taken[labelNumber(p, spec.LabelCompletionIndex)] = true
		}
	}
	for next := c.status.NextPod; n > 0; n-- {
		if c.Spec.Indexed {
			free := slices.Index(taken[index+1:], false)
			if free < 0 {
				return
			}
			index += 1 + free
		}
		p := c.numberedPod(next, index)
		for next++; c.Exists(p); next++ {
			p = c.numberedPod(next, index)
		}
		c.out.Create = append(c.out.Create, p)
	}
}

// numberedPod builds the pod with the number n. Its name is derived from that number, so a repeated
// write creates no second pod.
// index is the completion index, or -1 if the Job is not indexed.
func (c *job) numberedPod(n int64, index int) *spec.Pod {
	suffix := "-" + spec.NameSuffix(uint64(crc32.ChecksumIEEE([]byte(c.UID)))+uint64(n))
	p := c.newPod(joinName(c.Name, suffix), c.template)
	maps.Copy(p.Labels, map[string]string{
		spec.LabelJobName: c.Name, "job-name": c.Name, spec.LabelControllerUID: c.UID, "controller-uid": c.UID,
		spec.LabelJobPod: strconv.FormatInt(n, 10),
	})
	if index < 0 {
		return p
	}
	text := strconv.Itoa(index)
	p.Name = joinName(c.Name, "-"+text+suffix)
	p.Spec.Hostname = c.Name + "-" + text
	p.Labels[spec.LabelCompletionIndex] = text
	p.Annotations = map[string]string{spec.LabelCompletionIndex: text}
	maps.Copy(p.Annotations, c.template.Annotations)
	const variable = "JOB_COMPLETION_INDEX"
	for _, container := range p.Spec.AllContainers() {
		if !slices.ContainsFunc(container.Env, func(e spec.EnvVar) bool { return e.Name == variable }) {
			container.Env = append(container.Env, spec.EnvVar{Name: variable, Value: text})
		}
	}
	return p
}

// prune keeps at most maxFinishedPods pods with the given phase. It deletes the oldest pods first.
func (c *job) prune(phase spec.Phase) {
	matches := func(p Pod) bool { return p.Phase == phase && !p.Deleting() }
	if surplus := count(c.Pods, matches) - maxFinishedPods; surplus > 0 {
		pods := slices.DeleteFunc(slices.Clone(c.Pods), func(p Pod) bool { return !matches(p) })
		slices.SortFunc(pods, byPodNumber)
		for _, p := range pods[:surplus] {
			c.delete(p)
		}
	}
}

func (c *job) setCondition(kind string, status spec.ConditionStatus, reason, message string) {
	all := c.status.Conditions
	next := spec.Condition{Type: kind, Status: status, Reason: reason, Message: message, TransitionTime: c.Now}
	if i := slices.IndexFunc(all, func(old spec.Condition) bool { return old.Type == kind }); i < 0 {
		c.status.Conditions = append(all, next)
	} else if all[i].Status != status {
		all[i] = next
	}
}

// parseIndexes is the inverse of formatIndexes. The result has n entries.
func parseIndexes(text string, n int32) []bool {
	done := make([]bool, n)
	for part := range strings.FieldsFuncSeq(text, func(r rune) bool { return r == ',' }) {
		from, to, _ := strings.Cut(part, "-")
		first, _ := strconv.Atoi(from)
		last, _ := strconv.Atoi(cmp.Or(to, from))
		for i := first; i <= last && i < len(done); i++ {
			done[i] = true
		}
	}
	return done
}

// formatIndexes returns the positions of the true entries in Kubernetes' form, such as "0-4,7,8".
func formatIndexes(done []bool) string {
	var parts []string
	for first, end := 0, 0; first < len(done); first = end + 1 {
		for end = first; end < len(done) && done[end]; {
			end++
		}
		switch from, to := strconv.Itoa(first), strconv.Itoa(end-1); end - first {
		case 0:
		case 1:
			parts = append(parts, from)
		case 2:
			parts = append(parts, from, to)
		default:
			parts = append(parts, from+"-"+to)
		}
	}
	return strings.Join(parts, ",")
}
