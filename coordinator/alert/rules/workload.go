package rules

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/musterhq/muster/internal/model/spec"
)

const (
	// unavailableWait is how long a workload must have no ready pod before the alert
	// WorkloadUnavailable begins. It is long enough for a rollout to stop and start a workload's
	// only pod.
	unavailableWait = 150 * time.Second
	// maxCrashHold limits how long a pod must run before PodCrashLooping ends. After the same time,
	// an agent forgets a container's earlier crashes.
	maxCrashHold = 10 * time.Minute
	// maxRunDelay is how late the run of a CronJob may be before the alert CronJobMissed begins.
	// catchUpWait is the last part of that delay, and it counts only while the cluster has a
	// leader. So after an outage of the cluster, the leader has time to start the late run before
	// an alert begins.
	maxRunDelay, catchUpWait = 5 * time.Minute, 30 * time.Second
)

// Workload is a workload with a problem. A pod without an owner is its own workload, and the Jobs
// of a CronJob belong to the CronJob.
type Workload struct {
	Kind string
	spec.ObjectName
	// Version changes with the spec.
	Version string
	// Unavailable means that the workload should have a ready pod, and has none.
	Unavailable bool
	// Pods has the workload's pods that are not ready, sorted by name.
	Pods []Pod
	// HasMutedPod means that a pod is left out of Pods because its alerts are turned off.
	HasMutedPod bool
	// Failure is the condition of a failed Job. It is nil if no Job has failed, or if the CronJob
	// has succeeded since then.
	Failure *spec.Condition
	// MissedSince is set for a CronJob whose due run has not started. It is when the first missed
	// run was due.
	MissedSince time.Time
	// BlockedSince is set for a CronJob whose running Job keeps due runs from starting. It is when
	// the first of them was due. BlockedBy is the name of that Job.
	BlockedSince time.Time
	BlockedBy    string
	// Waiting is copied from the workload's status if MissedSince, Rollout, Shortage or
	// UnservedNodes is set.
	// It says what blocks the workload.
	Waiting string
	// ErroredPods has the pods with a probe that can't run, sorted by name. They may be ready.
	ErroredPods []Pod
	// UnservedNodes is set only for a DaemonSet. It has the Ready nodes that should have a ready
	// pod, and have none. It is sorted.
	UnservedNodes []string
	// Rollout is nil unless a rollout may be stuck.
	Rollout *Rollout
	// Shortage is nil unless a Deployment or a StatefulSet lacks ready pods.
	Shortage *Shortage
}

// Pod is a pod with a problem.
type Pod struct {
	Name spec.ObjectName
	// Node is the node to which the pod is bound. The pod of a DaemonSet has its node even before
	// it is bound.
	Node    string
	Created time.Time
	// NodeIsAway is true if the pod's node is not Ready. The pod's status may then be out of date.
	NodeIsAway bool
	// BlockedByProbe is true if the pod is not ready because one of its probes can't run.
	BlockedByProbe bool
	// Waits is true if the pod waits for a failover to another node. BacksOff is true if a
	// container is in CrashLoopBackOff. Restarted is true if a container has terminated and is not
	// ready again. Failed is true if the pod has failed.
	Waits, BacksOff, Restarted, Failed bool
	// LastRun is how long a restarted container ran before it terminated. With several of them, it
	// is the longest time.
	LastRun time.Duration
}

func (c *Cluster) judgeWorkload(subject string, w *Workload) {
	// report records that a problem is present, and begins its alert if it is due. selects finds
	// the pods that have the problem.
	report := func(name string, p problem, state string, selects func(Pod) bool) {
		p.key = keyOf(name, subject)
		p.version = w.Version
		if c.due(p) {
			c.beginWorkload(p.key, w, state, slices.IndexFunc(w.Pods, selects))
		}
	}
	if w.Failure != nil {
		report(JobFailed, problem{}, "has failed", func(p Pod) bool { return p.Failed })
	}
	if !w.MissedSince.IsZero() && c.Now.Sub(w.MissedSince) > maxRunDelay-catchUpWait {
		report(CronJobMissed, problem{wait: catchUpWait}, "has missed a run", func(p Pod) bool { return w.Waiting == "" && !p.Failed })
	}
	reported := c.covers(WorkloadUnavailable, subject) || c.covers(JobFailed, subject)

	backsOff := func(p Pod) bool { return p.BacksOff }
	if i := slices.IndexFunc(w.Pods, backsOff); i >= 0 {
		// A container that crashed after running for some time may do so again. It counts as
		// recovered only when it has run for more than twice that time.
		hold := min(recoveryTime+2*w.Pods[i].LastRun, maxCrashHold)
		covered := reported || c.warnsAboutPod(subject, w, func(p Pod) bool { return p.Restarted })
		report(PodCrashLooping, problem{wait: effectWait, hold: hold, covered: covered}, "is crash-looping", backsOff)
	}

	waitsUnreported := func(p Pod) bool { return p.Waits && !c.explainsPodsOn(p.Node) }
	if slices.ContainsFunc(w.Pods, func(p Pod) bool { return p.Waits }) {
		covered := reported || !slices.ContainsFunc(w.Pods, waitsUnreported)
		report(FailoverWaiting, problem{wait: 2 * effectWait, covered: covered}, "waits for a failover", waitsUnreported)
	}

	c.judgeProbes(subject, w)
	c.judgeDaemonPods(subject, w)
	c.judgeRollout(subject, w)
	c.judgeShortage(subject, w)
	c.judgeBlockedRun(subject, w)

	// The alert WorkloadUnavailable is left out if another alert already reports the cause, but
	// only if that alert is critical. A warning about some pods must not hide the loss of all pods.
	critical := func(name string) bool {
		return c.covers(name, subject) && c.Firing[keyOf(name, subject)].Labels["severity"] == Critical
	}
	unreported := func(p Pod) bool {
		loops := p.Restarted && critical(PodCrashLooping)
		waits := p.Waits && critical(FailoverWaiting)
		blocked := p.BlockedByProbe && critical(ProbeErrored)
		planned := c.facts.Nodes[p.Node] != nil && c.facts.Drains.hasNode(p.Node)
		return !loops && !waits && !blocked && !planned && !c.coversNode(p.Node)
	}
	allMuted := w.HasMutedPod && len(w.Pods) == 0
	if w.Unavailable && !allMuted {
		allReported := len(w.Pods) > 0 && !slices.ContainsFunc(w.Pods, unreported)
		covered := allReported || c.covers(JobFailed, subject) || critical(RolloutStuck)
		// When a group replaces its machines one by one, a pod may have to move with each of them.
		// A flapping node also causes many short outages, and has a warning for their number.
		brief := slices.ContainsFunc(w.Pods, func(p Pod) bool { return c.facts.Retiring[p.Node] || c.explainsPodsOn(p.Node) })
		report(WorkloadUnavailable, problem{wait: unavailableWait, covered: covered, oftenBrief: brief}, "has no ready pod", unreported)
	}
}

