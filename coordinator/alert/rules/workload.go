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
	// unavailableWait lets the only pod of a workload stop and start in a rollout.
	unavailableWait = 150 * time.Second
	// maxCrashHold is the time after which an agent no longer counts a container's earlier crashes.
	maxCrashHold = 10 * time.Minute
	// maxRunDelay is how late the run of a CronJob may be. A leader must see the last catchUpWait of that time, so that the run can
	// start after an outage.
	maxRunDelay, catchUpWait = 5 * time.Minute, 30 * time.Second
)

// Workload is a workload with a problem. A pod without an owner is its own workload, and the Jobs of a CronJob belong to the CronJob.
type Workload struct {
	Kind string
	spec.ObjectName
	// Version changes with the spec.
	Version string
	// Unavailable means that it should have a ready pod, and has none.
	Unavailable bool
	// Pods has those that are not ready, sorted by name.
	Pods []Pod
	// HasMutedPod means that Pods lacks a pod whose alerts are turned off.
	HasMutedPod bool
	// Failure is the condition of a failed Job that no success has followed, or nil.
	Failure *spec.Condition
	// MissedSince and Waiting are from the status of a CronJob whose due run has not started.
	MissedSince time.Time
	Waiting     string
}

// Pod is a pod that is not ready.
type Pod struct {
	Name spec.ObjectName
	Node string
	// Waits means that it needs a failover. BacksOff means that a container is in CrashLoopBackOff.
	Waits, BacksOff, Restarted, Failed bool
	// LastRun is how long that container ran before it ended.
	LastRun time.Duration
}

func (c *Cluster) judgeWorkload(subject string, w *Workload) {
	// report counts a problem, which the selected pods have.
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
	reported := c.fires(WorkloadUnavailable, subject) || c.fires(JobFailed, subject)

	backsOff := func(p Pod) bool { return p.BacksOff }
	if i := slices.IndexFunc(w.Pods, backsOff); i >= 0 {
		hold := min(recoveryTime+2*w.Pods[i].LastRun, maxCrashHold) // to run as long as before is no recovery
		report(PodCrashLooping, problem{wait: effectWait, hold: hold, covered: reported}, "is crash-looping", backsOff)
	}

	waitsUnreported := func(p Pod) bool { return p.Waits && !c.reportsNode(p.Node) }
	if slices.ContainsFunc(w.Pods, func(p Pod) bool { return p.Waits }) {
		covered := reported || !slices.ContainsFunc(w.Pods, waitsUnreported)
		report(FailoverWaiting, problem{wait: 2 * effectWait, covered: covered}, "waits for a failover", waitsUnreported)
	}

	critical := func(name string) bool { // a warning about some pods must not hide the loss of all
		return c.fires(name, subject) && c.Firing[keyOf(name, subject)].Labels["severity"] == Critical
	}
	unreported := func(p Pod) bool {
		loops := p.Restarted && critical(PodCrashLooping)
		waits := p.Waits && critical(FailoverWaiting)
		return !loops && !waits && !c.reportsNode(p.Node)
	}
	allMuted := w.HasMutedPod && len(w.Pods) == 0
	if w.Unavailable && !allMuted {
		allReported := len(w.Pods) > 0 && !slices.ContainsFunc(w.Pods, unreported)
		covered := allReported || c.fires(JobFailed, subject)
		report(WorkloadUnavailable, problem{wait: unavailableWait, covered: covered}, "has no ready pod", unreported)
	}
}

// beginWorkload fires an alert with the cause of the pod at an index, which is negative if there is none.
func (c *Cluster) beginWorkload(key Key, w *Workload, state string, index int) {
	description := cmp.Or(w.Waiting, "There is no pod to examine")
	if index >= 0 {
		why := c.facts.Why(w.Pods[index])
		if why == "" {
			return
		}
		description = w.Pods[index].Name.Name + ": " + why
	}
	severity := Warning
	outage := c.waits[keyOf(WorkloadUnavailable, key.Subject)] // crashing pods can be ready for a moment
	recentOutage := outage != nil && outage.Good < recoveryTime && key.Name != JobFailed
	if w.Unavailable || recentOutage {
		severity = Critical
	}
	name := strings.ToLower(w.Kind) + "/" + w.Name
	alert := c.begin(key, severity, name+" "+state, fmt.Sprintf("%s in namespace %s %s", name, w.Namespace, state), description)
	alert.Page = "/pods?q=" + w.Name
	alert.Labels["namespace"] = w.Namespace
	alert.Labels["kind"] = w.Kind
	alert.Labels["workload"] = w.Name
	if index >= 0 {
		pod := w.Pods[index].Name.Name
		alert.Labels["pod"] = pod
		alert.Page = "/pod?namespace=" + w.Namespace + "&name=" + pod
	}
	if key.Name == JobFailed {
		alert.StartsAt = w.Failure.TransitionTime
		alert.Annotations["description"] = w.Failure.Reason + ": " + w.Failure.Message + ". " + description
		for _, earlier := range []string{PodCrashLooping, WorkloadUnavailable} {
			c.End(keyOf(earlier, key.Subject), "now failed", c.Now)
		}
	}
}