// judgeBlockedRun is the rule for the alert CronJobMissed while a Job runs.
//
// If each Job outlasts the schedule's period, the next one soon blocks a run too. So a short delay
// begins no alert, but it keeps a firing alert from ending.
func (c *Cluster) judgeBlockedRun(subject string, w *Workload) {
	if w.BlockedSince.IsZero() {
		return
	}
	key := keyOf(CronJobMissed, subject)
	isShort := c.Now.Sub(w.BlockedSince) <= maxRunDelay-catchUpWait
	if isShort && !c.fires(CronJobMissed, subject) {
		return
	}
	reported := c.covers(PodCrashLooping, subject) || c.covers(WorkloadUnavailable, subject)
	if !c.due(problem{key: key, wait: catchUpWait, covered: reported, version: w.Version}) {
		return
	}
	alert := c.beginWithCause(key, w, Warning, "has missed a run", nil)
	alert.Annotations["description"] = fmt.Sprintf(`Job %s still runs, and blocks it. "muster delete job %[1]s -n %s" ends that job.`,
		w.BlockedBy, w.Namespace)
}

// beginWorkload fires an alert about a workload. The alert's description explains why the pod
// w.Pods[index] is not ready. A negative index means that there is no pod to explain. If the
// explanation is still being looked up, the alert does not begin yet.
func (c *Cluster) beginWorkload(key Key, w *Workload, state string, index int) {
	severity := Warning
	// A crashing pod can be ready for a moment. So the alert is also critical if the workload was
	// unavailable a short time ago.
	outage := c.waits[keyOf(WorkloadUnavailable, key.Subject)]
	recentOutage := outage != nil && outage.Good < recoveryTime && key.Name != JobFailed
	if w.Unavailable || recentOutage {
		severity = Critical
	}
	alert := c.beginWithCause(key, w, severity, state, podAt(w.Pods, index))
	if alert != nil && key.Name == JobFailed {
		alert.StartsAt = w.Failure.TransitionTime
		alert.FailedAt = w.Failure.TransitionTime
		alert.Annotations["description"] = w.Failure.Reason + ": " + w.Failure.Message + ". " + alert.Annotations["description"]
		for _, earlier := range []string{PodCrashLooping, WorkloadUnavailable} {
			c.End(keyOf(earlier, key.Subject), "now failed", c.Now)
		}
	}
}

// podAt returns a pointer to pods[index], or nil if the index is negative.
func podAt(pods []Pod, index int) *Pod {
	if index < 0 {
		return nil
	}
	return &pods[index]
}

// beginWithCause fires an alert about a workload, and returns it. The description explains the
// state of the pod, which may be nil. While that explanation is being looked up, beginWithCause
// does nothing and returns nil.
func (c *Cluster) beginWithCause(key Key, w *Workload, severity, state string, pod *Pod) *Alert {
	description := cmp.Or(w.Waiting, "There is no pod to examine")
	if pod != nil {
		why := c.facts.Why(*pod)
		if why == "" {
			return nil
		}
		description = pod.Name.Name + ": " + why
	}
	name := strings.ToLower(w.Kind) + "/" + w.Name
	alert := c.begin(key, severity, name+" "+state, fmt.Sprintf("%s in namespace %s %s", name, w.Namespace, state), description)
	alert.Page = "/pods?q=" + w.Name
	alert.Labels["namespace"] = w.Namespace
	alert.Labels["kind"] = w.Kind
	alert.Labels["workload"] = w.Name
	if pod != nil {
		alert.Labels["pod"] = pod.Name.Name
		alert.Page = "/pod?namespace=" + w.Namespace + "&name=" + pod.Name.Name
	}
	return alert
}
